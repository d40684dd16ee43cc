//! The sending half of a session.
//!
//! Every send has a timeout, so a minion that stops reading can block the writer only for a bounded
//! time.

use super::roster::{QueueReceiver, SendQueue};
use super::{RETRY_AFTER_MS, SessionsState};
use saltern_pubsub::channel::SessionError;
use saltern_pubsub::serve::{ServedSender, ServedSession};
use saltern_wire::fault_point;
use saltern_wire::io::TransportError;
use saltern_wire::session::{CallResponse, ToMinion};
use std::time::Duration;

/// The time for which sending a message may make no progress before the minion is considered to
/// have stopped reading.
///
/// The kernel accepts up to 96 KiB at a time, which takes this long to send at about 50 kbit/s.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// The time allowed for finishing the current message after the session has been ended.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

/// The time allowed for sending each of a session's closing messages.
const CLOSING_MESSAGE_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends a `Bye` with `reason` to a minion that may not attach, and closes the connection.
pub(super) async fn dismiss(served: ServedSession, reason: String) {
    close_with(served, ToMinion::Bye { reason, retry_after_ms: RETRY_AFTER_MS }).await;
}

/// Sends `message` on a connection that has not become a session, and closes the connection.
pub(super) async fn close_with(mut served: ServedSession, message: ToMinion) {
    // A failure does not matter, because the connection is closed either way.
    let _ = tokio::time::timeout(CLOSING_MESSAGE_TIMEOUT, served.sender.send(&message)).await;
}

/// Sends queued messages to the minion until the session ends, and then sends the closing messages.
/// `queue_receiver` is the reading end of `send_queue`, which also signals the end of the session.
///
/// Ends the session if a send fails or stalls. A message that is too large is logged and skipped.
pub(super) async fn write(
    shared: &SessionsState,
    mut sender: ServedSender,
    mut queue_receiver: QueueReceiver,
    send_queue: &SendQueue,
) {
    loop {
        let outbound = tokio::select! {
            biased;
            () = send_queue.ended() => break,
            outbound = queue_receiver.recv() => outbound,
        };

        let Some(outbound) = outbound else { break };

        // Build the message only now, so that its time-dependent content is current.
        let has_quorum = || shared.replica.quorum().fresh;
        let Some(message) = outbound.prepare(shared.io.clock.monotonic(), has_quorum) else {
            continue;
        };
        let sent = tokio::select! {
            biased;
            sent = sender.send_unless_stalled(&message, STALL_TIMEOUT) => sent,
            // A minion that reads slowly must not keep a session open that has been ended.
            () = finish_timeout_elapsed(send_queue) => return,
        };

        match sent {
            Ok(()) => {
                // Tests can inject a crash right after a return was acknowledged.
                if let ToMinion::Reply { result: Ok(CallResponse::Recorded(_)), .. } = &*message {
                    fault_point!("return.acknowledge.after");
                }
            }
            Err(SessionError::Large { len, max, .. }) => {
                tracing::error!(
                    peer = sender.peer(),
                    len,
                    max,
                    "dropped a message to a minion because it exceeds the size limit; this is a \
                     bug, please report it"
                );
            }
            Err(error) => {
                if matches!(error, SessionError::Transport(TransportError::TimedOut { .. })) {
                    send_queue.mark_not_reading();
                }

                // The connection is unusable, so end the session without closing messages.
                send_queue.end(Vec::new());
                return;
            }
        }
    }

    // Send the closing messages that were given when the session was ended, or else a generic one.
    let default_bye = [ToMinion::Bye {
        reason: "the master closed the connection".into(),
        retry_after_ms: RETRY_AFTER_MS,
    }];
    let closing_messages = match send_queue.final_messages() {
        [] => &default_bye,
        chosen => chosen,
    };

    for message in closing_messages {
        match tokio::time::timeout(CLOSING_MESSAGE_TIMEOUT, sender.send(message)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) | Err(_) => return,
        }
    }
}

/// Completes when the session has been ended and the time for finishing the current message has run
/// out.
async fn finish_timeout_elapsed(send_queue: &SendQueue) {
    send_queue.ended().await;
    tokio::time::sleep(FINISH_TIMEOUT).await;
}
