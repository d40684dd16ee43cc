//! The minion's connection to one master. It merges the session and the subscription to the
//! master's fan-out into one stream of events.
//!
//! The sending half of a session is not cancel safe, so a separate task owns it and reads from a
//! bounded queue. If that queue fills up, the master is treated as lost. Dropping the connection
//! ends the task and closes all sockets.
//!
//! If the subscription cannot be opened, the connection reports that to the master, which then
//! sends jobs and keepalives through the session. The connection keeps trying to subscribe. The
//! rest of the agent sees the same events in both cases.

use super::subscription::Subscription;
use crate::attach::Vitals;
use crate::config::publish_port::PublishPort;
use futures::future::BoxFuture;
use saltern_pubsub::call::{Session, SessionReceiver, SessionSender};
use saltern_pubsub::channel::{Received, SessionError};
use saltern_pubsub::subscriber::{RefusedFrames, Subscriber};
use saltern_wire::agent::AgentReport;
use saltern_wire::crypto::{PublicKey, Verified};
use saltern_wire::fanout::{Broadcast, FanoutKey};
use saltern_wire::io::{Address, Io, TransportError, TransportKind, TransportStatus};
use saltern_wire::master::Certificate;
use saltern_wire::session::{FanoutGrant, KeyStatus, ToMaster, ToMinion};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

/// The capacity of the queue of messages to the master. Far fewer calls can be in flight, so a full
/// queue means that the master has stopped reading.
const OUTGOING_MAX: usize = 256;

/// The maximum number of a master's messages that are held back until the master has proven that it
/// is in the master list.
const HELD_MAX: usize = OFFERS_HELD_MAX + 64;

/// The number of held-back messages from which further job offers are dropped. This is safe,
/// because a master repeats an offer until the minion accepts the job.
const OFFERS_HELD_MAX: usize = 128;

/// An event on the minion's connection to a master.
pub(super) enum ConnectionEvent {
    /// A message for this minion has arrived on the session.
    Session(Box<ToMinion>),
    /// Another chunk of a long message has arrived on the session.
    Progress,
    /// A broadcast from the master to all its minions has arrived.
    Broadcast(Box<Broadcast>),
    /// The minion now receives the master's broadcasts, over the fan-out or through the session.
    Subscribed,
    /// The connection has failed, for the given reason.
    Lost(String),
}

/// The status of the subscription to a master's fan-out.
enum FanoutState {
    None,
    Opening(BoxFuture<'static, Result<Subscriber, TransportError>>),
    Open(Box<Subscriber>),
}

/// The minion's connection to one master: the two-way session, and the subscription to the master's
/// broadcasts (its fan-out).
pub(super) struct Connection {
    /// The address at which the minion dialled the master.
    pub(super) address: Address,
    /// The master's verified certificate.
    pub(super) certificate: Verified<Certificate>,
    /// The public key of the CA that signed the master's certificate.
    pub(super) ca: PublicKey,
    /// The last status report that the agent sent to this master.
    pub(super) reported: AgentReport,
    /// The transport of the session, and any fallback of the session or of its subscription.
    pub(super) transport: TransportStatus,
    /// The tracker of pings and keepalives, which decides whether the master is still alive.
    pub(super) vitals: Vitals,
    /// The deadline by which the master must prove that it is in the master list. `None` once it
    /// has done so.
    pub(super) admit_by: Option<Duration>,
    /// Whether the master has reported the minion's key as accepted in this session. Until then, a
    /// call would end the session.
    pub(super) is_key_accepted: bool,
    /// The messages that the master sent before it proved that it is in the master list.
    held: Vec<ToMinion>,
    receiver: SessionReceiver,
    outgoing: mpsc::Sender<ToMaster>,
    /// The channel on which the sending task reports why the session broke.
    send_error: oneshot::Receiver<String>,
    fanout: FanoutState,
    /// The retry state for subscribing to the master's broadcasts, until an attempt succeeds.
    subscription: Option<Subscription>,
    /// Whether the master has confirmed that it sends its broadcasts through the session.
    session_delivery: bool,
    /// The decryption keys for broadcasts that arrived while the subscription was still being
    /// opened.
    pending_keys: Vec<FanoutKey>,
    _writer: DropGuard,
}

impl Connection {
    /// Wraps an open session, and spawns the task that sends its messages.
    pub(super) fn new(
        session: Session,
        address: Address,
        vitals: Vitals,
        tasks: &TaskTracker,
    ) -> Self {
        let (outgoing, queue) = mpsc::channel(OUTGOING_MAX);
        let (error_sender, error_receiver) = oneshot::channel();
        let token = CancellationToken::new();
        tasks.spawn(send_queued_messages(session.sender, queue, error_sender, token.clone()));

        Self {
            address,
            certificate: session.certificate,
            ca: session.ca,
            vitals,
            reported: AgentReport::default(),
            transport: TransportStatus::default(),
            admit_by: None,
            is_key_accepted: false,
            held: Vec::new(),
            receiver: session.receiver,
            outgoing,
            send_error: error_receiver,
            fanout: FanoutState::None,
            subscription: None,
            session_delivery: false,
            pending_keys: Vec::new(),
            _writer: token.drop_guard(),
        }
    }

