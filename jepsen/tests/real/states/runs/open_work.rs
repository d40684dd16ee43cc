//! What an operator's first commands in an incident do to the batches that are under way.

use super::StateLab;
use super::kept::push_version;

/// A bad change that notes each host, and keeps it busy until the file `gate` exists.
const BAD: &str = "
bad:
  cmd.run:
    - name: 'echo {{ grains.id }} >> $LAB/hit; until test -e $LAB/gate; do sleep 0.1; done'
    - timeout: 300
";

/// A schedule that applies `app` to one host at a time. Its time does not come during a test.
const SCHEDULE: &str = "
schedule:
  nightly: {function: state.apply, args: [app], tgt: '*', batch: 1, cron: '0 0 29 2 *'}
";

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_keeps_a_batch_from_starting_the_next_host() -> anyhow::Result<()> {
    let lab = lab_with_bad_change().await?;
    let submit = "saltern run --async -b 1 '*' state.apply app | grep -o '[0-9]\\{20\\}' | head -1";
    let jid = lab.shell.run(submit)?;
    lab.shell.retry("test -s $LAB/hit")?;

    let announced = format!("The rollback pauses job {jid} (state.apply");
    lab.shell.check_output("! saltern files rollback < /dev/null", 0, &[&announced])?;
    let rollback = "saltern --request-id 0123456789abcdef0123456789abcdef files rollback --yes";
    let (kill, resume) = (format!("saltern job kill {jid}"), format!("saltern job resume {jid}"));
    lab.shell.check_output(rollback, 0, &["is paused", &kill, &resume])?;

    // The return of the first host frees its slot in the same log entry.
    lab.shell.run("touch $LAB/gate && saltern unfreeze --env base --yes")?;
    let batch = format!("saltern job show {jid} -o json | tr -d ' \\n'");
    lab.shell.retry(&format!("{batch} | grep '\"held\":1,' | grep '\"running\":0'"))?;
    lab.shell.run("test $(wc -l < $LAB/hit) = 1")?;

    lab.shell.run(&resume)?;
    lab.shell.retry("test $(wc -l < $LAB/hit) = 2").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_batch_of_a_schedule_is_named_by_a_pause_and_paused_by_a_freeze() -> anyhow::Result<()>
{
    let lab = lab_with_bad_change().await?;
    lab.write("automation.yaml", SCHEDULE)?;
    lab.shell.run("saltern automation push $LAB/automation.yaml --yes")?;
    lab.shell.run("saltern automation run nightly")?;
    lab.shell.retry("test -s $LAB/hit")?;

    let parts = ["is a batch that still starts minions", "saltern job pause"];
    lab.shell.check_output("saltern automation pause --all", 0, &parts)?;
    let freeze = "saltern freeze --env base --reason incident";
    lab.shell.check_output(freeze, 0, &["is paused", "saltern job kill"])?;

    lab.shell.run("! saltern automation pause --all 2>&1 | grep 'saltern job pause'")?;
    lab.shell.run("touch $LAB/gate").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_passes_over_revisions_that_no_host_has_run() -> anyhow::Result<()> {
    let lab = StateLab::up(1, 1).await?;
    push_version(&lab, 1)?;
    lab.shell.run("salt minion-1 state.apply app")?;
    lab.write("salt/app.sls", "broken: {cmd.run: [name: 'false']}")?;
    lab.push()?;
    lab.write("salt/unrelated.txt", "a later save")?;
    lab.push()?;

    lab.shell.check_output(
        "saltern files rollback --yes",
        0,
        &["that is last good on a minion"],
    )?;

    lab.shell.run("salt minion-1 state.apply app && grep -x 1 $LAB/app").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_passes_over_revisions_only_for_one_with_more_hosts() -> anyhow::Result<()> {
    let lab = StateLab::up(1, 2).await?;
    let newest = || lab.shell.run("saltern files log | awk 'NR == 2 { print $1 }'");
    push_version(&lab, 1)?;
    let good = newest()?;
    lab.shell.run("salt minion-1 state.apply app && salt minion-2 state.apply app")?;
    lab.write("salt/app.sls", "broken: {cmd.run: [name: 'false']}")?;
    lab.push()?;
    let broken = newest()?;
    lab.write("salt/motd.sls", "motd: test.nop")?;
    lab.push()?;

    lab.shell.run("salt minion-1 state.apply motd")?;
    let chosen = format!("back to revision {good}");
    lab.shell.check_output("! saltern files rollback < /dev/null", 0, &[&chosen])?;

    lab.shell.run("salt minion-2 state.apply motd")?;
    let parts = [broken.as_str(), good.as_str(), "saltern files rollback REVISION"];
    lab.shell.check_output("! saltern files rollback --yes", 0, &parts)?;

    lab.shell.run(&format!("saltern files rollback {good} --yes"))?;
    lab.shell.run("salt minion-1 state.apply app && grep -x 1 $LAB/app").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_automatic_run_that_waits_on_its_host_is_refused_after_a_rollback_or_a_freeze()
-> anyhow::Result<()> {
    let lab = StateLab::up(1, 1).await?;
    lab.write("salt/busy.sls", BAD)?;
    push_version(&lab, 1)?;
    lab.shell.run("salt minion-1 state.apply app")?;
    push_version(&lab, 2)?;
    lab.write("automation.yaml", SCHEDULE)?;
    lab.shell.run("saltern automation push $LAB/automation.yaml --yes")?;

    // Runs `command` while the schedule's run waits for the lock, until its result has `expected`.
    let overtake = |command: &str, expected: &str| -> anyhow::Result<()> {
        lab.shell.run("rm -f $LAB/hit $LAB/gate && saltern run --async '*' state.apply busy")?;
        lab.shell.retry("test -s $LAB/hit")?;
        lab.shell.run("saltern automation run nightly")?;
        let ticket = "find $LAB -path '*/states.queue/*' -printf '%f\\n' | grep -x '[0-9]*'";
        lab.shell.retry(ticket)?;
        let jid = lab.shell.run(ticket)?;

        lab.shell.run(&format!("{command} && touch $LAB/gate"))?;
        lab.shell.retry(&format!("saltern job show {jid} -o json | grep '{expected}'")).map(drop)
    };
    let refused = "rolled back or frozen while this run waited";

    overtake("saltern files rollback --yes && saltern unfreeze --env base --yes", refused)?;
    overtake("saltern freeze --env base --reason incident", refused)?;

    // A freeze that is older than the job does not stop it.
    lab.shell.run("grep -x 1 $LAB/app && rm $LAB/app")?;
    overtake("true", "minion-1")?;
    lab.shell.retry("grep -x 1 $LAB/app").map(drop)
}

/// Starts two minions, and pushes a good revision of `app` and then the bad one.
async fn lab_with_bad_change() -> anyhow::Result<StateLab> {
    let lab = StateLab::up(1, 2).await?;
    push_version(&lab, 1)?;
    lab.write("salt/app.sls", BAD)?;
    lab.push()?;
    Ok(lab)
}
