//! `salt.state` and `salt.function` with `ssh: True`.
//!
//! A master holds no SSH keys (ADR 90). The state is therefore one job of `saltutil.ssh` for the
//! orchestration minion, which logs in to the hosts of its own roster. That job's return is split
//! into one result for each host, and judged like the returns of any other job.

use super::job::JobStep;
use super::results::JobResults;
use super::{Finished, Surroundings, delegated};
use saltern_api_types::SubmitJobRequest;
use saltern_wire::args::{Args, ArgumentError};
use saltern_wire::function::Invocation;
use saltern_wire::job::{Outcome, OutcomeKind};
use saltern_wire::{Map, OMITTED, StateResult, Value};

/// Returns the job with which the orchestration minion makes the call of `step` over SSH.
///
/// Fails if no orchestration minion is set.
pub(super) fn request(
    step: &JobStep,
    args: &Args,
    surroundings: &Surroundings<'_>,
) -> Result<Box<SubmitJobRequest>, ArgumentError> {
    if surroundings.minion.is_none() {
        return Err(ArgumentError(
            "masters start no ssh; name the minion that runs `ssh: True` with `saltern config set \
             orchestration_minion ID`"
                .into(),
        ));
    }

    // The masters seal a pillar only if it is an argument of the job itself.
    let inner = &step.request;
    let mut inner_keywords = inner.keywords.clone();
    let pillar = inner_keywords.shift_remove("pillar");
    let optional = [
        ("arg", Some(Value::from(inner.arguments.clone()))),
        ("kwarg", Some(Value::from(inner_keywords))),
        ("tgt_type", args.text("tgt_type")?.map(Value::from)),
        ("roster", args.non_empty_text("roster")?.map(Value::from)),
        ("pillar", pillar),
    ];
    let keywords: Map =
        optional.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();

    let arguments = vec![inner.target.expression.as_str().into(), inner.function.as_str().into()];
    let call = Invocation { function: "saltutil.ssh".into(), arguments, keywords };
    let mut request = delegated::request(call, surroundings)?;
    request.ttl_ms = inner.ttl_ms;
    Ok(request)
}

/// Returns the result of `step`, whose job on the orchestration minion has ended as `finished`.
///
/// Fails with the reason if that minion has not reported the results of the hosts.
pub(super) fn conclude(
    step: JobStep,
    surroundings: &Surroundings<'_>,
    finished: Finished,
) -> Result<StateResult, String> {
    let (jid, _, value) = delegated::only_return(surroundings, finished)?;
    let Value::Object(hosts) = value else { return Err(delegated::failure(jid, &value)) };
    if hosts.is_empty() {
        return Err(delegated::failure(jid, &"it has named no host".into()));
    }

    let mut results = JobResults::new(jid);
    for (host, entry) in hosts {
        let retcode = entry["retcode"].as_i64().and_then(|code| i32::try_from(code).ok());
        let outcome = Outcome {
            kind: OutcomeKind::Finished,
            success: retcode == Some(0),
            retcode: retcode.unwrap_or(1),
            value: entry["return"].clone(),
            duration_ms: 0,
        };
        results.add_return(&host, outcome);
    }

    // If the changes were omitted, remove the jid from the note that replaces them. The store would
    // use it to restore them from the job's return, which is the orchestration minion's and not a
    // host's. The note's comment still names the job.
    let mut result = step.conclude(results)?;
    if let Some(note) = result.changes.get_mut(OMITTED).and_then(Value::as_object_mut) {
        note.shift_remove("jid");
    }
    Ok(result)
}
