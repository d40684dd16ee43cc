//! Runs one state in a child process (the victim), so that the test can kill it while it applies
//! its change.

use crate::common::{RERUN_VAR, context, rerun_current_test};
use crate::files::sandbox::DirectoryTree;
use rustix::process::{Resource, Rlimit, Signal, getpid, kill_process, setrlimit};
use saltern_modules::{Context, HostMut, StateResult, find_state};
use saltern_wire::io::Clock;
use serde_json::{Value, json};
use std::os::unix::process::ExitStatusExt;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The marker that precedes the JSON result in the child process's output.
const RESULT_MARKER: &str = "the state ended: ";

/// A fault that is injected while a state applies its change.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fault {
    /// The disk has no free blocks.
    NoBlocks,
    /// The disk has no free inodes.
    NoInodes,
    /// `SIGXFSZ` kills the first process that writes to a file, whether that is the run itself or
    /// one of its child programs.
    KillAtWrite,
    /// `SIGKILL` kills the run just before it starts the child program with this number. Programs
    /// are counted from 1, beginning when the state starts to apply its change.
    KillBeforeProgram(u64),
}

/// The outcome of a state whose process was not killed.
#[derive(Debug)]
pub struct VictimOutcome {
    pub succeeded: bool,
    pub changed: bool,
    /// The state's comment, followed by the standard error output of its command, if any.
    pub comment: String,
    /// The number of child programs that the state started while it applied its change.
    pub programs: u64,
}

/// A clock that counts child programs and kills this process before a chosen one.
///
/// This works because the minion reads the wall clock once for each program that it starts. The few
/// other readings of the clock are counted as programs too.
#[derive(Default)]
struct ProgramCountingClock {
    programs: AtomicU64,
    /// The number of the program before which the process is killed, or 0 for none.
    kill_before: AtomicU64,
}

impl Clock for ProgramCountingClock {
    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }

    fn wall_unix_micros(&self) -> u64 {
        if self.programs.fetch_add(1, Ordering::SeqCst) + 1
            == self.kill_before.load(Ordering::SeqCst)
        {
            kill_process(getpid(), Signal::KILL).expect("killed");
        }
        context().clock.wall_unix_micros()
    }
}

/// Creates the host handle for a new run under `root`. The state tree is the directory `tree` on
/// `disk`. The system is Debian, unless the file `os_family` on `disk` names another.
pub fn host(root: &str, disk: &str, clock: Arc<dyn Clock>) -> HostMut {
    let family = std::fs::read_to_string(format!("{disk}/os_family")).unwrap_or("Debian".into());
    let context = Context { clock, ..crate::system::context_of(family.trim()) };
    HostMut::new(context, root, Rc::new(DirectoryTree(format!("{disk}/tree").into())))
}

/// Runs the state of the test case `row` in a child process and returns its outcome, or `None` if
/// the process was killed. `root` is the directory that the state treats as `/`, and `disk` is the
/// mount point of the test's small file system.
///
/// This function injects only the faults that kill. For a full disk, the caller fills the disk
/// first.
pub fn run(
    root: &str,
    disk: &str,
    row: &super::table::Row,
    fault: Option<Fault>,
) -> Option<VictimOutcome> {
    let kill_before = if let Some(Fault::KillBeforeProgram(number)) = fault { number } else { 0 };

    // Rerun this test in a child process, where `run_if_victim` carries out the request. `fatal` is
    // the number of the program before which the child kills itself, or 0 for none.
    let request = json!({
        "root": root,
        "disk": disk,
        "function": row.function,
        "arguments": row.arguments,
        "watch": row.has_tag("watch"),
        "fatal": kill_before,
        "may_write": fault != Some(Fault::KillAtWrite),
    });

    // The shell prefix disables core dumps, restores the default signal handling, and puts
    // temporary files on the test's disk.
    let output = rerun_current_test(
        &format!("ulimit -c 0; exec env --default-signal TMPDIR='{disk}/tmp'"),
        &request.to_string(),
    );

    // The child dies of `SIGKILL` before a program, or of `SIGXFSZ` at its first write.
    if [Signal::KILL, Signal::XFSZ]
        .iter()
        .any(|signal| output.status.signal() == Some(signal.as_raw()))
    {
        return None;
    }

    let stdout = String::from_utf8_lossy(&output.stdout);
    let (_, result) =
        stdout.split_once(RESULT_MARKER).unwrap_or_else(|| panic!("{request}: {output:?}"));
    let (succeeded, changed, comment, programs) =
        serde_json::from_str(result).expect("the child prints its outcome as JSON");
    Some(VictimOutcome { succeeded, changed, comment, programs })
}

/// Acts as the child process of a fault test, if [`run`] started this process: runs the state that
/// the environment describes, prints the outcome and exits. Otherwise does nothing. Every fault
/// test must call this function first.
pub fn run_if_victim() {
    let Ok(request) = std::env::var(RERUN_VAR).unwrap_or_default().parse::<Value>() else { return };
    let text = |key: &str| request[key].as_str().expect(key);

    // This clock counts the programs that the state starts, and can kill the process before one of
    // them.
    let counter = Arc::new(ProgramCountingClock::default());
    let host = host(text("root"), text("disk"), counter.clone());

    // Check the state without any fault.
    let state = find_state(text("function")).expect("a state");
    let check = state.watch.filter(|_| request["watch"] == true).unwrap_or(state.check);
    let outcome = check(
        &host,
        &state.bind(request["arguments"].as_object().expect("a mapping")).expect("valid arguments"),
    );

    // Arm the fault. With a file size limit of 0, the first write raises `SIGXFSZ`.
    counter.programs.store(0, Ordering::SeqCst);
    counter.kill_before.store(request["fatal"].as_u64().expect("a number"), Ordering::SeqCst);
    if request["may_write"] == false {
        setrlimit(Resource::Fsize, Rlimit { current: Some(0), maximum: Some(0) }).expect("limited");
    }

    // Apply the change and print the outcome for the parent process.
    let report = outcome.and_then(|outcome| outcome.apply(&host));
    let report =
        report.unwrap_or_else(|failure| StateResult::unchanged(failure.to_string()).failed());
    let succeeded = report.result == Some(true);
    let changed = report.changes != json!({});
    let comment = report.comment + report.changes["stderr"].as_str().unwrap_or_default();
    println!(
        "{RESULT_MARKER}{}",
        json!([succeeded, changed, comment, counter.programs.load(Ordering::SeqCst)])
    );
    std::process::exit(0);
}
