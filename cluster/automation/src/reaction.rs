//! Turns the calls of rendered reaction files into the actions of a step.
//!
//! A call that stays wrong becomes [`Action::Fail`], so that the rule moves on. A problem that may
//! pass is [`Blocked`], so that the rule waits.

use crate::context::{Blocked, Context};
use crate::filter::{cause_of, is_about_key};
use crate::runners::CallSource;
use crate::senders::Confinement;
use roaring::RoaringBitmap;
use saltern_api_types::{ApiError, ApiErrorCode, SubmitJobRequest};
use saltern_delivery::submit::{JobOrigin, JobSpec};
use saltern_fileserver::EditsWaiter;
use saltern_model::automation::reaction::ActionSource;
use saltern_model::automation::runner::StartedRunner;
use saltern_model::automation::step::Action;
use saltern_model::automation::{Definition, DefinitionKind};
use saltern_model::event::Event;
use saltern_render::reactions::PYTHON_REACTION;
use saltern_sls::reactor::{Trigger, parse_returned};
use saltern_wire::crypto::Fingerprint;
use saltern_wire::event::Cause;
use saltern_wire::io::draw;
use saltern_wire::job::Job;
use saltern_wire::limits::LOG_ENTRY_BYTES_MAX;
use saltern_wire::reaction::{REACTION_ACTIONS_MAX, RenderedFile, Request};
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::text::truncate_bytes;
use saltern_wire::value::check_depth;
use saltern_wire::{Map, MinionId, RequestId, Value};

/// The maximum size of the actions in one step. The rest of the log entry is left for the step's
/// memory, its causes and error messages.
pub(crate) const STEP_BYTES_MAX: usize = LOG_ENTRY_BYTES_MAX / 8 * 5;

/// The maximum length of a failed action's message, which may quote an event's data.
const MESSAGE_BYTES_MAX: usize = 1_000;

/// One call of a reaction, or a file that failed as a whole.
pub(crate) struct Call {
    pub(crate) source: ActionSource,
    pub(crate) request: Result<Request, String>,
    /// If the call retries a failed job, the ordinals of the minions on which that job has failed.
    /// The new job is limited to them.
    pub(crate) only_on: Option<RoaringBitmap>,
}

/// Renders `files` for each of `events`, and returns the calls for each event in their order.
pub(crate) async fn render(
    context: &Context,
    definition: &Definition,
    files: &[String],
    events: &[Event],
    variables: &Map,
) -> Result<Vec<Vec<Call>>, Blocked> {
    if files.is_empty() || events.is_empty() {
        return Ok(events.iter().map(|_| Vec::new()).collect());
    }

    let rendered = context.reactions.render(files, events, definition, variables).await?;
    Ok(rendered.into_iter().map(calls_of).collect())
}

/// Lists the calls of all files of one reaction. A file that would bring the reaction above its
/// limit fails as a whole.
fn calls_of(files: Vec<RenderedFile>) -> Vec<Call> {
    let mut calls = Vec::new();
    for RenderedFile { file, calls: rendered } in files {
        // No further file can act, and a glob may match more files than a step can report.
        if calls.len() > REACTION_ACTIONS_MAX {
            break;
        }

        let rendered = rendered.and_then(|rendered| {
            if calls.len() + rendered.len() <= REACTION_ACTIONS_MAX {
                return Ok(rendered);
            }
            Err(format!(
                "this file brings the reaction above the limit of {REACTION_ACTIONS_MAX} actions; \
                 target several minions with one job, or split the rule"
            ))
        });

        match rendered {
            Ok(rendered) => calls.extend(rendered.into_iter().map(|call| {
                let function = call.request.as_ref().ok().map(function_name);
                let source = ActionSource {
                    file: file.clone(),
                    id: Some(call.id),
                    line: Some(call.line),
                    function,
                };
                Call { source, request: call.request, only_on: None }
            })),
            Err(message) => calls.push(Call {
                source: ActionSource { file, ..ActionSource::default() },
                request: Err(message),
                only_on: None,
            }),
        }
    }
    calls
}

/// Returns the function of `request` as a reaction file names it, such as `local.state.apply`.
pub(crate) fn function_name(request: &Request) -> String {
    let (client, function) = match request {
        Request::Job(job) => ("local", job.function.as_str()),
        Request::Runner(call) => match call.client {
            Client::Runner => ("runner", call.function.as_str()),
            Client::Wheel => ("wheel", call.function.as_str()),
        },
    };

    // The name may come from an event's data, and must not outgrow the step that reports it.
    format!("{client}.{function:.128}")
}

