//! Follows `runbook/bad-record.md` on real masters: a log entry that stops all of them, and a row
//! that does not decode.

use crate::support::backup_steps::master_command;
use crate::support::shell::{Shell, check_command_output};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{Endpoint, ListSettings};
use saltern_consensus::raft::{StoredEntry, force_new_cluster};
use saltern_jepsen::real::testbed::PLANTED_BUG_VARIABLE;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SETTLE_TIMEOUT};
use saltern_store::kv::rocks::RocksEngine;
use saltern_store::kv::{Batch, Engine, Table};
use saltern_store::{FlushBy, Stores};
use saltern_wait::Wait;
use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Arc;

const BUG: &str = "poisonous-event";

/// Waits until `master` has aborted, and checks that it has named the runbook.
async fn expect_abort(test_cluster: &mut RealCluster, master: usize) -> anyhow::Result<()> {
    let process = test_cluster.cluster.fleet.masters[master].process.take();
    let mut process = process.context("it was started")?;
    process.wait(SETTLE_TIMEOUT).await.context("the master goes on running")?;

    let log = process.read_log();
    ensure!(log.contains("has triggered a bug") && log.contains("runbook/bad-record.md"), "{log}");
    Ok(())
}

/// Stops the masters, and checks that their tables have the same hash once they have applied the
/// same entries.
async fn check_replicas_are_equal(test_cluster: &mut RealCluster) -> anyhow::Result<()> {
    wait_for_followers(test_cluster).await?;
    stop_masters(test_cluster).await?;

    // The logs may end at different entries, so each copy is brought up to the longest one.
    let mut stores = Vec::new();
    for master in &test_cluster.cluster.fleet.masters {
        let engine = Arc::new(RocksEngine);
        stores.push(Stores::<StoredEntry>::open(engine, &master.data(), FlushBy::Caller)?);
    }
    let furthest = stores.iter().max_by_key(|each| each.tables.applied_index());
    let log = &furthest.context("there are masters")?.log;

    let mut hashes = BTreeSet::new();
    for each in &stores {
        force_new_cluster::replay(log, &each.tables)?;
        hashes.insert((each.tables.chain_head(), each.tables.digest()?));
    }
    ensure!(hashes.len() == 1, "the replicas differ: {hashes:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_masters_get_past_a_poisonous_entry_and_lose_no_other_write() -> anyhow::Result<()> {
    let planted_bug = Some(BUG.to_owned());
    let options = RealClusterOptions { masters: 3, minions: 1, planted_bug, ..Default::default() };
    let mut test_cluster = RealCluster::start_with(options).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.retry("saltern event send acknowledged/before")?;
    let jid = shell.start_job("'*' test.echo kept")?;
    shell.retry(&format!("saltern job show {jid} -o json | grep '\"success\": *true'"))?;

    // The leader aborts first, and the others as soon as they learn that the entry is committed.
    shell.run("! timeout 20 saltern event send poison")?;
    let mut aborted = 0;
    for master in 0..3 {
        let process = test_cluster.cluster.fleet.masters[master].process.as_mut();
        if process.is_some_and(|process| process.try_wait().is_some()) {
            expect_abort(&mut test_cluster, master).await?;
            aborted += 1;
        } else {
            test_cluster.kill_master(master)?;
        }
    }
    ensure!(aborted > 0, "the planted bug has stopped no master");

    // A majority has the entry. The client's retries may have put it into the log more than once.
    let expected = ["event.send poison, from "];
    let mut skipped = Vec::new();
    for master in 0..3 {
        run_skip(&test_cluster, master, skipped.first(), &expected)?;
        while let Some(entry) = run_skip(&test_cluster, master, None, &expected)? {
            run_skip(&test_cluster, master, Some(&entry), &expected)?;
            skipped.push(entry);
        }
        let checked = master_command(&test_cluster, master, &["check"])?;
        check_command_output("check", &checked, 0, &["is intact"])?;
    }
    let entry = skipped.first().context("no master has the poisonous entry")?;

    for master in 0..3 {
        test_cluster.start_master(master)?;
    }
    test_cluster.cluster.wait_for_voters(3).await?;
    shell.retry("saltern event send acknowledged/after")?;
    shell.retry("salt '*' test.ping")?;
    shell.check_output(&format!("saltern job show {jid}"), 0, &["kept"])?;
    let events = shell.check_output("saltern event list", 0, &["/before", "/after"])?;
    ensure!(!events.contains("poison"), "{events}");
    shell.check_output("saltern audit", 0, &["log.skip", entry])?;
    check_replicas_are_equal(&mut test_cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_overflows_the_stack_can_be_skipped() -> anyhow::Result<()> {
    check_skipping("poison/overflow", "has overflowed its stack", "crashes the process").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_never_finishes_can_be_skipped() -> anyhow::Result<()> {
    check_skipping("poison/hang", "a planted bug hangs", "does not finish").await
}

/// Stops a single master with an event that has `tag`, until its log says `logged`. Checks that
/// `recover skip` reports `symptom`, and that the master works again afterwards.
async fn check_skipping(tag: &str, logged: &str, symptom: &str) -> anyhow::Result<()> {
    let planted_bug = Some(BUG.to_owned());
    let options = RealClusterOptions { masters: 1, minions: 0, planted_bug, ..Default::default() };
    let mut test_cluster = RealCluster::start_with(options).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.retry("saltern event send acknowledged/before")?;

    let process = test_cluster.cluster.fleet.masters[0].process.take();
    let process = process.context("it was started")?;
    Wait::here()
        .until_ok(async || {
            shell.run(&format!("! timeout 3 saltern event send {tag}"))?;
            ensure!(process.read_log().contains(logged), "the master has not applied the event");
            Ok(())
        })
        .await?;
    process.kill();

    let expected = [tag, symptom];
    let mut poisonous = run_skip(&test_cluster, 0, None, &expected)?;
    ensure!(poisonous.is_some(), "the poisonous entry was not found");
    while let Some(entry) = poisonous {
        poisonous = run_skip(&test_cluster, 0, Some(&entry), &expected)?;
    }

    test_cluster.start_master(0)?;
    shell.retry("saltern event send acknowledged/after")?;
    shell.check_output("saltern event list", 0, &["/before", "/after"])?;
    shell.check_output("saltern audit", 0, &["log.skip"])?;
    Ok(())
}

/// Runs `saltern-master recover skip` on `master`, for `entry` if there is one. Returns the
/// poisonous entry that the command reports afterwards, with the `expected` texts.
fn run_skip(
    test_cluster: &RealCluster,
    master: usize,
    entry: Option<&String>,
    expected: &[&str],
) -> anyhow::Result<Option<String>> {
    let fleet = &test_cluster.cluster.fleet;
    let mut command = Command::new(&fleet.binaries().master);
    command.args(["recover", "skip", "--timeout", "10", "-c"]).arg(fleet.masters[master].config());
    command.args(entry.iter().flat_map(|entry| ["--entry", entry]));
    let output = command.env(PLANTED_BUG_VARIABLE, BUG).output()?;

    if output.status.success() {
        check_command_output("recover skip", &output, 0, &["It can be started"])?;
        return Ok(None);
    }
    let text = check_command_output("recover skip", &output, 1, expected)?;
    Ok(text.rsplit(' ').next().map(String::from))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_that_does_not_decode_is_named_and_stops_no_master() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    let [spoilt, healthy] = [0, 1].map(|at| test_cluster.cluster.fleet.minions[at].id.to_string());
    let row = format!("keys/{spoilt}");

    // A master that lagged would apply the minion's entries to the spoilt row, unlike the others.
    shell.retry("salt '*' test.ping")?;
    wait_for_followers(&test_cluster).await?;

    // An orderly stop flushes the tables, so the log does not write the row again.
    stop_masters(&mut test_cluster).await?;
    for master in 0..3 {
        let kv = RocksEngine.open_state(&live_tables(&test_cluster, master)?)?;
        let mut batch = Batch::default();
        batch.put(Table::Keys, [&[0, 0], spoilt.as_bytes()].concat(), *b"garbage");
        kv.write(batch)?;
        kv.flush()?;
    }
    check_command_output("check", &master_command(&test_cluster, 0, &["check"])?, 0, &[&row])?;
    for master in 0..3 {
        test_cluster.start_master(master)?;
    }

    shell.retry(&format!("salt {healthy} test.ping"))?;
    shell.check_output("saltern doctor --no-local", 1, &[&row, "runbook/bad-record.md"])?;
    shell.retry("saltern backup save $LAB/backup")?;

    shell.check_output(&format!("! saltern cluster discard-row keys/{healthy} --yes"), 0, &[])?;
    shell.run(&format!("saltern cluster discard-row {row} --yes"))?;
    let doctor = "saltern doctor --no-local > $LAB/findings; test -s $LAB/findings";
    shell.retry(&format!("{doctor} && ! grep {row} $LAB/findings"))?;
    shell.retry(&format!("saltern key accept {spoilt}"))?;
    shell.retry(&format!("salt {spoilt} test.ping"))?;
    check_replicas_are_equal(&mut test_cluster).await
}

/// Returns the directory of the live tables of `master`.
fn live_tables(test_cluster: &RealCluster, master: usize) -> anyhow::Result<std::path::PathBuf> {
    let state = test_cluster.cluster.fleet.masters[master].data().join("state");
    let current = std::fs::read_to_string(state.join("CURRENT"))?;
    Ok(state.join(current.split(' ').next().context("a name")?))
}

/// Waits until every master has applied the entries that any of them has applied by now.
async fn wait_for_followers(test_cluster: &RealCluster) -> anyhow::Result<()> {
    let mut newest = 0;
    for master in 0..3 {
        let response = test_cluster.cluster.client(master).send(ListSettings.undecoded()).await?;
        newest = newest.max(response.log_index.0);
    }

    for master in 0..3 {
        let has_caught_up = async || {
            let mut client = test_cluster.cluster.client(master);
            let applied = client.send(ListSettings.undecoded()).await?.log_index.0;
            ensure!(applied >= newest, "master {master} has only applied entry {applied}");
            Ok(())
        };
        Wait::here().until_ok(has_caught_up).await?;
    }
    Ok(())
}

/// Stops all masters with SIGTERM, and waits until they have exited.
async fn stop_masters(test_cluster: &mut RealCluster) -> anyhow::Result<()> {
    let masters = test_cluster.cluster.fleet.masters.iter_mut();
    let mut processes: Vec<_> = masters.filter_map(|master| master.process.take()).collect();
    for process in &processes {
        process.terminate();
    }
    for process in &mut processes {
        process.wait(SETTLE_TIMEOUT).await.context("a master does not stop")?;
    }
    Ok(())
}
