//! Keeps a job that has waited from undoing the work of a newer job.
//!
//! Kept jobs run in their order, but a new job, such as that of `startup_states`, can reach the
//! minion before them. The minion therefore records which job last applied each SLS, and at which
//! revisions.
//!
//! An automatic job can be late, too. A schedule's batch may wait a day for its maintenance window,
//! and would then take back what a rollout has changed in the meantime.
//!
//! **Invariant.** A job that was kept for an offline minion, or is automatic, never applies an SLS
//! that a newer job has applied at other revisions.

use super::applied::{AppliedRecord, OrderedJob};
use super::{Digest, REFUSED};
use crate::run::apply::Applying;
use crate::run::engine::Engine;
use saltern_sls::compile::Low;
use saltern_wire::JobId;
use saltern_wire::hold::RunSource;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// The number of recorded SLS above which those outside the latest run are forgotten.
const SLS_MAX: usize = 20_000;

/// One job's use of one SLS.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct SlsUse {
    job: OrderedJob,
    /// The digest of the revisions of the SLS's environment and of the pillar.
    revisions: Digest,
}

impl Applying<'_> {
    /// Fails with the reason if this is a real run of a kept or an automatic job, and a newer job
    /// has applied one of the SLS in `low` at other revisions.
    pub(super) fn refuse_if_overtaken(&self, low: &Low) -> Result<(), String> {
        let location = &self.engine.run_context.location;
        if location.runs_after.is_none() && location.source != RunSource::Automatic {
            return Ok(());
        }

        let applied = AppliedRecord::load(&self.engine.data_dir);
        for (sls, own) in self.sls_uses(low) {
            if let Some(last) = applied.sls_uses.get(&self.engine.digest_key().digest_bytes(&sls))
                && last.job.is_newer_than(own.job)
                && last.revisions != own.revisions
            {
                return Err(format!(
                    "{REFUSED}no state was applied, because the newer job {} has already applied \
                     SLS '{sls}' at another revision; submit this job again if it is still needed",
                    last.job.jid
                ));
            }
        }
        Ok(())
    }

    /// Records that this job applies the SLS in `low`. Must be called before the first state, since
    /// a run that is killed may have changed the host too.
    pub(super) fn record_sls_uses(&self, low: &Low) {
        let uses = self.sls_uses(low);
        if uses.is_empty() {
            return;
        }

        AppliedRecord::update(&self.engine.data_dir, |applied| {
            if applied.sls_uses.len() > SLS_MAX {
                applied.sls_uses.clear();
            }
            for (sls, own) in uses {
                applied.sls_uses.insert(self.engine.digest_key().digest_bytes(sls), own);
            }
        });
    }

    /// Returns this job's use of each SLS in `low`, by name. Returns nothing unless the call is a
    /// job that really applies the masters' files.
    fn sls_uses(&self, low: &Low) -> BTreeMap<String, SlsUse> {
        let mut uses = BTreeMap::new();
        let context = &self.engine.run_context;
        let (Some(jid), Some(pinned)) = (self.engine.host.context.job, &context.location.revisions)
        else {
            return uses;
        };
        if !self.mode.is_real() {
            return uses;
        }

        for state in low.states() {
            if !state.sls.is_empty()
                && !uses.contains_key(&state.sls)
                && let Some(files) = self.engine.revision_of(state)
            {
                let revisions =
                    self.engine.digest_key().digest_value(&json!([files, pinned.pillar]));
                uses.insert(state.sls.clone(), SlsUse { job: self.engine.ordered(jid), revisions });
            }
        }
        uses
    }
}

impl Engine {
    /// Returns the place of `jid`, the id of the job that this engine runs, in the order of jobs.
    pub(super) fn ordered(&self, jid: JobId) -> OrderedJob {
        OrderedJob { generation: self.run_context.location.generation, jid }
    }
}
