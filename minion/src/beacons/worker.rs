//! A thread that owns one value, and runs tasks on it in the order of their arrival.
//!
//! A check can block for ever, for example on an unreachable NFS server. It therefore does not use
//! the runtime's pool of threads, for which the agent would wait when it stops.

use saltern_states::STACK_BYTES;
use std::sync::mpsc;
use tokio::sync::oneshot;

type Task<T> = Box<dyn FnOnce(&mut T) + Send>;

/// A handle to a thread that owns a `T`. The thread ends after the handle has been dropped and the
/// remaining tasks have run.
///
/// The queue needs no limit, because each beacon waits for its check before it sends another one.
pub(super) struct Worker<T>(mpsc::Sender<Task<T>>);

impl<T: 'static> Worker<T> {
    /// Starts a thread, which gets its value from `create`.
    ///
    /// Fails if the thread cannot be started.
    pub(super) fn start(create: impl FnOnce() -> T + Send + 'static) -> Result<Self, String> {
        let (sender, tasks) = mpsc::channel::<Task<T>>();
        let thread = std::thread::Builder::new().name("beacon".into()).stack_size(STACK_BYTES);
        let started = thread.spawn(move || {
            let mut value = create();
            for task in tasks {
                task(&mut value);
            }
        });

        started.map(|_| Self(sender)).map_err(|error| {
            format!("cannot start a thread: {error}; check the minion's limits on tasks and memory")
        })
    }

    /// Queues `task` without waiting for it.
    pub(super) fn send(&self, task: impl FnOnce(&mut T) + Send + 'static) {
        // If the thread has panicked, the next call of `run` reports it.
        let _ = self.0.send(Box::new(task));
    }

    /// Runs `task` on the thread, and returns its result.
    ///
    /// Fails if the thread has panicked.
    pub(super) async fn run<R: Send + 'static>(
        &self,
        task: impl FnOnce(&mut T) -> R + Send + 'static,
    ) -> Result<R, String> {
        let (reply, response) = oneshot::channel();
        self.send(move |value| drop(reply.send(task(value))));
        response.await.map_err(|_| {
            "the beacon stopped with an internal error; this is a bug, please report it".into()
        })
    }
}
