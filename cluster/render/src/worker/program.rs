//! The main program of a worker process. It limits its own resources, runs tasks, and exits when
//! its master does.
//!
//! Its standard output is the socket to the master. Its standard input is a pipe that carries no
//! data and closes when the master exits.

use super::protocol::{
    FromWorker, MasterAccess, MasterResponse, ToWorker, WorkerRequest, receive_from_master, send,
};
use super::templates::Templates;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::process::{self, ExitCode};
use std::sync::Arc;

/// The first command-line argument, which makes the program run as a worker. The second argument is
/// its memory limit in MiB.
pub(super) const WORKER_ARGUMENT: &str = "render-templates";

/// The prefix of the line that a worker writes to standard error before it renders an SLS file. If
/// the worker dies, the master uses the last such line to name the file.
pub(super) const RENDERING_PREFIX: &str = "rendering ";

/// The stack size of the thread that renders templates, in bytes. It is large because macros and
/// includes recurse. Only the part in use takes memory.
const STACK_BYTES: usize = 64 << 20;

/// The exit code of a worker that failed during a task: `EX_SOFTWARE` of sysexits.h. Any other code
/// means that it could not start.
pub(super) const EXIT_FAULT: u8 = 70;

/// A worker's connection to its master.
struct MasterConnection(UnixStream);

/// Runs this process as a template worker if a master started it as one, and returns its exit code.
/// Returns `None` for any other invocation.
///
/// Call this first in the `main` of [`saltern_config::pillar::WorkerConfig::program`].
pub fn run_worker_if_asked() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    arguments.next().filter(|first| first == WORKER_ARGUMENT)?;
    let memory_mib = arguments.next()?.to_str()?.parse().ok()?;
    Some(if run(memory_mib).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Limits this process to `memory_mib` and no core dumps, and runs the master's tasks until the
/// master exits.
fn run(memory_mib: u64) -> io::Result<()> {
    for (resource, limit) in
        [(Resource::Core, 0), (Resource::Data, (memory_mib << 20) + STACK_BYTES as u64)]
    {
        let limit = Some(limit.min(getrlimit(resource).maximum.unwrap_or(u64::MAX)));
        setrlimit(resource, Rlimit { current: limit, maximum: limit })?;
    }

    // If the machine runs out of memory below the limit, the kernel should kill a worker rather
    // than the master. Some containers forbid this setting.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    std::panic::set_hook(Box::new(|_| process::exit(EXIT_FAULT.into())));

    let master = Arc::new(MasterConnection(io::stdout().as_fd().try_clone_to_owned()?.into()));
    std::thread::Builder::new().name("templates".into()).stack_size(STACK_BYTES).spawn(
        move || {
            // `serve` returns only if the socket has failed, so there is no way to report the
            // error.
            let _ = serve(&master);
            process::exit(EXIT_FAULT.into());
        },
    )?;

    // Block until the master exits and thereby closes standard input.
    io::copy(&mut io::stdin(), &mut io::sink()).map(drop)
}

/// Receives tasks from the master and sends back their results, until the connection fails.
fn serve(master: &Arc<MasterConnection>) -> io::Result<()> {
    let mut templates = Templates::new(master.clone());
    while let ToWorker::Task(task) = receive_from_master(&master.0)? {
        send(&master.0, &FromWorker::Done(templates.perform(*task)))?;
        templates.clean_up();
    }
    Ok(())
}

impl MasterAccess for MasterConnection {
    fn handle(&self, request: WorkerRequest) -> Result<MasterResponse, String> {
        match send(&self.0, &FromWorker::Question(request))
            .and_then(|()| receive_from_master(&self.0))
        {
            Ok(ToWorker::Answer(response)) => response,
            Ok(ToWorker::Task(_)) | Err(_) => process::exit(EXIT_FAULT.into()),
        }
    }

    fn begin_sls(&self, path: &str) {
        // If this write fails, a later error only lacks its file name.
        let _ = io::stderr().write_all([RENDERING_PREFIX, path, "\n"].concat().as_bytes());
    }
}
