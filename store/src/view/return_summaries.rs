//! Prepares returns for the log, as [`crate::returns`] describes.
//!
//! A return is decoded without holding the tables. That takes time in proportion to its size, so a
//! large one must not be prepared on the threads of an async runtime.

use crate::error::StoreError;
use crate::index::Index;
use crate::returns::{ProposedReturn, SummaryNeeds, decode_opaque_summary};
use crate::table::{health, returns};
use crate::tables::Tables;
use saltern_wire::job::ReturnPart;
use saltern_wire::{JobId, Ordinal};

impl Tables {
    /// Prepares `parts` from the minion `ordinal` for the log, with one item for each. Every whole
    /// return gets its summary.
    pub fn summarize_returns(
        &self,
        ordinal: Ordinal,
        parts: Vec<ReturnPart>,
    ) -> Vec<ProposedReturn> {
        let summarize = |part: ReturnPart| {
            let needs = self.summary_needs(part.jid, ordinal, !part.is_alone);
            ProposedReturn::decode_opaque_part(part, &needs)
        };
        parts.into_iter().map(summarize).collect()
    }

    /// Prepares `first_parts` like [`Self::summarize_returns`], but with `reason` in place of the
    /// output of each return that is not small. Every item completes its return.
    pub fn summarize_without_output(
        &self,
        ordinal: Ordinal,
        first_parts: Vec<ReturnPart>,
        reason: &str,
    ) -> Vec<ProposedReturn> {
        let summarize = |part: ReturnPart| {
            let needs = self.summary_needs(part.jid, ordinal, !part.is_alone);
            let item = ProposedReturn::decode_opaque_part(part, &needs);
            item.decode_opaque_and_drop_output(reason, &needs)
        };
        first_parts.into_iter().map(summarize).collect()
    }

    /// Returns whether all parts of a return of the minion `ordinal` for the job `jid` are stored,
    /// and wait for their summary.
    ///
    /// Fails if the tables cannot be read.
    pub fn has_all_parts(&self, jid: JobId, ordinal: Ordinal) -> Result<bool, StoreError> {
        let assembly = self.read_checked(|live| returns::assembly(&live.kv, jid, ordinal))?;
        Ok(assembly.is_some_and(|assembly| assembly.is_complete()))
    }

    /// Returns whether the return with `digest` is recorded for the minion `ordinal` and the job
    /// `jid`.
    ///
    /// Fails if the tables cannot be read.
    pub fn has_recorded(
        &self,
        jid: JobId,
        ordinal: Ordinal,
        digest: &[u8; 32],
    ) -> Result<bool, StoreError> {
        let row = self.read_checked(|live| returns::get(&live.kv, jid, ordinal))?;
        Ok(row.is_some_and(|row| row.digest == *digest))
    }

    /// Returns the item that completes a return of several parts, or `None` unless
    /// [`Self::has_all_parts`] holds.
    ///
    /// Fails if the tables cannot be read.
    pub fn summarize_parts(
        &self,
        jid: JobId,
        ordinal: Ordinal,
    ) -> Result<Option<ProposedReturn>, StoreError> {
        let stored =
            self.read_checked(|live| match returns::assembly(&live.kv, jid, ordinal)? {
                Some(assembly) if assembly.is_complete() => {
                    Ok(Some((assembly, returns::join(&live.kv, jid, ordinal)?)))
                }
                Some(_) | None => Ok(None),
            })?;
        let Some((assembly, body)) = stored else { return Ok(None) };

        // Beside a return of several parts, even the longest summary is small.
        let needs = self.summary_needs(jid, ordinal, true);
        let summary = decode_opaque_summary(&body, assembly.parts, &assembly.digest, &needs);
        Ok(Some(ProposedReturn::Assembled { jid, digest: assembly.digest, summary }))
    }

    /// Returns what the state machine will need of the return of `ordinal` for the job `jid`.
    fn summary_needs(&self, jid: JobId, ordinal: Ordinal, may_overtake: bool) -> SummaryNeeds {
        // A job that is not open here may be one that this master has not applied yet.
        let live = self.live();
        let may_run_states = may_run_states(&live.index, jid);
        let driver_reply = match live.index.open.get(&jid) {
            Some(_) => is_driver_job(&live.index, jid),
            None => is_cloud_minion(&live.index, ordinal),
        };
        drop(live);

        // If the health cannot be read, the state machine will report that when it needs the row.
        let watched = may_run_states.then(|| {
            let row = self.read_checked(|live| health::get(&live.kv, ordinal));
            row.map(|row| row.tracked_states()).unwrap_or_default()
        });
        SummaryNeeds { watched, may_overtake, driver_reply }
    }
}

/// Returns whether the job `jid` runs states, or is not open here and so might.
fn may_run_states(index: &Index, jid: JobId) -> bool {
    index.open.get(&jid).is_none_or(|open| open.state_call.is_some())
}

fn is_driver_job(index: &Index, jid: JobId) -> bool {
    let mut operations = index.automations.cloud.operations.values();
    operations.any(|open| open.jobs.iter().any(|job| job.jid == jid))
}

fn is_cloud_minion(index: &Index, ordinal: Ordinal) -> bool {
    index.names.get(&ordinal).is_some_and(|minion| index.settings.cloud_minions.contains(minion))
}
