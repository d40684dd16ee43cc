//! The restore of the soak test. All masters lose their data, and the cluster is rebuilt from a
//! backup, as its runbook says.
//!
//! A restore loses every change since the backup. So the clients pause before it, and the checkers
//! then require everything that was acknowledged to them. Schedules, beacons, returners and minions
//! keep running throughout.

use super::{archive_jobs, script};
use crate::real::client_context::OpOutcome;
use crate::real::describe_output;
use crate::real::nemesis::member::{delete_contents, wipe_and_join};
use crate::real::testbed::{Testbed, UP_TIMEOUT};
use crate::real::workload::schedules::{RestoreTimes, now_ms};
use crate::real::workload::{WorkloadContext, reactor};
use anyhow::{Context, ensure};
use saltern_history::Op;
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum time for the clients to finish their operations. It is longer than the time after
/// which the use of a feature is killed.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(200);

/// The time before the backup from which a scheduled run may return too late to be in it.
const RETURN_DELAY_MS_MAX: u64 = 10_000;

/// Saves a backup, destroys all masters, and returns when as many serve again.
///
/// Fails if any step does.
pub(super) async fn restore(
    testbed: &mut Testbed,
    workloads: &WorkloadContext,
) -> anyhow::Result<RestoreTimes> {
    let context = testbed.context.clone();
    let masters: Vec<usize> = (0..testbed.masters()).collect();

    // Save the backup once the clients' work is done.
    let _paused = context.pause_clients(PAUSE_TIMEOUT).await.context("the clients do not pause")?;
    reactor::wait_for_reactions(&context).await?;
    let lost_from_ms = now_ms() - RETURN_DELAY_MS_MAX;
    let backup = script::call(&context.dir, &["back-up"]).await?;

    // Destroy the masters.
    let begun = context.now();
    testbed.isolated.mark(masters.clone());
    for &number in &masters {
        testbed.kill(number);
    }
    for master in &testbed.cluster.fleet.masters {
        delete_contents(&master.data())?;
    }

    // Restore the first one, and join the others to it.
    let root_key = testbed.cluster.fleet.root_key_arguments();
    let mut arguments = vec!["restore", backup.trim()];
    arguments.extend(root_key.iter().map(String::as_str));
    let output = testbed.run_master_command(0, &arguments)?;
    ensure!(output.status.success(), "{}", describe_output(&output));
    let lost_ms = lost_from_ms..=now_ms();

    testbed.start(0)?;
    testbed.cluster.wait_for_serving(0, UP_TIMEOUT).await?;
    for &number in &masters[1..] {
        wipe_and_join(testbed, number).await.with_context(|| testbed.name(number))?;
        testbed.cluster.wait_for_serving(number, UP_TIMEOUT).await?;
    }
    testbed.wait_for_voters().await?;
    testbed.recover_all().await?;

    // Jobs do not expire between the backup and `finish-restore`, so copy the restored ones now.
    for &number in &masters {
        let finished = archive_jobs(&context, number, &BTreeSet::new()).await?;
        archive_jobs(&context, number, &finished).await?;
    }
    workloads.recent.clear();

    script::call(&context.dir, &["finish-restore"]).await?;
    let strike = format!("restore: {} masters are rebuilt from a backup", masters.len());
    tracing::info!(at_ms = begun.as_millis(), "{strike}");
    let op = Op::Strike { strike, victims: testbed.names(&masters) };
    context.record("nemesis", op, OpOutcome::Done(0), begun);
    Ok(RestoreTimes { lost_ms, unfrozen_ms: now_ms() })
}
