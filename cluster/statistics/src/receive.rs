//! Takes the reports of this master's minions, and gives their rows the masters' time.
//!
//! A minion's clock may be wrong, and one row from the future makes Prometheus refuse the present
//! rows of other hosts. So a report says what time it is on the minion, and the master trusts only
//! the age of each row.

use crate::database::{Arrival, NewRow};
use crate::error::StatisticsError;
use crate::handle::Statistics;
use crate::row::{Resolution, StoredRow};
use crate::status::Refusal;
use saltern_wire::statistics::{Schema, SchemaId, StatisticsReport, StatisticsVerdict};
use saltern_wire::{MinionId, Ordinal, cast};
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest time for which a report waits for its turn. After that, the store is behind, and the
/// rows are better kept on the minion.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The difference between two clocks up to which rows keep the minion's time, in milliseconds. So
/// small a difference is mostly the delay of the report, which would only add jitter.
const CLOCK_TOLERANCE_MS: u64 = 2_000;

impl Statistics {
    /// Stores the rows in a `report` of the accepted `minion`. Rows that are refused are counted,
    /// and do not make the report fail.
    ///
    /// Fails with `Invalid` or `RowLength` if the report is malformed. After any other error, the
    /// minion should send the rows again later.
    pub async fn receive(
        &self,
        ordinal: Ordinal,
        minion: MinionId,
        report: StatisticsReport,
    ) -> Result<StatisticsVerdict, StatisticsError> {
        // Read the clock before waiting, so that the wait does not shift the rows.
        let now_ms = self.now_ms();
        if !self.has_room() {
            return Err(self.shed());
        }
        let turn = tokio::time::timeout(WAIT_MAX, self.report_permits().acquire(ordinal)).await;
        let Ok(Ok(permit)) = turn else { return Err(self.shed()) };

        self.run_blocking(move |statistics| {
            let _permit = permit;
            let result = statistics.store_report(ordinal, &minion, &report, now_ms);
            if let Err(StatisticsError::Invalid(_) | StatisticsError::RowLength { .. }) = &result {
                let rows = cast::saturating::<u64>(report.rows.len());
                statistics.status_mut().count_refused(Refusal::Invalid, rows);
            }
            result
        })
        .await
    }

    /// Counts a report that this master has no capacity for, and returns the error for its minion.
    pub fn shed(&self) -> StatisticsError {
        self.status_mut().reports_shed += 1;
        StatisticsError::Shed
    }

    fn store_report(
        &self,
        ordinal: Ordinal,
        minion: &MinionId,
        report: &StatisticsReport,
        now_ms: u64,
    ) -> Result<StatisticsVerdict, StatisticsError> {
        report.validate()?;
        let offered: BTreeMap<SchemaId, &Schema> =
            report.schemas.iter().map(|schema| (schema.id(), schema)).collect();

        // Check all rows against their schemas before any is stored.
        for row in &report.rows {
            let series = match offered.get(&row.schema) {
                Some(schema) => Some(schema.series.len()),
                None => self.with_database(|database| database.series_count(row.schema))?,
            };
            let Some(series) = series else { return Ok(StatisticsVerdict::UnknownSchema) };
            if series != row.values.len() {
                return Err(StatisticsError::RowLength { values: row.values.len(), series });
            }
        }

        for row in &report.rows {
            let time_ms = match master_time(row.sampled_ms, report.now_ms, now_ms) {
                Ok(time_ms) => time_ms,
                Err(refusal) => {
                    self.status_mut().count_refused(refusal, 1);
                    continue;
                }
            };

            let stored = StoredRow {
                time_ms,
                sampled_ms: row.sampled_ms,
                schema: row.schema,
                values: row.values.clone(),
            };
            let new = NewRow {
                ordinal,
                minion,
                row: &stored,
                schema: offered.get(&row.schema).copied(),
                interval_ms: report.interval_ms,
                problems: &report.problems,
                arrival: Arrival::Minion(self.id()),
            };
            self.add(&new, now_ms)?;
        }
        Ok(StatisticsVerdict::Done)
    }
}

/// Converts `sampled_ms` from the minion's clock to the masters' clock, given the present time on
/// each of them. The result is never after `master_now_ms`.
///
/// Fails if the row is from the minion's future, or older than fine rows are kept.
fn master_time(sampled_ms: u64, minion_now_ms: u64, master_now_ms: u64) -> Result<u64, Refusal> {
    let age_ms = minion_now_ms.checked_sub(sampled_ms).ok_or(Refusal::Future)?;
    let time_ms = if minion_now_ms.abs_diff(master_now_ms) <= CLOCK_TOLERANCE_MS {
        sampled_ms.min(master_now_ms)
    } else {
        master_now_ms.saturating_sub(age_ms)
    };

    if master_now_ms.saturating_sub(time_ms) > cast::millis(Resolution::Fine.retention()) {
        return Err(Refusal::TooOld);
    }
    Ok(time_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::{DAY_MS, HOUR_MS};

    const NOW: u64 = 20_000 * DAY_MS;

    #[test]
    fn a_row_keeps_its_age_whatever_the_minions_clock_shows() {
        for minion_now in [HOUR_MS, NOW - HOUR_MS, NOW, NOW + 2 * HOUR_MS, u64::MAX] {
            assert_eq!(master_time(minion_now - 60_000, minion_now, NOW), Ok(NOW - 60_000));
        }
    }

    #[test]
    fn the_delay_of_a_report_does_not_shift_its_rows() {
        assert_eq!(master_time(NOW - 5_000, NOW - 700, NOW), Ok(NOW - 5_000));
    }

    #[test]
    fn no_row_lands_in_the_future_or_the_distant_past() {
        assert_eq!(master_time(NOW + 900, NOW + 1_000, NOW), Ok(NOW));
        assert_eq!(master_time(NOW + 1, NOW, NOW), Err(Refusal::Future));
        assert_eq!(master_time(NOW - 3 * DAY_MS, NOW, NOW), Err(Refusal::TooOld));
        assert_eq!(master_time(0, u64::MAX, NOW), Err(Refusal::TooOld));
    }
}
