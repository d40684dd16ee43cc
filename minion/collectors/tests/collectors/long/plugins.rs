//! Runs the plugins of Debian's packages unchanged.

use crate::support::{Sources, collectors, problem, value};
use saltern_collectors::{CollectorConfig, NagiosCheck};
use std::net::TcpListener;
use std::path::Path;

#[tokio::test]
async fn munin_plugins_of_debian_work_unchanged() {
    // Each plugin comes with one of its series. They are written in shell and in Perl.
    let plugins = [
        ("cpu", r#"munin_value_total{graph="cpu",field="user"}"#),
        ("df", r#"munin_value{graph="df"}"#),
        ("entropy", r#"munin_value{graph="entropy",field="entropy"}"#),
        ("forks", r#"munin_value_total{graph="forks",field="forks"}"#),
        ("if_lo", r#"munin_value_total{graph="if_lo",label="bps (-)"}"#),
        ("interrupts", r#"munin_value_total{graph="interrupts",label="context switches"}"#),
        ("load", r#"munin_value{graph="load",field="load"}"#),
        ("memory", r#"munin_value{graph="memory",label="unused"}"#),
        ("open_files", r#"munin_value{graph="open_files",field="used"}"#),
        ("processes", r#"munin_value{graph="processes",label="total"}"#),
        ("swap", r#"munin_value_total{graph="swap",field="swap_out"}"#),
        ("threads", r#"munin_value{graph="threads",field="threads"}"#),
        ("uptime", r#"munin_value{graph="uptime",field="uptime"}"#),
    ];
    let sources = Sources::new();
    for (name, _) in plugins {
        let target = Path::new("/usr/share/munin/plugins").join(name.trim_end_matches("lo"));
        assert!(target.exists(), "`ops/setup --services` installs {target:?}");
        std::os::unix::fs::symlink(target, sources.path("plugins").join(name)).unwrap();
    }

    let sample = collectors(sources.config()).sample_completely().await;

    for (name, selector) in plugins {
        assert_eq!(problem(&sample, name), "", "{name}");
        assert!(value(&sample, selector).is_some_and(|value| value >= 0.0), "{selector}");
    }
    for info in [
        r#"munin_graph_info{graph="cpu",title="CPU usage",unit="percent",stacked="true"}"#,
        r#"munin_graph_info{graph="memory",title="Memory usage",unit="bytes"}"#,
        r#"munin_graph_info{graph="forks",vlabel="forks / second",unit="per_second"}"#,
    ] {
        assert_eq!(value(&sample, info), Some(1.0), "{info}");
    }

    // The plugin reads the kernel's count of forks after the built-in collector has.
    let forks = value(&sample, r#"munin_value_total{graph="forks"}"#).unwrap();
    assert!(forks > value(&sample, "node_forks_total").unwrap());
}

#[tokio::test]
async fn nagios_plugins_of_debian_work_unchanged() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let tcp = format!("check_tcp -H 127.0.0.1 -p {}", listener.local_addr().unwrap().port());
    let checks = [
        ("load", "check_load -w 9000 -c 9999", r#"label="load15",unit="number""#),
        ("disk", "check_disk -w 0% -c 0% -p /", r#"label="/",unit="bytes""#),
        ("procs", "check_procs", r#"label="procs""#),
        ("users", "check_users -w 9000 -c 9999", r#"label="users""#),
        ("tcp", tcp.as_str(), r#"label="time",unit="seconds""#),
        ("age", "check_file_age -w 9999999999 -c 9999999999 -f /etc/passwd", r#"label="size""#),
    ];
    let check = |name: &str, command: &str| {
        NagiosCheck::new(name, &format!("/usr/lib/nagios/plugins/{command}"), None, None).unwrap()
    };
    let mut config = CollectorConfig::default();
    config.nagios_checks.extend(checks.map(|(name, command, _)| check(name, command)));
    config.nagios_checks.push(check("broken", "check_dummy 2 'the queue is stuck'"));

    let sample = collectors(config).sample_completely().await;

    for (name, _, labels) in checks {
        assert_eq!(problem(&sample, name), "", "{name}");
        assert_eq!(value(&sample, &format!("nagios_status{{check={name:?}}}")), Some(0.0));
        let selector = format!("nagios_perfdata{{check={name:?},{labels}}}");
        assert!(value(&sample, &selector).is_some(), "{selector}");
    }
    let size = std::fs::metadata("/etc/passwd").unwrap().len();
    assert_eq!(value(&sample, r#"nagios_perfdata{label="size"}"#), Some(size as f64));
    assert_eq!(value(&sample, r#"nagios_status{check="broken"}"#), Some(2.0));
    assert_eq!(problem(&sample, "broken"), "CRITICAL: the queue is stuck");
}
