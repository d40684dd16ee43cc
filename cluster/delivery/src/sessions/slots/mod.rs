//! The queue of minions that want to attach: a token bucket with reservations. Pure: time, rate and
//! random bytes are arguments.
//!
//! ```text
//!   newcomer ─▶ a token that is not yet reserved? ─ yes ─▶ enters
//!                    │ no
//!                    ▼
//!              a place at the end of the queue: come back in N ms, with this ticket
//!                    │
//!   at its slot ─▶ enters, before every newcomer
//! ```
//!
//! **Invariants.** Between any two moments no more enter than the burst and what the rate gives.
//! Places are given in the order of arrival, spaced by the rate. A place that is due reserves a
//! token for [`RESERVED`], so a punctual minion is never overtaken by a later one. An unclaimed
//! token goes to the next minion that asks, so an unused place costs the fleet only its turn. A
//! ticket is valid once, until [`GRACE`] after its slot; an unknown ticket is ignored. Memory is
//! bounded by [`PLACES_MAX`].
//!
//! One source may hold no more places than are left free for others. One that wastes what it gets
//! (places run out unused, handshakes fail) holds only a few more places than it used recently: a
//! peer that hoards slots does not keep the fleet waiting, and a fleet behind one address, which
//! wastes some in every storm, is not throttled by it.

use saltern_wire::cast;
use saltern_wire::handshake::slot::{SLOT_WAIT_MS_MAX, Slot, Ticket};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Places at one time: as many as a master may have sessions.
const PLACES_MAX: usize = 20_000;

/// How long a token is kept for a minion whose slot has come: a lost packet, a busy machine.
const RESERVED: Duration = Duration::from_millis(500);

/// How late a minion may come and still show its ticket. No token is kept for it that long; it
/// enters with the next.
const GRACE: Duration = Duration::from_secs(10);

/// Who comes so much too early is let in: clocks tick in milliseconds.
const EARLY: Duration = Duration::from_millis(5);

/// Longest wait that is worth a place. Beyond it, a minion is asked to come again without one.
const WAIT_MAX: Duration = Duration::from_secs(45);

/// When a minion without a place comes again: once the queue is half as long.
const FULL_WAIT: Duration = Duration::from_secs(20);

/// Places that a source may waste before it is trusted less; and four more for each that it used,
/// because a source with a fleet behind it loses some in every storm: its minions may hold a place
/// at every master and come to one.
const WASTE_MAX: u32 = 32;
const WASTE_PER_USE: u32 = 4;

/// How far ahead the places of a source that wastes them are at least.
const WASTEFUL_WAIT: Duration = Duration::from_secs(1);

/// Places at one time of a source that wastes them, and for each that it used of late.
const WASTEFUL_PLACES_MAX: usize = 8;
const WASTEFUL_PLACES_PER_USE: usize = 4;

/// Sources that are remembered for what they wasted alone: the fleet's own need none, and who has
/// thousands of addresses is kept out by other limits.
const SOURCES_MAX: usize = 4096;

/// How often what sources wasted counts for half.
const FORGIVE_EVERY: Duration = Duration::from_secs(30);

/// A reserved place.
#[derive(Debug, Clone)]
struct Place {
    secret: [u8; 16],
    at: Duration,
    source: String,
}

/// What is remembered of one source.
#[derive(Debug, Clone, Default)]
struct Source {
    held: usize,
    wasted: u32,
    used: u32,
}

impl Source {
    fn is_wasteful(&self) -> bool {
        self.wasted > WASTE_MAX.saturating_add(self.used.saturating_mul(WASTE_PER_USE))
    }
}

/// What becomes of a minion that wants to attach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// It may go on.
    Enter,
    /// It is to come again.
    Wait(Slot),
    /// It is to come again, and is one of a source that takes slots for nothing.
    Refuse(Slot),
}

/// What happened so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SlotCounts {
    /// Those who entered without waiting.
    pub entered: u64,
    /// Slots that were given.
    pub given: u64,
    /// Slots at which a minion came and entered.
    pub taken: u64,
    /// Slots at which no minion came.
    pub expired: u64,
    /// Those who were sent away without a slot.
    pub refused: u64,
}

