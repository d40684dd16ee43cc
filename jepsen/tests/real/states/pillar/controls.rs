//! The keys of the pillar that control the minion itself: a blackout, and `mine_functions`.

use super::PillarLab;
use anyhow::{Result, ensure};
use saltern_jepsen::real::RealClusterOptions;

/// Starts one master and one minion. The minion's pillar is the file `all.sls`, and the SLS `touch`
/// creates the file `ran`.
async fn start_lab() -> Result<PillarLab> {
    let options = RealClusterOptions { masters: 1, minions: 1, ..RealClusterOptions::default() };
    let lab = PillarLab::up(options).await?;
    lab.push("salt", &[("touch.sls", "touch $LAB/ran: cmd.run")])?;
    lab.push("pillar", &[("top.sls", "base: {'*': [all]}"), ("all.sls", "a: 1")])?;
    Ok(lab)
}

/// Checks that the command `line` fails with `reason`, and that the file `ran` does not exist.
fn check_refused(lab: &PillarLab, line: &str, reason: &str) -> Result<()> {
    lab.check_output(&format!("! {line} && ! test -e $LAB/ran"), 0, &[reason]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blackout_in_the_pillar_stops_every_job_that_is_not_on_its_whitelist() -> Result<()> {
    let lab = start_lab().await?;
    let command = "salt minion-1 cmd.run \"touch $LAB/ran\"";
    let in_blackout = "was not run, because minion_blackout is set in the minion's pillar";
    lab.run("salt minion-1 cmd.run true")?;

    // Each of these jobs is the first after a push, so the minion has to notice the change itself.
    for (number, line) in [
        command,
        "salt minion-1 state.apply touch",
        "salt minion-1 state.apply touch 'pillar={minion_blackout: false}'",
        "salt -b 1 minion-1 state.apply touch",
        "salt minion-1 mine.send cmd.run \"touch $LAB/ran\"",
        "saltern deploy minion-1 touch",
    ]
    .into_iter()
    .enumerate()
    {
        lab.push("pillar", &[("all.sls", &format!("number: {number}"))])?;
        lab.run("salt minion-1 test.echo running")?;

        let blackout = "{minion_blackout: true, minion_blackout_whitelist: [test.ping]}";
        lab.push("pillar", &[("all.sls", blackout)])?;
        check_refused(&lab, line, in_blackout)?;
    }

    check_refused(&lab, "salt minion-1 test.echo running", "Minion in blackout mode.")?;
    lab.run("salt minion-1 test.ping && salt minion-1 saltutil.refresh_pillar")?;

    // A broken pillar does not end the blackout, but a correct one does.
    lab.push("pillar", &[("all.sls", "a: {{ grains.absent }}")])?;
    lab.run("salt minion-1 saltutil.refresh_pillar")?;
    check_refused(&lab, command, in_blackout)?;
    lab.push("pillar", &[("all.sls", "a: 2")])?;
    lab.run(command).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_job_that_may_change_the_host_has_a_new_pillar_rendered() -> Result<()> {
    let lab = start_lab().await?;
    let count = format!("{}/metrics | sed -n 's/^saltern_pillar_renderings_total //p'", lab.curl());
    lab.run("salt minion-1 mine.update")?;

    // A pillar that depends on the time is rendered for every request.
    lab.push("pillar", &[("all.sls", "now: {{ None | strftime('%s') }}")])?;
    let before: u64 = lab.run(&count)?.parse()?;
    lab.run("salt minion-1 test.ping && salt minion-1 file.file_exists /")?;
    ensure!(lab.run(&count)?.parse::<u64>()? == before, "a read rendered the pillar");

    lab.run("for number in 1 2 3; do salt minion-1 cmd.run true; done")?;
    ensure!(lab.run(&count)?.parse::<u64>()? == before + 1, "not exactly one rendering");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_pillar_stops_no_command() -> Result<()> {
    let lab = start_lab().await?;
    lab.push("pillar", &[("all.sls", "a: {{ grains.absent }}")])?;

    lab.run("salt minion-1 cmd.run true")?;

    let unknown =
        "cannot check whether its current pillar forbids changes: that pillar does not render";
    check_refused(&lab, "saltern deploy minion-1 touch", unknown)?;
    let missing =
        "mine_functions in the pillar: the pillar does not render; call pillar.ls to see the error";
    check_refused(&lab, "salt minion-1 mine.update", missing)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_pillar_can_name_mine_functions() -> Result<()> {
    let lab = start_lab().await?;
    lab.push("pillar", &[("all.sls", "mine_functions: {test.echo: [published]}")])?;

    lab.run("salt minion-1 mine.update")?;

    lab.check_output("salt minion-1 mine.get '*' test.echo", 0, &["published"]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blackout_in_the_grains_stops_jobs() -> Result<()> {
    let lab = start_lab().await?;

    lab.run("salt minion-1 grains.setval minion_blackout True")?;

    let in_blackout = "because minion_blackout is set in the minion's grains";
    check_refused(&lab, "salt minion-1 test.ping", in_blackout)?;
    check_refused(&lab, "salt minion-1 state.apply touch", in_blackout)
}
