//! The automation behind `presence_events`, which writes `salt/presence/change` to the log.
//!
//! Its memory is the set of minions that it has reported as present. It compares that set with the
//! connected minions, and reports those that stay different. A minion that only moves to another
//! master is therefore never reported, and a new leader repeats no report.

use super::step::without_event;
use super::{Blocked, Kind, Next, step_from};
use crate::context::Context;
use saltern_model::automation::Automation;
use saltern_model::automation::step::Action;
use saltern_wire::{MinionId, Value};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time between two comparisons.
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);

/// The time for which a minion must stay connected or disconnected before it is reported.
const SETTLE_TIME: Duration = Duration::from_secs(30);

/// The time after which a silent master counts as dead. Its minions have moved to others by then.
const MASTER_DEAD_AFTER: Duration = Duration::from_secs(60);

/// The maximum number of minions in one event. Even with the longest ids, it stays below 64 KiB.
const MINIONS_PER_EVENT_MAX: usize = 250;

/// The leader's state for the presence automation. All times are monotonic.
#[derive(Default)]
pub(crate) struct PresenceKind {
    /// The minions that differ from the last report, each with the time when that was first seen.
    differing: BTreeMap<String, Duration>,
    next_comparison: Duration,
    /// The time since which some master has been silent.
    silent_since: Option<Duration>,
}

impl Kind for PresenceKind {
    async fn next(&mut self, context: &Context, row: &Automation) -> Result<Next, Blocked> {
        let now = context.io.clock.monotonic();

        // The minions of a silent master may still be connected to it.
        let coverage = context.presence.coverage();
        if coverage.responsive >= coverage.all {
            self.silent_since = None;
        } else if now < *self.silent_since.get_or_insert(now) + MASTER_DEAD_AFTER {
            return Err(Blocked(format!(
                "waiting for a master that does not report its minions ({} of {} do); check \
                 `saltern cluster status`",
                coverage.responsive, coverage.all
            )));
        }

        if now < self.next_comparison {
            return Ok(Next::Idle { wake_after: Some(self.next_comparison - now) });
        }

        let memory = context.tables().automation_memory(&row.definition.id)?;
        let reported = memory.into_iter().map(|(minion, _)| minion).collect();
        let present = context.presence.all().iter().map(MinionId::to_string).collect();
        let settled = self.compare(&reported, &present, now);
        if settled.is_empty() {
            self.next_comparison = now + COMPARE_INTERVAL;
            return Ok(Next::Idle { wake_after: Some(COMPARE_INTERVAL) });
        }

        let (new, lost): (Vec<String>, Vec<String>) =
            settled.into_iter().partition(|minion| present.contains(minion));
        let data = json!({ "new": new, "lost": lost });

        let mut step = step_from(row);
        step.memory.extend(new.into_iter().map(|minion| (minion, Some(Value::Bool(true).into()))));
        step.memory.extend(lost.into_iter().map(|minion| (minion, None)));
        let send = Action::SendEvent { tag: "salt/presence/change".into(), data: data.into() };
        step.decisions.push(without_event(row, send));
        Ok(Next::Step(step))
    }
}

impl PresenceKind {
    /// Notes which minions differ from the last report, and returns those for the next event.
    fn compare(
        &mut self,
        reported: &BTreeSet<String>,
        present: &BTreeSet<String>,
        now: Duration,
    ) -> Vec<String> {
        let differing = reported.symmetric_difference(present).map(|minion| {
            let since = self.differing.get(minion).copied().unwrap_or(now);
            (minion.clone(), since)
        });
        self.differing = differing.collect();

        let settled = self.differing.iter().filter(|(_, since)| **since + SETTLE_TIME <= now);
        settled.map(|(minion, _)| minion.clone()).take(MINIONS_PER_EVENT_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_minion_that_stays_changed_is_reported() {
        let set = |ids: &[&str]| ids.iter().map(|id| (*id).to_owned()).collect::<BTreeSet<_>>();
        let reported = set(&["flaps", "leaves", "stays"]);
        let mut kind = PresenceKind::default();
        let mut compare = |present: &[&str], seconds| {
            kind.compare(&reported, &set(present), Duration::from_secs(seconds))
        };

        assert!(compare(&["joins", "stays"], 0).is_empty());
        assert!(compare(&["flaps", "joins", "stays"], 10).is_empty());
        assert!(compare(&["joins", "stays"], 20).is_empty());
        assert_eq!(compare(&["joins", "stays"], 30), ["joins", "leaves"]);
    }
}
