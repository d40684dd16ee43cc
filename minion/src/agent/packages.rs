//! Connects the inventory of packages to the agent's loop: checks the package manager's files,
//! starts collections, and hands their reports to the reporter.

use super::core::{AgentCore, FinishedWork};
use crate::config::Config;
use crate::dir::MinionDataDir;
use crate::executor::Executor;
use crate::modules::Context;
use crate::packages::{Collection, PackageSource, RefreshPlan, Watcher, without_url_details};
use crate::statistics::Moment;
use futures::FutureExt;
use saltern_states::is_state_run_in_progress;
use saltern_wire::Value;
use saltern_wire::packages::{INVENTORY, InventoryProblem, PackageReport, PreparedReport};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The file in the data directory that holds the [`RefreshPlan`]. It exists once the minion has
/// collected its packages.
const PLAN_FILE: &str = "package_refresh";

/// The time between two checks of the package manager's files. A change has settled when two checks
/// agree.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The time after which a collection is stopped. A mirror can hang for ever.
const COLLECTION_TIMEOUT: Duration = Duration::from_secs(600);

/// The time after which a collection gives way to a state run. A state waits twice as long for the
/// package manager's lock.
const GIVE_WAY_AFTER: Duration = Duration::from_secs(60);

/// The state of a minion that reports its packages, or has done so before.
pub(super) struct PackageWatch {
    source: Arc<dyn PackageSource>,
    watcher: Watcher,
    /// The time of the next check, or `None` during a collection.
    pub(super) next_check: Option<Duration>,
}

/// The result of a collection.
pub(super) struct FinishedCollection {
    report: Result<PackageReport, InventoryProblem>,
    has_refreshed: bool,
}

impl PackageWatch {
    /// Prepares the watch. Returns `None` if the minion has nothing to tell the masters.
    pub(super) fn open(
        config: &Config,
        dir: &MinionDataDir,
        executor: &dyn Executor,
    ) -> Option<Self> {
        let source = executor.packages(config).filter(|_| !config.states.is_masterless)?;

        // A damaged plan costs only an early refresh.
        let plan = dir.load_record(PLAN_FILE).unwrap_or(Some(RefreshPlan::default()));
        if !config.package_inventory && plan.is_none() {
            return None;
        }

        let may_refresh = config.package_refresh && !config.states.salt.shadow;
        let watcher = Watcher::new(&config.id, plan.unwrap_or_default(), may_refresh);
        Some(Self { source, watcher, next_check: Some(Duration::ZERO) })
    }

    fn save_plan(&self, dir: &MinionDataDir) {
        if let Err(error) = dir.store_record(PLAN_FILE, &self.watcher.plan) {
            tracing::warn!(%error, "cannot save the time of the next refresh of the package index; \
                                    check that the data directory is writable");
        }
    }
}

impl AgentCore {
    /// Checks the package manager's files if that is due, and starts a collection if one is.
    pub(super) fn poll_packages(&mut self, now: Duration) {
        let is_due = |watch: &mut PackageWatch| watch.next_check.is_some_and(|due| now >= due);
        let Some(mut watch) = self.packages.take_if(is_due) else { return };
        watch.next_check = Some(now + CHECK_INTERVAL);

        let moment = Moment::of(self.io.clock.as_ref());
        match self.check_packages(&mut watch, moment) {
            Ok(()) => self.packages = Some(watch),
            Err(problem) => self.calls.packages.handle_report(Err(problem), moment),
        }
    }

