//! Describes the open work that a freeze or a rollback of an environment pauses (ADR 130).

use crate::error::StoreError;
use crate::index::Index;
use crate::machine::open_work::{Unwanted, find};
use crate::table::overlay::Read;
use crate::table::{absent_if_bad, job, orchestration};
use crate::tables::Tables;
use saltern_model::access::{Actor, ReadScope};
use saltern_model::open_work::{OpenWork, OpenWorkList, OpenWorkView, WorkKind};
use saltern_wire::Ordinal;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::id::TokenId;

impl Tables {
    /// Returns the work that `actor` would pause or name by a rollback to `restored` now.
    ///
    /// Fails if the tables cannot be read.
    pub fn open_work(
        &self,
        tree: TreeKind,
        environment: &Environment,
        restored: ObjectId,
        actor: &Actor,
    ) -> Result<Vec<OpenWork>, StoreError> {
        let unwanted = Unwanted { tree, environment, restored: Some(restored) };
        let time = self.time();
        self.read_checked(|live| find(&live.kv, &live.index, time, Some(actor), &unwanted))
    }

    /// Describes the part of `work` that is still stored, and that a caller with this `scope` and
    /// `token` may read.
    ///
    /// Fails if the tables cannot be read.
    pub fn describe_open_work(
        &self,
        work: &[OpenWork],
        scope: &ReadScope,
        token: Option<TokenId>,
    ) -> Result<OpenWorkList, StoreError> {
        let mut items = Vec::new();
        for one in work {
            items.extend(self.read_checked(|live| {
                absent_if_bad(describe(&live.kv, &live.index, *one, scope, token))
            })?);
        }
        Ok(OpenWorkList { items, is_limited: !scope.is_unrestricted() })
    }
}

/// Describes `work`, unless the list of its kind would hide it from the caller.
fn describe(
    read: &impl Read,
    index: &Index,
    work: OpenWork,
    scope: &ReadScope,
    token: Option<TokenId>,
) -> Result<Option<OpenWorkView>, StoreError> {
    let OpenWork { jid, kind, is_spared } = work;
    let is_readable = |minion: u32| {
        scope.is_unrestricted()
            || index.names.get(&Ordinal(minion)).is_some_and(|id| scope.contains(id))
    };

    let name_and_user = match kind {
        WorkKind::Batch | WorkKind::WaitingJob | WorkKind::RuleJob => {
            let row = job::get(read, jid)?.filter(|row| row.expected.iter().any(is_readable));
            let decoded = row.map(|row| job::decode_job(jid, &row.job)).transpose()?;
            decoded.map(|decoded| (decoded.function, decoded.user))
        }
        WorkKind::Orchestration => {
            let summary = orchestration::record(read, jid)?.map(|record| record.summary);
            let summary = summary.filter(|summary| summary.is_visible_to(scope, token));
            summary.map(|summary| (summary.name, summary.user))
        }
        WorkKind::Rollout => {
            let record = index.automations.rollouts.get(&jid);
            let record = record.filter(|record| record.spec.minions.iter().all(is_readable));
            record.map(|record| {
                (format!("plan {}", record.spec.request.plan), record.actor.name.clone())
            })
        }
    };
    Ok(name_and_user.map(|(name, user)| OpenWorkView { jid, kind, is_spared, name, user }))
}
