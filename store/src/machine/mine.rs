//! Mine data: last writer wins per minion and function, by the minion's own stamp. A lower stamp
//! never replaces a higher one, whichever master carries it, and a tombstone keeps its stamp. A
//! value that has not changed only raises its stamp.

use super::{Stop, Tx};
use crate::command::{CommandError, Effect, MineAffirmation, MineCommand, Reply};
use crate::table::mine;
use saltern_wire::limits::{FUNCTION_NAME_BYTES_MAX, MINE_VALUE_BYTES_MAX};
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::{MinionId, Ordinal};
use std::collections::BTreeSet;

/// Most functions of one minion, tombstones included: real mines have a handful.
const FUNCTIONS_MAX: usize = 256;

pub(super) fn apply(tx: &mut Tx<'_>, command: &MineCommand) -> Result<Reply, Stop> {
    match command {
        MineCommand::Report { minion, reports } => report(tx, minion, reports),
        MineCommand::Affirm { affirmed } => affirm(tx, affirmed),
    }
}

/// Raises the stamps of values that have not changed. One that was written meanwhile is left alone:
/// the master that proposed this sees it and reports the value.
fn affirm(tx: &mut Tx<'_>, affirmed: &[MineAffirmation]) -> Result<Reply, Stop> {
    for MineAffirmation { minion, function, held, stamp } in affirmed {
        if !tx.index.accepted.contains(minion.0) {
            continue;
        }
        let row = mine::get(&tx.over, *minion, function)?;
        if let Some(row) = row.filter(|row| row.stamp == *held && stamp > held) {
            mine::put(&mut tx.over, *minion, function, mine::encode(*stamp, row.value.as_ref()));
        }
    }
    Ok(Reply::Done)
}

fn report(tx: &mut Tx<'_>, ordinal: &Ordinal, reports: &[MineReport]) -> Result<Reply, Stop> {
    let minion = accepted(tx, *ordinal)?;
    let mut taken: Vec<(&str, MineStamp, Vec<u8>)> = Vec::new();
    let mut new = BTreeSet::new();
    for report in reports {
        let name = report.function.as_str();
        if name.is_empty() || name.len() > FUNCTION_NAME_BYTES_MAX || name.contains('\0') {
            return Err(
                CommandError::Invalid(format!("{name:?} is no name of a mine function")).into()
            );
        }

        let held = mine::stamp(&tx.over, *ordinal, name)?;
        if held.is_none() {
            new.insert(name);
        }

        let before =
            taken.iter().rev().find(|(found, ..)| *found == name).map(|(_, stamp, _)| *stamp);
        if before.or(held).is_some_and(|stamp| report.stamp <= stamp) {
            continue;
        }

        let row = mine::encode(report.stamp, report.value.as_ref());
        let len = row.len();
        if len > MINE_VALUE_BYTES_MAX + 256 {
            return Err(CommandError::Limit(format!(
                "the mine value {name:?} of {minion} has {len} bytes, \
                 the limit is {MINE_VALUE_BYTES_MAX}"
            ))
            .into());
        }

        taken.push((name, report.stamp, row));
    }

    if !new.is_empty()
        && mine::count(&tx.over, *ordinal, FUNCTIONS_MAX)? + new.len() > FUNCTIONS_MAX
    {
        return Err(CommandError::Limit(format!(
            "{minion} has {FUNCTIONS_MAX} mine functions, which is the limit"
        ))
        .into());
    }

    let mut functions = Vec::with_capacity(taken.len());
    for (name, _, row) in taken {
        mine::put(&mut tx.over, *ordinal, name, row);
        functions.push(name.to_owned());
    }

    functions.sort_unstable();
    functions.dedup();
    if !functions.is_empty() {
        tx.effects.push(Effect::Mine { minion, functions });
    }

    Ok(Reply::Done)
}

fn accepted(tx: &Tx<'_>, ordinal: Ordinal) -> Result<MinionId, CommandError> {
    let name = tx.name(ordinal).filter(|_| tx.index.accepted.contains(ordinal.0));
    name.ok_or_else(|| {
        CommandError::NotFound(format!("no accepted minion has the number {ordinal}"))
    })
}
