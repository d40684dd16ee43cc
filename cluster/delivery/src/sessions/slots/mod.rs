//! The admission queue for minions that want to attach: a token bucket with reservations.
//!
//! A new minion is admitted at once if the bucket has a token that is not reserved. Otherwise it
//! gets a reservation at the end of the queue: a time at which to come back (its slot) and a
//! ticket. At that time it is admitted ahead of all new minions. The module is pure: the time, the
//! rate and random bytes are arguments.
//!
//! **Invariants.** In any interval, admissions do not exceed the burst plus what the rate allows.
//! Reservations are made in order of arrival, spaced by the rate. A reservation that is due holds a
//! token for half a second, so a punctual minion is never overtaken by a later one. An unclaimed
//! token goes to the next minion that arrives, so an unused reservation costs the fleet only that
//! one slot. A ticket is valid once, until [`GRACE`] after its slot. An unknown ticket is ignored.
//! The number of reservations is bounded.
//!
//! One source (a network address) may hold no more reservations than remain free for others. A
//! source is wasteful if too many of its reservations expire or too many of its handshakes fail.
//! Such a source may hold only a small number of reservations, which grows with its recent
//! successes. Thus a peer that hoards slots does not delay the fleet. A fleet behind one address,
//! which wastes some slots in every reconnection storm, is not throttled.

use saltern_system::token_bucket::Bucket;
use saltern_wire::cast;
use saltern_wire::handshake::slot::{SLOT_WAIT_MS_MAX, Slot, Ticket};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of minions that may hold a reserved time to connect. It equals the number of
/// sessions that a master may have.
const RESERVATIONS_MAX: usize = 20_000;

/// The time for which a rate-limit token is held for a minion whose reserved time to connect has
/// come. It allows for a lost packet or a busy machine.
const TOKEN_HOLD_TIME: Duration = Duration::from_millis(500);

/// The time for which a minion's ticket stays valid after its reserved time to connect. No
/// rate-limit token is held that long, so a late minion is admitted with the next available token.
const GRACE: Duration = Duration::from_secs(10);

/// The time by which a minion may be early for its reserved time to connect and still be admitted.
/// It allows for clocks that tick in milliseconds.
const EARLY_TOLERANCE: Duration = Duration::from_millis(5);

/// The longest wait for which a reservation is made. If the queue is longer, a minion must retry
/// later without a reservation.
const WAIT_MAX: Duration = Duration::from_secs(45);

/// The longest wait for which a probe gets a reservation. A probe gives up after five seconds, so
/// it would waste a much later one.
const PROBE_WAIT_MAX: Duration = Duration::from_millis(2500);

/// The retry delay for a minion that got no reservation. By then, about half of a full queue has
/// drained.
const FULL_WAIT: Duration = Duration::from_secs(20);

/// The number of reserved connection times or handshakes that one network address may waste before
/// it counts as wasteful and is throttled.
const WASTE_MAX: u32 = 32;
/// The additional unused reservations or failed handshakes that a network address is allowed for
/// each successful handshake.
///
/// A fleet behind one address wastes some reservations in every reconnection storm, because a
/// minion may hold one at every master but attaches to only one.
const WASTE_PER_USE: u32 = 4;

/// The minimum wait for a minion from a wasteful source (an address that leaves many reservations
/// unused).
const WASTEFUL_WAIT: Duration = Duration::from_secs(1);

/// The base number of reservations that a wasteful source (an address that leaves many unused) may
/// hold at one time.
const WASTEFUL_RESERVATIONS_BASE: usize = 8;
/// The additional reservations that a throttled network address may hold for each recent successful
/// handshake.
const WASTEFUL_RESERVATIONS_PER_USE: usize = 4;

/// The number of tracked source addresses above which a failed handshake no longer adds a new one.
/// Well-behaved minions need no entry, and other limits stop an attacker with thousands of
/// addresses.
const SOURCES_MAX: usize = 4096;

/// The interval at which each network address's counts of wasted and used admissions are halved.
const DECAY_INTERVAL: Duration = Duration::from_secs(30);

/// A minion's reservation in the admission queue.
#[derive(Debug, Clone)]
struct SlotReservation {
    /// The secret that the minion's ticket must contain.
    secret: [u8; 16],
    /// The monotonic time at which the minion should come back.
    at: Duration,
    source: String,
}

