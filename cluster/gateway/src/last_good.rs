//! Keeps the last good revisions of a stock minion, from its returns (ADR 127).
//!
//! Salt's returns name neither revisions nor environments. A run is therefore recorded only if the
//! gateway is sure of both: it is the minion's only state job, and has only one environment to
//! choose from. The minion's own schedules and `salt-call` are never recorded.

use crate::context::{Context, Minion, unreadable};
use crate::pinning::{self, RunningJob};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::Environment;
use saltern_wire::function::Invocation;
use saltern_wire::health_check::HEALTH_KEYWORD;
use saltern_wire::job::Outcome;
use saltern_wire::last_good::{GoodRun, LastGood, LastGoodReport};
use saltern_wire::plan::{APPLY_PLAN, DEPLOY};
use saltern_wire::session::{Call, CallError};
use saltern_wire::state_call::{RunMode, Selection, StateCall};
use saltern_wire::{JobId, Value};
use std::time::Duration;

/// The longest time that a minion's return waits for its last good revisions to be updated.
const REPORT_TIMEOUT: Duration = Duration::from_secs(4);

/// The functions that apply whole SLS files.
const FUNCTIONS: [&str; 5] = ["state.apply", "state.sls", "state.highstate", DEPLOY, APPLY_PLAN];

/// The arguments with which a run or its return leaves states out.
const PARTIAL_KEYWORDS: [&str; 3] = ["exclude", "terse", "localconfig"];

/// Updates the last good revisions of `minion` from its `outcome` of the job `jid`. Call this
/// before the return is written to the log, while the job still counts as running. A failure is
/// only logged, because the return must be stored anyway.
pub(crate) async fn note_return(context: &Context, minion: &Minion, jid: JobId, outcome: &Outcome) {
    let result = tokio::time::timeout(REPORT_TIMEOUT, update(context, minion, jid, outcome)).await;
    if let Err(error) = result.unwrap_or(Err(CallError::Unknown)) {
        tracing::debug!(minion = %minion.id, %error, "cannot record the last good revisions");
    }
}

async fn update(
    context: &Context,
    minion: &Minion,
    jid: JobId,
    outcome: &Outcome,
) -> Result<(), CallError> {
    let mut jobs = pinning::running_jobs(context, minion)?;
    jobs.retain(RunningJob::is_state_run);
    let Some(job) = jobs.iter().find(|job| job.jid == jid) else { return Ok(()) };

    let (stored, version) =
        context.tables().last_good_with_version(minion.ordinal).map_err(unreadable)?;
    let mut record = stored.clone();
    let good_run = note_run(&mut record, &job.call, &job.revisions, outcome);

    // With another state job, the minion might have got the files of that one.
    if let Some(run) = good_run.filter(|_| jobs.len() == 1) {
        record.merge(GoodRun { job: Some(jid), ..run });
    }
    if record == stored {
        return Ok(());
    }

    let report = LastGoodReport { record, replaces: Some(version) };
    context.call(minion, Call::LastGood(Box::new(report))).await.map(drop)
}

/// Returns whether `call` would apply an SLS at an older revision than that of its last good run in
/// `record`. The results in `dry_run` tell which SLS files the call applies. If `revisions` belong
/// to a rollback, which goes back on purpose, only the runs at revisions from after it count.
pub(crate) fn goes_backwards(
    record: &LastGood,
    call: &Invocation,
    revisions: &Revisions,
    dry_run: &Outcome,
) -> bool {
    let mut after = record.clone();
    note_run(&mut after, call, revisions, dry_run);

    let undoes = revisions.ages.as_ref().and_then(|ages| ages.undoes);
    let must_stay = |run: &&GoodRun| {
        let mut used = run.files.values().chain(run.pillar.values());
        undoes.is_none_or(|undoes| used.any(|revision| revision.age > undoes))
    };
    let mut good = record.runs.iter().filter(must_stay).flat_map(GoodRun::all_sls);
    good.any(|(environment, name)| !after.has_good_run(environment, name))
}

