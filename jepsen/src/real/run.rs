//! Runs one mix (a set of workloads and faults) on real processes and checks the resulting history.
//!
//! After the cluster has started, clients work through three phases: a quiet one, one with fault
//! after fault, and one in which everything has healed. Then the clients stop, every master's data
//! is read, and the checkers run.
//!
//! A run does not pass if a requested fault was not observed or is impossible on this machine, if
//! fewer than 30 % of the operations of a phase or of a kind succeeded, if a workload achieved
//! nothing, or if the outcome of a write stayed unknown.
//!
//! The seed only fixes the plan. Processes, disks and networks have their own timing, so two runs
//! with the same seed can have different histories.

use super::mix::Mix;
use super::namespaces::MissingPrerequisite;
use super::nemesis::{InjectedFault, Nemesis};
use super::report::{FaultCounts, Report};
use super::settle;
use super::soak::{self, Soak};
use super::testbed::{Layout, MasterDown, Testbed};
use super::transports::{self, Transports};
use super::workload::schedules::Schedules;
use super::workload::{Workload, WorkloadContext, evidence, failover, reactor, reads};
use crate::check::{self, Verdict, Violation};
use crate::real::client_context::OpOutcome;
use crate::real::disks::PowerError;
use rand::RngExt;
use rand::seq::SliceRandom;
use saltern_history::{Op, Operation};
use saltern_wire::Map;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;
use tokio::task::JoinSet;

/// The number of minion processes that run the workloads' jobs.
const WORKERS: usize = 3;

/// The number of guests, which are minion processes whose keys the workloads accept, reject and
/// delete.
const GUESTS: usize = 2;

/// The number of minions in the swarm, which simulates many minions in one process. It is enough to
/// put minions on every master, and few enough for two cores.
const SWARM: usize = 20;

/// The length of the quiet phase at the start and of the healed phase at the end, each as a
/// percentage of the run's duration.
const QUIET_PERCENT: u32 = 8;

/// The minimum length of the quiet phase and of the healed phase.
const QUIET_MIN: Duration = Duration::from_secs(2);

/// The maximum number of seconds by which a phase is extended while too few operations have
/// succeeded.
const OVERTIME_SECONDS_MAX: u32 = 30;

/// The maximum time to wait for evidence that a fault took effect.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between two checks of whether a fault took effect.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum time that clients may take to stop. It lets each finish its current operation with
/// all retries.
const CLIENTS_STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// The maximum time that minions may take to attach to a master once everything has healed. It is
/// three times what a minion needs to leave a frozen master.
const ATTACHED_WITHIN: Duration = Duration::from_secs(60);

/// The options for one run of a mix (a named combination of workloads and faults) on real
/// processes.
#[derive(Debug, Clone)]
pub struct Options {
    /// The seed that determines the plan of faults and the clients' operations.
    pub seed: u64,
    /// The time for which the clients run, across all phases.
    pub time: Duration,
    /// The number of masters.
    pub masters: usize,
    /// Whether to also simulate power loss on the disks.
    pub power: bool,
    /// The name of the planted bug (a deliberate mistake that the checkers must find) to switch on,
    /// if any.
    pub planted: Option<String>,
    /// The number of reading clients, in the mixes that have any.
    pub readers: u64,
    /// The transports of the minions.
    pub transports: Transports,
}

/// A finished run, with its history and its report.
pub struct FinishedRun {
    /// All operations of the run.
    pub history: Vec<Operation>,
    /// The violations and statistics derived from the history.
    pub report: Report,
}

/// Returns the feature that this machine lacks (such as namespaces or disk mounts), if that is the
/// cause of `error`. Returns `None` for any other error.
pub fn missing_feature(error: &anyhow::Error) -> Option<MissingPrerequisite> {
    if let Some(absent) = error.downcast_ref::<MissingPrerequisite>() {
        return Some(absent.clone());
    }
    match error.downcast_ref::<PowerError>() {
        Some(PowerError::Unsupported(cause)) => Some(MissingPrerequisite(cause.clone())),
        Some(PowerError::Disk { .. }) | None => None,
    }
}

