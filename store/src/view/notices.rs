//! Describes the conditions in the replicated state that an operator must know about to understand
//! a job's results.

use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_model::freeze::{FreezeScope, FreezeView, NAMED_MAX, name_some};
use saltern_model::rollback::freeze_notice;
use saltern_wire::catalog::{self, Flag};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::TreeKind;
use saltern_wire::freeze::{Blocks, RunSource};
use saltern_wire::job::Job;
use saltern_wire::plan::{APPLY_PLAN, AT_KEYWORD, PLAN};
use saltern_wire::stale::Staleness;
use saltern_wire::state_call::has_built_in_states;
use saltern_wire::{MinionId, Ordinal, Value};

impl Tables {
    /// Returns one line for each condition that affects `job` now: the freezes of its
    /// minions, a closed window, and environments that are not at the newest state of their
    /// sources.
    ///
    /// Only the minions in `readable` are named. `None` stands for all minions.
    pub fn job_notices(&self, job: &Job, readable: Option<&RoaringBitmap>) -> Vec<String> {
        let minions = readable.map_or_else(|| job.targets.clone(), |some| some & &job.targets);
        let freezes = self.freezes(Some(&minions));
        let mut notices: Vec<String> =
            freezes.iter().filter_map(|view| run_freeze_notice(job, view)).collect();
        if notices.len() > NAMED_MAX {
            notices.truncate(NAMED_MAX);
            notices.push("more minions are frozen; list them with `saltern status`".into());
        }

        if let Some(window) = self.window_awaited_by(job.jid) {
            notices.push(format!("the rest of the batch waits for {}", window.waiting_text()));
        }

        let silent = if job.follow { self.stock_minions_among(&minions) } else { Vec::new() };
        if !silent.is_empty() {
            notices.push(format!("stock minions send no live output: {}", name_some(&silent)));
        }

        let used =
            job.revisions.as_ref().filter(|_| !has_built_in_states(&job.function, &job.keywords));
        let Some(revisions) = used else { return notices };
        notices.extend(self.staging_notices(job, revisions));
        notices.extend(selected_revision_notice(job));
        notices.extend(stale_notices(job, revisions));

        let live = self.live();
        for FreezeView { freeze, scope, .. } in &freezes {
            let FreezeScope::Environment { tree, name } = scope else { continue };
            let row = live.index.environments.get(&(*tree, name.clone()));
            let current = row.and_then(|row| row.current()).map(|current| current.commit);
            let used = current.filter(|commit| revisions.for_tree(*tree).get(name) == Some(commit));
            notices.extend(used.map(|commit| freeze_notice(*tree, name, commit, freeze)));
        }
        notices
    }

    /// Returns whether `ordinal` belongs to an accepted stock minion.
    pub fn is_stock(&self, ordinal: Ordinal) -> bool {
        let live = self.live();
        let key = live.index.names.get(&ordinal).and_then(|id| live.index.keys.get(id));
        key.is_some_and(|key| key.stock.is_some())
    }

    /// Returns the sorted ids of the stock minions whose ordinals are in `minions`.
    pub fn stock_minions_among(&self, minions: &RoaringBitmap) -> Vec<MinionId> {
        let stock = minions.iter().filter(|number| self.is_stock(Ordinal(*number)));
        self.sorted_names(&stock.collect())
    }
}

/// Describes a freeze of state runs for `job`. A freeze of automatic runs concerns only the jobs
/// that run states and are not a part of the rollout that owns it.
fn run_freeze_notice(job: &Job, view: &FreezeView) -> Option<String> {
    match view.freeze.blocks {
        Blocks::AllRuns => return Some(view.to_string()),
        Blocks::NewRevisions => return None,
        Blocks::AutomaticRuns => {}
    }

    let workflow = job.cause.as_ref().and_then(|cause| cause.workflow());
    let is_own = workflow.is_some_and(|(_, jid)| view.freeze.owner.rollout() == Some(jid));
    if is_own || !catalog::has(&job.function, Flag::ReturnsStates) {
        return None;
    }

    let effect = match RunSource::of(job) {
        RunSource::Operator | RunSource::Local => "that does not stop this job",
        RunSource::Deployment(_) => "such a minion leaves out a queued apply that it gets late",
        RunSource::AutomaticWave => "such a minion loses its turn",
        RunSource::Automatic => "such a minion leaves out this job, unless it is a dry run",
    };
    Some(format!("{view}; {effect}"))
}

/// Names the stale sources of the environments that `job` selects. A job that runs states gets no
/// such notice, because its minions report the environments that they have really used.
fn stale_notices(job: &Job, revisions: &Revisions) -> Vec<String> {
    if catalog::has(&job.function, Flag::ReturnsStates) {
        return Vec::new();
    }

    let is_selected = |stale: &&Staleness| {
        let keyword = if stale.tree == TreeKind::Pillar { "pillarenv" } else { "saltenv" };
        let selected = job.keywords.get(keyword).and_then(Value::as_str).unwrap_or("base");
        stale.tree != TreeKind::Reactor
            && stale.environments.iter().any(|name| name.as_str() == selected)
    };
    revisions.stale.iter().filter(is_selected).map(ToString::to_string).collect()
}

/// States which revisions a plan uses, if its argument `at` has selected one.
fn selected_revision_notice(job: &Job) -> Option<String> {
    job.keywords.get(AT_KEYWORD).filter(|_| [PLAN, APPLY_PLAN].contains(&&*job.function))?;
    let name = job.keywords.get("saltenv").and_then(Value::as_str).unwrap_or("base");
    let commits = job.revisions.as_ref()?.for_tree(TreeKind::Files);
    let (_, commit) = commits.iter().find(|(environment, _)| environment.as_str() == name)?;
    Some(format!(
        "the plan uses files/{name} at the selected revision {}; the pillar and all other \
         environments are as they were when the plan was made",
        commit.short()
    ))
}
