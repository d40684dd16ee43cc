//! The messages in a session's send queue, and how they are updated just before they are sent.
//!
//! A message must describe the moment at which it is sent, not the moment at which it was queued.
//! In between, the minion may have read slowly or this process may have been frozen. A job offer
//! that has expired meanwhile is not sent at all.

use saltern_wire::cast;
use saltern_wire::codec::encode;
use saltern_wire::fanout::Offer;
use saltern_wire::session::{CallResponse, ToMinion};
use std::sync::Arc;
use std::time::Duration;

/// The time in the queue below which a job offer is sent unchanged. For so small a correction of
/// its remaining time, copying the shared message is not worthwhile.
const WAIT_MIN: Duration = Duration::from_millis(20);

/// The base size in bytes that every queued message counts for, in addition to its body.
const MESSAGE_BYTES: usize = 128;

/// A message that is queued for sending to a minion.
#[derive(Debug, Clone)]
pub struct Outbound {
    /// The message, which is often shared between sessions.
    pub message: Arc<ToMinion>,
    /// The monotonic time at which the message was queued. It is set only for messages that may
    /// expire.
    pub since: Option<Duration>,
}

impl Outbound {
    /// Returns the approximate size of the message in bytes, for the send queue's limit. Only the
    /// kinds of messages that can be large are measured.
    pub fn weight(&self) -> usize {
        let body = match &*self.message {
            ToMinion::Offer(offer) => offer.job.encoded_len(),
            ToMinion::MasterList(master_list) => master_list.encoded_len(),
            ToMinion::Reply {
                result:
                    Ok(
                        CallResponse::Mine(_)
                        | CallResponse::Pillar(_)
                        | CallResponse::Plan(_)
                        | CallResponse::Patch(_)
                        | CallResponse::Peer(_)
                        | CallResponse::Freezes(_)
                        | CallResponse::Files(_)
                        | CallResponse::Run(_)
                        | CallResponse::Slot(_),
                    ),
                ..
            } => encode(&*self.message).len(),
            // Allow 16 bytes for each verdict on a part of a return.
            ToMinion::Reply { result: Ok(CallResponse::Recorded(recorded)), .. } => {
                recorded.len() * 16
            }
            ToMinion::Labels(labels) => {
                labels.iter().map(|(name, value)| name.len() + value.len()).sum()
            }
            ToMinion::Reply { .. }
            | ToMinion::KeyStatus(_)
            | ToMinion::Newest(_)
            | ToMinion::Grant(_)
            | ToMinion::Rekey(_)
            | ToMinion::Keepalive(_)
            | ToMinion::Pong { .. }
            | ToMinion::Receiving
            | ToMinion::Probed(_)
            | ToMinion::ReadOutput(_)
            | ToMinion::Credit { .. }
            | ToMinion::Promote { .. }
            | ToMinion::OtherAgent { .. }
            | ToMinion::Move { .. }
            | ToMinion::Bye { .. } => 0,
        };

        MESSAGE_BYTES + body
    }

    /// Returns the message as it should be sent at the monotonic time `now`, or `None` for a job
    /// offer that has expired.
    ///
    /// An offer's remaining time is reduced by its time in the queue. A pong stops claiming a
    /// quorum if `quorum` returns that this master has lost contact with the majority.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other message ages in the queue")]
    pub fn prepare(self, now: Duration, quorum: impl FnOnce() -> bool) -> Option<Arc<ToMinion>> {
        let waited = self.since.map_or(Duration::ZERO, |since| now.saturating_sub(since));
        match &*self.message {
            ToMinion::Pong { sequence, quorum: true } if !quorum() => {
                Some(Arc::new(ToMinion::Pong { sequence: *sequence, quorum: false }))
            }
            ToMinion::Offer(offer) if waited >= WAIT_MIN => {
                let waited_ms = cast::millis(waited);
                let remaining_ms = offer.remaining_ms.saturating_sub(waited_ms);
                let offer = || ToMinion::Offer(Offer { job: offer.job.clone(), remaining_ms });
                (remaining_ms > 0).then(|| Arc::new(offer()))
            }
            _ => Some(self.message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::crypto::{Identity, Signed};
    use saltern_wire::job::Job;
    use saltern_wire::target::Target;
    use saltern_wire::{ClusterId, JobId, LogicalTime, Map, MasterId};

    const SECOND: Duration = Duration::from_secs(1);

    fn offer() -> Arc<ToMinion> {
        let job = Job {
            cluster: ClusterId::from_bytes([7; 16]),
            generation: 1,
            jid: JobId::mint(LogicalTime::ZERO, 1),
            master: MasterId(1),
            function: "test.ping".into(),
            arguments: Vec::new(),
            keywords: Map::new(),
            target: Target::glob("*"),
            targets: roaring::RoaringBitmap::from_iter([1]),
            user: "root".into(),
            opened: LogicalTime::ZERO,
            ttl_ms: 5_000,
            batched: false,
            cause: None,
            pillar_version: None,
            trace: None,
            nested: Vec::new(),
            excerpt: saltern_wire::excerpt::Excerpt::default(),
            by_admin: false,
            may_run_anything: false,
            revisions: None,
            unmatched: Vec::new(),
            follow: false,
            returners: Vec::new(),
            peer: None,
            scheduled: None,
        };

        let job = Signed::new(&job, &Identity::from_seed([1; 32]));
        Arc::new(ToMinion::Offer(Offer { job, remaining_ms: 5_000 }))
    }

    fn remaining(message: Option<Arc<ToMinion>>) -> Option<u64> {
        message.map(|message| {
            if let ToMinion::Offer(offer) = &*message { offer.remaining_ms } else { u64::MAX }
        })
    }

    #[test]
    fn queued_offer_loses_time_and_is_dropped_once_expired() {
        let outbound = Outbound { message: offer(), since: Some(10 * SECOND) };
        let open = |now| remaining(outbound.clone().prepare(now, || true));
        assert_eq!(open(10 * SECOND), Some(5_000));
        assert_eq!(open(12 * SECOND), Some(3_000));
        assert_eq!(open(15 * SECOND), None);
        assert_eq!(open(Duration::from_secs(10_000)), None, "this master was frozen");
    }

    #[test]
    fn pong_claims_a_quorum_only_if_it_still_holds_when_sent() {
        let pong = |quorum| Arc::new(ToMinion::Pong { sequence: 3, quorum });
        for (when_queued, when_sent, expected) in
            [(true, true, true), (true, false, false), (false, true, false)]
        {
            let outbound = Outbound { message: pong(when_queued), since: None };
            assert_eq!(
                outbound.prepare(SECOND, || when_sent).as_deref(),
                Some(&*pong(expected)),
                "{when_queued} {when_sent}"
            );
        }
    }
}
