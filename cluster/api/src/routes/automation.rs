//! Routes that define, inspect, pause and resume automations, that explain, try and retry the
//! reactions of rules, and that run and reset schedules.
//!
//! A rule can react to the events of any minion and act on any other. Reading about rules therefore
//! needs the permission to read all minions. Only admins may change, try or export a rule, because
//! reaction files and the URLs of a definition may hold passwords.

use super::extract::{ClientRequestId, Fresh};
use super::{Api, ApiResult, patterns, retries};
use crate::http::{HttpError, JsonBody, Operator, PathPart, Query};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::automation::{AutomationStatus, TRIAL_EVENTS_MAX, Trial};
use saltern_api_types::query::ReactionsQuery;
use saltern_api_types::reactor::{
    AutomationChange, AutomationChanges, AutomationList, AutomationView, EventReport,
    PushAutomationsRequest, REACTIONS_PAGE_MAX, RetryReactionRequest, TryRuleRequest, is_rule,
};
use saltern_api_types::{ApiError, ApiErrorCode, ClusterWarning};
use saltern_model::access::Role;
use saltern_model::automation::reaction::{ActionOutcome, ReactionRecord};
use saltern_model::automation::schedule::seal_definition;
use saltern_model::automation::window::WindowView;
use saltern_model::automation::{self, Automation, AutomationId, Definition, DefinitionKind};
use saltern_model::freeze::name_some;
use saltern_store::Tables;
use saltern_store::command::{AutomationCommand, Command};
use saltern_wire::Value;
use saltern_wire::event::Cursor;
use saltern_wire::sensitive::{self, Sensitive, SensitiveError};
use saltern_wire::value::MASK;
use serde::Deserialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The number of reactions or trials in a response, unless the request gives a limit.
const DEFAULT_LIMIT: usize = 20;

/// The subject of the error for a caller that may not read all minions.
const SUBJECT: &str = "the cluster's automations";

/// The text that replaces an error message for a caller who is not an admin.
const HIDDEN_FAILURE: &str = "only admins can see the reason, because it may contain a password";

/// Handles `GET /v1/automations`: returns all automations with their progress.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: Fresh,
) -> ApiResult<AutomationList> {
    operator.require_read_all(SUBJECT)?;
    api.read_unpinned(move |api, tables| {
        let version = tables.definitions_version();
        let rows = tables.automations();
        let statuses = api.automations.progress(&rows).into_iter();
        let automations = statuses.zip(rows).map(|(status, row)| view(status, row, &operator));
        Ok(AutomationList { version, automations: automations.collect() })
    })
    .await
}

/// Handles `GET /v1/automations/{id}`: returns one automation with its progress.
pub async fn show(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    _: Fresh,
) -> ApiResult<AutomationView> {
    operator.require_read_all(SUBJECT)?;
    let row = find(api.consensus.tables(), &AutomationId(id))?;

    // The values of a rule with phases can take many pages of events to read.
    let _permit = api.acquire_read_permit().await?;
    let status = api.automations.status(&row).await;
    Ok(api.answer(view(status, row, &operator)))
}

/// Handles `GET /v1/windows`: returns the maintenance windows, sorted by name. Every viewer may see
/// their times, because an operator needs them to start a rollout.
pub async fn windows(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: Fresh,
) -> ApiResult<Vec<WindowView>> {
    api.read(move |_, tables| {
        let mut windows = tables.windows();
        if !operator.scope.is_unrestricted() {
            windows.iter_mut().for_each(|window| window.used_by.clear());
        }
        Ok(windows)
    })
    .await
}

/// Handles `GET /v1/automation-definitions`: returns the definitions in the format of a push.
pub async fn export(State(api): State<Arc<Api>>, _: Fresh) -> ApiResult<Value> {
    api.read(|api, tables| Ok(automation::to_config(&opened(api, pushed_definitions(tables))?)))
        .await
}

/// Handles `GET /v1/automation-warnings`: returns a warning for each rule that has to name its
/// senders. It reads the reaction files, which is too slow for the cluster's status.
pub async fn warnings(State(api): State<Arc<Api>>, _: Fresh) -> ApiResult<Vec<ClusterWarning>> {
    let definitions = pushed_definitions(api.consensus.tables());
    Ok(api.answer(api.automations.sender_warnings(&definitions).await))
}

