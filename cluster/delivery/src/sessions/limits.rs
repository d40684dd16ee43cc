//! Rate limits per minion, per stranger (a minion whose key is not accepted) and per source address
//! of strangers.
//!
//! One client's traffic never causes another's to be rejected, with one exception. All strangers
//! share [`STRANGERS_PER_SECOND`], because each new key costs a log entry, whatever its id and
//! address.

use saltern_consensus::admission::Client;
use saltern_consensus::admission::rejections::{Reason, RejectionLog};
use saltern_consensus::replica::Replica;
use saltern_pubsub::zmq::source_network;
use saltern_system::token_bucket::{Bucket, Buckets};
use saltern_wire::MinionId;
use saltern_wire::cast;
use saltern_wire::crypto::PublicKey;
use saltern_wire::limits::DENIED_KEYS_PER_ID_MAX;
use saltern_wire::session::{Call, CallError};
use std::net::SocketAddr;
use std::time::Duration;

/// The number of unknown minion keys that may be submitted per second, from all addresses together.
/// Each costs a log entry. The rate allows for a rack that is switched on, but not for a flood.
const STRANGERS_PER_SECOND: u32 = 200;

/// The number of unknown minion keys that may be submitted in one burst, from all addresses
/// together.
const STRANGERS_BURST: u32 = 500;

/// The number of unknown keys that one address may submit per second. It is half of the total rate,
/// so that one address cannot use it all.
const SOURCE_PER_SECOND: u32 = 100;

/// The number of unknown keys that one address may submit in one burst. It allows for a rack behind
/// one router.
const SOURCE_BURST: u32 = 250;

/// The maximum number of source addresses whose key submissions are tracked.
const SOURCES_MAX: usize = 8192;

/// The sustained number of attempts per second to open a session with one minion key. A minion's
/// own back-off is slower than this after two attempts.
const ATTACHES_PER_SECOND: u32 = 1;

/// The number of attempts to open a session that one minion key may make in a burst. It allows for
/// masters that restart one after another.
const ATTACHES_BURST: u32 = 30;

/// The maximum number of minion keys whose attempts to open a session are tracked. It equals the
/// limit on sessions.
const KEYS_MAX: usize = 20_000;

/// The rate limit of one session, in units of [`super::calls::cost_of`] per second. A minion that
/// drains its outbox over a fast link uses a few hundred.
const UNITS_PER_SECOND: u32 = 2_000;

/// The number of rate-limit units that one session may use in a burst.
const UNITS_BURST: u32 = 4_000;

/// The sustained number of mine values per second that one minion may report. Each report costs a
/// log entry.
const MINE_PER_SECOND: u32 = 20;

/// The number of mine values that one minion may report in a burst. It is twice the maximum number
/// of mine functions of a minion.
const MINE_BURST: u32 = 512;

/// The time in milliseconds after which a minion may retry once it has exceeded the mine rate
/// limit.
const MINE_RETRY_AFTER_MS: u64 = 5_000;

/// The total time for which a session must have been throttled before its minion is reported to
/// operators.
const FLOOD_AFTER: Duration = Duration::from_secs(5);

/// The rate limits on attempts to open a session and on new minion keys, which all sessions of a
/// master share.
pub struct AttachLimits {
    strangers: Bucket,
    sources: Buckets<String>,
    attaches: Buckets<PublicKey>,
}

/// The rate-limit units that a session is charged for a proof of the newest master list. The proof
/// is expensive because other masters take part in it.
pub const PROOF_COST: u32 = 16;

impl AttachLimits {
    /// Creates the limits with their full burst available at the monotonic time `now`.
    pub fn new(now: Duration) -> Self {
        Self {
            strangers: Bucket::new(STRANGERS_PER_SECOND, STRANGERS_BURST, now),
            sources: Buckets::new(SOURCE_PER_SECOND, SOURCE_BURST, SOURCES_MAX),
            attaches: Buckets::new(ATTACHES_PER_SECOND, ATTACHES_BURST, KEYS_MAX),
        }
    }

    /// Counts an attempt to open a session with the minion key `key`, and returns whether it is
    /// within the rate limit.
    pub fn attach(&mut self, key: PublicKey, now: Duration) -> bool {
        self.attaches.take(key, now)
    }

