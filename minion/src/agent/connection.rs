//! One attached master: both halves of the session and the subscription to its fan-out, as one
//! stream of events.
//!
//! A session's sending half is not cancel safe, so a task of its own owns it, fed through a bounded
//! queue. A master that does not drain the queue is as good as gone. Dropping the connection ends
//! the task and closes everything.
//!
//! If the subscription cannot be opened, the connection reports that to the master, which then
//! sends jobs and keepalives through the session. The connection keeps trying to subscribe, so the
//! rest of the agent sees the same events in both cases.

use super::subscription::Subscription;
use crate::attach::{Patience, Vitals};
use crate::config::publish_port::PublishPort;
use futures::future::BoxFuture;
use saltern_pubsub::call::{Session, SessionReceiver, SessionSender};
use saltern_pubsub::channel::Received;
use saltern_pubsub::subscriber::{RefusedFrames, Subscriber};
use saltern_wire::agent::AgentReport;
use saltern_wire::crypto::{PublicKey, Verified};
use saltern_wire::fanout::{Broadcast, FanoutKey};
use saltern_wire::io::{Address, Io, TransportError};
use saltern_wire::master::Certificate;
use saltern_wire::session::{Grant, ToMaster, ToMinion};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

/// Messages that wait to be sent: calls in flight are bounded far below it, so a full queue means
/// that nothing drains it.
const OUTGOING_MAX: usize = 256;

/// Messages held back until the master has shown that it is in the master list.
const HELD_MAX: usize = OFFERS_HELD_MAX + 64;

/// With so many messages held back, further offers are dropped: a master offers a job again until
/// the minion accepts it.
const OFFERS_HELD_MAX: usize = 128;

/// What happens on a connection.
pub(super) enum Event {
    /// The master says something.
    Session(Box<ToMinion>),
    /// Another chunk of a long message has arrived on the session.
    Progress,
    /// The master says something to everyone.
    Broadcast(Box<Broadcast>),
    /// The master's broadcasts arrive from now on, over the fan-out or through the session.
    Subscribed,
    /// It is over.
    Lost(String),
}

enum FanoutState {
    None,
    Opening(BoxFuture<'static, Result<Subscriber, TransportError>>),
    Open(Box<Subscriber>),
}

/// An attached master.
pub(super) struct Connection {
    /// Where it was dialled.
    pub(super) address: Address,
    /// Who it is.
    pub(super) certificate: Verified<Certificate>,
    /// The CA that says so.
    pub(super) ca: PublicKey,
    /// What this agent last told it of itself.
    pub(super) reported: AgentReport,
    /// Its signs of life.
    pub(super) vitals: Vitals,
    /// Until when it has to have shown that it is in the master list; `None` once it has.
    pub(super) admit_by: Option<Duration>,
    /// What it said before.
    held: Vec<ToMinion>,
    receiver: SessionReceiver,
    outgoing: mpsc::Sender<ToMaster>,
    broken: oneshot::Receiver<String>,
    fanout: FanoutState,
    /// The attempts to subscribe, until one succeeds.
    subscription: Option<Subscription>,
    /// Whether the master has confirmed that it sends its broadcasts through the session.
    session_delivery: bool,
    rekeys: Vec<FanoutKey>,
    _writer: DropGuard,
}

impl Connection {
    /// Takes over an open session.
    pub(super) fn new(
        session: Session,
        address: Address,
        patience: Patience,
        now: Duration,
        tasks: &TaskTracker,
    ) -> Self {
        let (outgoing, queue) = mpsc::channel(OUTGOING_MAX);
        let (tell, broken) = oneshot::channel();
        let token = CancellationToken::new();
        tasks.spawn(write(session.sender, queue, tell, token.clone()));

        Self {
            address,
            certificate: session.certificate,
            ca: session.ca,
            vitals: Vitals::new(patience, now),
            reported: AgentReport::default(),
            admit_by: None,
            held: Vec::new(),
            receiver: session.receiver,
            outgoing,
            broken,
            fanout: FanoutState::None,
            subscription: None,
            session_delivery: false,
            rekeys: Vec::new(),
            _writer: token.drop_guard(),
        }
    }

    /// Queues a message; `false` if the master does not drain its queue.
    pub(super) fn send(&mut self, message: ToMaster) -> bool {
        self.outgoing.try_send(message).is_ok()
    }

    /// Holds a message back until the master is admitted; `false` if that is too many.
    pub(super) fn hold(&mut self, message: ToMinion) -> bool {
        if self.held.len() < OFFERS_HELD_MAX || !matches!(message, ToMinion::Offer(_)) {
            self.held.push(message);
        }
        self.held.len() <= HELD_MAX
    }

    /// The master is admitted: gives back what it said before.
    pub(super) fn admit(&mut self) -> Vec<ToMinion> {
        self.admit_by = None;
        std::mem::take(&mut self.held)
    }

    /// Tells the master what the agent says of itself, if that has changed.
    pub(super) fn report(&mut self, report: &AgentReport) {
        let report =
            AgentReport { fanout_error: self.fanout_error().map(str::to_owned), ..report.clone() };
        if self.reported != report && self.send(ToMaster::Report(report.clone())) {
            self.reported = report;
        }
    }