/// Runs a mix (a named combination of workloads and faults) in a new temporary directory and
/// returns its history and report. The directory is retained if the run does not pass. This process
/// must already be inside its own Linux namespaces (see [`super::namespaces`]).
///
/// Fails if the run cannot be carried out. [`missing_feature`] tells whether the cause is a feature
/// that this machine lacks.
pub async fn run(mix: &Mix, options: &Options) -> anyhow::Result<FinishedRun> {
    let dir = tempfile::Builder::new().prefix("saltern-real-").tempdir()?;
    match run_in(mix, options, dir.path()).await {
        Ok(mut finished) => {
            if finished.report.verdict() != Verdict::Pass {
                finished.report.kept = Some(keep(dir));
            }
            Ok(finished)
        }
        Err(error) if missing_feature(&error).is_some() => Err(error),
        Err(error) => {
            let replay_command = replay(mix, options);
            Err(error.context(format!(
                "logs and data are kept in {}; again: {replay_command}",
                keep(dir).display()
            )))
        }
    }
}

/// Retains the run's directory and returns its path. Data on the hosts' virtual disks is still
/// lost, because those disks disappear with the namespace.
fn keep(dir: tempfile::TempDir) -> std::path::PathBuf {
    dir.keep()
}

/// Returns the `saltern-jepsen` command line that repeats a run with the same seed and options.
pub fn replay(mix: &Mix, options: &Options) -> String {
    let Options { seed, time, masters, power, planted, readers, transports } = options;
    let power = if *power { " --power" } else { "" };
    let planted = planted.as_ref().map(|name| format!(" --planted {name}")).unwrap_or_default();
    let readers =
        if *readers == reads::CLIENTS { String::new() } else { format!(" --readers {readers}") };
    let transports = match transports {
        Transports::Zeromq => "",
        Transports::Quic => " --transport quic",
        Transports::Mixed => " --transport mixed",
    };
    let name = mix.name;
    let seconds = time.as_secs();
    format!(
        "saltern-jepsen real --mix {name} --seed {seed} --seconds {seconds} --masters \
         {masters}{power}{planted}{readers}{transports}"
    )
}

/// Starts a cluster in `dir`, runs the workloads and faults of `mix` (a test scenario), reads every
/// master's final data and checks the history.
///
/// There are three kinds of minion. Workers are processes that run jobs, guests are processes whose
/// keys come and go, and the swarm is one process that simulates many minions.
async fn run_in(mix: &Mix, options: &Options, dir: &Path) -> anyhow::Result<FinishedRun> {
    let layout = Layout {
        masters: options.masters,
        workers: WORKERS,
        guests: GUESTS,
        swarm: SWARM,
        spared: usize::from(mix.is_soak()),
        wires: mix.wires,
        transports: options.transports,
        disks: mix.disks || options.power,
        clocks: mix.clocks,
        master_extra: mix.master_extra(),
        planted: options.planted.clone(),
        seed: options.seed,
    };

    if mix.is_soak() {
        anyhow::ensure!(!options.power, "the soak test keeps one master running; omit --power");
        soak::configure(&layout, dir).await?;
    }
    let mut testbed = Testbed::start_all(layout, dir).await?;
    transports::verify(&mut testbed, "before the faults").await?;
    let mut automation = Map::new();
    let mut soak = None;
    if mix.is_soak() {
        soak = Some(Soak::set_up(&mut testbed, &mut automation).await?);
    }

    let workloads = WorkloadContext::new(&testbed)?;
    for minion in &workloads.guests[..] {
        // Start-up accepted the guests' keys. Record that, so that the checkers see the decisions.
        let op = Op::Decide { minion: minion.clone(), decision: "accept".into(), changed: true };
        workloads.client_context.history.note("setup", op, 0, workloads.client_context.now());
    }

    let has_reactor = mix.workloads.contains(&Workload::Reactor);
    if has_reactor {
        reactor::set_up(&workloads.client_context, &mut automation).await?;
    }
    let mut schedules = None;
    if mix.workloads.contains(&Workload::Schedules) {
        schedules = Some(Schedules::set_up(&workloads, &mut automation).await?);
    }

    // Run the workloads and the faults.
    if let Some(soak) = &mut soak {
        soak.start(&workloads);
    }
    let came_up = workloads.client_context.now();
    tracing::info!(ms = came_up.as_millis(), "everything is up");
    let phases = run_phases(mix, options, &mut testbed, &workloads, soak.as_mut()).await;
    let (fault_counts, skipped) = match phases {
        // A process no longer starts. Check the history so far, which names that process.
        Err(error) if error.is::<MasterDown>() => {
            tracing::error!(%error, "the run ends early, so unread results will count as lost");
            return Ok(ended_early(mix, options, &testbed, &workloads));
        }
        result => result?,
    };

    if let Some(soak) = &mut soak {
        let restore = soak.finish().await?;
        if let Some(schedules) = &mut schedules {
            schedules.restore = Some(restore);
        }
    }

    // Give the swarm's minions time to attach to a master again.
    if let Some(swarm) = &mut testbed.swarm {
        failover::wait_for_all(&workloads, swarm, ATTACHED_WITHIN).await;
    }
    transports::verify(&mut testbed, "after the faults").await?;

    // Stop the guests (the minions whose keys come and go) before the final reads. They enrol again
    // whenever their key is deleted, which would change the keys between those reads.
    for guest in &mut testbed.cluster.fleet.minions[WORKERS..] {
        guest.process = None;
    }

    // Let open jobs finish, then record what every master and disk holds. Schedules have to stop
    // first, because they keep opening jobs.
    if let Some(schedules) = schedules {
        schedules.read_all(&workloads).await?;
    }
    settle::wait_until_settled(&workloads.client_context).await;
    if has_reactor {
        reactor::read_all(&workloads.client_context).await?;
    }
    settle::read_all(&workloads).await?;

    let history = workloads.client_context.history.operations();
    let weather = testbed.net.packet_counts();
    let report = Report::new(
        mix,
        options,
        &history,
        fault_counts,
        skipped,
        testbed.power_cycles,
        weather,
        workloads.client_context.now(),
    );

    drop(soak);
    drop(testbed);
    Ok(FinishedRun { history, report })
}

