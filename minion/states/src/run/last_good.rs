//! Decides whether a state run is good, and records it as the last good run of its SLS (ADR 127).
//!
//! A run is good if it has really applied whole SLS files from the masters, and all of it has
//! succeeded, including its health checks.

use super::apply::Applying;
use super::engine::Engine;
use super::plan::SlsUseChanges;
use super::prefetch::environment_of;
use super::undo::FormerRevisions;
use crate::undo::holds::{self, RunRevisions};
use saltern_sls::BASE;
use saltern_sls::compile::Low;
use saltern_sls::run::{FinishedState, Run};
use saltern_wire::files::TreeKind;
use saltern_wire::last_good::{DatedRevision, GoodRun, LastGood, LastGoodReport};
use saltern_wire::session::Call;
use saltern_wire::{ClusterId, Value};

/// The verbs whose states come from their arguments instead of the state tree.
const AD_HOC_VERBS: [&str; 4] = ["single", "high", "template", "template_str"];

/// The arguments with which a run is not the host's highstate.
const SELECTING_ARGUMENTS: [&str; 4] = ["mods", "topfn", "whitelist", "exclude"];

/// A real run of SLS files of a cluster, which is good if it succeeds and is whole.
pub(super) struct ClusterRun {
    founding_cluster: ClusterId,
    run: GoodRun,
    /// The environments that the run's pillar came from.
    used_pillar: Vec<String>,
    /// Whether earlier revisions were chosen for the run on purpose.
    pub is_rollback: bool,
    /// Whether the run applies every state of its SLS.
    is_whole: bool,
}

impl ClusterRun {
    /// Returns the revisions of the files and the pillar that the run uses.
    pub(super) fn revisions(&self) -> RunRevisions {
        let files = self.run.files.iter().map(|revision| (TreeKind::Files, revision));
        let pillar = self.run.pillar.iter().filter(|(environment, _)| {
            let name = environment.as_str();
            name == BASE || self.used_pillar.iter().any(|used| used == name)
        });
        let used = files.chain(pillar.map(|revision| (TreeKind::Pillar, revision)));
        used.map(|(tree, (name, dated))| (format!("{tree}/{name}"), *dated)).collect()
    }
}

impl Applying<'_> {
    /// Notes that the run is about to apply `low`, and marks the SLS that are new or that it takes
    /// back as unknown. Must be called before the first state, since the run may be killed.
    ///
    /// The undo journal gets the record from before and after that, and the changes that the run
    /// has made to the `sls_uses`.
    pub(super) fn begin_cluster_run(&mut self, low: &Low, sls_uses: SlsUseChanges) {
        self.cluster_run = self.describe_cluster_run(low);
        let Some(ClusterRun { founding_cluster, run, used_pillar, is_rollback, .. }) =
            &self.cluster_run
        else {
            return;
        };

        self.engine.update_last_good(*founding_cluster, |record| {
            let before = record.clone();
            record.begin(run, used_pillar, *is_rollback);
            if let Some(recording) = self.engine.recording() {
                recording.keep_former(FormerRevisions {
                    founding_cluster: *founding_cluster,
                    run: run.clone(),
                    last_good_before: before,
                    last_good: record.clone(),
                    sls_uses,
                });
            }
        });
    }

    /// Notes that the states of `run` have finished. A state with its own `test` argument has only
    /// predicted its changes, so the run is then not whole.
    pub(super) fn finish_cluster_run(&mut self, run: &Run) {
        let is_predicted = |finished: &FinishedState| {
            finished.report.result.is_none() && finished.report.has_changes()
        };
        if let Some(cluster_run) = &mut self.cluster_run {
            cluster_run.is_whole &= !run.finished().iter().any(is_predicted);
        }
    }

    /// Returns `None` unless this is a real run of SLS files of a cluster.
    pub(super) fn describe_cluster_run(&self, low: &Low) -> Option<ClusterRun> {
        let is_ad_hoc = AD_HOC_VERBS.contains(&self.options.verb) || self.options.patch.is_some();
        if !self.mode.is_real() || is_ad_hoc {
            return None;
        }
        let args = self.options.args;
        let context = &self.engine.run_context;
        let revisions = context.remote.as_ref()?.revisions().ok()?;
        let ages = revisions.ages.as_deref()?;
        let founding_cluster = ages.founding_cluster;
        let is_rollback = ages.undoes.is_some();

        // An SLS without states of its own counts too, unless it may have been excluded.
        let exclude = args.non_empty("exclude");
        let with_states = low.states().map(|state| (environment_of(state), state.sls.clone()));
        let rendered = self.rendered.sls.iter().filter(|_| exclude.is_none()).cloned();
        let pillar = context.template_data.master_pillar.borrow().clone();
        let pillar = pillar.map(|pillar| pillar.environments.clone()).unwrap_or_default();
        let mut run = GoodRun {
            job: self.engine.host.context.job.filter(|jid| !jid.is_local()),
            is_by_rollout: self.options.health_period.is_some(),
            ..GoodRun::at(revisions, with_states.chain(rendered), &pillar)?
        };
        if SELECTING_ARGUMENTS.iter().all(|name| args.non_empty(name).is_none()) {
            run = run.into_highstate(self.options.call.saltenv.as_deref());
        }

        let is_whole = args.get("id_").is_none()
            && !exclude.is_some_and(excludes_ids)
            && !self.rendered.has_disabled_states;
        Some(ClusterRun { founding_cluster, run, used_pillar: pillar, is_rollback, is_whole })
    }
}

