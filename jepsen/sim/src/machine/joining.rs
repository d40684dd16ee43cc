//! A simulated client for membership requests: role changes, joins, and new ids for masters whose
//! disks were damaged. It retries each request at random running masters until it succeeds or is
//! permanently refused.

use crate::machine::Master;
use crate::requests::{Answered, Ask, Requests, Ticket};
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};
use rand_chacha::ChaCha8Rng;
use saltern_wire::api::{ApiError, ApiErrorCode, JoinGrant, JoinSecret};
use saltern_wire::crypto::Identity;
use saltern_wire::{MasterId, RequestId};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// The time to wait for a master's reply before retrying.
const PATIENCE: Duration = Duration::from_secs(25);

/// A membership operation that the simulation carries out through a running master.
pub enum Errand {
    /// Sends the request that the function builds from a request id. The content of the reply is
    /// ignored.
    Ask(Box<dyn Fn(RequestId) -> Ask>),
    /// Obtains a new id for a master that has lost its data.
    Rejoin {
        /// The master's index in the simulation's list of masters.
        at: usize,
        /// The master's former id.
        gone: MasterId,
        /// The master's new key.
        identity: Box<Identity>,
    },
    /// Obtains a join token, and then joins a master as a new member.
    Join {
        /// The master's index in the simulation's list of masters.
        at: usize,
        /// The master's new key.
        identity: Box<Identity>,
        /// The join token and the id of the request that uses it. `None` until a token has been
        /// obtained.
        token: Option<(JoinSecret, RequestId)>,
    },
}

/// The new identity that the cluster has granted to a joining or rejoining master.
pub struct Fresh {
    /// The master's index in the simulation's list of masters.
    pub at: usize,
    /// The master's new key.
    pub identity: Box<Identity>,
    /// The credentials that the cluster granted.
    pub grant: Box<JoinGrant>,
    /// Whether the master joined as a new member, instead of rejoining after a loss of data.
    pub joins: bool,
}

/// The progress of the first queued task.
enum Phase {
    Idle,
    /// The request was sent to `master` at time `since`, and the reply is outstanding.
    Asked {
        requests: Rc<Requests>,
        master: usize,
        boot: u64,
        ticket: Ticket,
        since: Duration,
    },
    /// An attempt failed, and the request is sent again at `until`.
    Pause {
        until: Duration,
    },
}

/// Returns a new random request id.
fn draw(rng: &mut ChaCha8Rng) -> RequestId {
    let mut bytes = [0; 16];
    rng.fill_bytes(&mut bytes);
    RequestId::from_bytes(bytes)
}

/// A simulated client that carries out queued membership tasks, one at a time and with retries.
pub struct Joining {
    rng: ChaCha8Rng,
    errands: VecDeque<(RequestId, Errand)>,
    phase: Phase,
}

impl Joining {
    /// Creates a client with an empty queue.
    pub fn new(rng: ChaCha8Rng) -> Self {
        Self { rng, errands: VecDeque::new(), phase: Phase::Idle }
    }

    /// Appends a task to the queue, with a new request id.
    pub fn take(&mut self, task: Errand) {
        self.errands.push_back((draw(&mut self.rng), task));
    }

    /// Generates a random key for a master.
    pub fn identity(&mut self) -> Identity {
        let mut seed = [0; 32];
        self.rng.fill_bytes(&mut seed);
        Identity::from_seed(seed)
    }

    /// Returns whether all queued tasks are finished.
    pub fn is_idle(&self) -> bool {
        self.errands.is_empty()
    }

    /// Advances the first queued task to the time `now`. Returns the master's new identity when a
    /// join or rejoin has just succeeded.
    pub fn poll(&mut self, now: Duration, masters: &[Rc<Master>]) -> Option<Fresh> {
        match &self.phase {
            Phase::Pause { until } if now < *until => {}
            Phase::Idle | Phase::Pause { .. } => self.ask(now, masters),
            Phase::Asked { requests, master, boot, ticket, since } => {
                match requests.answer(*ticket) {
                    Some(response) => return self.hear(response, now),
                    None if masters[*master].boots.get() != *boot
                        || now.saturating_sub(*since) > PATIENCE =>
                    {
                        self.pause(now)
                    }
                    None => {}
                }
            }
        }

        None
    }

