//! Tests of the built-in beacons. Each test performs the checks itself, so none of them waits.

use super::{context_of, host, host_handle};
use crate::files::sandbox::Sandbox;
use saltern_modules::beacons::{Monitor, Report, parse};
use saltern_modules::{HostMut, NoTree};
use serde_json::{Value, json};
use std::rc::Rc;

/// A certificate that is valid from 26 December 2026 to 25 January 2027. The tests' clock shows a
/// time 238 days and some hours before its end.
const CERTIFICATE: &str = include_str!("certificate.pem");

/// One running beacon.
struct Beacon(Box<dyn Monitor>);

impl Beacon {
    fn new(name: &str, config: Value) -> Self {
        Self(parse(name, &config).expect("a valid beacon").monitor().expect("a built-in beacon"))
    }

    /// Creates an `inotify` beacon for `files`, which has started to watch them.
    fn watching(sandbox: &Sandbox, files: Value) -> Self {
        let mut beacon = Self::new("inotify", json!([{"files": files}]));
        assert_eq!(beacon.events(&sandbox.host), json!([]));
        beacon
    }

    fn check(&mut self, host: &HostMut) -> Report {
        let mut report = Report::default();
        let result = self.0.check(host, &mut report);
        report.attempt(result);
        report
    }

    /// Returns the events of a check that succeeds.
    #[track_caller]
    fn events(&mut self, host: &HostMut) -> Value {
        let report = self.check(host);
        assert_eq!(report.error, None);
        report.events.into()
    }

    /// Runs `script`, and returns the field `key` of each event of the next check.
    #[track_caller]
    fn after(&mut self, sandbox: &Sandbox, script: &str, key: &str) -> Value {
        sandbox.sh(script);
        let events = self.events(&sandbox.host);
        events.as_array().expect("a list").iter().map(|event| event[key].clone()).collect()
    }

    /// Returns the events of a check that reports an error with the text `expected`.
    #[track_caller]
    fn fails(&mut self, host: &HostMut, expected: &str) -> Vec<Value> {
        let report = self.check(host);
        let error = report.error.expect("an error");
        assert!(error.contains(expected), "{error}");
        report.events
    }
}

/// Returns a handle to this machine, for beacons that only read from the kernel.
fn machine() -> HostMut {
    HostMut::new(context_of("Debian"), "/", Rc::new(NoTree))
}

