//! Gives a state run its undo journal and its guard (ADR 148).
//!
//! ```text
//!   first change ── probe ── states ── probe ── health checks ── probe ─┬─▶ confirmed
//!                     │      └──────── a probe every 5 s ────────┘      └─▶ undone
//!                     └─▶ nothing is changed
//! ```
//!
//! `recording` journals each change, and starts the guard before the first one. `guard` confirms or
//! undoes the run, also after its process has died. `operator` turns a journal into the states of
//! an operator's undo. `former` keeps the records of revisions that an undo puts back.
//!
//! **Invariant.** A run of built-in states that changes nothing writes nothing and makes no probe.

mod former;
mod guard;
mod operator;
mod recording;

pub(super) use former::FormerRevisions;
pub use guard::recover;
pub(super) use recording::Recording;

use super::apply::{Applying, RETCODE_FAILED};
use super::engine::Engine;
use super::last_good::ClusterRun;
use super::options::RunOptions;
use super::prefetch::environment_of;
use super::time_limit::Ending;
use super::warnings::{CARRIER_TAG, carrier};
use crate::undo::holds::{self, RunRevisions};
use crate::undo::journal::RunInfo;
use crate::undo::unconfirmed::{load_report, unconfirmed_run};
use recording::Terms;
use saltern_modules::FunctionOutput;
use saltern_sls::compile::Low;
use saltern_wire::health_check::HEALTH_TAG;
use saltern_wire::state_run::{REFUSED_PREFIX, fails_run, shows_applied_change};
use saltern_wire::undo::{
    CONFIRM_KEYWORD, REPORT_KEY, UNDONE_TAG, UNREPORTED_CHANGES_KEY, UndoReport,
};
use saltern_wire::{JobId, LogicalTime, Map};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// The option that holds the period of automatic runs.
const PERIOD_OPTION: &str = "state_confirm_within_seconds";

impl Applying<'_> {
    /// Prepares the journal and the guard of a new real run of `low`.
    ///
    /// Fails with a message for the user if the run must not start.
    pub(super) fn begin_recording(&self, low: &Low) -> Result<(), String> {
        let engine = self.engine;
        let context = &engine.host.context;
        let started_micros = context.clock.wall_unix_micros();
        let local_jid = || JobId::local(LogicalTime::from_unix_micros(started_micros), None);
        let jid = context.job.unwrap_or_else(local_jid);

        // The guard may have given up on a run just when it was to continue after its reboot.
        if unconfirmed_run(&engine.data_dir) == Some(jid)
            || load_report(&engine.data_dir, jid).is_some()
        {
            return Err("The run cannot continue after the reboot, because it was undone".into());
        }

        let cluster_run = self.describe_cluster_run(low);
        let revisions = cluster_run.as_ref().map(ClusterRun::revisions).unwrap_or_default();
        let private = low.states().filter(|state| recording::refuses_undo(state));
        let terms = Terms {
            period: self.period(low, &revisions)?,
            undo_on_failure: self.options.undo_on_failure,
            is_rollback: cluster_run.is_some_and(|run| run.is_rollback),
            private_paths: private.map(|state| state.name.clone().into()).collect(),
        };
        let plan_key = self.options.plan.map(|id| engine.done_key(id));
        let run = RunInfo { started_micros, revisions, plan_key, ..RunInfo::default() };

        let recording = Recording::new(engine, self.ending, jid, run, terms);
        engine.recording.replace(Some(Arc::new(recording)));
        Ok(())
    }

    /// Returns the period of a run of `low` at `revisions`, or `None` if it is not guarded.
    ///
    /// Fails if the run asks for a guard that it cannot have, or if it is automatic and would
    /// repeat one that was undone.
    fn period(&self, low: &Low, revisions: &RunRevisions) -> Result<Option<Duration>, String> {
        let run_context = &self.engine.run_context;
        let mut period = self.options.confirm_within;

        if run_context.location.source.is_automatic() {
            let configured =
                run_context.option(PERIOD_OPTION).as_u64().filter(|seconds| *seconds > 0);
            period = period.or(configured.map(Duration::from_secs));

            for hold in holds::load(&self.engine.data_dir) {
                let mut sls = low.states().map(|state| (environment_of(state), state.sls.clone()));
                let Some((_, name)) = sls.find(|sls| hold.sls.contains(sls)) else { continue };
                if hold.refuses(revisions) {
                    return Err(format!(
                        "{REFUSED_PREFIX}no state was applied, because run {} of {name} was undone \
                         on this host, and the files and the pillar are still the same; push a \
                         fix, or apply the states yourself",
                        hold.jid
                    ));
                }
                period = period.or(hold.period);
            }
        }

        if period.is_none() || (run_context.location.prober.is_some() && self.options.is_exclusive)
        {
            return Ok(period);
        }

        // Rollouts and undos are guarded wherever that is possible, and so are automatic runs.
        let is_by_default = self.options.confirm_within.is_none()
            || self.options.health_period.is_some()
            || (self.options.plan.is_some() && self.options.undoes.is_some());
        let place = if !self.options.is_exclusive {
            "a concurrent run"
        } else if run_context.is_over_ssh() {
            "salt-ssh"
        } else if self.engine.host.context.job.is_none() {
            "salt-call, with or without --local,"
        } else {
            "an attached host or a minion without masters"
        };
        if !is_by_default {
            return Err(format!(
                "{REFUSED_PREFIX}no state was applied, because {place} does not support \
                 {CONFIRM_KEYWORD}; remove that argument, or send the run to an installed minion \
                 with `saltern run`"
            ));
        }
        run_context.notes.warn(format!("This run was not guarded, because {place} has no guard"));
        Ok(None)
    }
}

