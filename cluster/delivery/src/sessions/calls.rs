//! What an accepted minion may ask, and how it is answered.
//!
//! Writes go through the inbox or a proposal of their own and are answered once applied here; reads
//! are local, as old as this master's applied state, and say at which revision.

use crate::inbox::{Asker, late, settle, unreadable};
use crate::sessions::Shared;
use saltern_consensus::handle::ProposeRequest;
use saltern_store::command::{Command, MinionCommand};
use saltern_wire::cast;
use saltern_wire::job::ReturnPart;
use saltern_wire::limits::{
    FACTS_BYTES_MAX, FUNCTION_NAME_BYTES_MAX, JOB_BYTES_MAX, MINE_VALUE_BYTES_MAX,
    RETURN_BYTES_MAX, RETURN_PART_BYTES_MAX,
};
use saltern_wire::mine::MineReport;
use saltern_wire::pillar::LABELS_GRAIN;
use saltern_wire::session::{Answer, Call, CallError};
use saltern_wire::value::check_depth;
use saltern_wire::{JobId, LogIndex, Map, MinionId, Ordinal};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Most items of one call: what an entry of acceptances holds, and far more than a minion has open.
const ITEMS_MAX: usize = 4096;

/// Most parts of one return: the largest return in the largest parts, and one for the remainder.
const PARTS_MAX: usize = RETURN_BYTES_MAX / RETURN_PART_BYTES_MAX + 1;

/// An accepted minion that asks.
pub struct Caller<'a> {
    /// Its id.
    pub(crate) minion: &'a MinionId,
    /// Its number.
    pub(crate) ordinal: Ordinal,
    /// Its incarnation.
    pub(crate) incarnation: u64,
    /// Its program version.
    pub(crate) version: &'a str,
    /// When it no longer waits, by this master's monotonic clock.
    pub(crate) deadline: Duration,
    /// Steps that its targets took and that its session has not been charged for yet.
    pub(crate) unpaid_steps: &'a Arc<AtomicU64>,
}

impl Caller<'_> {
    fn asker(&self) -> Asker {
        Asker { ordinal: self.ordinal, deadline: self.deadline }
    }
}

/// What a call costs before it is carried out, in units of about half a millisecond of a session's
/// share: one, and more for bytes.
pub(crate) fn cost_of(call: &Call) -> u32 {
    let bytes: usize = match call {
        Call::Accept(jobs) => jobs.len() * 32,
        // The answer carries the job.
        Call::ClaimSlot(_) => JOB_BYTES_MAX,
        Call::Return(parts) => parts.iter().map(|part| part.body.len() + RETURN_COST_BYTES).sum(),
        Call::Facts(_) => FACTS_BYTES_MAX,
        Call::MineReport(reports) => reports.len() * 1024,
        Call::Files(call) => super::files::weight(call),
        Call::Pillar(_) => PILLAR_COST_BYTES,
        Call::Plan(_) | Call::Startup(..) => return super::states::COST,
        Call::MineGet { target, .. } => target.expression.len() * 16,
    };
    1 + u32::try_from(bytes / UNIT_BYTES).unwrap_or(u32::MAX - 1)
}

/// What a request for pillar costs, which may be a rendering: a session may make 30 a second.
const PILLAR_COST_BYTES: usize = 64 * UNIT_BYTES;

/// Bytes that a unit of [`cost_of`] covers.
const UNIT_BYTES: usize = 32 * 1024;

/// What a part of a return costs besides its body: it is a row of its own, however short. A session
/// may bring 16,000 a second.
const RETURN_COST_BYTES: usize = 4 * 1024;

/// Units that a return costs whose job is not open. They are rare, from outboxes that were away for
/// long, and any minion can make them up: a session may bring 250 a second.
const STRAY_UNITS: usize = 8;

/// The extra cost of returns whose job is not open.
pub(crate) fn cost_of_strays(shared: &Shared, parts: &[ReturnPart]) -> u32 {
    let strays = shared.replica.tables().count_closed(parts.iter().map(|part| &part.jid));
    cast::saturating::<u32>(strays * STRAY_UNITS)
}

/// Minions that a unit covers when a target is resolved.
const UNIT_MINIONS: u64 = 50;

/// What resolving a target costs here: every accepted minion is looked at.
pub(crate) fn cost_of_target(shared: &Shared) -> u32 {
    cast::saturating::<u32>(shared.replica.tables().counts().accepted / UNIT_MINIONS)
}