/// The recent behaviour of the minions from one network address.
#[derive(Debug, Clone, Default)]
struct SourceStats {
    /// The number of reservations that the source currently holds.
    held: usize,
    /// The number of recent expired reservations and failed handshakes.
    wasted: u32,
    /// The number of recent successful handshakes.
    used: u32,
}

impl SourceStats {
    fn is_wasteful(&self) -> bool {
        self.wasted > WASTE_MAX.saturating_add(self.used.saturating_mul(WASTE_PER_USE))
    }
}

/// The admission queue's decision about a minion that wants to attach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotDecision {
    /// The minion may proceed with its handshake.
    Enter,
    /// The minion must come back after the given wait. It gets a ticket unless the queue is full.
    Wait(Slot),
    /// The minion must retry later and gets no ticket, because its address wastes too many
    /// reservations.
    Refuse(Slot),
}

/// The counters of the admission queue since its creation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SlotCounts {
    /// The number of minions that were admitted without waiting.
    pub entered: u64,
    /// The number of reservations that were made.
    pub given: u64,
    /// The number of reservations whose minion came back and was admitted.
    pub taken: u64,
    /// The number of reservations that expired unused.
    pub expired: u64,
    /// The number of minions that were turned away without a reservation.
    pub refused: u64,
}

/// The admission queue, which limits the rate at which minions attach and reserves time slots for
/// those that must wait.
#[derive(Debug)]
pub struct Slots {
    /// The bucket from which each admission takes a token.
    tokens: Bucket,
    /// The time at which the sources' counts were last halved.
    decayed_at: Duration,
    /// The number of the next ticket.
    next_ticket: u64,
    /// The latest time to connect that was reserved for an address that is not throttled.
    last_slot: Duration,
    /// The latest time to which a returning minion was postponed for lack of a token.
    last_postponed_slot: Duration,
    /// The reservations by ticket number.
    reservations: BTreeMap<u64, SlotReservation>,
    /// The slot time and ticket number of every reservation, in order of time.
    order: BTreeSet<(Duration, u64)>,
    /// The time for which `due` was last computed.
    due_updated_at: Duration,
    /// The number of reservations whose time has come, and for which a rate-limit token is held.
    due: usize,
    sources: BTreeMap<String, SourceStats>,
    counts: SlotCounts,
}

impl Slots {
    /// Creates an empty queue that admits `burst` minions at once and then `rate` minions per
    /// second.
    pub fn new(rate: f64, burst: f64, now: Duration) -> Self {
        Self {
            tokens: Bucket::fractional(rate.max(1.0), burst.max(1.0), now),
            decayed_at: now,
            next_ticket: 1,
            last_slot: now,
            last_postponed_slot: now,
            reservations: BTreeMap::new(),
            order: BTreeSet::new(),
            due_updated_at: now,
            due: 0,
            sources: BTreeMap::new(),
            counts: SlotCounts::default(),
        }
    }

    /// Changes the limits to `rate` admissions per second and `burst` admissions at once.
    pub fn set_rate(&mut self, rate: f64, burst: f64, now: Duration) {
        self.tokens.refill(now);
        self.tokens.set_limits(rate.max(1.0), burst.max(1.0));
    }

    /// Returns the number of minions that may be admitted per second.
    pub fn rate(&self) -> f64 {
        self.tokens.per_second()
    }

    /// Returns the number of current reservations.
    pub fn waiting(&self) -> usize {
        self.reservations.len()
    }

    /// Returns the queue's counters since its creation.
    pub fn counts(&self) -> SlotCounts {
        self.counts
    }

    /// Decides whether a minion from the address `source` may attach now or must come back later.
    ///
    /// `ticket` is the minion's ticket from an earlier attempt, if any. `secret` provides the
    /// random bytes for a new ticket.
    pub fn arrive(
        &mut self,
        source: &str,
        ticket: Option<Ticket>,
        secret: [u8; 16],
        now: Duration,
    ) -> SlotDecision {
        self.poll(now);
        let wait_max = if ticket == Some(Ticket::PROBE) { PROBE_WAIT_MAX } else { WAIT_MAX };
        match ticket.filter(|ticket| self.is_valid_ticket(ticket)) {
            Some(ticket) => self.arrive_with_ticket(ticket, now),
            None => self.arrive_without_ticket(source, secret, wait_max, now),
        }
    }