impl Engine {
    /// Returns the recording of the real run that is in progress, if there is one.
    pub(super) fn recording(&self) -> Option<Arc<Recording>> {
        self.recording.borrow().clone()
    }

    /// Calls [`Recording::checkpoint`], if this is a real run.
    pub(super) fn checkpoint(&self, ending: &Ending) -> Result<(), String> {
        self.recording().map_or(Ok(()), |recording| recording.checkpoint(&self.host, ending))
    }

    /// Takes up the journal and the guard of the job `jid`, whose run continues after its reboot.
    ///
    /// Fails if the run is guarded, and its guard cannot be taken up.
    pub(super) fn resume_recording(
        &self,
        options: &RunOptions<'_>,
        ending: &Ending,
        jid: JobId,
    ) -> std::io::Result<()> {
        let started_micros = self.host.context.clock.wall_unix_micros();
        let run = RunInfo { started_micros, ..RunInfo::default() };
        let terms = Terms { undo_on_failure: options.undo_on_failure, ..Terms::default() };

        let recording = Recording::new(self, ending, jid, run, terms).resumed(&self.host)?;
        self.recording.replace(Some(Arc::new(recording)));
        Ok(())
    }

    /// Confirms or undoes the run, and closes its journal. `returned` is the run's result, or
    /// `None` if it could not continue after its reboot. It gets the report of an undo.
    pub(super) fn conclude(&self, ending: &Ending, returned: Option<&mut FunctionOutput>) {
        let Some(recording) = self.recording.take() else { return };
        let failure = match &returned {
            None => Some(guard::INTERRUPTED),
            Some(returned) if returned.retcode == 0 => None,
            Some(returned) if fails_run(&returned.value[HEALTH_TAG]) => {
                Some("A health check failed")
            }
            Some(_) => Some("A state failed"),
        };

        let has_unreported_changes =
            returned.as_ref().is_some_and(|returned| !shows_applied_change(&returned.value))
                && recording.has_steps();
        let was_cut_off = recording.verdict().is_err();
        let verdict = recording.conclude(self, ending, failure);
        let Some(returned) = returned else { return };
        let Some(results) = returned.value.as_object_mut() else { return };
        if has_unreported_changes {
            mark_unreported_changes(results);
        }
        match verdict {
            Ok(None) => return,
            Ok(Some(report)) => {
                // No health check was made, and the report says why.
                if was_cut_off {
                    results.shift_remove(HEALTH_TAG);
                }
                add_report(results, &report);
            }
            Err(error) => {
                let comment = format!(
                    "The verdict of this guarded run cannot be recorded: {error}; check that the \
                     minion's data directory is writable"
                );
                let entry =
                    failed_entry(results, "unconfirmed", "The run is unconfirmed", &comment);
                results
                    .insert("state_|-unconfirmed_|-The run is unconfirmed_|-apply".into(), entry);
            }
        }
        returned.retcode = RETCODE_FAILED;
    }
}

/// Adds the failed result that says that the run with these `results` was undone.
pub(super) fn add_report(results: &mut Map, report: &UndoReport) {
    let mut entry = failed_entry(results, "undone", "The run was undone", &report.to_string());
    entry[REPORT_KEY] = json!(report);
    results.insert(UNDONE_TAG.into(), entry);
}

/// Tells the masters that an operator's undo of the run with these `results` must include the host.
pub(super) fn mark_unreported_changes(results: &mut Map) {
    // A terse return keeps only its failures, and may have none.
    if results.is_empty() {
        let mut entry = carrier();
        entry["warnings"] = json!(["The run may have made changes that no state has reported"]);
        results.insert(CARRIER_TAG.into(), entry);
    }

    let position = results.values().position(fails_run).unwrap_or_default();
    if let Some(entry) = results.values_mut().nth(position).and_then(|entry| entry.as_object_mut())
    {
        entry.insert(UNREPORTED_CHANGES_KEY.into(), true.into());
    }
}

/// Returns a failed result that comes after all `results`.
fn failed_entry(results: &Map, id: &str, name: &str, comment: &str) -> serde_json::Value {
    let last = results.values().filter_map(|entry| entry["__run_num__"].as_u64()).max();
    json!({
        "name": name,
        "changes": {},
        "result": false,
        "comment": comment,
        "__id__": id,
        "__run_num__": last.map_or(0, |last| last + 1),
    })
}
