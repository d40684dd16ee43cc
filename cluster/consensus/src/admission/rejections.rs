//! Accounting for requests that a master rejects because they exceed a limit. Rejections are
//! counted for metrics, and reported as events that name the offender.
//!
//! ```text
//!   sessions, inbox, lanes, mesh, API
//!     ├─ count_rejection, count_expired ─▶ counters ─▶ /metrics, by reason, without names
//!     └─ report (rate-limited) ──────────▶ events ───▶ /v1/events, with the offender's name
//! ```
//!
//! Counting costs one atomic addition and never fails. Offenders' names are never used as metric
//! labels.
//!
//! Reports are rate-limited, so that a peer which floods a master cannot flood its event stream
//! too. Each offender is reported once per [`REPEAT_REPORT_AFTER`] for each kind of violation, with
//! the number of reports suppressed in between. All offenders together are limited to
//! [`REPORTS_PER_SECOND`]. At most [`OFFENDERS_MAX`] offenders are tracked.

use saltern_system::lock::Mutex;
use saltern_system::token_bucket::Bucket;
use saltern_wire::Value;
use saltern_wire::io::Clock;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::broadcast;

/// The minimum time between two reports of the same kind of violation by the same offender.
const REPEAT_REPORT_AFTER: Duration = Duration::from_secs(60);

/// The maximum number of violations reported per second, across all offenders.
const REPORTS_PER_SECOND: u32 = 5;

/// The maximum number of violations reported in one burst, across all offenders.
const REPORTS_BURST: u32 = 50;

/// The maximum number of offenders that are tracked to suppress repeated reports. Further offenders
/// are subject only to the overall rate limit.
const OFFENDERS_MAX: usize = 4096;

/// The maximum number of notices buffered for a slow event subscriber. Beyond that, the subscriber
/// gets a lag error.
const NOTICES_WAITING_MAX: usize = 256;

/// The reason why a master rejected a request. Each variant indexes a counter, and its name is a
/// metric label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The inbox, which queues minions' messages for the log, is full.
    InboxFull,
    /// A minion's session has too many calls in progress.
    SessionCalls,
    /// A minion's session exceeded its message rate, so the master reads from it more slowly.
    SessionRate,
    /// A minion did not read the messages sent to it, so its session was closed.
    SessionUnread,
    /// A minion sent nothing, not even a sign of life, so its session was closed.
    SessionSilent,
    /// A minion sent a message that is malformed or too large, so its session was closed.
    SessionMalformed,
    /// A minion reports mine values too often.
    MineRate,
    /// A minion sends too many events, so they have to wait in its outbox.
    EventRate,
    /// A minion sent an event with a tag that it may not use.
    EventTag,
    /// A minion made a peer call that is not allowed.
    PeerCall,
    /// A minion makes peer calls too often, so they have to wait.
    PeerRate,
    /// A minion reported a run for a returner that is not defined, so no returner gets it.
    UnknownReturner,
    /// A minion opens new sessions with this master too often.
    AttachRate,
    /// There are too many sessions of minions whose keys are not accepted.
    UnacceptedSessions,
    /// New minion keys are being submitted too fast.
    UnacceptedRate,
    /// The cluster already stores the maximum number of pending keys, or of denied keys for one
    /// minion id.
    PendingKeys,
    /// A minion whose key is not accepted sent a request.
    NotAccepted,
    /// Too many handshakes are in progress.
    Handshakes,
    /// An IP address keeps reserving capacity for a handshake without using it, or its handshakes
    /// keep failing.
    SlotsWasted,
    /// Too many control proposals (such as operators' commands) are in progress.
    ControlLane,
    /// Too many bulk proposals (such as minions' returns) are in progress.
    BulkLane,
    /// A bulk proposal (such as minions' returns) arrived while the storage engine was stalling
    /// writes.
    WriteStall,
    /// A proposal arrived while no majority of the masters was reachable.
    NoQuorum,
    /// A peer is neither in the signed master list nor in the Raft group.
    MeshUnknownPeer,
    /// A message from another master could not be decoded.
    MeshMalformed,
    /// An API client lacks the permission for its request.
    ApiDenied,
    /// A single API client has too many requests or connections.
    ApiClient,
    /// The API as a whole has too many requests, connections or streams.
    ApiBusy,
    /// An API client does not read the response to its request.
    ApiSlowReader,
    /// A request to the gateway is malformed, or has a command that the gateway does not serve.
    GatewayMalformed,
    /// A stock minion uses a version of Salt's protocol in which minions can forge returns.
    GatewayOldProtocol,
    /// A request to the gateway does not prove that it comes from the minion that it names.
    GatewayUnauthenticated,
    /// A request to the gateway has been seen before, or its time is far from the cluster's.
    GatewayReplay,
}

