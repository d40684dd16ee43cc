//! The congestion controller of QUIC connections.
//!
//! It follows the model of BBR (Cardwell et al., "BBR: Congestion-Based Congestion Control", ACM
//! Queue, 2016): the window is a multiple of what the path has delivered in its shortest round
//! trip. While the path has spare capacity, the window therefore grows by that factor in each
//! round. Once the path is full, more data only lengthens the round trip, and the window stays.
//!
//! Random loss on a radio link says nothing about congestion, so only heavy loss shrinks the
//! window. quinn paces the packets by the window. ADR 94 compares this with quinn's controllers.

use quinn_proto::RttEstimator;
use quinn_proto::congestion::{Controller, ControllerFactory};
use saltern_wire::cast;
use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The first window, and the smallest one. It is ten packets, as in RFC 9002, section 7.2.
const WINDOW_MIN_BYTES: u64 = 10 * 1200;

/// The window as a multiple of what the path delivers in one round trip. BBR uses the same.
const GAIN: u64 = 2;

/// The multiple while the path shows neither a queue nor heavy loss. BBR starts with 2.89.
const STARTUP_GAIN: u64 = 3;

/// The part by which a round trip must exceed the shortest one to show a queue, as a divisor.
const QUEUE_DIVISOR: u32 = 8;

/// The number of rounds over which the best delivery is remembered.
const ROUNDS_REMEMBERED: usize = 6;

/// The share of a round's bytes, in percent, whose loss shows that a buffer on the path overflows.
const HEAVY_LOSS_PERCENT: u64 = 10;

/// The share of the window, in percent, that remains after heavy loss. CUBIC uses the same
/// (RFC 9438, section 4.6).
const CEILING_PERCENT: u64 = 70;

/// The part by which a window grows in each round after heavy loss, as a divisor.
const CEILING_GROWTH_DIVISOR: u64 = 10;

/// The shortest round trip that the window allows for. On a local network, the delays of timers and
/// of scheduling are longer than those of the path.
const ROUND_TRIP_MIN: Duration = Duration::from_millis(10);

/// The source of a controller for each new path.
pub(super) struct Factory;

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, _mtu: u16) -> Box<dyn Controller> {
        Box::new(DeliveryRate {
            window: WINDOW_MIN_BYTES,
            ceiling: u64::MAX,
            shortest_round_trip: Duration::MAX,
            round: Round::starting(now),
            deliveries: [0; ROUNDS_REMEMBERED],
        })
    }
}

#[derive(Clone)]
struct DeliveryRate {
    /// The number of bytes that may be in flight.
    window: u64,
    /// The limit on the window that heavy loss has imposed, in bytes.
    ceiling: u64,
    shortest_round_trip: Duration,
    round: Round,
    /// The bytes that each recent round has delivered per shortest round trip, newest first.
    deliveries: [u64; ROUNDS_REMEMBERED],
}

/// The time until a packet is acknowledged that was sent after its start.
#[derive(Clone)]
struct Round {
    started: Instant,
    acknowledged: u64,
    lost: u64,
    /// Whether the sender had more to send than the window allowed, at some time in the round.
    was_limited: bool,
}

impl Round {
    fn starting(now: Instant) -> Self {
        Self { started: now, acknowledged: 0, lost: 0, was_limited: false }
    }
}

impl DeliveryRate {
    /// Returns the bytes that the current round has delivered so far, per `round_trip`.
    fn delivery(&self, now: Instant, round_trip: Duration) -> u64 {
        let elapsed = now.duration_since(self.round.started).max(round_trip);
        self.round.acknowledged.saturating_mul(cast::micros(round_trip)) / cast::micros(elapsed)
    }

    /// Remembers the `delivery` of the round that ends `now`, and starts the next round.
    fn end_round(&mut self, now: Instant, delivery: u64) {
        let Round { acknowledged, lost, was_limited, .. } = self.round;
        self.round = Round::starting(now);

        // A round with little to send does not show that the path has become slower.
        if was_limited || delivery > self.deliveries[0] {
            self.deliveries.rotate_right(1);
            self.deliveries[0] = delivery;
        }

        // A few lost packets are a large share of a small window, even if the loss is random.
        if lost >= WINDOW_MIN_BYTES && lost * 100 > (lost + acknowledged) * HEAVY_LOSS_PERCENT {
            self.ceiling = self.window * CEILING_PERCENT / 100;
        } else if self.window >= self.ceiling {
            self.ceiling += self.ceiling / CEILING_GROWTH_DIVISOR;
        }
    }
}

impl Controller for DeliveryRate {
    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        is_idle: bool,
        _estimate: &RttEstimator,
    ) {
        let sample = now.duration_since(sent).max(ROUND_TRIP_MIN);
        let round_trip = self.shortest_round_trip.min(sample);
        self.shortest_round_trip = round_trip;

        if sent >= self.round.started && now >= self.round.started + round_trip {
            self.end_round(now, self.delivery(now, round_trip));

            // A path that has become much longer shrinks the window to its minimum. So few bytes
            // build hardly any queue, which makes this the time to measure the path again.
            if self.window == WINDOW_MIN_BYTES {
                self.shortest_round_trip = sample;
            }
        }
        self.round.acknowledged += bytes;
        self.round.was_limited |= !is_idle;

        let best = self.deliveries.into_iter().fold(self.delivery(now, round_trip), u64::max);
        let has_queue = sample > round_trip + round_trip / QUEUE_DIVISOR;
        let gain = if has_queue || self.ceiling < u64::MAX { GAIN } else { STARTUP_GAIN };
        self.window = (gain * best).min(self.ceiling).max(WINDOW_MIN_BYTES);
    }

    fn on_congestion_event(&mut self, _now: Instant, _sent: Instant, is_lasting: bool, lost: u64) {
        self.round.lost += lost;
        if is_lasting {
            self.deliveries = [0; ROUNDS_REMEMBERED];
            self.window = WINDOW_MIN_BYTES;
        }
    }

    fn on_mtu_update(&mut self, _mtu: u16) {}

    fn window(&self) -> u64 {
        self.window
    }

    fn initial_window(&self) -> u64 {
        WINDOW_MIN_BYTES
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
