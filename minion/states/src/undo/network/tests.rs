//! Tests of the decisions, and of whole restores with the real programs in a network namespace.

use super::interfaces::{self, Interface, Interfaces};
use super::step::{commands, list};
use super::{SavedNetwork, ipsets, nftables, routes};
use saltern_modules::{Context, HostMut, NoTree};
use serde_json::json;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::sync::Arc;

/// The variable that tells a test that it runs in its own network namespace.
const INSIDE_VARIABLE: &str = "SALTERN_TEST_IN_NETWORK_NAMESPACE";

const NETWORK: &str = "
    echo 1 > /proc/sys/net/ipv6/conf/default/addr_gen_mode
    ip link add e0 type veth peer name e1; ip link add br0 type bridge; ip link set e1 master br0
    for link in lo e0 e1; do ip link set $link up; done
    ip address add 10.0.0.2/24 brd + dev e0 metric 5; ip address add 10.0.0.3/24 dev e0 label e0:1
    ip address add 10.1.0.1 peer 10.1.0.2/32 dev e0
    ip address add 10.2.0.2/24 dev e0 valid_lft 900 preferred_lft 900
    ip address add fd00::2/64 dev e0 nodad
    ip route add default via 10.0.0.1
    ip route add 10.4.0.0/16 via 10.9.0.1 dev e0 onlink metric 7 mtu lock 1300 rto_min 200ms
    ip route add 10.5.0.0/16 table 7 nexthop via 10.0.0.1 nexthop via 10.0.0.9 weight 2
    ip route add blackhole 10.6.0.0/16; ip route add unreachable fd05::/64
    ip route add default via fd00::1 proto ra expires 900
    ip route add fd07::/64 src fd00::2 nexthop via fd00::1 nexthop via fd00::3
    ip rule add priority 9 fwmark 5 iif absent lookup 7; ip -6 rule add not to fd09::/64 lookup 7
    ip neighbour add 10.0.0.9 lladdr 2:0:0:0:0:9 dev e0";

const SHOW_NETWORK: &str = r"
    (ip -o link | sed 's/.*: \(.*\): <.*\(,UP\).*\(mtu [0-9]*\)/\1\2 \3/; s/state [A-Z]*//'
     ip -o address; ip route show table all | sed '/^local/s/metric.*//'
     ip neighbour show nud permanent; tc qdisc | cut -d ' ' -f 2-5
     grep . /proc/sys/net/ipv4/conf/*/forwarding /proc/sys/net/ipv4/conf/*/accept_redirects
    ) | sed 's/[0-9]*sec//g; s/ nodad//; s/e0:[2-9]/e0/; s/ linkdown//' | grep -v 'br0:' | sort
    ip rule; ip -6 rule";

const FIREWALL: &str = "nft 'table ip filter {
    set seen { type ipv4_addr; flags dynamic, timeout; }
    chain INPUT { type filter hook input priority 0; tcp dport { 1, 2 } counter drop; }; }'";

fn host(root: impl AsRef<Path>) -> HostMut {
    let context = Context {
        id: "web-1".parse().unwrap(),
        job: None,
        grains: Arc::default(),
        clock: Arc::new(saltern_system::clock::SystemClock::new()),
        output_bytes_max: 100,
        reference: Default::default(),
    };
    HostMut::new(context, root.as_ref(), Rc::new(NoTree))
}

fn sh(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Reruns the current test in a new network namespace, and there runs `setup` and `scenario`.
/// Skips the test if the command `probe` fails in such a namespace.
fn in_namespace(probe: &str, setup: &str, scenario: impl FnOnce(&HostMut)) {
    if std::env::var_os(INSIDE_VARIABLE).is_some() {
        sh(setup);
        return scenario(&host("/"));
    }
    saltern_skip::unless_root();
    saltern_skip::unless_probe(&format!("`{probe}`"), &format!("unshare --net {probe}"));

    let output = Command::new("unshare")
        .arg("--net")
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap()])
        .env(INSIDE_VARIABLE, "1")
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("ok. 1 passed"), "{report}{}", String::from_utf8_lossy(&output.stderr));
}