/// The queue.
#[derive(Debug)]
pub struct Slots {
    rate: f64,
    burst: f64,
    tokens: f64,
    counted: Duration,
    forgiven: Duration,
    next: u64,
    /// When the newest place is, of those who are not made to wait longer.
    last: Duration,
    /// Until when those who were asked to wait once more are spread.
    again: Duration,
    places: BTreeMap<u64, Place>,
    order: BTreeSet<(Duration, u64)>,
    /// Up to when places have been looked at, and how many are due of them and hold a token.
    looked: Duration,
    due: usize,
    sources: BTreeMap<String, Source>,
    counts: SlotCounts,
}

impl Slots {
    /// An empty queue, in which `burst` may enter at once and then `rate` a second.
    pub fn new(rate: f64, burst: f64, now: Duration) -> Self {
        Self {
            rate: rate.max(1.0),
            burst: burst.max(1.0),
            tokens: burst.max(1.0),
            counted: now,
            forgiven: now,
            next: 1,
            last: now,
            again: now,
            places: BTreeMap::new(),
            order: BTreeSet::new(),
            looked: now,
            due: 0,
            sources: BTreeMap::new(),
            counts: SlotCounts::default(),
        }
    }

    /// From now on `rate` a second may enter, and `burst` at once.
    pub fn set_rate(&mut self, rate: f64, burst: f64, now: Duration) {
        self.fill(now);
        self.rate = rate.max(1.0);
        self.burst = burst.max(1.0);
        self.tokens = self.tokens.min(self.burst);
    }

    /// How many a second may enter.
    pub fn rate(&self) -> f64 {
        self.rate
    }

    /// How many places are held.
    pub fn waiting(&self) -> usize {
        self.places.len()
    }

    /// What happened so far.
    pub fn counts(&self) -> SlotCounts {
        self.counts
    }

    /// A minion from `source` wants to attach. `secret` is for the ticket, if it gets one.
    pub fn arrive(
        &mut self,
        source: &str,
        ticket: Option<Ticket>,
        secret: [u8; 16],
        now: Duration,
    ) -> Verdict {
        self.poll(now);
        match ticket.filter(|ticket| self.knows(ticket)) {
            Some(ticket) => self.come_back(ticket, now),
            None => self.come_new(source, secret, now),
        }
    }

    /// The handshake of one that entered from `source` is over: whether it brought a session.
    pub fn handle_over(&mut self, source: &str, served: bool) {
        let full = self.sources.len() >= SOURCES_MAX;
        match self.sources.get_mut(source) {
            Some(known) if served => known.used = known.used.saturating_add(1),
            Some(known) => known.wasted = known.wasted.saturating_add(1),
            None if served || full => {}
            None => drop(
                self.sources.insert(source.to_owned(), Source { wasted: 1, ..Source::default() }),
            ),
        }
    }

    /// Releases the slots that were not claimed in time.
    pub fn poll(&mut self, now: Duration) {
        self.fill(now);
        self.look(now);

        while let Some((at, number)) = self.order.first().copied()
            && at + GRACE < now
        {
            if let Some(place) = self.take(number)
                && let Some(source) = self.sources.get_mut(&place.source)
            {
                source.wasted = source.wasted.saturating_add(1);
            }
            self.counts.expired += 1;
        }

        if now.saturating_sub(self.forgiven) >= FORGIVE_EVERY {
            self.forgiven = now;
            for source in self.sources.values_mut() {
                (source.wasted, source.used) = (source.wasted / 2, source.used / 2);
            }
            self.sources.retain(|_, source| source.held > 0 || source.wasted > 0);
        }
    }

    /// Places whose slot has come hold a token, and those that are [`RESERVED`] late none any more.
    fn look(&mut self, now: Duration) {
        if now <= self.looked {
            return;
        }

        let begun = self.order.range((self.looked, u64::MAX)..=(now, u64::MAX)).count();
        let over = |at: Duration| at.saturating_sub(RESERVED);
        let ended = match now.checked_sub(RESERVED) {
            Some(end) if self.looked >= RESERVED => {
                self.order.range((over(self.looked), u64::MAX)..=(end, u64::MAX)).count()
            }
            Some(end) => self.order.range(..=(end, u64::MAX)).count(),
            None => 0,
        };

        self.due = (self.due + begun).saturating_sub(ended);
        self.looked = now;
    }

    /// Whether a place holds a token.
    fn is_due(&self, at: Duration) -> bool {
        at <= self.looked && at + RESERVED > self.looked
    }

