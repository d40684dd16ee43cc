//! Patch runs that reboot their hosts: schedules, windows, permissions and the checks afterwards.

use super::fleet::{Fleet, NEEDS_REBOOT, PAUSES, PUSH_HIGHSTATE};
use saltern_model::rollout::{RolloutView, RolloutWait};

/// A window that is open unless it is paused, so that no test depends on the speed of a run.
const WINDOW: &str = "windows: {night: {cron: '0 * * * *', hours: 2}}";

/// A schedule that is due many times during its own rollout.
const SCHEDULE: &str = "
schedule:
  patches:
    seconds: 10
    function: patch.run
    kwargs:
      {tgt: '*', security: true, reboot: if-needed, waves: '1,2,100%', approve: true,
       window: night}";

tests_in_network! {
    a_scheduled_run_reboots_each_host_once_although_the_leader_dies_in_each_wave: kill_leaders();
    a_host_does_not_reboot_after_its_window_has_closed: close_window();
    a_host_installs_nothing_if_its_window_closes_while_it_waits: close_window_in_queue();
    a_limited_token_needs_the_permissions_to_patch_and_to_reboot: use_tokens();
    the_checks_after_a_reboot_wait_for_a_slow_service: start_slowly();
    a_host_fails_if_its_reboot_has_not_helped: need_another_reboot();
}

async fn kill_leaders() -> anyhow::Result<()> {
    let mut fleet = Fleet::start(3, 3).await?;
    fleet.publish("shop", 2, PAUSES)?;
    push_automation(&fleet, &format!("{WINDOW}{SCHEDULE}"))?;
    let id = fleet.site.shell.retry("saltern rollout list | grep -oE '^[0-9]{20}'")?;

    for position in 0..3 {
        if position > 0 {
            approve_in_closed_window(&fleet, &id, position).await?;
        }

        let host = &fleet.hosts[position];
        host.wait_for_pause().await?;
        let leader = fleet.site.masters.leader(0).await?;
        fleet.site.masters.kill_master(leader)?;
        host.resume().await?;

        host.wait_for_script("test $MACHINE_BOOT = 2").await?;
        fleet.site.masters.start_master(leader)?;
        fleet.site.masters.cluster.wait_for_voters(3).await?;
    }

    fleet.run(&format!("saltern rollout follow {id}"))?;
    assert_eq!(fleet.versions().await?, ["2", "2", "2"]);
    assert_eq!(fleet.reboots().await?, ["1", "1", "1"]);
    Ok(())
}

/// Checks that the wave at `position` of the rollout `id` waits for the window, and then opens it.
async fn approve_in_closed_window(fleet: &Fleet, id: &str, position: usize) -> anyhow::Result<()> {
    fleet.wait_for_approval(id).await?;
    fleet.run("saltern automation pause night")?;
    fleet.run(&format!("saltern rollout approve {id} --wave {}", position + 1))?;

    let is_waiting =
        |view: &RolloutView| matches!(view.summary.waiting_for, Some(RolloutWait::Window { .. }));
    fleet.wait_for_rollout(id, is_waiting).await?;
    assert_eq!(fleet.versions().await?[position], "1");
    assert_eq!(fleet.reboots().await?[position], "0");

    fleet.run("saltern automation resume night").map(drop)
}

async fn close_window() -> anyhow::Result<()> {
    let fleet = Fleet::start(1, 1).await?;
    fleet.publish("shop", 2, PAUSES)?;
    push_automation(&fleet, WINDOW)?;
    let options = "--reboot if-needed --waves --window night";
    fleet.start_patch("*", options)?;

    fleet.hosts[0].wait_for_pause().await?;
    fleet.run("saltern automation pause night")?;
    fleet.hosts[0].resume().await?;

    fleet.expect("saltern rollout follow last", 1, &["'night' has closed"])?;
    assert_eq!(fleet.versions().await?, ["2"]);
    assert_eq!(fleet.reboots().await?, ["0"]);

    // The next run has nothing to install, and makes up for the reboot.
    fleet.run("saltern automation resume night && saltern unfreeze --rollout last --yes")?;
    fleet.start_patch("*", options)?;
    fleet.run("saltern rollout follow last")?;
    assert_eq!(fleet.reboots().await?, ["1"]);
    Ok(())
}