/// Handles `POST /v1/automations`: replaces all definitions, and returns the changes.
///
/// Fails if a definition is invalid, if the definitions are no longer at `based_on`, or if the
/// command cannot be committed. Without `force`, it also fails if a reaction file is missing or
/// broken, or if a rule's window stays closed for longer than events are kept.
pub async fn push(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<PushAutomationsRequest>,
) -> ApiResult<AutomationChanges> {
    let request_id = request_id.bind(&api, &operator, "automation.push", &request)?;
    if let Some(first) = retries::earlier_response(&api, request_id)? {
        return Ok(api.answer(open_changes(&api, &first)?));
    }

    let mut definitions = parse(&request.config)?;
    definitions.iter().try_for_each(|definition| patterns::check_grant(&definition.grant))?;
    api.automations.check_schedules(&definitions)?;
    api.automations.check_returners(&definitions)?;

    let mut problems = api.pillar.reactions().check(&definitions).await;
    if !problems.is_empty() && !request.force {
        let message = format!(
            "the rules would fail: {}; fix and push the reaction files first, or use --force",
            problems.join("; ")
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }

    let window_problems = api.automations.window_problems(&definitions);
    if let Some(problem) = window_problems.first().filter(|_| !request.force) {
        let message = format!("{problem}, or use --force");
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }
    problems.extend(window_problems);
    problems.extend(api.automations.schedule_warnings(&definitions));
    for warning in api.automations.sender_warnings(&definitions).await {
        problems.push(format!("{}: {}; {}", warning.subject, warning.text, warning.remedy));
    }

    let tables = api.consensus.tables();
    let (_, (version, current)) =
        tables.at_one_revision(|| (tables.definitions_version(), pushed_definitions(tables)));
    let (changes, unchanged) = compare(&opened(&api, current)?, &definitions);
    let response = AutomationChanges { version, changes, unchanged, problems };
    if request.dry_run {
        return Ok(api.answer(response));
    }

    // The response is stored for retries, and has the old and the new passwords of what changes.
    let keys = api.jobs.keys();
    let response = Sensitive::seal(&json!(response), keys)?;
    for definition in &mut definitions {
        seal_definition(definition, keys)?;
    }

    let push = AutomationCommand::Push { definitions, based_on: request.based_on };
    let command = Command::Automation(push);
    let first = retries::commit(&api, &operator, command, request_id, response).await?;
    Ok(api.answer(open_changes(&api, &first)?))
}

/// Handles `POST /v1/automations/{id}/pause`: pauses an automation, and returns it.
pub async fn pause(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    request_id: ClientRequestId,
) -> ApiResult<AutomationView> {
    set_paused(&api, &operator, AutomationId(id), true, request_id).await
}

/// Handles `POST /v1/automations/{id}/resume`: resumes an automation, and returns it.
pub async fn resume(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    request_id: ClientRequestId,
) -> ApiResult<AutomationView> {
    set_paused(&api, &operator, AutomationId(id), false, request_id).await
}

/// Handles `POST /v1/automations/{id}/run`: runs a schedule now, and returns the record of the run.
///
/// Fails if there is no such schedule, or if its earlier runs have reached `maxrunning`.
pub async fn run_schedule(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    request_id: ClientRequestId,
) -> ApiResult<ReactionRecord> {
    let request_id = request_id.bind(&api, &operator, "schedule.run", &id)?;
    let id = AutomationId(id);
    Ok(api.answer(api.automations.run_schedule(operator.actor(), &id, request_id).await?))
}

/// Handles `POST /v1/automations/{id}/reset`: makes a schedule continue from the current time, and
/// returns it. The schedule has no next run until the leader has computed one.
pub async fn reset_schedule(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    request_id: ClientRequestId,
) -> ApiResult<AutomationView> {
    let request_id = request_id.bind(&api, &operator, "schedule.reset", &id)?;
    let id = AutomationId(id);
    let command = Command::Automation(AutomationCommand::ResetSchedule(id.clone()));
    api.propose(&operator, command, request_id).await?.applied?;
    Ok(api.answer(current_view(&api, &operator, &id)?))
}

/// Handles `GET /v1/automations/{id}/reactions`: returns a rule's reactions, newest first. The
/// reactions of a deleted rule are returned until they expire.
pub async fn history(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    Query(query): Query<ReactionsQuery>,
    _: Fresh,
) -> ApiResult<Vec<ReactionRecord>> {
    operator.require_read_all(SUBJECT)?;
    let limit = checked_limit(query.limit, REACTIONS_PAGE_MAX)?;
    let id = AutomationId(id);

    api.read_unpinned(move |_, tables| {
        let mut records = tables.reactions_of(&id, query.before, limit)?;

        // A misspelt name must not look like a rule that never ran.
        if records.is_empty() && query.before.is_none() {
            find(tables, &id)?;
        }
        for record in &mut records {
            hide_results(record, &operator);
        }
        Ok(records)
    })
    .await
}

/// Handles `POST /v1/automations/{id}/retry`: renders a rule again for one event, repeats the
/// actions that failed, and returns the updated record.
pub async fn retry(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<RetryReactionRequest>,
) -> ApiResult<ReactionRecord> {
    let request_id = request_id.bind(&api, &operator, "automation.retry", &(&id, &request))?;

    let id = AutomationId(id);
    let retried = api.automations.retry(operator.actor(), &id, request.event, request_id);
    let (record, _) = retried.await?;
    Ok(api.answer(record))
}

/// Handles `POST /v1/automation-trials`: returns what a rule would do about past events, and runs
/// nothing.
pub async fn try_rule(
    State(api): State<Arc<Api>>,
    _: Fresh,
    JsonBody(request): JsonBody<TryRuleRequest>,
) -> ApiResult<Vec<Trial>> {
    let limit = checked_limit(request.limit, TRIAL_EVENTS_MAX)?;
    let definitions = match &request.config {
        Some(config) => parse(config)?,
        None => pushed_definitions(api.consensus.tables()),
    };

    let rule = select_rule(definitions, request.rule.as_ref())?;
    Ok(api.answer(api.automations.try_rule(&rule, request.after, limit).await?))
}

/// Handles `GET /v1/events/{id}`: returns one event, and why each rule did or did not react to it.
///
/// Fails with `NotFound` if there is no such event, or if the operator may not read it.
pub async fn explain(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    _: Fresh,
) -> ApiResult<EventReport> {
    let cursor = id.parse::<Cursor>().map_err(|_| {
        let message = format!("{id:.40} is not the id of an event; an id looks like 4711.0");
        HttpError::new(ApiErrorCode::Invalid, message)
    })?;

    api.read_unpinned(move |api, tables| {
        let Some(event) = tables.event(cursor)?.and_then(|event| operator.filter_event(event))
        else {
            let message = format!(
                "event {cursor} not found; check the id with `saltern event list` (events are \
                 deleted after keep_events_seconds)"
            );
            return Err(HttpError::new(ApiErrorCode::NotFound, message));
        };
        if !operator.scope.is_unrestricted() {
            return Ok(EventReport { event, rules: None });
        }

        let mut rules = api.automations.explain(cursor)?;
        for record in rules.iter_mut().filter_map(|explanation| explanation.record.as_mut()) {
            hide_results(record, &operator);
        }
        Ok(EventReport { event, rules: Some(rules) })
    })
    .await
}

/// Combines `automation` with its progress, and removes the parts that may contain passwords: the
/// arguments of a runner call and, unless `operator` is an admin, the allowed URLs, the options
/// of a returner and the last error message.
fn view(
    mut status: AutomationStatus,
    mut automation: Automation,
    operator: &Operator,
) -> AutomationView {
    if let DefinitionKind::Schedule(schedule) = &mut automation.definition.kind {
        let (arguments, keywords) = schedule.arguments_mut();
        if operator.role == Role::Admin {
            sensitive::mask(arguments, keywords);
        } else {
            let values = arguments.iter_mut().chain(keywords.values_mut());
            values.for_each(|value| *value = MASK.into());
        }
    }

    if operator.role != Role::Admin {
        automation.definition.grant.urls.fill(MASK.to_owned());
        if let DefinitionKind::Returner(returner) = &mut automation.definition.kind {
            returner.options.values_mut().for_each(|value| *value = MASK.into());
        }
        if let Some(error) = &mut automation.last_error {
            error.message = HIDDEN_FAILURE.into();
        }
    }
    if let DefinitionKind::Runner(started) = &mut automation.definition.kind {
        started.call.arguments.clear();
        started.call.keywords.clear();
        started.actor = None;
    }
    if let Some(last) = status.schedule.as_mut().and_then(|schedule| schedule.last.as_mut()) {
        hide_results(last, operator);
    }
    AutomationView { automation, status }
}

/// Pauses or resumes the automation `id`, and returns it as it is afterwards.
async fn set_paused(
    api: &Api,
    operator: &Operator,
    id: AutomationId,
    paused: bool,
    request_id: ClientRequestId,
) -> ApiResult<AutomationView> {
    let request_id = request_id.bind(api, operator, "automation.pause", &(&id, paused))?;
    let command = Command::Automation(AutomationCommand::SetPaused { id: id.clone(), paused });
    api.propose(operator, command, request_id).await?.applied?;
    Ok(api.answer(current_view(api, operator, &id)?))
}

/// Returns the automation `id` with its progress, as `operator` may see it.
fn current_view(
    api: &Api,
    operator: &Operator,
    id: &AutomationId,
) -> Result<AutomationView, HttpError> {
    let row = find(api.consensus.tables(), id)?;
    let status = api.automations.progress(std::slice::from_ref(&row)).pop().unwrap_or_default();
    Ok(view(status, row, operator))
}

/// Returns the automation `id`. Fails with `NotFound` if there is none.
fn find(tables: &Tables, id: &AutomationId) -> Result<Automation, HttpError> {
    tables.automation(id).ok_or_else(|| {
        let message =
            format!("no automation is named {:?}; list them with `saltern automation list`", id.0);
        HttpError::new(ApiErrorCode::NotFound, message)
    })
}

/// Returns the definitions that a push replaces, which are all but the runner calls in progress.
fn pushed_definitions(tables: &Tables) -> Vec<Definition> {
    let definitions = tables.automations().into_iter().map(|automation| automation.definition);
    definitions.filter(|definition| !matches!(definition.kind, DefinitionKind::Runner(_))).collect()
}

/// Returns `definitions` with the sealed arguments of their schedules opened, for an admin. A value
/// that no master can open becomes its mask, so that a push can replace it.
///
/// Fails if this master has no key at the moment.
fn opened(api: &Api, mut definitions: Vec<Definition>) -> Result<Vec<Definition>, ApiError> {
    for definition in &mut definitions {
        if let DefinitionKind::Schedule(schedule) = &mut definition.kind {
            let (arguments, keywords) = schedule.arguments_mut();
            match sensitive::open(arguments, keywords, api.jobs.keys()) {
                Err(SensitiveError::Unreadable) => sensitive::mask(arguments, keywords),
                result => result?,
            }
        }
    }
    Ok(definitions)
}

/// Returns the response to a push from its `stored` form. Fails if it cannot be opened.
fn open_changes(api: &Api, stored: &Sensitive) -> Result<AutomationChanges, ApiError> {
    AutomationChanges::deserialize(stored.open(api.jobs.keys())?)
        .map_err(|error| ApiError::new(ApiErrorCode::Internal, error.to_string()))
}

/// Parses definitions in the format of a push. Fails with `Invalid` if one is wrong.
fn parse(config: &Value) -> Result<Vec<Definition>, HttpError> {
    automation::parse(config)
        .map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.to_string()))
}

