//! Proves to minions which master list is the newest: a majority signs once for a whole batch of
//! requests.

use saltern_consensus::pki::signer::Signable;
use saltern_consensus::replica::Replica;
use saltern_wire::cast;
use saltern_wire::crypto::Signed;
use saltern_wire::freshness::{FreshnessProof, NONCES_MAX, Newest, Nonce, NonceTree};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Pause before a majority that did not sign is asked again.
const AGAIN_AFTER: Duration = Duration::from_millis(250);

/// So many questions for one signature mean that a fleet is starting.
const LARGE_BATCH: usize = 8;

/// Pause after such a signature, in which more questions gather: each signature costs the masters
/// as much as many handshakes.
const GATHER: Duration = Duration::from_millis(250);

/// A minion's question, and where the answer goes.
type Asked = (Nonce, oneshot::Sender<FreshnessProof>);

/// Takes questions. They are answered by the future that comes with it.
pub(crate) struct Prover(mpsc::Sender<Asked>);

impl Prover {
    /// Has the masters of `replica` sign. The future answers for ever.
    pub fn new(replica: Arc<dyn Replica>) -> (Self, impl Future<Output = ()>) {
        let (asks, waiting) = mpsc::channel(NONCES_MAX);
        (Self(asks), answer_all(replica, waiting))
    }

    /// Which master list is the newest, once a majority says so. `None` if this master is stopping.
    pub(crate) async fn prove(&self, nonce: Nonce) -> Option<FreshnessProof> {
        let (answer, answered) = oneshot::channel();
        self.0.send((nonce, answer)).await.ok()?;
        answered.await.ok()
    }
}

async fn answer_all(replica: Arc<dyn Replica>, mut waiting: mpsc::Receiver<Asked>) {
    let mut asked: Vec<Asked> = Vec::new();
    loop {
        if asked.is_empty() {
            if waiting.recv_many(&mut asked, NONCES_MAX).await == 0 {
                return;
            }
        } else {
            tokio::time::sleep(AGAIN_AFTER).await;
            while asked.len() < NONCES_MAX
                && let Ok(more) = waiting.try_recv()
            {
                asked.push(more);
            }
        }

        // A minion that has left meanwhile asks another master.
        asked.retain(|(_, answer)| !answer.is_closed());
        if asked.is_empty() {
            continue;
        }

        let tree = NonceTree::new(&asked.iter().map(|(nonce, _)| *nonce).collect::<Vec<_>>());
        match sign(&*replica, &tree).await {
            Ok(newest) => {
                let is_large = asked.len() >= LARGE_BATCH;
                for (place, (_, answer)) in asked.drain(..).enumerate() {
                    let leaf = cast::saturating::<u32>(place);
                    let proof =
                        FreshnessProof { newest: newest.clone(), leaf, beside: tree.beside(place) };
                    // It may have left in this moment.
                    let _ = answer.send(proof);
                }

                if is_large {
                    tokio::time::sleep(GATHER).await;
                }
            }
            Err(cause) => {
                tracing::info!(
                    cause,
                    minions = asked.len(),
                    "minions that start wait for a majority of the masters"
                )
            }
        }
    }
}

async fn sign(replica: &dyn Replica, tree: &NonceTree) -> Result<Signed<Newest>, String> {
    let master_list = replica.tables().master_list().ok_or("there is no cluster yet")?;
    let master_list = master_list.peek().map_err(|error| error.to_string())?;
    let cluster = master_list.cluster;
    let master_list = (master_list.generation, master_list.version);
    let age_seconds_max = replica.tables().settings().auth_max_stale_seconds;
    let newest = Newest { cluster, master_list, nonces: tree.root(), age_seconds_max };
    let signature =
        replica.sign(&Signable::Newest(newest.clone())).await.map_err(|error| error.to_string())?;
    Ok(Signed::with(&newest, signature))
}