/// Builds the result of a run that was cut short because a process no longer starts. Such a run has
/// no final reads.
fn ended_early(
    mix: &Mix,
    options: &Options,
    testbed: &Testbed,
    workloads: &WorkloadContext,
) -> FinishedRun {
    let history = workloads.client_context.history.operations();
    let weather = testbed.net.packet_counts();
    let now = workloads.client_context.now();
    let fault_counts = BTreeMap::new();
    let report = Report::new(
        mix,
        options,
        &history,
        fault_counts,
        Vec::new(),
        testbed.power_cycles,
        weather,
        now,
    );
    FinishedRun { history, report }
}

/// Runs the workloads through the quiet, fault and healed phases, and then stops them. Returns the
/// fault counts by nemesis (fault injector), and the reasons why any nemeses cannot run on this
/// machine.
async fn run_phases(
    mix: &Mix,
    options: &Options,
    testbed: &mut Testbed,
    workloads: &WorkloadContext,
    mut soak: Option<&mut Soak>,
) -> anyhow::Result<(BTreeMap<String, FaultCounts>, Vec<String>)> {
    // Leave out the nemeses that this machine does not support.
    let mut nemeses = Vec::new();
    let mut skipped = Vec::new();
    for nemesis in mix.nemeses(options.power) {
        match nemesis.check_supported(testbed) {
            Ok(()) => nemeses.push(nemesis),
            Err(absent) => skipped.push(absent.0),
        }
    }

    if nemeses.is_empty() {
        return Err(MissingPrerequisite(skipped.join("; ")).into());
    }

    // Start the clients and let them work undisturbed at first.
    let quiet = (options.time * QUIET_PERCENT / 100).max(QUIET_MIN);
    let mut clients = JoinSet::new();
    workloads.start(mix.workloads, options.readers, &mut clients);
    begin_phase(workloads, "quiet");
    if mix.is_soak() {
        soak::watch_health(&workloads.client_context, options.time).await?;
    }
    let begun = workloads.client_context.now();
    tokio::time::sleep(quiet).await;
    extend_phase_if_needed(workloads).await;
    begin_phase(workloads, "faults");

    let mut fault_counts: BTreeMap<String, FaultCounts> = BTreeMap::new();
    let mut next = 0;
    while next < nemeses.len()
        || workloads.client_context.now() < begun + options.time.saturating_sub(quiet)
    {
        // Use the nemeses round-robin. The loop condition gives each at least one turn, even in the
        // shortest run. The soak test shuffles them before each round.
        let count = nemeses.len();
        let turn = next % count;
        if mix.is_soak() && turn == 0 {
            nemeses.shuffle(&mut testbed.rng);
        }
        let nemesis = &mut nemeses[turn];
        next += 1;
        let observed = run_fault(nemesis.as_mut(), testbed).await?;
        let counts = fault_counts.entry(nemesis.name().to_owned()).or_default();
        counts.injected += 1;
        counts.observed += u32::from(observed);
        if let Some(swarm) = &mut testbed.swarm {
            failover::record_swarm_events(workloads, swarm);
        }
        pause(testbed, &mix.calm_ms).await;

        if let Some(soak) = &mut soak {
            let elapsed = workloads.client_context.now().saturating_sub(begun);
            soak.restore_if_due(testbed, workloads, elapsed, options.time).await?;
        }
    }

    // Heal everything and let the clients work undisturbed again.
    extend_phase_if_needed(workloads).await;
    begin_phase(workloads, "healed");
    testbed.recover_all().await?;
    tokio::time::sleep(quiet).await;
    extend_phase_if_needed(workloads).await;

    // Stop the clients and wait for their last operations.
    workloads.client_context.stop.cancel();
    let join_clients = async {
        while let Some(joined) = clients.join_next().await {
            joined?;
        }
        anyhow::Ok(())
    };

    match tokio::time::timeout(CLIENTS_STOP_TIMEOUT, join_clients).await {
        Ok(joined) => joined?,
        Err(_) => {
            anyhow::bail!("clients go on {} s after their end", CLIENTS_STOP_TIMEOUT.as_secs())
        }
    }

    testbed.recover_all().await?;
    Ok((fault_counts, skipped))
}

