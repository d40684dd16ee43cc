//! A rollout of a firewall that would cut off a whole fleet, and the schedule that follows it.

use super::site::{Host, PERIOD, Return, Site};
use anyhow::{Context, ensure};
use serde_json::Value;

const HOSTS: u8 = 20;
const BUDGET: usize = 2;

/// The second version of `app.sls`. No undo removes its mark.
const HARMFUL: &str = "\
include: [firewall]
mark: {cmd.run: [name: touch /run/changed, order: 1]}";

/// A harmless version of `app.sls`, which fails on a host that has `/run/fail`.
const MAY_FAIL: &str = "\
{% from 'macros.jinja' import firewall %}
{{ firewall('output', 'tcp dport 24 drop') }}
check: {cmd.run: [name: test ! -e /run/fail]}";

tests_in_network! {
    a_bad_firewall_stays_within_the_budget_and_loses_no_host: roll_out();
    a_rollback_repairs_a_host_that_has_only_its_old_session: roll_back_after_confirmation();
}

async fn roll_out() -> anyhow::Result<()> {
    let site = Site::start(1, "").await?;
    let mut hosts = Vec::new();
    for number in 1..=HOSTS {
        hosts.push(site.add_host(number, Vec::new()).await?);
    }

    // Each host gets a good version, to which the rollout can roll it back.
    push_app(&site, "include: [harmless]")?;
    site.shell.run("salt '*' state.apply app")?;
    let mut descriptions = Vec::new();
    for host in &hosts {
        descriptions.push(host.describe().await?);
    }

    // With a single wave, only the budget protects the fleet.
    push_app(&site, HARMFUL)?;
    site.shell.run(&format!(
        "saltern apply '*' app -t 120 --waves 100% --budget {BUDGET} --confirm-within {}s --yes \
         --async",
        PERIOD.as_secs()
    ))?;
    println!("{}", site.shell.check_output("saltern rollout follow last", 1, &[])?);

    let mut changed = Vec::new();
    for host in &hosts {
        if host.machine.run("test ! -e /run/changed || echo yes").await? == "yes" {
            changed.push(host);
        }
    }
    ensure!((1..=BUDGET).contains(&changed.len()), "{} hosts have changed", changed.len());

    // Without the rollout's freeze, only the host itself can refuse its schedule.
    site.shell.run("saltern unfreeze --rollout last --yes")?;
    for host in changed {
        run_hourly_schedule(&site, host).await?.expect_failure(&["Refused", "undo"])?;
    }

    for (host, before) in hosts.iter().zip(&descriptions) {
        host.wait_for_description(before).await?;
        site.expect_reachable(host).await?;
    }
    Ok(())
}

/// Blocks the new connections of the first wave's host after its confirmation, and then lets the
/// second wave fail.
async fn roll_back_after_confirmation() -> anyhow::Result<()> {
    let (site, host) = Site::with_host(1).await?;
    let mut hosts = [host, site.add_host(2, Vec::new()).await?];
    push_app(&site, "include: [harmless]")?;
    site.shell.run("salt '*' state.apply app")?;

    push_app(&site, MAY_FAIL)?;
    site.shell.run(&format!(
        "saltern apply '*' app --waves 1,100% --approve --confirm-within {}s --yes --async",
        PERIOD.as_secs()
    ))?;
    site.shell.retry("{ saltern rollout show last || true; } | grep 'rollout approve'")?;
    if hosts[0].machine.run("grep 'dport 24' /etc/nftables.conf").await.is_err() {
        hosts.reverse();
    }
    let [first, second] = hosts;
    first.machine.run("nft add rule inet firewall output ct state new drop").await?;
    second.machine.run("touch /run/fail").await?;
    site.shell.run("saltern rollout approve last --wave 2")?;

    site.shell.check_output("saltern rollout follow last", 1, &["rolled back"])?;
    first.machine.run("nft list ruleset | grep 'dport 23'").await?;
    site.expect_reachable(&first).await
}

/// Publishes `text` as `app.sls`.
fn push_app(site: &Site, text: &str) -> anyhow::Result<()> {
    std::fs::write(site.masters.dir.path().join("salt/app.sls"), text)?;
    site.shell.retry("saltern files push $LAB/salt").map(drop)
}

/// Schedules `app.sls` on `host`, and returns the result of the first run, which starts at once.
async fn run_hourly_schedule(site: &Site, host: &Host) -> anyhow::Result<Return> {
    let id = &host.id;
    site.shell.run(&format!(
        "salt {id} schedule.add hourly function=state.apply 'job_args=[app]' hours=1"
    ))?;

    let list = format!("saltern job list --scheduled --minion {id} -o json");
    site.shell.retry(&format!("{list} | grep due_ms"))?;
    let jobs: Value = serde_json::from_str(&site.shell.run(&list)?)?;
    let jid = jobs["jobs"][0]["jid"].as_str().context("no scheduled job")?;
    site.wait_for_return(host, jid).await
}
