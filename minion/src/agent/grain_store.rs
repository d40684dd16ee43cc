//! The agent's grains. They are merged from the host's facts, the configuration and
//! `grains.setval`, and reported to the masters whenever they change.

use super::agent_functions::AgentLoopError;
use crate::dir::{DataDirError, MinionDataDir, ReportedFacts};
use crate::grains;
use crate::mine::grains_report_len;
use crate::modules::{Args, FunctionError};
use saltern_wire::id::Ordinal;
use saltern_wire::limits::FACTS_BYTES_MAX;
use saltern_wire::pillar::{Labels, set_labels};
use saltern_wire::{Map, MinionId, Value};
use std::sync::Arc;
use tokio::sync::oneshot;

/// The channel that notifies a caller when its change of grains is committed or has failed.
type Waiter = oneshot::Sender<Result<(), AgentLoopError>>;

/// The minion's grains, and the status of reporting them to the masters.
pub(super) struct GrainStore {
    /// The labels that the masters have assigned to this minion. Functions see them among the
    /// grains, but they are not reported back.
    pub labels: Labels,
    dir: MinionDataDir,
    id: MinionId,
    /// The grains from the minion's configuration.
    configured: Map,
    /// The grains detected on the host.
    host: Map,
    /// The grains assigned with `grains.setval`, which are stored in the data directory.
    assigned: Map,
    /// The merged grains, without labels.
    current: Arc<Map>,
    /// The digest of `current`.
    digest: [u8; 32],
    /// The digest of the last committed grains, and the number (ordinal) that the masters had
    /// assigned to this minion at that time.
    reported: ReportedFacts,
    /// Whether the masters have confirmed the last committed grains since this agent started and
    /// since the cluster was last restored or recovered.
    ///
    /// A cluster that was restored from a backup may hold older grains than it once confirmed.
    /// Reporting them again costs the masters only a comparison.
    confirmed: bool,
    in_flight: bool,
    /// The digest of grains that were rejected permanently and must not be sent again.
    refused: Option<[u8; 32]>,
    waiters: Vec<Waiter>,
}

impl GrainStore {
    /// Loads the stored grains from the data directory, and merges them with the `configured`
    /// grains and the `host` facts.
    pub(super) fn open(
        dir: MinionDataDir,
        id: MinionId,
        configured: Map,
        host: Map,
    ) -> Result<Self, DataDirError> {
        let assigned = dir.grains()?;
        let reported = dir.reported_facts()?;
        let current = Arc::new(grains::merge_layers(&id, &host, &configured, &assigned));
        let digest = grains::digest(&current);

        Ok(Self {
            labels: Labels::new(),
            dir,
            id,
            configured,
            host,
            assigned,
            current,
            digest,
            reported,
            confirmed: false,
            in_flight: false,
            refused: None,
            waiters: Vec::new(),
        })
    }

    /// Returns all grains, including the labels from the masters.
    pub(super) fn current(&self) -> Arc<Map> {
        let mut grains = Arc::clone(&self.current);
        if !self.labels.is_empty() {
            set_labels(Arc::make_mut(&mut grains), &self.labels);
        }
        grains
    }

    /// Returns the digest of the grains that the masters last committed.
    pub(super) fn reported_digest(&self) -> [u8; 32] {
        self.reported.digest
    }

    /// Returns whether the current grains were rejected permanently, or are too large to report.
    pub(super) fn was_refused(&self) -> bool {
        self.refused == Some(self.digest)
    }

    /// Arranges for the grains to be reported again, because the cluster was restored or recovered
    /// (which changes its generation) and earlier reports may be lost.
    pub(super) fn handle_generation(&mut self) {
        self.confirmed = false;
    }

    /// Replaces the grains detected on the host. `waiter` is notified when the masters have
    /// committed the result.
    pub(super) fn update_host_facts(&mut self, host: Map, waiter: Waiter) {
        self.host = host;
        self.reload_assigned();
        self.waiters.push(waiter);
    }