/// Returns the changes from the definitions `old` to `new`, and the number of unchanged ones.
fn compare(old: &[Definition], new: &[Definition]) -> (Vec<AutomationChange>, usize) {
    let old: BTreeMap<_, _> = old.iter().map(|definition| (&definition.id, definition)).collect();
    let new: BTreeMap<_, _> = new.iter().map(|definition| (&definition.id, definition)).collect();
    let ids: BTreeSet<&AutomationId> = old.keys().chain(new.keys()).copied().collect();
    let config = |definition: &Definition| automation::to_config(std::slice::from_ref(definition));

    let mut changes = Vec::new();
    for &id in &ids {
        let before = old.get(id).copied();
        let after = new.get(id).copied();
        if before != after {
            let id = id.clone();
            changes.push(AutomationChange {
                id,
                before: before.map(config),
                after: after.map(config),
            });
        }
    }

    let unchanged = ids.len() - changes.len();
    (changes, unchanged)
}

/// Returns the rule called `name`, or the only rule if `name` is `None`.
fn select_rule(
    mut definitions: Vec<Definition>,
    name: Option<&AutomationId>,
) -> Result<Definition, HttpError> {
    definitions.retain(|definition| is_rule(&definition.kind));
    let count = definitions.len();
    let names = name_some(&Vec::from_iter(definitions.iter().map(|rule| &rule.id.0)));

    match name {
        Some(name) => definitions.into_iter().find(|rule| rule.id == *name).ok_or_else(|| {
            let message = format!(
                "the definitions have no rule named {:?}; a rule is named after its tag pattern, \
                 unless it has a `name`",
                name.0
            );
            HttpError::new(ApiErrorCode::NotFound, message)
        }),
        None => definitions.pop().filter(|_| count == 1).ok_or_else(|| {
            let message = match count {
                0 => "the definitions have no rule to try".to_owned(),
                _ => format!("the definitions have {count} rules; name the rule to try: {names}"),
            };
            HttpError::new(ApiErrorCode::Invalid, message)
        }),
    }
}

