//! Handles the calls that an accepted minion makes, and prices them for rate limiting.
//!
//! A write goes through the inbox or is proposed directly, and is answered once this master has
//! applied it. A read uses this master's tables, which may lag. Each response names the log index
//! that it reflects.

use crate::inbox::{InboxCaller, deadline_expired, to_call_result, unreadable_table_error};
use crate::sessions::{SessionsState, quota};
use saltern_consensus::handle::ProposeRequest;
use saltern_store::command::{Command, MinionCommand};
use saltern_wire::cast;
use saltern_wire::job::ReturnPart;
use saltern_wire::limits::{
    FACTS_BYTES_MAX, FUNCTION_NAME_BYTES_MAX, JOB_BYTES_MAX, MINE_VALUE_BYTES_MAX,
    RETURN_BYTES_MAX, RETURN_PART_BYTES_MAX, SESSION_MESSAGE_BYTES_MAX,
};
use saltern_wire::mine::MineReport;
use saltern_wire::opaque::Opaque;
use saltern_wire::pillar::{LABELS_GRAIN, PillarPart};
use saltern_wire::session::{Call, CallError, CallResponse};
use saltern_wire::template_answers::TemplateAnswers;
use saltern_wire::value::check_depth;
use saltern_wire::{JobId, LogIndex, Map, MinionId, Ordinal};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The maximum number of items in one call. It equals the number of acceptances that fit into a log
/// entry, and is far more than the open jobs of any minion.
const ITEMS_MAX: usize = 4096;

/// The maximum number of parts of one return: the largest return divided by the largest part, plus
/// one for the remainder.
const PARTS_MAX: usize = RETURN_BYTES_MAX / RETURN_PART_BYTES_MAX + 1;

/// The approximate size of one acceptance of a job, in bytes.
const ACCEPTANCE_BYTES: usize = 32;

/// The accepted minion that makes a call, and the call's deadline.
pub struct Caller<'a> {
    /// The minion's id.
    pub(crate) minion: &'a MinionId,
    /// The number that identifies the minion in the tables.
    pub(crate) ordinal: Ordinal,
    /// The minion's incarnation, which changes when its data directory is recreated.
    pub(crate) incarnation: u64,
    /// The version of the minion's agent.
    pub(crate) version: &'a str,
    /// The time at which the minion stops waiting, on this master's monotonic clock.
    pub(crate) deadline: Duration,
    /// The steps of target matching that the minion has caused, and that are not yet charged to its
    /// session's rate limit.
    pub(crate) unpaid_steps: &'a Arc<AtomicU64>,
}

impl Caller<'_> {
    pub(super) fn inbox_caller(&self) -> InboxCaller {
        InboxCaller { ordinal: self.ordinal, deadline: self.deadline }
    }
}

/// Returns the up-front cost of `call` for the session's rate limit. One unit is about half a
/// millisecond of the session's allowance. A call costs one unit, plus more in proportion to its
/// size.
pub(crate) fn cost_of(call: &Call) -> u32 {
    let bytes: usize = match call {
        Call::Accept(jobs) => jobs.len() * ACCEPTANCE_BYTES,
        // The response contains the job.
        Call::ClaimSlot(_) => JOB_BYTES_MAX,
        Call::Return(parts) => parts.iter().map(charged_bytes).sum(),
        Call::Facts(_) => FACTS_BYTES_MAX,
        Call::MineReport(reports) => reports.len() * 1024,
        Call::Events(events) => events.iter().map(|sent| sent.event.bytes()).sum(),
        Call::CheckEventTag(tag) => tag.len(),
        Call::ScheduledRun { .. } => saltern_wire::run_report::REPORT_BYTES_MAX,
        Call::Statistics(report) => {
            let values: usize = report.rows.iter().map(|row| row.values.len()).sum();
            values * size_of::<f64>()
                + report.schemas.len() * saltern_wire::limits::SCHEMA_BYTES_MAX
        }
        Call::LastGood(_) => return super::last_good::COST,
        Call::Packages(call) => return super::packages::cost_of(call),
        Call::Files(call) => super::files::weight(call),
        Call::Pillar(_) => PILLAR_COST_BYTES,
        Call::Peer(_) | Call::RevokeKey { .. } => JOB_BYTES_MAX,
        Call::Freeze { .. } => return super::states::FREEZE_COST,
        Call::Plan(_) | Call::Patch(_) | Call::Startup(..) | Call::TemplateAnswers(_) => {
            return super::states::COST;
        }
        Call::MineGet { target, .. } => target.expression.len() * 16,
    };
    1 + u32::try_from(bytes / UNIT_BYTES).unwrap_or(u32::MAX - 1)
}