    /// Counts the submission of an unknown key from the address `source`, and returns whether it is
    /// within the limits for that address and for all addresses.
    pub fn submit(&mut self, source: &str, now: Duration) -> bool {
        self.sources.take(source.to_owned(), now) && self.strangers.take(now)
    }
}

/// Returns the reason why an unknown key for `minion` must not be submitted, or `None` if it may
/// be. Either the id has too many denied keys, or too many keys are pending. `network` is the
/// minion's source network, under which pending keys are counted.
///
/// The state machine would reject such a key anyway. Checking here saves a log entry per attempt,
/// which matters because anyone can generate keys for free.
pub fn reason_to_reject_key(
    replica: &dyn Replica,
    minion: &MinionId,
    network: Option<&String>,
) -> Option<String> {
    let tables = replica.tables();
    if tables.key(minion).is_some() {
        let denied = tables.denied_of(minion).map_or(0, |denied| denied.len());
        return (denied >= DENIED_KEYS_PER_ID_MAX).then(|| {
            format!(
                "another key is already registered for this minion id, and the id has reached the \
                 limit of {denied} denied keys; delete unused keys with `saltern key delete`"
            )
        });
    }

    if tables.settings().auto_accept {
        return None;
    }
    tables.check_pending(network).err().map(|refused| refused.to_string())
}

/// Returns the host part of a peer's address, without the port.
pub fn source_of(peer: &str) -> &str {
    peer.rsplit_once(':').map_or(peer, |(host, _)| host)
}

/// Returns the network under which a peer's pending keys are counted: its IPv4 address, or the /64
/// prefix of its IPv6 address. Returns `None` if `peer` is not an IP socket address.
pub fn network_of(peer: &str) -> Option<String> {
    let peer: SocketAddr = peer.parse().ok()?;
    Some(Client::Remote(source_network(peer.ip())).to_string())
}

/// The rate limits of one minion session.
pub struct SessionRateLimits {
    units: Bucket,
    mine: Bucket,
    /// The total time for which the session was throttled since it was last reported to operators.
    throttled_for: Duration,
}

impl SessionRateLimits {
    /// Creates the limits of a new session, with their full burst available.
    pub fn new(now: Duration) -> Self {
        Self {
            units: Bucket::new(UNITS_PER_SECOND, UNITS_BURST, now),
            mine: Bucket::new(MINE_PER_SECOND, MINE_BURST, now),
            throttled_for: Duration::ZERO,
        }
    }

    /// Charges `units` to the session, and returns how long to pause before reading from it again.
    /// Reports the minion to operators whenever its pauses add up to [`FLOOD_AFTER`].
    pub fn spend(
        &mut self,
        units: u32,
        minion: &MinionId,
        rejections: &RejectionLog,
        now: Duration,
    ) -> Duration {
        let pause = self.units.spend(units, now);
        if !pause.is_zero() {
            rejections.count_rejection(Reason::SessionRate);
            self.throttled_for += pause;
            if self.throttled_for >= FLOOD_AFTER {
                self.throttled_for = Duration::ZERO;
                rejections.report(
                    Reason::SessionRate.name(),
                    minion.as_str(),
                    serde_json::json!({}),
                );
            }
        }
        pause
    }

    /// Applies the rate limit that is specific to `call`. Only mine reports have one.
    ///
    /// Fails with `Busy` if the minion reports mine values too often.
    pub fn admit(
        &mut self,
        call: &Call,
        minion: &MinionId,
        rejections: &RejectionLog,
        now: Duration,
    ) -> Result<(), CallError> {
        let Call::MineReport(reports) = call else { return Ok(()) };

        // Charge at most a full burst, because the bucket never holds more. The size of a call is
        // limited separately when it is validated.
        let count = cast::saturating::<u32>(reports.len()).clamp(1, MINE_BURST);
        if self.mine.take_many(count, now) {
            return Ok(());
        }

        rejections.count_and_report(Reason::MineRate, minion.as_str());
        Err(CallError::Busy { retry_after_ms: MINE_RETRY_AFTER_MS })
    }
}
