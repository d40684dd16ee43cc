//! Decides to which job a stock minion's request for files or pillar belongs.
//!
//! A job names the revisions that it runs against, but Salt's requests do not name their job. The
//! gateway therefore infers the job from those that the minion has been sent and has not returned.
//! That is exact while the minion runs one job at a time. A request that belongs to no job gets the
//! current revisions, but no files while the freeze of a restore stands.
//!
//! A run that an operator has given up on counts until it has returned or the minion says that it
//! is gone. The minion gets no other state run in that time, because none can be claimed. The same
//! holds while it runs a job of a plan or a rollout. Unless that job has the current revisions,
//! the minion then gets no other job that reads files or pillar either.

use crate::context::{Context, Minion, unreadable};
use saltern_model::batch::EndReason;
use saltern_wire::fetch::Revisions;
use saltern_wire::function::Invocation;
use saltern_wire::health_check::CHECK;
use saltern_wire::pillar::MARKS_KEY;
use saltern_wire::plan::{DEPLOY, needs_exact_revisions};
use saltern_wire::sensitive::SensitiveError;
use saltern_wire::session::CallError;
use saltern_wire::stock::is_state_run;
use saltern_wire::{JobId, Map, Value};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time for which a job other than a state run pins the files. Such a job fetches its files
/// when it starts. A script that then runs for hours must not hold back the minion's schedules.
const FETCH_PHASE: Duration = Duration::from_secs(60);

/// The maximum number of one minion's jobs that are read for each request.
const JOBS_MAX: usize = 64;

/// A job with revisions that a minion has been sent, and has not returned yet.
pub(crate) struct RunningJob {
    pub jid: JobId,
    pub call: Invocation,
    pub revisions: Revisions,
    /// The time since the job was sent to the minion.
    age: Duration,
    /// Whether the job was killed. The minion may still run it, because the end of a rollout, an
    /// orchestration or a token only keeps further minions from starting.
    is_killed: bool,
}

impl RunningJob {
    /// Returns whether the job calls a function that runs or renders states.
    pub(crate) fn is_state_run(&self) -> bool {
        is_state_run(&self.call.function)
    }

    /// Returns whether Salt may set up its state compiler for the job. A sync does so to find the
    /// environments in the top file.
    pub(crate) fn reads_top_file(&self) -> bool {
        self.is_state_run() || self.call.function.starts_with("saltutil.sync_")
    }

    /// Returns whether the job waits on the minion until the earlier state runs have ended.
    fn is_queued(&self) -> bool {
        let is_set = |queue: &Value| queue.as_bool().unwrap_or(queue.as_u64() > Some(0));
        self.call.function == DEPLOY
            || (self.is_state_run() && self.call.keywords.get("queue").is_some_and(is_set))
    }

    /// Returns whether a request with these `overrides` can come from the job's `pillar=` argument.
    fn could_send(&self, overrides: &Map) -> bool {
        let keywords = &self.call.keywords;

        // A stock minion gets the argument without the marks of its foreign values.
        let mut own = keywords.get("pillar").and_then(Value::as_object).cloned();
        if let Some(own) = &mut own {
            own.shift_remove(MARKS_KEY);
        }

        match &own {
            // The minion sends the decrypted values.
            Some(own) if keywords.contains_key("pillar_enc") => own.keys().eq(overrides.keys()),
            Some(own) => own == overrides,
            None => true,
        }
    }
}

/// Returns the running jobs of `minion` that have revisions, in no particular order.
///
/// Fails if the tables cannot be read, or if this master lacks the key for a job's arguments.
pub(crate) fn running_jobs(
    context: &Context,
    minion: &Minion,
) -> Result<Vec<RunningJob>, CallError> {
    let tables = context.tables();
    let open = tables.open_jobs_for(minion.ordinal).into_iter().rev();
    let accepted = open.filter(|open| open.accepted);

    // The given-up runs are read last, so that a run is found even if it is given up on just now.
    let mut runs = BTreeMap::new();
    for jid in accepted.take(JOBS_MAX).map(|open| open.jid) {
        if let Some((_, sent)) = tables.progress_of(&jid, minion.ordinal).map_err(unreadable)? {
            runs.insert(jid, sent);
        }
    }
    runs.extend(tables.given_up_runs(minion.ordinal));

    let mut jobs = Vec::new();
    for (jid, sent) in runs {
        // The check of a rollout is only a ping, which reads no files.
        if let Some(mut job) = tables.decoded_job(&jid).map_err(unreadable)?
            && job.function != CHECK
            && let Some(revisions) = job.revisions.take()
        {
            let age = tables.time().since(sent);
            // A job that no master can open must not hold up the minion's other requests.
            let call = match context.opened_call(&job) {
                Err(SensitiveError::NoKey(_)) => return Err(CallError::Unknown),
                opened => opened.unwrap_or_else(|_| job.invocation()),
            };
            let is_killed = tables.end_reason(&jid).map_err(unreadable)? == Some(EndReason::Killed);
            jobs.push(RunningJob { jid, call, revisions, age, is_killed });
        }
    }
    Ok(jobs)
}

