//! How long minions are away when their master is killed, frozen, cut off or drained, minion by
//! minion.
//!
//! A gap is the time from the fault to the minion's working through another master, as the minion
//! itself tells it. A drained master still serves: there a gap is the time from the end of the old
//! subscription to the start of the new one, which is zero if the new one starts first.
//!
//! A fault comes while every minion runs a job that changes something, which ends and is returned
//! meanwhile. A round counts only if that one and a later one came back from every minion, once.

use super::testbed::{MASTERS, Moved, PATIENCE, Testbed};
use super::{Arguments, hole};
use anyhow::{Context, ensure};
use saltern_lab::fleet::jobs;
use saltern_lab::measure::percentile;
use saltern_wire::JobId;
use saltern_wire::api::member::{MemberAnswer, MemberChange, MemberRequest};
use saltern_wire::io::Clock;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the fleet may take to be in order again.
const BACK: Duration = Duration::from_secs(120);

/// Pause between two looks at a drain.
const LOOK: Duration = Duration::from_millis(200);

/// How long the job runs in whose middle a fault comes, and the one afterwards, in seconds.
const RUNS: f64 = 10.0;
const RUNS_LATER: f64 = 0.1;

/// What happens to a master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// kill -9
    Kill,
    /// SIGSTOP
    Stop,
    /// Its messages get lost in both directions
    Blackhole,
    /// It is asked to give its minions away
    Drain,
}

impl Fault {
    fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Stop => "stop",
            Self::Blackhole => "blackhole",
            Self::Drain => "drain",
        }
    }
}

/// Rounds of one fault at the master with the most minions.
pub async fn measure(
    arguments: &Arguments,
    testbed: &mut Testbed,
    fault: Fault,
) -> anyhow::Result<()> {
    let mut gaps = Vec::new();
    let mut lasts = Vec::new();

    let mut drains = Vec::new();
    let mut orphans = 0;
    let mut tried = 0.0_f64;
    for round in 1..=arguments.rounds() {
        testbed.spread().await?;
        let figures = testbed.swarm.figures().await?;
        let (name, _) = figures
            .masters
            .iter()
            .max_by_key(|(_, count)| **count)
            .context("attached somewhere")?;
        let number = testbed.number_of(name)?;
        eprintln!("… {} of {name}, round {round}", fault.name());
        let before = figures.attempts;
        let job = submit(testbed, Some(number), RUNS).await?;
        until_running(testbed, job).await?;

        // Now, not before: one may have gone home meanwhile.
        let own = testbed.minions_of(name);
        orphans = own.len();
        let struck_us = testbed.wall_us();
        let drained = strike(testbed, fault, number).await?;
        let moved = until_moved(testbed, name, &own).await?;
        let found = gaps_of(&moved, name, &own, struck_us, fault);
        ensure!(found.len() == own.len(), "{} of {} minions came back", found.len(), own.len());

        lasts.push(percentile(found.clone(), 100));
        gaps.extend(found);
        drains.extend(drained);
        let after = testbed.swarm.figures().await?;
        tried = tried.max((after.attempts - before) as f64 / orphans.max(1) as f64);
        let later = submit(testbed, Some(number), RUNS_LATER).await?;
        for jid in [job, later] {
            settled(testbed, jid, number).await?;
        }

        ensure!(after.doubled == 0, "{} jobs began twice on a minion", after.doubled);
        mend(testbed, fault, number).await?;
    }

    let name = fault.name();
    for (suffix, percent) in [("p50", 50), ("p99", 99), ("max", 100)] {
        arguments.put(
            format!("gap_{name}_s_{suffix}"),
            percentile(gaps.clone(), percent),
            "s",
            orphans,
        );
    }

    // Second sessions that are dialled anew afterwards are none of these. A minion that had one
    // needs no attempt at all.
    arguments.put(format!("gap_{name}_attempts_per_minion"), tried, "attempts", orphans);
    if fault == Fault::Kill {
        arguments.put("reattach_third_s", percentile(lasts, 50), "s", orphans);
    }
    if !drains.is_empty() {
        arguments.put("drain_s", percentile(drains, 50), "s", orphans);
    }

    Ok(())
}

