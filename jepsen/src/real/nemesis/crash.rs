//! Crashes at fault points, the named places in the code where a test can inject a failure
//! ([`saltern_wire::testing::fault`]). There is one nemesis for each point.
//!
//! The process aborts, panics, gets an error or stalls at the point. Sometimes it is killed once
//! more while it recovers.
//!
//! A fault counts only if the process has logged that the point fired. A fault that did not fire
//! never stays armed, because its process is killed. A process that survives an abort or a panic is
//! recorded as a failure.

use super::{InjectedFault, Nemesis};
use crate::real::faults::{self, FaultControl};
use crate::real::testbed::{Member, Testbed};
use async_trait::async_trait;
use rand::RngExt;
use saltern_fleet::Environment;
use saltern_fleet::process::Process;
use saltern_wait::Wait;
use saltern_wire::testing::fault::{POINTS, Point, Program};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// The maximum number of attempts to trigger an injected fault before it counts as not observed.
const TRIES_MAX: u32 = 5;

/// The time that each attempt waits for a process to reach the place in the code where a fault is
/// injected. The rarest such place is reached only when a snapshot is made.
const FIRE_TIMEOUT: Duration = Duration::from_secs(15);

/// The maximum time for a process to exit after an injected abort or panic, or to open the socket
/// through which faults are injected. It also limits the wait until a stopped master lags enough to
/// need a snapshot.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The time to wait for the exit of a process that may or may not survive its fault.
const OPTIONAL_EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval at which a process's log or control socket is polled.
const POLL: Duration = Duration::from_millis(20);

/// The way in which a process is made to reach a fault point, a named place in the code where a
/// test can inject a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trigger {
    /// The point is armed in the running process.
    Running,
    /// The process is restarted with the fault in its environment, so that the point can also fire
    /// during start-up.
    AtStart,
    /// The point is armed in a follower, and then the leader is killed so that the follower has to
    /// vote.
    AtElection,
    /// The master is stopped until the others have purged the log entries that it lacks. It is then
    /// restarted with the fault in its environment, and has to install a snapshot.
    Behind,
}

/// A nemesis that injects faults at one named fault point in the code.
pub struct Crash {
    point: &'static Point,
    /// The number of log entries that a master must miss before it needs a snapshot.
    purged_after: u64,
    /// The process in which the fault fired, until the fault is healed.
    victim: Option<Member>,
}

/// Returns whether a process passes `point` only if events are sent or automations act.
fn needs_reactor(point: &Point) -> bool {
    point.name.starts_with("step.") || point.name.starts_with("event.")
}

/// Returns whether a process passes `point` when schedules run, but not for other jobs.
fn needs_schedules(point: &Point) -> bool {
    point.name.starts_with("step.") || point.name.starts_with("schedule.")
}

/// Returns whether `point` exists for the tests of panics in one session or request. The workloads
/// do not reliably pass these points.
fn tests_isolation(point: &Point) -> bool {
    ["session.", "gateway.", "request."].iter().any(|subject| point.name.starts_with(subject))
}

impl Crash {
    /// Returns one nemesis for each fault point that jobs and writes pass. `purged_after` is the
    /// number of log entries that a master must miss before it needs a snapshot.
    pub fn for_job_points(purged_after: u64) -> impl Iterator<Item = Box<dyn Nemesis>> {
        // No workload runs states. The minion's own tests kill a run at each of those points.
        let is_wanted = |point: &Point| {
            !matches!(point.program, Program::StateRun | Program::Guard)
                && !needs_reactor(point)
                && !needs_schedules(point)
                && !tests_isolation(point)
        };
        Self::for_points(is_wanted, purged_after)
    }

    /// Returns one nemesis for each fault point that only events and reactions pass.
    pub fn for_reactor_points() -> impl Iterator<Item = Box<dyn Nemesis>> {
        Self::for_points(needs_reactor, /* purged_after */ 0)
    }

    /// Returns one nemesis for each fault point that the schedules of masters and minions pass.
    pub fn for_schedule_points() -> impl Iterator<Item = Box<dyn Nemesis>> {
        Self::for_points(needs_schedules, /* purged_after */ 0)
    }

    fn for_points(
        is_wanted: fn(&Point) -> bool,
        purged_after: u64,
    ) -> impl Iterator<Item = Box<dyn Nemesis>> {
        POINTS.iter().filter(move |point| is_wanted(point)).map(move |point| {
            Box::new(Self { point, purged_after, victim: None }) as Box<dyn Nemesis>
        })
    }

