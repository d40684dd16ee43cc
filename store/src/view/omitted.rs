//! Completes the return of an orchestration for a reader.
//!
//! The stored result of a state must fit into a log entry, so its changes may omit the returns of
//! minions or the result of a child orchestration. Both are stored under their own jid anyway.

use crate::error::StoreError;
use crate::table::orchestration as table;
use crate::tables::Tables;
use saltern_wire::job::Progress;
use saltern_wire::state_run::StateRunVerdict;
use saltern_wire::value::check_depth;
use saltern_wire::{JobId, OMITTED, Value, has_changed_state, omitted_returns};
use serde_json::json;

/// The maximum number of bytes of JSON that are added to one orchestration's return.
pub(super) const RESTORED_BYTES_MAX: usize = 16 * 1024 * 1024;

impl Tables {
    /// Puts what the states in `returned`, the return of `orchestration`, have omitted back into
    /// their changes. Adds at most `free_bytes` bytes, and subtracts what it adds.
    pub(super) fn restore_omitted(
        &self,
        orchestration: JobId,
        returned: &mut Value,
        free_bytes: &mut usize,
    ) -> Result<(), StoreError> {
        // The value of `salt.execute` comes entirely from minions, which could forge a reference to
        // any job in it.
        let record = self.orchestration_record(orchestration)?;
        if record.is_none_or(|record| !record.form.has_states()) {
            return Ok(());
        }

        let data = if returned.get("data").is_some() { &mut returned["data"] } else { returned };

        // The only key is the id of the master.
        let of_master = data.as_object_mut().and_then(|data| data.values_mut().next());
        let entries = of_master.and_then(Value::as_object_mut);

        for entry in entries.into_iter().flat_map(|entries| entries.values_mut()) {
            // The orchestration minion writes the changes of its states, so it could name any job
            // there. The masters write `__jid__`.
            let named = entry["changes"][OMITTED]["jid"].as_str();
            let own = named.filter(|jid| entry["__jid__"] == *jid);
            let Some(jid) = own.and_then(|jid| jid.parse::<JobId>().ok()) else { continue };

            let changes = &mut entry["changes"];
            if changes["ret"].is_object() {
                self.restore_returns(jid, changes, free_bytes)?;
            } else {
                self.restore_child(jid, changes, free_bytes)?;
            }
        }
        Ok(())
    }

    /// Adds the missing returns of the job `jid` to the `changes` of `salt.state` or
    /// `salt.function`.
    fn restore_returns(
        &self,
        jid: JobId,
        changes: &mut Value,
        free_bytes: &mut usize,
    ) -> Result<(), StoreError> {
        let runs_states = changes["out"] == "highstate";
        let mut omitted = changes[OMITTED]["returns"].as_u64().unwrap_or_default();

        for (ordinal, minion, progress) in self.progress(&jid)? {
            if omitted == 0 || changes["ret"].get(minion.as_str()).is_some() {
                continue;
            }
            let Some(record) = self.return_of(&jid, ordinal)? else { continue };

            // A state lists a frozen minion in its comment, and not among the returns.
            if progress == Progress::LeftOut && record.outcome.value.is_string() {
                continue;
            }
            let verdict = record.outcome.judge_state_run();
            let value = record.outcome.value;

            // `salt.state` does not list a minion that has succeeded without changes.
            let is_clean = verdict == StateRunVerdict::Succeeded && !has_changed_state(&value);
            if (runs_states && is_clean) || check_depth([&value]).is_err() {
                continue;
            }

            // Reading ends here, because the returns of a large job may take gigabytes.
            let bytes = minion.as_str().len() + value.to_string().len();
            let Some(rest) = free_bytes.checked_sub(bytes) else { break };
            *free_bytes = rest;
            changes["ret"][minion.as_str()] = value;
            omitted -= 1;
        }

        if omitted > 0 {
            changes[OMITTED] = omitted_returns(jid, omitted);
        } else if let Some(changes) = changes.as_object_mut() {
            changes.shift_remove(OMITTED);
        }
        Ok(())
    }

    /// Replaces `changes` with those of `salt.runner` for `jid`, if that is an orchestration.
    fn restore_child(
        &self,
        jid: JobId,
        changes: &mut Value,
        free_bytes: &mut usize,
    ) -> Result<(), StoreError> {
        let child = self.read_checked(|live| {
            let record = table::record(&live.kv, jid)?;
            record.map(|record| table::return_value(&live.kv, &record)).transpose()
        })?;
        let Some(child) = child else { return Ok(()) };
        let mut child = child.decode_opaque_or_note();

        if let Some(rest) = free_bytes.checked_sub(child.to_string().len()) {
            *free_bytes = rest;
            self.restore_omitted(jid, &mut child, free_bytes)?;
            *changes = json!({ "return": child });
        }
        Ok(())
    }
}
