//! Tests the small Python package `salt`, in `python/standalone`. The checks are in `check.py`.

use std::process::Command;

#[test]
fn the_helpers_give_the_results_of_stock_salt() {
    check("compare");
}

#[test]
fn every_helper_has_a_case_and_is_documented() {
    check("inventory");
}

#[test]
fn the_documented_differences_from_salt_hold() {
    check("differences");
}

/// Runs one command of `check.py` on the Python of stock Salt, which is installed if necessary.
fn check(command: &str) {
    let root = env!("CARGO_MANIFEST_DIR");
    let python = stdout_of(&mut Command::new(format!("{root}/../../jepsen/salt/setup")));
    let script = format!("{root}/tests/package/check.py");

    stdout_of(Command::new(python.trim()).args([script.as_str(), command]));
}

/// Runs `command`, which must succeed, and returns its standard output.
fn stdout_of(command: &mut Command) -> String {
    let output = command.output().expect("the program starts");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{stdout}{}", String::from_utf8_lossy(&output.stderr));
    stdout.into_owned()
}