/// Returns the size in bytes that is charged for one part of a return.
fn charged_bytes(part: &ReturnPart) -> usize {
    let saved_by_packing = part.expanded_bytes().saturating_sub(part.body.len());
    RETURN_COST_BYTES + part.body.len() + saved_by_packing * PACKED_COST_FACTOR
}

/// The price of each byte that packing has saved, relative to a byte that was sent. Every master
/// may have to expand those bytes, and neither the network nor the log slows their sender down.
/// This allows a session about 30 ordinary highstates a second, or the largest one every 2 s.
const PACKED_COST_FACTOR: usize = 32;

/// Returns the up-front cost of `call` together with the part that depends on the tables.
pub(crate) fn total_cost(shared: &SessionsState, call: &Call) -> u32 {
    let extra = if let Call::Return(parts) = call {
        cost_of_strays(shared, parts)
    } else if matches!(call, Call::MineGet { .. } | Call::Peer(_)) {
        cost_of_target(shared)
    } else {
        0
    };
    cost_of(call).saturating_add(extra)
}

/// The size in bytes that is charged for a pillar request, which may require rendering. It limits a
/// session to 30 such requests a second.
const PILLAR_COST_BYTES: usize = 64 * UNIT_BYTES;

/// The number of bytes that cost one rate-limit unit in [`cost_of`].
const UNIT_BYTES: usize = 32 * 1024;

/// The bytes that are charged for each part of a return in addition to its body, because even a
/// short part becomes a table row. It limits a session to 16,000 parts a second.
const RETURN_COST_BYTES: usize = 4 * 1024;

/// The rate-limit units that are charged for a return whose job is not open. Real ones are rare and
/// come from minions that were long offline, but any minion can fabricate them. This limits a
/// session to 250 a second.
const STRAY_UNITS: usize = 8;

/// Returns the extra rate-limit units that a session is charged for those `parts` of returns whose
/// job is not open.
pub(crate) fn cost_of_strays(shared: &SessionsState, parts: &[ReturnPart]) -> u32 {
    let strays = shared.replica.tables().count_closed(parts.iter().map(|part| &part.jid));
    cast::saturating::<u32>(strays * STRAY_UNITS)
}

/// The number of minions that can be checked against a target for one rate-limit unit.
const UNIT_MINIONS: u64 = 50;

/// Returns the rate-limit units for resolving one target, which examines every accepted minion.
pub(crate) fn cost_of_target(shared: &SessionsState) -> u32 {
    cast::saturating::<u32>(shared.replica.tables().counts().accepted / UNIT_MINIONS)
}

/// The number of target-matching steps that cost one rate-limit unit. A call that uses its whole
/// matching budget costs more than two seconds of the session's allowance.
const UNIT_STEPS: u64 = 10_000;

/// The steps that are charged for a target by pillar in addition to its matching. It costs as much
/// as a pillar request, which limits how fast a minion can guess values.
pub(super) const PILLAR_TARGET_STEPS: u64 = (PILLAR_COST_BYTES / UNIT_BYTES) as u64 * UNIT_STEPS;

