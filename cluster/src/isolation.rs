//! The Tokio runtimes of a master. They isolate kinds of work from each other, so that a burst of
//! handshakes or a job for thousands of minions delays only the threads that handle it.
//!
//! ```text
//!   saltern-group    Raft core, entries and heartbeats between masters    highest priority
//!   saltern-apply    applies log entries, unless they are few and small
//!   saltern-common   HTTP, publishing, the inbox of returns, everything else
//!   saltern-gateway  sockets and pings of stock minions, with `salt_gateway`
//!   saltern-session  handshakes, minion sessions                          lowest priority
//! ```
//!
//! The priorities matter when CPU cores are scarce. A late session only delays a response, but a
//! late heartbeat causes an election. The socket that publishes jobs has one more thread of its own
//! (`saltern_pubsub::zmq`), and so has the [allocator](crate::allocator).
//!
//! Work on the Raft group's thread must be brief. Longer work goes to `saltern-apply` or
//! `saltern-common`. The threads are named so that an operator can see which part of a master is
//! busy.

use std::io;
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};

/// The nice value of the threads that serve minion sessions. Each step changes a thread's CPU
/// weight by about a quarter, so 5 gives a third of the normal share.
const SESSION_NICE: i32 = 5;

/// The time that the threads of a runtime get to finish at shutdown.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of threads for the Raft group. Its tasks pass each message on three or four times,
/// and a second thread would be woken for every such step.
const GROUP_THREADS: usize = 1;

/// Starts the main runtime, `saltern-common`, at the priority of the calling thread.
///
/// Fails if that priority cannot be read or the runtime cannot be created.
pub fn common() -> io::Result<Runtime> {
    build_runtime("saltern-common", keep_priority()?, &mut Builder::new_multi_thread())
}

/// The runtimes that a master has besides its main one. Dropping this value shuts them down without
/// blocking the caller.
pub struct Isolation {
    runtimes: Vec<Runtime>,
    /// The runtime of the Raft group.
    pub group: Handle,
    /// The runtime that applies log entries. It has one blocking thread and runs no async tasks.
    pub apply: Handle,
    /// The runtime for minion sessions.
    pub sessions: Handle,
    /// The runtime for the sockets of stock minions, if the master serves them.
    pub gateway: Option<Handle>,
}

impl Isolation {
    /// Starts the three runtimes. The one for sessions gets one thread per CPU core.
    ///
    /// Fails if the caller's priority cannot be read or a runtime cannot be created.
    pub fn start() -> io::Result<Self> {
        let runtimes = [
            build_runtime("saltern-session", lower_priority, &mut Builder::new_multi_thread())?,
            build_runtime(
                "saltern-group",
                saltern_store::raise_priority,
                Builder::new_multi_thread().worker_threads(GROUP_THREADS),
            )?,
            build_runtime(
                "saltern-apply",
                keep_priority()?,
                Builder::new_current_thread().max_blocking_threads(1),
            )?,
        ];

        let [sessions, group, apply] = runtimes.each_ref().map(|runtime| runtime.handle().clone());
        Ok(Self { runtimes: runtimes.into(), group, apply, sessions, gateway: None })
    }

    /// Adds the runtime for the sockets of stock minions, if `has_gateway` is set.
    ///
    /// Fails like [`Self::start`].
    pub fn with_gateway(mut self, has_gateway: bool) -> io::Result<Self> {
        if has_gateway {
            let mut builder = Builder::new_multi_thread();
            let runtime =
                build_runtime("saltern-gateway", keep_priority()?, builder.worker_threads(1))?;
            self.gateway = Some(runtime.handle().clone());
            self.runtimes.push(runtime);
        }
        Ok(self)
    }
}

/// Returns a hook that sets a new thread's priority to that of the current thread.
///
/// A thread inherits the priority of its parent. Without this hook, a blocking thread would get the
/// priority of whichever thread happened to spawn it.
fn keep_priority() -> io::Result<impl Fn()> {
    let nice = rustix::process::getpriority_process(None)?;
    Ok(move || {
        // Lowering a thread's priority needs no privilege. Raising it does; without it the thread
        // keeps what it inherited.
        let _ = rustix::process::setpriority_process(None, nice);
    })
}

/// Lowers the priority of the current thread to `SESSION_NICE`.
fn lower_priority() {
    // On Linux, this sets the priority of the thread and not of the whole process.
    if let Err(error) = rustix::process::setpriority_process(None, SESSION_NICE) {
        tracing::debug!(%error, "cannot lower the priority of the threads that serve minions; \
                                 they run at normal priority");
    }
}

/// Builds a runtime whose threads are called `name` and run `on_start` first. `name` must fit into
/// the 15 bytes that the kernel stores.
fn build_runtime(
    name: &str,
    on_start: impl Fn() + Send + Sync + 'static,
    builder: &mut Builder,
) -> io::Result<Runtime> {
    builder.thread_name(name).on_thread_start(on_start).enable_all().build()
}

impl Drop for Isolation {
    fn drop(&mut self) {
        for runtime in self.runtimes.drain(..) {
            // Shutting down a runtime blocks, so it must not happen on an async worker thread. The
            // process waits for blocking tasks before it exits, so the databases can close.
            match Handle::try_current() {
                Ok(common) => {
                    drop(common.spawn_blocking(|| runtime.shutdown_timeout(SHUTDOWN_TIMEOUT)))
                }
                Err(_) => runtime.shutdown_background(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the nice values of the master's Tokio runtimes. A new thread inherits the value of
    /// its creator, so each runtime must set its own.
    ///
    /// `group` runs Raft, at a higher priority if that is permitted. `sessions` serves minions at a
    /// lower priority. `apply` (which applies log entries) and `common` have normal priority.
    #[test]
    fn thread_priorities_do_not_depend_on_the_spawning_thread() {
        let nice = || rustix::process::getpriority_process(None).expect("this thread's priority");
        let own_nice = nice();
        let common = common().expect("threads");
        let isolation = Isolation::start().expect("threads");

        // On the group's and the sessions' runtime, read the nice value of a task and that of a
        // blocking task which it spawns on the common runtime.
        let group = isolation.group.clone();
        let sessions = isolation.sessions.clone();
        let common_handle = common.handle().clone();
        let nice_values = common.block_on(async {
            let [group, sessions] = [group, sessions].map(|runtime| {
                let common_handle = common_handle.clone();
                // A blocking thread is created by the first thread that needs it.
                runtime.spawn(async move {
                    (nice(), common_handle.spawn_blocking(nice).await.expect("it runs"))
                })
            });
            (group.await.expect("it runs"), sessions.await.expect("it runs"))
        });

        let ((group_nice, blocking_from_group), (session_nice, blocking_from_sessions)) =
            nice_values;
        assert!(
            group_nice <= own_nice && session_nice == own_nice + SESSION_NICE,
            "{group_nice} {own_nice} {session_nice}"
        );
        assert_eq!(blocking_from_group, own_nice);

        // The apply thread has normal priority even if the group's thread starts it.
        let apply = isolation.apply.clone();
        let applying = isolation
            .group
            .spawn(async move { apply.spawn_blocking(nice).await.expect("it runs") });
        assert_eq!(common.block_on(applying).expect("it runs"), own_nice);

        // Without the privilege to raise priorities, a blocking thread keeps the low priority that
        // it inherited from a session thread.
        assert!(
            blocking_from_sessions == own_nice || group_nice == own_nice,
            "{blocking_from_sessions} {own_nice}"
        );
    }
}
