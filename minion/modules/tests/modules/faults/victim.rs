//! One state in a process of its own, which may be killed in the middle of its act.

use crate::common::{INNER, again, context};
use crate::files::sandbox::Directory;
use rustix::process::{Resource, Rlimit, Signal, getpid, kill_process, setrlimit};
use saltern_modules::{Context, HostMut, StateResult, find_state};
use saltern_wire::io::Clock;
use serde_json::{Value, json};
use std::os::unix::process::ExitStatusExt;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// What stands before the answer in the output of the process.
const ANSWER: &str = "the state ended: ";

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fault {
    NoBlocks,
    NoInodes,
    /// SIGXFSZ ends the run, or a program of it, that is the first to write to a file.
    KillAtWrite,
    /// SIGKILL ends the run before the program of its act with this number, from 1 on.
    KillBeforeProgram(u64),
}

/// How a state ended whose run was not killed.
#[derive(Debug)]
pub struct Ended {
    pub succeeded: bool,
    pub changed: bool,
    /// With the errors of a command.
    pub comment: String,
    /// How many its act has started.
    pub programs: u64,
}

/// Counts programs: the minion reads the wall clock for the mark of each one that it starts. Its
/// few other readings count too.
#[derive(Default)]
struct Counter {
    programs: AtomicU64,
    fatal: AtomicU64,
}

impl Clock for Counter {
    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }

    fn wall_unix_micros(&self) -> u64 {
        if self.programs.fetch_add(1, Ordering::SeqCst) + 1 == self.fatal.load(Ordering::SeqCst) {
            kill_process(getpid(), Signal::KILL).expect("killed");
        }
        context().clock.wall_unix_micros()
    }
}

/// A new run on a Debian below `root`.
pub fn host(root: &str, disk: &str, clock: Arc<dyn Clock>) -> HostMut {
    let context = Context { clock, ..crate::system::context_of("Debian") };
    HostMut::new(context, root, Rc::new(Directory(format!("{disk}/tree").into())))
}

/// `None` if the process was killed.
pub fn run(root: &str, disk: &str, row: &super::table::Row, fault: Option<Fault>) -> Option<Ended> {
    let fatal = if let Some(Fault::KillBeforeProgram(number)) = fault { number } else { 0 };
    let order = json!({
        "root": root, "disk": disk, "function": row.function, "arguments": row.arguments, "watch": row.is("watch"),
        "fatal": fatal, "may_write": fault != Some(Fault::KillAtWrite),
    });
    let output = again(
        &format!("ulimit -c 0; exec env --default-signal TMPDIR='{disk}/tmp'"),
        &order.to_string(),
    );

    if [Signal::KILL, Signal::XFSZ]
        .iter()
        .any(|signal| output.status.signal() == Some(signal.as_raw()))
    {
        return None;
    }

    let said = String::from_utf8_lossy(&output.stdout);
    let (_, answer) = said.split_once(ANSWER).unwrap_or_else(|| panic!("{order}: {output:?}"));
    let (succeeded, changed, comment, programs) = serde_json::from_str(answer).expect("an answer");
    Some(Ended { succeeded, changed, comment, programs })
}

/// In a process that [`run`] has started, runs the state and exits. A test calls this first.
pub fn run_if_victim() {
    let Ok(order) = std::env::var(INNER).unwrap_or_default().parse::<Value>() else { return };
    let text = |key: &str| order[key].as_str().expect(key);
    let counter = Arc::new(Counter::default());
    let host = host(text("root"), text("disk"), counter.clone());
    let state = find_state(text("function")).expect("a state");
    let look = state.watch.filter(|_| order["watch"] == true).unwrap_or(state.look);
    let found = look(
        &host,
        &state.bind(order["arguments"].as_object().expect("a mapping")).expect("bound"),
    );

    counter.programs.store(0, Ordering::SeqCst);
    counter.fatal.store(order["fatal"].as_u64().expect("a number"), Ordering::SeqCst);
    if order["may_write"] == false {
        setrlimit(Resource::Fsize, Rlimit { current: Some(0), maximum: Some(0) }).expect("limited");
    }

    let report = found.and_then(|found| found.act(&host));
    let report =
        report.unwrap_or_else(|failure| StateResult::unchanged(failure.to_string()).failed());
    let succeeded = report.result == Some(true);
    let changed = report.changes != json!({});
    let comment = report.comment + report.changes["stderr"].as_str().unwrap_or_default();
    println!(
        "{ANSWER}{}",
        json!([succeeded, changed, comment, counter.programs.load(Ordering::SeqCst)])
    );
    std::process::exit(0);
}