/// Asserts that one restore after the script `damage` brings back the output of the script `show`.
fn assert_repairs(host: &HostMut, show: &str, damage: &str) {
    let before = sh(show);
    let stored = serde_json::to_string(&SavedNetwork::read(host)).unwrap();
    let saved: SavedNetwork = serde_json::from_str(&stored).unwrap();
    sh(damage);

    let outcomes = saved.restore(host);

    assert!(!outcomes.is_empty() && outcomes.iter().all(Result::is_ok), "{damage}: {outcomes:#?}");
    assert_eq!(sh(show), before, "{damage}: {outcomes:#?}");
    assert_eq!(saved.restore(host), [], "{damage}");
}

#[test]
fn interfaces_addresses_and_routes_are_restored() {
    in_namespace("tc qdisc add dev lo clsact", NETWORK, |host| {
        for damage in [
            "ip route flush table all",
            "ip route replace default via 10.0.0.77; ip route prepend default dev e0",
            "ip route add blackhole 10.0.0.1; ip route add prohibit fd00::1",
            "ip route append fd07::/64 via fd00::4",
            "ip nexthop add id 3 via 10.0.0.8 dev e0; ip route replace default nhid 3",
            "ip link set e0 down; ip link set lo down",
            "ip link set e0 down; ip link set e0 name wan",
            "ip link set e0 mtu 100 address 2:0:0:0:0:1",
            "ip link set e0 master br0; ip link set e1 nomaster",
            "ip address flush e0; ip address add 10.0.0.7/24 dev e0; ip a add 10.0.0.2/24 dev e0",
            "ip rule flush; ip rule del priority 0; ip -6 rule flush; ip rule add prohibit",
            "ip rule add priority 9 lookup 7",
            "for n in 1 9; do ip neighbour replace 10.0.0.$n lladdr 2:0:0:0:0:1 dev e0; done",
            "tc qdisc add dev e0 root pfifo limit 0; tc qdisc add dev e0 clsact",
            "tc qdisc add dev e0 ingress",
            "cd /proc/sys/net; echo 1 | tee ipv4/ip_forward ipv6/conf/all/disable_ipv6",
        ] {
            assert_repairs(host, SHOW_NETWORK, damage);
        }
    });
}

#[test]
fn arp_is_switched_on_again() {
    in_namespace("ip link add type veth", NETWORK, |host| {
        assert_repairs(host, "ip link show e0 | sed -n /NOARP/p", "ip link set e0 arp off");
    });
}

#[test]
fn a_host_with_failover_neither_takes_nor_drops_a_floating_address() {
    in_namespace("ip link add type veth", "ip link add e0 type veth", |host| {
        sh("for last in 2/24 100/24 101/32; do ip address add 10.0.0.$last dev e0; done");
        let saved = interfaces::read(host).unwrap();
        sh("ip address flush e0; for last in 3/24 102/32; do ip a add 10.0.0.$last dev e0; done");
        let links = Interfaces { saved: &saved, current: &interfaces::read(host).unwrap() };

        let has_failover = true;
        let removals = commands(interfaces::remove_addresses(links, has_failover));
        let additions = commands(interfaces::add_addresses(links, 0, has_failover));

        assert_eq!(removals, ["ip address del 10.0.0.3/24 dev e0"]);
        assert_eq!(additions, ["ip address replace 10.0.0.2/24 dev e0 scope global label e0"]);
    });
}

#[test]
fn a_new_interface_loses_its_routes_but_keeps_its_address() {
    in_namespace("ip link add type veth", NETWORK, |host| {
        let damage = "ip link add vpn up type veth; ip address add 10.0.0.5/25 dev vpn
                      ip route add 0.0.0.0/1 dev vpn";
        assert_repairs(host, "ip route | sed 's/ linkdown//'", damage);
        assert!(sh("ip address show vpn").contains("10.0.0.5/25"));
    });
}