#[test]
fn an_invalid_beacon_is_refused_with_the_reason() {
    let file = |options: Value| json!([{"files": {"/a": options}}]);
    let service = |options: Value| json!([{"services": {"a": options}}]);
    for (name, config, expected) in [
        ("_error", json!([]), "the name must have 1 to 100 bytes of visible text"),
        ("status", json!({"interval": 5}), "the configuration must be a list of mappings"),
        ("status", json!([{"interval": "5m"}]), "interval is \"5m\"; use a number of seconds"),
        ("status", json!([{"interval": -1}]), "interval is -1; use a number of seconds"),
        ("status", json!([{"interval": 0.01}]), "use between 0.1 seconds and a year"),
        ("own", json!([{"enabled": "no"}]), "enabled is \"no\"; use True or False"),
        ("status", json!([{"lodavg": "all"}]), "there is no function status.lodavg"),
        ("status", json!([{"onchangeonly": true}]), "reports counters that always change"),
        ("status", json!([{"refusals": "all"}]), "there is no function status.refusals"),
        ("pkg", json!([{"pkgs": ["a"]}, {"pkgs": ["b"]}]), "pkgs is set twice; merge its values"),
        ("memusage", json!([]), "percent is missing; set it to a percentage, such as 90%"),
        ("memusage", json!([{"percent": "120%"}]), "use a percentage between 0% and 100%"),
        (
            "ram",
            json!([{"beacon_module": "memusage", "percent": 1, "intervall": 5}]),
            "invalid beacon \"ram\": unknown option intervall; use onchangeonly, percent",
        ),
        ("diskusage", json!([{"intervall": 5}]), "intervall; a mount point begins with a slash"),
        ("load", json!([{"averages": {"1m": [2, 1]}}]), "put the lower value first"),
        ("load", json!([{"averages": {"2m": [1, 2]}}]), "averages has the unknown period 2m"),
        ("load", json!([{"averages": {}}]), "averages is empty"),
        ("ps", json!([{"processes": {"a": "up"}}]), "use running or stopped"),
        ("service", service(json!(1)), "services.a is 1; use a mapping of options"),
        ("service", service(json!({"dely": 1})), "unknown option services.a.dely"),
        ("service", service(json!({"delay": 1})), "have no effect on a by themselves"),
        ("inotify", file(json!({"mask": ["write"]})), "the mask of /a has the unknown word write"),
        ("inotify", file(json!({"exclude": [1]})), "exclude contains 1; use a path, a glob or"),
        ("inotify", json!([{"files": {"a": {}}}]), "the path \"a\" is relative"),
        ("pkg", json!([{"pkgs": [], "onchangeonly": false}]), "this beacon reports only changes"),
        ("log", json!([{"file": "/a", "tags": {"b": {}}}]), "tags.b.regex is missing"),
        ("log", json!([{"file": "/a", "tags": {"b": {"regex": "("}}}]), "("),
        ("cert_info", json!([{"files": [1]}]), "files contains 1; use a path"),
        ("network_settings", json!([{"interfaces": {"a": {"ip": null}}}]), "unknown attribute ip"),
    ] {
        let error = parse(name, &config).expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_beacon_that_watches_nothing_is_valid_but_its_checks_fail() {
    let host = machine();
    for (name, expected) in
        [("diskusage", "no mount point is listed"), ("network_settings", "no interface is listed")]
    {
        assert!(Beacon::new(name, json!([{}])).fails(&host, expected).is_empty());
    }
}

#[test]
fn other_modules_and_features_that_only_salt_has_need_the_bridge() {
    let own = parse("a", &json!([{"beacon_module": "b", "x": 1}, {"interval": 5}, {"x": 2}]));
    let own = own.expect("a valid beacon");
    assert_eq!(own.options, [json!({"x": 1}), json!({"x": 2})]);
    assert!(!own.is_built_in());
    assert!(own.needs_bridge("a").contains("set `salt_bridge: true` if Salt has the module b"));

    for (name, config) in [
        ("status", json!([{"netdev": ["all"]}])),
        ("network_settings", json!([{"interfaces": {"a": {"qdisc": null}}}])),
    ] {
        let beacon = parse(name, &config).expect("a valid beacon");
        assert!(!beacon.is_built_in());
        assert!(beacon.needs_bridge(name).contains("has options that only Salt's own beacon"));
    }
}

#[test]
fn levels_are_reported_from_their_threshold_and_only_once_with_onchangeonly() {
    let host = machine();
    for name in ["memusage", "swapusage"] {
        let mut beacon = Beacon::new(name, json!([{"percent": "0%"}]));
        assert!(beacon.events(&host)[0][name].is_f64());
        assert!(beacon.events(&host)[0][name].is_f64());
    }
    assert_eq!(Beacon::new("memusage", json!([{"percent": 100}])).events(&host), json!([]));

    let mut disks = Beacon::new("diskusage", json!([{"/pro.": 0}, {"onchangeonly": true}]));
    assert_eq!(disks.events(&host), json!([{"diskusage": 0.0, "mount": "/proc"}]));
    assert_eq!(disks.events(&host), json!([]));

    let mut disks = Beacon::new("diskusage", json!([{"/pro": 0}, {"/proc": 0}]));
    assert_eq!(disks.fails(&host, "no accessible mount point matches /pro;").len(), 1);
}

#[test]
fn the_status_beacon_reports_the_selected_keys() {
    let host = machine();
    let all = Beacon::new("status", json!([])).events(&host);
    assert_eq!(all[0]["tag"], "2026-06-01T12:00:00.000000");
    let data = &all[0]["data"];
    assert!(data["cpustats"]["cpu"]["idle"].is_u64() && data["vmstats"]["pgfault"].is_u64());

    let mut beacon = Beacon::new("status", json!([{"loadavg": "1-min"}, {"meminfo": ["Bad"]}]));
    let events =
        beacon.fails(&host, "the result of meminfo has no key Bad; use `all` to see its keys");
    assert_eq!(events[0]["data"]["loadavg"].as_object().expect("a mapping").len(), 1);
}

#[test]
fn the_ps_beacon_reports_the_processes_that_have_the_listed_status() {
    let mut child = std::process::Command::new("sleep").arg("600").spawn().expect("it starts");
    let processes = json!({"sleep": "running", "no-such-a": "stopped", "no-such-b": "running"});

    let events = Beacon::new("ps", json!([{"processes": processes}])).events(&machine());

    child.kill().and_then(|()| child.wait()).expect("it ends");
    assert_eq!(events, json!([{"sleep": "Running"}, {"no-such-a": "Stopped"}]));
}

#[test]
fn the_service_beacon_reports_changes_and_an_unclean_shutdown() {
    let sandbox = host(
        "Debian",
        r#"mkdir etc/init.d; touch etc/init.d/shop up
           printf '#!/bin/sh\ntest -e %s/up\n' "$PWD" > usr/bin/service; chmod +x usr/bin/*"#,
    );
    let options = json!({"onchangeonly": true, "uncleanshutdown": "/shop.pid"});
    let mut beacon = Beacon::new("service", json!([{"services": {"shop": options}}]));

    let started = json!({"shop": {"running": true}, "service_name": "shop", "tag": "shop"});
    assert_eq!(beacon.events(&sandbox.host), json!([started]));
    assert_eq!(beacon.events(&sandbox.host), json!([]));
    let crashed = json!([{"running": false, "uncleanshutdown": true}]);
    assert_eq!(beacon.after(&sandbox, "mv up shop.pid", "shop"), crashed);
}

#[test]
fn the_pkg_beacon_reports_each_new_status_of_a_package() {
    let sandbox = host(
        "Debian",
        r#"touch dpkg-query apt-cache
           for tool in dpkg-query apt-cache; do
               printf '#!/bin/sh\ncat %s\n' "$PWD/$tool" > usr/bin/$tool
           done
           chmod +x usr/bin/*"#,
    );

    let config = parse("pkg", &json!([{"pkgs": ["zsh"]}])).expect("a valid beacon");
    assert_eq!(config.interval.as_secs(), 60);

    // A handle caches the list of packages, so each check gets a new one, as in the agent.
    let new_handle = || host_handle(&sandbox, "Debian", &sandbox.real_path(""));
    let mut beacon = Beacon::new("pkg", json!([{"pkgs": ["zsh"]}]));
    assert_eq!(beacon.events(&new_handle()), json!([]));

    sandbox.sh(r"printf 'zsh:all\t1.0\tinstall\tinstalled\t\n' > dpkg-query");
    let installed = json!([{"pkg": "zsh", "version": "1.0", "status": "installed"}]);
    assert_eq!(beacon.events(&new_handle()), installed);

    sandbox.sh(r"printf 'zsh:\n  Candidate: 2.0\n' > apt-cache");
    let upgrade = json!([{"pkg": "zsh", "version": "2.0", "status": "upgrade"}]);
    assert_eq!(beacon.events(&new_handle()), upgrade);
}

#[test]
fn the_log_beacon_reports_each_new_matching_line_once_across_rotations() {
    let sandbox = host("Debian", "echo error 0 > log");
    let config = json!([{"file": "/log"}, {"tags": {"bad": {"regex": "error"}}}]);
    let mut beacon = Beacon::new("log", config.clone());
    assert_eq!(beacon.events(&sandbox.host), json!([]));

    sandbox.sh(r"printf 'error 1\nno error\nerr' >> log");
    let expected = json!([{"tag": "bad", "match": "yes", "raw": "error 1", "error": ""}]);
    assert_eq!(beacon.events(&sandbox.host), expected);

    for (script, lines) in [
        ("echo or 2 >> log", json!(["error 2"])),
        ("mv log old; touch log", json!([])),
        ("echo error 3 >> old; echo error 44 >> log", json!(["error 3", "error 44"])),
        ("echo error 5 > log", json!(["error 5"])),
        ("seq 60000 >> log; echo error 6 >> log", json!([])),
        ("true", json!(["error 6"])),
    ] {
        assert_eq!(beacon.after(&sandbox, script, "raw"), lines, "{script}");
    }

    // A file that appears later is read from its start.
    sandbox.sh("rm log");
    let mut beacon = Beacon::new("log", config);
    beacon.fails(&sandbox.host, "Cannot read /log: file not found");
    assert_eq!(beacon.after(&sandbox, "echo error 7 > log", "raw"), json!(["error 7"]));
}

#[test]
fn the_network_settings_beacon_reports_changed_attributes() {
    let sandbox = host(
        "Debian",
        "mkdir -p sys/class/net/lo; cd sys/class/net/lo; echo 1500 > mtu; echo 0x9 > flags",
    );
    let interfaces = json!({"^l.$": {"mtu": null, "ipaddr": null, "promiscuity": {"onvalue": 1}}});
    let mut single = Beacon::new("network_settings", json!([{"interfaces": interfaces}]));
    let mut coalesced =
        Beacon::new("network_settings", json!([{"interfaces": interfaces}, {"coalesce": true}]));
    assert_eq!(single.events(&sandbox.host), json!([]));
    assert_eq!(coalesced.events(&sandbox.host), json!([]));

    sandbox.sh("cd sys/class/net/lo; echo 9000 > mtu; echo 0x109 > flags");
    let change = json!({"mtu": 9000, "promiscuity": 1});
    let expected = json!([{"tag": "lo", "interface": "lo", "change": change}]);
    assert_eq!(single.events(&sandbox.host), expected);
    let expected = json!([{"tag": "result", "changes": {"lo": change}}]);
    assert_eq!(coalesced.events(&sandbox.host), expected);

    assert_eq!(single.after(&sandbox, "echo 0x9 > sys/class/net/lo/flags", "change"), json!([]));
}

#[test]
fn the_cert_info_beacon_reads_only_the_beginning_of_a_huge_file() {
    let sandbox = host("Debian", "true");
    std::fs::write(sandbox.real_path("/a.pem"), CERTIFICATE).expect("written");
    sandbox.sh("truncate -s 1G a.pem");
    let mut beacon = Beacon::new("cert_info", json!([{"files": ["/a.pem"], "notify_days": -1}]));

    assert_eq!(beacon.events(&sandbox.host)[0]["certificates"][0]["serial_number"], 4711);
}

#[test]
fn the_cert_info_beacon_describes_a_certificate_that_expires_soon() {
    let sandbox = host("Debian", "echo text > bad.pem");
    std::fs::write(sandbox.real_path("/a.pem"), CERTIFICATE).expect("written");
    let mut early = Beacon::new("cert_info", json!([{"files": ["/a.pem"], "notify_days": 237}]));
    assert_eq!(early.events(&sandbox.host), json!([]));

    let files = json!(["/bad.pem", {"/a.pem": {"notify_days": 238}}]);
    let mut beacon = Beacon::new("cert_info", json!([{"files": files}]));
    let events = beacon.fails(&sandbox.host, "the file has no certificate in PEM format");

    let name = r#"C="GB",O="Example",CN="www.example.org""#;
    let parts = json!({"C": "GB", "O": "Example", "CN": "www.example.org"});
    let key = "7F:2E:97:DC:19:28:55:8D:DE:1C:7C:29:F0:DC:0D:08:25:8A:5B:F7";
    let extensions = [
        ("subjectKeyIdentifier", key),
        ("authorityKeyIdentifier", key),
        ("basicConstraints", "CA:TRUE"),
        ("subjectAltName", "DNS:www.example.org, IP Address:192.0.2.1"),
        ("keyUsage", "Digital Signature, Certificate Sign"),
        ("extendedKeyUsage", "TLS Web Server Authentication"),
    ];
    let extensions = extensions.map(|(name, data)| json!({"ext_name": name, "ext_data": data}));
    let expected = json!({
        "cert_path": "/a.pem",
        "issuer": name,
        "issuer_dict": parts,
        "notAfter_raw": "20270125235318Z",
        "notAfter": "2027-01-25 23:53:18Z",
        "notBefore_raw": "20261226235318Z",
        "notBefore": "2026-12-26 23:53:18Z",
        "serial_number": 4711,
        "signature_algorithm": "ecdsa-with-SHA256",
        "subject": name,
        "subject_dict": parts,
        "version": 2,
        "extensions": extensions,
        "has_expired": false,
    });
    assert_eq!(events, [json!({"certificates": [expected]})]);
}

#[test]
fn the_inotify_beacon_watches_subdirectories_except_for_the_excluded_ones() {
    let sandbox = host("Debian", "mkdir -p app/old app/cache; ln -s ../etc app/link");
    let exclude = json!(["/app/cache", "*.swp", {"~$": {"regex": true}}]);
    let options =
        json!({"mask": ["create"], "recurse": true, "auto_add": true, "exclude": exclude});
    let mut beacon = Beacon::watching(&sandbox, json!({"/app/": options}));

    sandbox.sh("cd app; touch old/a cache/a link/a a.swp a~; mkdir new; touch new/a");
    let expected = json!([
        {"tag": "/app/old", "path": "/app/old/a", "change": "IN_CREATE"},
        {"tag": "/app", "path": "/app/new", "change": "IN_CREATE|IN_ISDIR"},
        {"tag": "/app/new", "path": "/app/new/a", "change": "IN_CREATE"},
    ]);
    assert_eq!(beacon.events(&sandbox.host), expected);
    assert_eq!(beacon.after(&sandbox, "touch app/new/b", "path"), json!(["/app/new/b"]));
}

#[test]
fn the_inotify_beacon_reports_the_listings_of_other_processes_but_not_its_own() {
    let sandbox = host("Debian", "mkdir -p app/a/b; touch app/a/b/file");
    let mask = ["open", "access", "close_nowrite"];
    let options = json!({"mask": mask, "recurse": true, "auto_add": true});
    let mut beacon = Beacon::watching(&sandbox, json!({"/app": options}));

    let changes = beacon.after(&sandbox, "true < app/a/b/file; true < app", "change");
    let expected = ["IN_OPEN", "IN_CLOSE_NOWRITE", "IN_OPEN|IN_ISDIR", "IN_CLOSE_NOWRITE|IN_ISDIR"];
    assert_eq!(changes, json!(expected));

    // The beacon lists a new directory too, after the shell has opened and closed it.
    let paths = beacon.after(&sandbox, "mkdir app/new; true < app/new", "path");
    assert_eq!(paths, json!(["/app/new", "/app/new"]));
    assert_eq!(beacon.events(&sandbox.host), json!([]));
}

#[test]
fn the_inotify_beacon_does_not_descend_beyond_the_longest_path() {
    let sandbox = host("Debian", "mkdir app");
    let options = json!({"mask": ["create"], "auto_add": true});
    let mut beacon = Beacon::watching(&sandbox, json!({"/app": options}));

    // Nest from the inside out, so that each command gets short paths.
    let name = "x".repeat(255);
    sandbox.sh(&format!(
        "mkdir a; for n in $(seq 30); do mkdir b; mv a b/{name}; mv b a; done
         mkdir app/new; mv a app/new"
    ));
    let events = beacon.fails(&sandbox.host, "its path has more than 4096 bytes");

    // These are `new`, `a`, 15 watched directories and the first one that is too deep.
    assert_eq!(events.len(), 18);
}

#[test]
fn the_inotify_beacon_follows_a_path_to_the_file_that_replaces_it() {
    let sandbox = host("Debian", "true");
    let mut beacon = Beacon::watching(&sandbox, json!({"/a": {"mask": ["modify"]}}));

    for (script, changes) in [
        ("touch a", json!([])),
        ("echo 1 >> a", json!(["IN_MODIFY"])),
        ("touch b; mv b a", json!(["IN_IGNORED"])),
        ("echo 1 >> a", json!(["IN_MODIFY"])),
        ("mv a old; touch a", json!(["IN_IGNORED"])),
        ("echo 1 >> old", json!([])),
        ("echo 1 >> a", json!(["IN_MODIFY"])),
    ] {
        assert_eq!(beacon.after(&sandbox, script, "change"), changes, "{script}");
    }
}

#[test]
fn the_inotify_beacon_leaves_out_exactly_the_changes_of_a_state_run() {
    let sandbox = host("Debian", "touch lock a etc/before etc/during etc/after");
    let files = json!({"/etc": {"mask": ["modify"]}, "/a": {"mask": ["modify"]}});
    let mut beacon = Beacon::new("inotify", json!([{"files": files}]));
    beacon.0.ignore_state_runs(sandbox.real_path("/lock").as_ref());
    beacon.events(&sandbox.host);
    let run = |states: &str| format!("{{ echo start >&3; {states}; echo end >&3; }} 3>> lock");

    let script = format!("echo >> etc/before; {}; echo >> etc/after", run("echo >> etc/during"));
    assert_eq!(beacon.after(&sandbox, &script, "path"), json!(["/etc/before", "/etc/after"]));

    let replace = run("touch b; mv b a");
    assert_eq!(beacon.after(&sandbox, &replace, "path"), json!([]));

    // The new file changes before it is watched. The loop waits for the next tick of file times.
    let script = format!("{replace}; until [ a -nt lock ]; do echo >> a; done");
    assert_eq!(beacon.after(&sandbox, &script, "change"), json!(["IN_IGNORED"]));
}

#[test]
fn the_inotify_beacon_reports_an_overflow_of_the_queue_and_keeps_watching() {
    let sandbox = host("Debian", "touch etc/a etc/b");
    let mut beacon = Beacon::watching(&sandbox, json!({"/etc": {}}));

    // The kernel merges equal events that follow each other, so the script changes two files.
    sandbox.sh("exec 3>> etc/a 4>> etc/b
        limit=$(cat /proc/sys/fs/inotify/max_queued_events)
        for i in $(seq $limit); do echo >&3; echo >&4; done");
    let mut report = beacon.check(&sandbox.host);
    while report.has_more && report.error.is_none() {
        report = beacon.check(&sandbox.host);
    }

    let error = report.error.expect("an error");
    let expected = "the kernel has dropped changes, because there were too many between two checks";
    assert!(error.contains(expected), "{error}");
    assert_eq!(beacon.after(&sandbox, "echo >> etc/a", "path"), json!(["/etc/a"]));
}

#[test]
fn the_inotify_beacon_coalesces_events_and_refuses_to_watch_a_file_twice() {
    let sandbox = host("Debian", "touch etc/a etc/b; ln -s etc link");
    let mut beacon = Beacon::new("inotify", json!([{"files": {"/etc": {}}, "coalesce": true}]));
    beacon.events(&sandbox.host);
    let script = "cd etc; echo >> a; echo >> b; echo >> a";
    assert_eq!(beacon.after(&sandbox, script, "path"), json!(["/etc/a", "/etc/b"]));

    let mut beacon = Beacon::new("inotify", json!([{"files": {"/etc": {}, "/link": {}}}]));
    beacon.fails(&sandbox.host, "it is the same file as /etc; list it once");
}

#[test]
fn the_catalog_lists_the_built_in_beacons() {
    let listed = saltern_wire::catalog::salt_modules::BUILT_IN_BEACONS;

    assert_eq!(saltern_modules::beacons::available(), listed);
}