    /// Chooses at random the action at the fault point: usually an abort, otherwise a panic, an
    /// error or a sleep.
    fn choose_action(&self, testbed: &mut Testbed) -> String {
        match testbed.pick(0..10) {
            0 => "panic".into(),
            1 if self.point.fallible => "error".into(),
            2 => format!("sleep:{}", testbed.pick(100..1_200)),
            _ => "abort".into(),
        }
    }

    /// Chooses how to make a process reach the fault point, and on which pass after arming the
    /// fault fires (1 is the first). The count is low enough for a busy process to reach it within
    /// about a second.
    fn choose_trigger(&self, testbed: &mut Testbed) -> (Trigger, usize) {
        let Point { name, program, .. } = *self.point;
        let at_start = testbed.rng.random_bool(0.25);
        match (program, name.split('.').next().unwrap_or_default()) {
            (_, "vote") => (Trigger::AtElection, 1),
            _ if name.starts_with("snapshot.install") => (Trigger::Behind, 1),
            (_, "snapshot") => (Trigger::Running, 1),
            (_, "log" | "mark" | "apply") | (Program::Minion, _) if at_start => {
                (Trigger::AtStart, 1)
            }
            (_, "log" | "apply") => (Trigger::Running, testbed.pick(1..41)),
            _ => (Trigger::Running, testbed.pick(1..4)),
        }
    }

    /// Chooses a random process that can reach the fault point.
    async fn choose_victim(&self, testbed: &mut Testbed, trigger: Trigger) -> Member {
        if self.point.program != Program::Master {
            return Member::Minion(testbed.pick(0..testbed.layout.workers));
        }
        if trigger == Trigger::AtElection {
            return Member::Master(testbed.choose_follower().await);
        }

        // Only the leader proposes steps.
        if self.point.name.starts_with("step.")
            && let Ok(leader) = testbed.wait_for_leader().await
        {
            return Member::Master(leader);
        }

        // Prefer a master that has passed the point before. For example, only masters with minions
        // pass the points in the handling of returns.
        let passes = |member: &Member| {
            let hits = control(testbed, *member).hits().unwrap_or_default();
            hits.get(self.point.name).is_some_and(|hits| *hits > 0)
        };
        let passing: Vec<Member> =
            (0..testbed.masters()).map(Member::Master).filter(passes).collect();
        match passing.len() {
            0 => Member::Master(testbed.pick(0..testbed.masters())),
            count => passing[testbed.pick(0..count)],
        }
    }

    /// Makes one attempt to trigger this nemesis's fault: arms `action` (such as `abort`) at its
    /// place in the code, in a random process, and waits for it to fire. Adds the name of every
    /// affected process to `victims`.
    ///
    /// Returns the process in which the fault fired, or `None` if the process exited for another
    /// reason or the wait timed out.
    async fn attempt(
        &self,
        testbed: &mut Testbed,
        action: &str,
        victims: &mut BTreeSet<String>,
    ) -> anyhow::Result<Option<Member>> {
        // `trigger` is the situation in which the fault can fire. It fires when the process reaches
        // its place in the code for the `pass`-th time.
        let (trigger, pass) = self.choose_trigger(testbed);
        let victim = self.choose_victim(testbed, trigger).await;
        let fault = format!("{}={action}@{pass}", self.point.name);
        victims.insert(victim.to_string());
        testbed.mark_fault_start();

        // Arm the fault in the running process, or restart the process with the fault armed.
        let mut fired_before = 0;
        if matches!(trigger, Trigger::Running | Trigger::AtElection) {
            fired_before = self.times_fired(testbed, victim);
            arm(testbed, victim, &fault).await?;
        } else {
            kill(testbed, victim);

            // Keep the master down until the others have purged the entries that it lacks.
            if trigger == Trigger::Behind {
                self.wait_for_log_purge(testbed).await;
            }
            environment(testbed, victim).insert(faults::FAULTS.into(), fault);
            testbed.start_member(victim)?;
            environment(testbed, victim).remove(faults::FAULTS);
        }

        // Force an election, so that the armed follower votes.
        if trigger == Trigger::AtElection
            && let Some(leader) = testbed.leader().await
        {
            testbed.isolated.mark(0..testbed.masters());
            testbed.kill(leader);
            victims.insert(testbed.name(leader));
        }

        let mut wait = Wait::new("the fault fires").within(FIRE_TIMEOUT).every(POLL);
        loop {
            // Check for the exit before reading the log, which is complete once the process has
            // exited.
            let ended =
                testbed.process(victim).as_mut().is_none_or(|process| process.try_wait().is_some());
            if self.times_fired(testbed, victim) > fired_before {
                return Ok(Some(victim));
            }
            if ended {
                // The process exited for another reason, which `Testbed::recover_all` reports.
                return Ok(None);
            }

            // A fault that has not fired must not stay armed.
            if wait.pause("it has not fired").await.is_err() {
                kill(testbed, victim);
                return Ok(None);
            }
        }
    }

