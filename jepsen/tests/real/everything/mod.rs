//! The mix with everything at once: all kinds of work on all kinds of minion, under faults.
//!
//! ```text
//!   workloads ─▶ masters ─┬─▶ ZeroMQ, QUIC and stock minions ─▶ log of runs ─┬─▶ checks
//!                         └─▶ returner ─▶ rows in PostgreSQL ────────────────┘
//! ```
//!
//! The seed decides the order of the faults and the choices of the workloads. Processes have their
//! own timing, so two runs with one seed can differ.

mod evidence;
mod faults;
mod fleet;
mod hosts;
mod operator;
mod workloads;

use crate::support::namespace;
use anyhow::{Context, ensure};
use evidence::Evidence;
use faults::Faults;
use fleet::{Fleet, Kind};
use futures::future::try_join_all;
use hosts::Essential;
use operator::{Operator, now_ms};
use saltern_jepsen::real::{namespaces, settle};
use saltern_lab::stock::Daemon;
use std::path::Path;
use std::time::Duration;
use workloads::{Definitions, Workload};

/// The time for which faults go on at least, unless `SALTERN_EVERYTHING_SECONDS` gives another.
const FAULT_SECONDS: u64 = 100;

/// The time by which faults are extended at most, while a workload has done too little.
const OVERTIME_MAX: Duration = Duration::from_secs(150);

/// The time that rules and the returner get to catch up after the last operation.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(90);

/// The pause between two readings of the evidence.
const READ_INTERVAL: Duration = Duration::from_secs(2);

/// The random stream of the work after the checks.
const CONCLUSION_STREAM: u64 = 99;

/// The random stream of the first workload. The lowest ones belong to the faults and the polls.
const FIRST_STREAM: u64 = 100;

/// The number of violations that a failed run prints.
const VIOLATIONS_SHOWN: usize = 50;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_workloads_keep_their_promises_under_faults() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        let launcher = namespaces::launcher().unwrap_or_else(|error| saltern_skip::skip(error));

        // The namespaces have no network from which to install Salt.
        fleet::install_salt()?;
        let name = "everything::all_workloads_keep_their_promises_under_faults";
        return namespace::run_under(launcher, name);
    }

    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let seed = setting("SALTERN_EVERYTHING_SEED", 1)?;
    let seconds = setting("SALTERN_EVERYTHING_SECONDS", FAULT_SECONDS)?;
    let dir = tempfile::Builder::new().prefix("saltern-everything-").tempdir()?;

    let result = run(dir.path(), seed, Duration::from_secs(seconds)).await;
    result.with_context(|| format!("seed {seed}; logs are kept in {}", dir.keep().display()))
}

/// Returns the number in the environment variable `name`, or `default` if that is not set.
fn setting(name: &str, default: u64) -> anyhow::Result<u64> {
    let Ok(text) = std::env::var(name) else { return Ok(default) };
    text.parse().with_context(|| format!("{name} is not a number"))
}

/// Runs all workloads in `dir`, with faults for at least `time`. Fails with the violations.
async fn run(dir: &Path, seed: u64, time: Duration) -> anyhow::Result<()> {
    let (mut fleet, stock) = Fleet::start(dir, seed).await?;
    let result = exercise(&mut fleet, stock, time).await;

    // The database's own directory is deleted with it.
    let log = fleet.postgres.lock().await.log_path();
    let copied = std::fs::copy(log, dir.join("postgres.log"));
    result.and(copied.map(drop).context("cannot keep the log of PostgreSQL"))
}

