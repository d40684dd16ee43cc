//! The end of the mix: all masters are lost, and one is restored from a backup of the first scene.
//!
//! The backup has active rules and schedules, and older revisions than the hosts.

use super::history::Restore;
use super::{FOLLOWER, HOSTS, SCHEDULE_NAME, is_refusal};
use crate::everything::evidence::read_results;
use crate::everything::fleet::NATIVES;
use crate::everything::hosts::read_runs;
use crate::everything::operator::{END_TIMEOUT, Operator, now_ms};
use crate::everything::workloads::schedules::{INTERVAL_SECONDS, OF_CLUSTER};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::UnfreezeCluster;
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::describe_output;
use saltern_jepsen::real::testbed::{Testbed, UP_TIMEOUT};
use saltern_wait::Wait;
use serde_json::{Value, json};
use std::time::Duration;

/// The name of the SLS that no host has applied before the restore, of the minion's schedule that
/// applies it, and the token of its runs. No revision is older for it, so only a freeze stops it.
pub const FRESH: &str = "fresh";

/// The pause between two readings of all results.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// Restores the first master from the file `backup`, and lifts the freeze once the schedules have
/// been due. Returns when they run again. The other masters stay down.
pub async fn restore_and_release(
    testbed: &mut Testbed,
    operator: &mut Operator,
    backup: &str,
) -> anyhow::Result<Restore> {
    let restored_at = read_runs(&testbed.dir)?.len();
    restore(testbed, backup).await?;

    // An operator's jobs work, and show that the minions follow the restored master.
    let minions = [&NATIVES[..], &HOSTS[..]].concat();
    operator.run_to_success(&minions, "test.echo", "restored", &json!({})).await?;
    let schedule = json!({"function": "state.apply", "job_args": [FRESH], "seconds": 2});
    operator.run_to_success(&[FOLLOWER], "schedule.add", FRESH, &schedule).await?;
    wait_for_return(operator, FRESH, now_ms() + INTERVAL_SECONDS * 1_000).await?;

    let released_at = read_runs(&testbed.dir)?.len();
    let released_ms = now_ms();
    operator.demand(UnfreezeCluster.into()).await?;

    // The silence before proves something only if the same schedules change hosts now.
    Wait::here()
        .within(END_TIMEOUT)
        .until_ok(async || {
            let runs = read_runs(&operator.context.dir)?;
            for token in [FRESH, OF_CLUSTER] {
                let has_run = runs[released_at..].iter().any(|run| run.token == token);
                ensure!(has_run, "{token} has not run since the release");
            }
            Ok(())
        })
        .await?;

    let output = wait_for_return(operator, SCHEDULE_NAME, released_ms).await?;
    tracing::info!("after the release, {SCHEDULE_NAME} has returned {output}");
    Ok(Restore { frozen: restored_at..released_at, was_old_run_refused: is_refusal(&output) })
}

/// Kills all masters, and starts the first one with the data of `backup`.
async fn restore(testbed: &mut Testbed, backup: &str) -> anyhow::Result<()> {
    for number in 0..testbed.masters() {
        testbed.kill(number);
    }
    let data = testbed.cluster.fleet.masters[0].data();
    move_path(&data, data.with_file_name("former"))?;

    let root_key = testbed.cluster.fleet.root_key_arguments();
    let mut arguments = vec!["restore", backup];
    arguments.extend(root_key.iter().map(String::as_str));
    let output = testbed.run_master_command(0, &arguments)?;
    ensure!(output.status.success(), "{}", describe_output(&output));

    testbed.start(0)?;
    testbed.cluster.wait_for_serving(0, UP_TIMEOUT).await?;
    Ok(())
}

/// Waits for a return of `schedule` that was due at `from_ms` or later, and returns its value.
async fn wait_for_return(
    operator: &Operator,
    schedule: &str,
    from_ms: u64,
) -> anyhow::Result<Value> {
    let is_wanted = |due: &(String, u64)| due.0 == schedule && due.1 >= from_ms;
    Wait::here()
        .within(END_TIMEOUT)
        .every(READ_INTERVAL)
        .until_ok(async || {
            let mut results = read_results(&operator.context).await?;
            results.retain(|result| result.due.as_ref().is_some_and(is_wanted));
            let output = results.into_iter().find_map(|result| result.output);
            output.with_context(|| format!("{schedule} has not returned since {from_ms}"))
        })
        .await
}
