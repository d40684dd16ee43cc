//! Decides who sends the rows that other masters have received, without any I/O.
//!
//! A master stores a copy of a row only after the master that received it. So if that master has
//! caught up since a certain moment, it has sent every row of which a copy was here at that moment.

use saltern_model::remote_write::RemoteWriteStatus;
use saltern_wire::MasterId;
use std::collections::BTreeMap;
use std::time::Duration;

/// What a master does with the copies that it had at its last checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Duty {
    /// Keep them, because another master that responds has not caught up yet.
    Wait,
    /// Pass over them, because other masters send them.
    Skip,
    /// Send those whose own master does not: it is down, removed, or without remote write.
    SendOrphans,
}

/// Returns the duty of the master `own`, whose checkpoint is `age` old. `peers` has the other
/// masters that respond and use remote write.
pub(super) fn duty(
    own: MasterId,
    peers: &BTreeMap<MasterId, RemoteWriteStatus>,
    age: Duration,
) -> Duty {
    let has_passed_checkpoint = |status: &RemoteWriteStatus| {
        status.has_caught_up && Duration::from_millis(status.lag_ms) <= age
    };

    if !peers.values().all(has_passed_checkpoint) {
        Duty::Wait
    } else if peers.keys().all(|peer| own < *peer) {
        Duty::SendOrphans
    } else {
        Duty::Skip
    }
}