    /// Subscribes with a grant, in place of an earlier subscription.
    pub(super) fn subscribe(&mut self, mut grant: Grant, publish_port: &PublishPort, io: &Io) {
        grant.address = publish_port.fanout_address(&self.address, grant.address.port());
        let subscription = Subscription::new(grant, self.certificate.public_key, io.clone());

        self.rekeys.clear();
        self.fanout = FanoutState::Opening(subscription.attempt());
        self.subscription = Some(subscription);
    }

    /// Returns why the fan-out cannot be reached, while that is so.
    fn fanout_error(&self) -> Option<&str> {
        self.subscription.as_ref()?.error()
    }

    /// Asks the master for delivery through the session, and schedules the next attempt to
    /// subscribe.
    fn handle_subscribe_error(&mut self, error: &TransportError) {
        self.fanout = FanoutState::None;
        let Some(subscription) = &mut self.subscription else { return };

        let newest_key = std::mem::take(&mut self.rekeys).pop();
        subscription.handle_failure(error, newest_key);
        self.fanout = FanoutState::Opening(subscription.attempt());

        // The agent reports only on its primary session, and this one may still be about to take
        // over.
        self.report(&self.reported.clone());
    }

    /// Turns a message of the session into an event. A keepalive in the session takes the place of
    /// one on the fan-out.
    fn event_of(&mut self, message: ToMinion) -> Event {
        match message {
            ToMinion::Keepalive(keepalive) if self.fanout_error().is_some() => {
                if std::mem::replace(&mut self.session_delivery, true) {
                    Event::Broadcast(Box::new(Broadcast::Keepalive(keepalive)))
                } else {
                    Event::Subscribed
                }
            }
            message => Event::Session(Box::new(message)),
        }
    }

    /// Takes a new fan-out key.
    pub(super) fn rekey(&mut self, key: FanoutKey) {
        match &mut self.fanout {
            FanoutState::Open(subscriber) => subscriber.rekey(key),
            FanoutState::Opening(_) => self.rekeys.push(key),
            FanoutState::None => {}
        }
    }

    /// Frames of the current subscription that were refused.
    pub(super) fn frames_refused(&self) -> RefusedFrames {
        match &self.fanout {
            FanoutState::Open(subscriber) => subscriber.refused(),
            FanoutState::None | FanoutState::Opening(_) => RefusedFrames::default(),
        }
    }

    /// Returns whether more of a long frame has arrived on the fan-out since this was last called.
    pub(super) fn poll_fanout_progress(&mut self) -> bool {
        match &mut self.fanout {
            FanoutState::Open(subscriber) => subscriber.poll_progress(),
            FanoutState::None | FanoutState::Opening(_) => false,
        }
    }

    /// The next event. Cancel safe.
    pub(super) async fn next(&mut self) -> Event {
        if self.session_delivery {
            self.vitals.waive_keepalive();
        }

        loop {
            if let Some(event) = self.step().await {
                return event;
            }
        }
    }

    /// Waits until something happens. Returns `None` if the agent need not know of it. Cancel safe.
    async fn step(&mut self) -> Option<Event> {
        let fanout = &mut self.fanout;
        let fanout_event = async {
            match fanout {
                FanoutState::None => std::future::pending().await,
                FanoutState::Opening(opening) => Err(opening.await),
                FanoutState::Open(subscriber) => Ok(subscriber.recv().await),
            }
        };

        let event = tokio::select! {
            biased;
            cause = &mut self.broken => Event::Lost(cause.unwrap_or_else(|_| "the sending task is gone".into())),
            message = self.receiver.recv_or_progress() => match message {
                Ok(Received::Message(message)) => self.event_of(message),
                Ok(Received::Progress) => Event::Progress,
                Err(error) => Event::Lost(error.to_string()),
            },
            event = fanout_event => match event {
                Ok(Ok(broadcast)) => Event::Broadcast(Box::new(broadcast)),
                Ok(Err(error)) => Event::Lost(format!("fan-out: {error}")),
                Err(Ok(mut subscriber)) => {
                    self.rekeys.drain(..).for_each(|key| subscriber.rekey(key));
                    self.fanout = FanoutState::Open(Box::new(subscriber));
                    self.session_delivery = false;
                    if let Some(subscription) = self.subscription.take() {
                        subscription.handle_success();
                    }
                    Event::Subscribed
                }
                Err(Err(error)) => {
                    self.handle_subscribe_error(&error);
                    return None;
                }
            },
        };

        Some(event)
    }
}

/// The task that owns a session's sending half. Ends when the connection is dropped or the session
/// broke.
async fn write(
    mut sender: SessionSender,
    mut queue: mpsc::Receiver<ToMaster>,
    broken: oneshot::Sender<String>,
    token: CancellationToken,
) {
    let work = async {
        while let Some(message) = queue.recv().await {
            match sender.send(&message).await {
                Ok(()) => {}
                Err(error @ saltern_pubsub::channel::SessionError::Large { .. }) => {
                    // Nothing was sent and the session goes on; the call in it runs into its
                    // deadline.
                    tracing::error!(%error, "a message was not sent");
                }
                Err(error) => return Some(error.to_string()),
            }
        }
        None
    };

    tokio::select! {
        biased;
        () = token.cancelled() => {}
        cause = work => {
            if let Some(cause) = cause {
                // The connection may have been dropped meanwhile.
                let _ = broken.send(cause);
            }
        }
    }
}
