//! Ends a test that cannot run on this machine, such as one that needs root.
//!
//! Rust's test harness cannot skip a test that has started, and a test that returns early counts as
//! passed. [`skip`] therefore fails the test with a marked line, and `ops/test` reports a failure
//! with that line as skipped. Other test runners report it as failed, but never as passed.
//!
//! A test that must not run as root calls [`rerun_if_root`], so that root does not have to skip it.

use std::fmt::Display;
use std::process::{Command, Stdio};

/// The beginning of the line that gives the reason. `jepsen/runner/nextest.py` looks for it.
const MARK: &str = "saltern-skip: ";

/// Ends the current test as skipped. `reason` completes the sentence "The test was skipped
/// because …", on one line.
///
/// Call this only for something that the machine lacks, and never for a fault of Saltern.
#[track_caller]
pub fn skip(reason: impl Display) -> ! {
    eprintln!("\n{MARK}{reason}");
    panic!("this test cannot run here, because {reason}");
}

/// Skips the current test unless it runs as root.
#[track_caller]
pub fn unless_root() {
    if !rustix::process::geteuid().is_root() {
        skip("it needs root");
    }
}

/// Reruns the current test as the user `daemon` if it runs as root, and asserts that it passed.
/// Skips the test if root cannot change its user.
///
/// Returns `true` if the test was rerun. The caller must then return.
///
/// The user keeps root's access to files, because the test and the programs that it starts may be
/// in a private directory such as `/root`. Do not use this function to test file permissions.
#[must_use]
#[track_caller]
pub fn rerun_if_root() -> bool {
    if !rustix::process::geteuid().is_root() {
        return false;
    }

    let options = "--reuid daemon --regid daemon --clear-groups \
                   --inh-caps +dac_override --ambient-caps +dac_override";
    unless_probe("a user other than root", &format!("setpriv {options} true"));

    // The test harness names each thread after its test.
    let thread = std::thread::current();
    let output = Command::new("setpriv")
        .args(options.split_whitespace())
        .arg(std::env::current_exe().expect("the test's program has a path"))
        .args(["--nocapture", "--exact", thread.name().expect("the test's thread has a name")])
        .output()
        .expect("setpriv starts");

    // nextest's events end a test's output at the child's verdict, so the errors come first.
    let printed = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    assert!(output.status.success() && printed.contains("ok. 1 passed"), "as daemon:\n{printed}");
    true
}

/// Skips the current test unless the shell script `probe` succeeds. `need` names what the probe
/// tries, such as "device files".
///
/// A probe must not run any of Saltern's code, or a fault in that code would be reported as a skip.
#[track_caller]
pub fn unless_probe(need: &str, probe: &str) {
    let script = format!("PATH=$PATH:/usr/sbin:/sbin; {probe}");
    let output = Command::new("sh").args(["-ec", &script]).stdin(Stdio::null()).output();
    let output = output.expect("the shell starts");
    if output.status.success() {
        return;
    }

    let errors = String::from_utf8_lossy(&output.stderr);
    match errors.lines().next() {
        Some(error) => skip(format!("it needs {need} ({error})")),
        None => skip(format!("it needs {need}")),
    }
}

/// Skips the current test unless this user may create the namespaces that `options` ask of the
/// program `unshare`.
#[track_caller]
pub fn unless_namespaces(options: &str) {
    unless_probe("its own namespaces", &format!("unshare {options} true"));
}

/// Skips the current test unless it can start a container with several users, such as
/// `jepsen/salt/machine` or a host for `salt-ssh`.
#[track_caller]
pub fn unless_containers() {
    unless_root();
    unless_namespaces("--mount --net --uts --ipc --pid --fork --mount-proc");
}

/// Skips the current test unless it can start `jepsen/salt/hypervisor`.
#[track_caller]
pub fn unless_hypervisor() {
    unless_containers();
    unless_probe(
        "a writable cgroup2 file system",
        r#"test -w "$(findmnt --first-only --noheadings --output TARGET --types cgroup2)""#,
    );
}
