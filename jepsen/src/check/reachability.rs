//! Tracks when faults may have kept a minion from its masters, and checks promise P7: once all
//! faults are healed, every minion that was ever attached has a master again. The check of P5 uses
//! the same data to decide whether a job was allowed to expire.
//!
//! A fault affects a minion if it hits the minion, the minion's master or at least half of the
//! masters. A fault with an unknown effect also counts. That is the case if it names no victim, or
//! if the history does not show the minion's master.

use super::{IndexedHistory, Violation};
use saltern_history::Op;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A fault from the history, with its time span and its victims.
struct FaultSpan<'a> {
    begun_ns: u64,
    ended_ns: u64,
    victims: &'a BTreeSet<String>,
    /// Whether the fault affects every minion, because it hit at least half of the masters or names
    /// no victim.
    hits_all: bool,
}

/// The faults of a run and the minions' changes of master. Together they show when a minion may
/// have been unreachable.
pub(super) struct Reachability<'a> {
    /// The faults, sorted by start time.
    faults: Vec<FaultSpan<'a>>,
    /// Each minion's changes of master as (time in nanoseconds, new master), sorted by time. `None`
    /// means that the minion lost its master.
    attachments: BTreeMap<&'a str, Vec<(u64, Option<&'a str>)>>,
}

/// Checks that every minion that was ever attached to a master has one at the end of the run.
pub(super) fn check(reachability: &Reachability<'_>, violations: &mut BTreeSet<Violation>) {
    for (minion, changes) in &reachability.attachments {
        if let Some((since_ns, None)) = changes.last() {
            let minion = (*minion).to_owned();
            let since_ms = since_ns / 1_000_000;
            violations.insert(Violation::Disconnected { minion, since_ms });
        }
    }
}

impl<'a> Reachability<'a> {
    /// Collects from `history` what decides whether a minion could be reached: the time span of
    /// each fault (`Strike`), and each change of the master that a minion is attached to (`Works`).
    pub(super) fn of(history: &IndexedHistory<'a>) -> Self {
        let mut reach = Self { faults: Vec::new(), attachments: BTreeMap::new() };
        for operation in history.operations {
            if let Op::Works { minion, master } = &operation.op {
                reach
                    .attachments
                    .entry(minion)
                    .or_default()
                    .push((operation.begun_ns, master.as_deref()));
            } else if let Op::Strike { victims, .. } = &operation.op {
                let masters_hit =
                    history.masters.iter().filter(|master| victims.contains(**master)).count();

                // A fault affects every minion if it names no victims, or if it hits at least half
                // of the masters and so breaks the quorum.
                let hits_all = victims.is_empty() || 2 * masters_hit >= history.masters.len();
                let ended_ns = operation.ended().unwrap_or(u64::MAX);
                reach.faults.push(FaultSpan {
                    begun_ns: operation.begun_ns,
                    ended_ns,
                    victims,
                    hits_all,
                });
            }
        }

        reach.faults.sort_by_key(|strike| strike.begun_ns);

        // The sort is stable, so changes at the same time keep the order in which they were
        // recorded.
        reach.attachments.values_mut().for_each(|changes| changes.sort_by_key(|(at, _)| *at));
        reach
    }

    /// Returns the longest period between `since_ns` and `until_ns` in which no fault affected
    /// `minion`.
    pub(super) fn longest_fault_free_period(
        &self,
        minion: &str,
        since_ns: u64,
        until_ns: u64,
    ) -> Duration {
        let mut longest = 0;
        let mut fault_free_since_ns = since_ns;
        for fault in self.faults.iter().filter(|fault| self.affects(fault, minion)) {
            longest = longest.max(fault.begun_ns.min(until_ns).saturating_sub(fault_free_since_ns));
            fault_free_since_ns = fault_free_since_ns.max(fault.ended_ns);
        }
        Duration::from_nanos(longest.max(until_ns.saturating_sub(fault_free_since_ns)))
    }

    /// Returns whether `fault` may have kept `minion` from its master. This is assumed if the
    /// minion had no known master when the fault began.
    fn affects(&self, fault: &FaultSpan<'_>, minion: &str) -> bool {
        if fault.hits_all || fault.victims.contains(minion) {
            return true;
        }
        let Some(changes) = self.attachments.get(minion) else { return true };
        let last_change =
            changes[..changes.partition_point(|(at, _)| *at <= fault.begun_ns)].last();
        last_change
            .and_then(|(_, master)| *master)
            .is_none_or(|master| fault.victims.contains(master))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Verdict, Violation, check};
    use saltern_history::{ExpectedJob, ObservedJob, Op, Operation};
    use std::collections::{BTreeMap, BTreeSet};

    const MASTERS: [&str; 3] = ["m1", "m2", "m3"];

    fn operation(process: &str, op: Op, begun_s: u64, ended_s: u64) -> Operation {
        let begun_ns = begun_s * 1_000_000_000;
        let ended_ns = ended_s as i64 * 1_000_000_000;
        Operation { process: process.into(), op, ok: true, revision: begun_s, begun_ns, ended_ns }
    }

