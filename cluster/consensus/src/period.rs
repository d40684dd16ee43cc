//! Aligned timers for periodic background tasks. Each task wakes at multiples of its period, so
//! that one wake-up of the process serves all tasks that are due.

use saltern_wire::io::Clock;
use std::time::Duration;

/// The shortest period of an idle background task. Longer periods are multiples of this one.
pub const IDLE: Duration = Duration::from_millis(500);

/// Returns the time until the monotonic `clock` reaches the next multiple of `period`. The result
/// is at most `period`.
pub fn until_next(clock: &dyn Clock, period: Duration) -> Duration {
    until_multiple(clock.monotonic(), period)
}

/// Returns the time from `time` to the next multiple of `period`. The result is at most `period`.
pub fn until_multiple(time: Duration, period: Duration) -> Duration {
    let elapsed_micros = time.as_micros() % period.as_micros().max(1);
    period - Duration::from_micros(elapsed_micros as u64)
}

/// Returns a future that sleeps until the monotonic `clock` reaches the next multiple of `period`.
pub fn next(clock: &dyn Clock, period: Duration) -> tokio::time::Sleep {
    tokio::time::sleep(until_next(clock, period))
}
