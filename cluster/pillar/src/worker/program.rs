//! The life of a worker: it limits itself, performs tasks, and ends with its master.
//!
//! Standard output is the socket to the master. Standard input is a pipe that only ever closes.

use super::protocol::{Answer, Answers, FromWorker, Question, ToWorker, from_master, send};
use super::templates::Templates;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::process::{self, ExitCode};
use std::sync::Arc;

/// The first argument of a worker. The second is its memory, in MiB.
pub(super) const ARGUMENT: &str = "render-templates";

/// Stands before the path of each SLS on standard error, so that the master can name the one that
/// ended its worker.
pub(super) const BEGINS: &str = "rendering ";

/// Macros and includes recurse. Only what is used is backed by memory.
const STACK_BYTES: usize = 64 << 20;

/// How a worker exits that failed at its work: `EX_SOFTWARE` of sysexits.h. Any other code means
/// that it could not start.
pub(super) const EXIT_FAULT: u8 = 70;

struct Master(UnixStream);

/// Runs this process as a worker if a master started it as one. Call it first in the `main` of
/// [`saltern_config::pillar::WorkerConfig::program`].
pub fn run_worker_if_asked() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    arguments.next().filter(|first| first == ARGUMENT)?;
    let memory_mib = arguments.next()?.to_str()?.parse().ok()?;
    Some(if run(memory_mib).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn run(memory_mib: u64) -> io::Result<()> {
    for (resource, limit) in
        [(Resource::Core, 0), (Resource::Data, (memory_mib << 20) + STACK_BYTES as u64)]
    {
        let limit = Some(limit.min(getrlimit(resource).maximum.unwrap_or(u64::MAX)));
        setrlimit(resource, Rlimit { current: limit, maximum: limit })?;
    }

    // Where the machine has less than the limit, the kernel ends a worker before the master. Some
    // containers forbid this.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    std::panic::set_hook(Box::new(|_| process::exit(EXIT_FAULT.into())));

    let master = Arc::new(Master(io::stdout().as_fd().try_clone_to_owned()?.into()));
    std::thread::Builder::new().name("templates".into()).stack_size(STACK_BYTES).spawn(
        move || {
            // It ends only when the socket has failed, and that was the way to say so.
            let _ = serve(&master);
            process::exit(EXIT_FAULT.into());
        },
    )?;

    io::copy(&mut io::stdin(), &mut io::sink()).map(drop)
}

fn serve(master: &Arc<Master>) -> io::Result<()> {
    let mut templates = Templates::new(master.clone());
    while let ToWorker::Task(task) = from_master(&master.0)? {
        send(&master.0, &FromWorker::Done(templates.perform(*task)))?;
        templates.clean_up();
    }
    Ok(())
}

impl Answers for Master {
    fn answer(&self, question: Question) -> Result<Answer, String> {
        match send(&self.0, &FromWorker::Question(question)).and_then(|()| from_master(&self.0)) {
            Ok(ToWorker::Answer(answer)) => answer,
            Ok(ToWorker::Task(_)) | Err(_) => process::exit(EXIT_FAULT.into()),
        }
    }

    fn begin(&self, path: &str) {
        // Without it an error lacks its place, and no more.
        let _ = io::stderr().write_all([BEGINS, path, "\n"].concat().as_bytes());
    }
}
