//! A rule works off the events that ten minions have kept during an outage of all masters.

use crate::support::shell::Shell;
use anyhow::ensure;
use saltern_api_types::endpoints::{Endpoint, ListJobs, ShowClusterStatus};
use saltern_api_types::query::JobListQuery;
use saltern_fleet::process::MEMBER_VARIABLE;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT};
use saltern_wait::Wait;

const MASTERS: usize = 3;

const MINIONS: usize = 10;

/// The number of events that each minion sends during the outage.
const EVENTS_PER_MINION: usize = 100;

/// The number of reactions after which the leader is killed, so that another one continues.
const REACTIONS_BEFORE_FAILOVER: usize = 300;

const RULES: &str = "reactor: [{'backlog/*': {name: backlog, files: ['salt://note.sls']}}]\n";

/// The reaction, which appends the number of its event to `FILE` on the sender.
const REACTION: &str = "
note:
  local.cmd.run:
    - tgt: {{ data['id'] }}
    - arg: ['echo {{ tag.split('/')[1] | int }} >> FILE']
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_events_that_waited_out_an_outage_take_effect_once_and_in_order()
-> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_with_slow_elections(MASTERS, MINIONS).await?;
    let shell = Shell::of(&test_cluster)?;
    let lab = test_cluster.dir.path().to_owned();

    shell.run("cd $LAB; mkdir tree effects; touch effects/minion-1")?;
    let file = format!("{}/effects/${MEMBER_VARIABLE}", lab.display());
    std::fs::write(lab.join("tree/note.sls"), REACTION.replace("FILE", &file))?;
    std::fs::write(lab.join("rules.yaml"), RULES)?;
    shell.retry("saltern files push $LAB/tree")?;
    shell.retry("saltern automation push $LAB/rules.yaml --yes")?;

    for number in 0..MASTERS {
        test_cluster.kill_master(number)?;
    }
    send_events(&shell)?;
    for number in 0..MASTERS {
        test_cluster.start_master(number)?;
    }

    // Each step has its own deadline, so that a slow machine passes and a standstill does not.
    for count in (100..=MINIONS * EVENTS_PER_MINION).step_by(100) {
        shell.retry(&format!(
            "wc -l $LAB/effects/*; [ $(cat $LAB/effects/* | wc -l) -ge {count} ]"
        ))?;
        if count == REACTIONS_BEFORE_FAILOVER {
            let leader = test_cluster.leader(0).await?;
            test_cluster.kill_master(leader)?;
            test_cluster.start_master(leader)?;
        }
    }
    Wait::here()
        .within(SETTLE_TIMEOUT)
        .until_ok(async || check_at_rest(&test_cluster).await)
        .await?;

    let expected: String =
        (1..=EVENTS_PER_MINION).map(|number| number.to_string() + "\n").collect();
    for minion in 1..=MINIONS {
        let effects = std::fs::read_to_string(lab.join(format!("effects/minion-{minion}")))?;
        assert_eq!(effects, expected, "minion-{minion}");
    }
    Ok(())
}

/// Has all minions send their events at the same time, each in the order of the numbers.
fn send_events(shell: &Shell) -> anyhow::Result<()> {
    let script = format!(
        "for minion in $(seq {MINIONS}); do
             export SALTERN_MINION_CONFIG=$LAB/minion-$minion/minion.yaml
             for number in $(seq {EVENTS_PER_MINION}); do
                 salt-call event.send backlog/$number > /dev/null || exit
             done &
             senders+=($!)
         done
         for sender in ${{senders[@]}}; do wait $sender || exit; done"
    );
    shell.run(&script).map(drop)
}

/// Fails if a job is open, or if the cluster reports the rule as stalled or failing.
async fn check_at_rest(test_cluster: &RealCluster) -> anyhow::Result<()> {
    let mut client = test_cluster.cluster.client(0);
    let query = JobListQuery { active: true, limit: Some(1), ..JobListQuery::default() };
    let open = client.send(ListJobs.query(&query).consistent()).await?.value.jobs;
    ensure!(open.is_empty(), "a job is open: {open:?}");

    let warnings = client.send(ShowClusterStatus).await?.value.warnings;
    ensure!(warnings.iter().all(|warning| warning.subject != "backlog"), "{warnings:?}");
    Ok(())
}