    /// Passes the result of a collection on to the watcher and the reporter.
    pub(super) fn handle_collection(&mut self, finished: FinishedCollection) {
        let Some(watch) = &mut self.packages else { return };
        let FinishedCollection { mut report, has_refreshed } = finished;
        let now = Moment::of(self.io.clock.as_ref());

        watch.next_check = Some(now.monotonic + CHECK_INTERVAL);
        watch.watcher.handle_collected(report.as_ref().ok(), now.wall_ms);
        if has_refreshed {
            watch.watcher.handle_refreshed(now.wall_ms);
            watch.save_plan(&self.dir);
        }

        // A message may quote the address of a repository, with its password.
        if let Ok(PackageReport { error: Some(message), .. })
        | Err(InventoryProblem::Failed(message)) = &mut report
        {
            let mut masked = Value::from(message.as_str());
            self.executor.mask(&mut masked);
            *message = without_url_details(masked.as_str().unwrap_or_default());
        }

        let prepared = report
            .and_then(|report| PreparedReport::new(&report).map_err(InventoryProblem::Invalid));
        self.calls.packages.handle_report(prepared, now);
    }

    /// Starts a collection if one is due. Fails if this agent will never make a report.
    fn check_packages(
        &mut self,
        watch: &mut PackageWatch,
        now: Moment,
    ) -> Result<(), InventoryProblem> {
        if !self.config.package_inventory {
            return Err(InventoryProblem::Disabled);
        }

        // A minion that has never reached its cluster cannot report anything. A state run must
        // find the package manager unlocked, and its index unchanged.
        if self.rules.trust.master_list().is_none()
            || self.state_runs().next().is_some()
            || is_state_run_in_progress(&self.config.data_dir)
        {
            return Ok(());
        }

        let context = self.context();
        let fingerprint = watch.source.fingerprint(&context.grains);
        let fingerprint = fingerprint.ok_or(InventoryProblem::Unsupported)?;
        let Some(collection) = watch.watcher.handle_check(fingerprint, now.wall_ms) else {
            return Ok(());
        };
        watch.save_plan(&self.dir);
        watch.next_check = None;

        let source = Arc::clone(&watch.source);
        let handle = self.loop_handle.clone();
        let data_dir = self.config.data_dir.clone();
        let work = async move {
            let refresh = collection == Collection::Refresh
                && !handle.is_in_blackout(&context, INVENTORY).await;
            let finished = collect(source.as_ref(), &context, &data_dir, refresh).await;
            FinishedWork::Packages(Box::new(finished))
        };
        self.futures.push(work.boxed());
        Ok(())
    }
}

/// Makes a report. If the `refresh` gives none, the packages are still listed with the old index.
async fn collect(
    source: &dyn PackageSource,
    context: &Context,
    data_dir: &Path,
    refresh: bool,
) -> FinishedCollection {
    let mut report = inventory_in_time(source, context, data_dir, refresh).await;
    if refresh && let Err(problem) = &report {
        let error = Some(problem.to_string());
        let listed = inventory_in_time(source, context, data_dir, false).await;
        report = listed.map(|listed| PackageReport { error, ..listed });
    }

    let has_refreshed = refresh && report.as_ref().is_ok_and(|report| report.error.is_none());
    FinishedCollection { report, has_refreshed }
}

/// Makes a report once no state run holds its lock in `data_dir`. Fails if that takes too long.
async fn inventory_in_time(
    source: &dyn PackageSource,
    context: &Context,
    data_dir: &Path,
    refresh: bool,
) -> Result<PackageReport, InventoryProblem> {
    while is_state_run_in_progress(data_dir) {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }

    let mut inventory = source.inventory(context.clone(), refresh);
    let mut elapsed = Duration::ZERO;
    loop {
        if let Ok(report) = tokio::time::timeout(CHECK_INTERVAL, &mut inventory).await {
            return report;
        }
        elapsed += CHECK_INTERVAL;

        let must_give_way = elapsed >= GIVE_WAY_AFTER && is_state_run_in_progress(data_dir);
        if must_give_way || elapsed >= COLLECTION_TIMEOUT {
            return Err(InventoryProblem::Failed(format!(
                "it did not end within {}; check the host's repositories",
                saltern_wire::time::human(elapsed)
            )));
        }
    }
}
