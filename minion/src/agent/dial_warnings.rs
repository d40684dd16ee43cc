//! Limits the warnings about failed attempts to connect to masters. Without a limit, an outage
//! would add a line to the log of every minion about once a second.

use std::collections::BTreeMap;
use std::time::Duration;

/// The minimum time between two warnings with the same error about the same master.
const REPEAT_INTERVAL: Duration = Duration::from_secs(300);

/// The minimum time between two warnings with different errors about the same master.
const CHANGE_INTERVAL: Duration = Duration::from_secs(10);

/// The warnings that were logged since the minion was last connected, by the master's address.
#[derive(Default)]
pub(super) struct DialWarnings(BTreeMap<String, Warning>);

/// The latest warning about one master.
struct Warning {
    error: String,
    logged_at: Duration,
    /// The number of failed attempts, including those that were not logged.
    attempts: u64,
}

impl DialWarnings {
    /// Counts a failed attempt to connect to `address`. Returns the number of such attempts so far
    /// if this one should be logged, and `None` otherwise.
    pub(super) fn count(&mut self, address: String, error: String, now: Duration) -> Option<u64> {
        let Some(last) = self.0.get_mut(&address) else {
            self.0.insert(address, Warning { error, logged_at: now, attempts: 1 });
            return Some(1);
        };

        last.attempts += 1;
        let interval = if last.error == error { REPEAT_INTERVAL } else { CHANGE_INTERVAL };
        if now.saturating_sub(last.logged_at) < interval {
            return None;
        }

        last.error = error;
        last.logged_at = now;
        Some(last.attempts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_is_logged_at_its_start_when_its_error_changes_and_every_five_minutes() {
        let mut warnings = DialWarnings::default();

        let logged = (0..420).filter_map(|second| {
            let error = if second < 60 { "timed out" } else { "refused" };
            warnings.count("m1:4506".into(), error.into(), Duration::from_secs(second))
        });

        assert_eq!(Vec::from_iter(logged), [1, 61, 361]);
    }
}