/// Injects one fault, waits for evidence of its effect, heals it and records it in the history.
/// Returns whether the effect was observed.
///
/// Fails if the fault cannot be injected, or if a master does not serve afterwards.
pub async fn run_fault(nemesis: &mut dyn Nemesis, testbed: &mut Testbed) -> anyhow::Result<bool> {
    let context = testbed.context.clone();
    let requested_at = context.now();
    testbed.fault_started_at = None;
    let injection = nemesis.inject(testbed).await;
    let InjectedFault { description, victims } = match injection {
        Ok(fault) => fault,
        Err(error) => return Err(error.context(format!("making the fault {:?}", nemesis.name()))),
    };

    // Date the fault from the moment that it took effect, since the nemesis may first have searched
    // for the leader for a long time.
    let begun = testbed.fault_started_at.take().unwrap_or(requested_at);
    tracing::info!(at_ms = begun.as_millis(), "{description}");

    // Hold the fault for a while, then wait for evidence of its effect.
    pause(testbed, &nemesis.hold_ms()).await;
    let deadline = context.now() + OBSERVE_TIMEOUT;
    let mut evidence = nemesis.evidence(testbed).await?;
    while evidence.is_none() && context.now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        evidence = nemesis.evidence(testbed).await?;
    }

    if let Err(error) = nemesis.heal(testbed).await {
        // A fault that does not heal is itself a violation. Continue the run, since it may reveal
        // more.
        testbed.record_process_failure(nemesis.name(), format!("{description}: {error:#}"));
    }

    tracing::info!(at_ms = context.now().as_millis(), seen = evidence, "healed");
    testbed.recover_all().await?;

    // Record a fault without evidence as refused, so that it does not count. A fault has no log
    // index, hence the 0.
    let observed = evidence.is_some();
    let outcome = if observed { OpOutcome::Done(0) } else { OpOutcome::Refused };
    context.record("nemesis", Op::Strike { strike: description, victims }, outcome, begun);
    Ok(observed)
}

