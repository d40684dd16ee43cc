//! Raises the priority of the threads that heartbeats and commits wait for.

/// How nice they are: ten steps before the others, nine times their weight. It takes leave, which
/// `LimitNICE=` of the unit gives.
const NICE: i32 = -10;

/// Has this thread go before the others of the machine. Without leave it is their equal.
pub fn raise_priority() {
    // On Linux a priority is a thread's.
    if let Err(error) = rustix::process::setpriority_process(None, NICE) {
        tracing::debug!(%error, thread = std::thread::current().name(), "cannot raise the priority of this thread");
    }
}
