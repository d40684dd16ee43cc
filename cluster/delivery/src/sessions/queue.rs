//! The queue of minions that want to attach, as the sessions share it: [`Slots`], whose rate
//! follows from the [`Pace`].
//!
//! One task looks periodically whether the runtime of the sessions keeps up, and sets the rate. At
//! the start a few handshakes are tried against ourselves, so that the first storm after a restart
//! meets a measured rate.

use super::pace::Pace;
use super::slots::{SlotCounts, Slots, Verdict};
use crate::presence::Presence;
use parking_lot::Mutex;
use saltern_consensus::admission::rejections::{Reason, RejectionLog};
use saltern_consensus::mesh::presence::AttachRoom;
use saltern_consensus::period;
use saltern_consensus::replica::Replica;
use saltern_pubsub::serve::MasterCredentials;
use saltern_wire::MinionId;
use saltern_wire::crypto::Identity;
use saltern_wire::handshake::slot::{Slot, Ticket};
use saltern_wire::handshake::{Expectation, Initiator, Responder};
use saltern_wire::io::{Io, draw};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How often the rate follows what was measured.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Handshakes that are tried at the start: the first of them find nothing in the caches. A few
/// milliseconds.
const TRIES: usize = 6;

/// What the queue is like, for metrics and for the keepalive.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct QueueState {
    /// How many a second may attach.
    pub rate: f64,
    /// How many may attach at once.
    pub burst: f64,
    /// What a handshake's cryptography takes on average.
    pub cost: Duration,
    /// Slots that are given and not yet taken.
    pub waiting: usize,
    /// What happened so far.
    pub counts: SlotCounts,
}

impl QueueState {
    /// How many minions this master could take on, for the others to know.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a rate and a burst are some thousands"
    )]
    pub fn room(&self) -> AttachRoom {
        AttachRoom { rate: self.rate as u32, burst: self.burst as u32 }
    }
}

/// The queue.
pub struct Queue {
    io: Io,
    rejections: Arc<RejectionLog>,
    state: Mutex<State>,
}

struct State {
    slots: Slots,
    pace: Pace,
    burst: f64,
}

impl Queue {
    /// Tries what a handshake costs, and opens.
    pub fn open(io: &Io, credentials: &MasterCredentials, rejections: Arc<RejectionLog>) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let pace = Pace::new(try_handshakes(io, credentials), cores);
        let (rate, burst) = pace.rate(0);
        let slots = Slots::new(rate, burst, io.clock.monotonic());
        Self { io: io.clone(), rejections, state: Mutex::new(State { slots, pace, burst }) }
    }

    /// A peer from `source` has begun a handshake. `Some` is the slot that it is sent instead of
    /// the handshake's reply.
    pub(crate) fn arrive(&self, source: &str, ticket: Option<Ticket>) -> Option<Slot> {
        let secret = draw(self.io.entropy.as_ref());
        let now = self.io.clock.monotonic();
        match self.state.lock().slots.arrive(source, ticket, secret, now) {
            Verdict::Enter => None,
            Verdict::Wait(slot) => Some(slot),
            Verdict::Refuse(slot) => {
                self.rejections.refuse_of(Reason::SlotsWasted, source);
                Some(slot)
            }
        }
    }

    /// A handshake with `source` is over: if it brought a session, how long it kept this side busy,
    /// and how long the other one took to answer, if that is a minion whose key is accepted.
    pub(crate) fn handle_over(&self, source: &str, took: Option<(Duration, Option<Duration>)>) {
        let mut state = self.state.lock();
        state.slots.handle_over(source, took.is_some());
        if let Some((worked, waited)) = took {
            state.pace.handle_worked(worked, waited);
        }
    }

    /// What it is like now.
    pub fn read(&self) -> QueueState {
        let state = self.state.lock();
        let rate = state.slots.rate();
        let burst = state.burst;
        let cost = state.pace.cost();
        QueueState {
            rate,
            burst,
            cost,
            waiting: state.slots.waiting(),
            counts: state.slots.counts(),
        }
    }

    /// Follows what is measured and what is allowed, until `cancel`. Runs where the sessions run,
    /// whose lateness it measures. The other masters hear of it over `presence`.
    pub(crate) async fn keep_pace(
        self: Arc<Self>,
        replica: Arc<dyn Replica>,
        presence: Presence,
        cancel: CancellationToken,
    ) {
        loop {
            let is_idle = self.state.lock().pace.is_idle();
            let pause = if is_idle {
                period::until_next(&*self.io.clock, period::IDLE)
            } else {
                LOOK_EVERY
            };
            let before = self.io.clock.monotonic();
            tokio::select! {
                () = cancel.cancelled() => return,
                () = tokio::time::sleep(pause) => {}
            }
            let now = self.io.clock.monotonic();
            let highest = replica.tables().settings().attach_per_second;
            self.look(now, now.saturating_sub(before + pause), highest);
            presence.set_room(self.read().room());
        }
    }

    fn look(&self, now: Duration, late: Duration, highest: u32) {
        let mut state = self.state.lock();
        state.pace.handle_lateness(late);
        let (rate, burst) = state.pace.rate(highest);
        state.burst = burst;
        state.slots.set_rate(rate, burst, now);
        state.slots.poll(now);
    }
}

/// What this side's part of a handshake takes here: the shortest of a few, because what disturbs
/// one of them makes it longer.
fn try_handshakes(io: &Io, credentials: &MasterCredentials) -> Duration {
    let minion = Identity::from_seed(draw(io.entropy.as_ref()));
    let entropy = io.entropy.as_ref();
    let Ok(id) = MinionId::new("this-master-itself") else { return Duration::ZERO };
    let expectation =
        Expectation { ca: credentials.ca.fingerprint(), cluster: None, generation_min: 0 };
    let attempt = || {
        let mut initiator =
            Initiator::new(minion.clone(), id.clone(), expectation.clone(), entropy);
        let hello = initiator.hello().ok()?;
        let began = io.clock.monotonic();
        let MasterCredentials { identity, certificate, ca } = credentials.clone();
        let mut responder = Responder::new(identity, certificate, ca, entropy);
        let answer = responder.handle_hello(&hello).ok()?;
        let answered = io.clock.monotonic();
        let (proof, _) = initiator.handle_answer(&answer).ok()?;
        let went_on = io.clock.monotonic();
        responder.handle_proof(&proof).ok()?;
        Some(answered.saturating_sub(began) + io.clock.monotonic().saturating_sub(went_on))
    };

    (0..TRIES).filter_map(|_| attempt()).min().unwrap_or_default()
}