/// Notes in `record` that `call` has run at `revisions`. Returns the run if its `outcome` is good.
fn note_run(
    record: &mut LastGood,
    call: &Invocation,
    revisions: &Revisions,
    outcome: &Outcome,
) -> Option<GoodRun> {
    let StateCall { mode, selection, .. } = StateCall::of(call)?;
    if mode != RunMode::Apply || matches!(selection, Selection::AdHoc | Selection::Undo) {
        return None;
    }
    let results = outcome.value.as_object()?;

    // Each SLS may have come from any of these environments.
    let keyword = |name: &str| call.keywords.get(name).and_then(Value::as_str).map(str::to_owned);
    let environments: Vec<String> = match keyword("saltenv") {
        Some(saltenv) => vec![saltenv],
        None => revisions.files.keys().map(ToString::to_string).collect(),
    };
    let names = results.values().filter_map(|result| result["__sls__"].as_str());
    let sls = names.flat_map(|name| {
        environments.iter().map(move |environment| (environment.clone(), name.to_owned()))
    });
    let used_pillar = Vec::from_iter(keyword("pillarenv"));
    let mut run = GoodRun::at(revisions, sls, &used_pillar)?;
    if selection == Selection::Highstate {
        run = run.into_highstate(keyword("saltenv").as_deref());
    }

    // Outside `base`, keep only the SLS files that have had a good run in that environment. The
    // others may not exist there, and no later run could then clear their entries.
    if environments.len() > 1 {
        for (environment, names) in &mut run.sls {
            let is_default = *environment == Environment::base();
            names.retain(|name| is_default || record.has_good_run(environment, name));
        }
    }

    // Without `pillarenv`, the pillar may have come from any environment.
    let all_pillar: Vec<String> = run.pillar.keys().map(ToString::to_string).collect();
    let possible_pillar = if used_pillar.is_empty() { all_pillar } else { used_pillar };
    record.begin(&run, &possible_pillar, is_rollback(revisions));

    // A further positional argument could be one of `PARTIAL_KEYWORDS`, such as `exclude`.
    let is_plan = call.function == APPLY_PLAN;
    let is_whole = FUNCTIONS.contains(&call.function.as_str())
        && call.arguments.len() <= 1 + usize::from(is_plan)
        && !PARTIAL_KEYWORDS.iter().any(|name| call.keywords.contains_key(*name));
    let has_succeeded = outcome.success && results.values().all(|result| result["result"] == true);
    run.is_by_rollout = is_plan && call.keywords.contains_key(HEALTH_KEYWORD);
    (environments.len() == 1 && is_whole && has_succeeded).then_some(run)
}

fn is_rollback(revisions: &Revisions) -> bool {
    revisions.ages.as_ref().is_some_and(|ages| ages.undoes.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcomes::outcome;
    use saltern_wire::ClusterId;
    use saltern_wire::fetch::{RevisionAge, RevisionAges};
    use saltern_wire::files::ObjectId;
    use serde_json::json;

    /// Returns the revision `number` of the files, for a run that `undoes` those up to another one.
    fn revisions(number: u8, undoes: Option<u64>) -> Revisions {
        let ages = RevisionAges {
            founding_cluster: ClusterId::from_bytes([1; 16]),
            generation: 1,
            chosen_after: None,
            files: [(Environment::base(), RevisionAge::new(1, number.into()))].into(),
            pillar: Default::default(),
            undoes: undoes.map(|version| RevisionAge::new(1, version)),
            stops: Vec::new(),
        };
        let files = [(Environment::base(), ObjectId([number; 20]))].into();
        Revisions { files, ages: Some(Box::new(ages)), ..Revisions::default() }
    }

    #[test]
    fn a_rollback_goes_back_from_its_change_but_not_from_a_later_fix() {
        let call = Invocation { function: "state.apply".into(), ..Invocation::default() };
        let planned = outcome(json!({"a": {"__sls__": "app", "result": null}}), true);

        for (sls, number, is_refused) in [("app", 2, false), ("app", 3, true), ("db", 3, false)] {
            let applied = [("base".to_owned(), sls.to_owned())];
            let mut record = LastGood::default();
            record.merge(GoodRun::at(&revisions(number, None), applied, &[]).unwrap());

            let goes_back = goes_backwards(&record, &call, &revisions(1, Some(2)), &planned);
            assert_eq!(goes_back, is_refused, "{sls} at {number}");
        }
    }
}
