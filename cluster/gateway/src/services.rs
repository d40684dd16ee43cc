//! The state that all connections of one gateway share.

use crate::claims::Claims;
use crate::context::{Context, Minion};
use crate::files::FileService;
use crate::keys::{KeyError, Keys};
use crate::memo::Memo;
use crate::pillar::PillarService;
use crate::queries::Queries;
use crate::reports::Reports;
use lru::LruCache;
use saltern_consensus::admission::rejections::Reason;
use saltern_consensus::admission::workers::FairWorkers;
use saltern_consensus::replica::Replica;
use saltern_delivery::sessions::limits::network_of;
use saltern_delivery::sessions::stock::StockCaller;
use saltern_model::key::KeyState;
use saltern_salt_protocol::{MinionKey, Nonce, ProtocolError};
use saltern_system::lock::Mutex;
use saltern_wire::crypto::PublicKey;
use saltern_wire::session::CallError;
use saltern_wire::{MinionId, Ordinal};
use serde_json::json;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::{Arc, OnceLock};
use tokio::sync::Semaphore;

/// The number of minions whose parsed keys and limits are kept. It equals the limit on sessions.
const MINIONS_MAX: NonZeroUsize = NonZeroUsize::new(20_000).unwrap();

/// The number of sign-ins whose nonces are remembered.
const SIGN_IN_NONCES_MAX: NonZeroUsize = NonZeroUsize::new(100_000).unwrap();

/// The number of one minion's requests whose nonces are remembered. They take up to 8 KiB.
const REQUEST_NONCES_MAX: usize = 1024;

/// The maximum number of requests of one minion that are handled at a time. Each process of the
/// minion makes one at a time.
const REQUESTS_IN_FLIGHT_MAX: usize = 32;

/// The number of one minion's request connections that a full port does not close to admit others.
const PROTECTED_CONNECTIONS_MAX: usize = 32;

/// The error for work that this master cannot do now.
pub(crate) const BUSY: CallError = CallError::Busy { retry_after_ms: 1_000 };

/// The state that all connections of one gateway share.
pub(crate) struct Services {
    pub(crate) context: Context,
    /// The port that sign-ins announce.
    pub(crate) publish_port: u16,
    pub(crate) files: FileService,
    pub(crate) pillar: PillarService,
    pub(crate) reports: Reports,
    pub(crate) queries: Queries,
    pub(crate) claims: Claims,
    pub(crate) sign_in_nonces: SignInNonces,
    /// The workers for peers that have not authenticated, which queue by their network.
    pub(crate) stranger_workers: FairWorkers,
    /// The workers for authenticated minions, which queue by their id.
    minion_workers: FairWorkers,
    last_serial: Mutex<u64>,
    keys: Memo<Arc<Keys>>,
    minions: Mutex<LruCache<(PublicKey, Ordinal), Arc<AcceptedMinion>>>,
}

/// A minion with an accepted stock key, and the means to authenticate its requests.
pub(crate) struct AcceptedMinion {
    pub(crate) minion: Minion,
    pub(crate) key: MinionKey,
    /// One permit for each request that may be handled at a time.
    pub(crate) requests: Arc<Semaphore>,
    /// One permit for each request connection that may count as authenticated.
    pub(crate) connections: Arc<Semaphore>,
    pub(crate) nonces: RequestNonces,
    /// The hash of the `tok` that has been verified. A minion always sends the same one.
    token: OnceLock<blake3::Hash>,
}

impl AcceptedMinion {
    /// Returns whether `tok` was made with the minion's private key.
    pub(crate) fn verifies_token(&self, tok: &[u8]) -> bool {
        let hash = blake3::hash(tok);
        let is_valid = self.token.get() == Some(&hash) || self.key.verifies_token(tok);
        if is_valid {
            self.token.get_or_init(|| hash);
        }
        is_valid
    }
}

/// The hashed nonces of one minion's latest requests, oldest first, by which a replay is
/// recognised. Only that minion's own requests can displace them.
#[derive(Default)]
pub(crate) struct RequestNonces(Mutex<VecDeque<[u8; 8]>>);

impl RequestNonces {
    /// Records that the minion has used `nonce`, and returns whether that is new.
    pub(crate) fn insert(&self, nonce: &str) -> bool {
        let hash = blake3::hash(nonce.as_bytes());
        let short = std::array::from_fn(|index| hash.as_bytes()[index]);

        let mut nonces = self.0.lock();
        if nonces.contains(&short) {
            return false;
        }
        if nonces.len() == REQUEST_NONCES_MAX {
            nonces.pop_front();
        }
        nonces.push_back(short);
        true
    }
}

/// The nonces of the latest sign-ins. All minions share them, because anyone can sign in under any
/// id. A replayed sign-in gains nothing that a new one would not.
pub(crate) struct SignInNonces(Mutex<LruCache<blake3::Hash, ()>>);

impl SignInNonces {
    fn new() -> Self {
        Self(Mutex::new(LruCache::new(SIGN_IN_NONCES_MAX)))
    }

    /// Returns whether `minion` has used `nonce` before.
    pub(crate) fn contains(&self, minion: &MinionId, nonce: &Nonce) -> bool {
        self.0.lock().contains(&Self::key(minion, nonce))
    }