/// Returns the rate-limit units for the target-matching steps in `unpaid_steps`, and resets the
/// counter. The steps are known only after a call, so they are charged to the next message.
pub(crate) fn take_cost_of_steps(unpaid_steps: &AtomicU64) -> u32 {
    cast::saturating::<u32>(unpaid_steps.swap(0, Ordering::Relaxed) / UNIT_STEPS)
}

/// Executes one call of an accepted minion. Returns the response and a log index that it reflects.
///
/// Fails with `Invalid` if the call exceeds a limit or is malformed, and with another `CallError`
/// if the cluster cannot serve it now.
pub(crate) async fn execute_call(
    shared: &SessionsState,
    caller: &Caller<'_>,
    call: Call,
) -> Result<(CallResponse, LogIndex), CallError> {
    match call {
        // The minion confirms that it has received these jobs.
        Call::Accept(jobs) => {
            check_item_count(jobs.len(), "jobs")?;
            let bytes = jobs.len() * ACCEPTANCE_BYTES;
            let _reservation = quota::admit_essential(shared, caller.ordinal, bytes)?;
            shared
                .inbox
                .accept(caller.inbox_caller(), jobs)
                .await
                .map(|revision| (CallResponse::Done, revision))
        }

        // The minion asks whether it may start a job for which it has to wait its turn.
        Call::ClaimSlot(jid) => claim_slot(shared, caller, jid).await,
        Call::Return(parts) => {
            check_parts(&parts)?;
            let (recorded, revision) = quota::record_returns(shared, caller, parts).await?;
            Ok((CallResponse::Recorded(recorded), revision))
        }

        // The minion reports its grains.
        Call::Facts(facts) => {
            let bytes = serde_json::to_vec(&facts).map_or(FACTS_BYTES_MAX, |json| json.len());
            let _reservation = quota::admit_essential(shared, caller.ordinal, bytes)?;
            report_facts(shared, caller, facts).await.map(|revision| (CallResponse::Done, revision))
        }
        Call::TemplateAnswers(answers) => {
            let bytes = saltern_wire::encode(&*answers).len();
            let _reservation = quota::admit_essential(shared, caller.ordinal, bytes)?;
            Ok((CallResponse::Done, report_answers(shared, caller, answers).await?))
        }
        Call::LastGood(report) => super::last_good::report(shared, caller, *report).await,
        Call::Packages(call) => Box::pin(super::packages::report(shared, caller, *call)).await,
        Call::MineReport(reports) => {
            check_reports(&reports)?;
            let _reservation = quota::admit_mine(shared, caller.ordinal, &reports)?;
            super::mine::check_readers(shared, caller, &reports).await?;
            shared
                .inbox
                .report(caller.inbox_caller(), reports)
                .await
                .map(|revision| (CallResponse::Done, revision))
        }
        Call::Events(events) => super::events::publish(shared, caller, events).await,
        Call::CheckEventTag(tag) => super::events::check_tag(shared, caller, &tag),
        Call::ScheduledRun { number, report } => {
            super::scheduled_runs::report(shared, caller, number, *report).await
        }
        Call::Statistics(report) => super::statistics::receive(shared, caller, *report).await,
        Call::Files(call) => Ok((
            CallResponse::Files(super::files::answer(shared, caller, call).await?),
            shared.replica.revision(),
        )),
        Call::Peer(request) => {
            let response = super::peers::serve(shared, caller, *request).await?;
            Ok((CallResponse::Peer(response), shared.replica.revision()))
        }
        Call::RevokeKey { id, is_check } => {
            super::revoke::revoke_key(shared, caller, id, is_check).await?;
            Ok((CallResponse::Done, shared.replica.revision()))
        }
        Call::Freeze { at_start } => Ok(super::states::freezes(shared, caller, at_start).await),
        // The minion fetches a plan, the stored result of a dry run.
        Call::Plan(id) => super::states::plan(shared, caller, id).await,
        Call::Patch(jid) => super::states::patch(shared, caller, jid).await,
        // The minion has started, and asks for its `startup_states` to be run.
        Call::Startup(agent, startup) => {
            super::states::startup(shared, caller, agent, startup).await
        }
        Call::Pillar(request) => {
            let pillar = shared.pillar.as_ref().ok_or_else(|| {
                CallError::Invalid(
                    "this master cannot serve pillar data because its pillar service is not \
                     running; this is a bug, please report it and restart this master"
                        .into(),
                )
            })?;
            let mut part = pillar.serve(caller.minion, caller.ordinal, request).await?;
            part.is_unrestricted =
                part != PillarPart::PENDING && super::states::is_unrestricted(shared, caller);
            Ok((CallResponse::Pillar(part), shared.replica.revision()))
        }
        Call::MineGet { target, function } => {
            // Take the index before the read, so that the data is at least that recent.
            let revision = shared.replica.revision();
            super::mine::get(shared, caller, target, function)
                .await
                .map(|entries| (CallResponse::Mine(entries), revision))
        }
    }
}

