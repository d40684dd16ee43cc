//! Orchestrations and rollouts whose leader dies just before or just after it commits a step.

use crate::support::shell::Shell;
use anyhow::{Context, bail};
use saltern_jepsen::real::RealCluster;
use saltern_jepsen::real::faults::{FaultControl, count_fired};

/// The number of times that a crash is tried. It fails if another master takes over beforehand.
const TRIES: usize = 5;

/// An orchestration whose four steps append their numbers to a file. `LAB` is the test's directory.
const ORCHESTRATION: &str = "{% for step in range(4) %}
step-{{ step }}:
  salt.function:
    - name: cmd.run
    - tgt: minion-1
    - arg: ['echo {{ step }} >> LAB/ran']
    - timeout: 120
{% endfor %}
";

/// A change that appends the minion's id to the same file.
const CHANGE: &str = "change: {cmd.run: [name: 'echo {{ grains.id }} >> LAB/ran']}\n";

/// The commands that run the orchestration, and print what the minion has done.
const ORCHESTRATE: &str = "salt-run state.orchestrate four >&2 && cat ran";

/// The commands that roll out the change in two waves, and print what the minions have done.
const ROLL_OUT: &str = "plan=$(saltern plan '*' change -t 120 2>&1) \
                        && saltern apply \"${plan##* }\" --waves 1,100% --yes >&2 \
                        && sort ran";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_dies_around_a_step_neither_loses_nor_doubles_it() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    let lab = test_cluster.dir.path();
    std::fs::create_dir(lab.join("tree"))?;
    for (name, text) in [("tree/four.sls", ORCHESTRATION), ("tree/change.sls", CHANGE)] {
        std::fs::write(lab.join(name), text.replace("LAB", &lab.display().to_string()))?;
    }
    shell.retry("saltern files push $LAB/tree")?;

    for point in ["step.propose.before", "step.propose.after"] {
        for (commands, expected) in [(ORCHESTRATE, "0\n1\n2\n3"), (ROLL_OUT, "minion-1\nminion-2")]
        {
            let ran = crash_during(&mut test_cluster, &shell, point, commands).await?;
            assert_eq!(ran, expected, "{point}: {commands}");
        }
    }
    Ok(())
}

/// Runs `commands` while the leader aborts on its third pass of the fault point `point`, and then
/// restarts that master. Returns the output of the commands.
async fn crash_during(
    test_cluster: &mut RealCluster,
    shell: &Shell,
    point: &str,
    commands: &str,
) -> anyhow::Result<String> {
    for _ in 0..TRIES {
        // A rollout would skip a minion that is still looking for a master.
        for minion in ["minion-1", "minion-2"] {
            test_cluster.master_of(0, minion).await?;
        }
        test_cluster.cluster.wait_for_voters(3).await?;
        let leader = test_cluster.leader(0).await?;
        let master = &test_cluster.cluster.fleet.masters[leader];
        let log = master.process.as_ref().context("the leader is running")?.log().to_owned();
        let times_fired = || std::fs::read_to_string(&log).map(|log| count_fired(&log, point));
        let fired_before = times_fired()?;

        let faults = FaultControl::of(&master.dir);
        faults.arm(&format!("{point}=abort@3"))?;
        let output = shell.run(&format!("cd $LAB; rm -f ran; {commands}"))?;

        if times_fired()? > fired_before {
            test_cluster.kill_master(leader)?;
            test_cluster.start_master(leader)?;
            return Ok(output);
        }
        faults.clear()?;
    }
    bail!("no leader reached {point} in {TRIES} attempts")
}
