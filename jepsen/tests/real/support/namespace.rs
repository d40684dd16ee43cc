//! Runs a test again in a child process that has its own Linux namespaces.

use anyhow::{Context, ensure};
use std::process::{Command, Stdio};

/// The environment variable that is set for the child process in the namespace.
const INSIDE: &str = "SALTERN_TEST_NAMESPACE";

/// Returns whether this process was started by [`run_inside`].
pub fn is_inside() -> bool {
    std::env::var_os(INSIDE).is_some()
}

/// Runs the test `name` of this test binary in a child process under `unshare <flag>`, and prints
/// its output. `name` is the full path, with modules.
///
/// Skips the test if this user may not create those namespaces. Fails if the test fails, or if no
/// test has that name.
pub fn run_inside(flag: &str, name: &str) -> anyhow::Result<()> {
    saltern_skip::unless_namespaces(flag);

    let mut command = Command::new("unshare");
    command.arg(flag);
    if !rustix::process::geteuid().is_root() {
        // Jobs start in root's home directory, which an ordinary user cannot enter even as the root
        // of a user namespace.
        let script = r#"[ -x ~root ] || mount -t tmpfs -o mode=700 none ~root; exec "$@""#;
        command.args(["--mount", "sh", "-ec", script, "sh"]);
    }
    run_under(command, name)
}

/// Runs the test `name` like [`run_inside`], but as the last arguments of `command`.
pub fn run_under(mut command: Command, name: &str) -> anyhow::Result<()> {
    command.arg(std::env::current_exe()?).args([name, "--exact", "--nocapture"]).env(INSIDE, "1");

    // If the child skips the test, it gives the reason on its standard error.
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot start {command:?}"))?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    println!("{stdout}");
    ensure!(output.status.success(), "{command:?}: {}; see its output above", output.status);

    // The child also exits with 0 if no test has this name, so check that one ran.
    ensure!(stdout.contains("1 passed"), "this program has no test {name}");
    Ok(())
}
