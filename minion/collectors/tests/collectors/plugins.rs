//! Checks how plugins are started.

use crate::support::{Sources, collectors, problem, value};
use saltern_collectors::NagiosCheck;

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
async fn root_runs_no_plugin_that_another_user_can_replace() {
    saltern_skip::unless_root();
    let sources = plugins_that_report_their_account();
    for name in ["plugins/default", "plugins/privileged"] {
        std::os::unix::fs::chown(sources.path(name), Some(1), None).unwrap();
    }
    let program = sources.path("plugins/privileged").display().to_string();
    let mut config = sources.config();
    config.nagios_checks =
        vec![NagiosCheck::new("check", &program, Some("root".into()), None).unwrap()];

    let sample = collectors(config).sample_completely().await;

    assert_eq!(value(&sample, r#"munin_value{graph="default"}"#), Some(65534.0));
    for name in ["privileged", "check"] {
        assert!(problem(&sample, name).contains("can change"), "{:?}", sample.problems);
    }
}

#[tokio::test]
async fn a_minion_that_is_not_root_runs_plugins_only_as_its_own_user() {
    if saltern_skip::rerun_if_root() {
        return;
    }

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