impl Reason {
    /// All rejection reasons, in the order of their declaration.
    pub const ALL: [Self; 33] = [
        Self::InboxFull,
        Self::SessionCalls,
        Self::SessionRate,
        Self::SessionUnread,
        Self::SessionSilent,
        Self::SessionMalformed,
        Self::MineRate,
        Self::EventRate,
        Self::EventTag,
        Self::PeerCall,
        Self::PeerRate,
        Self::UnknownReturner,
        Self::AttachRate,
        Self::UnacceptedSessions,
        Self::UnacceptedRate,
        Self::PendingKeys,
        Self::NotAccepted,
        Self::Handshakes,
        Self::SlotsWasted,
        Self::ControlLane,
        Self::BulkLane,
        Self::WriteStall,
        Self::NoQuorum,
        Self::MeshUnknownPeer,
        Self::MeshMalformed,
        Self::ApiDenied,
        Self::ApiClient,
        Self::ApiBusy,
        Self::ApiSlowReader,
        Self::GatewayMalformed,
        Self::GatewayOldProtocol,
        Self::GatewayUnauthenticated,
        Self::GatewayReplay,
    ];

    /// Returns the reason's name, as used in metric labels and event tags.
    pub fn name(self) -> &'static str {
        match self {
            Self::InboxFull => "inbox_full",
            Self::SessionCalls => "session_calls",
            Self::SessionRate => "session_rate",
            Self::SessionUnread => "session_unread",
            Self::SessionSilent => "session_silent",
            Self::SessionMalformed => "session_malformed",
            Self::MineRate => "mine_rate",
            Self::EventRate => "event_rate",
            Self::EventTag => "event_tag",
            Self::PeerCall => "peer_call",
            Self::PeerRate => "peer_rate",
            Self::UnknownReturner => "unknown_returner",
            Self::AttachRate => "attach_rate",
            Self::UnacceptedSessions => "unaccepted_sessions",
            Self::UnacceptedRate => "unaccepted_rate",
            Self::PendingKeys => "pending_keys",
            Self::NotAccepted => "not_accepted",
            Self::Handshakes => "handshakes",
            Self::SlotsWasted => "slots_wasted",
            Self::ControlLane => "control_lane",
            Self::BulkLane => "bulk_lane",
            Self::WriteStall => "write_stall",
            Self::NoQuorum => "no_quorum",
            Self::MeshUnknownPeer => "mesh_unknown_peer",
            Self::MeshMalformed => "mesh_malformed",
            Self::ApiDenied => "api_denied",
            Self::ApiClient => "api_client",
            Self::ApiBusy => "api_busy",
            Self::ApiSlowReader => "api_slow_reader",
            Self::GatewayMalformed => "gateway_malformed",
            Self::GatewayOldProtocol => "gateway_old_protocol",
            Self::GatewayUnauthenticated => "gateway_unauthenticated",
            Self::GatewayReplay => "gateway_replay",
        }
    }
}

/// A queue in which work can expire, by waiting past its deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Queue {
    /// Messages from minions that wait to be written to the log.
    Inbox,
    /// Proposals that wait to be written to the log.
    Lane,
    /// Requests from other masters.
    Mesh,
    /// API requests from operators.
    Api,
}

impl Queue {
    /// All queues, in the order of their declaration.
    pub const ALL: [Self; 4] = [Self::Inbox, Self::Lane, Self::Mesh, Self::Api];

    /// Returns the queue's name, as used in metric labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Inbox => "inbox",
            Self::Lane => "lane",
            Self::Mesh => "mesh",
            Self::Api => "api",
        }
    }
}

/// An event that may need an operator's attention, such as a peer exceeding a limit.
#[derive(Debug, Clone, PartialEq)]
pub struct Notice {
    /// The event's tag, of the form `saltern/notice/KIND`.
    pub tag: String,
    /// The event's data, which describes what happened and names the offender.
    pub data: Value,
}

/// The counters and the event stream for rejected requests. All parts of a master share one
/// instance.
pub struct RejectionLog {
    clock: Arc<dyn Clock>,
    refused: [AtomicU64; Reason::ALL.len()],
    expired: [AtomicU64; Queue::ALL.len()],
    frames: AtomicU64,
    frames_failed: AtomicU64,
    report_limiter: Mutex<ReportLimiter>,
    notices: broadcast::Sender<Notice>,
}

