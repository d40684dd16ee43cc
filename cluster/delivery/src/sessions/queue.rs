//! The queue of minions that wait to attach. It combines [`Slots`], which defers minions, with
//! [`AttachRateEstimator`], which determines the rate.
//!
//! A task periodically checks whether the sessions' runtime keeps up, and adjusts the rate. At
//! start-up the master performs a few handshakes with itself, so that the first mass reconnect
//! after a restart already meets a measured rate.

use super::SessionsState;
use super::pace::{AttachRateEstimator, OVERLOAD_LATENESS};
use super::slots::{SlotCounts, SlotDecision, Slots};
use saltern_consensus::admission::rejections::{Reason, RejectionLog};
use saltern_consensus::mesh::presence::AttachCapacity;
use saltern_consensus::period;
use saltern_pubsub::serve::MasterCredentials;
use saltern_system::lock::Mutex;
use saltern_wire::MinionId;
use saltern_wire::crypto::Identity;
use saltern_wire::handshake::slot::{Slot, Ticket};
use saltern_wire::handshake::{Initiator, MasterRequirements, Responder};
use saltern_wire::io::{Io, draw};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The interval at which the permitted rate of new minion sessions is adjusted to the measured
/// load.
const ADJUST_INTERVAL: Duration = Duration::from_millis(100);

/// The time for which a master still reports an overload or a queue after the last sign of it.
/// Load comes in waves, and minions that were turned away return within this time.
const LOAD_MEMORY: Duration = Duration::from_secs(10);

/// The number of trial handshakes at start-up. Several are needed because the first ones run with
/// cold caches. Together they take a few milliseconds.
const TRIAL_HANDSHAKES: usize = 6;

/// The current rate and statistics of the queue of minions that wait to open a session, for metrics
/// and keepalives.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct QueueState {
    /// The number of minions that may attach per second.
    pub rate: f64,
    /// The number of minions that may attach in one burst.
    pub burst: f64,
    /// The estimated time of one handshake's cryptography, which is the shortest recent
    /// measurement.
    pub cost: Duration,
    /// The number of deferred minions that have a time slot and have not returned yet.
    pub waiting: usize,
    /// The queue's counters since the start.
    pub counts: SlotCounts,
}

impl QueueState {
    /// Returns the rate and burst at which this master can accept minions, in the form that is
    /// reported to the other masters.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a rate and a burst are some thousands"
    )]
    pub fn capacity(&self) -> AttachCapacity {
        AttachCapacity {
            rate: self.rate as u32,
            burst: self.burst as u32,
            ..AttachCapacity::default()
        }
    }
}

/// The queue that limits the rate at which minions attach. A minion that exceeds the rate is given
/// a time slot at which to return.
pub struct AttachQueue {
    io: Io,
    rejections: Arc<RejectionLog>,
    state: Mutex<AttachQueueInner>,
}

struct AttachQueueInner {
    slots: Slots,
    pace: AttachRateEstimator,
    burst: f64,
    /// The monotonic time at which the load is next checked.
    check_due: Duration,
    /// The monotonic time until which this master counts as overloaded.
    overloaded_until: Duration,
    /// The monotonic time until which minions count as waiting to attach.
    queued_until: Duration,
}

