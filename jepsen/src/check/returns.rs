//! Checks promises P4 and P5 on the returns of jobs.
//!
//! Every targeted minion must have exactly one status in every read of a job. At the end of the run
//! that status must be final, and must fit what happened to the minion. A return must have the
//! expected value. Once a read has shown a return, it must still be there unchanged at the end.

use super::Violation;
use super::jobs::{JobIndex, Submission};
use saltern_history::ObservedJob;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum time until a minion that no fault affects is offered a job. A minion needs at most
/// 20 s to leave a frozen master, and the other 10 s are a margin for a busy machine.
const OFFERED_WITHIN: Duration = Duration::from_secs(30);

/// Checks the returns and statuses of all jobs, both in the masters' final data and in the reads
/// during the run.
pub(super) fn check(jobs: &JobIndex<'_>, violations: &mut BTreeSet<Violation>) {
    for (jid, masters) in &jobs.final_jobs {
        for (master, job) in masters {
            if let Some(job) = job {
                jobs.check_settled(jid, master, job, violations);
            }
        }
    }
    jobs.check_returns_are_stable(violations);
}

impl JobIndex<'_> {
    /// Checks one job as `master` holds it at the end of the run. The job must be done, and every
    /// targeted minion must have one final status that fits what happened.
    fn check_settled(
        &self,
        jid: &str,
        master: &str,
        job: &ObservedJob,
        violations: &mut BTreeSet<Violation>,
    ) {
        // The token is the unique label that a client gave its submission. A job without a
        // submission is one that no client asked for.
        let Some(submission) = self.submissions.get(job.token.as_str()) else {
            violations.insert(Violation::StartedUnasked {
                token: job.token.clone(),
                minion: format!("job {jid}"),
            });
            return;
        };

        self.check_statuses(jid, master, job, submission, violations);
        if !job.done {
            add_outcome_violation(
                violations,
                jid,
                "all minions",
                master,
                "the job is open at the end",
            );
        }

        // A minion without a return must have expired. That is only right if it never started the
        // job and a fault kept it away.
        for (minion, state) in &job.missing {
            let start_count = self
                .started
                .get(&(job.token.as_str(), minion.as_str()))
                .copied()
                .unwrap_or_default();

            match state.as_str() {
                "expired" if start_count > 0 => {
                    add_outcome_violation(
                        violations,
                        jid,
                        minion,
                        master,
                        "it started the job and has no outcome: expired",
                    );
                }
                "expired" => self.check_expired(jid, minion, master, submission, violations),
                other => add_outcome_violation(
                    violations,
                    jid,
                    minion,
                    master,
                    &format!("no outcome at the end: {other}"),
                ),
            }
        }
    }

    /// Checks that faults explain why a job expired for `minion`. A minion that had a long enough
    /// period without faults must have been offered the job.
    fn check_expired(
        &self,
        jid: &str,
        minion: &str,
        at: &str,
        submission: &Submission<'_>,
        violations: &mut BTreeSet<Violation>,
    ) {
        let begun_ns = submission.operation.begun_ns;
        let since_ns = submission.operation.ended().unwrap_or(begun_ns);
        let until_ns = begun_ns.saturating_add(submission.job.ttl_ms.saturating_mul(1_000_000));
        let fault_free = self.reach.longest_fault_free_period(minion, since_ns, until_ns);
        if fault_free >= OFFERED_WITHIN {
            let cause =
                format!("expired, and nothing kept it from the job for {} s", fault_free.as_secs());
            add_outcome_violation(violations, jid, minion, at, &cause);
        }
    }

    /// Checks that an observed `job` has the submitted targets, that each target has exactly one
    /// status, and that each return is correct. `at` describes the read.
    fn check_statuses(
        &self,
        jid: &str,
        at: &str,
        job: &ObservedJob,
        submission: &Submission<'_>,
        violations: &mut BTreeSet<Violation>,
    ) {
        if job.minions != submission.job.minions {
            add_outcome_violation(
                violations,
                jid,
                "all minions",
                at,
                &format!("it is for {:?}, not as asked", job.minions),
            );
        }

        // Count how often each minion appears among the returns and the missing minions.
        let mut status_counts: BTreeMap<&String, u32> =
            submission.job.minions.iter().map(|minion| (minion, 0)).collect();
        for minion in job.returns.keys().chain(job.missing.iter().map(|(minion, _)| minion)) {
            *status_counts.entry(minion).or_insert(0) += 1;
        }

        for (minion, count) in status_counts {
            if count != 1 || !submission.job.minions.contains(minion) {
                add_outcome_violation(
                    violations,
                    jid,
                    minion,
                    at,
                    &format!("it is in {count} states"),
                );
            }
        }

        for (minion, (state, digest)) in &job.returns {
            self.check_return(jid, at, minion, (state, digest), job, submission, violations);
        }
    }

    /// Checks one minion's return, given as its status and the digest of its value. `at` describes
    /// the read that showed it.
    ///
    /// A normal return must have the expected value. It also needs a start record on the minion's
    /// disk, unless the job is pure (safe to run twice). Only a fault on the minion excuses an
    /// interrupted or failed job.
    #[expect(clippy::too_many_arguments, reason = "one return is named by all of them")]
    fn check_return(
        &self,
        jid: &str,
        at: &str,
        minion: &str,
        (state, digest): (&str, &str),
        job: &ObservedJob,
        submission: &Submission<'_>,
        violations: &mut BTreeSet<Violation>,
    ) {
        let start_count =
            self.started.get(&(job.token.as_str(), minion)).copied().unwrap_or_default();
        let had_fault = self.history.had_fault_after(minion, submission.operation.begun_ns);
        match state {
            "returned" if *digest != submission.job.expect => {
                add_outcome_violation(violations, jid, minion, at, "it returned something else")
            }
            "returned" if !submission.job.pure && start_count == 0 => {
                add_outcome_violation(
                    violations,
                    jid,
                    minion,
                    at,
                    "it returned and its disk shows no start",
                );
            }
            "returned" => {}

            // A fault on the minion excuses these statuses. Any other case is a violation.
            "interrupted" | "failed" if had_fault => {}
            other => add_outcome_violation(
                violations,
                jid,
                minion,
                at,
                &format!("{other}, and nothing struck it"),
            ),
        }
    }

    /// Checks each consistent read of a job. Its statuses must be valid, and each return that it
    /// shows must still be there unchanged at the end of the run.
    fn check_returns_are_stable(&self, violations: &mut BTreeSet<Violation>) {
        for (operation, jid, job, submission) in self.reads() {
            let at = super::describe_read(operation);
            let Some(job) = job else { continue };
            self.check_statuses(jid, &at, job, submission, violations);

            let final_job = self
                .final_jobs
                .get(jid)
                .and_then(|masters| masters.values().copied().flatten().next());
            for (minion, shown) in &job.returns {
                let final_return = final_job.and_then(|final_job| final_job.returns.get(minion));
                if final_return != Some(shown) {
                    let cause = format!(
                        "the return was {shown:?} at {at}, and is {final_return:?} at the end"
                    );
                    add_outcome_violation(violations, jid, minion, "the end", &cause);
                }
            }
        }
    }
}

/// Adds a violation about the outcome of the job `jid` on `minion`. `at` describes the read that
/// showed it, and `cause` what is wrong.
fn add_outcome_violation(
    violations: &mut BTreeSet<Violation>,
    jid: &str,
    minion: &str,
    at: &str,
    cause: &str,
) {
    let jid = jid.to_owned();
    let minion = minion.to_owned();
    let at = at.to_owned();
    let cause = cause.to_owned();
    violations.insert(Violation::Outcome { jid, minion, at, cause });
}
