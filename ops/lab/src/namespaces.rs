//! Runs a program in its own mount, network and PID namespaces, which disappear when the run ends
//! in any way.
//!
//! ```text
//!   saltern-jepsen real ─ unshare ─▶ sh ─▶ saltern-jepsen real (again, inside)
//!                                            └─▶ hosts, disks, masters, minions
//! ```
//!
//! Nothing that a run mounts, links or starts is visible outside or left behind. The first process
//! of the PID namespace exits with the run, and the kernel then kills all others. That first
//! process is a shell rather than the run itself, because process 1 has to reap orphans.
//!
//! If the machine does not allow namespaces, the run fails with an error that names what is
//! missing. A run that could not start never counts as passed.

use std::process::{Command, ExitStatus, Stdio};

/// The environment variable that marks a process as already running inside the namespaces.
const INSIDE_VARIABLE: &str = "SALTERN_REAL_NAMESPACE";

/// The arguments with which `unshare` creates the namespaces.
const UNSHARE_ARGS: [&str; 8] = [
    "--mount",
    "--net",
    "--pid",
    "--fork",
    "--kill-child",
    "--mount-proc",
    "--propagation",
    "private",
];

/// The error for a machine that lacks a tool or privilege that a run needs. Holds the message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct MissingPrerequisite(pub String);

/// Runs this program again with the same arguments in new Linux namespaces, and returns its exit
/// status. Returns `None` if this process already runs inside them, and the caller should then do
/// the real work.
///
/// Fails if namespaces, bridges or nftables are not available, usually for lack of root.
pub fn enter() -> Result<Option<ExitStatus>, MissingPrerequisite> {
    if std::env::var_os(INSIDE_VARIABLE).is_some() {
        return Ok(None);
    }

    let program = std::env::current_exe().map_err(spawn_error)?;
    let mut command = launcher()?;
    command.arg(program).args(std::env::args_os().skip(1));
    command.status().map(Some).map_err(spawn_error)
}

/// Returns a command that runs a program in new Linux namespaces. The caller appends the program
/// and its arguments.
///
/// Fails if namespaces, bridges or nftables are not available, usually for lack of root.
pub fn launcher() -> Result<Command, MissingPrerequisite> {
    let mut probe = Command::new("unshare");

    // Try the first steps of a run in throwaway namespaces, to fail early with a clear message.
    let script = "ip link set lo up && ip link add name trial0 type bridge && nft list ruleset";
    probe.args(UNSHARE_ARGS).args(["sh", "-c", script]).stdin(Stdio::null());

    let probe_output = with_sbin_in_path(&mut probe).output().map_err(spawn_error)?;
    if !probe_output.status.success() {
        let reason = String::from_utf8_lossy(&probe_output.stderr);
        let reason = reason.lines().next().unwrap_or("no reason was reported").trim().to_owned();
        return Err(MissingPrerequisite(format!(
            "cannot create network namespaces, bridges or nftables rules ({reason}); run \
             `ops/setup --lab`, then try again as root"
        )));
    }

    // The shell stays as process 1 to reap orphans. The `exit` stops it from using `exec`.
    let mut command = Command::new("unshare");
    command.args(UNSHARE_ARGS).args(["sh", "-c", "\"$0\" \"$@\"; exit $?"]);
    with_sbin_in_path(&mut command).env(INSIDE_VARIABLE, "1");
    Ok(command)
}

fn spawn_error(error: std::io::Error) -> MissingPrerequisite {
    MissingPrerequisite(format!("cannot run `unshare`: {error}; install util-linux"))
}

/// Appends `/usr/sbin` and `/sbin` to the `PATH` of `command`, because administration tools may
/// only be on root's `PATH`.
fn with_sbin_in_path(command: &mut Command) -> &mut Command {
    command.env("PATH", format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default()))
}

/// The ways in which running an administration program, such as `ip` or `nft`, can fail.
#[derive(Debug, thiserror::Error)]
pub enum ToolError {
    /// The program could not be started, or its pipes failed.
    #[error("cannot run {program}: {cause}")]
    Io {
        /// The name of the program.
        program: String,
        /// The error of the system.
        cause: std::io::Error,
    },
    /// The program exited with a code other than 0.
    #[error("the command {command} failed: {stderr}")]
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
    let mut child = with_sbin_in_path(&mut command).spawn().map_err(failed)?;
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
