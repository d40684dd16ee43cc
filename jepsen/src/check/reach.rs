//! P7, and what P5 asks of it: whom faults kept away from whom, and when. At the end, when
//! everything has healed, every minion that ever worked works through a master again.
//!
//! A strike concerns a minion if it names the minion or the master that it worked through, if it
//! took the majority, or if its effect is unknown: it names no victim, or the history does not tell
//! where the minion worked.

use super::{Facts, Violation};
use saltern_history::Op;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

struct Strike<'a> {
    begun_ns: u64,
    ended_ns: u64,
    victims: &'a BTreeSet<String>,
    hits_all: bool,
}

/// Strikes, and the masters that minions worked through.
pub(super) struct Reach<'a> {
    /// By their beginning.
    strikes: Vec<Strike<'a>>,
    /// When each minion began to work through a master, or ceased to.
    works: BTreeMap<&'a str, Vec<(u64, Option<&'a str>)>>,
}

/// At the end every minion works.
pub(super) fn check(reach: &Reach<'_>, found: &mut BTreeSet<Violation>) {
    for (minion, changes) in &reach.works {
        if let Some((since_ns, None)) = changes.last() {
            let minion = (*minion).to_owned();
            let since_ms = since_ns / 1_000_000;
            found.insert(Violation::Adrift { minion, since_ms });
        }
    }
}

impl<'a> Reach<'a> {
    pub(super) fn of(facts: &Facts<'a>) -> Self {
        let mut reach = Self { strikes: Vec::new(), works: BTreeMap::new() };
        for operation in facts.operations {
            if let Op::Works { minion, master } = &operation.op {
                reach
                    .works
                    .entry(minion)
                    .or_default()
                    .push((operation.begun_ns, master.as_deref()));
            } else if let Op::Strike { victims, .. } = &operation.op {
                let masters =
                    facts.masters.iter().filter(|master| victims.contains(**master)).count();
                let hits_all = victims.is_empty() || 2 * masters >= facts.masters.len();
                let ended_ns = operation.ended().unwrap_or(u64::MAX);
                reach.strikes.push(Strike {
                    begun_ns: operation.begun_ns,
                    ended_ns,
                    victims,
                    hits_all,
                });
            }
        }

        reach.strikes.sort_by_key(|strike| strike.begun_ns);

        // What stands at one moment stays in the order in which it was told.
        reach.works.values_mut().for_each(|changes| changes.sort_by_key(|(at, _)| *at));
        reach
    }

    /// The longest time from `since_ns` to `until_ns` in which no strike concerned `minion`.
    pub(super) fn calm(&self, minion: &str, since_ns: u64, until_ns: u64) -> Duration {
        let mut longest = 0;
        let mut free_ns = since_ns;
        for strike in self.strikes.iter().filter(|strike| self.concerns(strike, minion)) {
            longest = longest.max(strike.begun_ns.min(until_ns).saturating_sub(free_ns));
            free_ns = free_ns.max(strike.ended_ns);
        }
        Duration::from_nanos(longest.max(until_ns.saturating_sub(free_ns)))
    }

    fn concerns(&self, strike: &Strike<'_>, minion: &str) -> bool {
        if strike.hits_all || strike.victims.contains(minion) {
            return true;
        }
        let Some(changes) = self.works.get(minion) else { return true };
        let before = changes[..changes.partition_point(|(at, _)| *at <= strike.begun_ns)].last();
        before.and_then(|(_, master)| *master).is_none_or(|master| strike.victims.contains(master))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Verdict, Violation, check};
    use saltern_history::{JobAsked, JobSeen, Op, Operation};
    use std::collections::{BTreeMap, BTreeSet};

    const MASTERS: [&str; 3] = ["m1", "m2", "m3"];

    fn at(process: &str, op: Op, begun_s: u64, ended_s: u64) -> Operation {
        let begun_ns = begun_s * 1_000_000_000;
        let ended_ns = ended_s as i64 * 1_000_000_000;
        Operation { process: process.into(), op, ok: true, revision: begun_s, begun_ns, ended_ns }
    }