    /// Queues a message for the master. Returns `false` if the queue is full or the sending task
    /// has ended.
    pub(super) fn send(&mut self, message: ToMaster) -> bool {
        self.outgoing.try_send(message).is_ok()
    }

    /// Holds back a message until the master has proven that it is in the master list. Returns
    /// `false` if too many messages are held.
    pub(super) fn hold(&mut self, message: ToMinion) -> bool {
        if self.held.len() < OFFERS_HELD_MAX || !matches!(message, ToMinion::Offer(_)) {
            self.held.push(message);
        }
        self.held.len() <= HELD_MAX
    }

    /// Marks the master as trusted, and returns the messages that were held back until now.
    pub(super) fn admit(&mut self) -> Vec<ToMinion> {
        self.admit_by = None;
        std::mem::take(&mut self.held)
    }

    /// Sends the agent's status report to the master, if it differs from the last one sent. Adds
    /// this connection's transport and fan-out error to the report.
    pub(super) fn report(&mut self, report: &AgentReport) {
        let report = AgentReport {
            fanout_error: self.fanout_error().map(str::to_owned),
            transport: self.transport.clone(),
            ..report.clone()
        };
        if self.reported != report && self.send(ToMaster::Report(report.bounded())) {
            self.reported = report;
        }
    }

    /// Starts subscribing to the master's broadcasts with the address and keys in `grant`. The
    /// minion's `publish_port` setting may override the address. Replaces any earlier subscription.
    pub(super) fn subscribe(
        &mut self,
        mut grant: FanoutGrant,
        publish_port: &PublishPort,
        io: &Io,
    ) {
        grant.address = publish_port.fanout_address(&self.address, grant.address.port());
        let subscription = Subscription::new(grant, self.certificate.public_key, io.clone());

        self.pending_keys.clear();
        self.fanout = FanoutState::Opening(subscription.attempt());
        self.subscription = Some(subscription);
    }

    /// Returns the reason why the master's broadcast socket (its fan-out) is unreachable, or `None`
    /// if no attempt to subscribe is failing.
    fn fanout_error(&self) -> Option<&str> {
        self.subscription.as_ref()?.error()
    }

    /// Handles a failed attempt to subscribe to the fan-out. Schedules the next attempt, and
    /// requests that the master send its broadcasts through the session.
    fn handle_subscribe_error(&mut self, error: &TransportError) {
        self.fanout = FanoutState::None;
        let Some(subscription) = &mut self.subscription else { return };

        let newest_key = std::mem::take(&mut self.pending_keys).pop();
        subscription.handle_failure(error, newest_key);
        self.fanout = FanoutState::Opening(subscription.attempt());

        // Report the error from here. The agent reports only on its primary session, and this
        // session may not have become the primary one yet.
        self.report(&self.reported.clone());
    }