    /// Returns how often the fault point has fired in `member` since its last start, according to
    /// its log.
    fn times_fired(&self, testbed: &mut Testbed, member: Member) -> usize {
        faults::count_fired(
            &testbed.process(member).as_ref().map(Process::read_log).unwrap_or_default(),
            self.point.name,
        )
    }

    /// Waits until the running masters have appended `purged_after` more entries, so that a stopped
    /// master will need a snapshot. Gives up silently after [`WAIT_TIMEOUT`].
    async fn wait_for_log_purge(&self, testbed: &Testbed) {
        let last_log = async || {
            let status = testbed.status(*testbed.running().first()?).await?;
            status.members.iter().filter_map(|member| member.last_log).max()
        };
        let target_index = last_log().await.map(|from| from + self.purged_after);
        let mut wait = Wait::new("more entries").within(WAIT_TIMEOUT).every(10 * POLL);
        while last_log().await < target_index {
            if wait.pause("the log is too short").await.is_err() {
                return;
            }
        }
    }

    /// Waits for `victim` to exit after its fault has fired, and records a failure if it survives
    /// an abort or a panic.
    ///
    /// After an abort, a panic or an error, a surviving victim is killed, so that a late exit is
    /// not mistaken for a separate failure.
    async fn wait_for_exit(&self, testbed: &mut Testbed, victim: Member, action: &str) {
        let is_fatal = matches!(action, "abort" | "panic");

        // A fault in a job's supervisor ends only the supervisor, which is a child process of the
        // victim.
        let ends_supervisor = self.point.program == Program::Supervisor;

        // A session acknowledges returns, and a panic there ends only that session.
        let ends_session = action == "panic" && self.point.name == "return.acknowledge.after";
        let must_exit = is_fatal && !ends_supervisor && !ends_session;
        let Some(process) = testbed.process(victim) else { return };
        let exited = process
            .wait(if must_exit { WAIT_TIMEOUT } else { OPTIONAL_EXIT_TIMEOUT })
            .await
            .is_some();
        if must_exit && !exited {
            testbed.record_process_failure(
                &victim.to_string(),
                format!("it went on after a {action} at {}", self.point.name),
            );
        }

        if is_fatal || action == "error" {
            kill(testbed, victim);
        }
    }
}

#[async_trait]
impl Nemesis for Crash {
    fn name(&self) -> &'static str {
        self.point.name
    }

    fn hold_ms(&self) -> Range<u64> {
        0..500
    }

    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        let action = self.choose_action(testbed);
        let mut victims = BTreeSet::new();
        for _ in 0..TRIES_MAX {
            self.victim = self.attempt(testbed, &action, &mut victims).await?;
            if let Some(victim) = self.victim {
                self.wait_for_exit(testbed, victim, &action).await;
                break;
            }
            testbed.recover_all().await?;
        }
        Ok(InjectedFault::new(
            format!("crash: {action} at {} in {victims:?}", self.point.name),
            victims,
        ))
    }

    async fn evidence(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        Ok(self.victim.map(|victim| format!("the log of {victim} names the point")))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        let Some(victim) = self.victim.take() else { return Ok(()) };

        // Sometimes kill the victim a second time, while it recovers.
        if testbed.process(victim).is_none() && testbed.rng.random_bool(0.12) {
            testbed.start_member(victim)?;
            tokio::time::sleep(Duration::from_millis(testbed.rng.random_range(5..400))).await;
            kill(testbed, victim);
        }
        Ok(())
    }
}

/// Returns the handle for the control socket through which faults are armed in `member`.
fn control(testbed: &Testbed, member: Member) -> FaultControl {
    FaultControl::of(&testbed.dir.join(member.to_string()))
}

/// Arms `fault` in a process. Waits first for its control socket, because the process may have just
/// started.
async fn arm(testbed: &Testbed, member: Member, fault: &str) -> anyhow::Result<()> {
    let control = control(testbed, member);
    let wait = Wait::new("the control socket").within(WAIT_TIMEOUT).every(POLL);

    // After a timeout, arming fails with the reason.
    let _ = wait.until(|| control.hits().is_ok()).await;
    control.arm(fault)
}

fn kill(testbed: &mut Testbed, member: Member) {
    if let Some(process) = testbed.process(member).take() {
        process.kill();
    }
}

/// Returns the environment variables that `member` gets at its next start.
fn environment(testbed: &mut Testbed, member: Member) -> &mut Environment {
    match member {
        Member::Master(number) => &mut testbed.cluster.fleet.masters[number].environment,
        Member::Minion(number) => &mut testbed.cluster.fleet.minions[number].environment,
    }
}
