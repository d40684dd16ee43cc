//! A rolling upgrade to a version with a higher feature level, while jobs, a schedule and an
//! orchestration run. Nothing may be lost or run twice.
//!
//! In the first test, the new version is this build with `SALTERN_NEXT_LEVEL`. The old one is in
//! the directory `SALTERN_OLD_PROGRAMS`, or else is this build without that switch. The second test
//! compiles a version with other code, and also checks what differs between the two.
//!
//! The tests print the longest pause between two writes, but do not judge it.

use crate::support::machine::REPOSITORY;
use crate::support::{old_programs, programs_in};
use anyhow::{Context, ensure};
use saltern_api_types::ClusterStatus;
use saltern_api_types::endpoints::{ChangeSetting, Endpoint, ShowClusterStatus};
use saltern_client::Client;
use saltern_fleet::binaries::Binaries;
use saltern_fleet::burst::Burst;
use saltern_fleet::process::Process;
use saltern_jepsen::real::{
    RealCluster, RealClusterOptions, SETTLE_TIMEOUT, assert_exact, describe_output,
};
use saltern_model::automation::reaction::ReactionRecord;
use saltern_system::clock::SystemClock;
use saltern_wait::Wait;
use saltern_wire::cast;
use saltern_wire::feature_level::LEVEL;
use saltern_wire::io::Clock;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const MASTERS: [usize; 3] = [0, 1, 2];
const MINIONS: usize = 2;

/// The feature level of the new version.
const NEXT_LEVEL: u32 = LEVEL + 1;

/// The number of steps of the orchestration. One ends at each of the nine rolling restarts, and the
/// last one after the activation.
const STEPS: usize = 10;

/// The interval of the schedule, in seconds.
const SCHEDULE_SECONDS: u64 = 2;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Version {
    Old,
    New,
}

