//! The keys of the pillar and the grains that control the minion itself, such as a blackout and
//! `mine_functions`, and the functions that operators use with them.

use super::PillarLab;
use anyhow::{Result, ensure};
use saltern_jepsen::real::RealClusterOptions;
use serde_json::{Value, json};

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
        "saltern apply minion-1 touch --queue 90d --yes",
        "salt minion-1 state.request touch",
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
    lab.check_output("salt minion-1 saltutil.refresh_pillar", 1, &["was not refreshed"])?;
    check_refused(&lab, command, in_blackout)?;
    lab.push("pillar", &[("all.sls", "a: 2")])?;
    lab.run("salt minion-1 state.run_request && ! test -e $LAB/ran")?;
    lab.run(command).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_state_obeys_a_newly_published_blacklist_of_commands() -> Result<()> {
    let lab = start_lab().await?;
    lab.run("salt minion-1 cmd.run true")?;

    lab.push("pillar", &[("all.sls", "cmd_blacklist_glob: ['touch *']")])?;

    let single = "salt minion-1 state.single cmd.run \"name=touch $LAB/ran\"";
    check_refused(&lab, single, "is not permitted")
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
    check_refused(&lab, "saltern apply minion-1 touch --queue 90d --yes", unknown)?;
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mine_get_groups_several_functions_and_can_exclude_its_own_minion() -> Result<()> {
    let lab = start_lab().await?;
    lab.run("salt minion-1 mine.send test.ping && salt minion-1 mine.send test.echo a")?;
    let get = |arguments: &str| -> Result<Value> {
        let output = lab.run(&format!("salt --out=json minion-1 mine.get '*' {arguments}"))?;
        Ok(serde_json::from_str::<Value>(&output)?["minion-1"].take())
    };

    let expected = json!({"test.echo": {"minion-1": "a"}, "test.ping": {"minion-1": true}});
    assert_eq!(get("test.ping,test.echo,absent")?, expected);
    assert_eq!(get("test.ping exclude_minion=True")?, json!({}));

    let warning = lab.push("pillar", &[("all.sls", "a: {{ salt['mine.get']('*', 'a,b') }}")])?;
    ensure!(
        warning.contains("mine.get supports neither several functions nor exclude_minion"),
        "{warning}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_can_be_found_by_their_function_and_killed_together() -> Result<()> {
    let lab = start_lab().await?;

    for function in ["kill_all_jobs", "term_all_jobs"] {
        lab.run("salt --async minion-1 cmd.run 'touch started; sleep 600' cwd=$LAB")?;
        lab.retry("rm $LAB/started")?;
        lab.check_output("salt minion-1 saltutil.is_running 'cmd.*'", 0, &["sleep 600"])?;
        lab.run("lacks sleep salt minion-1 saltutil.is_running 'state.*'")?;

        lab.check_output(
            &format!("salt minion-1 saltutil.{function}"),
            0,
            &["Signal 15 sent to job"],
        )?;

        lab.retry("lacks sleep salt minion-1 saltutil.is_running 'cmd.*'")?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disabled_sls_can_be_enabled_again() -> Result<()> {
    let lab = start_lab().await?;

    let lines = ["Info: touch state disabled.", "Info: web.* state disabled."];
    lab.check_output("salt minion-1 state.disable 'touch,web.*'", 0, &lines)?;
    lab.check_output("salt minion-1 state.disable touch", 0, &["touch state already disabled."])?;
    lab.check_output("salt minion-1 state.list_disabled", 0, &["- touch", "- web.*"])?;
    check_refused(&lab, "salt minion-1 state.apply touch", "is currently disabled")?;

    lab.check_output("salt minion-1 state.enable touch", 0, &["Info: touch state enabled."])?;
    lab.run("salt minion-1 state.apply touch && test -e $LAB/ran").map(drop)
}
