//! Checks that tests wait for a condition with `saltern_wait`, and define no general function for
//! that of their own.

use super::source::{File, is_identifier_char, repository, strip_comments_and_literals};
use crate::{assert_clean, assert_one_complaint};

/// The names of functions that wait, but do not say for what.
const GENERAL_NAMES: [&str; 6] =
    ["eventually", "eventually_within", "patiently", "poll_until", "wait_for", "wait_until"];

/// The paths that may use these names: the crate itself, and waits of the product.
const EXEMPT_PATHS: [&str; 4] = [
    "ops/lab/wait/",
    "cluster/salt-api/src/jobs.rs",
    "minion/machines/src/drivers/remote.rs",
    "pubsub/src/quic/connection.rs",
];

/// Returns a complaint for each function with one of the [`GENERAL_NAMES`]. A method may be named
/// `wait_for`, like that of tokio's `watch::Receiver`, because its receiver says what it observes.
fn general_waits(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        if EXEMPT_PATHS.iter().any(|path| file.path.starts_with(path)) {
            continue;
        }

        for definition in strip_comments_and_literals(&file.text).split("fn ").skip(1) {
            let name = definition.split(|c| !is_identifier_char(c)).next().unwrap_or_default();
            let first_parameter = definition.split([',', ')']).next().unwrap_or_default();
            let is_allowed = name == "wait_for" && first_parameter.ends_with("self");
            if GENERAL_NAMES.contains(&name) && !is_allowed {
                complaints.push(format!("{}: replace `{name}` with saltern_wait::Wait", file.path));
            }
        }
    }
    complaints
}

#[test]
fn tests_define_no_general_waiting_function() {
    assert_clean(general_waits(&repository()));

    for code in [
        "async fn eventually<T>(check: impl Fn() -> T) {}",
        "fn wait_for(condition: fn() -> bool) {}",
        "fn wait_until(&self, condition: fn() -> bool) {}",
    ] {
        let file = File::fake("minion/tests/a.rs", code);
        assert_one_complaint(&general_waits(&[file]), &["a.rs", "saltern_wait"]);
    }

    let specific = "fn wait_for_leader() {} fn wait_for(&mut self, text: &str) {}";
    assert_clean(general_waits(&[File::fake("minion/tests/a.rs", specific)]));
}
