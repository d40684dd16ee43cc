//! Patch runs that reboot the hosts of voters.

use super::fleet::{Fleet, NEEDS_REBOOT, PAUSES};
use anyhow::ensure;
use std::time::Duration;

/// A script that delays the master after a boot, so that its host's minion returns long before it.
/// The master then adds the time of its start to `/srv/outage`.
const DELAY_MASTER: &str = "mkdir /etc/systemd/system/saltern-master.service.d
cat > /etc/systemd/system/saltern-master.service.d/slow.conf <<END
[Service]
ExecStartPre=sleep 10
ExecStartPre=+sh -c 'date +%%s%%N >> /srv/outage'
END";

tests_in_network! {
    writes_succeed_while_the_hosts_of_all_masters_are_patched: patch_voters();
    the_host_of_a_master_does_not_reboot_after_another_voter_has_died: kill_other_voter();
}

async fn patch_voters() -> anyhow::Result<()> {
    let mut fleet = Fleet::start(1, 0).await?;
    fleet.run("saltern config set drain_spread_ms 1000")?;
    for number in 1..=3 {
        let host = fleet.site.add_master_host(number, fleet.mounts()).await?;
        fleet.subscribe(host).await?;
    }

    // The test's own master only forwards the writes to the three voters.
    fleet.site.masters.cluster.wait_for_voters(4).await?;
    fleet.site.shell.retry("saltern cluster demote master-1 --yes")?;
    fleet.site.masters.cluster.wait_for_voters(3).await?;
    fleet.on_each(DELAY_MASTER).await?;
    fleet.publish("shop", 2, &format!("date +%s%N > /srv/outage; {NEEDS_REBOOT}"))?;

    // The guard would make each host wait for its own master, and so hide a mistake of the leader.
    fleet.expect(
        "saltern apply '*' --patch security --reboot if-needed --waves 100% --budget 3 \
         --confirm-within none --yes --async",
        0,
        &["can lose a voter: web-1, web-2, web-3"],
    )?;
    let mut follow = fleet.site.shell.command("saltern rollout follow last").spawn()?;
    while follow.try_wait()?.is_none() {
        fleet.site.shell.run("saltern event send shop/order")?;
        tokio::time::sleep(Duration::from_millis(250)).await;
    }

    ensure!(follow.wait()?.success(), "the rollout has failed");
    fleet.site.masters.cluster.wait_for_voters(3).await?;
    assert_eq!(fleet.versions().await?, ["2", "2", "2"]);
    assert_eq!(fleet.reboots().await?, ["1", "1", "1"]);

    // The machines share a clock. Each outage has ended before the next one begins.
    let outages = fleet.on_each("cat /srv/outage").await?;
    let times: Vec<&str> = outages.iter().flat_map(|outage| outage.lines()).collect();
    ensure!(times.len() == 6 && times.is_sorted(), "{outages:?}");
    Ok(())
}

async fn kill_other_voter() -> anyhow::Result<()> {
    let mut fleet = Fleet::start(2, 0).await?;
    let host = fleet.site.add_master_host(1, fleet.mounts()).await?;
    fleet.subscribe(host).await?;
    fleet.site.masters.cluster.wait_for_voters(3).await?;
    fleet.publish("shop", 2, PAUSES)?;
    fleet.start_patch("*", "--reboot if-needed --waves")?;

    fleet.hosts[0].wait_for_pause().await?;
    fleet.site.masters.kill_master(1)?;
    fleet.site.masters.cluster.wait_for_voters(2).await?;

    // The host may also ask its own master, which must have noticed the death too.
    let token = fleet.site.shell.retry("saltern token create monitor --role viewer")?;
    fleet.site.shell.retry(&format!(
        "curl -sk -H 'Authorization: Bearer {token}' https://10.78.1.10:4511/metrics |
        grep -x 'saltern_failure_tolerance 0'"
    ))?;
    fleet.hosts[0].resume().await?;

    fleet.expect("saltern rollout follow last", 1, &["the cluster cannot lose a voter now"])?;
    assert_eq!(fleet.reboots().await?, ["0"]);
    Ok(())
}