/// Returns the requested limit, or the default. Fails unless it is between 1 and `max`.
fn checked_limit(requested: Option<usize>, max: usize) -> Result<usize, HttpError> {
    let limit = requested.unwrap_or(DEFAULT_LIMIT);
    if (1..=max).contains(&limit) {
        return Ok(limit);
    }
    let message = format!("the limit {limit} is out of range; use a number from 1 to {max}");
    Err(HttpError::new(ApiErrorCode::Invalid, message))
}

/// Removes the return values of runners and the error messages from `record`, unless `operator` is
/// an admin. A rule may call runners whose results the operator could not get otherwise.
fn hide_results(record: &mut ReactionRecord, operator: &Operator) {
    if operator.role == Role::Admin {
        return;
    }
    for action in &mut record.actions {
        match &mut action.outcome {
            ActionOutcome::Returned { value, .. } => *value = Value::Null.into(),
            ActionOutcome::Failed(message) => *message = HIDDEN_FAILURE.into(),
            ActionOutcome::Opened(_) | ActionOutcome::Started(_) | ActionOutcome::Sent => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn rules(entries: Value) -> Vec<Definition> {
        parse(&json!({ "reactor": entries })).expect("valid definitions")
    }

    #[test]
    fn a_push_lists_the_rules_that_are_added_changed_and_deleted() {
        let old = rules(json!([{"a": ["salt://1"]}, {"b": ["salt://1"]}, {"c": ["salt://1"]}]));
        let new = rules(json!([{"d": ["salt://1"]}, {"b": ["salt://2"]}, {"c": ["salt://1"]}]));

        let (changes, unchanged) = compare(&old, &new);

        let found: Vec<_> = changes
            .iter()
            .map(|change| (change.id.0.as_str(), change.before.is_some(), change.after.is_some()))
            .collect();
        assert_eq!(found, [("a", true, false), ("b", true, true), ("d", false, true)]);
        assert_eq!(unchanged, 1);
    }

    #[test]
    fn a_trial_needs_a_name_unless_there_is_only_one_rule() {
        let two = rules(json!([{"a": ["salt://1"]}, {"b": ["salt://1"]}]));
        let refusal = |name: Option<&str>| {
            let name = name.map(|name| AutomationId(name.into()));
            select_rule(two.clone(), name.as_ref()).expect_err("no single rule").0.message
        };

        assert!(refusal(None).contains("have 2 rules; name the rule to try: a, b"));
        assert!(refusal(Some("c")).contains("the definitions have no rule named \"c\""));
        assert_eq!(select_rule(two[..1].to_vec(), None).as_ref(), Ok(&two[0]));
    }

    #[test]
    fn a_limit_outside_its_range_is_refused() {
        assert_eq!(checked_limit(None, 100), Ok(DEFAULT_LIMIT));
        for limit in [0, 101] {
            let message = checked_limit(Some(limit), 100).expect_err("out of range").0.message;
            assert!(message.contains("is out of range; use a number from 1 to 100"), "{message}");
        }
    }

    #[test]
    fn only_admins_see_the_urls_and_the_last_error_of_a_rule() {
        let allow = json!({"urls": ["https://chat.example/hooks/hunter2"]});
        let definitions = rules(json!([{"a": {"files": ["salt://1"], "allow": allow}}]));
        let row = json!({
            "definition": definitions[0], "version": 1, "began": "1.0", "cursor": "1.0",
            "counts": {"acted": 0, "failed": 0, "skipped": {}},
            "last_error": {"time": 0, "event": "7.0", "message": "hunter2 is not a list"},
        });

        for (role, is_shown) in [(Role::Admin, true), (Role::Operator, false)] {
            let row = serde_json::from_value(row.clone()).expect("an automation");
            let operator = Operator { role, ..Operator::local_admin("ci") };
            let shown = view(AutomationStatus::default(), row, &operator);
            assert_eq!(format!("{shown:?}").contains("hunter2"), is_shown);
        }
    }

    #[test]
    fn only_admins_see_what_a_runner_returned_and_why_an_action_failed() {
        let outcome = json!({"returned": {"jid": "20261123180000000001", "value": "hunter2"}});
        let record = json!({
            "rule": "a", "event": "7.0", "tag": "a", "time": 0,
            "actions": [
                {"source": {"file": "a.sls"}, "outcome": outcome},
                {"source": {"file": "b.sls"}, "outcome": {"failed": "hunter2 is not a list"}},
            ],
        });

        for (role, is_shown) in [(Role::Admin, true), (Role::Operator, false)] {
            let mut record = serde_json::from_value(record.clone()).expect("a record");
            hide_results(&mut record, &Operator { role, ..Operator::local_admin("ci") });
            assert_eq!(format!("{record:?}").contains("hunter2"), is_shown);
        }
    }
}
