//! Keeps a panic in the work for one peer from ending the whole process.
//!
//! A master aborts on a panic, because it would be half working without one of its tasks. But a
//! peer that can make its session or its request panic could then stop every master at will. So
//! such work is *isolated*: [`isolate`] catches its panic, logs it and counts it. Everything that
//! the work has registered or reserved must be released by guards.
//!
//! Isolation ends where shared state begins. A task that isolated work spawns is not isolated,
//! unless it is wrapped with [`inherit`]. A panic under a lock for writing still aborts the master
//! ([`crate::lock`]).
//!
//! Only a process that has called [`enable_isolation`] isolates anything. Tests, fuzzers and the
//! simulation therefore see every panic.
//!
//! Two libraries that parse network data have their panics caught in every process. Packets have
//! made the QUIC library panic before (RUSTSEC-2023-0063, RUSTSEC-2026-0037), and the LDAP library
//! panics on malformed responses. The caller discards the state that such a panic has touched.

use std::any::Any;
use std::cell::Cell;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use tokio::runtime::Handle;
use tokio::task::JoinError;

/// Whether this process isolates the work for peers.
static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// The number of isolated panics in this process, in the order of [`Scope::ALL`].
static COUNTS: [AtomicU64; Scope::ALL.len()] = [const { AtomicU64::new(0) }; Scope::ALL.len()];

thread_local! {
    /// Whether this thread is inside a library whose panics are caught.
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };

    /// The scope of the isolated work that this thread is doing.
    static SCOPE: Cell<Option<Scope>> = const { Cell::new(None) };
}

/// A kind of work that a panic ends, instead of the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// One connection to a port for minions, below the session or the gateway.
    Transport,
    /// The handshake and the session of one native minion.
    Session,
    /// One connection of a stock minion.
    Gateway,
    /// One HTTP request, or the stream that answers it.
    Request,
}

impl Scope {
    /// All scopes, in the order of their declaration.
    pub const ALL: [Self; 4] = [Self::Transport, Self::Session, Self::Gateway, Self::Request];

    /// Returns the scope's name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Transport => "transport",
            Self::Session => "session",
            Self::Gateway => "gateway",
            Self::Request => "request",
        }
    }

    /// Returns the number of panics in this scope since the process started.
    pub fn panics(self) -> u64 {
        COUNTS[self as usize].load(Ordering::Relaxed)
    }
}

/// A panic that has ended isolated work, and has been counted.
#[derive(Debug)]
pub struct Panicked {
    message: String,
}

impl Panicked {
    /// Lets the panic continue in the isolated work that has started the work which panicked.
    pub fn resume(self) -> ! {
        // Only `panic!` runs the hook, which has to abort the process if nothing catches the panic.
        assert!(SCOPE.get().is_some(), "{}", self.message);
        resume_unwind(Box::new(self))
    }

    /// Counts the panic with this `payload` in `scope`, unless it is a resumed one.
    fn count(scope: Scope, payload: Box<dyn Any + Send>) -> Self {
        let payload = match payload.downcast::<Self>() {
            Ok(resumed) => return *resumed,
            Err(payload) => payload,
        };

        COUNTS[scope as usize].fetch_add(1, Ordering::Relaxed);
        let literal = payload.downcast_ref::<&str>().copied();
        let message = literal.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
        Self { message: message.unwrap_or("no message").to_owned() }
    }
}

/// Makes [`isolate`] catch panics in this process from now on.
pub fn enable_isolation() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// Returns whether a panic of the current thread will be caught. A panic hook must not abort the
/// process then.
pub fn is_panic_caught() -> bool {
    IS_CATCHING.get() || SCOPE.get().is_some()
}

/// Runs `work` for `subject`, such as a minion or a route. Returns its output, or `None` if it has
/// panicked, which is logged and counted.
pub fn isolate<F: Future>(
    scope: Scope,
    subject: impl Display,
    work: F,
) -> impl Future<Output = Option<F::Output>> {
    let work = poll_in(IS_ENABLED.load(Ordering::Relaxed).then_some(scope), work);
    async move {
        let report = |panicked: &Panicked| {
            tracing::error!(
                scope = scope.name(),
                %subject,
                panic = panicked.message,
                "a panic has ended one connection or request, and the master continues; this is a \
                 bug, please report it"
            );
        };
        work.await.inspect_err(report).ok()
    }
}