/// Steps of matching that a unit covers. A call that spends a full budget costs a session more than
/// two seconds of its share.
const UNIT_STEPS: u64 = 10_000;

/// Returns what the steps in `unpaid_steps` cost, and resets them. They are known only after a
/// call, so the next message pays.
pub(crate) fn take_cost_of_steps(unpaid_steps: &AtomicU64) -> u32 {
    cast::saturating::<u32>(unpaid_steps.swap(0, Ordering::Relaxed) / UNIT_STEPS)
}

/// Carries out one call; the answer goes with a revision at which it holds.
pub(crate) async fn carry_out(
    shared: &Shared,
    caller: &Caller<'_>,
    call: Call,
) -> Result<(Answer, LogIndex), CallError> {
    match call {
        Call::Accept(jobs) => {
            bounded(jobs.len(), "jobs")?;
            shared.inbox.accept(caller.asker(), jobs).await.map(|revision| (Answer::Done, revision))
        }
        Call::ClaimSlot(jid) => claim_slot(shared, caller, jid).await,
        Call::Return(parts) => {
            check_parts(&parts)?;
            let recorded = shared.inbox.record(caller.asker(), parts).await?;
            Ok((Answer::Recorded(recorded.0), recorded.1))
        }
        Call::Facts(facts) => {
            report_facts(shared, caller, facts).await.map(|revision| (Answer::Done, revision))
        }
        Call::MineReport(reports) => {
            check_reports(&reports)?;
            super::mine::check_readers(shared, caller, &reports).await?;
            shared
                .inbox
                .report(caller.asker(), reports)
                .await
                .map(|revision| (Answer::Done, revision))
        }
        Call::Files(call) => Ok((
            Answer::Files(super::files::answer(shared, caller, call).await?),
            shared.replica.revision(),
        )),
        Call::Plan(id) => super::states::plan(shared, caller, id).await,
        Call::Startup(agent, startup) => {
            super::states::startup(shared, caller, agent, startup).await
        }
        Call::Pillar(request) => {
            let pillar = shared
                .pillar
                .as_ref()
                .ok_or_else(|| CallError::Invalid("this master has no pillar".into()))?;
            Ok((
                Answer::Pillar(pillar.serve(caller.minion, caller.ordinal, request).await?),
                shared.replica.revision(),
            ))
        }
        Call::MineGet { target, function } => {
            // Taken before the read: what is read is at least that new.
            let revision = shared.replica.revision();
            super::mine::get(shared, caller, target, function)
                .await
                .map(|entries| (Answer::Mine(entries), revision))
        }
    }
}

/// Commits the minion's acceptance of a batched job, and answers whether the minion holds its slot
/// after that entry.
async fn claim_slot(
    shared: &Shared,
    caller: &Caller<'_>,
    jid: JobId,
) -> Result<(Answer, LogIndex), CallError> {
    let accepted_at = shared.inbox.accept(caller.asker(), vec![jid]).await?;

    // A minion takes a denial as final, so tables that lack the acceptance must not answer.
    let tables = shared.replica.tables();
    if tables.revision() < accepted_at {
        return Err(CallError::Unknown);
    }

    let verdict = tables.slot_verdict(&jid, caller.ordinal).map_err(|error| unreadable(&error))?;
    Ok((Answer::Slot(verdict), accepted_at))
}

fn bounded(len: usize, what: &str) -> Result<(), CallError> {
    if len <= ITEMS_MAX {
        return Ok(());
    }
    Err(CallError::Invalid(format!(
        "a call carries {len} {what}, the limit is {ITEMS_MAX}: send fewer at once"
    )))
}

fn check_parts(parts: &[ReturnPart]) -> Result<(), CallError> {
    bounded(parts.len(), "parts of returns")?;
    for part in parts {
        let ReturnPart { jid, part: number, parts: count, body, .. } = part;
        if body.len() > RETURN_PART_BYTES_MAX {
            let len = body.len();
            return Err(CallError::Invalid(format!(
                "part {number} of the return for {jid} has {len} bytes, \
                 the limit is {RETURN_PART_BYTES_MAX}"
            )));
        }

        if number >= count || usize::from(*count) > PARTS_MAX {
            return Err(CallError::Invalid(format!(
                "part {number} of {count} of the return for {jid} cannot be; \
                 there are at most {PARTS_MAX}, from 0"
            )));
        }
    }

    Ok(())
}

