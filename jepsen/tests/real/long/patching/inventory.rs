//! The inventory of hosts that are patched by a rollout and by hand.

use super::fleet::{Fleet, NEEDS_REBOOT};
use crate::long::lockout::site::recovery;
use std::time::Duration;

/// A script that waits until the agent runs no process for three checks of the package files. It
/// compares the page faults of the agent's finished children, to which every process adds. A change
/// of dpkg's database then proves that a listing would have been noticed.
const BECOMES_IDLE: &str = r#"systemctl start saltern-minion
agent=$(systemctl show --value --property MainPID saltern-minion)
child_faults() { cut -d ' ' -f 11 /proc/$agent/stat; }
last='' quiet=0
while [ $quiet -lt 35 ]; do
    sleep 1
    now=$(child_faults)
    if [ "$now" = "$last" ]; then quiet=$((quiet + 1)); else last=$now quiet=0; fi
done

touch /var/lib/dpkg/status
while [ "$(child_faults)" = "$last" ]; do sleep 1; done"#;

tests_in_network! {
    the_inventory_notices_a_rollout_an_installation_by_hand_and_a_reboot: follow_hosts();
}

async fn follow_hosts() -> anyhow::Result<()> {
    let fleet = Fleet::start(1, 3).await?;
    fleet.publish("shop", 2, NEEDS_REBOOT)?;
    fleet.run("saltern plan 'web-*' --patch security --reboot if-needed")?;
    let by_hand = &fleet.hosts[2].machine;

    by_hand.run("dpkg --install /opt/repository/pool/shop_2.deb").await?;
    wait_for_statuses(&fleet, ["security_updates", "security_updates", "reboot_needed"]).await?;
    fleet.expect("saltern package search 'sho*'", 0, &["shop", "security"])?;

    by_hand.reboot().await?;
    let patch_the_others = async {
        fleet.run("saltern apply 'web-[12]' --patch security --reboot if-needed --waves --yes")?;
        wait_for_statuses(&fleet, ["up_to_date"; 3]).await
    };
    tokio::try_join!(by_hand.run(BECOMES_IDLE), patch_the_others)?;
    fleet.expect("saltern package history web-1", 0, &["shop"]).map(drop)
}

/// Waits until the hosts have the statuses `expected`. Each host reports at most once a minute.
async fn wait_for_statuses(fleet: &Fleet, expected: [&str; 3]) -> anyhow::Result<()> {
    let check = async || {
        let page = fleet.site.shell.run("saltern package status -o json || true")?;
        let page: serde_json::Value = serde_json::from_str(&page)?;
        let hosts = page["minions"].as_array().into_iter().flatten();
        anyhow::ensure!(hosts.map(|host| &host["status"]).eq(&expected), "{page:#}");
        Ok(())
    };

    recovery().every(Duration::from_secs(2)).until_ok(check).await?;
    fleet.run("saltern package status || true").map(drop)
}
