//! The report of an attack run, and the rules that decide whether the cluster withstood the attack.

use super::fleet::{JobStats, MemoryUse, MinionSessions};
use super::permissions::PermissionResults;
use super::testbed::StrikeCounts;
use std::collections::BTreeMap;
use std::fmt;

/// The maximum growth of a master's memory use during an attack, in KiB.
pub const GROWTH_KIB_MAX: u64 = 64 * 1024;

/// The results of an attack run.
#[derive(Debug)]
pub struct Report {
    /// The duration of the attack, in seconds.
    pub seconds: u64,
    /// The outcomes of the attempts, counted by the name of the attack.
    pub strikes: BTreeMap<&'static str, StrikeCounts>,
    /// The names of all attacks. Each must have reached a master at least once.
    pub kinds: Vec<&'static str>,
    /// The results of the attempts to bypass permissions.
    pub permissions: PermissionResults,
    /// Statistics about the legitimate jobs that ran during the attack.
    pub jobs: JobStats,
    /// The memory use of each master.
    pub memory: Vec<MemoryUse>,
    /// The minions' sessions before and after the attack, in that order.
    pub sessions: (MinionSessions, MinionSessions),
    /// The name and the last log lines of a process that exited, if any did.
    pub dead: Option<String>,
}

impl Report {
    /// Returns a description of each requirement that the cluster violated. The list is empty if
    /// the cluster withstood the attack.
    pub fn violations(&self) -> Vec<String> {
        let mut violations = self.permissions.breaches.clone();
        violations.extend(self.dead.iter().map(|dead| format!("a process ended: {dead}")));
        if self.jobs.attempted == 0 || self.jobs.completed < self.jobs.attempted {
            violations
                .push(format!("{} of {} jobs completed", self.jobs.completed, self.jobs.attempted));
        }

        for (number, memory) in self.memory.iter().enumerate() {
            let growth = memory.peak.saturating_sub(memory.before);
            if growth > GROWTH_KIB_MAX {
                violations.push(format!(
                    "master {} grew by {growth} KiB, the limit is {GROWTH_KIB_MAX}",
                    number + 1
                ));
            }
        }

        // Every minion must still have the session that it had before the attack.
        let (before, after) = &self.sessions;
        for (minion, session) in before {
            match after.get(minion) {
                Some(current) if current == session => {}
                current => violations
                    .push(format!("the session of {minion} was {session:?} and is {current:?}")),
            }
        }

        // Every attack must have reached a master, and no master may have left a hostile connection
        // open for too long. `done` counts completed attempts, `cut` those that the master closed,
        // and `kept` those that it left open.
        for kind in &self.kinds {
            let strikes = self.strikes.get(kind).copied().unwrap_or_default();
            if strikes.done + strikes.closed == 0 {
                violations.push(format!("{kind}: it never struck, {strikes:?}"));
            }
            if strikes.left_open > 0 {
                violations.push(format!("{kind}: {} were not ended in time", strikes.left_open));
            }
        }

        violations
    }
}

impl fmt::Display for Report {
    /// Writes the report of an attack run: the permission checks, the outcomes of the attacks,
    /// their effects on the cluster, and the violations.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} requests and calls tried rights, {} got through",
            self.permissions.count,
            self.permissions.breaches.len()
        )?;

        // Print a table with the outcomes of each kind of attack. An attempt was completed (done),
        // was closed by the master (cut), was left open for too long (kept), or did not get through
        // (unreached).
        writeln!(f, "{} s of attacks", self.seconds)?;
        writeln!(
            f,
            "  {:<34} {:>8} {:>8} {:>6} {:>10}",
            "attack", "done", "cut", "kept", "unreached"
        )?;
        for (kind, strikes) in &self.strikes {
            let StrikeCounts { done, closed: cut, left_open: kept, unreached } = strikes;
            writeln!(f, "  {kind:<34} {done:>8} {cut:>8} {kept:>6} {unreached:>10}")?;
        }

        // Print the effects on the masters and on the legitimate fleet.
        for (number, memory) in self.memory.iter().enumerate() {
            let MemoryUse { before, peak, after } = memory;
            let growth = peak.saturating_sub(*before);
            writeln!(
                f,
                "master {}: {before} KiB before, {peak} at most (+{growth}), {after} after",
                number + 1
            )?;
        }

        let JobStats { attempted, completed, refused, slowest_ms, .. } = &self.jobs;
        writeln!(
            f,
            "fleet: {completed} of {attempted} jobs completed, the slowest in {slowest_ms} ms; \
             {refused} times one was refused and asked for again"
        )?;
        for fault in &self.jobs.failures {
            writeln!(f, "  {fault}")?;
        }

        let (before, after) = &self.sessions;
        let unbroken =
            before.iter().filter(|(minion, session)| after.get(*minion) == Some(session)).count();
        writeln!(f, "fleet: {unbroken} of {} sessions stood from beginning to end", before.len())?;

        let violations = self.violations();
        match violations.as_slice() {
            [] => write!(f, "everything held"),
            violations => write!(f, "did not hold:\n  {}", violations.join("\n  ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;

    fn passing_report() -> Report {
        let sessions: MinionSessions =
            [("minion-1".to_owned(), ("master-1".to_owned(), LogicalTime::from_unix_micros(5)))]
                .into();
        Report {
            seconds: 1,
            permissions: PermissionResults::default(),
            strikes: [("silence", StrikeCounts { closed: 3, ..StrikeCounts::default() })].into(),
            kinds: vec!["silence"],
            jobs: JobStats { attempted: 2, completed: 2, ..JobStats::default() },
            memory: vec![MemoryUse { before: 10, peak: 20, after: 15 }],
            sessions: (sessions.clone(), sessions),
            dead: None,
        }
    }

    #[test]
    fn each_violation_is_reported() {
        assert_eq!(passing_report().violations(), Vec::<String>::new());
        let check = |change: &dyn Fn(&mut Report), expected: &str| {
            let mut report = passing_report();
            change(&mut report);
            let violations = report.violations();
            assert!(
                violations.len() == 1 && violations[0].contains(expected),
                "{expected}: {violations:?}"
            );
        };

        check(
            &|report| report.permissions.breaches.push("stranger: GET /metrics".into()),
            "GET /metrics",
        );
        check(&|report| report.jobs.completed = 1, "1 of 2 jobs");
        check(&|report| report.memory[0].peak = 20 + GROWTH_KIB_MAX, "grew by");
        check(&|report| report.sessions.1.clear(), "the session of minion-1");
        check(&|report| report.strikes.clear(), "never struck");
        check(
            &|report| report.strikes.entry("silence").or_default().left_open = 1,
            "not ended in time",
        );
        check(&|report| report.dead = Some("master-1".into()), "a process ended");
    }
}