/// Removes each of `calls` that is itself a direct or indirect cause of `event`, because making it
/// again would start a loop (ADR 138). Returns whether any call was removed. A `recursive` rule and
/// a rule with phases keep all calls.
pub(crate) fn remove_cycles(definition: &Definition, event: &Event, calls: &mut Vec<Call>) -> bool {
    let count = calls.len();
    if matches!(&definition.kind, DefinitionKind::Rule(rule) if !rule.recursive)
        && let Some(cause) = &event.cause
    {
        calls.retain(|call| !call.source.has_led_to(&definition.id, cause));
    }
    calls.len() < count
}

/// Plans the actions for all `calls` of the reaction to `event`. They fit into one step.
pub(crate) async fn plan(
    context: &Context,
    definition: &Definition,
    event: &Event,
    calls: Vec<Call>,
) -> Result<Vec<(ActionSource, Action)>, Blocked> {
    let confinement = Confinement::of(context.tables(), definition, event);

    let mut actions = Vec::new();
    let mut bytes = 0;
    for Call { source, request, only_on } in calls {
        let mut action = match (request, confinement.as_ref()) {
            (Err(message), _) => fail(message),
            (Ok(Request::Job(job)), confinement) => {
                let cause = source.extend(cause_of(&definition.id, event));
                plan_job(context, definition, cause, *job, only_on, confinement).await?
            }
            (Ok(Request::Runner(_)), Some(confinement)) => {
                fail(confinement.refusal(source.function.as_deref().unwrap_or_default()))
            }
            (Ok(Request::Runner(call)), None) => {
                let rule = CallSource::of_automation(definition.subject(), &definition.grant);
                let waiter = EditsWaiter::Reaction(event.revision);
                let source = CallSource { pinned_key: key_of(event), waiter, ..rule };
                plan_runner(context, call, source).await?
            }
        };

        let is_failure = matches!(action, Action::Fail(_));
        if !is_failure && bytes + size_of_action(&source, &action) > STEP_BYTES_MAX {
            action = fail(format!(
                "this action brings the reaction above the limit of {STEP_BYTES_MAX} bytes; pass \
                 smaller arguments"
            ));
        }
        bytes += size_of_action(&source, &action);
        actions.push((source, action));
    }
    Ok(actions)
}

/// Plans the actions for the calls that the reaction file in Python, which `started` has run, has
/// `returned`. The inner error says why none of them can be carried out.
pub(crate) async fn plan_returned(
    context: &Context,
    started: &StartedRunner,
    returned: Value,
) -> Result<Result<Vec<(ActionSource, Action)>, String>, Blocked> {
    let keyword = |name: &str| started.call.keywords.get(name).unwrap_or(&Value::Null);
    let file = keyword("file").as_str().unwrap_or_default();
    let tag = keyword("tag").as_str().unwrap_or_default();

    let tables = context.tables();
    let rule = started.cause.as_ref().and_then(|cause| tables.automation(&cause.rule));
    let is_trusted = rule.is_some_and(|rule| rule.definition.trusts_data());
    let trigger = Trigger { tag, data: keyword("data"), variables: &Map::new(), is_trusted };
    let mut rendered = match parse_returned(file, &returned, trigger) {
        Ok(rendered) if rendered.is_empty() => return Ok(Ok(Vec::new())),
        Ok(rendered) => rendered,
        Err(error) => return Ok(Err(error.to_string())),
    };

    let origin = match &started.cause {
        Some(cause) => tables.automation(&cause.rule).zip(tables.event(cause.event)?),
        None => None,
    };
    let Some((rule, event)) = origin else {
        return Ok(Err(format!(
            "{file} has run, but its rule or its event has since been deleted; make the calls \
             that it returned by hand"
        )));
    };

    for call in &mut rendered {
        // A retry must not mistake a failed call for the file's own, and run the file again.
        call.id.insert_str(0, "run/");
        if matches!(&call.request, Ok(Request::Runner(call)) if call.function == PYTHON_REACTION) {
            call.request =
                Err("one reaction file in Python cannot run another; list both in the rule".into());
        }
    }

    let mut calls = calls_of(vec![RenderedFile { file: file.into(), calls: Ok(rendered) }]);
    remove_cycles(&rule.definition, &event, &mut calls);
    plan(context, &rule.definition, &event, calls).await.map(Ok)
}

