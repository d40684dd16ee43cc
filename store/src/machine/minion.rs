//! Stores the grains, version and incarnation that minions report.
//!
//! A minion draws a new incarnation number when its data directory is created, so a changed
//! incarnation means that it was reinstalled. Its journal of jobs is then gone. No master can tell
//! whether it ran the jobs that it had accepted, and it must not be offered any job that was opened
//! earlier.
//!
//! The minion is therefore marked as unreachable in all jobs that wait for it. If the old
//! incarnation returns after all, because there were really two machines, its result still counts.

use super::{ApplyError, Transaction, job};
use crate::command::{Effect, MinionCommand, Reply};
use crate::grains::OpaqueGrains;
use crate::table::facts::{self, FactsRow};
use crate::table::last_good::{self, LastGoodRow};
use crate::table::template_answers;
use saltern_model::key::KeyState;
use saltern_model::refusal::{KeyRefusal, MinionRefusal};
use saltern_wire::last_good::LastGood;
use saltern_wire::limits::{FACTS_BYTES_MAX, TEMPLATE_ANSWERS_BYTES_MAX};
use saltern_wire::opaque::Opaque;
use saltern_wire::template_answers::TemplateAnswers;
use saltern_wire::{MinionId, Ordinal};

/// The stored incarnation of a host that has switched to its other minion, until that one reports.
const EXPECTED_INCARNATION: u64 = u64::MAX;

/// Lets the next incarnation of the minion `ordinal` count as enrolled from now, so that it gets
/// the jobs that are opened before it connects. Fails if the minion's row cannot be read.
pub(super) fn expect_new_incarnation(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
) -> Result<(), crate::error::StoreError> {
    if let Some(row) = facts::get(&tx.overlay, ordinal)? {
        let row = FactsRow { incarnation: EXPECTED_INCARNATION, enrolled: tx.time, ..row };
        facts::put(&mut tx.overlay, ordinal, &row);
    }
    Ok(())
}

/// Applies a command that carries a minion's grains, its answers to templates, its last good
/// revisions, its packages, one of its scheduled runs, or the events of several minions.
///
/// Fails if the minion's data cannot be stored, or if no job can be opened for the run.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &MinionCommand,
) -> Result<Reply, ApplyError> {
    match command {
        MinionCommand::Facts { minion, incarnation, version, facts } => {
            store_facts(tx, minion, incarnation, version, facts)
        }
        MinionCommand::Events { calls } => super::minion_events::apply(tx, calls),
        MinionCommand::ScheduledRun { minion, number, run, job, age_ms } => {
            super::scheduled_runs::apply(tx, *minion, *number, *run, job, *age_ms)
        }
        MinionCommand::TemplateAnswers { minion, answers } => store_answers(tx, *minion, answers),
        MinionCommand::Packages { minion, replaces, report } => {
            super::packages::apply(tx, *minion, *replaces, report)
        }
        MinionCommand::LastGood { minion, record, replaces } => {
            store_last_good(tx, *minion, record, *replaces)
        }
    }
}

/// Stores the last good revisions of the minion `ordinal`, if the stored ones still have the
/// version `replaces`. The next tick drops the revisions that no host is on any more.
///
/// Fails if the minion has no accepted key or the record is invalid.
fn store_last_good(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    record: &LastGood,
    replaces: u64,
) -> Result<Reply, ApplyError> {
    if !tx.index.accepted.contains(ordinal.0) {
        return Err(MinionRefusal::NoLongerAccepted { ordinal }.into());
    }
    if record.check().is_err() {
        return Err(MinionRefusal::InvalidLastGood { ordinal }.into());
    }

    if last_good::get(&tx.overlay, ordinal)?.version == replaces {
        let row = LastGoodRow { version: tx.log_index, record: record.clone() };
        last_good::put(&mut tx.overlay, &mut tx.index.hosts_by_revision, ordinal, &row);
    }
    Ok(Reply::Done)
}

