//! The report on killing the leader during a burst of jobs.

use super::DemoNarrator;
use super::reactor::ReactorReport;
use super::rollout::RolloutReport;
use super::schedule::ScheduleReport;
use saltern_wire::text::plural;
use serde::Serialize;

/// The measurements of the demo in which the leader is killed during a burst of jobs.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct FailoverReport {
    /// The number of masters that were started.
    pub masters: usize,
    /// The number of minions that were started.
    pub minions: usize,
    /// The number of jobs in the burst.
    pub jobs: usize,
    /// The number of returns expected: one per job and targeted minion.
    pub targeted: usize,
    /// The number of returns stored on a surviving master.
    pub returned: usize,
    /// The number of extra executions: job starts recorded on the minions' disks beyond one per
    /// return.
    pub duplicates: usize,
    /// The number of expected returns that are missing.
    pub lost: usize,
    /// Whether every surviving master holds the same returns.
    pub identical: bool,
    /// The longest time between two acknowledged writes around the leader's death, in milliseconds.
    pub write_gap_ms: f64,
    /// The 99th percentile of the time that the killed leader's minions took to connect to another
    /// master, in milliseconds. It is 0 if the leader had no minions.
    pub minion_gap_ms_p99: f64,
    /// The number of minions that were connected to the killed leader.
    pub minions_moved: usize,
    /// The reactions to the events that were sent just before the leader was killed.
    pub reactions: ReactorReport,
    /// The jobs of the schedule that was due every second.
    pub schedule: ScheduleReport,
    /// The rollout of a broken change, or `None` if the cluster has too few minions for it.
    pub rollout: Option<RolloutReport>,
    /// The machine's one-minute load average when the report was made.
    pub load: f64,
}

impl FailoverReport {
    /// Returns whether the demo passed: at least 100 returns were expected, none was lost or
    /// executed twice, all surviving masters store the same returns, every event had exactly one
    /// reaction, every occurrence of the schedule had exactly one job, and the rollout kept to its
    /// budget.
    pub fn passed(&self) -> bool {
        self.returned == self.targeted
            && self.targeted >= 100
            && self.duplicates == 0
            && self.lost == 0
            && self.identical
            && self.reactions.lost == 0
            && self.reactions.duplicates == 0
            && self.schedule.occurrences > 0
            && self.schedule.lost == 0
            && self.schedule.duplicates == 0
            && self.rollout.as_ref().is_none_or(RolloutReport::passed)
    }

    /// Prints the measurements as sentences, followed by the verdict.
    pub fn print(&self, narrator: &mut DemoNarrator) {
        narrator.print_line("");
        narrator.print_line(&format!(
            "{} jobs, {} returns expected, {} recorded; {} lost, {} started twice.",
            self.jobs, self.targeted, self.returned, self.lost, self.duplicates
        ));

        let agreement = if self.identical {
            "identical on every surviving master"
        } else {
            "NOT identical on every surviving master"
        };
        narrator.print_line(&format!("The recorded returns are {agreement}."));

        let ReactorReport { events, outstanding, lost, duplicates } = self.reactions;
        narrator.print_line(&format!(
            "{events} events, {outstanding} still waiting for their reaction when the leader died; \
             {lost} reactions lost, {duplicates} run twice."
        ));

        let ScheduleReport { occurrences, lost, duplicates } = self.schedule;
        narrator.print_line(&format!(
            "{} of the schedule; {lost} lost, {duplicates} run twice.",
            plural(occurrences, "occurrence")
        ));
        if let Some(RolloutReport { budget, broken, spared, restored, .. }) = self.rollout {
            narrator.print_line(&format!(
                "The rollout broke {} with a budget of {budget}, and spared {spared}; {}.",
                plural(broken, "minion"),
                if restored { "all are restored" } else { "NOT all are restored" }
            ));
        }
        narrator.print_line(&format!(
            "Writes paused for {:.0} ms. The killed master's {} reconnected within {:.0} ms (99th \
             percentile). Load average: {:.1}.",
            self.write_gap_ms,
            plural(self.minions_moved, "minion"),
            self.minion_gap_ms_p99,
            self.load
        ));

        narrator.print_line(if self.passed() {
            "All checks passed."
        } else {
            "A CHECK FAILED: see the figures above."
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_fleet::measure::percentile;
    use saltern_model::rollout::RolloutStatus;

    #[test]
    fn percentiles_are_nearest_ranks() {
        assert_eq!(percentile(vec![], 99), 0.0);
        assert_eq!(percentile(vec![3.0, 1.0, 2.0], 50), 2.0);
        assert_eq!(percentile((1..=100).map(f64::from).collect(), 99), 99.0);
    }

    #[test]
    fn report_with_a_lost_or_duplicated_return_does_not_pass() {
        let good = FailoverReport {
            masters: 3,
            minions: 8,
            jobs: 16,
            targeted: 128,
            returned: 128,
            duplicates: 0,
            lost: 0,
            identical: true,
            write_gap_ms: 1.0,
            minion_gap_ms_p99: 1.0,
            minions_moved: 3,
            reactions: ReactorReport::default(),
            schedule: ScheduleReport { occurrences: 5, lost: 0, duplicates: 0 },
            rollout: None,
            load: 1.0,
        };

        assert!(good.passed());
        for (lost, duplicates) in [(1, 0), (0, 1)] {
            let reactions = ReactorReport { lost, duplicates, ..ReactorReport::default() };
            assert!(!FailoverReport { reactions, ..good.clone() }.passed());
            let schedule = ScheduleReport { occurrences: 5, lost, duplicates };
            assert!(!FailoverReport { schedule, ..good.clone() }.passed());
        }
        for (broken, restored, passes) in [(2, true, true), (3, true, false), (2, false, false)] {
            let status = RolloutStatus::RolledBack;
            let rollout = Some(RolloutReport { status, budget: 2, broken, spared: 4, restored });
            assert_eq!(FailoverReport { rollout, ..good.clone() }.passed(), passes);
        }
        assert!(!FailoverReport { schedule: ScheduleReport::default(), ..good.clone() }.passed());
        assert!(!FailoverReport { returned: 127, lost: 1, ..good.clone() }.passed());
        assert!(!FailoverReport { duplicates: 1, ..good.clone() }.passed());
        assert!(!FailoverReport { identical: false, ..good.clone() }.passed());
        assert!(!FailoverReport { targeted: 99, returned: 99, ..good }.passed());
    }
}