    /// Converts a session message into an event.
    ///
    /// While the fan-out is unreachable, keepalives arrive through the session. The first one
    /// confirms this fallback and yields `Subscribed`. Later ones are treated as broadcasts.
    fn event_of(&mut self, message: ToMinion) -> ConnectionEvent {
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "every message other than a keepalive is passed on unchanged"
        )]
        match message {
            ToMinion::Keepalive(keepalive) if self.fanout_error().is_some() => {
                if std::mem::replace(&mut self.session_delivery, true) {
                    ConnectionEvent::Broadcast(Box::new(Broadcast::Keepalive(keepalive)))
                } else {
                    ConnectionEvent::Subscribed
                }
            }
            message => ConnectionEvent::Session(Box::new(message)),
        }
    }

    /// Installs a new key for decrypting the master's broadcasts. If the subscription is still
    /// being opened, the key is installed once it is open.
    pub(super) fn rekey(&mut self, key: FanoutKey) {
        match &mut self.fanout {
            FanoutState::Open(subscriber) => subscriber.rekey(key),
            FanoutState::Opening(_) => self.pending_keys.push(key),
            FanoutState::None => {}
        }
    }

    /// Returns the counts of broadcast messages that the current subscription has rejected.
    pub(super) fn frames_refused(&self) -> RefusedFrames {
        match &self.fanout {
            FanoutState::Open(subscriber) => subscriber.refused(),
            FanoutState::None | FanoutState::Opening(_) => RefusedFrames::default(),
        }
    }

    /// Returns whether more of a long broadcast has arrived since this was last called.
    pub(super) fn poll_fanout_progress(&mut self) -> bool {
        match &mut self.fanout {
            FanoutState::Open(subscriber) => subscriber.poll_progress(),
            FanoutState::None | FanoutState::Opening(_) => false,
        }
    }

    /// Waits for the next event on the connection. Cancel safe.
    pub(super) async fn next(&mut self) -> ConnectionEvent {
        if self.session_delivery {
            self.vitals.waive_keepalive();
        }

        loop {
            if let Some(event) = self.step().await {
                return event;
            }
        }
    }

    /// Waits for activity on the session or on the fan-out, which is the master's channel for
    /// broadcasts. Returns `None` after a failed attempt to subscribe, which the connection handles
    /// by itself. Cancel safe.
    async fn step(&mut self) -> Option<ConnectionEvent> {
        /// The result of waiting on the fan-out.
        enum FanoutActivity<B> {
            /// An attempt to subscribe has finished.
            Opened(Result<Box<Subscriber>, TransportError>),
            /// The open subscription has yielded a broadcast or an error.
            Received(B),
        }

        let fanout = &mut self.fanout;
        let fanout_activity = async {
            match fanout {
                FanoutState::None => std::future::pending().await,
                FanoutState::Opening(opening) => {
                    FanoutActivity::Opened(opening.await.map(Box::new))
                }
                FanoutState::Open(subscriber) => FanoutActivity::Received(subscriber.recv().await),
            }
        };

        let event = tokio::select! {
            biased;
            reason = &mut self.send_error => {
                ConnectionEvent::Lost(reason.unwrap_or_else(|_| "the task that sends messages to \
                                 the master has stopped".into()))
            }
            message = self.receiver.recv_or_progress() => match message {
                Ok(Received::Message(message)) => {
                    if let ToMinion::KeyStatus(status) = &message {
                        self.is_key_accepted = matches!(status, KeyStatus::Accepted { .. });
                    }
                    self.event_of(message)
                }
                Ok(Received::Progress) => ConnectionEvent::Progress,
                Err(error) => ConnectionEvent::Lost(error.to_string()),
            },
            activity = fanout_activity => match activity {
                FanoutActivity::Received(Ok(broadcast)) => ConnectionEvent::Broadcast(Box::new(broadcast)),
                FanoutActivity::Received(Err(error)) => ConnectionEvent::Lost(format!("the \
                                 connection to the master's publish port failed: {error}")),
                FanoutActivity::Opened(Ok(mut subscriber)) => {
                    // Install the keys that arrived while the subscription was being opened.
                    for key in self.pending_keys.drain(..) {
                        subscriber.rekey(key);
                    }
                    self.fanout = FanoutState::Open(subscriber);
                    self.session_delivery = false;
                    if let Some(subscription) = self.subscription.take() {
                        if self.transport.kind == TransportKind::Quic {
                            self.transport.fallback = subscription.transport().fallback;
                        }
                        subscription.handle_success();
                    }
                    ConnectionEvent::Subscribed
                }
                FanoutActivity::Opened(Err(error)) => {
                    self.handle_subscribe_error(&error);
                    return None;
                }
            },
        };

        Some(event)
    }
}

/// Sends the messages from `queue` over the session, until `token` is cancelled or the session
/// breaks. Reports the reason for a break to `error_sender`.
async fn send_queued_messages(
    mut sender: SessionSender,
    mut queue: mpsc::Receiver<ToMaster>,
    error_sender: oneshot::Sender<String>,
    token: CancellationToken,
) {
    let send_all = async {
        while let Some(message) = queue.recv().await {
            match sender.send(&message).await {
                Ok(()) => {}
                Err(error @ (SessionError::Large { .. } | SessionError::Complex { .. })) => {
                    // The oversized message was not sent, but the session is still usable. The call
                    // in the message will time out.
                    tracing::error!(%error, "dropped a message to the master because it exceeds \
                                             the size limit; its request will time out, so make \
                                             the function send less data");
                }
                Err(error) => return Some(error.to_string()),
            }
        }
        None
    };

    tokio::select! {
        biased;
        () = token.cancelled() => {}
        reason = send_all => {
            if let Some(reason) = reason {
                // The connection may have been dropped in the meantime.
                let _ = error_sender.send(reason);
            }
        }
    }
}