/// A job for all minions that counts as changing something, and runs for `seconds`, through a
/// master other than `not`.
async fn submit(testbed: &Testbed, not: Option<usize>, seconds: f64) -> anyhow::Result<JobId> {
    let others: Vec<usize> = (0..MASTERS).filter(|number| Some(*number) != not).collect();
    let job = jobs::for_all("test.sleep", &[serde_json::json!(seconds)]);
    Ok(jobs::submit(&mut testbed.cluster.client_of(&others), &job).await?.jid)
}

/// Waits until every minion has begun it.
async fn until_running(testbed: &mut Testbed, jid: JobId) -> anyhow::Result<()> {
    let began = testbed.clock.monotonic();
    loop {
        let mark = testbed.swarm.order(&format!("job {jid}")).await?.mark.unwrap_or_default();
        if mark.count >= testbed.minions as u64 {
            return Ok(());
        }

        ensure!(
            testbed.clock.monotonic().saturating_sub(began) < PATIENCE,
            "{jid} runs on {} of {} minions",
            mark.count,
            testbed.minions
        );
        tokio::time::sleep(LOOK).await;
    }
}

/// Every minion returned it.
async fn settled(testbed: &Testbed, jid: JobId, not: usize) -> anyhow::Result<()> {
    let others: Vec<usize> = (0..MASTERS).filter(|number| *number != not).collect();
    let view = jobs::wait(&mut testbed.cluster.client_of(&others), jid, PATIENCE).await?;
    let lost: Vec<_> = view.missing.iter().take(3).collect();
    ensure!(
        view.returns.len() == testbed.minions,
        "{jid}: {} returned, lost {lost:?} …",
        view.returns.len()
    );
    Ok(())
}

/// Does it. For a drain: how many seconds it took.
async fn strike(testbed: &mut Testbed, fault: Fault, number: usize) -> anyhow::Result<Option<f64>> {
    match fault {
        Fault::Kill => {
            testbed.cluster.fleet.masters[number].process.take().context("it runs")?.kill()
        }
        Fault::Stop => {
            testbed.cluster.fleet.masters[number].process.as_ref().context("it runs")?.freeze()
        }
        Fault::Blackhole => hole::cut(testbed, number).await?,
        Fault::Drain => {
            let began = testbed.clock.monotonic();
            change(testbed, MemberChange::Drain, number).await?;
            return Ok(Some(testbed.clock.monotonic().saturating_sub(began).as_secs_f64()));
        }
    }

    Ok(None)
}

/// Asks for a change and waits until the group has followed.
async fn change(testbed: &Testbed, change: MemberChange, number: usize) -> anyhow::Result<()> {
    let master = testbed.cluster.fleet.masters[number].name.clone();
    let request =
        |dry_run| MemberRequest { change, master: master.clone(), master_list: None, dry_run };
    let mut client = testbed.client();
    let mut answer =
        client.post::<_, MemberAnswer>("/v1/cluster/members", &request(false)).await?.value;
    let waited = async {
        while !answer.complete {
            tokio::time::sleep(LOOK).await;
            answer =
                client.post::<_, MemberAnswer>("/v1/cluster/members", &request(true)).await?.value;
        }
        anyhow::Ok(())
    };

    tokio::time::timeout(PATIENCE, waited)
        .await
        .with_context(|| format!("{change} {master} takes too long"))?
}

/// Everything back as it was before.
async fn mend(testbed: &mut Testbed, fault: Fault, number: usize) -> anyhow::Result<()> {
    match fault {
        Fault::Kill => testbed.cluster.fleet.start_master(number)?,
        Fault::Stop => {
            testbed.cluster.fleet.masters[number].process.as_ref().context("it was frozen")?.thaw()
        }
        Fault::Blackhole => hole::heal(testbed, number).await?,
        Fault::Drain => change(testbed, MemberChange::Undrain, number).await?,
    }

    testbed.cluster.wait_for_serving(number, BACK).await?;
    testbed.cluster.wait_for_voters(MASTERS).await?;
    testbed.wait_for_all("the fleet to be whole again").await?;
    Ok(())
}

