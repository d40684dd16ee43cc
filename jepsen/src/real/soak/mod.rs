//! The parts that the soak test adds to a run: further hosts and servers, clients for the features
//! that no other workload uses, and the measurement of processes.
//!
//! The cluster is restored from a backup early in the run. From then on, the first master and the
//! first minion are measured and never stopped, so no restart hides a leak in them. Jobs expire
//! after a few minutes, so they are copied for the checkers before that.

mod restore;
mod script;
mod usage;

use super::client_context::ClientContext;
use super::settle::{list_stored_jobs, read_job};
use super::slapd::{PASSWORD, Slapd};
use super::testbed::{Layout, Testbed};
use super::workload::schedules::{self, RestoreTimes};
use super::workload::{WorkloadContext, stream};
use anyhow::Context;
use saltern_api_types::JobState;
use saltern_fleet::Environment;
use saltern_fleet::process::Process;
use saltern_lab::postgres::Postgres;
use saltern_lab::ssh::{SshHost, System};
use saltern_lab::stock::{Daemon, Release, Salt};
use saltern_wire::{JobId, Map};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use usage::Measured;

/// The time that is added to each pause of a client, so that the test needs less than one core.
const EXTRA_PAUSE: Duration = Duration::from_secs(4);

/// The pause between two passes that copy jobs. Two passes and the longest fault must fit into the
/// retention that the script sets.
const ARCHIVE_INTERVAL: Duration = Duration::from_secs(30);

/// The functions of the jobs that the checkers examine.
const CHECKED_FUNCTIONS: [&str; 2] = ["test.echo", "cmd.run"];

/// The large directories of a master's data.
const MASTER_PARTS: &[&str] = &["log", "state", "snapshots", "statistics", "repositories"];

/// The directories of a minion's data that fill up to a limit of their own.
const MINION_PARTS: &[&str] = &["objects", "undo"];

/// The share of the run's time that passes before the restore, as a divisor.
const RESTORE_AFTER: u32 = 6;

/// The environment variable that sets the length of the healthy period, in seconds.
const HEALTHY_VARIABLE: &str = "SALTERN_SOAK_HEALTHY_SECONDS";

/// The pause between two checks of the alerts and of `saltern doctor`.
const HEALTH_INTERVAL: Duration = Duration::from_secs(30);

/// A running soak test. Dropping it stops its tasks, hosts and servers.
pub(super) struct Soak {
    /// The tasks that end after the run has stopped.
    clients: JoinSet<anyhow::Result<()>>,
    /// The tasks that are also needed during the final reads.
    background: JoinSet<()>,
    /// The name of each feature, and the mean pause between its uses in seconds.
    features: Vec<(String, u64)>,
    /// The restore, once it has happened.
    restore: Option<RestoreTimes>,
    /// The command that attaches the SSH host.
    attach: Process,
    _servers: (SshHost, Daemon, Postgres, Slapd),
}

/// Writes the drop-in files of the masters and minions into `dir`, before they start.
///
/// Fails if the script does.
pub(super) async fn configure(layout: &Layout, dir: &Path) -> anyhow::Result<()> {
    script::call(dir, &["configure", &layout.masters.to_string()]).await.map(drop)
}

/// Watches the cluster under its load before the first fault, for a tenth of `run_time` or for
/// the time in [`HEALTHY_VARIABLE`]. After a fault, alerts are right to fire for up to an hour.
///
/// Fails as soon as an alert has fired or stays pending, or `saltern doctor` reports an error.
pub(super) async fn watch_health(
    context: &ClientContext,
    run_time: Duration,
) -> anyhow::Result<()> {
    let length = match std::env::var(HEALTHY_VARIABLE) {
        Ok(text) => Duration::from_secs(text.parse::<u64>().context(HEALTHY_VARIABLE)?),
        Err(_) => run_time / 10,
    };

    let begun = context.now();
    let elapsed = || context.now().saturating_sub(begun);
    while elapsed() < length {
        tokio::time::sleep(HEALTH_INTERVAL).await;
        let seconds = elapsed().as_secs();
        let checked = script::call(&context.dir, &["health", &seconds.to_string()]).await;
        checked.context("the cluster does not look healthy, although there was no fault")?;
        tracing::info!(seconds, "no alert has fired, and doctor reports no error");
    }
    Ok(())
}

impl Soak {
    /// Starts PostgreSQL, OpenLDAP, an attached SSH host and a stock minion, and prepares the
    /// features. Slows the clients down, and adds the features' definitions to `automation`.
    ///
    /// Fails if a program from `ops/setup --services` is missing, or if anything does not come up.
    pub(super) async fn set_up(
        testbed: &mut Testbed,
        automation: &mut Map,
    ) -> anyhow::Result<Self> {
        testbed.context.extra_pause = EXTRA_PAUSE;
        let dir = &testbed.dir;
        let fleet = &testbed.cluster.fleet;
        let cli = &fleet.binaries().cli;

        // The servers listen on loopback, which the masters cannot reach from their own hosts.
        let postgres = Postgres::start(&std::env::temp_dir()).await?;
        postgres.create_tables()?;
        let slapd = Slapd::start(&[("operator1", &["operators"])])?;
        let mut background = JoinSet::new();
        for (port, server) in [
            (5432, format!("127.0.0.1:{}", postgres.port)),
            (389, slapd.ldap_url.replace("ldap://", "")),
        ] {
            let listener = TcpListener::bind((testbed.net.own_address(), port)).await?;
            background.spawn(forward(listener, server));
        }

        let host = SshHost::start("ssh-1", System::Debian)?;
        std::fs::write(dir.join("roster"), host.access.roster())?;
        std::fs::write(dir.join("password"), PASSWORD)?;
        let definitions = script::call(dir, &["set-up", &cli.to_string_lossy()]).await?;
        automation.extend(serde_json::from_str::<Map>(&definitions)?);

        let roster = format!("--roster-file={}", dir.join("roster").display());
        let arguments = ["ssh", "attach", "ssh-1", roster.as_str()].map(String::from);
        let environment = Environment::from([("SALTERN_SERVER".into(), fleet.server_list())]);
        let attach = Process::start("ssh attach", cli, &arguments, dir, &environment)?;

        let salt = Salt::install(script::repository(), Release::V3008)?;
        let mut stock = Daemon::minion(&salt, "stock-1", &dir.join("stock-1"))?;
        stock.configure(json!({"master": testbed.net.masters()}))?;
        stock.start()?;
        script::call(dir, &["accept"]).await?;

        let mut features = Vec::new();
        for line in script::call(dir, &["list"]).await?.lines() {
            let (name, pause) = line.split_once(' ').context("a feature has no pause")?;
            features.push((name.to_owned(), pause.parse()?));
        }

        let _servers = (host, stock, postgres, slapd);
        Ok(Self { clients: JoinSet::new(), background, features, restore: None, attach, _servers })
    }