fn check_reports(reports: &[MineReport]) -> Result<(), CallError> {
    bounded(reports.len(), "mine values")?;
    for MineReport { function, value, .. } in reports {
        if function.is_empty() || function.len() > FUNCTION_NAME_BYTES_MAX {
            let shown: String = function.chars().take(80).collect();
            return Err(CallError::Invalid(format!(
                "{shown:?} is no mine function: use 1 to {FUNCTION_NAME_BYTES_MAX} bytes"
            )));
        }

        check_depth(value).map_err(|error| {
            CallError::Invalid(format!("the mine value of {function}: {error}"))
        })?;
        let len = value.as_ref().map_or(0, |value| value.to_string().len());
        if len > MINE_VALUE_BYTES_MAX {
            return Err(CallError::Invalid(format!(
                "the mine value of {function} has {len} bytes, the limit is {MINE_VALUE_BYTES_MAX}"
            )));
        }
    }

    Ok(())
}

fn check_facts(facts: &Map) -> Result<(), CallError> {
    check_depth(facts.values())
        .map_err(|error| CallError::Invalid(format!("the grains: {error}")))?;
    let len = serde_json::to_vec(facts).map_or(usize::MAX, |bytes| bytes.len());
    if len > FACTS_BYTES_MAX {
        return Err(CallError::Invalid(format!(
            "the grains have {len} bytes, the limit is {FACTS_BYTES_MAX}"
        )));
    }
    Ok(())
}

/// Replicates a minion's grains if they, its version or its incarnation differ from what the truth
/// holds.
pub(crate) async fn report_facts(
    shared: &Shared,
    caller: &Caller<'_>,
    mut facts: Map,
) -> Result<LogIndex, CallError> {
    check_facts(&facts)?;
    facts.shift_remove(LABELS_GRAIN);
    let revision = shared.replica.revision();

    let held = shared.replica.tables().facts(caller.minion).map_err(|error| unreadable(&error))?;
    let same = held.is_some_and(|mut held| {
        held.facts.shift_remove(LABELS_GRAIN);
        held.incarnation == caller.incarnation
            && held.version == caller.version
            && held.facts == facts
    });

    if same {
        return Ok(revision);
    }

    let left = || caller.deadline.saturating_sub(shared.io.clock.monotonic());
    let Ok(turn) = tokio::time::timeout(left(), shared.facts.acquire()).await else {
        return Err(late(&shared.rejections));
    };

    let _turn = turn.map_err(|_| CallError::Unknown)?;
    let command = Command::Minion(MinionCommand::Facts {
        minion: caller.minion.clone(),
        incarnation: caller.incarnation,
        version: caller.version.to_owned(),
        facts,
    });

    settle(shared.replica.propose(ProposeRequest::bulk(command).within(left())).await)
        .map(|(_, revision)| revision)
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;
    use saltern_wire::limits::VALUE_DEPTH_MAX;
    use saltern_wire::mine::MineStamp;

    #[test]
    fn what_nests_too_deep_for_its_readers_is_refused_where_it_comes_in() {
        let deep =
            (0..=VALUE_DEPTH_MAX).fold(saltern_wire::Value::Null, |inner, _| vec![inner].into());
        let stamp = MineStamp { incarnation: 1, counter: 1 };
        let report = MineReport { function: "f".into(), value: Some(deep.clone()), stamp };
        let Err(CallError::Invalid(cause)) = check_reports(&[report]) else {
            panic!("it was taken")
        };

        assert!(cause.contains("the mine value of f: a value nests deeper than 64"), "{cause}");
        let Err(CallError::Invalid(cause)) = check_facts(&Map::from_iter([("a".to_owned(), deep)]))
        else {
            panic!("taken")
        };
        assert!(cause.contains("the grains: a value nests deeper than 64"), "{cause}");
    }

    #[test]
    fn many_short_returns_cost_as_much_as_the_rows_that_they_become() {
        let jid = JobId::mint(LogicalTime::from_unix_micros(1_795_392_390_000_000), 1);
        let part =
            |len: usize| ReturnPart { jid, part: 0, parts: 1, digest: [0; 32], body: vec![0; len] };
        let cost = |count: usize, len: usize| {
            cost_of(&Call::Return((0..count).map(|_| part(len)).collect()))
        };
        assert_eq!(cost(1, 100), 1, "one return is cheap");
        assert_eq!(cost(512, 100), 66, "some thirty such calls a second");
        assert_eq!(cost(4, 256 * 1024), 33, "long ones cost their bytes");
    }
}