/// Stores the answers that the minion `ordinal` gave to its templates. No event announces them.
///
/// Fails if the minion has no accepted key or the answers exceed a limit.
fn store_answers(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    answers: &Opaque<TemplateAnswers>,
) -> Result<Reply, ApplyError> {
    if !tx.index.accepted.contains(ordinal.0) {
        return Err(MinionRefusal::NoLongerAccepted { ordinal }.into());
    }
    if answers.size() > TEMPLATE_ANSWERS_BYTES_MAX {
        return Err(MinionRefusal::AnswersTooLarge { ordinal }.into());
    }

    template_answers::put(&mut tx.overlay, ordinal, answers);
    Ok(Reply::Done)
}

/// Stores a minion's reported grains, version and incarnation, a number that changes when the
/// minion is reinstalled. If the incarnation has changed, open jobs stop waiting for the minion.
///
/// Fails if the minion has no accepted key or its grains are too large.
fn store_facts(
    tx: &mut Transaction<'_>,
    minion: &MinionId,
    incarnation: &u64,
    version: &str,
    facts: &OpaqueGrains,
) -> Result<Reply, ApplyError> {
    // An accepted key has the minion's number (its ordinal) and the time of its acceptance.
    let key_record =
        tx.index.keys.get(minion).filter(|key_record| key_record.state == KeyState::Accepted);
    let Some((ordinal, accepted_at)) =
        key_record.and_then(|key_record| Some((key_record.ordinal?, key_record.decided?)))
    else {
        return Err(KeyRefusal::NotAccepted { minion: minion.clone() }.into());
    };

    // Determine since when this incarnation has been enrolled. The first one counts from the key's
    // acceptance.
    let mut previous = facts::get(&tx.overlay, ordinal)?;
    if let Some(row) = previous.as_mut().filter(|row| row.incarnation == EXPECTED_INCARNATION) {
        row.incarnation = *incarnation;
    }
    let enrolled = match &previous {
        Some(previous) if previous.incarnation == *incarnation => previous.enrolled,
        Some(_) => tx.time,
        None => accepted_at,
    };

    // A master that only announces an incarnation sends no grains. Keep any grains that the same
    // incarnation has already reported through another master.
    let row_to_keep = previous
        .as_ref()
        .filter(|previous| previous.incarnation == *incarnation && facts.is_empty());
    let facts = row_to_keep.map_or_else(|| facts.clone(), |previous| previous.facts.clone());
    let mut row = FactsRow {
        incarnation: *incarnation,
        enrolled,
        reported: tx.time,
        version: version.to_owned(),
        facts,
        history: None,
    };

    // The limit is meant for JSON, which can be a little shorter, so allow some bytes above it.
    let len = row.facts.size() + version.len();
    if len > FACTS_BYTES_MAX + 1024 {
        return Err(MinionRefusal::GrainsTooLarge { minion: minion.clone(), bytes: len }.into());
    }

    // Record how the grains changed, unless they are the first of this incarnation.
    if let Some(previous) = previous
        .as_ref()
        .filter(|previous| previous.incarnation == *incarnation && !previous.facts.is_empty())
    {
        row.history.insert(previous.history()).record(tx.time, &previous.facts, &row.facts);
    }

    let no_grains = OpaqueGrains::default();
    let old_grains = previous.as_ref().map_or(&no_grains, |previous| &previous.facts);
    super::grain_changes::record(tx, ordinal, old_grains, &row.facts)?;

    facts::put(&mut tx.overlay, ordinal, &row);
    tx.effects.push(Effect::Facts { minion: minion.clone() });

    // A reinstalled minion has lost its local record of jobs and cannot return from earlier ones.
    if previous.is_some_and(|previous| previous.incarnation != *incarnation) {
        job::mark_unreachable(tx, ordinal)?;
        template_answers::delete(&mut tx.overlay, ordinal)?;
        last_good::delete(&mut tx.overlay, &mut tx.index.hosts_by_revision, ordinal)?;
        super::packages::handle_reinstallation(tx, ordinal)?;
    }

    Ok(Reply::Done)
}
