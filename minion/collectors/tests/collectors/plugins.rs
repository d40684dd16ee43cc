//! Runs the plugins of Debian's packages unchanged, and checks how plugins are started.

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
        assert!(target.exists(), "`ops/setup --tests` installs {target:?}");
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

/// Returns plugins that report their user or their group, with settings that ask for others.
fn plugins_that_report_their_account() -> Sources {
    let sources = Sources::new();
    sources.add_plugin("default", "echo a.value $(id -u)");
    sources.add_plugin("privileged", "echo a.value $(id -u)");
    sources.add_plugin("grouped", "echo a.value $(id -Gn | grep -cw daemon)");
    sources.write("settings/all", "[privileged]\nuser root\n[grouped]\ngroup daemon, (absent)\n");
    sources
}

#[tokio::test]
async fn plugins_run_as_nobody_unless_their_settings_say_otherwise() {
    saltern_skip::unless_root();
    let sources = plugins_that_report_their_account();

    let sample = collectors(sources.config()).sample_completely().await;

    let result = |name: &str| value(&sample, &format!("munin_value{{graph={name:?}}}"));
    assert_eq!(result("default"), Some(65534.0));
    assert_eq!(result("privileged"), Some(0.0));
    assert_eq!(result("grouped"), Some(1.0));
}

#[tokio::test]
async fn a_minion_that_is_not_root_runs_plugins_only_as_its_own_user() {
    saltern_skip::if_root();
    let sources = plugins_that_report_their_account();

    let sample = collectors(sources.config()).sample_completely().await;

    let own_uid = rustix::process::geteuid().as_raw();
    assert_eq!(value(&sample, r#"munin_value{graph="default"}"#), Some(own_uid.into()));
    assert!(problem(&sample, "privileged").contains("does not run as root"));
}

#[tokio::test]
async fn new_plugins_and_settings_apply_to_the_next_sample_and_state_is_kept() {
    let sources = Sources::new();
    let mut collectors = collectors(sources.config());
    assert_eq!(value(&collectors.sample_completely().await, "munin_value"), None);

    sources.add_plugin(
        "runs",
        "echo >>$MUNIN_STATEFILE; echo a.value $((${step:-1} * $(wc -l <$MUNIN_STATEFILE)))",
    );
    assert_eq!(value(&collectors.sample_completely().await, "munin_value"), Some(1.0));

    sources.write("settings/runs", "[run*]\nenv.step 10\n");
    assert_eq!(value(&collectors.sample_completely().await, "munin_value"), Some(20.0));

    std::fs::remove_file(sources.path("plugins/runs")).unwrap();
    assert_eq!(value(&collectors.sample_completely().await, "munin_value"), None);
}
