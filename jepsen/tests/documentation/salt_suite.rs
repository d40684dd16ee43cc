//! Checks the page with the results of Salt's test suite, which `jepsen/salt/suite/page` generates.

use crate::page::assert_up_to_date;
use std::process::Command;

#[test]
fn the_results_of_salts_test_suite_are_up_to_date() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/salt/suite/page");
    let output = Command::new(script).output().expect("python3 is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    assert_up_to_date("reference/salt-test-suite.md", &String::from_utf8_lossy(&output.stdout));
}