/// The state that limits how often violations are reported as events.
struct ReportLimiter {
    /// The rate limit across all offenders.
    bucket: Bucket,
    /// The time of the last report and the number of reports suppressed since, for each kind of
    /// violation and offender.
    offenders: BTreeMap<(&'static str, String), (Duration, u64)>,
}

impl RejectionLog {
    /// Creates a rejection log with all counters at zero.
    pub fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        let bucket = Bucket::new(REPORTS_PER_SECOND, REPORTS_BURST, clock.monotonic());
        Arc::new(Self {
            clock,
            refused: [const { AtomicU64::new(0) }; Reason::ALL.len()],
            expired: [const { AtomicU64::new(0) }; Queue::ALL.len()],
            frames: AtomicU64::new(0),
            frames_failed: AtomicU64::new(0),
            report_limiter: Mutex::new(ReportLimiter { bucket, offenders: BTreeMap::new() }),
            notices: broadcast::Sender::new(NOTICES_WAITING_MAX),
        })
    }

    /// Counts one request that was rejected for `reason`.
    pub fn count_rejection(&self, reason: Reason) {
        self.refused[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of requests that were rejected for `reason`.
    pub fn refused(&self, reason: Reason) -> u64 {
        self.refused[reason as usize].load(Ordering::Relaxed)
    }

    /// Counts one item that was dropped from `queue` because its deadline passed before work on it
    /// began.
    pub fn count_expired(&self, queue: Queue) {
        self.expired[queue as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of items that were dropped from `queue` because their deadline had
    /// passed.
    pub fn expired(&self, queue: Queue) -> u64 {
        self.expired[queue as usize].load(Ordering::Relaxed)
    }

    /// Counts one attempt to publish a frame on the fan-out, the master's PUB socket to its
    /// minions. `published` is whether the attempt succeeded.
    pub fn count_frame(&self, published: bool) {
        let counter = if published { &self.frames } else { &self.frames_failed };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the counts `(published, failed)` of frames for the fan-out, the master's PUB socket
    /// to its minions.
    pub fn frames(&self) -> (u64, u64) {
        (self.frames.load(Ordering::Relaxed), self.frames_failed.load(Ordering::Relaxed))
    }

    /// Counts one request that was rejected for `reason`, and reports the offender `who` in a
    /// rate-limited event.
    pub fn count_and_report(&self, reason: Reason, who: &str) {
        self.count_rejection(reason);
        self.report(reason.name(), who, json!({}));
    }

    /// Logs a violation of type `kind` by the offender `who`, and publishes it as an event. The
    /// report is suppressed if the same violation was reported within the last minute, or if the
    /// overall rate limit is reached.
    ///
    /// `data` must be a JSON object. The fields `who` and `kind` are added to it, and `suppressed`
    /// if earlier reports were suppressed.
    pub fn report(&self, kind: &'static str, who: &str, data: Value) {
        let now = self.clock.monotonic();
        let mut limiter = self.report_limiter.lock();
        if let Some((last, suppressed)) = limiter.offenders.get_mut(&(kind, who.to_owned()))
            && now.saturating_sub(*last) < REPEAT_REPORT_AFTER
        {
            *suppressed += 1;
            return;
        }

        if !limiter.bucket.take(now) {
            return;
        }

        let suppressed = limiter.record_report(kind, who, now);
        drop(limiter);
        tracing::warn!(
            kind,
            who,
            suppressed,
            cause = data["cause"].as_str(),
            "refused or limited a client that exceeded a limit or broke a rule; if this repeats, \
             check the client named in `who`"
        );
        self.publish(kind, who, suppressed, data);
    }

    /// Publishes an event about `who` without any rate limit. This is for rare changes in this
    /// master's own condition, such as losing contact with the majority.
    pub fn report_unthrottled(&self, kind: &'static str, who: &str, data: Value) {
        self.publish(kind, who, 0, data);
    }

    /// Subscribes to all notices that are published from now on.
    pub fn subscribe(&self) -> broadcast::Receiver<Notice> {
        self.notices.subscribe()
    }

    /// Adds the common fields to `data` and sends the notice to the subscribers.
    fn publish(&self, kind: &'static str, who: &str, suppressed: u64, mut data: Value) {
        if let Value::Object(fields) = &mut data {
            fields.insert("kind".into(), json!(kind));
            fields.insert("who".into(), json!(who));
            if suppressed > 0 {
                fields.insert("suppressed".into(), json!(suppressed));
            }
        }

        // Having no subscriber is not an error.
        let _ = self.notices.send(Notice { tag: format!("saltern/notice/{kind}"), data });
    }
}

impl ReportLimiter {
    /// Records that a violation of type `kind` by `who` is reported at `now`. Returns the number of
    /// such reports that were suppressed since the previous one.
    fn record_report(&mut self, kind: &'static str, who: &str, now: Duration) -> u64 {
        if self.offenders.len() >= OFFENDERS_MAX {
            self.offenders.retain(|_, (last, _)| now.saturating_sub(*last) < REPEAT_REPORT_AFTER);
        }

        let suppressed_before =
            self.offenders.get(&(kind, who.to_owned())).map(|(_, suppressed)| *suppressed);
        if suppressed_before.is_some() || self.offenders.len() < OFFENDERS_MAX {
            self.offenders.insert((kind, who.to_owned()), (now, 0));
        }
        suppressed_before.unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicU64 as Millis;

    /// A clock that a test sets by hand, in milliseconds.
    #[derive(Default)]
    struct ManualClock(Millis);

    impl Clock for ManualClock {
        fn monotonic(&self) -> Duration {
            Duration::from_millis(self.0.load(Ordering::Relaxed))
        }

        fn wall_unix_micros(&self) -> u64 {
            0
        }
    }

    #[test]
    fn each_reason_has_its_own_counter() {
        let rejections = RejectionLog::new(Arc::new(ManualClock::default()));
        for (times, reason) in Reason::ALL.into_iter().enumerate() {
            (0..times).for_each(|_| rejections.count_rejection(reason));
        }

        for (times, reason) in Reason::ALL.into_iter().enumerate() {
            assert_eq!(rejections.refused(reason), times as u64, "{}", reason.name());
        }

        rejections.count_expired(Queue::Mesh);
        assert_eq!(Queue::ALL.map(|queue| rejections.expired(queue)), [0, 0, 1, 0]);
    }

    #[test]
    fn the_notice_of_every_reason_is_a_documented_event() {
        let rejections = RejectionLog::new(Arc::new(ManualClock::default()));
        let mut notices = rejections.subscribe();
        for reason in Reason::ALL {
            rejections.count_and_report(reason, "web-1");
            let Notice { tag, data } = notices.try_recv().expect("a notice");
            let event = json!({ "tag": tag, "log_index": 0, "time": 0, "data": data });
            let event = serde_json::from_value(event).expect("an event");

            assert!(saltern_model::event_types::is_documented(&event), "{event:?}");
        }
    }

    #[test]
    fn repeated_reports_are_suppressed_for_each_offender_separately() {
        let clock = Arc::new(ManualClock::default());
        let rejections = RejectionLog::new(Arc::clone(&clock) as Arc<dyn Clock>);
        let mut notices = rejections.subscribe();
        for _ in 0..100 {
            rejections.count_and_report(Reason::SessionRate, "web-1");
        }

        rejections.count_and_report(Reason::SessionRate, "web-2");
        assert_eq!(notices.try_recv().expect("a notice").data["who"], "web-1");
        assert_eq!(notices.try_recv().expect("a notice").data["who"], "web-2");
        assert!(notices.try_recv().is_err());

        // After a minute, the offender is reported again with the count of suppressed reports.
        clock.0.store(60_001, Ordering::Relaxed);
        rejections.count_and_report(Reason::SessionRate, "web-1");
        let again = notices.try_recv().expect("a second notice");
        assert_eq!(
            (again.tag.as_str(), &again.data["suppressed"]),
            ("saltern/notice/session_rate", &json!(99))
        );
    }

    #[test]
    fn a_flood_of_offenders_is_rate_limited_and_uses_bounded_memory() {
        let clock = Arc::new(ManualClock::default());
        let rejections = RejectionLog::new(Arc::clone(&clock) as Arc<dyn Clock>);
        let mut notices = rejections.subscribe();
        for number in 0..3 * OFFENDERS_MAX {
            rejections.count_and_report(Reason::Handshakes, &format!("192.0.2.{number}"));
        }

        let mut reported = 0;
        while notices.try_recv().is_ok() {
            reported += 1;
        }

        assert_eq!(reported, REPORTS_BURST);

        // A steady stream of new offenders does not grow the table beyond its limit.
        for second in 1..2000 {
            clock.0.store(second * 1000, Ordering::Relaxed);
            for number in 0..10 {
                rejections.count_and_report(Reason::Handshakes, &format!("{second}.{number}"));
            }
        }

        assert!(rejections.report_limiter.lock().offenders.len() <= OFFENDERS_MAX);
    }
}