impl AttachQueue {
    /// Creates the queue, with an initial rate that is measured by a few trial handshakes.
    pub fn open(io: &Io, credentials: &MasterCredentials, rejections: Arc<RejectionLog>) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let pace = AttachRateEstimator::new(measure_handshake_cost(io, credentials), cores);
        let (rate, burst) = pace.rate(0);
        let now = io.clock.monotonic();
        let state = AttachQueueInner {
            slots: Slots::new(rate, burst, now),
            pace,
            burst,
            check_due: now,
            overloaded_until: Duration::ZERO,
            queued_until: Duration::ZERO,
        };
        Self { io: io.clone(), rejections, state: Mutex::new(state) }
    }

    /// Decides whether a peer from the address `source` may continue its handshake. `ticket`
    /// identifies a time slot that it was given earlier. Returns `None` if it may continue, or else
    /// the time slot at which it should return, to be sent instead of the handshake's reply.
    pub(crate) fn arrive(&self, source: &str, ticket: Option<Ticket>) -> Option<Slot> {
        let secret = draw(self.io.entropy.as_ref());
        let now = self.io.clock.monotonic();
        match self.state.lock().slots.arrive(source, ticket, secret, now) {
            SlotDecision::Enter => None,
            SlotDecision::Wait(slot) => Some(slot),
            SlotDecision::Refuse(slot) => {
                self.rejections.count_and_report(Reason::SlotsWasted, source);
                Some(slot)
            }
        }
    }

    /// Records the end of a handshake with the address `source`.
    ///
    /// `timings` is `None` if the handshake failed. Otherwise it holds this master's processing
    /// time and, if the minion's key is accepted, the minion's response time.
    pub(crate) fn handle_handshake_end(
        &self,
        source: &str,
        timings: Option<(Duration, Option<Duration>)>,
    ) {
        let mut state = self.state.lock();
        state.slots.record_handshake(source, timings.is_some());
        if let Some((cost, response_time)) = timings {
            state.pace.record_handshake(cost, response_time);
        }
    }

    /// Returns the queue's current rate and statistics.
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

    /// Returns whether the sessions' runtime is running late, or has done so a moment ago.
    pub(super) fn is_overloaded(&self) -> bool {
        let now = self.io.clock.monotonic();
        let state = self.state.lock();
        now < state.overloaded_until || now >= state.check_due + OVERLOAD_LATENESS
    }

    /// Returns whether minions are waiting to attach, or were a moment ago.
    pub(super) fn has_queue(&self) -> bool {
        self.io.clock.monotonic() < self.state.lock().queued_until
    }

    /// Schedules the next check of the load, and returns its monotonic time.
    fn schedule_check(&self) -> Duration {
        let mut state = self.state.lock();
        let pause = if state.pace.is_idle() {
            period::until_next(&*self.io.clock, period::IDLE)
        } else {
            ADJUST_INTERVAL
        };
        state.check_due = self.io.clock.monotonic() + pause;
        state.check_due
    }

    /// Recomputes the attach rate after a timer fired `late`. `limit` is the operator's maximum
    /// rate, or 0 for none.
    fn adjust_rate(&self, now: Duration, late: Duration, limit: u32) {
        let mut state = self.state.lock();
        state.pace.handle_lateness(late);
        let (rate, burst) = state.pace.rate(limit);
        state.burst = burst;
        state.slots.set_rate(rate, burst, now);
        state.slots.poll(now);

        if late >= OVERLOAD_LATENESS {
            state.overloaded_until = now + LOAD_MEMORY;
        }
        if state.slots.waiting() > 0 {
            state.queued_until = now + LOAD_MEMORY;
        }
    }
}

/// Periodically adjusts the attach rate to the load and to the setting `attach_per_second`, and
/// reports it to the other masters. Runs until `cancel` is triggered.
///
/// This must run on the sessions' runtime, because it measures that runtime's lateness.
pub(super) async fn run_rate_control(shared: Arc<SessionsState>, cancel: CancellationToken) {
    let SessionsState { queue, io, .. } = &*shared;
    loop {
        // Sleep, and take any extra delay as a measure of the runtime's load.
        let due = queue.schedule_check();
        tokio::select! {
            () = cancel.cancelled() => return,
            () = tokio::time::sleep(due.saturating_sub(io.clock.monotonic())) => {}
        }

        let now = io.clock.monotonic();
        let limit = shared.replica.tables().settings().attach_per_second;
        queue.adjust_rate(now, now.saturating_sub(due), limit);

        shared.presence.set_attach_capacity(AttachCapacity {
            has_queue: queue.has_queue(),
            is_full: !shared.has_room_for_standby(),
            ..queue.read().capacity()
        });
    }
}

/// Measures the master's share of a handshake by performing a few with a made-up minion. Returns
/// the shortest time, because any disturbance only makes a handshake slower.
fn measure_handshake_cost(io: &Io, credentials: &MasterCredentials) -> Duration {
    let minion = Identity::from_seed(draw(io.entropy.as_ref()));
    let entropy = io.entropy.as_ref();
    let Ok(id) = MinionId::new("this-master-itself") else { return Duration::ZERO };
    let expectation =
        MasterRequirements { ca: credentials.ca.fingerprint(), cluster: None, generation_min: 0 };

    // Time only the master's two steps: handling the hello and checking the proof.
    let attempt = || {
        let mut initiator =
            Initiator::new(minion.clone(), id.clone(), expectation.clone(), entropy);
        let hello = initiator.hello().ok()?;
        let hello_started = io.clock.monotonic();
        let MasterCredentials { identity, certificate, ca } = credentials.clone();
        let mut responder = Responder::new(identity, certificate, ca, entropy);
        let answer = responder.handle_hello(&hello).ok()?;
        let hello_finished = io.clock.monotonic();
        let (proof, _) = initiator.handle_answer(&answer).ok()?;
        let proof_started = io.clock.monotonic();
        responder.handle_proof(&proof).ok()?;
        Some(
            hello_finished.saturating_sub(hello_started)
                + io.clock.monotonic().saturating_sub(proof_started),
        )
    };

    (0..TRIAL_HANDSHAKES).filter_map(|_| attempt()).min().unwrap_or_default()
}