/// Returns the job whose revisions answer a request for files, or `None` for the current ones.
///
/// A state run reads files until it ends, so it takes precedence over all other jobs.
pub(crate) fn for_files(jobs: Vec<RunningJob>) -> Option<RunningJob> {
    let (state_runs, mut others): (Vec<_>, Vec<_>) =
        jobs.into_iter().partition(RunningJob::is_state_run);
    others.retain(|job| job.age < FETCH_PHASE);
    started_last(state_runs).or_else(|| started_last(others))
}

/// Returns the job that has requested a pillar with these `overrides`, or `None` if no job has.
///
/// Only `state.*` and `pillar.*` request a pillar. Other functions read the minion's stored copy.
pub(crate) fn for_pillar(mut jobs: Vec<RunningJob>, overrides: &Map) -> Option<RunningJob> {
    jobs.retain(|job| job.is_state_run() || job.call.function.starts_with("pillar."));
    jobs.retain(|job| job.could_send(overrides));
    started_last(jobs)
}

/// Returns the one of `jobs` that the minion has started last.
pub(crate) fn started_last(mut jobs: Vec<RunningJob>) -> Option<RunningJob> {
    // A run that was queued behind a killed one starts as soon as the kill arrives.
    if jobs.iter().any(|job| job.is_state_run() && !job.is_killed) {
        jobs.retain(|job| !job.is_killed);
    }

    // A plan takes precedence, so that a call such as `pillar.items` beside it cannot change which
    // pillar the plan gets. No other state run can be running at the same time.
    let is_exact = |job: &RunningJob| needs_exact_revisions(&job.call.function, &job.call.keywords);
    if jobs.iter().any(is_exact) {
        jobs.retain(is_exact);
    }

    jobs.sort_by_key(|job| (Reverse(job.age), job.jid));
    let first_run = jobs.iter().find(|job| job.is_state_run()).map(|job| job.jid);
    jobs.into_iter().rfind(|job| !job.is_queued() || Some(job.jid) == first_run)
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;
    use serde_json::json;

    fn job(age_seconds: u64, function: &str, keywords: Value) -> RunningJob {
        let keywords = keywords.as_object().cloned().unwrap();
        RunningJob {
            jid: JobId::mint(LogicalTime::from_unix_micros(1_795_392_390_000_000 - age_seconds), 1),
            call: Invocation { function: function.into(), arguments: Vec::new(), keywords },
            revisions: Revisions::default(),
            age: Duration::from_secs(age_seconds),
            is_killed: false,
        }
    }

    fn age(chosen: Option<RunningJob>) -> Option<u64> {
        chosen.map(|job| job.age.as_secs())
    }

    #[test]
    fn a_state_run_keeps_its_files_while_other_jobs_come_and_go() {
        let jobs = vec![
            job(900, "cmd.script", json!({})),
            job(600, "state.apply", json!({"queue": true})),
            job(20, "state.apply", json!({"queue": true})),
            job(2, "state.running", json!({})),
            job(1, "pillar.items", json!({})),
        ];

        assert_eq!(age(for_files(jobs)), Some(600));
    }

    #[test]
    fn a_state_run_that_never_returned_does_not_pin_the_next_one() {
        let jobs = || vec![job(1, "state.apply", json!({})), job(30, "state.apply", json!({}))];

        assert_eq!(age(for_files(jobs())), Some(1));
        assert_eq!(age(for_pillar(jobs(), &Map::new())), Some(1));
    }

    #[test]
    fn a_killed_run_keeps_its_files_unless_another_run_is_queued() {
        let killed = || RunningJob { is_killed: true, ..job(600, "state.apply", json!({})) };
        let queued = job(20, "state.apply", json!({"queue": true}));

        assert_eq!(age(for_files(vec![killed(), job(1, "cmd.script", json!({}))])), Some(600));
        assert_eq!(age(for_files(vec![killed(), queued])), Some(20));
    }

    #[test]
    fn a_script_pins_only_files_and_only_while_it_starts() {
        let script = |age| vec![job(age, "cmd.script", json!({}))];

        assert_eq!(age(for_files(script(1))), Some(1));
        assert_eq!(age(for_files(script(61))), None);
        assert_eq!(age(for_pillar(script(1), &Map::new())), None);
    }

    #[test]
    fn the_pillar_argument_of_one_job_does_not_apply_to_the_request_of_another() {
        let overrides = Map::from_iter([("role".to_owned(), json!("db"))]);
        let jobs = || {
            vec![
                job(2, "pillar.items", json!({})),
                job(1, "state.sls", json!({"pillar": overrides})),
            ]
        };

        assert_eq!(age(for_pillar(jobs(), &overrides)), Some(1));
        assert_eq!(age(for_pillar(jobs(), &Map::new())), Some(2));
    }

    #[test]
    fn a_request_fits_a_job_whose_pillar_argument_has_marks() {
        let overrides = Map::from_iter([("role".to_owned(), json!("db"))]);
        let marked = json!({"pillar": {"role": "db", MARKS_KEY: {"0a1b": "[]"}}});

        assert_eq!(age(for_pillar(vec![job(1, "state.sls", marked)], &overrides)), Some(1));
    }

    #[test]
    fn a_plan_keeps_its_pillar_beside_a_later_job() {
        let jobs = vec![job(2, "state.apply_plan", json!({})), job(1, "pillar.items", json!({}))];

        assert_eq!(age(for_pillar(jobs, &Map::new())), Some(2));
    }
}
