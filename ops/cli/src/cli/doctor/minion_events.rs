//! The finding about minions that send more events than the masters take.

use super::Finding;
use saltern_wire::api::MinionView;

/// The maximum number of minions named in the finding.
const NAMES_MAX: usize = 5;

const PROBLEM: &str = "exceeded the rate limit for events within the last ten minutes, so events \
                       and their reactions are delayed";

const REMEDY: &str = "find the events with `saltern event list`, and stop the script or reaction \
                      that sends them; see how-to/send-events.md in the documentation";

/// Returns a warning that names the minions that have recently exceeded the rate limit for events,
/// or `None` if there are none.
pub fn judge(minions: &[MinionView]) -> Option<Finding> {
    let throttled = minions.iter().filter(|minion| minion.events_throttled.is_some());
    let names: Vec<&str> = throttled.map(|minion| minion.id.as_str()).collect();
    if names.is_empty() {
        return None;
    }

    let mut subject = names[..names.len().min(NAMES_MAX)].join(", ");
    if names.len() > NAMES_MAX {
        subject += &format!(" and {} more", names.len() - NAMES_MAX);
    }
    Some(Finding::warning("minions", &subject, PROBLEM, REMEDY))
}
