//! Helpers that all module tests share.

use crate::files::sandbox::sh;
use saltern_modules::Context;
use saltern_wire::io::Clock;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

/// A clock that is fixed at noon on 1 June 2026.
struct FrozenClock;

impl Clock for FrozenClock {
    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }

    fn wall_unix_micros(&self) -> u64 {
        1_780_315_200_000_000
    }
}

/// Returns the context of a minion named `web-1` that has no grains.
pub fn context() -> Context {
    let id = "web-1".parse().expect("an id");
    Context {
        id,
        job: None,
        grains: Arc::default(),
        clock: Arc::new(FrozenClock),
        output_bytes_max: 1 << 20,
        reference: Default::default(),
    }
}

/// The environment variable that is set in the child process when a test reruns itself.
pub const RERUN_VAR: &str = "SALTERN_TEST_INNER";

/// Runs the current test again in a child process and returns its output.
///
/// `prefix` is shell code that is placed before the test command, such as `unshare -Urm`. The child
/// receives `value` in the environment variable [`RERUN_VAR`].
pub fn rerun_current_test(prefix: &str, value: &str) -> Output {
    let program = std::env::current_exe().expect("a program");
    let thread = std::thread::current();
    let mut command = Command::new("sh");
    command
        .args(["-c", &format!(r#"{prefix} "$0" --nocapture --exact "$1""#)])
        .arg(program)
        .args(thread.name());
    command.env(RERUN_VAR, value).output().expect("sh")
}

/// Returns whether the current test runs in its own mount namespace, where it may mount file
/// systems.
///
/// In the original process, this function reruns the test in a new namespace, asserts that it
/// passed, and returns `false`. The caller must then return. If the machine does not allow
/// namespaces, the test is skipped.
pub fn may_mount() -> bool {
    if std::env::var_os(RERUN_VAR).is_some() {
        // Programs start in root's home directory, which an ordinary user cannot enter even here.
        sh("/".as_ref(), "[ -x ~root ] || mount -t tmpfs -o mode=700 none ~root");
        return true;
    }

    saltern_skip::unless_probe("its own mounts", "unshare -Urm mount -t tmpfs none /tmp");
    let output = rerun_current_test("unshare -Urm", "");

    // nextest's events end a test's output at the child's verdict, so the errors come first.
    let printed = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    println!("{printed}");
    assert!(printed.contains("ok. 1 passed"));
    false
}
