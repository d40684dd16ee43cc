//! The ends of waits for a host that is dead, or that hangs in a state.

use super::StateLab;
use super::kept::push_version;
use anyhow::Context;
use saltern_fleet::process::MEMBER_VARIABLE;
use saltern_lab::schema;

/// An orchestration whose first step runs on minion-2 until the file `gate` exists.
const ORCHESTRATION: &str = "
slow:
  salt.function:
    - name: cmd.run
    - tgt: minion-2
    - arg: ['touch $LAB/hit; timeout 300 sh -c \"until test -e $LAB/gate; do sleep 0.1; done\"']
handler:
  salt.function:
    - name: cmd.run
    - tgt: minion-1
    - arg: ['touch $LAB/handled']
    - onfail: [salt: slow]
";

/// A change that fails on minion-1, and hangs on minion-2 until the file `gate` exists.
const HANGING: &str = "
bad:
  cmd.run:
    - name: 'test {{ grains.id }} = minion-2 && until test -e $LAB/gate; do sleep 0.1; done'
    - timeout: 300
";

/// A filter that prints the first jid of its input.
const FIRST_JID: &str = "grep -o '[0-9]\\{20\\}' | head -1";

#[tokio::test(flavor = "multi_thread")]
async fn an_orchestration_goes_on_after_an_operator_gives_up_on_a_dead_host() -> anyhow::Result<()>
{
    let mut lab = StateLab::up(1, 2).await?;
    lab.write("salt/steps.sls", ORCHESTRATION)?;
    lab.push()?;
    lab.shell.run("salt-run --async state.orchestrate steps")?;
    lab.shell.retry("test -e $LAB/hit")?;
    let jid = lab.shell.run(&format!("saltern job list --active | grep cmd.run | {FIRST_JID}"))?;
    lab.shell.retry(&format!("saltern job why {jid} | grep 'still running'"))?;

    let process = lab.test_cluster.cluster.fleet.minions[1].process.take();
    process.context("minion-2 runs")?.kill();
    lab.shell.retry(&format!("saltern job why {jid} | grep disconnected"))?;

    // A kill cannot reach the host, and names the command that ends the wait.
    let give_up = format!("saltern job give-up {jid} minion-2");
    lab.shell.check_output(&format!("saltern job kill {jid}"), 0, &["stays open", &give_up])?;
    lab.shell.check_output(&format!("! {give_up} < /dev/null"), 0, &["may still be running"])?;
    let given_up = lab.shell.run(&format!("{give_up} --yes -o json"))?;
    let schemas = tempfile::tempdir()?;
    lab.shell.run(&format!("saltern generate schemas {}", schemas.path().display()))?;
    schema::validate(&schemas.path().join("job-give-up.json"), &[given_up.parse()?])?;
    lab.shell.retry("test -e $LAB/handled")?;
    lab.shell.check_output("saltern audit --action job.give-up", 0, &["minion-2"])?;
    lab.shell.run("touch $LAB/gate").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_timeout_of_a_batch_bounds_the_wait_for_an_offline_minion() -> anyhow::Result<()> {
    let mut lab = StateLab::up(1, 2).await?;

    // The minion whose turn comes first goes offline, so that the other one has to wait.
    let note = format!("echo \\${MEMBER_VARIABLE} >> $LAB/order");
    lab.shell.run(&format!("salt -b 1 '*' cmd.run \"{note}\""))?;
    let offline = lab.shell.run("head -1 $LAB/order")?;
    let online = lab.shell.run("tail -1 $LAB/order")?;
    let minions = &mut lab.test_cluster.cluster.fleet.minions;
    let first = minions.iter_mut().find(|minion| minion.id == offline);
    first.and_then(|minion| minion.process.take()).context("the minion runs")?.kill();
    lab.shell.retry(&format!("lacks {offline} salt-run manage.present"))?;

    // The slot lasts for the timeout and 10 seconds more. Without `-t`, it lasts for 70 seconds.
    let waits = format!("{offline}: not connected; the batch keeps its slot for up to 13 s");
    let printed = [waits.as_str(), "Minion did not return. [Not connected]", "Why: expired"];
    lab.shell.check_output("timeout 60 salt -b 50% -t 3 '*' test.ping", 1, &printed)?;

    // On a busy machine, the other minion's return can take longer than the command waits.
    let jid = lab.shell.run(&format!("saltern job list --function test.ping | {FIRST_JID}"))?;
    lab.shell.retry(&format!("saltern job why {jid} {online} | grep 'return code 0'")).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_ends_although_a_state_hangs() -> anyhow::Result<()> {
    let lab = StateLab::up(1, 2).await?;
    push_version(&lab, 1)?;
    lab.shell.run("salt '*' state.apply app")?;
    lab.write("salt/app.sls", HANGING)?;
    lab.push()?;
    lab.shell.run("saltern plan -t 120 '*' app")?;
    let plan = lab.shell.run(&format!("saltern job list --limit 1 | {FIRST_JID}"))?;

    let options = "--waves 100% --budget 2 --time-limit 10s --confirm-within none --yes";
    let start = format!("saltern apply {plan} {options}");
    lab.shell.check_output(&start, 1, &["was still applying states at the time limit"])?;

    lab.shell.run("touch $LAB/gate").map(drop)
}
