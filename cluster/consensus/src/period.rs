//! When periodic duties wake: on multiples of their period, so that one wake-up serves all that are
//! due.

use saltern_wire::io::Clock;
use std::time::Duration;

/// The shortest period of a duty that has nothing to do. Longer ones are multiples of it.
pub const IDLE: Duration = Duration::from_millis(500);

/// The time until `clock` shows the next multiple of `period`: at most that long.
pub fn until_next(clock: &dyn Clock, period: Duration) -> Duration {
    let elapsed_micros = clock.monotonic().as_micros() % period.as_micros().max(1);
    period - Duration::from_micros(elapsed_micros as u64)
}

/// Sleeps for [`until_next`].
pub fn next(clock: &dyn Clock, period: Duration) -> tokio::time::Sleep {
    tokio::time::sleep(until_next(clock, period))
}