    fn strike(victims: &[&str], begun_s: u64, ended_s: u64) -> Operation {
        let victims = victims.iter().map(|name| (*name).to_owned()).collect();
        at("nemesis", Op::Strike { strike: "kill a host".into(), victims }, begun_s, ended_s)
    }

    fn works(master: Option<&str>, at_s: u64) -> Operation {
        at("swarm", Op::Works { minion: "a".into(), master: master.map(str::to_owned) }, at_s, at_s)
    }

    /// A pure job for one minion, submitted after 10 s with a minute to live, that ended so.
    fn history(expired: bool, more: impl IntoIterator<Item = Operation>) -> Vec<Operation> {
        let minions = BTreeSet::from(["a".to_owned()]);
        let job =
            JobAsked { pure: true, minions: minions.clone(), expect: "x".into(), ttl_ms: 60_000 };
        let submitted = Op::Submit { token: "t".into(), job, jid: Some("7".into()) };
        let mut history =
            vec![at("nemesis", Op::Phase { phase: "faults".into() }, 0, 0), works(Some("m1"), 1)];
        history.extend([at("jobs-1", submitted, 10, 11)].into_iter().chain(more));

        for master in MASTERS {
            history.push(at(master, Op::FinalKeys { keys: BTreeMap::new() }, 100, 100));
            let mut returns = BTreeMap::new();
            let mut missing = Vec::new();
            if expired {
                missing.push(("a".to_owned(), "expired".to_owned()));
            } else {
                returns.insert("a".to_owned(), ("returned".to_owned(), "x".to_owned()));
            }

            let job = JobSeen {
                token: "t".into(),
                minions: minions.clone(),
                done: true,
                returns,
                missing,
            };
            history.push(at(master, Op::FinalJob { jid: "7".into(), job: Some(job) }, 100, 100));
        }

        history
    }

    fn is_expiry(found: &[Violation]) -> bool {
        let expiry = |found: &Violation| matches!(found, Violation::Outcome { cause, .. } if cause.contains("nothing kept it"));
        found.iter().any(expiry) && Verdict::of(found) == Verdict::Fail
    }

    #[test]
    fn a_job_may_expire_only_where_faults_kept_its_minion_away() {
        assert_eq!(check(&history(false, [strike(&["m2"], 12, 14)])), []);

        // A cluster that delivers nothing: each strike was over long before the job's time was.
        for victims in [&["m1"] as &[&str], &["m2"], &["a"], &MASTERS, &[]] {
            let found = check(&history(true, [strike(victims, 12, 14)]));
            assert!(is_expiry(&found), "{victims:?}: {found:?}");
        }

        for victims in [&["m1"] as &[&str], &["a"], &["m2", "m3"], &[]] {
            assert_eq!(
                check(&history(true, [strike(victims, 12, 65)])),
                [],
                "{victims:?} was away all the time"
            );

            let in_a_row = (0..3).map(|number| strike(victims, 12 + 20 * number, 20 + 20 * number));
            assert_eq!(
                check(&history(true, in_a_row)),
                [],
                "{victims:?} was struck again and again"
            );
        }

        let found = check(&history(true, [strike(&["m2"], 12, 65)]));
        assert!(is_expiry(&found), "it worked through another master all the time: {found:?}");
    }

    #[test]
    fn a_minion_that_works_through_no_master_at_the_end_is_found() {
        let struck = || strike(&["m1"], 12, 14);
        assert_eq!(check(&history(false, [struck(), works(None, 12), works(Some("m2"), 13)])), []);
        let found = check(&history(false, [struck(), works(None, 12)]));
        assert_eq!(found, [Violation::Adrift { minion: "a".into(), since_ms: 12_000 }]);
        assert_eq!(Verdict::of(&found), Verdict::Fail);
    }
}