    /// Records that `minion` has used `nonce`.
    pub(crate) fn insert(&self, minion: &MinionId, nonce: &Nonce) {
        self.0.lock().put(Self::key(minion, nonce), ());
    }

    fn key(minion: &MinionId, nonce: &Nonce) -> blake3::Hash {
        blake3::hash(format!("{minion} {}", nonce.as_str()).as_bytes())
    }
}

impl Services {
    pub(crate) fn new(context: Context, publish_port: u16) -> Arc<Self> {
        let workers = || FairWorkers::new(Replica::blocking_runtime(&context.consensus));
        Arc::new(Self {
            stranger_workers: workers(),
            minion_workers: workers(),
            context,
            publish_port,
            files: FileService::default(),
            pillar: PillarService::default(),
            reports: Reports::default(),
            queries: Queries::default(),
            claims: Claims::default(),
            sign_in_nonces: SignInNonces::new(),
            last_serial: Mutex::default(),
            keys: Memo::default(),
            minions: Mutex::new(LruCache::new(MINIONS_MAX)),
        })
    }

    /// Does the gateway's background work. It never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        self.claims.run(&self.context).await;
    }

    /// Returns the keys of the current epoch. Fails if there are none, or they cannot be decrypted.
    pub(crate) fn keys(&self) -> Result<Arc<Keys>, KeyError> {
        let tables = self.context.tables();
        self.keys.get(tables.applied_index(), |previous| {
            let stored = tables.gateway_key()?.ok_or(KeyError::Missing)?;
            if let Some(keys) = previous.filter(|keys| keys.stored == stored) {
                return Ok(Arc::clone(keys));
            }

            Keys::open(stored, previous.map(Arc::as_ref), tables, &self.context.ring).map(Arc::new)
        })
    }

    /// Returns the serial number for the next publication. It follows the cluster's time, so it
    /// also increases across restarts, and for a minion that a load balancer moves to another
    /// master.
    pub(crate) fn next_serial(&self) -> u64 {
        let now = self.context.consensus.now().unix_micros();
        let mut last = self.last_serial.lock();
        *last = now.max(*last + 1);
        *last
    }

    /// Returns the minion `id`, or `None` unless its accepted key is that of a stock minion.
    pub(crate) fn accepted(&self, id: &MinionId) -> Option<Arc<AcceptedMinion>> {
        let record = self.context.tables().key(id).filter(|key| key.state == KeyState::Accepted)?;
        let pem = record.stock?;
        let ordinal = record.ordinal?;
        let identity = record.public_key;

        if let Some(known) = self.minions.lock().get(&(identity, ordinal)) {
            return Some(Arc::clone(known));
        }

        // The minion has chosen the key, so it is parsed outside of the lock.
        let caller = StockCaller::new(id.clone(), ordinal, self.context.io.clock.monotonic());
        let loaded = Arc::new(AcceptedMinion {
            minion: Minion { id: id.clone(), ordinal, identity, caller },
            key: MinionKey::from_pem(&pem.0).ok()?,
            requests: Arc::new(Semaphore::new(REQUESTS_IN_FLIGHT_MAX)),
            connections: Arc::new(Semaphore::new(PROTECTED_CONNECTIONS_MAX)),
            nonces: RequestNonces::default(),
            token: OnceLock::new(),
        });
        Some(Arc::clone(self.minions.lock().get_or_insert((identity, ordinal), || loaded)))
    }

    /// Runs `work`, which uses the private key for `minion`, outside of the sessions' runtime.
    pub(crate) async fn sign_for(
        &self,
        minion: &Minion,
        work: impl FnOnce() -> Result<Vec<u8>, ProtocolError> + Send + 'static,
    ) -> Result<Vec<u8>, CallError> {
        let signed = self.minion_workers.run(minion.id.as_str(), work).await.map_err(|_| BUSY)?;
        signed.map_err(crypto_failed)
    }

    /// Counts a refused request, and reports `who` has sent it together with the `cause`.
    pub(crate) fn refuse(&self, reason: Reason, who: &str, cause: &str) {
        let rejections = self.context.consensus.rejections();
        rejections.count_rejection(reason);
        rejections.report(reason.name(), who, json!({"cause": format!("{cause:.400}")}));
    }
}

/// Returns the name under which an unauthenticated `peer` queues and is reported.
pub(crate) fn network(peer: SocketAddr) -> String {
    network_of(&peer.to_string()).unwrap_or_default()
}

/// Logs that a message could not be encrypted or signed, and returns the error for its caller.
pub(crate) fn crypto_failed(error: ProtocolError) -> CallError {
    tracing::error!(%error, "cannot encrypt a message to a stock minion; check this master's OpenSSL");
    BUSY
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minion_forgets_only_its_oldest_nonces() {
        let nonces = RequestNonces::default();

        assert!((0..=REQUEST_NONCES_MAX).all(|number| nonces.insert(&number.to_string())));

        assert!((1..=REQUEST_NONCES_MAX).all(|number| !nonces.insert(&number.to_string())));
        assert!(nonces.insert("0"));
    }
}
