//! What the tests share.

use crate::files::sandbox::allows;
use saltern_modules::Context;
use saltern_wire::io::Clock;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

/// A clock that stands at noon of 1 June 2026.
struct Stopped;

impl Clock for Stopped {
    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }

    fn wall_unix_micros(&self) -> u64 {
        1_780_315_200_000_000
    }
}

/// The minion `web-1`, without grains.
pub fn context() -> Context {
    let id = "web-1".parse().expect("an id");
    Context {
        id,
        job: None,
        grains: Arc::default(),
        clock: Arc::new(Stopped),
        output_bytes_max: 1 << 20,
    }
}

/// Set for a test that runs itself again in another process.
pub const INNER: &str = "SALTERN_TEST_INNER";

/// Runs the current test again behind `prefix`, a line of shell, with `value` in [`INNER`].
pub fn again(prefix: &str, value: &str) -> Output {
    let program = std::env::current_exe().expect("a program");
    let thread = std::thread::current();
    let mut command = Command::new("sh");
    command
        .args(["-c", &format!(r#"{prefix} "$0" --nocapture --exact "$1""#)])
        .arg(program)
        .args(thread.name());
    command.env(INNER, value).output().expect("sh")
}

/// Whether the current test has mounts of its own. If not, it is run again with them, and has
/// passed there.
pub fn may_mount() -> bool {
    let is_inner = std::env::var_os(INNER).is_some();
    if !is_inner && allows("unshare -Urm mount -t tmpfs none /tmp") {
        let output = again("unshare -Urm", "");
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        println!("{said}");
        assert!(said.contains("ok. 1 passed"));
    }
    is_inner
}
