//! Runs the blocking calls of drivers on a bounded number of threads.

use parking_lot::Mutex;
use saltern_modules::{Context, FunctionError, Host, HostMut, NoTree};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// The interval at which the calling thread checks whether the others have finished.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Calls `work` for each of `items`, on at most `threads_max` threads, and returns the results in
/// the order of the items. Each thread has its own handle to the host.
///
/// Fails if `host` is stopped, which also kills the programs of the threads.
pub(crate) fn map<T: Sync, R: Send>(
    host: &Host,
    threads_max: usize,
    items: &[T],
    work: impl Fn(&HostMut, &T) -> R + Sync,
) -> Result<Vec<R>, FunctionError> {
    // The timeout of a program that has the job's id kills all programs of the job. Here, it must
    // not affect the other machines.
    let context = Context { job: None, ..host.context.clone() };
    let root = host.root();

    let queue = Mutex::new(items.iter().enumerate());
    let results = Mutex::new(BTreeMap::new());
    let stop_guards = Mutex::new(Some(Vec::new()));
    let worker = || {
        let host = HostMut::new(context.clone(), root, Rc::new(NoTree));
        match &mut *stop_guards.lock() {
            Some(guards) => guards.push(host.stop_guard()),
            None => return,
        }

        while !host.is_stopped() {
            let Some((index, item)) = queue.lock().next() else { break };
            let result = work(&host, item);
            results.lock().insert(index, result);
        }
    };

    std::thread::scope(|scope| {
        let threads: Vec<_> =
            (0..threads_max.min(items.len())).map(|_| scope.spawn(worker)).collect();
        while !threads.iter().all(|thread| thread.is_finished()) {
            host.sleep(POLL_INTERVAL).inspect_err(|_| *stop_guards.lock() = None)?;
        }
        Ok::<(), FunctionError>(())
    })?;
    Ok(results.into_inner().into_values().collect())
}