    /// Sends the request of the first queued task to a random running master. Backs off if no
    /// master is running.
    fn ask(&mut self, now: Duration, masters: &[Rc<Master>]) {
        let Some((request, task)) = self.errands.front() else {
            self.phase = Phase::Idle;
            return;
        };

        let message = match task {
            Errand::Ask(build) => build(*request),
            Errand::Rejoin { at, gone, identity } => masters[*at].rejoin(*gone, identity),
            Errand::Join { at, identity, token: Some((secret, request)) } => {
                masters[*at].join(identity, secret.clone(), *request)
            }
            Errand::Join { token: None, .. } => Ask::Token { request: draw(&mut self.rng) },
        };

        // Pick a running master.
        let running: Vec<usize> =
            (0..masters.len()).filter(|index| masters[*index].open.borrow().is_some()).collect();
        let Some(master) = running.choose(&mut self.rng).copied() else {
            self.pause(now);
            return;
        };
        let Some(requests) =
            masters[master].open.borrow().as_ref().map(|(requests, _)| Rc::clone(requests))
        else {
            self.pause(now);
            return;
        };

        let ticket = requests.ask(message);
        self.phase = Phase::Asked {
            requests,
            master,
            boot: masters[master].boots.get(),
            ticket,
            since: now,
        };
    }

    /// Schedules a retry after a random delay.
    fn pause(&mut self, now: Duration) {
        self.phase =
            Phase::Pause { until: now + Duration::from_millis(self.rng.random_range(50..500)) };
    }

    /// Adapts the current task to a `failure` before it is retried.
    ///
    /// A denied join gets a new token, because unused tokens expire when a master leaves. A rejoin
    /// becomes a join if the error demands that, which happens when the master was removed while it
    /// was down.
    fn heed(&mut self, failure: &ApiError) {
        if let Some((_, Errand::Join { token, .. })) = self.errands.front_mut()
            && failure.code == ApiErrorCode::Denied
        {
            *token = None;
        }

        let must_join = failure.message.contains("join again with a token");
        if !must_join || !matches!(self.errands.front(), Some((_, Errand::Rejoin { .. }))) {
            return;
        }
        if let Some((request, Errand::Rejoin { at, identity, .. })) = self.errands.pop_front() {
            self.errands.push_front((request, Errand::Join { at, identity, token: None }));
        }
    }

    /// Handles a master's response to the first queued task, which is then retried, continued or
    /// finished. Returns the master's new identity if a join or rejoin has succeeded.
    fn hear(&mut self, response: Answered, now: Duration) -> Option<Fresh> {
        if let Answered::Failed(failure) = &response {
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
                | ApiErrorCode::Internal
                | ApiErrorCode::NoMatch => {
                    matches!(
                        self.errands.front(),
                        Some((_, Errand::Rejoin { .. } | Errand::Join { .. }))
                    )
                }
            };

            tracing::info!(%failure, again, "an errand was not done");
            if again {
                self.heed(failure);
                self.pause(now);
                return None;
            }
        }

        self.phase = Phase::Idle;

        // A join that has received its token stays queued for the second request.
        if let (Some((_, Errand::Join { token, .. })), Answered::Token(secret)) =
            (self.errands.front_mut(), &response)
        {
            *token = Some((secret.clone(), draw(&mut self.rng)));
            return None;
        }

        // The task is finished.
        match (self.errands.pop_front(), response) {
            (Some((_, Errand::Rejoin { at, identity, .. })), Answered::Joined(grant)) => {
                Some(Fresh { at, identity, grant, joins: false })
            }
            (Some((_, Errand::Join { at, identity, .. })), Answered::Joined(grant)) => {
                Some(Fresh { at, identity, grant, joins: true })
            }
            _ => None,
        }
    }
}
