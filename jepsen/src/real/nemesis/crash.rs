//! Crashes at the fault points of the code ([`saltern_wire::testing::fault`]): one nemesis for each
//! point.
//!
//! A process aborts, panics, gets an error or stalls at its point. Now and then it is killed once
//! more while it recovers.
//!
//! **Invariants.** A fault counts only when the log of its process has the point's line. A fault
//! that was not seen never stays armed: its process is killed. A process that survives an abort or
//! a panic is a finding.

use super::{Made, Nemesis};
use crate::real::faults::{self, Control};
use crate::real::testbed::{Member, Testbed};
use async_trait::async_trait;
use rand::RngExt;
use saltern_lab::fleet::Environment;
use saltern_lab::fleet::process::Process;
use saltern_wire::testing::fault::{POINTS, Point, Program};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// How often a point is armed in vain before the fault counts as not observed.
const TRIES_MAX: u32 = 5;

/// How long each try waits for its point. The rarest one is passed whenever a snapshot is made.
const REACHED_WITHIN: Duration = Duration::from_secs(15);

/// How long a process may take to end of an abort or a panic, or to open its control socket.
const PATIENCE: Duration = Duration::from_secs(30);

/// How long a process is watched that may end of its fault or go on.
const MAY_END_WITHIN: Duration = Duration::from_secs(1);

/// Pause between two looks.
const POLL: Duration = Duration::from_millis(20);

/// How a process is brought to its point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trigger {
    /// The point is armed in the running process.
    Running,
    /// The process is restarted with the fault in its environment, so that code of the start is hit
    /// as well.
    AtStart,
    /// The point is armed in a follower; then the leader is killed, so that the follower votes.
    AtElection,
    /// Like `AtStart`, once the other masters have purged the entries that this one lacks.
    Behind,
}

/// Faults at one point.
pub struct Crash {
    point: &'static Point,
    purged_after: u64,
    /// The process in which the fault happened.
    hit: Option<Member>,
}

impl Crash {
    /// One nemesis for each fault point. A master that has missed `purged_after` entries needs a
    /// snapshot.
    pub fn everywhere(purged_after: u64) -> impl Iterator<Item = Box<dyn Nemesis>> {
        POINTS
            .iter()
            .map(move |point| Box::new(Self { point, purged_after, hit: None }) as Box<dyn Nemesis>)
    }

    fn draw_action(&self, testbed: &mut Testbed) -> String {
        match testbed.pick(0..10) {
            0 => "panic".into(),
            1 if self.point.fallible => "error".into(),
            2 => format!("sleep:{}", testbed.pick(100..1_200)),
            _ => "abort".into(),
        }
    }

