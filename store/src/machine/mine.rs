//! Salt's mine data. For each minion and function, the value with the highest stamp wins.
//!
//! The minion assigns the stamps, so an older value never replaces a newer one, whichever master
//! forwards it. A deleted value leaves a tombstone that keeps its stamp. If a value is unchanged,
//! only its stamp is raised.

use super::{ApplyError, Transaction, quota};
use crate::command::{CommandError, Effect, MineAffirmation, MineCommand, Reply};
use crate::error::StoreError;
use crate::table::account::Lifetime;
use crate::table::mine;
use saltern_model::access::ReadScope;
use saltern_model::refusal::MinionRefusal;
use saltern_wire::limits::{FUNCTION_NAME_BYTES_MAX, MINE_VALUE_BYTES_MAX};
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::opaque::Opaque;
use saltern_wire::{MinionId, Ordinal};
use std::collections::BTreeSet;

/// The maximum number of mine functions per minion, including the markers left by deleted values.
/// Real mines have only a handful.
const FUNCTIONS_MAX: usize = 256;

/// Applies a command that stores Salt mine values, or raises the stamps (versions assigned by the
/// minion) of unchanged values.
///
/// Fails if a report comes from a minion that is not accepted, has an invalid function name, or
/// exceeds a limit.
pub(super) fn apply(tx: &mut Transaction<'_>, command: &MineCommand) -> Result<Reply, ApplyError> {
    match command {
        MineCommand::Report { minion, reports } => report(tx, minion, reports),
        MineCommand::Affirm { affirmed } => affirm(tx, affirmed),
    }
}

/// Raises the stamps (versions assigned by the minion) of mine values that minions have reported
/// again unchanged.
///
/// A value that was overwritten in the meantime is left alone. The proposing master notices that
/// and reports the complete value instead.
fn affirm(tx: &mut Transaction<'_>, affirmed: &[MineAffirmation]) -> Result<Reply, ApplyError> {
    for MineAffirmation { minion, function, held, stamp } in affirmed {
        if !tx.index.accepted.contains(minion.0) {
            continue;
        }
        quota::charge_minion(tx, *minion, Lifetime::Log, function.len() + quota::ITEM_BYTES)?;

        let row = crate::table::absent_if_bad(mine::get(&tx.overlay, *minion, function))?;
        if let Some(row) = row.filter(|row| row.stamp == *held && stamp > held) {
            mine::put(&mut tx.overlay, *minion, function, mine::encode(*stamp, row.value.as_ref()));
        }
    }
    Ok(Reply::Done)
}

/// Stores the mine values of the minion numbered `ordinal`. Each report has a stamp that orders it
/// among that minion's reports, and is skipped unless it is newer than the stored value.
///
/// Fails without storing anything if the minion is not accepted, a function name is invalid, a
/// value is too large, or the minion would have too many functions.
fn report(
    tx: &mut Transaction<'_>,
    ordinal: &Ordinal,
    reports: &[MineReport<Opaque>],
) -> Result<Reply, ApplyError> {
    let minion = require_accepted_minion(tx, *ordinal)?;

    // Validate all reports before writing any, so that a rejection changes nothing.
    let mut updates: Vec<(&str, MineStamp, Vec<u8>)> = Vec::new();
    let mut new_functions = BTreeSet::new();
    for report in reports {
        let name = report.function.as_str();
        if name.is_empty() || name.len() > FUNCTION_NAME_BYTES_MAX || name.contains('\0') {
            return Err(MinionRefusal::InvalidMineFunction { name: name.to_owned() }.into());
        }

        let stored_stamp = mine::stamp(&tx.overlay, *ordinal, name)?;
        if stored_stamp.is_none() {
            new_functions.insert(name);
        }

        // The same function may occur twice in one command, so compare with the newest stamp so
        // far.
        let pending_stamp = updates
            .iter()
            .rev()
            .find(|(function, ..)| *function == name)
            .map(|(_, stamp, _)| *stamp);
        if pending_stamp.or(stored_stamp).is_some_and(|stamp| report.stamp <= stamp) {
            continue;
        }

        let row = mine::encode(report.stamp, report.value.as_ref());

        // The row is a little larger than the value alone, so allow some bytes above the limit.
        let len = row.len();
        if len > MINE_VALUE_BYTES_MAX + 256 {
            return Err(MinionRefusal::MineValueTooLarge {
                name: name.to_owned(),
                minion,
                bytes: len,
            }
            .into());
        }

        updates.push((name, report.stamp, row));
    }

    if !new_functions.is_empty()
        && mine::count(&tx.overlay, *ordinal, FUNCTIONS_MAX)? + new_functions.len() > FUNCTIONS_MAX
    {
        return Err(MinionRefusal::TooManyMineFunctions { minion, max: FUNCTIONS_MAX }.into());
    }

    let mut functions = Vec::with_capacity(updates.len());
    for (name, _, row) in updates {
        mine::put(&mut tx.overlay, *ordinal, name, row);
        functions.push(name.to_owned());
    }

    functions.sort_unstable();
    functions.dedup();
    if !functions.is_empty() {
        tx.effects.push(Effect::Mine { minion, functions });
    }

    Ok(Reply::Done)
}

/// Deletes the values of the minion `ordinal` for the function `only`, or else for all functions.
/// Skips a minion that is no longer accepted, or is outside `scope`.
///
/// The tombstones keep their stamps, so a delayed report is still ignored and a newer one is
/// accepted.
pub(super) fn clear(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    only: Option<&str>,
    scope: &ReadScope,
) -> Result<(), ApplyError> {
    let accepted = require_accepted_minion(tx, ordinal).ok();
    let Some(minion) = accepted.filter(|minion| scope.contains(minion)) else { return Ok(()) };

    let mut functions = Vec::new();
    quota::on_account_of(tx, ordinal, |tx| {
        for (function, row) in mine::all_of_minion(&tx.overlay, ordinal)? {
            if row.value.is_some() && only.is_none_or(|only| only == function) {
                mine::put(&mut tx.overlay, ordinal, &function, mine::encode(row.stamp, None));
                functions.push(function);
            }
        }
        Ok(())
    })?;

    if !functions.is_empty() {
        tx.effects.push(Effect::Mine { minion, functions });
    }
    Ok(())
}

/// Lets any report replace the values of the minion `ordinal`. The stock minion and the native
/// minion of one host have stamps that cannot be compared.
pub(super) fn reset_stamps(tx: &mut Transaction<'_>, ordinal: Ordinal) -> Result<(), StoreError> {
    for (function, row) in mine::all_of_minion(&tx.overlay, ordinal)? {
        let row = mine::encode(MineStamp::default(), row.value.as_ref());
        mine::put(&mut tx.overlay, ordinal, &function, row);
    }
    Ok(())
}

/// Returns the id of the minion that has the number `ordinal`. Fails with `NotFound` unless its key
/// is accepted.
fn require_accepted_minion(
    tx: &Transaction<'_>,
    ordinal: Ordinal,
) -> Result<MinionId, CommandError> {
    let name = tx.minion_id(ordinal).filter(|_| tx.index.accepted.contains(ordinal.0));
    name.ok_or(CommandError::Minion(MinionRefusal::MineOfUnaccepted { ordinal }))
}
