//! Jobs on a stock minion: their arguments, returns and targets, and jobs that never return.

use crate::fleet::{StockFleet, salt_call};
use crate::held_job::HeldJob;
use anyhow::ensure;
use saltern_api_types::Presence;
use saltern_jepsen::real::RealClusterOptions;
use saltern_lab::stock::{Daemon, Release};
use saltern_wire::Value;
use serde_json::json;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stock_minion_runs_jobs_beside_a_native_one() -> anyhow::Result<()> {
    check_jobs(Release::V3008).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_job_is_interrupted_and_does_not_run_again() -> anyhow::Result<()> {
    check_interruptions(Release::V3008).await
}

/// Checks returns, targets and `salt-call` with a minion of `release`.
pub async fn check_jobs(release: Release) -> anyhow::Result<()> {
    let options = RealClusterOptions { masters: 1, minions: 1, ..RealClusterOptions::default() };
    let mut fleet = StockFleet::start_with(options).await?;
    push_pillar(&fleet)?;
    let grains = json!({"rack": "r12", "ipv4": ["198.51.100.7"]});
    let minion = fleet.add_minion("web", release, json!({"grains": grains})).await?;

    let version = fleet.call("web", "test.version")?;
    ensure!(version.to_string().contains(&release.to_string()), "the minion runs {version}");

    check_returns(&fleet).await?;
    check_targets(&fleet)?;
    check_salt_call(&fleet, &minion)?;
    check_dropped_output(&fleet).await
}

/// Checks that a minion over its quota keeps the outcome of a return of one or several parts.
async fn check_dropped_output(fleet: &StockFleet) -> anyhow::Result<()> {
    // The minion has already returned more than this.
    fleet.shell.run("saltern config set minion_quota_bytes 1048576")?;

    for (command, retcode) in [("seq 9000", 0), ("seq 300000; exit 3", 3)] {
        let jid = fleet.submit("web", "cmd.run", &[command.into()]).await?;
        let view = fleet.wait_for_return(jid).await?;
        let shown = format!("{:.300}", format!("{view:?}"));
        ensure!(view.output_dropped && !view.is_complete_success(), "{shown}");
        ensure!(view.retcode == retcode && view.success == (retcode == 0), "{shown}");
    }
    Ok(())
}

/// Gives the minion `web` the pillar `role: frontend`.
fn push_pillar(fleet: &StockFleet) -> anyhow::Result<()> {
    fleet.shell.run(
        "mkdir $LAB/pillar && cd $LAB/pillar && echo 'base: {web: [role]}' > top.sls \
         && echo 'role: frontend' > role.sls && saltern files push . --pillar",
    )?;
    Ok(())
}

async fn check_returns(fleet: &StockFleet) -> anyhow::Result<()> {
    let run = async |function: &str, argument: &str| {
        fleet.wait_for_return(fleet.submit("web", function, &[argument.into()]).await?).await
    };

    let failed = run("cmd.run", "echo broken; exit 3").await?;
    ensure!(failed.value == "broken" && failed.retcode == 3 && !failed.success, "{failed:?}");

    let large = run("cmd.run_stdout", "head -c 3000000 /dev/zero | tr '\\0' x").await?;
    ensure!(large.value == "x".repeat(3_000_000), "{:.300}", large.value.to_string());

    let binary = run("cmd.run", "printf 'a\\377b'").await?;
    ensure!(binary.value == "a\u{fffd}b", "{binary:?}");

    // Unlike `cmd.run`, this function puts the invalid bytes themselves on the wire.
    let bytes = run("hashutil.base64_b64decode", "Yf9i").await?;
    ensure!(bytes.value == json!({"__bytes__": "61ff62"}), "{bytes:?}");

    let echoed = fleet.call("web", "test.arg_clean 1 '\"2\"' é ports='[80, 443]' tls=True")?;
    assert_eq!(echoed, json!({"args": [1, "2", "é"], "kwargs": {"ports": [80, 443], "tls": true}}));
    Ok(())
}

fn check_targets(fleet: &StockFleet) -> anyhow::Result<()> {
    fleet.shell.run("saltern config set nodegroups '{front: [web]}'")?;
    let ping = |target: &str| -> anyhow::Result<Value> {
        let output = fleet.shell.run(&format!("salt --static --out=json {target} test.ping"))?;
        Ok(serde_json::from_str(&output)?)
    };

    assert_eq!(ping("'*'")?, json!({"minion-1": true, "web": true}));
    for target in [
        "-E 'w.b'",
        "-L web",
        "-G rack:r12",
        "-P 'rack:r[0-9]+'",
        "-I role:frontend",
        "-J 'role:front.*'",
        "-S 198.51.100.0/24",
        "-N front",
        "-C 'G@kernel:Linux and not minion-*'",
    ] {
        assert_eq!(ping(target)?, json!({"web": true}), "{target}");
    }
    Ok(())
}

/// Checks that Salt's `salt-call` gets pillar, and that its run is recorded as a job.
fn check_salt_call(fleet: &StockFleet, minion: &Daemon) -> anyhow::Result<()> {
    assert_eq!(salt_call(minion, &["match.pillar", "role:frontend"])?, true);
    fleet.shell.retry("saltern job list --scheduled | grep match.pillar")?;
    Ok(())
}

/// Kills the process of one job, and then the whole minion during another job.
///
/// The minion uses every optional feature of the protocol, which saves starting another one.
pub async fn check_interruptions(release: Release) -> anyhow::Result<()> {
    let mut fleet = StockFleet::start(1).await?;
    push_pillar(&fleet)?;
    let settings = json!({
        "zmq_filtering": true,
        "encryption_algorithm": "OAEP-SHA224",
        "signing_algorithm": "PKCS1v15-SHA224",
    });
    let mut minion = fleet.add_minion("web", release, settings).await?;

    // The master must tell the killed job from two others that are just as silent.
    let restarted = HeldJob::submit(&fleet, "web").await?;
    restarted.wait_for_start().await?;
    let survivor = HeldJob::submit(&fleet, "web").await?;
    let killed = HeldJob::submit(&fleet, "web").await?;
    fleet.shell.run(&format!("kill -KILL {}", killed.wait_for_start().await?.pid))?;
    killed.check_interrupted(&mut fleet.client()).await?;
    survivor.finish(&mut fleet.client()).await?;

    // A new process does not remember the jid, and would run the job again if it were sent.
    minion.kill();
    fleet.wait_for_presence("web", Presence::Disconnected).await?;
    let waiting = HeldJob::submit(&fleet, "web").await?;
    minion.start()?;
    fleet.wait_for_presence("web", Presence::Connected).await?;
    restarted.check_interrupted(&mut fleet.client()).await?;
    waiting.finish(&mut fleet.client()).await?;

    assert_eq!(fleet.call("web", "match.pillar role:frontend")?, true);
    killed.check_started_once()?;
    restarted.check_started_once()
}
