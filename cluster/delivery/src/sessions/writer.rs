//! The sending half of a session. A minion that does not read holds it up for a bounded time.

use super::roster::{QueueReceiver, SendQueue};
use super::{RETRY_AFTER_MS, Shared};
use saltern_pubsub::channel::SessionError;
use saltern_pubsub::serve::{ServedSender, ServedSession};
use saltern_wire::fault_point;
use saltern_wire::io::TransportError;
use saltern_wire::session::{Answer, ToMinion};
use std::time::Duration;

/// How long a message may make no progress. The transport's queue is full for that long when the
/// minion does not read. The kernel takes up to 96 KiB at a time, which is this long at about 50
/// kbit/s.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// How long the message that is being sent may still take once its session has been ended.
const FINISH_WITHIN: Duration = Duration::from_secs(10);

/// How long the last words may take.
const LAST_WORDS_WITHIN: Duration = Duration::from_secs(1);

/// Tells a minion that it may not attach.
pub(super) async fn dismiss(mut served: ServedSession, reason: String) {
    let bye = ToMinion::Bye { reason, retry_after_ms: RETRY_AFTER_MS };
    // Whether it hears is its own affair: the link is closed either way.
    let _ = tokio::time::timeout(LAST_WORDS_WITHIN, served.sender.send(&bye)).await;
}

/// Sends what is queued, then the last words.
pub(super) async fn write(
    shared: &Shared,
    mut sender: ServedSender,
    mut drain: QueueReceiver,
    send_queue: &SendQueue,
) {
    loop {
        let outbound = tokio::select! {
            biased;
            () = send_queue.ended() => break,
            outbound = drain.recv() => outbound,
        };

        let Some(outbound) = outbound else { break };
        let quorum = || shared.replica.quorum().fresh;
        let Some(message) = outbound.open(shared.io.clock.monotonic(), quorum) else { continue };
        let sent = tokio::select! {
            biased;
            sent = sender.send_unless_stalled(&message, STALL_TIMEOUT) => sent,
            // A minion that reads slowly must not keep a session open that has been ended.
            () = overdue(send_queue) => return,
        };

        match sent {
            Ok(()) => {
                if let ToMinion::Reply { result: Ok(Answer::Recorded(_)), .. } = &*message {
                    fault_point!("return.acknowledge.after");
                }
            }
            Err(SessionError::Large { len, max, .. }) => {
                tracing::error!(
                    peer = sender.peer(),
                    len,
                    max,
                    "a message is too long for a session and was not sent"
                );
            }
            Err(error) => {
                if matches!(error, SessionError::Transport(TransportError::TimedOut { .. })) {
                    send_queue.note_unread();
                }
                send_queue.end(Vec::new());
                return;
            }
        }
    }

    let stopping = [ToMinion::Bye {
        reason: "this master ends the session".into(),
        retry_after_ms: RETRY_AFTER_MS,
    }];
    let last = match send_queue.last_words() {
        [] => &stopping,
        chosen => chosen,
    };

    for message in last {
        match tokio::time::timeout(LAST_WORDS_WITHIN, sender.send(message)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) | Err(_) => return,
        }
    }
}

/// Completes when the session has been ended and the message that is being sent has had its time to
/// leave.
async fn overdue(send_queue: &SendQueue) {
    send_queue.ended().await;
    tokio::time::sleep(FINISH_WITHIN).await;
}