    /// Records the outcome of an admitted minion's handshake for its address `source`. `served` is
    /// whether the handshake led to a session.
    pub fn record_handshake(&mut self, source: &str, served: bool) {
        let full = self.sources.len() >= SOURCES_MAX;
        match self.sources.get_mut(source) {
            Some(known) if served => known.used = known.used.saturating_add(1),
            Some(known) => known.wasted = known.wasted.saturating_add(1),
            None if served || full => {}
            None => {
                self.sources
                    .insert(source.to_owned(), SourceStats { wasted: 1, ..SourceStats::default() });
            }
        }
    }

    /// Advances the queue to `now`: refills the token bucket, releases expired reservations and
    /// decays the statistics of each network address.
    pub fn poll(&mut self, now: Duration) {
        self.tokens.refill(now);
        self.update_due(now);

        while let Some((at, number)) = self.order.first().copied()
            && at + GRACE < now
        {
            if let Some(reservation) = self.remove_reservation(number)
                && let Some(source) = self.sources.get_mut(&reservation.source)
            {
                source.wasted = source.wasted.saturating_add(1);
            }
            self.counts.expired += 1;
        }

        if now.saturating_sub(self.decayed_at) >= DECAY_INTERVAL {
            self.decayed_at = now;
            for source in self.sources.values_mut() {
                source.wasted /= 2;
                source.used /= 2;
            }
            self.sources.retain(|_, source| source.held > 0 || source.wasted > 0);
        }
    }

    /// Updates the count of reservations for which a rate-limit token is held. A token is held from
    /// the reserved time until half a second later.
    fn update_due(&mut self, now: Duration) {
        if now <= self.due_updated_at {
            return;
        }

        // Count the reservations whose hold began, and those whose hold ended, since the last
        // update. `u64::MAX` sorts after every ticket number of the same time.
        let became_due =
            self.order.range((self.due_updated_at, u64::MAX)..=(now, u64::MAX)).count();
        let hold_start = |at: Duration| at.saturating_sub(TOKEN_HOLD_TIME);
        let lapsed = match now.checked_sub(TOKEN_HOLD_TIME) {
            Some(end) if self.due_updated_at >= TOKEN_HOLD_TIME => self
                .order
                .range((hold_start(self.due_updated_at), u64::MAX)..=(end, u64::MAX))
                .count(),
            Some(end) => self.order.range(..=(end, u64::MAX)).count(),
            None => 0,
        };

        self.due = (self.due + became_due).saturating_sub(lapsed);
        self.due_updated_at = now;
    }

    /// Returns whether a reservation for the time `at` currently holds a token.
    fn is_due(&self, at: Duration) -> bool {
        at <= self.due_updated_at && at + TOKEN_HOLD_TIME > self.due_updated_at
    }

    fn is_valid_ticket(&self, ticket: &Ticket) -> bool {
        self.reservations
            .get(&ticket.number)
            .is_some_and(|reservation| reservation.secret == ticket.secret)
    }

    /// Handles a minion that returns with a valid ticket. Admits the minion if its slot is due and
    /// a token is available, and gives it a new wait otherwise.
    fn arrive_with_ticket(&mut self, ticket: Ticket, now: Duration) -> SlotDecision {
        let at = self.reservations.get(&ticket.number).map_or(now, |reservation| reservation.at);
        if now + EARLY_TOLERANCE < at {
            return SlotDecision::Wait(slot(at.saturating_sub(now), Some(ticket)));
        }

        if !self.tokens.take(now) {
            // Many minions came late together, or the rate was lowered. Postpone this minion behind
            // the last postponed one, so that they return one at a time.
            let missing = Duration::from_secs_f64((1.0 - self.tokens.available(now)) / self.rate());
            let at = (now + missing)
                .max(self.last_postponed_slot + Duration::from_secs_f64(1.0 / self.rate()));
            self.last_postponed_slot = at;
            self.postpone(ticket.number, at);
            return SlotDecision::Wait(slot(at.saturating_sub(now), Some(ticket)));
        }

        self.remove_reservation(ticket.number);
        self.counts.taken += 1;
        SlotDecision::Enter
    }

