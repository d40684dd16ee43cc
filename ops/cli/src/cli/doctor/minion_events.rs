//! The findings about minions that send more events than the masters take, and about minions whose
//! own schedules or beacons do not work.

use super::Finding;
use saltern_api_types::MinionView;

/// The maximum number of minions named in one finding.
const NAMES_MAX: usize = 5;

const THROTTLED: &str = "exceeded the rate limit for events within the last ten minutes, so \
                         events and their reactions are delayed";

const IF_THROTTLED: &str = "find the events with `saltern event list`, and stop the script or \
                            reaction that sends them; see reference/minion-events.md in the \
                            documentation";

/// Returns one warning for each kind of problem that some of `minions` have, with their names.
pub fn judge(minions: &[MinionView]) -> Vec<Finding> {
    let warn = |check: &str, is_affected: fn(&MinionView) -> bool, text: &str, remedy: &str| {
        let affected = minions.iter().filter(|minion| is_affected(minion));
        let names: Vec<&str> = affected.map(|minion| minion.id.as_str()).collect();
        (!names.is_empty()).then(|| Finding::warning(check, &subject(&names), text, remedy))
    };

    let findings = [
        warn("minions", |minion| minion.events_throttled.is_some(), THROTTLED, IF_THROTTLED),
        warn(
            "minions",
            |minion| minion.problems.invalid_entries > 0,
            "a schedule or beacon is invalid, so it does not run",
            "see the reason with `saltern automation list --kind schedule TARGET` or \
             `saltern automation list --kind beacon TARGET`",
        ),
        warn(
            "beacons",
            |minion| minion.problems.failing_beacons > 0,
            "a beacon is failing, so its events are missing",
            "see the reason with `saltern automation list --kind beacon TARGET`",
        ),
        warn(
            "schedules",
            |minion| minion.problems.missed_schedules > 0,
            "a schedule of the minion has missed a run, and has not run since",
            "see the reason with `saltern run TARGET schedule.job_status`",
        ),
    ];
    findings.into_iter().flatten().collect()
}

/// Joins the first few of `names`, and says how many more there are.
fn subject(names: &[&str]) -> String {
    let mut subject = names[..names.len().min(NAMES_MAX)].join(", ");
    if names.len() > NAMES_MAX {
        subject += &format!(" and {} more", names.len() - NAMES_MAX);
    }
    subject
}