    /// Runs `function`, which sets grains, stores the change on disk and returns the function's
    /// value. `waiter` is notified when the masters have committed the change.
    ///
    /// Fails if an argument is invalid, or if the grains would be too large or cannot be stored.
    pub(super) fn edit(
        &mut self,
        function: &str,
        args: &Args,
        waiter: Waiter,
    ) -> Result<Value, FunctionError> {
        self.reload_assigned();
        let edit = grains::Edit::decide(function, &self.current, args)?;
        let mut assigned = self.assigned.clone();
        edit.apply_to(&mut assigned);

        let merged = grains::merge_layers(&self.id, &self.host, &self.configured, &assigned);
        let len = grains_report_len(&merged);
        if len > FACTS_BYTES_MAX {
            return Err(FunctionError::Failed(grains::too_large(len)));
        }
        self.dir
            .store_grains(&assigned)
            .map_err(|error| FunctionError::Failed(error.to_string()))?;

        self.assigned = assigned;
        self.merge();
        self.waiters.push(waiter);
        Ok(edit.returned)
    }

    /// Reads the assigned grains again, because `salt-call --local` may have changed their file.
    /// The known ones stay if the file cannot be read.
    fn reload_assigned(&mut self) {
        if let Ok(assigned) = self.dir.grains() {
            self.assigned = assigned;
        }
        self.merge();
    }

    fn merge(&mut self) {
        self.current =
            Arc::new(grains::merge_layers(&self.id, &self.host, &self.configured, &self.assigned));
        self.digest = grains::digest(&self.current);
    }

    /// Returns the grains to report and their digest, and marks the report as in flight. `ordinal`
    /// is the number that the masters have assigned to this minion.
    ///
    /// Returns `None` if the masters already have these grains, a report is in flight, or the
    /// grains were rejected or are too large.
    pub(super) fn next_call(&mut self, ordinal: Ordinal) -> Option<(Map, [u8; 32])> {
        if self.confirmed && self.reported == (ReportedFacts { ordinal, digest: self.digest }) {
            self.notify_waiters(&Ok(()));
            return None;
        }
        if self.in_flight || self.refused == Some(self.digest) {
            return None;
        }

        let len = grains_report_len(&self.current);
        if len > FACTS_BYTES_MAX {
            self.handle_invalid(
                self.digest,
                &format!(
                    "their size of {len} bytes exceeds the limit of {FACTS_BYTES_MAX}; remove or \
                     shorten some grains"
                ),
            );
            return None;
        }

        self.in_flight = true;
        Some((grains::reported(&self.current), self.digest))
    }

    /// Records that the masters have committed the grains with `digest`, for the minion that they
    /// number `ordinal`. Notifies the waiting callers if these are still the current grains.
    pub(super) fn handle_committed(&mut self, ordinal: Ordinal, digest: [u8; 32]) {
        self.in_flight = false;
        self.confirmed = true;
        let before = std::mem::replace(&mut self.reported, ReportedFacts { ordinal, digest });
        if before != self.reported
            && let Err(error) = self.dir.store_reported_facts(&self.reported)
        {
            tracing::warn!(%error, "cannot record in the data directory that the grains were \
                                    reported; they will be sent again after a restart, which is \
                                    harmless, but check that the directory is writable");
        }
        if digest == self.digest {
            self.notify_waiters(&Ok(()));
        }
    }

    /// Records that the report of the grains failed temporarily, so that it is sent again.
    pub(super) fn handle_failed(&mut self) {
        self.in_flight = false;
    }

    /// Records that the grains with `digest` were rejected permanently, and fails all waiting
    /// callers.
    pub(super) fn handle_invalid(&mut self, digest: [u8; 32], reason: &str) {
        tracing::error!(
            reason,
            "cannot report grains to the masters; targeting uses the previous grains until this \
             is fixed; correct the grains according to the reported reason"
        );
        self.in_flight = false;
        self.refused = Some(digest);
        self.notify_waiters(&Err(format!("cannot report the grains to the masters: {reason}")));
    }

    /// Gives `result` to the callers that wait for their changes to be committed.
    pub(super) fn notify_waiters(&mut self, result: &Result<(), AgentLoopError>) {
        for waiter in self.waiters.drain(..) {
            // The caller may have stopped waiting.
            let _ = waiter.send(result.clone());
        }
    }
}