    /// Handles a connecting minion that has no valid ticket (proof of a reserved time slot).
    ///
    /// A token bucket paces the handshakes. The minion enters at once if an unreserved token is
    /// available. Otherwise it gets a slot within `wait_max` if possible, with a ticket that
    /// contains `secret`.
    ///
    /// `source` is the minion's address. A source is wasteful if it has let too many of its chances
    /// to attach go unused.
    fn arrive_without_ticket(
        &mut self,
        source: &str,
        secret: [u8; 16],
        wait_max: Duration,
        now: Duration,
    ) -> SlotDecision {
        let stats = self.sources.get(source);
        let is_wasteful = stats.is_some_and(SourceStats::is_wasteful);
        let held = stats.map_or(0, |source| source.held);

        // Only due reservations hold tokens. The tokens for later ones have not accrued yet.
        let free_tokens = self.tokens.available(now) - self.due as f64;
        if free_tokens >= 1.0 && !is_wasteful {
            self.tokens.spend(1, now);
            self.counts.entered += 1;
            return SlotDecision::Enter;
        }

        // Compute the wait until a token is free. A wasteful source waits longer.
        let slot_spacing = Duration::from_secs_f64(1.0 / self.rate());
        let wait = Duration::from_secs_f64((1.0 - free_tokens).max(0.0) / self.rate());
        let wait = if is_wasteful { wait.max(WASTEFUL_WAIT) } else { wait };

        // A source may hold as many reservations as remain free. A wasteful one has a lower limit.
        let free_reservations = RESERVATIONS_MAX.saturating_sub(self.reservations.len());
        let used = stats.map_or(0, |source| cast::saturating::<usize>(source.used));
        let wasteful_limit = WASTEFUL_RESERVATIONS_BASE
            .saturating_add(used.saturating_mul(WASTEFUL_RESERVATIONS_PER_USE));
        let held_max =
            if is_wasteful { free_reservations.min(wasteful_limit) } else { free_reservations };

        // The new slot comes after the latest one. A wasteful source's slot is outside this order,
        // so that its extra wait does not delay other minions.
        let at = (now + wait).max(if is_wasteful {
            now
        } else {
            self.last_slot.max(self.last_postponed_slot) + slot_spacing
        });
        if held >= held_max || at.saturating_sub(now) > wait_max {
            self.counts.refused += 1;
            let slot = slot(FULL_WAIT, None);
            return if is_wasteful { SlotDecision::Refuse(slot) } else { SlotDecision::Wait(slot) };
        }

        // Record the reservation.
        let number = self.next_ticket;
        self.next_ticket += 1;
        self.sources.entry(source.to_owned()).or_default().held += 1;
        self.reservations.insert(number, SlotReservation { secret, at, source: source.to_owned() });
        self.order.insert((at, number));
        self.due += usize::from(self.is_due(at));
        if !is_wasteful {
            self.last_slot = at;
        }

        self.counts.given += 1;
        SlotDecision::Wait(slot(at.saturating_sub(now), Some(Ticket { number, secret })))
    }

    /// Removes and returns the reservation with the ticket `number`, if it exists.
    fn remove_reservation(&mut self, number: u64) -> Option<SlotReservation> {
        let reservation = self.reservations.remove(&number)?;
        self.due -= usize::from(self.is_due(reservation.at));
        self.order.remove(&(reservation.at, number));
        if let Some(source) = self.sources.get_mut(&reservation.source) {
            source.held -= 1;
        }
        Some(reservation)
    }

    /// Moves the reservation with the ticket `number` to the time `at`.
    fn postpone(&mut self, number: u64, at: Duration) {
        let Some(before) = self.reservations.get(&number).map(|reservation| reservation.at) else {
            return;
        };
        self.due -= usize::from(self.is_due(before));
        let Some(reservation) = self.reservations.get_mut(&number) else { return };
        self.order.remove(&(reservation.at, number));
        reservation.at = at;
        self.order.insert((at, number));
        self.due += usize::from(self.is_due(at));
    }
}

/// Builds the reply that tells a minion to come back after `wait`, with its `ticket` if it has a
/// reservation. The wait is rounded up to milliseconds, because a minion that came slightly early
/// would be turned away again.
fn slot(wait: Duration, ticket: Option<Ticket>) -> Slot {
    let wait_ms = cast::saturating::<u32>(wait.as_micros().div_ceil(1000)).min(SLOT_WAIT_MS_MAX);
    Slot { wait_ms, ticket }
}

#[cfg(test)]
mod tests;
