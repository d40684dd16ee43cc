//! Sources that hang, flood or print nonsense. Each is named, and does no harm to the others.

use crate::support::{Sources, collectors, problem, value};
use saltern_collectors::NagiosCheck;
use saltern_wait::Wait;
use saltern_wire::limits::SERIES_MAX;
use saltern_wire::statistics::Schema;
use std::fs;
use std::time::Duration;

/// Returns shell commands that start a child, write its PID to `out/NAME`, and then run `then`.
fn with_child(sources: &Sources, name: &str, then: &str) -> String {
    format!("sleep 600 & echo $! >{}; {then}", sources.path("out").join(name).display())
}

/// Waits until the child that [`with_child`] has started is gone, or is a zombie.
async fn wait_for_death(sources: &Sources, name: &str) {
    let pid = fs::read_to_string(sources.path("out").join(name)).expect("a PID");
    let path = format!("/proc/{}/stat", pid.trim());
    let is_dead = || fs::read_to_string(&path).ok().is_none_or(|stat| stat.contains(") Z "));
    Wait::new(format!("the child of {name} is dead"))
        .pauses_max(1200)
        .every(Duration::from_millis(50))
        .assert(is_dead)
        .await;
}

#[tokio::test]
async fn plugins_that_hang_flood_or_print_nonsense_are_killed_and_named() {
    let sources = Sources::new();
    sources.add_plugin("good", "echo a.value 42");
    sources.add_plugin("hangs", &with_child(&sources, "hangs", "trap '' TERM; wait"));
    sources.add_plugin("floods", &with_child(&sources, "floods", "yes a.value 1"));
    sources.add_plugin("babbles", "echo all your base");
    sources.add_plugin("fails", "echo a.value 1; echo no database >&2; exit 3");
    let mut config = sources.config();
    config.nagios_checks.push(NagiosCheck::new("sleeps", "/bin/sleep 600", None, None).unwrap());

    let sample = collectors(config).sample_completely().await;

    for (name, expected) in [
        ("hangs", "killed after 10 seconds"),
        ("sleeps", "killed after 10 seconds"),
        ("floods", "killed for printing more than 65536 bytes"),
        ("babbles", "it printed \"all your base\""),
        ("fails", "(exit status: 3) and printed \"no database\""),
    ] {
        assert!(problem(&sample, name).contains(expected), "{name}: {:#?}", sample.problems);
    }
    assert_eq!(value(&sample, r#"munin_value{graph="good"}"#), Some(42.0));
    assert_eq!(value(&sample, r#"munin_value{graph="fails"}"#), None);
    assert_eq!(value(&sample, "nagios_status"), Some(3.0));
    assert!(value(&sample, "node_load1").is_some());
    wait_for_death(&sources, "hangs").await;
    wait_for_death(&sources, "floods").await;
}

#[tokio::test]
async fn a_sample_does_not_wait_for_a_hanging_plugin_and_dropping_the_collectors_kills_it() {
    let sources = Sources::new();
    sources.add_plugin("hangs", &with_child(&sources, "hangs", "wait"));
    let mut collectors = collectors(sources.config());

    let sample = collectors.sample().await;

    // The plugin has not reached its time limit yet.
    assert_eq!(problem(&sample, "hangs"), "");
    assert!(value(&sample, "node_load1").is_some());
    let has_child = || fs::metadata(sources.path("out/hangs")).is_ok_and(|file| file.len() > 0);
    Wait::new("the plugin has started its child")
        .pauses_max(1200)
        .every(Duration::from_millis(50))
        .assert(has_child)
        .await;
    drop(collectors);
    wait_for_death(&sources, "hangs").await;
}

#[tokio::test]
async fn too_many_series_are_cut_and_counted_and_the_built_in_ones_stay() {
    let sources = Sources::new();
    let mut collectors = collectors(sources.config());
    let built_in = collectors.sample().await.values.len();
    let lines: Vec<String> =
        (0..2000).map(|number| format!("user{{id=\"{number}\"}} 1\n")).collect();
    sources.write("text/users.prom", &lines.concat());

    let sample = collectors.sample().await;

    let schema = Schema { series: sample.values.iter().map(|(it, _)| it.clone()).collect() };
    assert_eq!(schema.validate(), Ok(()));
    assert_eq!(schema.series.len(), SERIES_MAX);
    assert_eq!(schema.series[built_in].name, "node_textfile_mtime_seconds");
    let dropped = built_in + 1 + lines.len() - SERIES_MAX;
    assert_eq!(value(&sample, "statistics_dropped_series"), Some(dropped as f64));
    assert!(problem(&sample, "users.prom").starts_with(&format!("{dropped} series are left out")));
}

#[tokio::test]
async fn bad_text_files_are_named_and_the_others_are_read() {
    let sources = Sources::new();
    sources.write("text/good.prom", "good 1\n");
    sources.write("text/good.prom.tmp", "unfinished 1\n");
    sources.write("text/half.prom", "first 1\nsecond 2");
    sources.write("text/huge.prom", &"# comment\n".repeat(200_000));
    sources.write("text/long.prom", &format!("{} 1\n", "n".repeat(201)));
    sources.write("text/spoof.prom", "# TYPE node_load1 gauge\nnode_load1 -1\n");
    sources.write("secret", "hunter2\n");
    std::os::unix::fs::symlink(sources.path("secret"), sources.path("text/link.prom")).unwrap();
    let mkfifo = std::process::Command::new("mkfifo").arg(sources.path("text/pipe.prom")).status();
    assert!(mkfifo.unwrap().success());

    let sample = collectors(sources.config()).sample().await;

    for (name, expected) in [
        ("half.prom", "line 2, \"second 2\", has no line break"),
        ("huge.prom", "larger than 1048576 bytes"),
        ("long.prom", "is not a valid metric name"),
        ("spoof.prom", "node_load1 already exists"),
        ("link.prom", "not a regular file"),
        ("pipe.prom", "not a regular file"),
    ] {
        assert!(problem(&sample, name).contains(expected), "{name}: {:#?}", sample.problems);
    }
    assert_eq!(value(&sample, "good"), Some(1.0));
    assert_eq!(value(&sample, "first"), None);
    assert_eq!(value(&sample, "unfinished"), None);
    assert_eq!(value(&sample, "node_textfile_scrape_error"), Some(1.0));
    assert!(value(&sample, "node_load1").unwrap() >= 0.0);
}
