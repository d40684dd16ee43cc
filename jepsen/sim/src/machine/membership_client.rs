//! A simulated client for membership requests: role changes, joins, and new ids for masters whose
//! disks were damaged. It retries each request at random running masters until it succeeds or is
//! permanently refused.

use crate::machine::Master;
use crate::requests::{OperatorRequest, OperatorResponse, RequestQueue, Ticket};
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};
use rand_chacha::ChaCha8Rng;
use saltern_api_types::{ApiError, ApiErrorCode, JoinGrant, JoinSecret};
use saltern_wire::crypto::Identity;
use saltern_wire::{MasterId, RequestId};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// The time to wait for a master's reply before retrying.
const REPLY_TIMEOUT: Duration = Duration::from_secs(25);

/// A membership operation that the simulation carries out through a running master.
pub enum MembershipTask {
    /// Sends the request that the function builds from a request id. The content of the reply is
    /// ignored.
    Send(Box<dyn Fn(RequestId) -> OperatorRequest>),
    /// Obtains a new id for a master that has lost its data.
    Rejoin {
        /// The master's index in the simulation's list of masters.
        index: usize,
        /// The master's former id.
        former_id: MasterId,
        /// The master's new identity key.
        identity: Box<Identity>,
    },
    /// Obtains a join token, and then joins a master as a new member.
    Join {
        /// The master's index in the simulation's list of masters.
        index: usize,
        /// The master's new identity key.
        identity: Box<Identity>,
        /// The join token and the id of the request that uses it. `None` until a token has been
        /// obtained.
        token: Option<(JoinSecret, RequestId)>,
    },
}

/// The new identity that the cluster has granted to a joining or rejoining master.
pub struct GrantedIdentity {
    /// The master's index in the simulation's list of masters.
    pub index: usize,
    /// The master's new identity key.
    pub identity: Box<Identity>,
    /// The credentials that the cluster granted.
    pub grant: Box<JoinGrant>,
    /// Whether the master joined as a new member, instead of rejoining after a loss of data.
    pub is_new_member: bool,
}

/// The progress of the first queued task.
enum Phase {
    Idle,
    /// The request was sent at time `since` to the master with index `master`, which had then
    /// booted `boot` times. The reply is outstanding, and `ticket` identifies it in `requests`.
    AwaitingReply {
        requests: Rc<RequestQueue>,
        master: usize,
        boot: u64,
        ticket: Ticket,
        since: Duration,
    },
    /// An attempt failed, and the request is sent again at `until`.
    Backoff {
        until: Duration,
    },
}

/// Returns a new random request id.
fn random_request_id(rng: &mut ChaCha8Rng) -> RequestId {
    let mut bytes = [0; 16];
    rng.fill_bytes(&mut bytes);
    RequestId::from_bytes(bytes)
}

/// A simulated client that carries out queued membership tasks, one at a time and with retries.
pub struct MembershipClient {
    rng: ChaCha8Rng,
    tasks: VecDeque<(RequestId, MembershipTask)>,
    phase: Phase,
}

impl MembershipClient {
    /// Creates a client with an empty queue.
    pub fn new(rng: ChaCha8Rng) -> Self {
        Self { rng, tasks: VecDeque::new(), phase: Phase::Idle }
    }

    /// Appends a task to the queue, with a new request id.
    pub fn enqueue(&mut self, task: MembershipTask) {
        self.tasks.push_back((random_request_id(&mut self.rng), task));
    }

    /// Generates a random identity key for a master.
    pub fn new_identity(&mut self) -> Identity {
        let mut seed = [0; 32];
        self.rng.fill_bytes(&mut seed);
        Identity::from_seed(seed)
    }

