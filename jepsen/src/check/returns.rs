//! P4, P5: returns and states. Every targeted minion is in exactly one state, at any read and at
//! the end, and at the end in a settled one that fits what happened to it; a return that was shown
//! once is there at the end, with the same content, and it is the right one.

use super::Violation;
use super::jobs::{Asked, Jobs};
use saltern_history::JobSeen;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a minion without any fault around it may take to be offered a job: the longest that one
/// takes to leave a master that stands still (20 s), and half as much for a busy machine.
const OFFERED_WITHIN: Duration = Duration::from_secs(30);

pub(super) fn check(jobs: &Jobs<'_>, found: &mut BTreeSet<Violation>) {
    for (jid, masters) in &jobs.held {
        for (master, seen) in masters {
            if let Some(seen) = seen {
                jobs.check_settled(jid, master, seen, found);
            }
        }
    }
    jobs.check_shown(found);
}

impl Jobs<'_> {
    /// Every targeted minion of a job has one settled state at the end, which fits what happened.
    fn check_settled(
        &self,
        jid: &str,
        master: &str,
        seen: &JobSeen,
        found: &mut BTreeSet<Violation>,
    ) {
        let Some(asked) = self.asked.get(seen.token.as_str()) else {
            found.insert(Violation::StartedUnasked {
                token: seen.token.clone(),
                minion: format!("job {jid}"),
            });
            return;
        };

        self.check_states(jid, master, seen, asked, found);
        if !seen.done {
            wrong(found, jid, "all minions", master, "the job is open at the end");
        }

        for (minion, state) in &seen.missing {
            let times = self
                .started
                .get(&(seen.token.as_str(), minion.as_str()))
                .copied()
                .unwrap_or_default();

            match state.as_str() {
                "expired" if times > 0 => {
                    wrong(
                        found,
                        jid,
                        minion,
                        master,
                        "it started the job and has no outcome: expired",
                    );
                }
                "expired" => self.check_expired(jid, minion, master, asked, found),
                other => {
                    wrong(found, jid, minion, master, &format!("no outcome at the end: {other}"))
                }
            }
        }
    }

    /// A job expires only for whom faults kept away from it: a minion that had time enough without
    /// any is offered it.
    fn check_expired(
        &self,
        jid: &str,
        minion: &str,
        at: &str,
        asked: &Asked<'_>,
        found: &mut BTreeSet<Violation>,
    ) {
        let begun_ns = asked.operation.begun_ns;
        let since_ns = asked.operation.ended().unwrap_or(begun_ns);
        let until_ns = begun_ns.saturating_add(asked.job.ttl_ms.saturating_mul(1_000_000));
        let calm = self.reach.calm(minion, since_ns, until_ns);
        if calm >= OFFERED_WITHIN {
            let cause =
                format!("expired, and nothing kept it from the job for {} s", calm.as_secs());
            wrong(found, jid, minion, at, &cause);
        }
    }

    /// Every targeted minion is in exactly one state; what has returned is right.
    fn check_states(
        &self,
        jid: &str,
        at: &str,
        seen: &JobSeen,
        asked: &Asked<'_>,
        found: &mut BTreeSet<Violation>,
    ) {
        if seen.minions != asked.job.minions {
            wrong(
                found,
                jid,
                "all minions",
                at,
                &format!("it is for {:?}, not as asked", seen.minions),
            );
        }

        let mut times: BTreeMap<&String, u32> =
            asked.job.minions.iter().map(|minion| (minion, 0)).collect();
        for minion in seen.returns.keys().chain(seen.missing.iter().map(|(minion, _)| minion)) {
            *times.entry(minion).or_insert(0) += 1;
        }

        for (minion, count) in times {
            if count != 1 || !asked.job.minions.contains(minion) {
                wrong(found, jid, minion, at, &format!("it is in {count} states"));
            }
        }

        for (minion, (state, digest)) in &seen.returns {
            self.check_return(jid, at, minion, (state, digest), seen, asked, found);
        }
    }

    #[expect(clippy::too_many_arguments, reason = "one return is named by all of them")]
    fn check_return(
        &self,
        jid: &str,
        at: &str,
        minion: &str,
        (state, digest): (&str, &str),
        seen: &JobSeen,
        asked: &Asked<'_>,
        found: &mut BTreeSet<Violation>,
    ) {
        let started = self.started.get(&(seen.token.as_str(), minion)).copied().unwrap_or_default();
        let hurt = self.facts.was_hurt_after(minion, asked.operation.begun_ns);
        match state {
            "returned" if *digest != asked.job.expect => {
                wrong(found, jid, minion, at, "it returned something else")
            }
            "returned" if !asked.job.pure && started == 0 => {
                wrong(found, jid, minion, at, "it returned and its disk shows no start");
            }
            "returned" => {}
            "interrupted" | "failed" if hurt => {}
            other => wrong(found, jid, minion, at, &format!("{other}, and nothing struck it")),
        }
    }

    /// What a consistent read shows is as it must be, and is not gone or other later.
    fn check_shown(&self, found: &mut BTreeSet<Violation>) {
        for (operation, jid, seen, asked) in self.reads() {
            let (Some(seen), at) = (seen, super::place(operation)) else { continue };
            self.check_states(jid, &at, seen, asked, found);

            let last =
                self.held.get(jid).and_then(|masters| masters.values().copied().flatten().next());
            for (minion, shown) in &seen.returns {
                let kept = last.and_then(|last| last.returns.get(minion));
                if kept != Some(shown) {
                    let cause =
                        format!("the return was {shown:?} at {at}, and is {kept:?} at the end");
                    wrong(found, jid, minion, "the end", &cause);
                }
            }
        }
    }
}

fn wrong(found: &mut BTreeSet<Violation>, jid: &str, minion: &str, at: &str, cause: &str) {
    let jid = jid.to_owned();
    let minion = minion.to_owned();
    let at = at.to_owned();
    let cause = cause.to_owned();
    found.insert(Violation::Outcome { jid, minion, at, cause });
}