/// Waits until all of `own` work through another master than `name`, and gives what happened
/// meanwhile.
async fn until_moved(
    testbed: &mut Testbed,
    name: &str,
    own: &[String],
) -> anyhow::Result<Vec<Moved>> {
    let mut all = Vec::new();
    let began = testbed.clock.monotonic();
    loop {
        all.extend(testbed.moved());
        let mut now: BTreeMap<&str, Option<&str>> = BTreeMap::new();
        for moved in &all {
            now.insert(&moved.minion, moved.master.as_deref());
        }

        let away = |minion: &&String| {
            now.get(minion.as_str()).is_none_or(|master| master.is_none_or(|master| master == name))
        };
        let missing = own.iter().filter(away).count();
        if missing == 0 {
            return Ok(all);
        }

        let waited = testbed.clock.monotonic().saturating_sub(began);
        ensure!(
            waited < BACK,
            "{missing} of {} minions of {name} are away after {} s",
            own.len(),
            waited.as_secs()
        );

        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The gap of each of `own`, in seconds.
fn gaps_of(moved: &[Moved], name: &str, own: &[String], struck_us: u64, fault: Fault) -> Vec<f64> {
    // A drained minion that goes straight from one master to the other is never without one.
    let mut without: BTreeMap<&str, u64> = BTreeMap::new();
    let mut found: BTreeMap<&str, f64> = BTreeMap::new();
    for moved in moved.iter().filter(|moved| moved.at_us >= struck_us) {
        let minion = moved.minion.as_str();
        match moved.master.as_deref() {
            None => drop(without.insert(minion, moved.at_us)),
            Some(master) if master == name => {}
            Some(_) => {
                let since = match fault {
                    Fault::Drain => without.get(minion).copied().unwrap_or(moved.at_us),
                    Fault::Kill | Fault::Stop | Fault::Blackhole => struck_us,
                };
                let gap = moved.at_us.saturating_sub(since) as f64 / 1e6;
                found.entry(minion).or_insert(gap);
            }
        }
    }

    own.iter().filter_map(|minion| found.get(minion.as_str()).copied()).collect()
}

/// All masters die and start again at once: how long until every minion works.
pub async fn restart_all(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    eprintln!("… all masters are killed and start again");
    testbed.moved();
    for master in &mut testbed.cluster.fleet.masters {
        master.process.take().context("it runs")?.kill();
    }

    let struck_us = testbed.wall_us();
    for number in 0..MASTERS {
        testbed.cluster.fleet.start_master(number)?;
    }

    // Those that have not noticed yet still say that they work.
    let mut back: BTreeMap<String, Option<u64>> = BTreeMap::new();
    let began = testbed.clock.monotonic();
    while back.values().flatten().count() < testbed.minions {
        for moved in testbed.moved() {
            let at = moved.master.is_some().then_some(moved.at_us);
            if at.is_none() || back.contains_key(&moved.minion) {
                back.insert(moved.minion, at);
            }
        }

        let waited = testbed.clock.monotonic().saturating_sub(began);
        ensure!(
            waited < PATIENCE,
            "{} of {} are back",
            back.values().flatten().count(),
            testbed.minions
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    let last = back.values().flatten().max().copied().unwrap_or(struck_us);
    arguments.put(
        "restart_all_s",
        last.saturating_sub(struck_us) as f64 / 1e6,
        "s",
        testbed.minions,
    );

    testbed.cluster.wait_for_voters(MASTERS).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_counted_from_the_fault_or_from_the_moment_without_a_master() {
        let moved = |minion: &str, master: Option<&str>, at_us| Moved {
            minion: minion.into(),
            master: master.map(str::to_owned),
            at_us,
        };

        let events = [
            moved("web-1", Some("b"), 500_000),
            moved("web-1", None, 1_500_000),
            moved("web-2", Some("c"), 2_000_000),
            moved("web-1", Some("a"), 1_600_000),
            moved("web-1", None, 1_700_000),
            moved("web-1", Some("b"), 3_000_000),
            moved("web-3", Some("b"), 9_000_000),
        ];

        let own = ["web-1".to_owned(), "web-2".to_owned()];
        assert_eq!(gaps_of(&events, "a", &own, 1_000_000, Fault::Kill), [2.0, 1.0]);
        assert_eq!(gaps_of(&events, "a", &own, 1_000_000, Fault::Drain), [1.3, 0.0]);
    }
}
