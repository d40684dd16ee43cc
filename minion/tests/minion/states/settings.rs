//! Tests of `opts`, and of the functions that read settings, the pillar and the network.

use super::command::StateSandbox;
use serde_json::json;

fn sandbox() -> StateSandbox {
    let sandbox = StateSandbox::new(&[
        ("salt/web/defaults.yaml", "listen: {port: 80}"),
        ("pillar/top.sls", "base: {'*': [a]}"),
        (
            "pillar/a.sls",
            "{hash_type: md5, app.list: [b], master: {colour: red}, key: 'sdb://db/x', db: \
             {driver: etcd}}",
        ),
    ]);
    let options = "salt_options: {app.list: [a], pki_dir: /keys}\nmaster: m1:7\n";
    sandbox.write(
        "minion.yaml",
        &format!("{}file_client: local\n{options}", sandbox.read("minion.yaml")),
    );
    sandbox
}

#[test]
fn functions_that_read_settings_or_calculate_return_what_salt_does() {
    let sandbox = sandbox();
    for (call, expected) in [
        ("config.get hash_type", json!("sha256")),
        ("config.get hash_type omit_opts=True", json!("md5")),
        ("config.get colour", json!("red")),
        ("config.get colour omit_master=True", json!("")),
        ("config.get pki_dir", json!("/keys")),
        ("config.option master_port", json!(7)),
        ("config.option hosts.file omit_all=True", json!("/etc/hosts")),
        ("config.option app.* wildcard=True", json!({"app.list": ["a"]})),
        ("config.merge app.list", json!(["a", "b"])),
        ("config.dot_vals app", json!({"app.list": ["a"]})),
        ("config.backup_mode", json!("")),
        ("config.manage_mode 755", json!("0755")),
        ("config.valid_fileproto cheese://a", json!(false)),
        ("defaults.get web:listen:port", json!(80)),
        ("defaults.get other:port 1", json!(1)),
        ("grains.get master", json!("m1:7")),
        ("pillar.raw hash_type", json!("md5")),
        ("pillar.ls db", json!(["db"])),
        ("pillar.obfuscate db", json!({"db": {"driver": "<str>"}})),
        ("hashutil.base64_b64encode get", json!("Z2V0")),
        ("hashutil.base64_encodestring get", json!("Z2V0\n")),
        ("hashutil.base64_b64decode Z2V0", json!("get")),
        (
            "hashutil.hmac_signature a b \
             challenge_hmac=y0SLRAxCrIrQhPyKh5XJj1t4AjWcMF6r1X7Nsg4kiJY=",
            json!(true),
        ),
        ("network.reverse_ip 10.0.1.2", json!("2.1.0.10.in-addr.arpa")),
        ("network.is_private 9.9.9.9", json!(false)),
        ("network.is_loopback 127.0.0.2", json!(true)),
        ("network.interface_ip lo", json!("127.0.0.1")),
        ("network.ifacestartswith 127.0.0", json!(["lo"])),
        ("network.ifacestartswith 27.0.0.1", json!([])),
        ("network.in_subnet 127.0.0.0/8", json!(false)),
        (
            "network.convert_cidr 10.0.1.2/24",
            json!({"network": "10.0.1.0", "netmask": "255.255.255.0", "broadcast": "10.0.1.255"}),
        ),
        ("dnsutil.A localhost", json!(["127.0.0.1"])),
    ] {
        assert_eq!(sandbox.call(call), expected, "{call}");
    }
    assert_eq!(sandbox.call("config.items")["state_top"], "top.sls");
    assert!(sandbox.call("config.items")["grains"].is_object());
}

#[test]
fn functions_that_read_settings_or_the_network_report_what_they_cannot_do() {
    let sandbox = sandbox();
    for (call, message) in [
        ("config.get key", "config.get found an sdb:// value, which it cannot resolve"),
        ("config.get key", "salt_bridge"),
        ("network.hw_addr nosuch", "not in available interfaces: "),
        ("network.ip_addrs cidr=10.0.0.1/8", "specify a network such as 10.0.0.0/8"),
        ("network.ip_addrs type=secret", "; use public or private"),
        ("network.default_route ipx", "Invalid address family ipx"),
        ("network.reverse_ip x", "'x' does not appear to be an IPv4 or IPv6 address"),
    ] {
        sandbox.assert_fails(call, 1, &[message]);
    }

    if sandbox.call("cmd.has_exec dig") == false {
        let message = "the argument nameserver needs the program dig; install it";
        sandbox.assert_fails("dnsutil.A localhost 127.0.0.1", 1, &[message]);
    }
}

#[test]
fn a_template_gets_the_true_value_of_an_option_or_salts_default() {
    let sandbox = sandbox();
    let call = "slsutil.renderer salt://a.jinja";

    sandbox.write(
        "salt/a.jinja",
        "[{{ opts.hash_type }}, {{ opts.get('root_dir') }}, {{ opts.get('x', 1) }}]",
    );
    assert_eq!(sandbox.call(call), json!(["sha256", "/", 1]));

    assert_eq!(sandbox.call("config.get sock_dir /tmp"), "/var/run/salt/minion");

    sandbox.write("salt/a.jinja", "a: {{ salt['pillar.get']('a', pillarenv='dev') }}");
    sandbox.assert_fails(call, 1, &["a template can only read the pillar of its own run"]);
}

#[test]
fn an_option_that_would_change_the_grains_is_refused() {
    let sandbox = StateSandbox::new(&[]);
    sandbox.write("minion.yaml", "salt_options: {grains_blacklist: [os]}");

    let message = "the option `grains_blacklist` is not supported: the minion collects its grains";
    sandbox.assert_fails("test.ping", 78, &[message]);
}

#[test]
fn status_pid_finds_a_process_by_its_command_line() {
    let own = std::process::id().to_string();
    let program = std::env::args().next().expect("a program");

    let found = StateSandbox::new(&[]).call(&format!("status.pid '{program}'"));

    assert!(found.as_str().expect("a string").lines().any(|pid| pid == own), "{found}");
}

#[test]
fn status_pid_does_not_run_a_command_from_a_grain() {
    let sandbox = StateSandbox::new(&[]);
    sandbox.call("grains.setval ps id");

    let parts = ["another command in the grain 'ps'", "remove the grain, or use ps.pgrep"];
    sandbox.assert_fails("status.pid a", 1, &parts);
}

#[test]
fn status_diskusage_selects_file_systems_by_type() {
    let usage = StateSandbox::new(&[]).call("status.diskusage pro?");

    assert_eq!(usage["/proc"], json!({"available": 0, "total": 0}));
    assert!(usage.get("/").is_none(), "{usage}");
}
