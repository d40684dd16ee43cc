//! Guarded runs on a minion without a service manager. The runs cut the minion off through its
//! configuration, which needs neither root nor a network of its own.

use super::StateLab;
use super::kept::BLOCK;

/// A state that cuts nothing off.
const HARMLESS: &str = "$LAB/app: {file.managed: [contents: new]}\n";

/// A state after which the minion cannot start.
const BREAK: &str = "$LAB/minion-1/minion.yaml: {file.managed: [contents: 'master: [']}\n";

#[tokio::test(flavor = "multi_thread")]
async fn a_run_is_kept_only_if_the_minion_could_start_again() -> anyhow::Result<()> {
    let lab = start(&format!("{HARMLESS}{BREAK}")).await?;
    let journal = lab.test_cluster.cluster.fleet.minions[0].data().join("undo");

    // Neither a refused run nor one without changes makes a journal.
    for period in [9, 3601] {
        let apply = format!("salt minion-1 state.apply app confirm_within={period}");
        lab.shell.run(&format!("{apply} 2>&1 | grep 'choose a period from'"))?;
    }
    lab.shell.run("salt minion-1 state.single test.nop nothing confirm_within=10")?;
    anyhow::ensure!(!journal.exists() && !lab.path("app").exists());

    let jid = lab.shell.start_job("minion-1 state.apply app confirm_within=10")?;
    check_undone(&lab, &jid, "configuration is invalid").await?;

    lab.shell.run("salt minion-1 state.single file.touch $LAB/kept confirm_within=60")?;
    anyhow::ensure!(lab.path("kept").exists());
    anyhow::ensure!(!journal.join("unconfirmed").exists());
    anyhow::ensure!(!journal.join("baseline.json").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_agent_has_a_run_undone_whose_supervisor_has_died() -> anyhow::Result<()> {
    let lab = start(&format!("{HARMLESS}{BREAK}{BLOCK}")).await?;
    let jid = apply_until_blocked(&lab, "confirm_within=10")?;

    lab.shell.run(&format!("kill -KILL {}", supervisor_of(&lab, &jid)?))?;

    check_undone(&lab, &jid, "Contact then returned").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_harmless_run_is_kept_although_its_supervisor_has_died() -> anyhow::Result<()> {
    let lab = start(&format!("{HARMLESS}{BLOCK}")).await?;
    let jid = apply_until_blocked(&lab, "confirm_within=60")?;

    lab.shell.run(&format!("kill -KILL {}", supervisor_of(&lab, &jid)?))?;

    lab.wait_for_job(0, &jid).await?;
    let data = lab.test_cluster.cluster.fleet.minions[0].data();
    anyhow::ensure!(lab.path("app").exists() && !data.join("undo/unconfirmed").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minion_with_a_broken_configuration_starts_after_the_undo() -> anyhow::Result<()> {
    let mut lab = start(&format!("{HARMLESS}{BREAK}{BLOCK}")).await?;
    let jid = apply_until_blocked(&lab, "confirm_within=10")?;
    let supervisor = supervisor_of(&lab, &jid)?;

    lab.test_cluster.cluster.fleet.minions[0].process = None;
    lab.shell.run(&format!("kill -KILL {supervisor}"))?;
    lab.test_cluster.cluster.fleet.start_minion(0)?;

    check_undone(&lab, &jid, "configuration is invalid").await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_with_an_undone_configuration_restarts_itself() -> anyhow::Result<()> {
    let distrust = format!(
        "$LAB/minion-1/minion.d/ca.yaml:\n  \
         file.managed: [contents: 'ca_fingerprint: {}', makedirs: true]\n",
        "ab".repeat(32)
    );
    let mut lab = start(&format!("{HARMLESS}{distrust}{BLOCK}")).await?;
    let jid = apply_until_blocked(&lab, "confirm_within=10")?;

    let fleet = &mut lab.test_cluster.cluster.fleet;
    fleet.minions[0].process = None;
    fleet.start_minion(0)?;
    let marker = fleet.minions[0].data().join("undo/restarted");
    lab.shell.retry(&format!("test -e {} && touch $LAB/gate", marker.display()))?;

    check_undone(&lab, &jid, "restarted the minion").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_job_returns_after_its_undo() -> anyhow::Result<()> {
    let lab = start(&format!("{HARMLESS}{BLOCK}")).await?;
    let jid = apply_until_blocked(&lab, "confirm_within=60 undo_on_failure=True")?;

    lab.shell.run(&format!("salt minion-1 saltutil.kill_job {jid}"))?;

    check_undone(&lab, &jid, "was killed by saltutil.kill_job").await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_that_the_guard_reverses_holds_no_automatic_run() -> anyhow::Result<()> {
    let repair = "$LAB/minion-1/minion.yaml: {file.managed: [source: $LAB/original.yaml]}\n";
    let lab = start(repair).await?;
    lab.shell.run("echo 'master: [' > $LAB/minion-1/minion.yaml")?;
    let run = lab.shell.start_job("minion-1 state.apply app")?;
    lab.wait_for_job(0, &run).await?;
    let holds = lab.test_cluster.cluster.fleet.minions[0].data().join("undo/holds");

    let jid = lab.shell.start_job("minion-1 state.undo last confirm_within=10")?;

    check_undone(&lab, &jid, "configuration is invalid").await?;
    anyhow::ensure!(!holds.exists());
    lab.shell.run(&format!("salt minion-1 state.undo {run}"))?;
    anyhow::ensure!(holds.exists());
    Ok(())
}

/// Starts a master and a minion, and publishes `states` as the SLS `app`.
async fn start(states: &str) -> anyhow::Result<StateLab> {
    let lab = StateLab::up(1, 1).await?;
    lab.shell.run("cp $LAB/minion-1/minion.yaml $LAB/original.yaml")?;
    lab.write("salt/app.sls", states)?;
    lab.push()?;
    Ok(lab)
}

/// Applies `app` with `keywords`, and returns the jid once the run has reached [`BLOCK`].
fn apply_until_blocked(lab: &StateLab, keywords: &str) -> anyhow::Result<String> {
    let jid = lab.shell.start_job(&format!("minion-1 state.apply app {keywords}"))?;
    lab.shell.retry("test -e $LAB/began")?;
    Ok(jid)
}

/// Returns the process id of the supervisor of the job `jid`.
fn supervisor_of(lab: &StateLab, jid: &str) -> anyhow::Result<String> {
    let find = format!("salt --out=json minion-1 saltutil.find_job {jid}");
    lab.shell.run(&format!("{find} | grep -oP '\"pid\": *\\K[1-9][0-9]*'"))
}

/// Waits for the job `jid`. Fails unless its changes are gone, and its result reports an undo and
/// contains `words`.
async fn check_undone(lab: &StateLab, jid: &str, words: &str) -> anyhow::Result<()> {
    let view = lab.wait_for_job(0, jid).await?;
    anyhow::ensure!(!lab.path("app").exists(), "{view:?}");
    lab.shell.run("cmp $LAB/minion-1/minion.yaml $LAB/original.yaml")?;

    let show = format!("salt-run --out=json jobs.lookup_jid {jid}; true");
    lab.shell.check_output(&show, 0, &["so the host undid the run", words])?;
    lab.shell.retry("test ! -e $LAB/minion-1/.minion.yaml.undo").map(drop)
}
