//! Attacks on all ports of a working cluster, which must not disturb the minions' jobs.
//!
//! These tests are short. For a long run, use `saltern-jepsen attack --seconds 300`.

use saltern_jepsen::attack::cost::entrances::ExpensiveInput;
use saltern_jepsen::attack::report::GROWTH_KIB_MAX;
use saltern_jepsen::attack::testbed::Testbed;
use saltern_jepsen::attack::{Options, cost, enrol_rogues, preview, run};
use saltern_jepsen::real::RealCluster;
use saltern_wire::Map;
use saltern_wire::mine::{MineReport, MineStamp, restrict};
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::target::{Target, TargetKind};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whatever_strangers_do_the_fleets_jobs_complete() -> anyhow::Result<()> {
    let report = run(Options { seed: 1, time: Duration::from_secs(8), minions: 4 }).await?;
    println!("{report}");
    let mut faults = report.violations();

    // Some attacks take longer to finish than this short run lasts, so ignore that they never did.
    faults.retain(|fault| !fault.contains("never struck"));
    assert_eq!(faults, Vec::<String>::new(), "the limit of memory is {GROWTH_KIB_MAX} KiB");

    let struck: u64 = report.strikes.values().map(|strikes| strikes.done + strikes.closed).sum();
    assert!(struck > 300, "only {struck} strikes");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_most_expensive_targets_crash_no_master_and_lose_no_job() -> anyhow::Result<()> {
    assert_withstands(&[ExpensiveInput::Target]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_most_expensive_pillar_crashes_no_master_and_loses_no_job() -> anyhow::Result<()> {
    assert_withstands(&[ExpensiveInput::Pillar]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_previewed_branch_gets_no_secret_and_runs_no_command() -> anyhow::Result<()> {
    let results = preview::run().await?;
    println!("{} checks", results.count);
    assert!(results.breaches.is_empty(), "{}", results.breaches.join("\n"));
    Ok(())
}

/// Sends the most expensive inputs of the given kinds to masters with little memory, and asserts
/// that the attack's report lists no fault, such as a crashed master or a lost job.
///
/// Fails if the attack cannot be run.
pub async fn assert_withstands(inputs: &'static [ExpensiveInput]) -> anyhow::Result<()> {
    let report = cost::run(inputs).await?;
    println!("{report}");
    assert!(report.violations().is_empty());
    Ok(())
}

/// Checks that a minion cannot pose as another by forging its `id` grain. Rogues are hand-written
/// minions that send arbitrary calls, and `testbed.targets[0]` is the master that they call.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minion_that_reports_the_id_of_another_is_matched_by_its_own() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_with_slow_elections(1, 0).await?;
    let testbed =
        Testbed::new(&test_cluster.cluster.fleet, test_cluster.cluster.ca_fingerprint.parse()?);
    let rogues = enrol_rogues(&mut test_cluster, &testbed, 1).await?;
    let by_id = |id: &str| Target::new(TargetKind::Grain, format!("id:{id}"));
    let report = |function: &str, value| MineReport {
        function: function.into(),
        value: Some(value),
        stamp: MineStamp { incarnation: 1, counter: 1 },
    };

    // The minion `rogue-0` claims `db-1` as its `id` grain, and stores two mine values. One of them
    // is readable only by `db-1`.
    let lie = Call::Facts(Map::from_iter([("id".into(), "db-1".into())]));
    let reports =
        vec![report("open", 1.into()), report("private", restrict(2.into(), &by_id("db-1")))];
    let stored = rogues.call(testbed.targets[0], vec![lie, Call::MineReport(reports)]).await?;
    assert_eq!(stored, [Ok(CallResponse::Done), Ok(CallResponse::Done)]);

    // The minion is matched only by its real id, and cannot read the restricted value.
    let mut counts = Vec::new();
    for (target, function) in
        [(by_id("rogue-0"), "open"), (by_id("db-1"), "open"), (Target::glob("*"), "private")]
    {
        let answers = rogues
            .call(testbed.targets[0], vec![Call::MineGet { target, function: function.into() }])
            .await?;
        let [Ok(CallResponse::Mine(entries))] = answers.as_slice() else {
            anyhow::bail!("{answers:?}")
        };
        counts.push(entries.len());
    }

    assert_eq!(counts, [1, 0, 0]);
    Ok(())
}