#[test]
fn the_work_of_daemons_and_containers_is_left_alone() {
    let setup =
        format!("{NETWORK}; {FIREWALL}; ip link add old up type veth; ip r add 10.7.0.1 dev old");
    in_namespace("nft add table inet a", &setup, |host| {
        let saved = SavedNetwork::read(host);
        sh("ip link del old; ip route add 10.8.0.0/16 via 10.0.0.1 proto bird
            ip -6 route replace default via fd00::9 proto ra expires 50
            ip address change 10.2.0.2/24 dev e0 valid_lft 500 preferred_lft 500
            nft add element ip filter seen '{ 10.0.0.1 timeout 1h }'");

        assert_eq!(saved.restore(host), []);
    });
}

#[test]
fn nftables_is_restored() {
    in_namespace("nft add table inet a", FIREWALL, |host| {
        for damage in [
            "nft flush ruleset",
            "nft add rule ip filter INPUT ct state new drop",
            "nft 'table inet new { chain out { type filter hook output priority 0; drop; }; }'",
        ] {
            assert_repairs(host, "nft -s list ruleset", damage);
        }
    });
}

#[test]
fn ipsec_policies_are_restored() {
    let setup = "ip xfrm policy add src fd00::/64 dst fd01::/64 proto tcp dport 22 dir in \
            action block priority 7 mark 5 mask 0xff
        ip xfrm policy add src 10.0.0.1 dst 10.0.0.2 dir fwd \
            tmpl src 10.1.0.1 dst 10.1.0.2 proto esp reqid 9 mode tunnel level use";
    in_namespace("ip xfrm policy flush", setup, |host| {
        for damage in [
            "ip xfrm policy flush",
            "ip xfrm policy add dst 10.0.0.0/24 dir out mark 1 mask 3 tmpl proto esp",
            "ip xfrm policy update src 10.0.0.1 dst 10.0.0.2 dir fwd action block",
        ] {
            assert_repairs(host, "ip -oneline xfrm policy | sort", damage);
        }
    });
}

#[test]
fn ip_sets_get_their_former_members_but_no_expired_ones() {
    let saved = "create allowed hash:net\nadd allowed 10.0.0.0/8\n\
        create banned hash:ip timeout 60\nadd banned 192.0.2.1 timeout 9\n";
    let current = "create banned hash:ip timeout 60\nadd banned 10.0.0.1 timeout 50\n";

    assert_eq!(commands(ipsets::restore(saved, saved)), [""; 0]);
    assert_eq!(
        commands(ipsets::restore(saved, current)),
        [
            "ipset -exist restore create allowed hash:net\nadd allowed 10.0.0.0/8\n",
            "ipset -exist restore del banned 10.0.0.1\n",
        ]
    );
}

#[test]
fn ip_sets_lose_new_exceptions_and_come_before_their_lists() {
    let saved = "create lan hash:net\nadd lan 10.0.0.0/8\ncreate all list:set\nadd all lan\n";
    let current = "create lan hash:net\nadd lan 10.0.0.0/8 nomatch\n";

    assert_eq!(
        commands(ipsets::restore(saved, current)),
        [
            "ipset -exist restore add lan 10.0.0.0/8\n",
            "ipset -exist restore create all list:set\nadd all lan\n",
        ]
    );
}

fn assert_iptables_is_restored(backend: &str) {
    let setup = format!(
        "iptables-{backend} -N z; iptables-{backend} -N a
         iptables-{backend} -A INPUT -m recent --rcheck -m comment --comment 'a [b' -j z"
    );
    in_namespace(&format!("ip6tables-{backend} -t raw -A OUTPUT"), &setup, |host| {
        let show = format!("iptables-{backend} -S; ip6tables-{backend}-save | sed -n /DROP/p");
        for damage in [
            format!("iptables-{backend} -P OUTPUT DROP"),
            format!("iptables-{backend} -F; nft flush ruleset"),
            format!("ip6tables-{backend} -t raw -P OUTPUT DROP"),
            "nft 'table ip filter { chain b { type filter hook input priority 0; drop; }; }'"
                .into(),
        ] {
            assert_repairs(host, &show, &damage);
        }
    });
}

#[test]
fn iptables_with_the_legacy_backend_is_restored() {
    assert_iptables_is_restored("legacy");
}

#[test]
fn iptables_with_the_nftables_backend_is_restored() {
    assert_iptables_is_restored("nft");
}

#[test]
fn a_missing_program_is_reported() {
    let root = tempfile::tempdir().unwrap();
    let host = host(&root);

    let expected = "the addresses and routes, because `ip` is not installed";
    assert_eq!(SavedNetwork::read(&host).restore(&host), [Err(expected.into())]);
    assert_eq!(SavedNetwork::default().restore(&host), []);
}

#[test]
fn truncated_output_is_not_saved() {
    assert_eq!(
        list(&host("/"), "seq 3000000").err().unwrap(),
        "`seq 3000000` prints more than 8 MiB"
    );
}

/// Returns one interface, with `addresses` that are leased for 100 seconds.
fn leased(name: &str, addresses: &[&str]) -> Vec<Interface> {
    let lease = |local| {
        json!({"family": "inet", "local": local, "prefixlen": 8, "scope": "global",
               "dynamic": true, "valid_life_time": 100})
    };
    let leases: Vec<_> = addresses.iter().map(lease).collect();
    serde_json::from_value(json!([{"ifname": name, "addr_info": leases}])).unwrap()
}

#[test]
fn a_lease_returns_unless_it_has_expired_or_was_replaced() {
    let add = |current, age_seconds| {
        let links =
            Interfaces { saved: &leased("e0", &["10.0.0.2"]), current: &leased("e0", current) };
        let has_failover = true;
        commands(interfaces::add_addresses(links, age_seconds, has_failover))
    };

    let expected = "ip address replace 10.0.0.2/8 dev e0 scope global valid_lft 70 preferred_lft 0";
    assert_eq!(add(&[], 30), [expected]);
    assert!(add(&[], 100).is_empty());
    assert!(add(&["10.0.0.3"], 30).is_empty());
}

#[test]
fn the_routes_of_a_new_lease_or_of_a_replacing_interface_stay() {
    for (name, address, removals) in
        [("e0", "10.0.0.2", 1), ("e0", "10.0.0.3", 0), ("e1", "10.0.0.2", 0)]
    {
        let links =
            Interfaces { saved: &leased("e0", &["10.0.0.2"]), current: &leased(name, &[address]) };
        let route = format!("unicast default via 10.0.0.1 dev {name} proto boot");
        assert_eq!(routes::remove_routes(&routes::FAMILIES[0], "", &route, links).len(), removals);
    }
}

#[test]
fn a_new_container_keeps_only_the_route_to_itself() {
    let container = serde_json::from_value(json!({"ifname": "pod", "link_netnsid": 1})).unwrap();
    let links = Interfaces { saved: &[], current: &[container] };
    let current = "unicast 10.0.0.9 dev pod proto boot\nunicast default dev pod proto boot";

    let steps = routes::remove_routes(&routes::FAMILIES[0], "", current, links);

    assert_eq!(commands(steps), ["ip -4 route del unicast default dev pod proto boot"]);
}

#[test]
fn a_newly_installed_nft_spares_the_former_tables_of_iptables() {
    let steps = nftables::restore("", "table ip nat {\n}\ntable inet a {\n}", &["ip nat".into()]);
    assert_eq!(commands(steps), ["nft delete table inet a"]);
}

#[test]
fn nft_never_loads_a_rule_that_it_could_not_print() {
    for rule in ["# recent: CHECK counter drop", r#"xt match "recent" counter drop"#] {
        let saved = format!("table ip filter {{\n\tchain a {{\n\t\t{rule}\n\t}}\n}}");
        assert!(commands(nftables::restore(&saved, "", &[])).is_empty());
    }
}
