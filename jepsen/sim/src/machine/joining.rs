//! Retries requests at any live master until they succeed or are refused for good: membership
//! changes, and fresh ids for masters whose disks were damaged.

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

/// An answer that takes longer is not waited for.
const PATIENCE: Duration = Duration::from_secs(25);

/// What is to be done.
pub enum Errand {
    /// Any request to a master; its answer does not matter once there is one.
    Ask(Box<dyn Fn(RequestId) -> Ask>),
    /// The master at this place, whose id was this, needs a fresh one.
    Rejoin {
        /// Its place among the masters.
        at: usize,
        /// Its former id.
        gone: MasterId,
        /// Its fresh key.
        identity: Box<Identity>,
    },
    /// The master at this place is new, and joins.
    Join {
        /// Its place among the masters.
        at: usize,
        /// Its key.
        identity: Box<Identity>,
        /// The token that it has, once it has one, and the name of the write that uses it.
        token: Option<(JoinSecret, RequestId)>,
    },
}

/// A fresh id for the master at a place.
pub struct Fresh {
    /// Its place among the masters.
    pub at: usize,
    /// Its fresh key.
    pub identity: Box<Identity>,
    /// What it was given.
    pub grant: Box<JoinGrant>,
    /// Whether it is new, and not one that lost its data.
    pub joins: bool,
}

enum Phase {
    Idle,
    Asked { requests: Rc<Requests>, master: usize, boot: u64, ticket: Ticket, since: Duration },
    Pause { until: Duration },
}

/// A name that no write had before.
fn draw(rng: &mut ChaCha8Rng) -> RequestId {
    let mut bytes = [0; 16];
    rng.fill_bytes(&mut bytes);
    RequestId::from_bytes(bytes)
}

/// Does one errand at a time.
pub struct Joining {
    rng: ChaCha8Rng,
    errands: VecDeque<(RequestId, Errand)>,
    phase: Phase,
}

impl Joining {
    /// With nothing to do.
    pub fn new(rng: ChaCha8Rng) -> Self {
        Self { rng, errands: VecDeque::new(), phase: Phase::Idle }
    }

    /// Puts an errand behind the others.
    pub fn take(&mut self, errand: Errand) {
        self.errands.push_back((draw(&mut self.rng), errand));
    }

    /// A fresh key.
    pub fn identity(&mut self) -> Identity {
        let mut seed = [0; 32];
        self.rng.fill_bytes(&mut seed);
        Identity::from_seed(seed)
    }

    /// Whether nothing is left to do.
    pub fn is_idle(&self) -> bool {
        self.errands.is_empty()
    }

    /// Does what is due.
    pub fn poll(&mut self, now: Duration, masters: &[Rc<Master>]) -> Option<Fresh> {
        match &self.phase {
            Phase::Pause { until } if now < *until => {}
            Phase::Idle | Phase::Pause { .. } => self.ask(now, masters),
            Phase::Asked { requests, master, boot, ticket, since } => {
                match requests.answer(*ticket) {
                    Some(told) => return self.hear(told, now),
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

    fn ask(&mut self, now: Duration, masters: &[Rc<Master>]) {
        let Some((request, errand)) = self.errands.front() else {
            self.phase = Phase::Idle;
            return;
        };

        let ask = match errand {
            Errand::Ask(ask) => ask(*request),
            Errand::Rejoin { at, gone, identity } => masters[*at].rejoin(*gone, identity),
            Errand::Join { at, identity, token: Some((secret, request)) } => {
                masters[*at].join(identity, secret.clone(), *request)
            }
            Errand::Join { token: None, .. } => Ask::Token { request: draw(&mut self.rng) },
        };

        let living: Vec<usize> =
            (0..masters.len()).filter(|at| masters[*at].open.borrow().is_some()).collect();
        let Some(master) = living.choose(&mut self.rng).copied() else { return self.pause(now) };
        let Some(requests) =
            masters[master].open.borrow().as_ref().map(|(requests, _)| Rc::clone(requests))
        else {
            return self.pause(now);
        };

        let ticket = requests.ask(ask);
        self.phase = Phase::Asked {
            requests,
            master,
            boot: masters[master].boots.get(),
            ticket,
            since: now,
        };
    }

    fn pause(&mut self, now: Duration) {
        self.phase =
            Phase::Pause { until: now + Duration::from_millis(self.rng.random_range(50..500)) };
    }

    /// A master that was removed while it was down has no id to come back for: it joins, as it is
    /// told. A token that was not used ends when a master leaves: then another one is asked for.
    fn heed(&mut self, failure: &ApiError) {
        if let Some((_, Errand::Join { token, .. })) = self.errands.front_mut()
            && failure.code == ApiErrorCode::Denied
        {
            *token = None;
        }

        let is_told = failure.message.contains("join again with a token");
        if !is_told || !matches!(self.errands.front(), Some((_, Errand::Rejoin { .. }))) {
            return;
        }
        if let Some((request, Errand::Rejoin { at, identity, .. })) = self.errands.pop_front() {
            self.errands.push_front((request, Errand::Join { at, identity, token: None }));
        }
    }

    fn hear(&mut self, told: Answered, now: Duration) -> Option<Fresh> {
        if let Answered::Failed(failure) = &told {
            let again = match failure.code {
                ApiErrorCode::Unknown
                | ApiErrorCode::NoQuorum
                | ApiErrorCode::Busy
                | ApiErrorCode::NotFound => true,
                // A change that would lose the quorum, for one: refused for good. A fresh id is
                // always given in the end.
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
        if let (Some((_, Errand::Join { token, .. })), Answered::Token(secret)) =
            (self.errands.front_mut(), &told)
        {
            *token = Some((secret.clone(), draw(&mut self.rng)));
            return None;
        }

        match (self.errands.pop_front(), told) {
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
