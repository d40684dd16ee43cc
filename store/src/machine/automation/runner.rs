//! Runner and wheel calls that go through the log.
//!
//! A call that changes keys, clears the mine, controls an orchestration or sends an event is
//! complete within its log entry. Any other call becomes an automation of its own, which the leader
//! finishes with a later step.
//!
//! Each call sends the event `salt/run/JID/new` and, exactly once, `salt/run/JID/ret`. The tags of
//! wheel calls begin with `salt/wheel`.

use super::{cloud, history, orchestration, shares, workflow};
use crate::command::{CommandError, Effect, KeyCommand, Reply};
use crate::error::StoreError;
use crate::machine::{ApplyError, Transaction, access, audit, event, gateway, key, mine};
use crate::table::{automation, job};
use saltern_model::access::{Actor, Denied, Grant, Identity, Role};
use saltern_model::audit::AuditTarget;
use saltern_model::automation::orchestration::ORCHESTRATE;
use saltern_model::automation::reaction::{ActionOutcome, ReactionRecord};
use saltern_model::automation::runner::{ReadStatus, RunnerAction, RunnerWork, StartedRunner};
use saltern_model::automation::{Automation, AutomationId, Definition, DefinitionKind};
use saltern_model::event::SentEvent;
use saltern_model::reason::{Message, Reason};
use saltern_model::refusal::AutomationRefusal;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::event::{Cause, Origin, check_custom_tag};
use saltern_wire::id::TokenId;
use saltern_wire::opaque::Opaque;
use saltern_wire::runner::{Client, Form, KeyChange};
use saltern_wire::sensitive::Sensitive;
use saltern_wire::{JobId, Map, MinionId, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The runner that needs a permission for its URL instead of its name.
const HTTP_QUERY: &str = "http.query";

/// The runner that returns the ids of the minions whose keys it deletes.
const MANAGE_DOWN: &str = "manage.down";

/// The maximum size of a runner call's arguments in its events, in bytes. The return value
/// has the same limit, so that an event with both stays below the maximum size of an event.
pub(super) const EVENT_VALUE_BYTES_MAX: usize = 30 * 1024;

/// Checks whether `granted`, the permissions of `caller`, allow `action`.
pub(super) fn authorize(
    granted: &Grant,
    caller: &str,
    action: &RunnerAction,
) -> Result<(), Denied> {
    granted.require(caller, Role::Operator)?;
    match &action.work {
        RunnerWork::Keys { keys, .. } => {
            keys.iter().try_for_each(|(minion, _)| granted.may_change_key(caller, minion))
        }
        RunnerWork::AcceptNewKey(new) => granted.may_change_key(caller, &new.minion),
        RunnerWork::SendEvent { tag, .. } => granted.may_send_event(caller, tag),
        RunnerWork::Start if action.call.function == HTTP_QUERY => {
            // Both ways to pass the URL are checked, so that neither can hide the other.
            let call = &action.call;
            let mut urls = call.arguments.first().into_iter().chain(call.keywords.get("url"));
            let may_request = |url: Option<&Value>| match url.and_then(Sensitive::of) {
                Some(sealed) => granted.may_request_sealed_url(caller, &sealed),
                None => {
                    granted.may_request_url(caller, url.and_then(Value::as_str).unwrap_or_default())
                }
            };
            may_request(urls.next())?;
            urls.try_for_each(|url| may_request(Some(url)))
        }
        RunnerWork::Machines(request) => cloud::authorize(granted, caller, request),
        RunnerWork::Orchestrate(start) => {
            may_orchestrate(granted, caller, start.form, &action.call.function)
        }
        // The function runs with the permissions in `granted`, which limit what it reads.
        RunnerWork::Read => Ok(()),
        RunnerWork::Start => granted.may_run_on_master(caller, &action.call.function),
        RunnerWork::UpdateFiles | RunnerWork::Control(_) | RunnerWork::ClearMine { .. } => {
            granted.may_start_runner(caller, &action.call.function)
        }
    }
}

/// Checks whether `granted`, the permissions of `caller`, allow the runner `function`, which starts
/// an orchestration of this `form`.
pub(super) fn may_orchestrate(
    granted: &Grant,
    caller: &str,
    form: Form,
    function: &str,
) -> Result<(), Denied> {
    // One permission covers `state.orchestrate` under all its names.
    granted.may_start_runner(caller, if form == Form::Sls { ORCHESTRATE } else { function })
}

/// Returns the action and the target of a call for the audit log. The arguments are left out,
/// because they may contain passwords.
pub(super) fn describe(action: &RunnerAction) -> (&'static str, AuditTarget) {
    match &action.work {
        RunnerWork::Keys { change, keys } => {
            let name = match change {
                KeyChange::Accept => "key.accept",
                KeyChange::Reject => "key.reject",
                KeyChange::Delete => "key.delete",
            };
            (name, audit::describe_keys(keys))
        }
        RunnerWork::AcceptNewKey(new) => {
            ("key.accept", audit::describe_keys(&[(new.minion.clone(), new.key.fingerprint())]))
        }
        RunnerWork::Control(request) => {
            let words = format!("{}, {}, {}", action.call.function, action.jid, request.jid);
            ("runner.start", AuditTarget::Name(words))
        }
        RunnerWork::SendEvent { tag, .. } => ("event.send", AuditTarget::name(tag)),
        RunnerWork::Start
        | RunnerWork::Read
        | RunnerWork::UpdateFiles
        | RunnerWork::ClearMine { .. } => {
            ("runner.start", AuditTarget::Name(format!("{}, {}", action.call.function, action.jid)))
        }
        RunnerWork::Orchestrate(start) => {
            ("orchestration.start", AuditTarget::Name(format!("{}, {}", start.name, action.jid)))
        }
        RunnerWork::Machines(request) => {
            let words = [vec![action.jid.to_string()], request.subjects()].concat();
            (request.function(), AuditTarget::Name(words.join(", ")))
        }
    }
}

/// Runs or starts a call of the operator `actor`, who has been authorized.
///
/// Fails with `Limit` if the jid is taken or too many calls are in progress, and otherwise as
/// [`run`] does.
pub(super) fn run_for(
    tx: &mut Transaction<'_>,
    actor: Actor,
    action: &RunnerAction,
) -> Result<ActionOutcome, ApplyError> {
    // If an orchestration shared its jid with a job, it would receive the requests to pause or kill
    // that job.
    let hides_job = matches!(action.work, RunnerWork::Orchestrate(_))
        && job::get(&tx.overlay, action.jid)?.is_some();
    if hides_job || is_taken(tx, action.jid)? {
        return Err(jid_taken(action.jid).into());
    }
    if action.work.needs_slot() && !shares::has_runner_slot_for_operator(tx.index, &actor.name) {
        return Err(too_many_runners(&actor.name).into());
    }

    let grant = access::current_grant(tx.index, tx.time, &actor)?;
    run(tx, action, &grant, Some(actor), None)
}

/// Runs or starts an authorized call whose jid is free. The caller is `actor`, or the rule in
/// `cause`, and has the permissions `grant`.
///
/// Fails, and changes nothing, if the event is invalid, the keys cannot be accepted, the
/// orchestration cannot be controlled, or the orchestration or the operation on machines cannot
/// start.
pub(super) fn run(
    tx: &mut Transaction<'_>,
    action: &RunnerAction,
    grant: &Grant,
    actor: Option<Actor>,
    cause: Option<Cause>,
) -> Result<ActionOutcome, ApplyError> {
    let updates_files = action.work == RunnerWork::UpdateFiles;
    let started =
        StartedRunner { jid: action.jid, call: action.call.clone(), actor, cause, updates_files };
    match &action.work {
        RunnerWork::Keys { change: KeyChange::Accept, keys } => {
            key::check_spellings(tx.index, keys.iter().map(|(minion, _)| minion))?;
        }
        RunnerWork::Keys { change: KeyChange::Reject | KeyChange::Delete, keys } => {
            key::check_not_replaced(tx.index, keys)?;
        }
        RunnerWork::SendEvent { tag, data } => {
            check_custom_tag(tag).map_err(CommandError::Event)?;
            event::check(tag, data)?;
        }
        RunnerWork::AcceptNewKey(new) => gateway::check_new_key(tx.index, new)?,
        RunnerWork::Control(request) => orchestration::control(tx, &started, grant, request)?,
        RunnerWork::Orchestrate(start) => orchestration::start(tx, &started, start)?,
        RunnerWork::Machines(request) => cloud::start(tx, &started, grant, request)?,
        RunnerWork::Start
        | RunnerWork::Read
        | RunnerWork::UpdateFiles
        | RunnerWork::ClearMine { .. } => {}
    }

    send(tx, &started, tag_of(&started, "new"), Opaque::mapping(event_fields(&started)));

    let value = match &action.work {
        RunnerWork::Keys { change, keys } => {
            // The events of the keys get the call's cause, so that a rule recognises its own work.
            let first_effect = tx.effects.len();
            let lists = change_keys(tx, *change, keys, started.user())?;
            if let Some(cause) = &started.cause {
                tx.effect_causes.push((first_effect..tx.effects.len(), cause.clone()));
            }
            if action.call.function == MANAGE_DOWN {
                let ids: BTreeSet<&str> = keys.iter().map(|(minion, _)| minion.as_str()).collect();
                Opaque::of(&ids)
            } else {
                lists.into()
            }
        }
        RunnerWork::AcceptNewKey(new) => {
            gateway::accept_new_key(tx, new, started.user())?;
            Opaque::mapping([("pub", Opaque::of(&new.key.0))])
        }
        RunnerWork::Control(_) => Value::Null.into(),
        RunnerWork::SendEvent { tag, data } => {
            send(tx, &started, tag.clone(), data.clone());
            Opaque::of(&true)
        }
        RunnerWork::ClearMine { minions, function } => {
            let scope = grant.read_scope();
            for minion in minions.iter().flatten() {
                mine::clear(tx, *minion, function.as_deref(), &scope)?;
            }
            Opaque::of(&minions.is_some())
        }
        RunnerWork::Start
        | RunnerWork::Read
        | RunnerWork::UpdateFiles
        | RunnerWork::Machines(_) => {
            let definition = Definition {
                id: AutomationId::of_runner(action.jid),
                kind: DefinitionKind::Runner(Box::new(started)),
                grant: grant.clone(),
            };
            let row = super::new_row(tx, definition);
            super::store_new_version(tx, row);
            return Ok(ActionOutcome::Started(action.jid));
        }
        RunnerWork::Orchestrate(_) => return Ok(ActionOutcome::Started(action.jid)),
    };

    let outcome = ActionOutcome::Returned { jid: started.jid, value: value.clone(), status: None };
    report(tx, &started, Ok(value), &outcome)?;
    Ok(outcome)
}

/// Ends a call in progress with `result`, and deletes its automation.
pub(super) fn finish(
    tx: &mut Transaction<'_>,
    started: &StartedRunner,
    result: Result<Opaque, Message>,
) -> Result<(), StoreError> {
    super::delete(tx, &AutomationId::of_runner(started.jid))?;

    if result.is_ok()
        && started.updates_files
        && let Some((_, caller)) = started.cause.as_ref().and_then(|cause| cause.workflow())
    {
        orchestration::use_current_revisions(tx, caller)?;
    }

    let returned = result.clone();
    let outcome = match result {
        Ok(value) => ActionOutcome::Returned { jid: started.jid, value, status: None },
        Err(message) => ActionOutcome::Failed(message),
    };
    conclude(tx, started, returned, outcome)
}

/// Ends a read in progress that has returned `value` with `status`, and deletes its automation.
pub(super) fn finish_read(
    tx: &mut Transaction<'_>,
    started: &StartedRunner,
    value: &Opaque,
    status: &ReadStatus,
) -> Result<(), StoreError> {
    super::delete(tx, &AutomationId::of_runner(started.jid))?;

    let status = Some(Box::new(status.clone()));
    let outcome = ActionOutcome::Returned { jid: started.jid, value: value.clone(), status };
    conclude(tx, started, Ok(value.clone()), outcome)
}

/// Reports the `outcome` of a call that was in progress, with `returned` as the value in its event.
/// If a rule started the call, the rule's record and counts get the outcome, too. If an
/// orchestration did, it is woken.
pub(super) fn conclude(
    tx: &mut Transaction<'_>,
    started: &StartedRunner,
    returned: Result<Opaque, Message>,
    outcome: ActionOutcome,
) -> Result<(), StoreError> {
    report(tx, started, returned, &outcome)?;
    let outcome = history::shorten(outcome);
    let Some(cause) = &started.cause else { return Ok(()) };

    if cause.workflow().is_some() {
        tx.woken.insert(cause.rule.clone());
        return Ok(());
    }

    let complete = |record: &mut ReactionRecord| {
        for action in &mut record.actions {
            if action.outcome == ActionOutcome::Started(started.jid) {
                action.outcome = outcome.clone();
            }
        }
    };
    if let Some(mut record) = automation::record(&tx.overlay, cause.event, &cause.rule)? {
        complete(&mut record);
        history::put_record(tx, &record)?;
    }

    // The rule keeps its version. No step depends on the counts, and slow runners must not void
    // the rule's steps.
    if let Some(mut row) = tx.index.automations.rows.get(&cause.rule).cloned() {
        history::count(&mut row.automation, tx.time, cause.triggering_event(), &outcome);
        if let Some(record) = row.last_run.as_deref_mut() {
            complete(record);
        }
        automation::put(&mut tx.overlay, &mut tx.index.automations, row);
    }
    Ok(())
}

/// Ends all calls in progress with an unknown result. A former master may have made any of them.
pub(super) fn end_all_as_unknown(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    fail_calls(tx, &Reason::UnknownAfterRestore, |_, _| true)
}

/// Ends the calls of the token `id` that no master has claimed yet, because the token has expired
/// or was revoked.
///
/// Fails only on a storage error.
pub(in crate::machine) fn cancel_unclaimed(
    tx: &mut Transaction<'_>,
    id: TokenId,
) -> Result<(), StoreError> {
    fail_calls(tx, &Reason::TokenEnded, |automation, started| {
        is_unclaimed(automation)
            && started.actor.as_ref().is_some_and(|actor| actor.token == Some(id))
    })
}

/// Ends the unclaimed calls that `grants`, the new permissions of some tokens, do not allow to
/// those tokens. An operation on machines is left alone, because each of its steps checks this.
///
/// Fails only on a storage error.
pub(in crate::machine) fn cancel_disallowed(
    tx: &mut Transaction<'_>,
    grants: &BTreeMap<TokenId, Grant>,
) -> Result<(), StoreError> {
    let operations: Vec<JobId> = tx.index.automations.cloud.operations.keys().copied().collect();
    fail_calls(tx, &Reason::PermissionLost, |automation, started| {
        let Some(grant) = started.actor.as_ref().and_then(|actor| grants.get(&actor.token?)) else {
            return false;
        };
        let action =
            RunnerAction { jid: started.jid, call: started.call.clone(), work: RunnerWork::Start };
        is_unclaimed(automation)
            && !operations.contains(&started.jid)
            && authorize(grant, started.user(), &action).is_err()
    })
}

/// Ends the calls of the orchestration `id` that no master has claimed yet.
pub(super) fn cancel_unclaimed_of(
    tx: &mut Transaction<'_>,
    id: &AutomationId,
) -> Result<(), StoreError> {
    fail_calls(tx, &Reason::OrchestrationEnded, |automation, started| {
        is_unclaimed(automation) && started.cause.as_ref().is_some_and(|cause| cause.rule == *id)
    })
}

/// Returns whether the automation of a call has taken no step yet.
fn is_unclaimed(automation: &Automation) -> bool {
    automation.version == automation.began.revision
}

/// Returns whether another call, in progress or finished, has the id `jid`.
pub(super) fn is_taken(tx: &Transaction<'_>, jid: JobId) -> Result<bool, StoreError> {
    Ok(tx.index.automations.rows.contains_key(&AutomationId::of_runner(jid))
        || automation::result(&tx.overlay, jid)?.is_some()
        || workflow::has_record(tx, jid)?)
}

/// Returns the refusal of a job or a call whose id is taken.
pub(super) fn jid_taken(jid: JobId) -> CommandError {
    CommandError::Automation(AutomationRefusal::JidTaken { jid })
}

/// Returns the refusal of a call for which `caller` has no slot.
pub(super) fn too_many_runners(caller: &str) -> CommandError {
    CommandError::Automation(AutomationRefusal::RunnerShareUsed {
        who: caller.to_owned(),
        max: shares::RUNNERS_MAX,
    })
}

/// Ends each call in progress that `is_selected` accepts with the error `reason`.
fn fail_calls(
    tx: &mut Transaction<'_>,
    reason: &Reason,
    is_selected: impl Fn(&Automation, &StartedRunner) -> bool,
) -> Result<(), StoreError> {
    let mut selected = Vec::new();
    for row in tx.index.automations.rows.values() {
        if let DefinitionKind::Runner(started) = &row.automation.definition.kind
            && is_selected(&row.automation, started)
        {
            selected.push(StartedRunner::clone(started));
        }
    }

    for started in &selected {
        match tx.index.automations.cloud.operations.get(&started.jid).cloned() {
            Some(open) => cloud::abandon(tx, open, reason)?,
            None => finish(tx, started, Err(reason.clone().into()))?,
        }
    }
    if selected.is_empty() { Ok(()) } else { history::store_head(tx) }
}

/// Changes minion keys on behalf of `by`, and returns the value that Salt's wheel function returns:
/// the changed keys under the name of their new list.
fn change_keys(
    tx: &mut Transaction<'_>,
    change: KeyChange,
    keys: &[(MinionId, Fingerprint)],
    by: &str,
) -> Result<Value, ApplyError> {
    let keys = keys.to_vec();
    let by = by.to_owned();
    let (command, list) = match change {
        KeyChange::Accept => (KeyCommand::Accept { keys, by }, Some("minions")),
        KeyChange::Reject => (KeyCommand::Reject { keys, by }, Some("minions_rejected")),
        KeyChange::Delete => (KeyCommand::Delete { keys, by, whole_minions: true }, None),
    };

    let mut lists = Map::new();
    if let Reply::Keys(changed) = key::apply(tx, &command)?
        && let Some(list) = list
        && !changed.is_empty()
    {
        lists.insert(list.into(), changed.iter().map(|key| key.minion.as_str()).collect());
    }
    Ok(lists.into())
}

/// Sends the `ret` event of a call with the value `returned`, and stores the call's `outcome`.
fn report(
    tx: &mut Transaction<'_>,
    started: &StartedRunner,
    returned: Result<Opaque, Message>,
    outcome: &ActionOutcome,
) -> Result<(), StoreError> {
    // The text of a coded reason is put into the data only when the event is read.
    let (returned, message) = match returned {
        Ok(value) => (value, None),
        Err(message) => match message.as_log_text() {
            Some(text) => (Opaque::of(&text), None),
            None => (Value::Null.into(), Some(message.shortened(EVENT_VALUE_BYTES_MAX))),
        },
    };

    let success = !matches!(outcome, ActionOutcome::Failed(_)) && outcome.read_failure().is_none();
    let mut fields = event_fields(started);
    fields.push(("return".into(), history::omit_if_larger(returned, EVENT_VALUE_BYTES_MAX)));
    fields.push(("success".into(), Opaque::of(&success)));
    let of_schedule = started.cause.iter().flat_map(Cause::schedule_fields);
    fields.extend(of_schedule.map(|(name, value)| (name, value.into())));
    let mut event = event_of(started, tag_of(started, "ret"), Opaque::mapping(fields));
    event.message = message.map(|message| ("/return".to_owned(), message));
    tx.effects.push(Effect::Event(Box::new(event)));
    history::put_result(tx, started.jid, outcome)
}

/// Returns the fields that both events of a call have, as in Salt. Only the origin of the events
/// names the user's provider.
fn event_fields(started: &StartedRunner) -> Vec<(String, Opaque)> {
    let arguments = Opaque::of(&started.call.public_arguments());
    vec![
        ("fun".into(), Opaque::of(&started.call.name())),
        ("jid".into(), Opaque::of(&started.jid.to_string())),
        ("user".into(), Opaque::of(&Identity::without_provider(started.user()))),
        ("fun_args".into(), history::omit_if_larger(arguments, EVENT_VALUE_BYTES_MAX)),
    ]
}

fn tag_of(started: &StartedRunner, suffix: &str) -> String {
    match started.call.client {
        Client::Runner => format!("salt/run/{}/{suffix}", started.jid),
        Client::Wheel => format!("salt/wheel/{}/{suffix}", started.jid),
    }
}

/// Sends an event on behalf of the operator or rule that made the call.
fn send(tx: &mut Transaction<'_>, started: &StartedRunner, tag: String, data: Opaque) {
    tx.effects.push(Effect::Event(Box::new(event_of(started, tag, data))));
}

/// Returns an event with the origin and the cause of the call `started`.
fn event_of(started: &StartedRunner, tag: String, data: Opaque) -> SentEvent {
    let origin = match &started.cause {
        Some(cause) => Origin::Automation(cause.rule.clone()),
        None => Origin::User(started.user().to_owned()),
    };
    SentEvent::new(tag, data, origin, started.cause.clone())
}