/// Commits the minion's acceptance of a batched job. Returns whether, after that log entry, the
/// minion is among those that may run the job now.
async fn claim_slot(
    shared: &SessionsState,
    caller: &Caller<'_>,
    jid: JobId,
) -> Result<(CallResponse, LogIndex), CallError> {
    // A claim from the queue would be a log entry without effect.
    if shared.replica.tables().is_queued(&jid, caller.ordinal) {
        return Err(no_slot_error(jid));
    }
    let _reservation = quota::admit_essential(shared, caller.ordinal, ACCEPTANCE_BYTES)?;
    let accepted_at = shared.inbox.accept(caller.inbox_caller(), vec![jid]).await?;

    // A minion treats a denial as final, so do not respond from tables that lack the acceptance.
    let tables = shared.replica.tables();
    if tables.revision() < accepted_at {
        return Err(CallError::Unknown);
    }

    let verdict = tables
        .slot_verdict(&jid, caller.ordinal)
        .map_err(|error| unreadable_table_error(&error))?
        .ok_or_else(|| no_slot_error(jid))?;
    Ok((CallResponse::Slot(verdict), accepted_at))
}

/// Returns the error for a claim that has no verdict yet, as after the freeze of an environment has
/// withdrawn the offer. A denial would be final, but after `Invalid` a minion repeats its claim
/// without delaying its other calls.
fn no_slot_error(jid: JobId) -> CallError {
    CallError::Invalid(format!(
        "the minion has no slot in job {jid} now; see `saltern job why {jid}`"
    ))
}

/// Fails with `Invalid` if a call has more than [`ITEMS_MAX`] items. `what` names the items in the
/// error message.
fn check_item_count(len: usize, what: &str) -> Result<(), CallError> {
    if len <= ITEMS_MAX {
        return Ok(());
    }
    Err(CallError::Invalid(format!(
        "the minion's request has {len} {what}, which exceeds the limit of {ITEMS_MAX}; send \
         fewer in one request"
    )))
}

/// Validates the number, the sizes and the numbering of the return parts in a call.
fn check_parts(parts: &[ReturnPart]) -> Result<(), CallError> {
    check_item_count(parts.len(), "parts of job returns")?;
    for part in parts {
        let ReturnPart { jid, part: number, parts: count, body, .. } = part;
        if body.len() > RETURN_PART_BYTES_MAX {
            let len = body.len();
            return Err(CallError::Invalid(format!(
                "part {number} of the return of job {jid} has {len} bytes, which exceeds the \
                 limit of {RETURN_PART_BYTES_MAX}; this is a bug in the minion, please report it"
            )));
        }

        if number >= count || usize::from(*count) > PARTS_MAX {
            return Err(CallError::Invalid(format!(
                "invalid part number {number} of {count} in the return of job {jid}: a return has \
                 at most {PARTS_MAX} parts, numbered from 0; this is a bug in the minion, please \
                 report it"
            )));
        }
    }

    // The size of a message does not limit what its packed parts expand to.
    let weight: usize = parts.iter().map(ReturnPart::weight).sum();
    if weight > SESSION_MESSAGE_BYTES_MAX {
        return Err(CallError::Invalid(format!(
            "the job returns in one request count as {weight} bytes, which exceeds the limit of \
             {SESSION_MESSAGE_BYTES_MAX}; this is a bug in the minion, please report it"
        )));
    }

    Ok(())
}