impl Engine {
    /// Records `succeeded`, a run in which no state and no health check has failed.
    pub(super) fn record_good_run(&self, succeeded: ClusterRun) {
        let revisions = succeeded.revisions();
        let ClusterRun { founding_cluster, run, is_whole, is_rollback, .. } = succeeded;
        if is_whole && !self.host.is_stopped() {
            // After a rollback, the current revision is still the one that was undone.
            holds::lift(&self.data_dir, &revisions, |environment, name| {
                !is_rollback
                    && run.all_sls().any(|own| own.0.as_str() == environment && own.1 == name)
            });
            self.update_last_good(founding_cluster, |record| record.merge(run));
        }
    }

    /// Returns the revision that the current job names for each environment. Returns `None` if no
    /// master has sent the job, or if its revisions are unknown.
    pub(super) fn job_revisions(&self) -> Option<RunRevisions> {
        self.host.context.job.filter(|jid| !jid.is_local())?;
        let revisions = self.run_context.remote.as_ref()?.revisions().ok()?;

        let mut dated = RunRevisions::new();
        for tree in [TreeKind::Files, TreeKind::Pillar] {
            for (name, &commit) in revisions.for_tree(tree) {
                let age = revisions.ages.as_ref()?.of(tree, name)?;
                dated.insert(format!("{tree}/{name}"), DatedRevision { commit, age });
            }
        }
        Some(dated)
    }

    /// Returns the founding id of the cluster, or `None` if the run has no revisions from one.
    pub(super) fn founding_cluster(&self) -> Option<ClusterId> {
        let revisions = self.run_context.remote.as_ref()?.revisions().ok()?;
        Some(revisions.ages.as_deref()?.founding_cluster)
    }

    /// Applies `change` to the host's record, and passes the result to the agent. The agent lets a
    /// run wait briefly for a new record, and then repeats the report by itself.
    pub(super) fn update_last_good(
        &self,
        founding_cluster: ClusterId,
        change: impl FnOnce(&mut LastGood),
    ) {
        let report = |record: LastGood| {
            let Some(masters) = &self.run_context.templates.masters else { return };
            let call = Call::LastGood(Box::new(LastGoodReport { record, replaces: None }));
            if let Err(reason) = masters.send_and_wait(call) {
                tracing::debug!(
                    reason = reason.to_string(),
                    "this host's last good revisions are not reported yet"
                );
            }
        };
        crate::last_good::update(&self.data_dir, founding_cluster, change, report);
    }
}

/// Returns whether the argument `exclude` names single states, and not only whole SLS files.
fn excludes_ids(exclude: &Value) -> bool {
    let items = exclude.as_array().map_or(std::slice::from_ref(exclude), Vec::as_slice);
    items.iter().any(|item| !item.is_string() && item.get("sls").is_none())
}
