//! Kills the minion's agent, a job's supervisor process, or both, at every step of a job, while the
//! masters are reachable and while they are not. The job must run at most once, and all masters
//! must hold the same single outcome.
//!
//! Each way of dying has a minion of its own, and all of them die at the same time. Each round
//! repeats this with new jobs. A job counts its own runs in a file.

use anyhow::{Context, ensure};
use saltern_api_types::{JobState, SubmittedJob};
use saltern_fleet::jobs;
use saltern_fleet::process::kill_all_of;
use saltern_jepsen::real::faults::count_fired;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SETTLE_TIMEOUT};
use saltern_minion::executor::JobSpec;
use saltern_wait::Wait;
use saltern_wire::job::Progress;
use saltern_wire::job::Progress::{Failed, Interrupted, Returned};
use saltern_wire::target::TargetKind;
use saltern_wire::{JobId, decode};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The process that dies, and the moment at which it dies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KillMode {
    /// The minion's main process (the agent) aborts at the named fault-injection point.
    Agent(&'static str),
    /// The process that supervises the job aborts at the named fault-injection point.
    Supervisor(&'static str),
    /// The test kills the agent while the job runs.
    AgentByPid,
    /// The test kills the supervisor while the job runs.
    SupervisorByPid,
    /// The test kills the agent, the supervisor and their child processes while the job runs.
    BothByPid,
}

/// A test case: one way of dying, with the results that are acceptable for the job.
struct KillCase {
    mode: KillMode,
    /// The acceptable final states of the job.
    outcomes: &'static [Progress],
    /// The acceptable numbers of times that the job's command has run.
    runs: &'static [usize],
}

const fn kill_case(
    mode: KillMode,
    outcomes: &'static [Progress],
    runs: &'static [usize],
) -> KillCase {
    KillCase { mode, outcomes, runs }
}

/// All test cases, in the order of a job's steps. Each case uses the minion with the same index.
const KILL_CASES: [KillCase; 13] = [
    // Between the journal entry and the start of the job.
    kill_case(KillMode::Agent("journal.append.after"), &[Interrupted], &[0]),
    kill_case(KillMode::Agent("job.start.before"), &[Interrupted], &[0]),
    // Between the start and the result. The dying agent may or may not have handed the job to the
    // supervisor.
    kill_case(KillMode::Agent("job.start.after"), &[Returned, Interrupted], &[0, 1]),
    kill_case(KillMode::Agent("job.accept.after"), &[Returned], &[1]),
    kill_case(KillMode::Supervisor("job.run.before"), &[Interrupted], &[0]),
    kill_case(KillMode::AgentByPid, &[Returned], &[1]),
    kill_case(KillMode::SupervisorByPid, &[Interrupted], &[1]),
    kill_case(KillMode::BothByPid, &[Interrupted], &[1]),
    // Between the result and its storage in the outbox.
    kill_case(KillMode::Supervisor("job.run.after"), &[Interrupted], &[1]),
    kill_case(KillMode::Supervisor("outbox.rename.before"), &[Interrupted], &[1]),
    kill_case(KillMode::Supervisor("outbox.rename.after"), &[Returned], &[1]),
    // Between the outbox and the commit, and after the commit.
    kill_case(KillMode::Agent("outbox.send.before"), &[Returned], &[1]),
    kill_case(KillMode::Agent("outbox.remove.before"), &[Returned], &[1]),
];

/// The name of the file that ends a round's long-running jobs. A job whose processes the test kills
/// by pid runs until this file exists in the round's directory, or that directory is gone.
const ALL_KILLED: &str = "all-killed";

/// For each round, whether the masters are reachable when the killed minions restart.
const ROUNDS: [bool; 3] = [true, false, true];

/// Kills minions at each step of a job, one minion for each entry of `KILL_CASES`. Checks that no
/// job runs twice and that all masters agree on its outcome. The jobs record their runs in the
/// directory `marks`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_any_kill_at_any_step_a_job_runs_once_at_most_and_has_one_outcome_everywhere()
-> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_with(RealClusterOptions {
        masters: 3,
        minions: KILL_CASES.len(),
        ..RealClusterOptions::default()
    })
    .await?;
    for (round, reachable) in ROUNDS.into_iter().enumerate() {
        let marks = test_cluster.dir.path().join(format!("round-{round}"));
        std::fs::create_dir(&marks)?;
        let jobs = submit_all(&test_cluster, &marks).await?;
        for (number, case) in KILL_CASES.iter().enumerate() {
            kill_or_await_abort(&mut test_cluster, number, case.mode, jobs[number].jid, &marks)
                .await
                .with_context(|| format!("round {round}, {:?}", case.mode))?;
        }

        // Release the jobs that still run, and restart the dead minions. In some rounds the masters
        // are frozen meanwhile.
        std::fs::write(marks.join(ALL_KILLED), "")?;
        if !reachable {
            test_cluster
                .cluster
                .fleet
                .masters
                .iter()
                .for_each(|master| master.process.iter().for_each(|process| process.freeze()));
        }

        for number in 0..KILL_CASES.len() {
            if test_cluster.cluster.fleet.minions[number].process.is_none() {
                test_cluster.cluster.fleet.start_minion(number)?;
            }
        }

        if !reachable {
            // Wait long enough for every minion to read its data directory and fail to connect.
            tokio::time::sleep(Duration::from_millis(1_500)).await;

            test_cluster
                .cluster
                .fleet
                .masters
                .iter()
                .for_each(|master| master.process.iter().for_each(|process| process.thaw()));
        }

        check_outcomes(
            &test_cluster,
            &jobs,
            &marks,
            &format!("round {round}, masters reachable: {reachable}"),
        )
        .await?;
    }

    // No minion may have sent two different outcomes for one job.
    for minion in &test_cluster.cluster.fleet.minions {
        let log = std::fs::read_to_string(minion.dir.join("log"))?;
        ensure!(
            !log.contains("already have a different result of this job"),
            "{} sent two outcomes:\n{log}",
            minion.id
        );
    }

    Ok(())
}

/// Submits one job for each minion, after arming the injected crash that the minion's test case
/// calls for, if any. The jobs record their runs in the directory `marks`.
async fn submit_all(test_cluster: &RealCluster, marks: &Path) -> anyhow::Result<Vec<SubmittedJob>> {
    let mut submitted = Vec::new();
    let mut client = test_cluster.cluster.client_of(&[0, 1, 2]);
    for (number, case) in KILL_CASES.iter().enumerate() {
        let work = match case.mode {
            KillMode::Agent(point) | KillMode::Supervisor(point) => {
                test_cluster.faults_of_minion(number).arm(&format!("{point}=abort"))?;
                "true".to_owned()
            }
            KillMode::AgentByPid | KillMode::SupervisorByPid | KillMode::BothByPid => {
                format!(
                    "while [ -d {0} ] && [ ! -e {0}/{ALL_KILLED} ]; do sleep 0.2; done",
                    marks.display()
                )
            }
        };

        let mark = run_log_of(marks, number);
        let script = format!("echo run >> {}; {work}; echo done", mark.display());
        let id = &test_cluster.cluster.fleet.minions[number].id;
        let job = jobs::job(TargetKind::List, id, "cmd.run", &[script.into()]);
        submitted.push(jobs::submit(&mut client, &job).await?);
    }

    Ok(submitted)
}

/// Returns the file to which the job of minion `number` appends a line on each run.
fn run_log_of(marks: &Path, number: usize) -> PathBuf {
    marks.join(format!("minion-{number}"))
}

/// Brings about the death that `mode` describes on minion `number`. If the minion's main process is
/// dead afterwards, its `process` field is `None`.
///
/// The agent is the minion's main process, and a supervisor is the child process that runs one job.
/// `Agent` and `Supervisor` wait for an injected abort. The `…ByPid` modes kill the process once
/// the job `jid` has recorded its start in the directory `marks`.
async fn kill_or_await_abort(
    test_cluster: &mut RealCluster,
    number: usize,
    mode: KillMode,
    jid: JobId,
    marks: &Path,
) -> anyhow::Result<()> {
    let minion = &mut test_cluster.cluster.fleet.minions[number];
    match mode {
        KillMode::Agent(_) => {
            let process = &mut minion.process;
            Wait::here()
                .until_some(|| process.as_mut().and_then(|process| process.exit_message()))
                .await
                .context("the agent did not die")?;
            *process = None;
        }
        KillMode::Supervisor(point) => {
            // The log spans all rounds, so wait for one abort more than was counted before. A file
            // carries that count from round to round.
            let log = minion.dir.join("log");
            let count_file = marks.join("..").join(format!("seen-{number}"));
            let earlier_aborts = std::fs::read_to_string(&count_file)
                .ok()
                .and_then(|text| text.parse().ok())
                .unwrap_or(0);
            let aborts = Wait::here()
                .until_some(|| {
                    let aborts = count_fired(&std::fs::read_to_string(&log).ok()?, point);
                    (aborts > earlier_aborts).then_some(aborts)
                })
                .await;
            std::fs::write(&count_file, aborts.context("the supervisor did not die")?.to_string())?;
        }
        KillMode::AgentByPid | KillMode::SupervisorByPid | KillMode::BothByPid => {
            let mark = run_log_of(marks, number);
            Wait::new("the job starts").until(|| mark.exists()).await?;

            // The job's `.started` file holds the pid of its supervisor.
            let started = minion.data().join("jobs").join(format!("{jid}.started"));
            match mode {
                KillMode::SupervisorByPid => {
                    let work: JobSpec = decode(&std::fs::read(started)?)?;
                    let pid = i32::try_from(work.pid).ok().and_then(rustix::process::Pid::from_raw);
                    rustix::process::kill_process(
                        pid.context("a pid")?,
                        rustix::process::Signal::KILL,
                    )?;
                }
                KillMode::BothByPid => {
                    // Dropping the handle kills the agent.
                    minion.process = None;
                    ensure!(kill_all_of(&minion.dir) > 0, "the supervisor and its job ran");
                }
                KillMode::AgentByPid | KillMode::Agent(_) | KillMode::Supervisor(_) => {
                    minion.process.take().context("it runs")?.kill();
                }
            }
        }
    }

    Ok(())
}

/// Checks that each job has the same single outcome on every master, and that the outcome and the
/// number of runs are acceptable for its test case.
async fn check_outcomes(
    test_cluster: &RealCluster,
    submitted: &[SubmittedJob],
    marks: &Path,
    context: &str,
) -> anyhow::Result<()> {
    for ((number, case), job) in KILL_CASES.iter().enumerate().zip(submitted) {
        let context = format!("{context}, {:?}", case.mode);
        let mut first = None;
        for master in 0..3 {
            let mut client = test_cluster.cluster.client(master);
            let view = jobs::wait(&mut client, job.jid, SETTLE_TIMEOUT).await?;
            ensure!(
                view.summary.state == JobState::Done,
                "{context}: still open: {:?}",
                view.missing
            );
            ensure!(
                view.returns.len() == 1,
                "{context}: {} outcomes, missing {:?}",
                view.returns.len(),
                view.missing
            );

            let returns = first.get_or_insert_with(|| view.returns.clone());
            ensure!(
                *returns == view.returns,
                "{context}: masters differ: {returns:?} and {:?}",
                view.returns
            );

            let outcome = view.returns.values().next().context("one")?;
            ensure!(case.outcomes.contains(&outcome.state), "{context}: {outcome:?}");
            ensure!(
                outcome.state != Failed && !outcome.value.is_null(),
                "{context}: without a reason: {outcome:?}"
            );
        }

        let runs =
            std::fs::read_to_string(run_log_of(marks, number)).unwrap_or_default().lines().count();
        ensure!(case.runs.contains(&runs), "{context}: ran {runs} times");
    }

    Ok(())
}