    /// The trigger, and at which hit after arming the fault happens: one that a busy process
    /// reaches within about a second.
    fn draw_trigger(&self, testbed: &mut Testbed) -> (Trigger, usize) {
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

    async fn draw_victim(&self, testbed: &mut Testbed, trigger: Trigger) -> Member {
        if self.point.program != Program::Master {
            return Member::Minion(testbed.pick(0..testbed.wanted.workers));
        }
        if trigger == Trigger::AtElection {
            return Member::Master(testbed.follower().await);
        }

        // Only masters with minions pass the points of returns.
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

    /// One try. Gives the process in which the fault happened; adds every process that it touched
    /// to `victims`.
    async fn attempt(
        &self,
        testbed: &mut Testbed,
        action: &str,
        victims: &mut BTreeSet<String>,
    ) -> anyhow::Result<Option<Member>> {
        let (trigger, hit) = self.draw_trigger(testbed);
        let victim = self.draw_victim(testbed, trigger).await;
        let fault = format!("{}={action}@{hit}", self.point.name);
        victims.insert(victim.to_string());
        testbed.harm();

        let mut before = 0;
        if matches!(trigger, Trigger::Running | Trigger::AtElection) {
            before = self.lines(testbed, victim);
            arm(testbed, victim, &fault).await?;
        } else {
            kill(testbed, victim);
            if trigger == Trigger::Behind {
                self.fall_behind(testbed).await;
            }
            environment(testbed, victim).insert(faults::FAULTS.into(), fault);
            testbed.start_member(victim)?;
            environment(testbed, victim).remove(faults::FAULTS);
        }

        if trigger == Trigger::AtElection
            && let Some(leader) = testbed.leader().await
        {
            testbed.apart.mark(0..testbed.masters());
            testbed.kill(leader);
            victims.insert(testbed.name(leader));
        }

        let end = testbed.site.now() + REACHED_WITHIN;
        loop {
            // In this order: once a process has ended, its log is whole.
            let ended =
                testbed.process(victim).as_mut().is_none_or(|process| process.ending().is_some());
            if self.lines(testbed, victim) > before {
                return Ok(Some(victim));
            }
            if ended {
                // Of another cause, which `make_whole` reports.
                return Ok(None);
            }
            if testbed.site.now() > end {
                kill(testbed, victim);
                return Ok(None);
            }

            tokio::time::sleep(POLL).await;
        }
    }

    /// How often the point has fired in the present life of `member`.
    fn lines(&self, testbed: &mut Testbed, member: Member) -> usize {
        faults::seen(
            &testbed.process(member).as_ref().map(Process::said).unwrap_or_default(),
            self.point.name,
        )
    }

    /// Waits until the masters that run have purged what a master that is down lacks.
    async fn fall_behind(&self, testbed: &Testbed) {
        let last_log = async || {
            let status = testbed.status(*testbed.running().first()?).await?;
            status.members.iter().filter_map(|member| member.last_log).max()
        };
        let wanted = last_log().await.map(|from| from + self.purged_after);
        let end = testbed.site.now() + PATIENCE;
        while last_log().await < wanted && testbed.site.now() < end {
            tokio::time::sleep(10 * POLL).await;
        }
    }

    /// Sees the victim end. One that may go on is killed after a while, so that a late end is not
    /// taken for a fault of its own.
    async fn await_end(&self, testbed: &mut Testbed, victim: Member, action: &str) {
        let deadly = matches!(action, "abort" | "panic");

        // A supervisor's fault ends the supervisor, which is a child of the victim.
        let must_end = deadly && self.point.program != Program::Supervisor;
        let Some(process) = testbed.process(victim) else { return };
        let ended = process.wait(if must_end { PATIENCE } else { MAY_END_WITHIN }).await.is_some();
        if must_end && !ended {
            testbed.not_up(
                &victim.to_string(),
                format!("it went on after a {action} at {}", self.point.name),
            );
        }

        if deadly || action == "error" {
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

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        let action = self.draw_action(testbed);
        let mut victims = BTreeSet::new();
        for _ in 0..TRIES_MAX {
            self.hit = self.attempt(testbed, &action, &mut victims).await?;
            if let Some(victim) = self.hit {
                self.await_end(testbed, victim, &action).await;
                break;
            }
            testbed.make_whole().await?;
        }
        Ok(Made::new(format!("crash: {action} at {} in {victims:?}", self.point.name), victims))
    }

    async fn observed(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        Ok(self.hit.map(|victim| format!("the log of {victim} names the point")))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        let Some(victim) = self.hit.take() else { return Ok(()) };
        if testbed.process(victim).is_none() && testbed.rng.random_bool(0.12) {
            testbed.start_member(victim)?;
            tokio::time::sleep(Duration::from_millis(testbed.rng.random_range(5..400))).await;
            kill(testbed, victim);
        }
        Ok(())
    }
}

fn control(testbed: &Testbed, member: Member) -> Control {
    Control::of(&testbed.dir.join(member.to_string()))
}

/// Arms `fault` in a process, which may have been started a moment ago.
async fn arm(testbed: &Testbed, member: Member, fault: &str) -> anyhow::Result<()> {
    let control = control(testbed, member);
    let end = testbed.site.now() + PATIENCE;
    while control.hits().is_err() && testbed.site.now() < end {
        tokio::time::sleep(POLL).await;
    }
    control.arm(fault)
}

fn kill(testbed: &mut Testbed, member: Member) {
    if let Some(process) = testbed.process(member).take() {
        process.kill();
    }
}

fn environment(testbed: &mut Testbed, member: Member) -> &mut Environment {
    match member {
        Member::Master(number) => &mut testbed.cluster.fleet.masters[number].environment,
        Member::Minion(number) => &mut testbed.cluster.fleet.minions[number].environment,
    }
}
