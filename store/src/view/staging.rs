//! Selects the staged revisions of protected environments for plans, and says what jobs and
//! rollouts do with them (ADR 129).

use crate::index::Index;
use crate::machine::staging::{promotion_of, staged_among};
use crate::table::freeze::of_environment;
use crate::tables::Tables;
use saltern_model::access::Actor;
use saltern_model::rollout::{Rollout, RolloutSpec, RolloutStatus};
use saltern_model::staging::{Promotion, StagedRevision};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::job::Job;
use saltern_wire::plan::{APPLY_PLAN, PLAN};

impl Tables {
    /// Puts the newest staged revision of an environment into `revisions`, with its age. Returns
    /// `false` instead if none is newer than the current one, or if the environment is frozen.
    pub fn select_staged(
        &self,
        revisions: &mut Revisions,
        tree: TreeKind,
        name: &Environment,
    ) -> bool {
        let live = self.live();
        let row = live.index.environments.get(&(tree, name.clone()));
        let Some(staged) = row.and_then(|row| row.staged().next()) else { return false };
        if of_environment(&live.index.freezes, tree, name).is_some() {
            return false;
        }

        let ages = revisions.ages.as_deref_mut();
        let (commits, ages) = match tree {
            TreeKind::Files => (&mut revisions.files, ages.map(|ages| &mut ages.files)),
            TreeKind::Pillar => (&mut revisions.pillar, ages.map(|ages| &mut ages.pillar)),
            TreeKind::Reactor | TreeKind::Binaries => return false,
        };
        commits.insert(name.clone(), staged.commit);
        if let Some(ages) = ages {
            ages.insert(name.clone(), staged.age());
        }
        true
    }

    /// Lets a rollback at `revisions` also undo every revision that is staged now, because a plan
    /// may have brought it to a host. Call this before [`Self::mark_as_rollback`].
    pub fn allow_undoing_staged(&self, revisions: &mut Revisions) {
        let live = self.live();
        let staged = live.index.environments.values().filter_map(|row| row.staged().next());
        if let Some(ages) = &mut revisions.ages {
            ages.undoes = staged.map(|revision| revision.age()).chain(ages.undoes).max();
        }
    }

    /// Returns those of `revisions` that are staged, and so have never been current.
    pub fn staged_among(&self, revisions: &Revisions) -> Vec<StagedRevision> {
        staged_among(&self.live().index, revisions)
    }

    /// Returns whether any environment of `tree` keeps a revision that has never been current.
    pub fn has_staged(&self, tree: TreeKind) -> bool {
        let live = self.live();
        let rows = live.index.environments.values().filter(|row| row.tree == tree);
        rows.flat_map(|row| &row.revisions).any(|revision| revision.is_staged)
    }

    /// Returns what the rollout `spec` of `actor` would promote if it succeeded now on all of its
    /// minions, or `None` if none of its revisions is staged.
    pub fn promotion_of(&self, actor: &Actor, spec: &RolloutSpec) -> Option<Promotion> {
        let live = self.live();
        promotion_of(&live.index, live.index.time, actor, spec, &spec.minions)
    }

    /// Returns one line for each staged revision that `job` uses, and for each that it leaves out.
    /// `revisions` are those of the job.
    pub(super) fn staging_notices(&self, job: &Job, revisions: &Revisions) -> Vec<String> {
        let live = self.live();
        let is_of_rollout = job
            .cause
            .as_ref()
            .and_then(|cause| cause.workflow())
            .is_some_and(|(_, id)| live.index.automations.rollouts.contains_key(&id));

        let mut notices = Vec::new();
        for staged in staged_among(&live.index, revisions) {
            if job.function == PLAN {
                notices.push(format!(
                    "the plan uses the staged {staged}; a rollout can promote it, but `saltern \
                     apply` does not"
                ));
            } else if job.function == APPLY_PLAN && !is_of_rollout {
                notices.push(format!(
                    "the job applies the staged {staged}, but does not promote it; its minions \
                     refuse the current revision until you run `{}`, or go back with `saltern \
                     plan --at`",
                    staged.promote_command()
                ));
            }
        }

        for row in live.index.environments.values() {
            let Some((newest, current)) = row.staged().next().zip(row.current()) else { continue };
            let used = revisions.for_tree(row.tree).get(&row.name);
            if used == Some(&current.commit) && newest.commit != current.commit {
                let staged = StagedRevision::of(row.tree, &row.name, newest);
                let waiting = match of_environment(&live.index.freezes, row.tree, &row.name) {
                    Some(_) => format!("the staged {staged} waits for the end of its freeze"),
                    None => staged.waiting_text(),
                };
                notices.push(format!(
                    "the job uses the current revision {} of a protected environment, while \
                     {waiting}",
                    current.commit.short()
                ));
            }
        }
        notices
    }
}

/// Says whether `rollout` will promote, or has promoted, the staged revisions of its plan. Returns
/// `None` if the plan has none.
pub(super) fn rollout_notice(index: &Index, rollout: &Rollout) -> Option<String> {
    if rollout.status() == RolloutStatus::Succeeded {
        return rollout.promotion.as_ref().map(Promotion::result_text);
    }

    let may_pass = &rollout.spec.minions - (rollout.skipped() | rollout.failed());
    let promotion = promotion_of(index, index.time, &rollout.actor, &rollout.spec, &may_pass)?;
    Some(if rollout.stop.is_some() { promotion.failure_text() } else { promotion.forecast_text() })
}
