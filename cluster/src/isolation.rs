//! The runtimes that a master runs on. A burst of handshakes, or of jobs to thousands of minions,
//! takes its own threads' time.
//!
//! ```text
//!   saltern-group    the Raft core, entries and heartbeats to and from other masters     highest priority
//!   saltern-apply    applies entries, unless they are few and small
//!   saltern-common   HTTP, the inbox of returns, everything else
//!   saltern-session  handshakes, sessions, publishing                                    lowest priority
//! ```
//!
//! Where cores are short the operating system goes by these priorities: a late session is a late
//! answer, a late heartbeat is an election. The fan-out's socket has a thread of its own beside
//! them (`saltern_pubsub::zmq`).
//!
//! **Invariants.** What runs on the group's threads takes moments; long work goes to the next two.
//! The threads are named, so that an operator who looks at a busy master sees which part of it is
//! busy.

use std::io;
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};

/// How nice the threads of sessions are. Each step is a quarter: five are a third of the
/// processor's time.
const SESSION_NICE: i32 = 5;

/// How long the threads of a runtime may take to end.
pub const END_WITHIN: Duration = Duration::from_secs(1);

/// Threads of the group. Its tasks hand each message on three or four times, and a second thread
/// would be woken for every one of these.
const GROUP_THREADS: usize = 1;

/// Starts the process's own runtime.
pub fn common() -> io::Result<Runtime> {
    start("saltern-common", keep_priority()?, &mut Builder::new_multi_thread())
}

/// The runtimes beside the process's own. Dropping them ends what runs there without waiting.
pub struct Isolation {
    runtimes: Vec<Runtime>,
    /// Where the group runs.
    pub group: Handle,
    /// Has one blocking thread, and runs no tasks.
    pub apply: Handle,
    /// Where sessions and publishing run.
    pub sessions: Handle,
}

impl Isolation {
    /// Starts their threads: as many for sessions as there are cores.
    pub fn start() -> io::Result<Self> {
        let runtimes = [
            start("saltern-session", give_way, &mut Builder::new_multi_thread())?,
            start(
                "saltern-group",
                saltern_store::raise_priority,
                Builder::new_multi_thread().worker_threads(GROUP_THREADS),
            )?,
            start(
                "saltern-apply",
                keep_priority()?,
                Builder::new_current_thread().max_blocking_threads(1),
            )?,
        ];

        let [sessions, group, apply] = runtimes.each_ref().map(|runtime| runtime.handle().clone());
        Ok(Self { runtimes: runtimes.into(), group, apply, sessions })
    }
}

/// What gives a thread the caller's priority. A thread begins with that of its parent, and any
/// thread may start one for long work.
fn keep_priority() -> io::Result<impl Fn()> {
    let nice = rustix::process::getpriority_process(None)?;
    Ok(move || {
        // Lowering a thread's priority needs no privilege. Raising it does; without it the thread
        // keeps what it inherited.
        let _ = rustix::process::setpriority_process(None, nice);
    })
}

/// Has this thread run after the others.
fn give_way() {
    // On Linux a priority is a thread's.
    if let Err(error) = rustix::process::setpriority_process(None, SESSION_NICE) {
        tracing::debug!(%error, "the threads of sessions run with the priority of all others");
    }
}

/// Starts one. `name` fits into the 15 bytes that the kernel keeps, `first` is what each thread
/// does first.
fn start(
    name: &str,
    first: impl Fn() + Send + Sync + 'static,
    builder: &mut Builder,
) -> io::Result<Runtime> {
    builder.thread_name(name).on_thread_start(first).enable_all().build()
}

impl Drop for Isolation {
    fn drop(&mut self) {
        for runtime in self.runtimes.drain(..) {
            // The end of a runtime waits, which must not be done where other tasks run. Who ends
            // the process waits for long work: were these threads alive then, they would use an
            // engine whose globals are gone.
            match Handle::try_current() {
                Ok(common) => drop(common.spawn_blocking(|| runtime.shutdown_timeout(END_WITHIN))),
                Err(_) => runtime.shutdown_background(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_work_has_its_priority_whichever_thread_asks_for_it() {
        let nice = || rustix::process::getpriority_process(None).expect("one's own");
        let own = nice();
        let common = common().expect("threads");
        let isolation = Isolation::start().expect("threads");

        let group = isolation.group.clone();
        let sessions = isolation.sessions.clone();
        let long = common.handle().clone();
        let found = common.block_on(async {
            let [group, sessions] = [group, sessions].map(|runtime| {
                let long = long.clone();
                // A thread for long work is started by the thread that asks for it first.
                runtime.spawn(
                    async move { (nice(), long.spawn_blocking(nice).await.expect("it runs")) },
                )
            });
            (group.await.expect("it runs"), sessions.await.expect("it runs"))
        });

        let ((first, long_of_group), (last, long_of_sessions)) = found;
        assert!(first <= own && last == own + SESSION_NICE, "{first} {own} {last}");
        assert_eq!(long_of_group, own);

        let apply = isolation.apply.clone();
        let applying = isolation
            .group
            .spawn(async move { apply.spawn_blocking(nice).await.expect("it runs") });
        assert_eq!(common.block_on(applying).expect("it runs"), own);

        // Without the privilege to raise its priority, it keeps the one that it inherited.
        assert!(long_of_sessions == own || first == own, "{long_of_sessions} {own}");
    }
}