/// Prepares `work` for a task of its own, in which it is isolated if the caller is. The caller
/// passes a panic on with [`Panicked::resume`].
pub fn inherit<F: Future>(work: F) -> impl Future<Output = Result<F::Output, Panicked>> {
    poll_in(SCOPE.get(), work)
}

/// Starts `work` on a blocking thread of the current runtime. See [`spawn_blocking_on`].
pub fn spawn_blocking<T, F>(work: F) -> impl Future<Output = Result<T, JoinError>>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    spawn_blocking_on(&Handle::current(), work)
}

/// Starts `work` on a blocking thread of `runtime`, and returns a future for its result. If the
/// caller is isolated, a panic in `work` counts as a panic of the caller.
///
/// The future fails if the runtime is shutting down, or if `work` panics without being isolated.
pub fn spawn_blocking_on<T, F>(
    runtime: &Handle,
    work: F,
) -> impl Future<Output = Result<T, JoinError>> + use<T, F>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    let scope = SCOPE.get();
    let task = runtime.spawn_blocking(move || run_in(scope, work));
    async move { Ok(task.await?.unwrap_or_else(|panicked| panicked.resume())) }
}

/// Returns the output of a library's `future`, or `None` if it has panicked. Tasks that it spawns
/// are not covered.
pub async fn catch_async<F: Future>(future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    std::future::poll_fn(|context| match catch(|| future.as_mut().poll(context)) {
        Some(poll) => poll.map(Some),
        None => Poll::Ready(None),
    })
    .await
}

/// Returns the result of a `call` of a library, or `None` if it has panicked.
pub fn catch<T>(call: impl FnOnce() -> T) -> Option<T> {
    let was_catching = IS_CATCHING.replace(true);
    let result = catch_unwind(AssertUnwindSafe(call));
    IS_CATCHING.set(was_catching);
    result.ok()
}

/// Polls `work` in `scope`. The thread belongs to the scope only during each poll, so the other
/// tasks of the runtime are not isolated.
fn poll_in<F: Future>(
    scope: Option<Scope>,
    work: F,
) -> impl Future<Output = Result<F::Output, Panicked>> {
    // Without the box, each future that wraps this one would hold two copies of a large `work`.
    let mut work = Box::pin(work);
    std::future::poll_fn(move |context| match run_in(scope, || work.as_mut().poll(context)) {
        Ok(poll) => poll.map(Ok),
        Err(panicked) => Poll::Ready(Err(panicked)),
    })
}

/// Runs `call`, and catches its panic if there is a `scope`.
fn run_in<T>(scope: Option<Scope>, call: impl FnOnce() -> T) -> Result<T, Panicked> {
    let Some(scope) = scope else { return Ok(call()) };

    let outer_scope = SCOPE.replace(Some(scope));
    let result = catch_unwind(AssertUnwindSafe(call));
    SCOPE.set(outer_scope);
    result.map_err(|payload| Panicked::count(scope, payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_in_blocking_work_ends_its_caller_and_counts_once() {
        let before = Scope::Request.panics();
        let request = async {
            let _: Result<(), _> = spawn_blocking(|| panic!("on purpose")).await;
        };

        let panicked = poll_in(Some(Scope::Request), request).await.expect_err("it has panicked");

        assert_eq!(panicked.message, "on purpose");
        assert_eq!(Scope::Request.panics(), before + 1);
        assert!(!is_panic_caught());
    }

    #[tokio::test]
    async fn a_spawned_task_is_isolated_only_if_it_inherits_the_scope() {
        let session = async {
            let plain = tokio::spawn(async { is_panic_caught() }).await.expect("it runs");
            let heir = tokio::spawn(inherit(async { is_panic_caught() })).await.expect("it runs");
            (is_panic_caught(), plain, heir.expect("no panic"))
        };

        let caught = poll_in(Some(Scope::Session), session).await.expect("no panic");

        assert_eq!(caught, (true, false, true));
    }

    #[tokio::test]
    async fn nothing_is_isolated_outside_a_master() {
        let is_caught = isolate(Scope::Session, "web-1", async { is_panic_caught() }).await;
        assert_eq!(is_caught, Some(false));
        assert!(!spawn_blocking(is_panic_caught).await.expect("it runs"));
    }
}