/// Resolves and signs a job. The action is a failure if `confinement` does not allow the job.
async fn plan_job(
    context: &Context,
    definition: &Definition,
    cause: Cause,
    request: SubmitJobRequest,
    only_on: Option<RoaringBitmap>,
    confinement: Option<&Confinement<'_>>,
) -> Result<Action, Blocked> {
    let seed = RequestId::from_bytes(draw(&*context.io.entropy));
    let target = request.target.expression.clone();

    // A retry ignores `subset`, because a new random choice might miss the minions on which the job
    // has failed.
    let subset = request.subset.filter(|_| only_on.is_none());
    let mut spec = match JobSpec::from_request(SubmitJobRequest { subset, ..request }, seed) {
        Ok(spec) if definition.orders_jobs() => spec.in_order(),
        Ok(spec) => spec,
        Err(error) => return job_failure(error, &target),
    };
    if let Some(kept) = only_on {
        let accepted = context.tables().accepted().into_iter();
        let all: RoaringBitmap = accepted.map(|(ordinal, _)| ordinal.0).collect();
        spec = spec.without(all - kept);
    }

    let origin = JobOrigin::Rule { cause: &cause, grant: &definition.grant };
    let prepared = match context.jobs.prepare(origin, spec).await {
        Ok(prepared) => prepared,
        Err(error) => return job_failure(error, &target),
    };

    if prepared.job().targets.is_empty() && !prepared.left_out().is_empty() {
        return Ok(fail(format!(
            "the target {target:?} no longer matches a minion on which the job has failed; check \
             `tgt` and `tgt_type`"
        )));
    }
    if let Some(confinement) = confinement
        && !confinement.allows(context.tables(), prepared.job())
    {
        return Ok(fail(confinement.refusal(&format!("local.{}", prepared.job().function))));
    }
    Ok(prepared.into_action())
}

/// Separates the errors of a job that stay from those that may pass.
pub(crate) fn job_failure(error: ApiError, target: &str) -> Result<Action, Blocked> {
    match error.code {
        ApiErrorCode::NoQuorum
        | ApiErrorCode::Unknown
        | ApiErrorCode::Busy
        | ApiErrorCode::Unavailable
        | ApiErrorCode::Internal => Err(Blocked(error.message)),
        ApiErrorCode::NoMatch => Ok(fail(format!(
            "no accepted minion matches the target {target:?}; check `tgt` and `tgt_type`"
        ))),
        ApiErrorCode::Invalid
        | ApiErrorCode::NotFound
        | ApiErrorCode::Denied
        | ApiErrorCode::Forbidden
        | ApiErrorCode::Conflict => Ok(fail(error.message)),
    }
}

/// Plans a runner call. Fails if this master cannot render the call's map file at the moment.
pub(crate) async fn plan_runner(
    context: &Context,
    call: RunnerCall,
    source: CallSource<'_>,
) -> Result<Action, Blocked> {
    if let Err(error) = check_depth(call.arguments.iter().chain(call.keywords.values())) {
        return Ok(fail(error.to_string()));
    }

    match context.runner_action(call, source).await {
        Ok(action) => Ok(Action::Runner(Box::new(action))),
        Err(error) if error.code == ApiErrorCode::Busy => Err(Blocked(error.message)),
        Err(error) => Ok(fail(error.message)),
    }
}

/// Returns the key that `event` is about, if it is the event of a key. A reaction to that event
/// must not accept another key that has since been submitted under the same id.
fn key_of(event: &Event) -> Option<(MinionId, Fingerprint)> {
    if !is_about_key(event) {
        return None;
    }

    let minion = MinionId::new(event.data.get("id")?.as_str()?).ok()?;
    let fingerprint = serde_json::from_value(event.data.get("finger")?.clone()).ok()?;
    Some((minion, fingerprint))
}

/// Returns the action that records a failure, with `message` cut to a bounded length.
pub(crate) fn fail(message: impl AsRef<str>) -> Action {
    Action::Fail(truncate_bytes(message.as_ref(), MESSAGE_BYTES_MAX))
}

/// Returns whether any of `actions` does more than record a failure.
pub(crate) fn acts(actions: &[(ActionSource, Action)]) -> bool {
    actions.iter().any(|(_, action)| !matches!(action, Action::Fail(_)))
}

/// Returns an upper estimate of the bytes that an action adds to a log entry.
pub(crate) fn size_of_action(source: &ActionSource, action: &Action) -> usize {
    let body = match action {
        // The allowance covers the batch policy and the names of the fields.
        Action::OpenJob { job, .. } => job.len() + 200,
        Action::Runner(_)
        | Action::FinishRunner(_)
        | Action::FinishRead { .. }
        | Action::SendEvent { .. }
        | Action::Fail(_) => encoded_size(action),
    };
    body + encoded_size(source)
}

/// Returns the size of `value` in the encoding of log entries.
pub(crate) fn encoded_size(value: &impl serde::Serialize) -> usize {
    // The type only selects the two bytes of the header.
    saltern_wire::codec::encode_as::<Job>(value).len()
}
