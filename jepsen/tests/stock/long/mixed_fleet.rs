//! An orchestration and a reaction on native and stock minions, while the leader is killed. The
//! hosts' own records show how often each job has run.

use crate::fleet::StockFleet;
use crate::reports::{events, wait_for_masters};
use saltern_jepsen::real::RealClusterOptions;
use saltern_lab::stock::Release;
use serde_json::json;

/// The stock minions of the fleet.
const STOCK: [(&str, Release); 3] =
    [("salt-3006", Release::V3006), ("salt-3007", Release::V3007), ("salt-3008", Release::V3008)];

/// An orchestration that applies [`STEP`] three times to all minions.
const ORCHESTRATION: &str = "\
{% for number in [1, 2, 3] %}
step {{ number }}:
  salt.state:
    - tgt: '*'
    - sls: step
    - pillar: {number: {{ number }}}
    - timeout: 600
    - failhard: True
{% endfor %}
";

/// States that send an event, record their step, and wait for as long as that step has a gate.
const STEP: &str = "\
shop/step:
  event.send:
    - data: {number: {{ pillar.number }}}
note:
  cmd.run:
    - name: echo {{ pillar.number }} >> LAB/{{ grains.id }}.steps;
        while [ -e LAB/gate-{{ pillar.number }} ]; do sleep 0.5; done
";

/// A reaction that records the step on the event's sender, and waits at the same gate.
const REACTION: &str = "\
note:
  local.cmd.run:
    - tgt: {{ data.id }}
    - arg:
      - echo {{ data.data.number }} >> LAB/{{ data.id }}.reactions;
        while [ -e LAB/gate-{{ data.data.number }} ]; do sleep 0.5; done
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_step_or_reaction_runs_twice_when_the_leader_is_killed() -> anyhow::Result<()> {
    let options = RealClusterOptions { masters: 3, minions: 1, ..RealClusterOptions::default() };
    let mut fleet = StockFleet::start_with(options).await?;
    push_files(&fleet)?;

    let mut ids = vec!["minion-1"];
    let mut daemons = Vec::new();
    for (id, release) in STOCK {
        daemons.push(fleet.add_minion(id, release, json!({})).await?);
        wait_for_masters(&fleet, id, 3).await?;
        ids.push(id);
    }

    // Kill the leader while every minion runs the second step and the reaction to it.
    let jid = fleet.shell.run("touch $LAB/gate-2; saltern orchestration start steps --async")?;
    for id in &ids {
        fleet.shell.retry(&format!("grep -x 2 $LAB/{id}.steps"))?;
        fleet.shell.retry(&format!("grep -x 2 $LAB/{id}.reactions"))?;
    }
    let leader = fleet.real.leader(0).await?;
    fleet.real.kill_master(leader)?;
    fleet.shell.run(&format!("rm $LAB/gate-2; timeout 900 saltern orchestration follow {jid}"))?;

    // The minions now deliver what they have queued for that master.
    fleet.real.start_master(leader)?;
    for (id, _) in STOCK {
        wait_for_masters(&fleet, id, 3).await?;
    }

    events(&fleet, "shop/step", 3 * ids.len()).await?;
    events(&fleet, "salt/minion/*/start", ids.len()).await?;
    let succeeded = "saltern job list --function cmd.run --outcome succeeded -o ndjson | wc -l";
    fleet.shell.retry(&format!("{succeeded} | grep -x {}", 3 * ids.len()))?;
    for id in ids {
        assert_eq!(fleet.shell.run(&format!("xargs < $LAB/{id}.steps"))?, "1 2 3", "{id}");
        assert_eq!(fleet.shell.run(&format!("sort $LAB/{id}.reactions | xargs"))?, "1 2 3", "{id}");
    }
    Ok(())
}

fn push_files(fleet: &StockFleet) -> anyhow::Result<()> {
    let lab = fleet.shell.run("mkdir $LAB/tree $LAB/reactor; echo $LAB")?;
    for (path, text) in [
        ("tree/steps.sls", ORCHESTRATION),
        ("tree/step.sls", STEP),
        ("reactor/note.sls", REACTION),
        ("automation.yaml", "reactor: [shop/step: [/srv/reactor/note.sls]]"),
    ] {
        std::fs::write(fleet.dir().join(path), text.replace("LAB", &lab))?;
    }

    fleet.shell.run(
        "cd $LAB && saltern files push tree && saltern files push --reactor reactor \
         && saltern automation push automation.yaml --yes",
    )?;
    Ok(())
}
