//! Ways in which a run cuts its host off. The host has to come back by itself, as it was before.
//!
//! To add a case, write its SLS into `salt/`, and add a row to a table of cases.

use super::site::{Host, PERIOD, Site};
use anyhow::ensure;
use saltern_jepsen::real::testbed::PLANTED_BUG_VARIABLE;
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;

/// A run that cuts its host off, and the expected report.
#[derive(Default)]
struct Case {
    sls: &'static str,
    /// Further lines of the master's configuration.
    master_extra: &'static str,
    /// A script that prepares the host.
    setup: &'static str,
    /// A part of one of the steps that the report lists as undone.
    undone: &'static str,
    /// A part of each change that the report lists as not undone.
    not_undone: &'static [&'static str],
    /// The lines that stay in the host's description.
    leftovers: &'static [&'static str],
}

tests_in_network! {
    a_reloaded_firewall_is_undone: Case::new("firewall", "/etc/nftables.conf").check();

    an_iptables_policy_is_undone: Case {
        setup: "apt-get install -qq --no-install-recommends iptables
            iptables --append INPUT --in-interface lo --jump ACCEPT",
        ..Case::new("policy", "INPUT")
    }.check();

    a_rule_against_new_connections_is_undone:
        Case::new("new-connections", "/etc/nftables.conf").check();

    a_deleted_default_route_is_restored: Case {
        not_undone: &["delete-route"],
        ..Case::new("route", "route")
    }.check();

    a_wrong_address_is_undone: Case::new("wrong-address", "eth0.network").check();

    a_broken_resolver_is_undone: Case {
        // The stored master list must not have an address either.
        master_extra: "advertise: master.test\n",
        setup: "/opt/scripts/serve-names",
        ..Case::new("resolver", "/etc/resolv.conf")
    }.check();

    an_invalid_minion_configuration_is_undone: Case::new("configuration", "minion.yaml").check();

    a_stopped_minion_is_started_again: Case::new("stopped", "saltern-minion").check();

    a_disabled_minion_is_enabled_again: Case::new("disabled", "saltern-minion").check();

    a_package_that_flushes_the_routes_stays_and_is_named: Case {
        setup: "/opt/scripts/build-package",
        not_undone: &["route-flusher"],
        leftovers: &["package route-flusher ii"],
        ..Case::new("package", "route")
    }.check();

    a_firewall_that_only_the_reboot_loads_is_undone: Case {
        not_undone: &["system.reboot"],
        ..Case::new("firewall-at-boot", "/etc/nftables.conf")
    }.check();
}

