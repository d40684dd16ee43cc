//! Proves to minions which master list is the newest.
//!
//! Each minion sends a nonce. A majority of the masters signs the list's version together with the
//! root of a hash tree of many nonces, so one signature serves a whole batch of minions.

use saltern_consensus::pki::signer::Signable;
use saltern_consensus::replica::Replica;
use saltern_wire::cast;
use saltern_wire::crypto::Signed;
use saltern_wire::freshness::{FreshnessProof, FreshnessStatement, NONCES_MAX, Nonce, NonceTree};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The delay before retrying after a majority failed to sign.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The number of requests for a proof of the newest master list that, when signed together,
/// indicates that a fleet of minions is starting.
const LARGE_BATCH: usize = 8;

/// The delay after signing many minions' requests for a proof at once, during which more requests
/// accumulate. Each signature costs the masters as much as many handshakes.
const LARGE_BATCH_PAUSE: Duration = Duration::from_millis(250);

/// A minion's nonce, with the channel on which its proof is returned.
type ProofRequest = (Nonce, oneshot::Sender<FreshnessProof>);

/// A handle for requesting proofs that this master's master list is the newest.
pub(crate) struct Prover(mpsc::Sender<ProofRequest>);

impl Prover {
    /// Creates the handle, and the future that serves its requests by having the masters of
    /// `replica` sign. The caller must run the future, which ends when the handle is dropped.
    pub fn new(replica: Arc<dyn Replica>) -> (Self, impl Future<Output = ()>) {
        let (requests, waiting) = mpsc::channel(NONCES_MAX);
        (Self(requests), serve_proofs(replica, waiting))
    }

    /// Returns a proof, bound to `nonce`, of which master list is the newest. Waits until a
    /// majority has signed. Returns `None` if this master is stopping.
    pub(crate) async fn prove(&self, nonce: Nonce) -> Option<FreshnessProof> {
        let (reply, proof) = oneshot::channel();
        self.0.send((nonce, reply)).await.ok()?;
        proof.await.ok()
    }
}

/// Serves minions' requests for a proof of which master list is the newest, until the channel
/// closes. All waiting requests share one signature by a majority of the masters, which is retried
/// if it fails.
async fn serve_proofs(replica: Arc<dyn Replica>, mut waiting: mpsc::Receiver<ProofRequest>) {
    let mut batch: Vec<ProofRequest> = Vec::new();
    loop {
        // Wait for new requests. If the last batch failed, pause and add any new ones to it.
        if batch.is_empty() {
            if waiting.recv_many(&mut batch, NONCES_MAX).await == 0 {
                return;
            }
        } else {
            tokio::time::sleep(RETRY_DELAY).await;
            while batch.len() < NONCES_MAX
                && let Ok(more) = waiting.try_recv()
            {
                batch.push(more);
            }
        }

        // Drop the requests of minions that have disconnected. They will try another master.
        batch.retain(|(_, reply)| !reply.is_closed());
        if batch.is_empty() {
            continue;
        }

        // Each request has a random nonce, which shows the minion that the proof is recent. Sign
        // the root of a hash tree of all nonces, and give each minion its path in the tree.
        let tree = NonceTree::new(&batch.iter().map(|(nonce, _)| *nonce).collect::<Vec<_>>());
        match sign(&*replica, &tree).await {
            Ok(newest) => {
                let is_large = batch.len() >= LARGE_BATCH;
                for (index, (_, reply)) in batch.drain(..).enumerate() {
                    let leaf = cast::saturating::<u32>(index);
                    let proof = FreshnessProof {
                        newest: newest.clone(),
                        leaf,
                        beside: tree.sibling_hashes(index),
                    };
                    // The minion may have just disconnected.
                    let _ = reply.send(proof);
                }

                if is_large {
                    tokio::time::sleep(LARGE_BATCH_PAUSE).await;
                }
            }
            Err(cause) => {
                tracing::info!(
                    cause,
                    minions = batch.len(),
                    "cannot confirm the master list with a majority of the masters; starting \
                     minions wait and retry; if this persists, check `saltern cluster status`"
                )
            }
        }
    }
}

/// Has a majority sign the current master list's version together with the root of the nonce
/// `tree`.
async fn sign(
    replica: &dyn Replica,
    tree: &NonceTree,
) -> Result<Signed<FreshnessStatement>, String> {
    let master_list =
        replica.tables().decoded_master_list().ok_or("the cluster is not initialised yet")?;
    let cluster = master_list.cluster;
    let master_list = (master_list.generation, master_list.version);
    let age_seconds_max = replica.tables().settings().auth_max_stale_seconds;
    let newest = FreshnessStatement { cluster, master_list, nonces: tree.root(), age_seconds_max };
    let signature =
        replica.sign(&Signable::Newest(newest.clone())).await.map_err(|error| error.to_string())?;
    Ok(Signed::from_parts(&newest, signature))
}
