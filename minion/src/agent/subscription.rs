//! The attempts to subscribe to one master's fan-out.
//!
//! An attempt fails if the port is not forwarded, or if a load balancer sends the connection to
//! another master than the one that holds the session. The first retries follow quickly, because a
//! balancer soon picks the right master. The pause then doubles, so a closed port costs little.
//!
//! Every attempt goes to the host that has worked for the session (ADR 55).

use crate::attach::jittered;
use futures::FutureExt;
use futures::future::BoxFuture;
use saltern_pubsub::subscriber::Subscriber;
use saltern_wire::crypto::PublicKey;
use saltern_wire::fanout::FanoutKey;
use saltern_wire::io::{Io, TransportError, TransportStatus, draw};
use saltern_wire::session::FanoutGrant;
use std::time::Duration;

/// The upper limit of the random pause before the first retry of subscribing to a master's
/// broadcasts. With doubling, ten attempts fit into the first half minute.
const PAUSE_FIRST: Duration = Duration::from_millis(50);

/// The longest pause between attempts to subscribe to a master's broadcasts. A minion may take this
/// long to notice that a firewall was opened.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// The number of failed attempts to subscribe at which a warning is logged. A load balancer in
/// front of three masters picks the wrong one this many times in a row for 2 % of the sessions.
const FAILURES_UNTIL_WARNING: u32 = 10;

/// The ongoing attempts to subscribe to a master's fan-out (its broadcast socket), with the access
/// that the master has granted.
pub(super) struct Subscription {
    grant: FanoutGrant,
    master_key: PublicKey,
    io: Io,
    failures: u32,
    /// The error of the first failed attempt. Later errors do not replace it, because every change
    /// is sent to all masters.
    error: Option<String>,
}

impl Subscription {
    /// Prepares to subscribe at `grant.address`, to the master whose certified key is `master_key`.
    pub(super) fn new(grant: FanoutGrant, master_key: PublicKey, io: Io) -> Self {
        Self { grant, master_key, io, failures: 0, error: None }
    }

    /// Returns why subscribing fails, or `None` before the first failure.
    pub(super) fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Returns the transport that the last successful attempt has used.
    pub(super) fn transport(&self) -> TransportStatus {
        self.io.transport.status(&self.grant.address)
    }

    /// Returns a future for the next attempt to subscribe. After earlier failures, the future first
    /// sleeps for a backoff.
    pub(super) fn attempt(&self) -> BoxFuture<'static, Result<Subscriber, TransportError>> {
        let pause = self.pause();
        let grant = self.grant.clone();
        let master_key = self.master_key;
        let io = self.io.clone();

        async move {
            if let Some(pause) = pause {
                tokio::time::sleep(pause).await;
            }
            Subscriber::open(io.transport.as_ref(), &grant, master_key, io.clock.clone()).await
        }
        .boxed()
    }

    /// Returns a random pause before the next attempt, or `None` for the first attempt.
    ///
    /// The pause is random because minions that lost the same master would otherwise retry in the
    /// same order, and a round-robin balancer would repeat the same wrong choice for each of them.
    fn pause(&self) -> Option<Duration> {
        let doublings = self.failures.checked_sub(1)?;
        let longest = PAUSE_FIRST.saturating_mul(2_u32.saturating_pow(doublings)).min(PAUSE_MAX);
        let random = u64::from_be_bytes(draw(self.io.entropy.as_ref()));
        Some(jittered(longest, random))
    }

    /// Records a failed attempt to subscribe. `newest_key` is the decryption key for broadcasts, if
    /// it changed during the attempt.
    pub(super) fn handle_failure(&mut self, error: &TransportError, newest_key: Option<FanoutKey>) {
        if let Some(key) = newest_key {
            self.grant.key = key;
        }

        self.failures = self.failures.saturating_add(1);

        let address = &self.grant.address;
        if self.error.is_none() {
            self.error = Some(error.to_string());
            tracing::info!(
                %address,
                %error,
                "cannot reach the master's publish port; retrying, and receiving jobs over the \
                 main connection meanwhile"
            );
        } else if self.failures == FAILURES_UNTIL_WARNING {
            tracing::warn!(
                %address,
                %error,
                "still cannot reach the master's publish port; open that port in the firewall, or \
                 set `publish_port` if it is forwarded under another number"
            );
        }
    }

    /// Ends the attempts after one has succeeded, and logs the recovery if earlier attempts failed.
    pub(super) fn handle_success(self) {
        if self.failures > 0 {
            tracing::info!(
                address = %self.grant.address,
                failures = self.failures,
                "connected to the master's publish port"
            );
        }
    }
}