/// The way in which a master is taken out of service.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Stop {
    /// The master is drained first, as the runbook says.
    Drained,
    /// The master only gets SIGTERM.
    Signalled,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_loses_nothing_and_can_be_undone_until_activation() -> anyhow::Result<()> {
    upgrade_under_load(Upgrade::start(old_programs()?, None).await?).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_to_a_build_with_other_code_loses_nothing() -> anyhow::Result<()> {
    let script = format!("{REPOSITORY}/jepsen/upgrade/build");
    let output = Command::new(&script).stderr(Stdio::inherit()).output()?;
    ensure!(output.status.success(), "{script} failed");
    let patched = programs_in(Path::new(String::from_utf8(output.stdout)?.trim()));

    upgrade_under_load(Upgrade::start(Binaries::find()?, Some(patched)).await?).await
}

/// Upgrades, goes back, upgrades again and activates the level, and then checks all the work.
async fn upgrade_under_load(mut upgrade: Upgrade) -> anyhow::Result<()> {
    let orchestration = upgrade.start_automations()?;
    let stop = CancellationToken::new();
    let client = || upgrade.test.cluster.client_of(&MASTERS);
    let jobs = tokio::spawn(submit_jobs(upgrade.test.burst("jobs", 0.3)?, client(), stop.clone()));
    let writes = tokio::spawn(write(client(), Arc::clone(&upgrade.pause_ms), stop.clone()));

    // Upgrade all masters and one minion. The level is offered, but does not rise by itself.
    upgrade.roll(Version::New, Stop::Drained).await?;
    upgrade.restart_minion(1, Version::New).await?;
    upgrade.wait_for_offer().await?;

    // Go back, and upgrade again.
    upgrade.roll(Version::Old, Stop::Signalled).await?;
    upgrade.restart_minion(1, Version::Old).await?;
    upgrade.roll(Version::New, Stop::Signalled).await?;
    upgrade.restart_minion(1, Version::New).await?;

    // The other minion keeps the old version until after the activation.
    upgrade.check_activation().await?;
    upgrade.check_new_setting().await?;
    upgrade.check_old_version_refuses().await?;
    upgrade.restart_minion(0, Version::New).await?;
    upgrade.check_new_function()?;

    stop.cancel();
    println!("{} writes", writes.await??);
    let jobs = jobs.await??;
    let tally = upgrade.test.settle(&jobs, &MASTERS).await?;
    assert_exact(&tally, jobs.submitted.len() * MINIONS, "a rolling upgrade");
    ensure!(tally.returned > 0 && tally.interrupted == 0, "{} interrupted", tally.interrupted);
    println!("{} jobs", jobs.submitted.len());

    upgrade.check_orchestration(&orchestration)?;
    upgrade.check_schedule().await
}

/// A cluster that is being upgraded.
struct Upgrade {
    test: RealCluster,
    old: Binaries,
    /// The programs with `jepsen/upgrade/next.patch`, if those are the new version.
    patched: Option<Binaries>,
    /// The version that each minion runs.
    minions: [Version; MINIONS],
    /// The number of the orchestration's steps that may end.
    released_steps: usize,
    /// The longest time between two acknowledged writes since the current round of restarts began.
    pause_ms: Arc<AtomicU64>,
}

impl Upgrade {
    /// Starts a cluster of the old version.
    async fn start(old: Binaries, patched: Option<Binaries>) -> anyhow::Result<Self> {
        let options = RealClusterOptions {
            masters: MASTERS.len(),
            minions: MINIONS,
            programs: Some(old.clone()),
            ..RealClusterOptions::default()
        };
        let test = RealCluster::start_with(options).await?;
        let minions = [Version::Old; MINIONS];
        Ok(Self { test, old, patched, minions, released_steps: 0, pause_ms: Arc::default() })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.test.dir.path().join(name)
    }

    /// Runs the `saltern` that was installed last with the words of `command`, and returns its
    /// output. Fails unless it succeeds.
    fn saltern(&self, masters: &[usize], command: &str) -> anyhow::Result<String> {
        let output = self.test.saltern(masters, &Vec::from_iter(command.split(' ')))?;
        ensure!(output.status.success(), "{command}: {}", describe_output(&output));
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Starts a schedule and an orchestration whose jobs append a line to a file. Returns the id of
    /// the orchestration.
    fn start_automations(&self) -> anyhow::Result<String> {
        let dir = self.test.dir.path().display();
        let schedule = json!({ "schedule": { "tick": {
            "function": "cmd.run", "args": [format!("echo >>{dir}/ticks")], "tgt": "minion-2",
            "seconds": SCHEDULE_SECONDS, "missed": "all", "maxrunning": 50,
        }}});
        std::fs::write(self.path("schedule.yaml"), schedule.to_string())?;
        self.saltern(&MASTERS, &format!("automation push {dir}/schedule.yaml --yes"))?;

        let mut sls = String::new();
        for step in 0..STEPS {
            let script =
                format!("cd {dir}; echo {step} >>steps; until [ -e go{step} ]; do sleep 0.2; done");
            let call = json!([
                { "name": "cmd.run" }, { "tgt": "minion-1" }, { "arg": [script] }, { "timeout": 600 },
            ]);
            sls += &format!("step{step}:\n  salt.function: {call}\n");
        }
        std::fs::create_dir(self.path("tree"))?;
        std::fs::write(self.path("tree/steps.sls"), sls)?;
        self.saltern(&MASTERS, &format!("files push {dir}/tree"))?;
        let started = self.saltern(&MASTERS, "orchestration start steps --async")?;
        let id = started.split(|c: char| !c.is_ascii_digit()).find(|word| word.len() == 20);
        Ok(id.with_context(|| format!("no id in {started}"))?.into())
    }

    /// Lets the next step of the orchestration end.
    fn release_step(&mut self) -> anyhow::Result<()> {
        std::fs::write(self.path(&format!("go{}", self.released_steps)), "")?;
        self.released_steps += 1;
        Ok(())
    }

    /// Restarts each master with `version`, the leader last.
    async fn roll(&mut self, version: Version, stop: Stop) -> anyhow::Result<()> {
        let leader = self.test.leader(0).await?;
        let first = (leader + 1) % 3;
        self.pause_ms.store(0, Ordering::Relaxed);

        for number in [first, (leader + 2) % 3, leader] {
            if number == leader && matches!(version, Version::New) {
                self.require_refusal(first, NEXT_LEVEL, "upgrade it first").await?;
            }

            let name = self.test.cluster.fleet.masters[number].name.clone();
            self.release_step()?;
            if stop == Stop::Drained {
                self.saltern(&MASTERS, &format!("cluster drain {name} --yes"))?;
            }
            self.stop_master(number).await?;
            self.start_master(number, version)?;
            self.wait_until_caught_up(number).await?;
            if stop == Stop::Drained {
                self.saltern(&MASTERS, &format!("cluster undrain {name} --yes"))?;
            }

            match version {
                _ if number == leader => {}
                Version::Old => self.check_mixed_masters(number, leader).await?,
                Version::New => self.check_mixed_masters(leader, number).await?,
            }
        }

        // Wait for one more write, so that a pause which has not ended yet is counted too.
        let earlier_ms = self.pause_ms.swap(0, Ordering::Relaxed);
        let pause_ms = Wait::here()
            .until_ok(async || {
                let latest_ms = self.pause_ms.load(Ordering::Relaxed);
                ensure!(latest_ms > 0, "the writes have stopped");
                Ok(latest_ms.max(earlier_ms))
            })
            .await?;
        println!("to {version:?}, {stop:?}: the longest pause between writes was {pause_ms} ms");
        Ok(())
    }

    async fn stop_master(&mut self, number: usize) -> anyhow::Result<()> {
        terminate(self.test.cluster.fleet.masters[number].process.take()).await
    }

    /// Makes `version` the one that processes start with from now on.
    fn install(&mut self, version: Version) -> anyhow::Result<()> {
        let programs = match (version, &self.patched) {
            (Version::Old, _) => self.old.clone(),
            (Version::New, Some(patched)) => patched.clone(),
            (Version::New, None) => Binaries::find()?,
        };
        self.test.cluster.fleet.set_binaries(programs);
        Ok(())
    }

    fn start_master(&mut self, number: usize, version: Version) -> anyhow::Result<()> {
        const SWITCH: &str = "SALTERN_NEXT_LEVEL";
        self.install(version)?;

        let fleet = &mut self.test.cluster.fleet;
        fleet.masters[number].environment.remove(SWITCH);
        if version == Version::New && self.patched.is_none() {
            fleet.masters[number].environment.insert(SWITCH.into(), "1".into());
        }
        Ok(fleet.start_master(number)?)
    }

    async fn restart_minion(&mut self, number: usize, version: Version) -> anyhow::Result<()> {
        terminate(self.test.cluster.fleet.minions[number].process.take()).await?;
        self.install(version)?;
        self.minions[number] = version;
        Ok(self.test.cluster.fleet.start_minion(number)?)
    }

    /// Uses the differences of the patched version through the masters `old` and `new`, and checks
    /// that all masters still have the same state.
    async fn check_mixed_masters(&mut self, old: usize, new: usize) -> anyhow::Result<()> {
        if self.patched.is_none() {
            return Ok(());
        }

        // The new master proposes this setting, so every replica has to refuse it alike.
        for (via, words) in [(old, "unknown setting"), (new, "feature level has no setting")] {
            let result = self.saltern(&[via], "config set motto onward");
            let error = result.err().context("the setting was accepted too early")?.to_string();
            ensure!(error.contains(words), "{error}");
        }

        self.check_new_function()?;
        self.wait_for_equal_states().await
    }

    /// Checks through each master that exactly the patched minions have the new function.
    fn check_new_function(&self) -> anyhow::Result<()> {
        if self.patched.is_none() {
            return Ok(());
        }

        for via in MASTERS {
            for (minion, version) in self.test.cluster.fleet.minions.iter().zip(self.minions) {
                let call = ["run", "--timeout", "2m", &minion.id, "test.double", "ha"];
                let output = self.test.saltern(&[via], &call)?;
                let text = describe_output(&output);
                let is_right = match version {
                    Version::Old => !output.status.success() && text.contains("is not available"),
                    Version::New => output.status.success() && text.contains("haha"),
                };
                ensure!(is_right, "{version:?} minion through master {via}: {text}");
            }
        }
        Ok(())
    }

    /// Checks that the activated level allows the patched version's setting, and that the old
    /// command line and the old minion still work.
    async fn check_new_setting(&mut self) -> anyhow::Result<()> {
        if self.patched.is_none() {
            return Ok(());
        }

        self.saltern(&MASTERS, "config set motto onward")?;
        self.install(Version::Old)?;
        ensure!(self.saltern(&MASTERS, "--consistent config get motto")?.contains("onward"));
        self.saltern(&MASTERS, "audit --verify")?;
        self.check_new_function()?;
        self.wait_for_equal_states().await
    }

    /// Waits until the masters have compared their hashes, which cover every earlier log entry.
    /// Fails if they differ.
    async fn wait_for_equal_states(&self) -> anyhow::Result<()> {
        let mut client = self.test.cluster.client_of(&MASTERS);
        let applied = client.send(ShowClusterStatus.consistent()).await?.log_index.0 as f64;
        for number in MASTERS {
            Wait::here()
                .within(SETTLE_TIMEOUT)
                .until_ok(async || {
                    let checked = self.test.metric(number, "saltern_state_checked_index")?;
                    ensure!(checked >= applied, "entry {applied} is not compared yet");
                    Ok(())
                })
                .await?;
            let differs_at = self.test.metric(number, "saltern_state_divergence_index")?;
            ensure!(differs_at == 0.0, "the masters' states differ at entry {differs_at}");
        }
        Ok(())
    }

    /// Waits until the master `number` serves, and every master reports that one may fail.
    async fn wait_until_caught_up(&mut self, number: usize) -> anyhow::Result<()> {
        self.test.cluster.wait_for_serving(number, SETTLE_TIMEOUT).await?;
        self.wait_for_all("a failure tolerance of 1", |status| status.failure_tolerance == 1).await
    }

    async fn wait_for_all(
        &mut self,
        what: &str,
        condition: fn(&ClusterStatus) -> bool,
    ) -> anyhow::Result<()> {
        for number in MASTERS {
            self.test.cluster.wait(number, what, ShowClusterStatus, condition).await?;
        }
        Ok(())
    }

    async fn wait_for_offer(&mut self) -> anyhow::Result<()> {
        self.wait_for_all("the offer", |status| status.level < NEXT_LEVEL && has_offer(status))
            .await
    }

    /// Fails unless the master `via` refuses to activate `level`, and gives `reason`.
    async fn require_refusal(&self, via: usize, level: u32, reason: &str) -> anyhow::Result<()> {
        // On a busy machine, a slow probe can be the first reason.
        Wait::here()
            .until_ok(async || {
                let result = self.saltern(&[via], &format!("cluster activate-level {level} --yes"));
                let error = result.err().context("the level was activated")?.to_string();
                ensure!(error.contains(reason), "{error}");
                Ok(())
            })
            .await
    }

    /// Activates the new level through a follower, and checks the refusals and the audit log.
    async fn check_activation(&mut self) -> anyhow::Result<()> {
        let leader = self.test.leader(0).await?;
        let follower = (leader + 1) % 3;
        self.stop_master(follower).await?;
        self.require_refusal(leader, NEXT_LEVEL, "so its version is unknown").await?;
        self.start_master(follower, Version::New)?;
        self.wait_until_caught_up(follower).await?;
        self.wait_for_offer().await?;

        let command = format!("cluster activate-level {NEXT_LEVEL} --yes");
        print!("{}", Wait::here().until_ok(async || self.saltern(&[follower], &command)).await?);
        self.wait_for_all("the level", |status| status.level == NEXT_LEVEL && !has_offer(status))
            .await?;

        ensure!(self.saltern(&[leader], &command)?.contains("is already active"));
        self.require_refusal(leader, LEVEL, "is active and cannot be lowered").await?;
        let audit = self.saltern(&[leader], "audit --action level.raise -o ndjson")?;
        ensure!(audit.lines().count() == 1, "{audit}");
        Ok(())
    }

    /// Checks that the old master refuses to start, and that the new one still runs on its data.
    async fn check_old_version_refuses(&mut self) -> anyhow::Result<()> {
        self.stop_master(0).await?;
        self.start_master(0, Version::Old)?;
        let mut process = self.test.cluster.fleet.masters[0].process.take().context("a master")?;
        let exit = process.wait(SETTLE_TIMEOUT).await.context("the old version keeps running")?;
        let message = exit.last_lines.join("\n");
        println!("{message}");
        ensure!(exit.status.code() == Some(78), "{}", exit.status);
        ensure!(message.contains(&format!("it needs feature level {NEXT_LEVEL}")));

        self.start_master(0, Version::New)?;
        self.wait_until_caught_up(0).await
    }

    /// Lets the orchestration end, and checks that its steps ran once each and in order.
    fn check_orchestration(&mut self, id: &str) -> anyhow::Result<()> {
        self.release_step()?;
        self.saltern(&MASTERS, &format!("orchestration follow {id}"))?;
        let steps = std::fs::read_to_string(self.path("steps"))?;
        ensure!(steps.lines().eq((0..STEPS).map(|step| step.to_string())), "{steps}");
        Ok(())
    }

    /// Pauses the schedule, and checks that each of its due times ran exactly once.
    async fn check_schedule(&self) -> anyhow::Result<()> {
        self.saltern(&MASTERS, "automation pause tick")?;
        let history = self.saltern(&MASTERS, "automation history tick --limit 500 -o ndjson")?;
        let mut due_times = Vec::new();
        for line in history.lines() {
            let record: ReactionRecord = serde_json::from_str(line)?;
            ensure!(record.skipped.is_none(), "{line}");
            due_times.push(record.occurrences.context("a due time")?.due_ms);
        }

        due_times.sort_unstable();
        let is_regular = due_times.windows(2).all(|due| due[1] - due[0] == SCHEDULE_SECONDS * 1000);
        ensure!(is_regular && due_times.len() > 1, "{due_times:?}");
        println!("{} scheduled runs", due_times.len());

        Wait::here()
            .until_ok(async || {
                let runs = std::fs::read_to_string(self.path("ticks"))?.lines().count();
                ensure!(runs == due_times.len(), "{runs} runs for {} due times", due_times.len());
                Ok(())
            })
            .await
    }
}

/// Returns whether the status tells the operator to activate a level.
fn has_offer(status: &ClusterStatus) -> bool {
    status.warnings.iter().any(|warning| warning.remedy.contains("activate-level"))
}

/// Sends SIGTERM to a running process, and waits until it has exited successfully.
async fn terminate(process: Option<Process>) -> anyhow::Result<()> {
    let mut process = process.context("the process is not running")?;
    process.terminate();
    let exit = process.wait(SETTLE_TIMEOUT).await.context("the process does not exit")?;
    ensure!(exit.status.success(), "{}: {}", exit.status, exit.last_lines.join("\n"));
    Ok(())
}

/// Submits jobs for all minions until `stop` is cancelled. Fails if any submission fails.
async fn submit_jobs(
    mut burst: Burst,
    mut client: Client,
    stop: CancellationToken,
) -> anyhow::Result<Burst> {
    while !stop.is_cancelled() {
        burst.submit(&mut client).await?;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    Ok(burst)
}

/// Makes small writes until `stop` is cancelled, and returns their number. Raises `pause_ms` to the
/// longest time between two acknowledgements. Fails if any write fails.
async fn write(
    mut client: Client,
    pause_ms: Arc<AtomicU64>,
    stop: CancellationToken,
) -> anyhow::Result<u64> {
    let clock = SystemClock::new();
    let mut acknowledged = clock.monotonic();
    let mut count = 0;
    while !stop.is_cancelled() {
        count += 1;
        client.send(ChangeSetting { name: "drill_canary".into() }.body(&count.into())).await?;
        let now = clock.monotonic();
        pause_ms.fetch_max(cast::millis(now - acknowledged), Ordering::Relaxed);
        acknowledged = now;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(count)
}