/// Extends the current phase until enough client operations have succeeded, by at most 30 seconds.
/// On a busy machine faults take longer, while the pauses between them do not.
async fn extend_phase_if_needed(workloads: &WorkloadContext) {
    for _ in 0..OVERTIME_SECONDS_MAX {
        if check::has_enough_successes(&workloads.client_context.history.operations()) {
            return;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Sleeps for a random number of milliseconds from the range `ms`.
async fn pause(testbed: &mut Testbed, ms: &Range<u64>) {
    let pause = Duration::from_millis(testbed.rng.random_range(ms.clone()));
    tokio::time::sleep(pause).await;
}

/// Records in the history that the named phase begins now.
fn begin_phase(workloads: &WorkloadContext, phase: &str) {
    tracing::info!(at_ms = workloads.client_context.now().as_millis(), "phase {phase}");
    workloads.client_context.record(
        "nemesis",
        Op::Phase { phase: phase.to_owned() },
        OpOutcome::Done(0),
        workloads.client_context.now(),
    );
}

/// Returns all violations in the `history` of a run of `mix`. Besides the checkers' findings, these
/// include faults that were skipped or not observed, and workloads that achieved nothing.
pub fn judge(
    mix: &Mix,
    history: &[Operation],
    fault_counts: &BTreeMap<String, FaultCounts>,
    skipped: &[String],
) -> Vec<Violation> {
    // `Violation::Empty` means that the run tested too little to pass.
    let mut violations = check::check(history);
    for cause in skipped {
        violations
            .push(Violation::Empty(format!("a fault of this mix cannot be made here: {cause}")));
    }

    for workload in evidence::without_evidence(mix.workloads, history) {
        violations
            .push(Violation::Empty(format!("nothing came of the workload {:?}", workload.name())));
    }

    for (name, counts) in fault_counts {
        if counts.observed < counts.injected {
            let cause = format!(
                "{} of {} faults of the kind {name:?} were not observed",
                counts.injected - counts.observed,
                counts.injected
            );
            violations.push(Violation::Empty(cause));
        }
    }

    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Checks that a run gets the verdict `Unknown` if it tested less than its mix (test scenario)
    /// promises. The argument of `fault_counts` is how many times the one injected fault was
    /// observed.
    #[test]
    fn a_run_does_not_pass_with_a_skipped_fault_an_unobserved_fault_or_an_idle_workload() {
        let mix = super::super::mix::named("failover").expect("the mix exists");
        let operation = |process: &str, op: Op, begun_ns: u64| {
            let ended_ns = begun_ns as i64 + 1;
            Operation {
                process: process.into(),
                op,
                ok: true,
                revision: begun_ns,
                begun_ns,
                ended_ns,
            }
        };

        // Build a minimal history that passes.
        let victims = BTreeSet::from(["m1".to_owned()]);
        let values = BTreeMap::from([("r".to_owned(), 1)]);
        let mode = saltern_history::ReadMode::Consistent;
        let read = Op::ReadRegisters { mode, at_least: 0, stale: false, values: values.clone() };
        let mut history = vec![
            operation("nemesis", Op::Phase { phase: "faults".into() }, 1),
            operation("nemesis", Op::Strike { strike: "kill m1".into(), victims }, 2),
            operation("register-1", Op::SetRegister { register: "r".into(), value: 1 }, 4),
            operation("reads-1", read, 6),
        ];

        for master in ["m1", "m2"] {
            history.push(operation(master, Op::FinalKeys { keys: BTreeMap::new() }, 8));
            history.push(operation(master, Op::FinalRegisters { values: values.clone() }, 8));
        }

        let fault_counts =
            |observed| BTreeMap::from([("kill".to_owned(), FaultCounts { injected: 1, observed })]);
        assert_eq!(judge(&mix, &history, &fault_counts(1), &[]), []);

        // Remove the only read. Then add a skipped or an unobserved fault.
        history.remove(3);

        for (violations, expected) in [
            (
                judge(&mix, &history, &fault_counts(1), &[]),
                "nothing came of the workload \"reads\"",
            ),
            (
                judge(&mix, &history, &fault_counts(1), &["slow disk: no throttle".into()]),
                "slow disk: no throttle",
            ),
            (
                judge(&mix, &history, &fault_counts(0), &[]),
                "1 of 1 faults of the kind \"kill\" were not observed",
            ),
        ] {
            assert!(
                violations.iter().any(|violation| violation.to_string().contains(expected)),
                "{expected}: {violations:?}"
            );
            assert_eq!(Verdict::of(&violations), Verdict::Unknown);
        }
    }
}
