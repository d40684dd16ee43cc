//! Checks promise P2 on job submissions.
//!
//! An acknowledged job must have exactly one jid. It must appear in every consistent read that
//! began later, and on every master at the end. A refused job must not exist or have run anywhere.
//! All masters must hold the same jobs.

use super::reachability::Reachability;
use super::starts::{StartCounts, starts_of};
use super::{IndexedHistory, Violation};
use saltern_history::{ExpectedJob, ObservedJob, Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// One job submission, as its client recorded it.
pub(super) struct Submission<'a> {
    pub(super) operation: &'a Operation,
    pub(super) job: &'a ExpectedJob,
    /// The job id that the client received, if any.
    pub(super) jid: Option<&'a str>,
}

/// An index of everything that a history records about jobs: the submissions, the starts on
/// minions, and the masters' final data.
pub(super) struct JobIndex<'a> {
    pub(super) history: &'a IndexedHistory<'a>,
    /// The submissions, by their unique name (token).
    pub(super) submissions: BTreeMap<&'a str, Submission<'a>>,
    /// The number of times that each minion started each submission's job.
    pub(super) started: StartCounts<'a>,
    /// The periods in which faults kept minions from their masters.
    pub(super) reach: Reachability<'a>,
    /// The jobs at the end of the run, by jid and then by master. `None` means that the master does
    /// not have the job.
    pub(super) final_jobs: BTreeMap<&'a str, BTreeMap<&'a str, Option<&'a ObservedJob>>>,
}

/// Checks that acknowledged jobs exist everywhere, that refused ones exist nowhere, and that all
/// masters agree.
pub(super) fn check(jobs: &JobIndex<'_>, violations: &mut BTreeSet<Violation>) {
    jobs.check_submissions(violations);
    for (jid, masters) in &jobs.final_jobs {
        super::check_masters_agree(&format!("the job {jid}"), masters, violations);
    }
    jobs.check_reads(violations);
}

impl<'a> JobIndex<'a> {
    pub(super) fn of(history: &'a IndexedHistory<'a>) -> Self {
        let started = starts_of(history);
        let mut jobs = Self {
            history,
            submissions: BTreeMap::new(),
            started,
            reach: Reachability::of(history),
            final_jobs: BTreeMap::new(),
        };

        for operation in history.operations {
            if let Op::Submit { token, job, jid } = &operation.op {
                jobs.submissions.insert(token, Submission { operation, job, jid: jid.as_deref() });
            } else if let Op::FinalJob { jid, job } = &operation.op {
                jobs.final_jobs.entry(jid).or_default().insert(&operation.process, job.as_ref());
            }
        }

        jobs
    }

    /// Returns the successful consistent reads of acknowledged jobs. Each is a tuple of the read
    /// operation, the jid, the job that was read (if found), and the job's submission.
    pub(super) fn reads(
        &self,
    ) -> Vec<(&'a Operation, &'a str, Option<&'a ObservedJob>, &Submission<'a>)> {
        let by_jid: BTreeMap<&str, &Submission<'a>> = self
            .submissions
            .values()
            .filter_map(|submission| Some((submission.jid?, submission)))
            .collect();
        let reads = self.history.operations.iter().filter(|operation| operation.ok);
        let read = reads.filter_map(|operation| {
            let Op::ReadJob { jid, job } = &operation.op else { return None };
            Some((operation, jid.as_str(), job.as_ref(), *by_jid.get(jid.as_str())?))
        });
        read.collect()
    }

    /// Checks that each acknowledged submission has exactly one job, which is on every master, and
    /// that each refused submission has none. Reports submissions with an unknown outcome.
    fn check_submissions(&self, violations: &mut BTreeSet<Violation>) {
        // Collect the jids that the masters hold for each submission.
        let mut jids: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for (jid, masters) in &self.final_jobs {
            for observed in masters.values().flatten() {
                jids.entry(&observed.token).or_default().insert((*jid).to_owned());
            }
        }

        for (token, submission) in &self.submissions {
            let mut all = jids.get(token).cloned().unwrap_or_default();
            all.extend(submission.jid.map(str::to_owned));
            if all.len() > 1 {
                violations
                    .insert(Violation::SubmittedTwice { token: (*token).to_owned(), jids: all });
            }

            match (submission.jid, submission.operation.ended()) {
                (Some(jid), _) => self.check_on_every_master(token, jid, violations),
                (None, Some(_)) => self.check_refused(token, jids.get(token), violations),
                (None, None) => {
                    violations.insert(Violation::Unresolved(format!("the submission {token}")));
                }
            }
        }
    }

    /// Checks that every master holds the job `jid` of the submission `token` at the end of the
    /// run.
    fn check_on_every_master(&self, token: &str, jid: &str, violations: &mut BTreeSet<Violation>) {
        for master in &self.history.masters {
            let observed =
                self.final_jobs.get(jid).and_then(|masters| masters.get(master).copied().flatten());
            if observed.is_none_or(|observed| observed.token != token) {
                violations.insert(Violation::Lost {
                    what: format!("the job {jid} ({token})"),
                    at: (*master).to_owned(),
                });
            }
        }
    }

    /// Checks that the refused submission `token` had no effect. `jids` are the jobs that masters
    /// hold for it, and each of them is a violation.
    fn check_refused(
        &self,
        token: &str,
        jids: Option<&BTreeSet<String>>,
        violations: &mut BTreeSet<Violation>,
    ) {
        let mut report =
            |at: String| violations.insert(Violation::RefusedRan { token: token.to_owned(), at });
        for jid in jids.into_iter().flatten() {
            report(format!("the job {jid}"));
        }

        for (_, minion) in self.started.keys().filter(|(started, _)| *started == token) {
            report((*minion).to_owned());
        }
    }

    /// Checks that each consistent read found its job, if the job was acknowledged before the read
    /// began.
    fn check_reads(&self, violations: &mut BTreeSet<Violation>) {
        for (operation, jid, observed, submission) in self.reads() {
            let acknowledged =
                submission.operation.ended().is_some_and(|end| end <= operation.begun_ns);
            if observed.is_none() && acknowledged {
                violations.insert(Violation::Lost {
                    what: format!("the job {jid}"),
                    at: super::describe_read(operation),
                });
            }
        }
    }
}
