//! Tests that Saltern's own features work on stock minions, or are refused for them by name.

use crate::fleet::StockFleet;
use anyhow::ensure;
use saltern_lab::stock::Release;
use saltern_wire::job::Progress;
use serde_json::json;

/// The command that applies the state `mark` without a plan.
const DEPLOY: &str = "saltern apply web mark --queue 1d --yes -t 120";

/// A script that notes its start and its end in `$1.log`, and in between waits for `$1.open`.
const GATE: &str = "echo start >> $1.log
for _ in $(seq 900); do [ -e $1.open ] && break; sleep 0.2; done
echo end >> $1.log
";

#[tokio::test(flavor = "multi_thread")]
async fn features_are_kept_or_refused_by_name() -> anyhow::Result<()> {
    let mut fleet = start().await?;
    let _minion = fleet.add_minion("web", Release::V3008, json!({})).await?;

    check_refusals(&fleet)?;
    check_freeze_and_deployment(&fleet)?;
    check_limited_token(&fleet)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_for_events_cannot_speak_as_the_minion() -> anyhow::Result<()> {
    let mut fleet = start().await?;
    let _minion = fleet.add_minion("web", Release::V3008, json!({})).await?;
    let shell = &fleet.shell;
    let token = shell.run(
        "saltern token create events --role operator --target web --function event.send \
         --function event.fire_master --function mine.send",
    )?;
    let limited = format!("SALTERN_TOKEN={token} saltern run -t 120 web");
    shell.run(&format!("{limited} event.send a/b '{{version: 1.5 beta}}'"))?;

    // Salt merges `preload` into its request to the master.
    let preload = r#"'preload={"cmd": "_mine", "data": {"address": "forged"}, "clear": false}'"#;
    for call in ["event.fire_master 'data={}'", "event.send", "mine.send event.send"] {
        let line = format!("{limited} {call} tag=a/b {preload}");
        shell.check_output(&line, 77, &[r#"is not allowed to pass "preload" to event."#])?;
    }
    let mine = "saltern run -t 120 web mine.get web address";
    ensure!(!shell.run(mine)?.contains("forged"), "a limited token has written the mine");

    // The same call works for an admin, so the refusal is what has protected the mine.
    shell
        .run(&format!("saltern run -t 120 web event.fire_master 'data={{}}' tag=a/b {preload}"))?;
    shell.retry(&format!("{mine} | grep forged")).map(drop)
}

/// Makes the checks of this module with `release`, including those that need a second minion or
/// wait for the gateway to look up a job.
pub async fn check(release: Release) -> anyhow::Result<()> {
    let mut fleet = start().await?;
    let _minion = fleet.add_minion("web", release, json!({})).await?;

    check_freeze_and_deployment(&fleet)?;
    check_limited_token(&fleet)?;
    check_tools(&fleet)?;
    check_kill_and_queue(&fleet).await?;
    check_pillar_controls(&fleet)?;

    let _second = fleet.add_minion("db", release, json!({})).await?;
    check_batch(&fleet)
}

/// Starts a cluster with a state `mark` that creates `$LAB/mark`, and a state `slow` that waits.
async fn start() -> anyhow::Result<StockFleet> {
    let fleet = StockFleet::start(1).await?;
    std::fs::write(fleet.dir().join("gate"), GATE)?;
    fleet.shell.retry(
        r#"cd $LAB; mkdir -p tree pillar
        echo "touch $LAB/mark: cmd.run" > tree/mark.sls
        echo "sh $LAB/gate $LAB/slow: cmd.run" > tree/slow.sls
        saltern files push tree"#,
    )?;
    Ok(fleet)
}

fn check_refusals(fleet: &StockFleet) -> anyhow::Result<()> {
    let upgrade = format!("saltern minion upgrade web --sha256 {}", "0".repeat(64));
    for (line, part) in [
        ("salt web state.check mark", "a stock minion does not support tests of states"),
        ("salt web state.apply mark time_limit=5", "would ignore the argument time_limit"),
        ("saltern minion move web", "stock minion"),
        (upgrade.as_str(), "stock minions cannot be upgraded to a minion binary: web"),
    ] {
        fleet.shell.check_output(&format!("! {line}"), 0, &[part])?;
    }
    Ok(())
}

fn check_freeze_and_deployment(fleet: &StockFleet) -> anyhow::Result<()> {
    let shell = &fleet.shell;
    shell.run("saltern freeze web --reason 'disk swap'")?;
    for line in ["salt web state.apply mark", DEPLOY] {
        shell.check_output(line, 1, &["no state was applied, because this minion is frozen"])?;
    }
    shell.check_output("salt web state.apply mark True", 0, &["would have been executed"])?;
    ensure!(!fleet.dir().join("mark").exists(), "a frozen minion has applied a state");

    shell.run(&format!("saltern unfreeze web && {DEPLOY} && rm $LAB/mark")).map(drop)
}

fn check_limited_token(fleet: &StockFleet) -> anyhow::Result<()> {
    let shell = &fleet.shell;
    let run_with = |name: &str, functions: &str| {
        let line = format!("saltern token create {name} --role operator --target web {functions}");
        anyhow::Ok(format!("SALTERN_TOKEN={} saltern run -t 120 web", shell.run(&line)?))
    };
    let limited =
        run_with("limited", "--function 'state.*' --function 'test.*' --function 'config.*'")?;
    let unlimited = run_with("unlimited", "--function '*'")?;

    // `state.low` runs any command. Salt's own exit code for it is always that of a failure.
    let low = r#"state.low "{__id__: a, state: cmd, fun: run, name: touch $LAB/mark}""#;
    for (call, code, reason) in [
        (low, 77, "state.low"),
        ("state.apply mark localconfig=/dev/null", 77, r#""localconfig" to state.apply"#),
        ("config.items", 1, "on a stock minion, the caller is not allowed to run config.items"),
    ] {
        shell.check_output(&format!("{limited} {call}"), code, &[reason])?;
    }
    ensure!(!fleet.dir().join("mark").exists(), "a limited token has run a command");
    shell.run(&format!("{unlimited} {low} && rm $LAB/mark"))?;

    // Salt would take this text for a keyword.
    shell.check_output(&format!("{limited} test.echo runas=root"), 0, &["runas=root"])?;
    shell.run("saltern audit -o table | grep -w limited | grep test.echo").map(drop)
}

fn check_tools(fleet: &StockFleet) -> anyhow::Result<()> {
    let shell = &fleet.shell;
    shell.check_output("salt-run manage.up", 0, &["web"])?;
    shell.run(
        "cd $LAB; head -c 150000 /dev/urandom > two-chunks
        salt-cp -t 120 web two-chunks $LAB/copies/ && cmp two-chunks copies/two-chunks",
    )?;

    let follow = "saltern run -t 120 --follow web cmd.run 'echo $((6000 * 7))'";
    shell.check_output(follow, 0, &["stock minions send no live output: web", "42000"]).map(drop)
}

/// Kills a state run, behind which a deployment waits.
async fn check_kill_and_queue(fleet: &StockFleet) -> anyhow::Result<()> {
    let shell = &fleet.shell;
    let slow = fleet.submit("web", "state.apply", &[json!("slow")]).await?;
    shell.retry("test -e $LAB/slow.log")?;
    shell.check_output("salt-run jobs.active", 0, &[&slow.to_string()])?;

    let queued = fleet.submit("web", "state.deploy", &[json!("mark")]).await?;
    shell.retry(&format!("salt web saltutil.find_job {queued} | grep state.apply"))?;
    ensure!(!fleet.dir().join("mark").exists(), "the deployment has not waited");

    shell.run(&format!("saltern job kill {slow}"))?;
    let killed = fleet.wait_for_return(slow).await?;
    ensure!(matches!(killed.state, Progress::Interrupted | Progress::Failed), "{killed:?}");
    let deployed = fleet.wait_for_return(queued).await?;
    ensure!(deployed.success, "{deployed:?}");

    let log = shell.run("rm $LAB/mark && cat $LAB/slow.log")?;
    ensure!(log == "start", "the killed job has continued or started again: {log}");
    Ok(())
}

fn check_pillar_controls(fleet: &StockFleet) -> anyhow::Result<()> {
    let shell = &fleet.shell;
    let set_pillar = |text: &str| {
        shell.run(&format!(
            "cd $LAB; echo 'base: {{web: [web]}}' > pillar/top.sls; echo '{text}' > pillar/web.sls
            saltern files push --pillar pillar && salt web saltutil.refresh_pillar"
        ))
    };

    set_pillar("minion_blackout: true")?;
    shell.retry("salt web test.ping | grep 'Minion in blackout mode'")?;

    // A dry run must not count as a deployment.
    set_pillar("test: true")?;
    shell.retry("salt web test.ping")?;
    shell.check_output(DEPLOY, 1, &["only a dry run"])?;
    ensure!(!fleet.dir().join("mark").exists(), "a minion in test mode has applied a state");
    Ok(())
}

fn check_batch(fleet: &StockFleet) -> anyhow::Result<()> {
    let shell = &fleet.shell;
    shell.run(r#"saltern run --async --batch 1 '*' cmd.run "sh $LAB/gate $LAB/batch""#)?;
    shell.retry("test -e $LAB/batch.log")?;

    // Both minions run a later job, so the second one would have started by now.
    shell.run("salt '*' cmd.run true && touch $LAB/batch.open")?;
    shell.retry("test $(grep -c end $LAB/batch.log) = 2")?;

    let log = shell.run("cat $LAB/batch.log")?;
    ensure!(log == "start\nend\nstart\nend", "the minions have overlapped: {log}");
    Ok(())
}