/// Validates the number of mine reports in a call, and each one's function name, nesting and size.
fn check_reports(reports: &[MineReport]) -> Result<(), CallError> {
    check_item_count(reports.len(), "mine values")?;
    for MineReport { function, value, .. } in reports {
        if function.is_empty() || function.len() > FUNCTION_NAME_BYTES_MAX {
            let shown: String = function.chars().take(80).collect();
            return Err(CallError::Invalid(format!(
                "invalid mine function name {shown:?}; use a name of 1 to \
                 {FUNCTION_NAME_BYTES_MAX} bytes"
            )));
        }

        check_depth(value).map_err(|error| {
            CallError::Invalid(format!(
                "invalid mine value of {function}: {error}; make the function return less deeply \
                 nested data"
            ))
        })?;
        let len = value.as_ref().map_or(0, |value| value.to_string().len());
        if len > MINE_VALUE_BYTES_MAX {
            return Err(CallError::Invalid(format!(
                "the mine value of {function} has {len} bytes, which exceeds the limit of \
                 {MINE_VALUE_BYTES_MAX}; make the function return less data"
            )));
        }
    }

    Ok(())
}

/// Validates the nesting depth and the total size of a minion's grains.
fn check_facts(facts: &Map) -> Result<(), CallError> {
    check_depth(facts.values()).map_err(|error| {
        CallError::Invalid(format!(
            "invalid grains: {error}; make the minion's custom grains less deeply nested"
        ))
    })?;
    let len = serde_json::to_vec(facts).map_or(usize::MAX, |bytes| bytes.len());
    if len > FACTS_BYTES_MAX {
        return Err(CallError::Invalid(format!(
            "the minion's grains have {len} bytes, which exceeds the limit of {FACTS_BYTES_MAX}; \
             remove large custom grains"
        )));
    }
    Ok(())
}

/// Writes a minion's grains (`facts`) to the log, unless the tables already hold the same grains,
/// version and incarnation. The incarnation is the id of the minion's data directory. Returns a log
/// index at which the grains are stored.
///
/// Fails with `Invalid` if the grains are too large or nested too deeply, and with another
/// `CallError` if they cannot be written before the caller's deadline.
pub(crate) async fn report_facts(
    shared: &SessionsState,
    caller: &Caller<'_>,
    mut facts: Map,
) -> Result<LogIndex, CallError> {
    check_facts(&facts)?;

    // Labels are assigned by the cluster, so ignore them in a minion's own grains.
    facts.shift_remove(LABELS_GRAIN);
    let revision = shared.replica.revision();

    let stored = shared
        .replica
        .tables()
        .facts(caller.minion)
        .map_err(|error| unreadable_table_error(&error))?;
    let is_unchanged = stored.is_some_and(|mut stored| {
        stored.facts.shift_remove(LABELS_GRAIN);
        stored.incarnation == caller.incarnation
            && stored.version == caller.version
            && stored.facts == facts
    });

    if is_unchanged {
        return Ok(revision);
    }

    let command = Command::Minion(MinionCommand::Facts {
        minion: caller.minion.clone(),
        incarnation: caller.incarnation,
        version: caller.version.to_owned(),
        facts: facts.into(),
    });
    propose_report(shared, caller, command).await
}