// Changes that only a command makes, and rarer ways.
tests_in_network! {
    routing_rules_for_a_missing_vpn_are_removed: Case {
        not_undone: &["route-through-vpn"],
        ..Case::new("routing-rule", "rule")
    }.check();

    a_link_that_stays_down_is_brought_up: Case {
        not_undone: &["bounce-link"],
        ..Case::new("link-down", "")
    }.check();

    a_link_is_taken_out_of_a_bridge: Case {
        // A link gets its queueing discipline when it first comes up.
        setup: "ip link add br0 up type bridge; ip link set br0 down",
        not_undone: &["connect-bridge"],
        ..Case::new("bridge", "")
    }.check();

    a_queue_that_drops_every_packet_is_removed: Case {
        not_undone: &["limit-bandwidth"],
        ..Case::new("shaping", "")
    }.check();

    a_wrong_permanent_neighbor_is_removed: Case {
        not_undone: &["pin-gateway"],
        ..Case::new("neighbor", "")
    }.check();

    an_ipsec_policy_without_keys_is_removed: Case {
        not_undone: &["require-ipsec"],
        ..Case::new("ipsec", "")
    }.check();

    a_kernel_setting_that_a_command_loads_is_restored: Case {
        not_undone: &["load-settings"],
        ..Case::new("reserved-ports", "60-node-ports.conf")
    }.check();

    a_unit_that_hides_the_network_from_the_agent_is_undone:
        Case::new("sandbox", "hardening.conf").check();

    nscd_does_not_hide_a_blocked_name_server: Case {
        master_extra: "advertise: master.test\n",
        setup: "/opt/scripts/serve-names; apt-get install -qq nscd; systemctl start nscd",
        ..Case::new("no-dns", "/etc/nftables.conf")
    }.check();

    systemd_resolved_does_not_hide_a_blocked_name_server: Case {
        master_extra: "advertise: master.test\n",
        setup: "/opt/scripts/serve-names
            apt-get install -qq --no-install-recommends systemd-resolved
            printf '%s\n' DNS=127.0.0.2 CacheFromLocalhost=yes >> /etc/systemd/resolved.conf
            systemctl restart systemd-resolved; grep 127.0.0.53 /etc/resolv.conf",
        ..Case::new("no-dns", "/etc/nftables.conf")
    }.check();

    a_removed_program_is_restored: Case::new("program", "/usr/bin/saltern-minion").check();

    a_removed_key_is_restored: Case {
        not_undone: &["remove-identity"],
        ..Case::new("key", "")
    }.check();

    a_unit_that_would_fail_only_at_the_next_start_is_undone:
        Case::new("sandbox-later", "hardening.conf").check();

    an_agent_that_a_command_has_restarted_gets_its_former_unit: Case {
        not_undone: &["reload-units", "restart-minion"],
        ..Case::new("sandbox-by-command", "restarted the minion")
    }.check();

    an_agent_with_another_configuration_file_is_restarted:
        Case::new("other-configuration", "restarted the minion").check();

    a_program_that_is_no_longer_executable_is_repaired: Case {
        setup: "cp --remove-destination /opt/saltern-minion /usr/bin
            systemctl restart saltern-minion",
        not_undone: &["forbid-program"],
        ..Case::new("program-mode", "executable")
    }.check();

    a_program_that_a_command_has_broken_is_restored: Case {
        not_undone: &["break-program"],
        ..Case::new("program-by-command", "restored /usr/bin/saltern-minion")
    }.check();

    a_network_manager_reads_its_restored_files: Case {
        not_undone: &["change-address"],
        ..Case::new("address-by-command", "reloaded systemd-networkd")
    }.check();
}

// The programs that manage the network or the firewall.
tests_in_network! {
    netplan_applies_its_restored_files: Case {
        setup: "/opt/scripts/manage-with netplan",
        not_undone: &["change-address"],
        ..Case::new("netplan", "reloaded netplan")
    }.check();

    network_manager_activates_its_restored_profile: Case {
        setup: "/opt/scripts/manage-with NetworkManager",
        not_undone: &["change-address"],
        ..Case::new("network-manager", "activated the NetworkManager profile")
    }.check();

    ifupdown_is_restarted_although_it_has_failed: Case {
        setup: "/opt/scripts/manage-with ifupdown",
        not_undone: &["change-address"],
        ..Case::new("ifupdown", "reloaded ifupdown")
    }.check();

    firewalld_forgets_a_new_policy: Case {
        setup: "/opt/scripts/manage-with firewalld",
        not_undone: &["block-egress"],
        ..Case::new("firewalld", "reloaded firewalld")
    }.check();

    ufw_is_reloaded_although_its_unit_is_inactive: Case {
        setup: "/opt/scripts/manage-with ufw",
        not_undone: &["block-egress"],
        ..Case::new("ufw", "reloaded ufw")
    }.check();

    an_ip_set_gets_its_former_members: Case {
        setup: "/opt/scripts/manage-with ipset",
        not_undone: &["replace-members"],
        ..Case::new("ipset", "restored the IP set masters")
    }.check();

    the_default_zone_of_a_firewalld_that_the_run_started_is_restored: Case {
        setup: "/opt/scripts/manage-with firewalld; systemctl stop firewalld",
        ..Case::new("default-zone,wrong-address", "/etc/firewalld/firewalld.conf")
    }.check();
}

tests_in_network! {
    a_master_that_blocks_its_mesh_port_undoes_the_run: block_mesh_port();
    a_frozen_host_still_undoes_its_run: freeze_during_run();
    a_host_with_an_earlier_fault_changes_nothing: apply_after_unguarded_fault();
    a_planted_probe_through_the_old_session_is_found: plant_bug();
}

