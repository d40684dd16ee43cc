//! The versions that a patch run installs while the repository and the hosts change.

use super::fleet::Fleet;
use crate::support::machine::REPOSITORY;

/// A script that succeeds once the host's index has version 3.
const REFRESH: &str = "apt-get update; apt-cache policy shop | grep 'Candidate: 3'";

tests_in_network! {
    the_last_wave_installs_the_planned_version_and_not_a_newer_one: publish_between_waves();
    a_host_changes_nothing_if_its_planned_version_has_left_the_repository: withdraw_version();
    a_package_that_someone_else_has_upgraded_is_left_alone: upgrade_by_hand();
    a_run_continues_when_it_upgrades_the_minion: upgrade_minion();
    a_host_in_test_mode_is_left_out_and_no_default_time_limit_kills_dpkg: configure_hosts();
}

/// Rolls version 2 out to the first of three hosts, and then publishes version 3.
async fn after_first_wave() -> anyhow::Result<Fleet> {
    let fleet = Fleet::start(1, 3).await?;
    fleet.publish("shop", 2, "echo 2 >> /srv/installed")?;
    fleet.start_patch("*", "--waves 1,100% --budget 2 --approve")?;
    fleet.wait_for_approval("last").await?;
    assert_eq!(fleet.versions().await?, ["2", "1", "1"]);

    fleet.publish("shop", 3, "echo 3 >> /srv/installed")?;
    Ok(fleet)
}

async fn publish_between_waves() -> anyhow::Result<()> {
    let fleet = after_first_wave().await?;
    fleet.hosts[1].wait_for_script(REFRESH).await?;

    fleet.run("saltern rollout approve last --wave 2")?;
    fleet.run("saltern rollout follow last")?;

    assert_eq!(fleet.versions().await?, ["2", "2", "2"]);
    Ok(())
}

/// Removes the planned version. Only one of the two remaining hosts learns that from its index.
async fn withdraw_version() -> anyhow::Result<()> {
    let fleet = after_first_wave().await?;
    fleet.withdraw(2)?;
    fleet.hosts[1].wait_for_script(REFRESH).await?;

    fleet.run("saltern rollout approve last --wave 2")?;
    fleet.expect("saltern rollout follow last", 1, &["2 failed"])?;

    assert_eq!(fleet.versions().await?, ["2", "1", "1"]);
    for minion in &fleet.wait_for_rollout("last", |_| true).await?.waves[1].minions {
        assert!(minion.detail.as_ref().is_some_and(|text| text.contains("shop 2")), "{minion:?}");
    }
    Ok(())
}

/// Gives one host the planned version, and another one a newer version.
async fn upgrade_by_hand() -> anyhow::Result<()> {
    let fleet = after_first_wave().await?;
    fleet.hosts[1].machine.run("dpkg --install /opt/repository/pool/shop_2.deb").await?;
    fleet.hosts[2].machine.run("dpkg --install /opt/repository/pool/shop_3.deb").await?;

    fleet.run("saltern rollout approve last --wave 2")?;
    fleet.run("saltern rollout follow last")?;

    assert_eq!(fleet.on_each("cat /srv/installed").await?, ["2", "2", "3"]);
    Ok(())
}

/// Replaces the agent's program with a package that has the `postinst` of the real one.
async fn upgrade_minion() -> anyhow::Result<()> {
    let fleet = Fleet::start(1, 1).await?;
    let host = &fleet.hosts[0];
    let deploy = format!("{REPOSITORY}/ops/deploy");
    let postinst = std::fs::read_to_string(format!("{deploy}/debian/saltern-minion.postinst"))?;
    fleet.site.shell.run(&format!(
        "cd $LAB && install -D bin/saltern-minion saltern-minion/usr/bin/saltern-minion &&
        install -D -m 644 {deploy}/systemd/saltern-minion.tmpfiles \
        saltern-minion/usr/lib/tmpfiles.d/saltern-minion.conf"
    ))?;
    fleet.publish("saltern-minion", 1, &postinst)?;
    host.machine.run("dpkg --install /opt/repository/pool/saltern-minion_1.deb").await?;
    fleet.site.wait_for_ping(host).await?;

    // dpkg configures `shop` after the minion, and so sees the new agent.
    let agent = "systemctl show --value --property InvocationID saltern-minion";
    let old_agent = host.machine.run(agent).await?;
    fleet.publish("saltern-minion", 2, &postinst)?;
    fleet.publish("shop", 2, &format!("{agent} > /srv/agent"))?;
    let output = fleet.run("saltern apply web-1 --patch all --reboot always --waves --yes")?;

    assert_eq!(output.matches("has no health checks").count(), 1);
    assert_ne!(host.machine.run("cat /srv/agent").await?, old_agent);
    let packages = "dpkg-query -W -f '${db:Status-Abbrev}${Version} ' saltern-minion shop";
    assert_eq!(host.machine.run(packages).await?, "ii 2 ii 2");
    assert_eq!(fleet.reboots().await?, ["1"]);
    Ok(())
}

async fn configure_hosts() -> anyhow::Result<()> {
    let fleet = Fleet::start(1, 2).await?;
    for (host, line) in fleet.hosts.iter().zip(["test: true", "state_time_limit_seconds: 20"]) {
        host.machine.run(&format!("echo '{line}' >> /etc/saltern/minion.yaml")).await?;
        fleet.site.expect_reachable(host).await?;
    }
    fleet.publish("shop", 2, "sleep 25")?;

    fleet.start_patch("*", "--waves")?;

    fleet.expect("saltern rollout follow last", 3, &["0 failed", "1 skipped"])?;
    assert_eq!(fleet.versions().await?, ["1", "2"]);
    Ok(())
}
