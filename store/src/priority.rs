//! Raises the scheduling priority of the threads on which Raft heartbeats and commits depend.

/// The nice value of latency-critical threads. It gives them about nine times the scheduler weight
/// of normal threads. Setting it needs a privilege, which `LimitNICE=` in the systemd unit grants.
const NICE: i32 = -10;

/// Sets the calling thread's nice value to -10. Without the privilege to do so (`LimitNICE=`), logs
/// the error and leaves the priority unchanged.
pub fn raise_priority() {
    // On Linux, this call affects only the calling thread, not the whole process.
    if let Err(error) = rustix::process::setpriority_process(None, NICE) {
        tracing::debug!(
            %error,
            thread = std::thread::current().name(),
            "cannot raise the scheduling priority of this thread; continuing at normal priority"
        );
    }
}