    /// Returns a fault that hits `victims` from second `begun_s` to second `ended_s`.
    fn strike(victims: &[&str], begun_s: u64, ended_s: u64) -> Operation {
        let victims = victims.iter().map(|name| (*name).to_owned()).collect();
        operation("nemesis", Op::Strike { strike: "kill a host".into(), victims }, begun_s, ended_s)
    }

    fn attachment(master: Option<&str>, at_s: u64) -> Operation {
        operation(
            "swarm",
            Op::Works { minion: "a".into(), master: master.map(str::to_owned) },
            at_s,
            at_s,
        )
    }

    /// Returns a history with one job for the minion `a`, which is attached to m1. The job is
    /// submitted at 10 s with a minute to live, and either `expired` or returned. The `more`
    /// operations are added.
    fn history(expired: bool, more: impl IntoIterator<Item = Operation>) -> Vec<Operation> {
        let minions = BTreeSet::from(["a".to_owned()]);
        let job = ExpectedJob {
            pure: true,
            minions: minions.clone(),
            expect: "x".into(),
            ttl_ms: 60_000,
        };
        let submitted = Op::Submit { token: "t".into(), job, jid: Some("7".into()) };
        let mut history = vec![
            operation("nemesis", Op::Phase { phase: "faults".into() }, 0, 0),
            attachment(Some("m1"), 1),
        ];
        history.extend([operation("jobs-1", submitted, 10, 11)].into_iter().chain(more));

        // Every master ends with the same view of the job.
        for master in MASTERS {
            history.push(operation(master, Op::FinalKeys { keys: BTreeMap::new() }, 100, 100));
            let mut returns = BTreeMap::new();
            let mut missing = Vec::new();
            if expired {
                missing.push(("a".to_owned(), "expired".to_owned()));
            } else {
                returns.insert("a".to_owned(), ("returned".to_owned(), "x".to_owned()));
            }

            let job = ObservedJob {
                token: "t".into(),
                minions: minions.clone(),
                done: true,
                returns,
                missing,
            };
            history.push(operation(
                master,
                Op::FinalJob { jid: "7".into(), job: Some(job) },
                100,
                100,
            ));
        }

        history
    }

    /// Returns whether the run failed because a job expired although no fault kept its minion from
    /// it.
    fn has_unexcused_expiry(violations: &[Violation]) -> bool {
        let is_expiry = |violation: &Violation| matches!(violation, Violation::Outcome { cause, .. } if cause.contains("nothing kept it"));
        violations.iter().any(is_expiry) && Verdict::of(violations) == Verdict::Fail
    }

    /// Checks that a job's expiry is excused only if faults kept its minion `a`, which is attached
    /// to master m1, unreachable for most of the job's life. A fault without victims affects
    /// all minions.
    #[test]
    fn a_job_may_expire_only_where_faults_kept_its_minion_away() {
        // The flag is whether the job expired. It is submitted at 10 s and lives for a minute. The
        // numbers of each fault are its start and end in seconds.
        assert_eq!(check(&history(false, [strike(&["m2"], 12, 14)])), []);

        // A short fault does not excuse an expiry, whatever it hit, because it ended long before
        // the job's deadline.
        for victims in [&["m1"] as &[&str], &["m2"], &["a"], &MASTERS, &[]] {
            let violations = check(&history(true, [strike(victims, 12, 14)]));
            assert!(has_unexcused_expiry(&violations), "{victims:?}: {violations:?}");
        }

        // A long fault or a series of faults is an excuse, if it affects the minion.
        for victims in [&["m1"] as &[&str], &["a"], &["m2", "m3"], &[]] {
            assert_eq!(
                check(&history(true, [strike(victims, 12, 65)])),
                [],
                "a long fault on {victims:?} excuses the expiry"
            );

            let in_a_row = (0..3).map(|number| strike(victims, 12 + 20 * number, 20 + 20 * number));
            assert_eq!(
                check(&history(true, in_a_row)),
                [],
                "repeated faults on {victims:?} excuse the expiry"
            );
        }

        // A long fault on an unrelated master is no excuse.
        let violations = check(&history(true, [strike(&["m2"], 12, 65)]));
        assert!(
            has_unexcused_expiry(&violations),
            "the minion's own master had no fault: {violations:?}"
        );
    }

    #[test]
    fn a_minion_without_a_master_at_the_end_is_found() {
        let fault = || strike(&["m1"], 12, 14);
        assert_eq!(
            check(&history(false, [fault(), attachment(None, 12), attachment(Some("m2"), 13)])),
            []
        );
        let violations = check(&history(false, [fault(), attachment(None, 12)]));
        assert_eq!(violations, [Violation::Disconnected { minion: "a".into(), since_ms: 12_000 }]);
        assert_eq!(Verdict::of(&violations), Verdict::Fail);
    }
}