async fn close_window_in_queue() -> anyhow::Result<()> {
    let fleet = Fleet::start(1, 1).await?;
    fleet.publish("shop", 2, "")?;
    push_automation(&fleet, WINDOW)?;
    fleet.run("saltern automation pause night")?;
    fleet.start_patch("*", "--waves --window night")?;

    // Another state run holds the lock when the host gets its turn.
    fleet.run(&format!("saltern run --async web-1 state.single cmd.run 'name={PAUSES}'"))?;
    fleet.hosts[0].wait_for_script("test -e /run/paused").await?;
    fleet.run("saltern automation resume night")?;
    fleet.wait_for_rollout("last", |view| view.summary.changed == 1).await?;
    fleet.run("saltern automation pause night")?;
    fleet.hosts[0].resume().await?;

    fleet.expect("saltern rollout follow last", 1, &["'night' has closed"])?;
    assert_eq!(fleet.versions().await?, ["1"]);
    Ok(())
}

async fn use_tokens() -> anyhow::Result<()> {
    let fleet = Fleet::start(1, 1).await?;
    fleet.publish("shop", 2, NEEDS_REBOOT)?;
    for (name, further) in [
        ("states", ""),
        ("patches", "--function pkg.patched"),
        ("reboots", "--function pkg.patched --function system.reboot"),
    ] {
        fleet.run(&format!(
            "umask 077; saltern token create {name} --role operator --target 'web-*' \
             --function state.plan --function state.apply_plan --function state.check {further} \
             > $LAB/{name}"
        ))?;
    }
    let patch = |token: &str, reboot: &str| {
        format!(
            "saltern --token-file $LAB/{token} apply web-1 --patch security --package 'sh*' \
             --reboot {reboot} --waves --yes"
        )
    };

    fleet.expect(&patch("states", "never"), 77, &["pkg.patched"])?;
    fleet.expect(&patch("patches", "if-needed"), 77, &["system.reboot"])?;
    assert_eq!(fleet.versions().await?, ["1"]);

    fleet.run(&patch("patches", "never"))?;
    assert_eq!(fleet.versions().await?, ["2"]);
    assert_eq!(fleet.reboots().await?, ["0"]);

    fleet.run(&patch("reboots", "if-needed"))?;
    assert_eq!(fleet.reboots().await?, ["1"]);
    Ok(())
}

/// Starts the service only after the first round of checks has failed.
async fn start_slowly() -> anyhow::Result<()> {
    let fleet = Fleet::start(1, 1).await?;
    let check = "cmd.run: 'systemctl is-active shop || { touch /run/unhealthy; false; }'";
    fleet.site.shell.retry(PUSH_HIGHSTATE)?;
    fleet.run(&format!(
        r#"cd $LAB/salt && echo "check: [{check}]" > shop.test.yaml && saltern files push ."#
    ))?;
    fleet.publish("shop", 2, "systemctl disable shop")?;
    fleet.start_patch("*", "--reboot always --waves")?;

    fleet.hosts[0].wait_for_script("test -e /run/unhealthy; systemctl start shop").await?;

    fleet.run("saltern rollout follow last").map(drop)
}

async fn need_another_reboot() -> anyhow::Result<()> {
    let fleet = Fleet::start(1, 1).await?;
    let at_each_boot = "echo 'f /run/reboot-required' > /etc/tmpfiles.d/shop.conf";
    fleet.publish("shop", 2, &format!("{NEEDS_REBOOT}; {at_each_boot}"))?;

    fleet.start_patch("*", "--reboot if-needed --waves")?;

    fleet.expect("saltern rollout follow last", 1, &["still needs a reboot"])?;
    assert_eq!(fleet.reboots().await?, ["1"]);
    Ok(())
}

fn push_automation(fleet: &Fleet, definitions: &str) -> anyhow::Result<()> {
    std::fs::write(fleet.site.masters.dir.path().join("automation.yaml"), definitions)?;
    fleet.run("saltern automation push $LAB/automation.yaml --yes").map(drop)
}