/// Writes the `answers` that a host gave to its templates to the log, unless the tables already
/// hold the same ones. Returns a log index at which they are stored.
///
/// Fails with `Invalid` if the answers exceed a limit, and with another `CallError` if they cannot
/// be written before the caller's deadline.
async fn report_answers(
    shared: &SessionsState,
    caller: &Caller<'_>,
    answers: Box<TemplateAnswers>,
) -> Result<LogIndex, CallError> {
    answers.check().map_err(|error| CallError::Invalid(error.to_string()))?;

    let revision = shared.replica.revision();
    let stored = shared.replica.tables().template_answers(caller.minion);
    if stored.map_err(|error| unreadable_table_error(&error))?.as_ref() == Some(&*answers) {
        return Ok(revision);
    }

    let answers = Opaque::new(&*answers);
    let command = MinionCommand::TemplateAnswers { minion: caller.ordinal, answers };
    propose_report(shared, caller, Command::Minion(command)).await
}

/// Commits `command`, which carries a report of the caller, and returns its log index.
pub(super) async fn propose_report(
    shared: &SessionsState,
    caller: &Caller<'_>,
    command: Command,
) -> Result<LogIndex, CallError> {
    // Wait for a permit, which limits how many of these large entries are in flight.
    let time_left = || caller.deadline.saturating_sub(shared.io.clock.monotonic());
    let Ok(permit) = tokio::time::timeout(time_left(), shared.facts.acquire()).await else {
        return Err(deadline_expired(&shared.rejections));
    };

    let _permit = permit.map_err(|_| CallError::Unknown)?;
    to_call_result(shared.replica.propose(ProposeRequest::bulk(command).within(time_left())).await)
        .map(|(_, revision)| revision)
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;
    use saltern_wire::limits::VALUE_DEPTH_MAX;
    use saltern_wire::mine::MineStamp;

    #[test]
    fn too_deeply_nested_mine_values_and_grains_are_rejected() {
        let deep =
            (0..=VALUE_DEPTH_MAX).fold(saltern_wire::Value::Null, |inner, _| vec![inner].into());
        let stamp = MineStamp { incarnation: 1, counter: 1 };
        let report = MineReport { function: "f".into(), value: Some(deep.clone()), stamp };
        let Err(CallError::Invalid(reason)) = check_reports(&[report]) else {
            panic!("the deeply nested mine value was accepted")
        };

        assert!(
            reason.contains("invalid mine value of f: a value exceeds the limit of 64 levels"),
            "{reason}"
        );
        let Err(CallError::Invalid(reason)) =
            check_facts(&Map::from_iter([("a".to_owned(), deep)]))
        else {
            panic!("the deeply nested grains were accepted")
        };
        assert!(
            reason.contains("invalid grains: a value exceeds the limit of 64 levels"),
            "{reason}"
        );
    }

    #[test]
    fn packed_returns_are_charged_and_limited_by_their_expanded_size() {
        let jid = JobId::mint(LogicalTime::ZERO, 1);
        let header_of_four_mib = [1, 12, 0, 0x40, 0, 0];
        let part = ReturnPart::split_body(jid, &header_of_four_mib).remove(0);

        assert_eq!(check_parts(&vec![part.clone(); 4]), Ok(()));
        let refusal = format!("{:?}", check_parts(&vec![part.clone(); 5]));
        assert!(refusal.contains("the job returns in one request count as"), "{refusal}");
        assert_eq!(cost_of(&Call::Return(vec![part])), 4097);
    }

    #[test]
    fn many_short_returns_cost_as_much_as_the_rows_that_they_become() {
        let jid = JobId::mint(LogicalTime::from_unix_micros(1_795_392_390_000_000), 1);
        let part = |len: usize| ReturnPart {
            jid,
            part: 0,
            parts: 1,
            digest: [0; 32],
            body: vec![0; len],
            is_alone: true,
        };
        let cost = |count: usize, len: usize| {
            cost_of(&Call::Return((0..count).map(|_| part(len)).collect()))
        };
        assert_eq!(cost(1, 100), 1, "one return is cheap");
        assert_eq!(cost(512, 100), 66, "some thirty such calls a second");
        assert_eq!(cost(4, 256 * 1024), 33, "long ones cost their bytes");
    }
}
