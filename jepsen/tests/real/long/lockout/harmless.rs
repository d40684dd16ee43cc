//! Harmless runs. They stay if their host reaches any master within the period.

use super::site::{Host, PERIOD, Site, UNCONFIRMED};
use crate::support::packet_filter;
use anyhow::ensure;

tests_in_network! {
    a_run_stays_when_the_leader_dies: kill_masters(1);
    a_run_stays_when_two_of_three_masters_die: kill_masters(2);
    a_run_stays_when_the_network_is_down_for_half_the_period: interrupt_network();
    a_run_stays_when_it_moves_the_host_to_a_working_address: move_host();
    a_run_stays_when_it_reboots_the_host: reboot_host();
    a_run_is_undone_but_may_be_innocent_when_all_masters_are_down: kill_only_master();
}

/// Kills `count` of three masters during a run, beginning with the leader.
async fn kill_masters(count: usize) -> anyhow::Result<()> {
    let (mut site, host) = Site::with_host(3).await?;
    let jid = start_paused(&site, &host).await?;

    let leader = site.masters.leader(0).await?;
    for offset in 0..count {
        site.masters.kill_master((leader + offset) % 3)?;
    }
    host.resume().await?;
    host.wait_for_verdict().await?;

    // The verdict needs no quorum, but storing the return does.
    site.masters.start_master(leader)?;
    expect_kept(&site, &host, &jid).await
}

/// Drops all packets of the host for half the period, from the end of its last state on.
async fn interrupt_network() -> anyhow::Result<()> {
    let (site, host) = Site::with_host(1).await?;
    let jid = start_paused(&site, &host).await?;

    packet_filter::drop_arriving("iifname machines counter drop")?;
    host.resume().await?;
    tokio::time::sleep(PERIOD / 2).await;
    host.machine.run(&format!("test -e {UNCONFIRMED}")).await?;
    packet_filter::heal()?;

    expect_kept(&site, &host, &jid).await
}

/// Replaces the host's address, which ends the agent's session.
async fn move_host() -> anyhow::Result<()> {
    let (site, host) = Site::with_host(1).await?;
    site.apply_guarded(&host, "new-address").await?.expect_confirmed()?;

    let addresses = host.machine.run("hostname --all-ip-addresses").await?;
    assert_eq!(addresses, "10.78.1.77");
    site.expect_reachable(&host).await
}

/// Makes a run whose reboot loads a harmless firewall.
async fn reboot_host() -> anyhow::Result<()> {
    let (site, host) = Site::with_host(1).await?;
    let jid = site.start_guarded(&host, "harmless-at-boot").await?;

    expect_kept(&site, &host, &jid).await?;
    assert_eq!(host.machine.run("echo $MACHINE_BOOT $(cat /srv/after)").await?, "2 after");
    Ok(())
}

/// Keeps the only master down until the host has given up.
async fn kill_only_master() -> anyhow::Result<()> {
    let (mut site, host) = Site::with_host(1).await?;
    let before = host.describe().await?;
    let jid = start_paused(&site, &host).await?;

    site.masters.kill_master(0)?;
    host.resume().await?;
    host.wait_for_description(&before).await?;
    site.masters.start_master(0)?;

    let returned = site.wait_for_return(&host, &jid).await?;
    ensure!(returned.report()?.contact_returned == Some(false), "{:#}", returned.0);
    assert_eq!(host.machine.run("echo $MACHINE_BOOT").await?, "1");
    returned.expect_failure(&["may be innocent"])
}

/// Starts a run that loads a harmless firewall, and returns its jid when it is in its last state.
async fn start_paused(site: &Site, host: &Host) -> anyhow::Result<String> {
    let jid = site.start_guarded(host, "harmless,pause").await?;
    host.wait_for_pause().await?;
    Ok(jid)
}

/// Checks that the run `jid` succeeds, and that its firewall stays.
async fn expect_kept(site: &Site, host: &Host, jid: &str) -> anyhow::Result<()> {
    site.wait_for_return(host, jid).await?.expect_confirmed()?;
    host.wait_for_verdict().await?;

    let script = "grep 'dport 23' /etc/nftables.conf; nft list ruleset | grep 'dport 23'";
    host.machine.run(script).await.map(drop)
}
