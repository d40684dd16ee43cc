//! The keys of rows and hosts. All numbers are big-endian, so that keys sort like their numbers.

use crate::row::{COARSE_STEP, DAY_MS, HOUR_MS, Resolution, take_array};
use saltern_store::kv::{KeyRange, Table};
use saltern_wire::{Ordinal, cast};

/// The length of a row's key: the start of its period, the ordinal, and its slot.
const ROW_KEY_BYTES: usize = 8 + 4 + 8;

/// Returns the table of the rows at `resolution`.
pub(super) fn table(resolution: Resolution) -> Table {
    match resolution {
        Resolution::Fine => Table::StatisticsFine,
        Resolution::Coarse => Table::StatisticsCoarse,
    }
}

/// Returns the length of a period in milliseconds. Each has some fifty rows of a host.
pub(super) fn period_ms(resolution: Resolution) -> u64 {
    match resolution {
        Resolution::Fine => HOUR_MS,
        Resolution::Coarse => DAY_MS,
    }
}

/// Returns the start of the period that contains `time_ms`.
pub(super) fn period_start(resolution: Resolution, time_ms: u64) -> u64 {
    time_ms - time_ms % period_ms(resolution)
}

/// Returns the start of the slot that contains `time_ms`. A slot holds one row of a host.
pub(super) fn slot(resolution: Resolution, time_ms: u64) -> u64 {
    match resolution {
        Resolution::Fine => time_ms,
        Resolution::Coarse => time_ms - time_ms % cast::millis(COARSE_STEP),
    }
}

/// Returns the key for a row of the host `ordinal` at `time_ms`.
pub(super) fn row(resolution: Resolution, ordinal: Ordinal, time_ms: u64) -> Vec<u8> {
    join(period_start(resolution, time_ms), ordinal, slot(resolution, time_ms))
}

/// Returns the start of the period and the ordinal in a row's key.
pub(super) fn parse_row(mut key: &[u8]) -> Option<(u64, Ordinal)> {
    let period_start = u64::from_be_bytes(take_array(&mut key)?);
    Some((period_start, Ordinal(u32::from_be_bytes(take_array(&mut key)?))))
}

/// Returns the keys in the period that begins at `start_ms`, for the slots of the host `ordinal`
/// from `from_ms` to `to_ms`, both inclusive.
pub(super) fn range(
    resolution: Resolution,
    start_ms: u64,
    ordinal: Ordinal,
    from_ms: u64,
    to_ms: u64,
) -> KeyRange {
    let first = join(start_ms, ordinal, slot(resolution, from_ms));
    KeyRange::between(first, join(start_ms, ordinal, to_ms.saturating_add(1)))
}

/// Returns the key of the record of the host `ordinal`.
pub(super) fn host(ordinal: Ordinal) -> [u8; 4] {
    ordinal.0.to_be_bytes()
}

/// Returns the ordinal in the key of a host's record.
pub(super) fn parse_host(key: &[u8]) -> Option<Ordinal> {
    Some(Ordinal(u32::from_be_bytes(key.try_into().ok()?)))
}

fn join(period_start: u64, ordinal: Ordinal, slot: u64) -> Vec<u8> {
    let mut key = Vec::with_capacity(ROW_KEY_BYTES);
    key.extend_from_slice(&period_start.to_be_bytes());
    key.extend_from_slice(&ordinal.0.to_be_bytes());
    key.extend_from_slice(&slot.to_be_bytes());
    key
}