    fn fill(&mut self, now: Duration) {
        let passed = now.saturating_sub(self.counted).as_secs_f64();
        self.counted = self.counted.max(now);
        self.tokens = (self.tokens + passed * self.rate).min(self.burst);
    }

    fn knows(&self, ticket: &Ticket) -> bool {
        self.places.get(&ticket.number).is_some_and(|place| place.secret == ticket.secret)
    }

    /// A minion returns with a ticket.
    fn come_back(&mut self, ticket: Ticket, now: Duration) -> Verdict {
        let at = self.places.get(&ticket.number).map_or(now, |place| place.at);
        if now + EARLY < at {
            return Verdict::Wait(slot(at.saturating_sub(now), Some(ticket)));
        }

        if self.tokens < 1.0 {
            // Many came late together, or the rate fell: one after the other, each behind the one
            // that was told before.
            let missing = Duration::from_secs_f64((1.0 - self.tokens) / self.rate);
            let at = (now + missing).max(self.again + Duration::from_secs_f64(1.0 / self.rate));
            self.again = at;
            self.postpone(ticket.number, at);
            return Verdict::Wait(slot(at.saturating_sub(now), Some(ticket)));
        }

        self.tokens -= 1.0;
        self.take(ticket.number);
        self.counts.taken += 1;
        Verdict::Enter
    }

    /// A minion arrives without a ticket.
    fn come_new(&mut self, source: &str, secret: [u8; 16], now: Duration) -> Verdict {
        let known = self.sources.get(source);
        let is_wasteful = known.is_some_and(Source::is_wasteful);
        let held = known.map_or(0, |source| source.held);

        // Tokens of places to come are still to be earned.
        let left = self.tokens - self.due as f64;
        if left >= 1.0 && !is_wasteful {
            self.tokens -= 1.0;
            self.counts.entered += 1;
            return Verdict::Enter;
        }

        let step = Duration::from_secs_f64(1.0 / self.rate);
        let wait = Duration::from_secs_f64((1.0 - left).max(0.0) / self.rate);
        let wait = if is_wasteful { wait.max(WASTEFUL_WAIT) } else { wait };
        let free = PLACES_MAX.saturating_sub(self.places.len());
        let used = known.map_or(0, |source| cast::saturating::<usize>(source.used));
        let earned =
            WASTEFUL_PLACES_MAX.saturating_add(used.saturating_mul(WASTEFUL_PLACES_PER_USE));
        let held_max = if is_wasteful { free.min(earned) } else { free };

        // Behind the one who came last; what a wasteful source is made to wait is for itself alone.
        let at = (now + wait).max(if is_wasteful { now } else { self.last.max(self.again) + step });
        if held >= held_max || at.saturating_sub(now) > WAIT_MAX {
            self.counts.refused += 1;
            let slot = slot(FULL_WAIT, None);
            return if is_wasteful { Verdict::Refuse(slot) } else { Verdict::Wait(slot) };
        }

        let number = self.next;
        self.next += 1;
        self.sources.entry(source.to_owned()).or_default().held += 1;
        self.places.insert(number, Place { secret, at, source: source.to_owned() });
        self.order.insert((at, number));
        self.due += usize::from(self.is_due(at));
        if !is_wasteful {
            self.last = at;
        }

        self.counts.given += 1;
        Verdict::Wait(slot(at.saturating_sub(now), Some(Ticket { number, secret })))
    }

    fn take(&mut self, number: u64) -> Option<Place> {
        let place = self.places.remove(&number)?;
        self.due -= usize::from(self.is_due(place.at));
        self.order.remove(&(place.at, number));
        if let Some(source) = self.sources.get_mut(&place.source) {
            source.held -= 1;
        }
        Some(place)
    }

    fn postpone(&mut self, number: u64, at: Duration) {
        let Some(before) = self.places.get(&number).map(|place| place.at) else { return };
        self.due -= usize::from(self.is_due(before));
        let Some(place) = self.places.get_mut(&number) else { return };
        self.order.remove(&(place.at, number));
        place.at = at;
        self.order.insert((at, number));
        self.due += usize::from(self.is_due(at));
    }
}

/// Rounded up: a minion that comes a moment too early would be sent away once more.
fn slot(wait: Duration, ticket: Option<Ticket>) -> Slot {
    let wait_ms = cast::saturating::<u32>(wait.as_micros().div_ceil(1000)).min(SLOT_WAIT_MS_MAX);
    Slot { wait_ms, ticket }
}

#[cfg(test)]
mod tests;