    /// Starts to use the features and to copy jobs.
    pub(super) fn start(&mut self, workloads: &WorkloadContext) {
        let context = &workloads.client_context;
        for (stream, (feature, pause)) in (stream::FEATURES..).zip(self.features.drain(..)) {
            self.clients.spawn(script::run(context.clone(), feature, pause, stream));
        }
        for master in 0..context.masters() {
            self.background.spawn(archive(workloads.clone(), master));
        }
    }

    /// Restores the cluster and starts the measurement, if that is due after `elapsed` of the
    /// `run_time`. Does so only once. Call it between two faults.
    ///
    /// Fails if the restore does.
    pub(super) async fn restore_if_due(
        &mut self,
        testbed: &mut Testbed,
        workloads: &WorkloadContext,
        elapsed: Duration,
        run_time: Duration,
    ) -> anyhow::Result<()> {
        if self.restore.is_some() || elapsed < run_time / RESTORE_AFTER {
            return Ok(());
        }

        self.restore = Some(restore::restore(testbed, workloads).await.context("the restore")?);
        for process in measured_processes(testbed, &self.attach)? {
            self.clients.spawn(process.run(testbed.context.clone()));
        }
        Ok(())
    }

    /// Waits for the last use of each feature, and returns the times of the restore. Call it after
    /// the run has stopped.
    ///
    /// Fails if the script could not be started, or if a measured process has exited.
    pub(super) async fn finish(&mut self) -> anyhow::Result<RestoreTimes> {
        while let Some(result) = self.clients.join_next().await {
            result??;
        }
        self.restore.clone().context("the run has ended before its restore")
    }
}

/// Returns the processes that no fault kills: the first master, the first minion, and the command
/// that attaches the SSH host.
fn measured_processes(testbed: &Testbed, attach: &Process) -> anyhow::Result<Vec<Measured>> {
    let master = &testbed.cluster.fleet.masters[0];
    let minion = &testbed.cluster.fleet.minions[0];
    Ok(vec![
        Measured {
            name: master.name.clone(),
            pid: master.process.as_ref().context("the first master is stopped")?.id(),
            data: Some(master.data()),
            parts: MASTER_PARTS,
        },
        Measured {
            name: minion.id.clone(),
            pid: minion.process.as_ref().context("the first minion is stopped")?.id(),
            data: Some(minion.data()),
            parts: MINION_PARTS,
        },
        Measured { name: "ssh attach".into(), pid: attach.id(), data: None, parts: &[] },
    ])
}

/// Connects every client of `listener` to the address `server`.
async fn forward(listener: TcpListener, server: String) {
    let mut connections = JoinSet::new();
    while let Ok((mut client, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let server = server.clone();
        connections.spawn(async move {
            let mut server = TcpStream::connect(server).await?;
            tokio::io::copy_bidirectional(&mut client, &mut server).await
        });
    }
}

/// Keeps copying the finished jobs of the master with index `master`, and from the first master
/// also the skips of schedules. The checkers report whatever expires without a copy as lost.
async fn archive(workloads: WorkloadContext, master: usize) {
    let mut finished = BTreeSet::new();
    loop {
        tokio::time::sleep(ARCHIVE_INTERVAL).await;
        match archive_jobs(&workloads.client_context, master, &finished).await {
            Ok(jids) => finished = jids,
            Err(error) => tracing::info!(master, %error, "cannot copy jobs now"),
        }
        if master == 0
            && let Err(error) = schedules::read_skips(&workloads).await
        {
            tracing::info!(%error, "cannot copy skips now");
        }
    }
}

/// Copies those jobs of `master` that were `finished` in the previous pass, and so have survived
/// the faults since then. Returns the jobs for the next pass.
async fn archive_jobs(
    context: &ClientContext,
    master: usize,
    finished: &BTreeSet<JobId>,
) -> anyhow::Result<BTreeSet<JobId>> {
    let mut next = BTreeSet::new();
    for job in list_stored_jobs(context, master).await? {
        let is_checked = CHECKED_FUNCTIONS.contains(&job.function.as_str());
        if !is_checked || job.state != JobState::Done || context.archive.has_job(master, job.jid) {
            continue;
        }

        if !finished.contains(&job.jid) {
            next.insert(job.jid);
        } else if let (_, Some(view)) = read_job(context, master, job.jid).await?
            // A master that has just restarted may show an earlier state.
            && view.summary.state == JobState::Done
        {
            context.archive.add_job(master, view);
        }
    }
    Ok(next)
}