/// Does the work of [`run`] on the started `fleet` and its `stock` minion.
async fn exercise(fleet: &mut Fleet, stock: Daemon, time: Duration) -> anyhow::Result<()> {
    let mut faults = Faults::new(fleet, stock);
    let mut workloads = workloads::all();

    let mut definitions = Definitions::new(fleet).await?;
    for workload in &workloads {
        workload.define(&mut definitions);
    }
    definitions.push(fleet).await?;

    let mut clients = Vec::new();
    let demands: Vec<_> = workloads.iter().map(|each| (each.name(), each.kinds())).collect();
    let essentials: Vec<_> = workloads.iter().flat_map(|each| each.essentials()).collect();
    for (stream, workload) in (FIRST_STREAM..).zip(&mut workloads) {
        let mut operator = Operator::new(fleet, stream);
        workload.begin(&mut operator).await.context(workload.name())?;
        clients.push(drive(workload.as_mut(), operator));
    }

    let attack = attack(fleet, &mut faults, &demands, &essentials, time);
    let (_, mut violations) = tokio::try_join!(try_join_all(clients), attack)?;

    violations.extend(judge(fleet, &faults, &workloads).await?);
    violations.extend(fleet.process_failures().await?);
    ensure_none(&violations)?;

    let mut operator = Operator::new(fleet, CONCLUSION_STREAM);
    for workload in &mut workloads {
        let name = workload.name();
        ensure_none(&workload.conclude(&mut fleet.testbed, &mut operator).await.context(name)?)?;
    }
    Ok(())
}

/// Fails with the first `violations`, if there are any.
fn ensure_none(violations: &[String]) -> anyhow::Result<()> {
    let shown = violations[..violations.len().min(VIOLATIONS_SHOWN)].join("\n");
    ensure!(violations.is_empty(), "{} violations:\n{shown}", violations.len());
    Ok(())
}

/// Lets `workload` operate until the faults have ended, and then ends it.
async fn drive(workload: &mut dyn Workload, mut operator: Operator) -> anyhow::Result<()> {
    let mut round = 0;
    while !operator.context.stop.is_cancelled() {
        workload.operate(&mut operator, round).await.context(workload.name())?;
        operator.context.sleep_random(&mut operator.rng, 500..2_500).await;
        round += 1;
    }
    workload.end(&mut operator).await.context(workload.name())
}

/// Injects faults until each kind has had its turn, `time` has passed, and the runs meanwhile meet
/// `demands` and `essentials`. Then stops the workloads.
///
/// Returns the reasons why the run proves too little.
async fn attack(
    fleet: &mut Fleet,
    faults: &mut Faults,
    demands: &[(&str, &[Kind])],
    essentials: &[Essential],
    time: Duration,
) -> anyhow::Result<Vec<String>> {
    let context = fleet.testbed.context.clone();
    let end = context.now() + time;
    let from_ms = now_ms();

    loop {
        faults.inject_next(&mut fleet.testbed).await?;
        if !faults.have_all_had_a_turn() || context.now() < end {
            continue;
        }

        let mut runs = hosts::read_runs(&context.dir)?;
        runs.retain(|run| run.started_ms >= from_ms);
        let mut shortfalls = hosts::shortfalls(&runs, demands);
        shortfalls.extend(hosts::missing(&runs, essentials));
        if shortfalls.is_empty() || context.now() > end + OVERTIME_MAX {
            tracing::info!("runs under faults: {:?}", hosts::tally(&runs));
            context.stop.cancel();
            return Ok([shortfalls, faults.unobserved.clone()].concat());
        }
    }
}

/// Waits until the cluster is at rest, and returns the violations. Writes the evidence into the
/// file `evidence`.
///
/// Work that is still on its way looks lost, so the checks are repeated until they pass twice with
/// the same runs. Waiting hides no other violation, because the evidence only grows.
async fn judge(
    fleet: &Fleet,
    faults: &Faults,
    workloads: &[Box<dyn Workload>],
) -> anyhow::Result<Vec<String>> {
    let context = &fleet.testbed.context;
    let deadline = context.now() + CATCH_UP_TIMEOUT;
    let mut passed_with = None;
    loop {
        settle::wait_until_settled(context).await;
        let evidence = Evidence::read(fleet, &faults.crashes).await?;
        let mut violations = evidence.check_work_has_ended();
        for workload in workloads {
            let name = workload.name();
            let found = workload.check(&evidence).into_iter();
            violations.extend(found.map(|violation| format!("{name}: {violation}")));
        }

        let passes_with = violations.is_empty().then_some(evidence.runs.len());
        if (passes_with.is_some() && passes_with == passed_with) || context.now() > deadline {
            tracing::info!("{}", evidence.summary());
            std::fs::write(context.dir.join("evidence"), format!("{evidence:#?}"))?;
            return Ok(violations);
        }
        passed_with = passes_with;
        tokio::time::sleep(READ_INTERVAL).await;
    }
}
