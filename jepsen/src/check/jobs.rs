//! P2: jobs. An acknowledged one is at every consistent read that began later and on every master
//! at the end, under one jid; a refused one is nowhere and ran nowhere; and all masters hold the
//! same.

use super::reach::Reach;
use super::starts::{Starts, starts_of};
use super::{Facts, Violation};
use saltern_history::{JobAsked, JobSeen, Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// What a client knows of one submission.
pub(super) struct Asked<'a> {
    pub(super) operation: &'a Operation,
    pub(super) job: &'a JobAsked,
    pub(super) jid: Option<&'a str>,
}

/// Submissions, starts, and what masters hold at the end.
pub(super) struct Jobs<'a> {
    pub(super) facts: &'a Facts<'a>,
    /// By token.
    pub(super) asked: BTreeMap<&'a str, Asked<'a>>,
    /// How often each minion started each submission's job.
    pub(super) started: Starts<'a>,
    /// Whom faults kept away, and when.
    pub(super) reach: Reach<'a>,
    /// At the end: jid, then master.
    pub(super) held: BTreeMap<&'a str, BTreeMap<&'a str, Option<&'a JobSeen>>>,
}

pub(super) fn check(jobs: &Jobs<'_>, found: &mut BTreeSet<Violation>) {
    jobs.check_submissions(found);
    for (jid, masters) in &jobs.held {
        super::agree(&format!("the job {jid}"), masters, found);
    }
    jobs.check_reads(found);
}

impl<'a> Jobs<'a> {
    pub(super) fn of(facts: &'a Facts<'a>) -> Self {
        let started = starts_of(facts);
        let mut jobs = Self {
            facts,
            asked: BTreeMap::new(),
            started,
            reach: Reach::of(facts),
            held: BTreeMap::new(),
        };

        for operation in facts.operations {
            if let Op::Submit { token, job, jid } = &operation.op {
                jobs.asked.insert(token, Asked { operation, job, jid: jid.as_deref() });
            } else if let Op::FinalJob { jid, job } = &operation.op {
                jobs.held.entry(jid).or_default().insert(&operation.process, job.as_ref());
            }
        }

        jobs
    }

    /// Consistent reads of jobs whose submission was acknowledged.
    pub(super) fn reads(&self) -> Vec<(&'a Operation, &'a str, Option<&'a JobSeen>, &Asked<'a>)> {
        let by_jid: BTreeMap<&str, &Asked<'a>> =
            self.asked.values().filter_map(|asked| Some((asked.jid?, asked))).collect();
        let reads = self.facts.operations.iter().filter(|operation| operation.ok);
        let read = reads.filter_map(|operation| {
            let Op::ReadJob { jid, job } = &operation.op else { return None };
            Some((operation, jid.as_str(), job.as_ref(), *by_jid.get(jid.as_str())?))
        });
        read.collect()
    }

    /// An acknowledged job is on every master, under one jid; a refused one is nowhere.
    fn check_submissions(&self, found: &mut BTreeSet<Violation>) {
        let mut jids: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for (jid, masters) in &self.held {
            for seen in masters.values().flatten() {
                jids.entry(&seen.token).or_default().insert((*jid).to_owned());
            }
        }

        for (token, asked) in &self.asked {
            let mut all = jids.get(token).cloned().unwrap_or_default();
            all.extend(asked.jid.map(str::to_owned));
            if all.len() > 1 {
                found.insert(Violation::SubmittedTwice { token: (*token).to_owned(), jids: all });
            }

            match (asked.jid, asked.operation.ended()) {
                (Some(jid), _) => self.check_held(token, jid, found),
                (None, Some(_)) => self.check_refused(token, jids.get(token), found),
                (None, None) => {
                    drop(found.insert(Violation::Unresolved(format!("the submission {token}"))))
                }
            }
        }
    }

    fn check_held(&self, token: &str, jid: &str, found: &mut BTreeSet<Violation>) {
        for master in &self.facts.masters {
            let seen =
                self.held.get(jid).and_then(|masters| masters.get(master).copied().flatten());
            if seen.is_none_or(|seen| seen.token != token) {
                found.insert(Violation::Lost {
                    what: format!("the job {jid} ({token})"),
                    at: (*master).to_owned(),
                });
            }
        }
    }

    fn check_refused(
        &self,
        token: &str,
        jids: Option<&BTreeSet<String>>,
        found: &mut BTreeSet<Violation>,
    ) {
        let mut ran =
            |at: String| found.insert(Violation::RefusedRan { token: token.to_owned(), at });
        for jid in jids.into_iter().flatten() {
            ran(format!("the job {jid}"));
        }

        for (_, minion) in self.started.keys().filter(|(started, _)| *started == token) {
            ran((*minion).to_owned());
        }
    }

    fn check_reads(&self, found: &mut BTreeSet<Violation>) {
        for (operation, jid, seen, asked) in self.reads() {
            let acknowledged = asked.operation.ended().is_some_and(|end| end <= operation.begun_ns);
            if seen.is_none() && acknowledged {
                found.insert(Violation::Lost {
                    what: format!("the job {jid}"),
                    at: super::place(operation),
                });
            }
        }
    }
}
