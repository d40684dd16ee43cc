//! The namespaces of one run: a mount, a network and a process namespace that go away with it,
//! however it ends.
//!
//! ```text
//!   saltern-jepsen real ─ unshare ─▶ sh ─▶ saltern-jepsen real (again, inside) ─▶ hosts, disks, masters, minions
//! ```
//!
//! **Invariants.** Nothing that a run mounts, links or starts is seen outside or stays behind: the
//! first process of the process namespace ends with the run, and the kernel ends everything else
//! with it. That first process is a shell and not the run itself, because process 1 has to reap
//! orphans.
//!
//! **It refuses** to begin where the machine does not allow it: [`Absent`] says what is missing,
//! and a run that could not be made is no run that passed.

use std::process::{Command, ExitStatus, Stdio};

/// Set inside.
const MARK: &str = "SALTERN_REAL_NAMESPACE";

/// What makes the namespaces.
const UNSHARE: [&str; 8] = [
    "--mount",
    "--net",
    "--pid",
    "--fork",
    "--kill-child",
    "--mount-proc",
    "--propagation",
    "private",
];

/// What this machine lacks for a run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Absent(pub String);

/// Runs this program again, with the same arguments, in namespaces of its own, and gives how it
/// ended. `None` if it is in them already.
pub fn enter() -> Result<Option<ExitStatus>, Absent> {
    if std::env::var_os(MARK).is_some() {
        return Ok(None);
    }

    let absent = |error: std::io::Error| Absent(format!("unshare cannot be run: {error}"));
    let mut trial = Command::new("unshare");

    // What a run does first, tried where it does no harm.
    let script = "ip link set lo up && ip link add name trial0 type bridge && nft list ruleset";
    trial.args(UNSHARE).args(["sh", "-c", script]).stdin(Stdio::null());

    let tried = with_tools(&mut trial).output().map_err(absent)?;
    if !tried.status.success() {
        let said = String::from_utf8_lossy(&tried.stderr);
        let said = said.lines().next().unwrap_or("no reason was given").trim().to_owned();
        return Err(Absent(format!(
            "namespaces, bridges or nftables cannot be made here ({said}); \
             it takes root and `ops/setup --lab`"
        )));
    }

    let program = std::env::current_exe().map_err(absent)?;
    let mut command = Command::new("unshare");
    command
        .args(UNSHARE)
        .args(["sh", "-c", "\"$0\" \"$@\"; exit $?"])
        .arg(program)
        .args(std::env::args_os().skip(1));
    with_tools(&mut command).env(MARK, "1").status().map(Some).map_err(absent)
}

/// Programs of the administrator may be where only root's PATH looks.
fn with_tools(command: &mut Command) -> &mut Command {
    command.env("PATH", format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default()))
}

/// The reasons why [`tool`] has no output.
#[derive(Debug, thiserror::Error)]
pub enum ToolError {
    /// The program could not be started, or its pipes failed.
    #[error("{program}: {cause}")]
    Io {
        /// The name of the program.
        program: String,
        /// The error of the system.
        cause: std::io::Error,
    },
    /// The program exited with a code other than 0.
    #[error("{command}: {stderr}")]
    Failed {
        /// The program with its arguments.
        command: String,
        /// The standard error of the program.
        stderr: String,
    },
}

/// Runs an administration program with `input` on its standard input, and returns its output.
///
/// Fails if the program cannot be started, or exits with a code other than 0.
pub fn tool(program: &str, arguments: &[&str], input: &str) -> Result<String, ToolError> {
    use std::io::Write;

    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let failed = |cause: std::io::Error| ToolError::Io { program: program.to_owned(), cause };
    let mut child = with_tools(&mut command).spawn().map_err(failed)?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input.as_bytes()).map_err(failed)?;
    }

    let output = child.wait_with_output().map_err(failed)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }

    Err(ToolError::Failed {
        command: format!("{program} {arguments:?}"),
        stderr: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
    })
}