    /// Returns whether all queued tasks are finished.
    pub fn is_idle(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Advances the first queued task to the time `now`. Returns the master's new identity when a
    /// join or rejoin has just succeeded.
    pub fn poll(&mut self, now: Duration, masters: &[Rc<Master>]) -> Option<GrantedIdentity> {
        match &self.phase {
            Phase::Backoff { until } if now < *until => {}
            Phase::Idle | Phase::Backoff { .. } => self.send_request(now, masters),
            Phase::AwaitingReply { requests, master, boot, ticket, since } => {
                match requests.take_response(*ticket) {
                    Some(response) => return self.handle_response(response, now),
                    None if masters[*master].boots.get() != *boot
                        || now.saturating_sub(*since) > REPLY_TIMEOUT =>
                    {
                        self.back_off(now)
                    }
                    None => {}
                }
            }
        }

        None
    }

    /// Sends the request of the first queued task to a random running master. Backs off if no
    /// master is running.
    fn send_request(&mut self, now: Duration, masters: &[Rc<Master>]) {
        let Some((request, task)) = self.tasks.front() else {
            self.phase = Phase::Idle;
            return;
        };

        // A join takes two requests: the first creates a join token, and the second uses it.
        // `index` is the position of the joining master in `masters`.
        let message = match task {
            MembershipTask::Send(build) => build(*request),
            MembershipTask::Rejoin { index, former_id, identity } => {
                masters[*index].rejoin_request(*former_id, identity)
            }
            MembershipTask::Join { index, identity, token: Some((secret, request)) } => {
                masters[*index].join_request(identity, secret.clone(), *request)
            }
            MembershipTask::Join { token: None, .. } => {
                OperatorRequest::CreateJoinToken { request: random_request_id(&mut self.rng) }
            }
        };

        // Pick a running master.
        let running: Vec<usize> =
            (0..masters.len()).filter(|index| masters[*index].running.borrow().is_some()).collect();
        let Some(master) = running.choose(&mut self.rng).copied() else {
            self.back_off(now);
            return;
        };
        let Some(requests) =
            masters[master].running.borrow().as_ref().map(|(requests, _)| Rc::clone(requests))
        else {
            self.back_off(now);
            return;
        };

        // The ticket identifies the response. The boot count shows later whether the master has
        // restarted in the meantime.
        let ticket = requests.send(message);
        self.phase = Phase::AwaitingReply {
            requests,
            master,
            boot: masters[master].boots.get(),
            ticket,
            since: now,
        };
    }

    /// Schedules a retry after a random delay.
    fn back_off(&mut self, now: Duration) {
        self.phase =
            Phase::Backoff { until: now + Duration::from_millis(self.rng.random_range(50..500)) };
    }

    /// Adapts the current task to a `failure` before it is retried.
    ///
    /// A denied join gets a new token, because unused tokens expire when a master leaves. A rejoin
    /// becomes a join if the cluster no longer knows the former id, which happens when the master
    /// was removed while it was down.
    fn adapt_to_failure(&mut self, failure: &ApiError) {
        if let Some((_, MembershipTask::Join { token, .. })) = self.tasks.front_mut()
            && failure.code == ApiErrorCode::Denied
        {
            *token = None;
        }

        // An unknown former id is `Denied` before the proposal, and `NotFound` in the state
        // machine.
        let must_join = matches!(failure.code, ApiErrorCode::Denied | ApiErrorCode::NotFound);
        if !must_join || !matches!(self.tasks.front(), Some((_, MembershipTask::Rejoin { .. }))) {
            return;
        }
        if let Some((request, MembershipTask::Rejoin { index, identity, .. })) =
            self.tasks.pop_front()
        {
            self.tasks.push_front((request, MembershipTask::Join { index, identity, token: None }));
        }
    }

    /// Handles a master's response to the first queued task, which is then retried, continued or
    /// finished. Returns the master's new identity if a join or rejoin has succeeded.
    fn handle_response(
        &mut self,
        response: OperatorResponse,
        now: Duration,
    ) -> Option<GrantedIdentity> {
        // Decide whether a failure is retried.
        if let OperatorResponse::Failed(failure) = &response {
            let again = match failure.code {
                ApiErrorCode::Unknown
                | ApiErrorCode::NoQuorum
                | ApiErrorCode::Busy
                | ApiErrorCode::NotFound => true,
                // These refusals are permanent, for example for a change that would lose the
                // quorum. But a join or rejoin must succeed eventually, so it is retried anyway.
                ApiErrorCode::Invalid
                | ApiErrorCode::Denied
                | ApiErrorCode::Forbidden
                | ApiErrorCode::Conflict
                | ApiErrorCode::Unavailable
                | ApiErrorCode::Internal
                | ApiErrorCode::NoMatch => {
                    matches!(
                        self.tasks.front(),
                        Some((_, MembershipTask::Rejoin { .. } | MembershipTask::Join { .. }))
                    )
                }
            };

            tracing::info!(%failure, again, "an errand was not done");
            if again {
                self.adapt_to_failure(failure);
                self.back_off(now);
                return None;
            }
        }

        self.phase = Phase::Idle;

        // A join that has received its token stays queued for the second request.
        if let (Some((_, MembershipTask::Join { token, .. })), OperatorResponse::Token(secret)) =
            (self.tasks.front_mut(), &response)
        {
            *token = Some((secret.clone(), random_request_id(&mut self.rng)));
            return None;
        }

        // The task is finished.
        match (self.tasks.pop_front(), response) {
            (
                Some((_, MembershipTask::Rejoin { index, identity, .. })),
                OperatorResponse::Joined(grant),
            ) => Some(GrantedIdentity { index, identity, grant, is_new_member: false }),
            (
                Some((_, MembershipTask::Join { index, identity, .. })),
                OperatorResponse::Joined(grant),
            ) => Some(GrantedIdentity { index, identity, grant, is_new_member: true }),
            _ => None,
        }
    }
}