impl Case {
    fn new(sls: &'static str, undone: &'static str) -> Self {
        Self { sls, undone, ..Self::default() }
    }

    /// Checks the case on a new host with one master.
    async fn check(self) -> anyhow::Result<()> {
        let site = Site::start(1, self.master_extra).await?;
        let host = site.add_host(1, Vec::new()).await?;
        self.check_on(&site, &host).await
    }

    /// Makes the guarded run, and checks that `host` undoes and reports it.
    async fn check_on(self, site: &Site, host: &Host) -> anyhow::Result<()> {
        host.machine.run(self.setup).await?;
        let mut expected = host.describe().await?;
        expected.extend(self.leftovers.iter().map(|line| (*line).to_owned()));

        let jid = site.start_guarded(host, self.sls).await?;
        let clock = SystemClock::new();
        let start = clock.monotonic();
        let returned = site.wait_for_return(host, &jid).await?;
        let elapsed = clock.monotonic() - start;
        println!("{} returned after {elapsed:.1?}, with a period of {PERIOD:?}", self.sls);

        let report = returned.report()?;
        ensure!(report.cause.starts_with("No master could be reached"), "{report}");
        ensure!(report.contact_returned == Some(true), "{report}");
        ensure!(report.undone.iter().any(|step| step.contains(self.undone)), "{report}");
        ensure!(report.not_undone.len() == self.not_undone.len(), "{report}");
        for (change, part) in report.not_undone.iter().zip(self.not_undone) {
            ensure!(change.contains(part), "{report}");
        }

        host.wait_for_description(&expected).await?;
        site.expect_reachable(host).await
    }
}

/// Makes a host the third master. Its minion then still reaches every master, but the other
/// masters cannot connect to the third.
async fn block_mesh_port() -> anyhow::Result<()> {
    let mut site = Site::start(2, "").await?;
    let host = site.add_master_host(1, Vec::new()).await?;
    site.masters.cluster.wait_for_voters(3).await?;

    Case::new("mesh-port", "/etc/nftables.conf").check_on(&site, &host).await
}

/// Freezes a host between the start of its run and the change that cuts it off.
async fn freeze_during_run() -> anyhow::Result<()> {
    let (site, host) = Site::with_host(1).await?;
    let before = host.describe().await?;
    let jid = site.start_guarded(&host, "pause,firewall").await?;

    host.wait_for_pause().await?;
    site.shell.run("saltern freeze web-1 --reason INC-42")?;
    site.wait_for_ping(&host).await?;
    host.resume().await?;

    let report = site.wait_for_return(&host, &jid).await?.report()?;
    ensure!(report.contact_returned == Some(true), "{report}");
    host.wait_for_description(&before).await?;
    site.shell.retry("saltern status web-1 | grep undone").map(drop)
}

/// Makes a guarded run on a host that has only its old session left, and then repairs the host.
async fn apply_after_unguarded_fault() -> anyhow::Result<()> {
    let (site, host) = Site::with_host(1).await?;
    site.shell.run("salt web-1 state.apply new-connections")?;
    let before = host.describe().await?;

    let returned = site.apply_guarded(&host, "files").await?;
    returned.expect_failure(&["Nothing was changed", "even before the run"])?;
    ensure!(!returned.is_undone(), "{:#}", returned.0);
    host.wait_for_description(&before).await?;

    site.shell.run("salt web-1 state.apply harmless")?;
    site.apply_guarded(&host, "files").await?.expect_confirmed()
}

/// Checks that a case fails if the guard trusts the agent's session.
async fn plant_bug() -> anyhow::Result<()> {
    let (site, host) = Site::with_host(1).await?;
    host.restart_agent(&format!("{PLANTED_BUG_VARIABLE}=probe-through-old-session")).await?;

    let result = Case::new("new-connections", "/etc/nftables.conf").check_on(&site, &host).await;
    ensure!(format!("{result:?}").contains("the run was not undone"), "{result:?}");
    host.machine.run("nft list ruleset | grep 'ct state new drop'").await.map(drop)
}
