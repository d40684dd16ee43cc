//! Flow control for file downloads. The window is the number of bytes that a transfer may have
//! requested but not yet received. This module does no I/O.
//!
//! A window that is too small leaves a high-latency link idle. TCP delivers in order, so one lost
//! packet holds back all that follows it for one or more round trips, and no new request goes out
//! meanwhile. The window must cover those stalls as well as the round trip. A window that is too
//! large makes everything else on a slow link wait behind the file.
//!
//! One rule serves both cases: keep as many bytes requested as the link delivers in
//! [`TARGET_LATENCY`].

use crate::masters::READS_MAX;
use saltern_wire::limits::FETCH_PART_BYTES_MAX;
use std::time::Duration;

/// The time from a request to its response that a download's flow control aims for. It covers
/// several round trips of a satellite link.
const TARGET_LATENCY: Duration = Duration::from_secs(5);

/// The size of the smallest requested part of a file, in bytes. It takes one second at 128 kbit/s.
const PART_BYTES_MIN: usize = 16 * 1024;

/// The minimum number of requests among which the flow-control window (the bytes in flight) is
/// split, so that requests and responses overlap.
const PARTS_MIN: usize = 4;

/// The initial size of a download's flow-control window, which is the number of bytes that may be
/// requested but not yet received.
const BYTES_INITIAL: usize = PARTS_MIN * PART_BYTES_MIN;

/// The maximum size of a download's flow-control window (the bytes in flight). It covers almost
/// three round trips of 600 ms at 20 Mbit/s.
const BYTES_MAX: usize = READS_MAX * FETCH_PART_BYTES_MAX;

/// The largest factor by which a download's flow-control window grows in one round trip.
const GROWTH_MAX: f64 = 8.0;

/// The flow-control window of a file download, which limits the bytes that are requested but not
/// yet received.
#[derive(Debug, Clone, Copy)]
pub(super) struct Window {
    bytes: usize,
}

impl Default for Window {
    fn default() -> Self {
        Self { bytes: BYTES_INITIAL }
    }
}

impl Window {
    /// Returns how many bytes to ask for in the next request of a large file.
    pub(super) fn part_bytes(self) -> usize {
        (self.bytes / PARTS_MIN).clamp(PART_BYTES_MIN, FETCH_PART_BYTES_MAX)
    }

    /// Returns how many bytes to ask for in a request that is the only one in flight.
    pub(super) fn single_request_bytes(self) -> usize {
        self.bytes.min(FETCH_PART_BYTES_MAX)
    }

    /// Returns whether another part may be requested while `requested_bytes` are unanswered.
    pub(super) fn can_request_more(self, requested_bytes: usize) -> bool {
        requested_bytes + self.part_bytes() <= self.bytes
    }

    /// Adapts the window's size to a response of `bytes` bytes that arrived `latency` after its
    /// request.
    ///
    /// The window grows if the latency is below [`TARGET_LATENCY`], and shrinks if it is above.
    /// Each response contributes in proportion to its size, so that a full window of such responses
    /// scales the window by `TARGET_LATENCY / latency`.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_precision_loss,
        clippy::cast_sign_loss,
        reason = "a part has at most 256 KiB, and the factor is between 0 and GROWTH_MAX"
    )]
    pub(super) fn handle_answer(&mut self, bytes: usize, latency: Duration) {
        let factor = TARGET_LATENCY.div_duration_f64(latency).min(GROWTH_MAX);
        let scaled = (bytes as f64 * factor) as usize;
        self.bytes = (self.bytes + scaled).saturating_sub(bytes).clamp(PART_BYTES_MIN, BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    /// Simulates a download of one minute over a link without packet loss. Returns the throughput
    /// in bytes per second, and the latency of the last response.
    fn download(
        window: &mut Window,
        bytes_per_second: usize,
        round_trip: Duration,
    ) -> (usize, Duration) {
        let mut in_flight = VecDeque::new();
        let mut now = Duration::ZERO;
        let mut link_free_at = Duration::ZERO;
        let mut latency = Duration::ZERO;
        let mut received = 0;

        while now < Duration::from_secs(60) {
            while window.can_request_more(in_flight.iter().map(|(bytes, _, _)| bytes).sum()) {
                let bytes = window.part_bytes();
                let transmission =
                    Duration::from_micros((bytes * 1_000_000 / bytes_per_second) as u64);
                link_free_at = link_free_at.max(now + round_trip) + transmission;
                in_flight.push_back((bytes, now, link_free_at));
            }

            // Advance the time to the arrival of the oldest response.
            let (bytes, requested_at, arrives_at) =
                in_flight.pop_front().expect("the window always allows one request");
            now = arrives_at;
            latency = arrives_at - requested_at;
            received += bytes;
            window.handle_answer(bytes, latency);
        }

        (received / 60, latency)
    }

    #[test]
    fn a_long_link_is_kept_full() {
        let mut window = Window::default();
        let (rate, _) = download(&mut window, 2_500_000, Duration::from_millis(600));

        assert!(rate > 2_400_000, "{rate} bytes per second");
        assert_eq!(window.part_bytes(), FETCH_PART_BYTES_MAX);
    }

    #[test]
    fn a_slow_link_is_kept_full_without_a_long_queue() {
        let (rate, latency) = download(&mut Window::default(), 16_000, Duration::from_millis(600));

        assert!(rate > 15_000, "{rate} bytes per second");
        assert!(latency < TARGET_LATENCY * 3 / 2, "{latency:?}");
    }

    #[test]
    fn the_window_shrinks_when_the_link_slows_down() {
        let mut window = Window { bytes: BYTES_MAX };
        let (_, latency) = download(&mut window, 200_000, Duration::from_millis(600));

        assert!(latency < TARGET_LATENCY * 3 / 2, "{latency:?}");
    }

    #[test]
    fn an_immediate_answer_grows_the_window_by_a_bounded_factor() {
        let mut window = Window::default();
        window.handle_answer(BYTES_INITIAL, Duration::ZERO);

        assert_eq!(window.bytes, BYTES_INITIAL * 8);
    }
}
