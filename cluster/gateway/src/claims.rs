//! Combines the claims of all stock minions at this master into few log entries.

use crate::context::{Context, RETRY_PAUSE};
use saltern_consensus::handle::ProposeRequest;
use saltern_delivery::inbox::to_call_result;
use saltern_store::command::{Command, Reply};
use saltern_store::gateway::{Claim, GatewayCommand};
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, oneshot};

/// The maximum number of claims in one log entry.
const BATCH_MAX: usize = 1024;

/// The time for which a claim waits for others. A job is offered to its minions at the same moment,
/// so their claims can share one log entry.
const LINGER: Duration = Duration::from_millis(2);

/// A claim, and the channel that gets whether it has won.
type Waiting = (Claim, oneshot::Sender<bool>);

/// The claims that wait for a log entry. Each subscription has at most one.
pub(crate) struct Claims {
    sender: mpsc::Sender<Waiting>,
    receiver: Mutex<mpsc::Receiver<Waiting>>,
}

impl Default for Claims {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(BATCH_MAX);
        Self { sender, receiver: Mutex::new(receiver) }
    }
}

impl Claims {
    /// Commits `claim`, and returns whether it has won. Waits for as long as the cluster cannot
    /// decide, because a claim whose result is unknown may have won.
    pub(crate) async fn submit(&self, claim: Claim) -> bool {
        let (sender, verdict) = oneshot::channel();
        self.sender.send((claim, sender)).await.is_ok() && verdict.await == Ok(true)
    }

    /// Proposes the waiting claims, one log entry at a time. It never returns.
    pub(crate) async fn run(&self, context: &Context) {
        let mut receiver = self.receiver.lock().await;
        let mut batch = Vec::new();
        loop {
            batch.retain(|(_, sender): &Waiting| !sender.is_closed());
            if batch.is_empty() {
                batch.extend(receiver.recv().await);
                tokio::time::sleep(LINGER).await;
                batch.extend(std::iter::from_fn(|| receiver.try_recv().ok()).take(BATCH_MAX - 1));
                continue;
            }

            let claims = batch.iter().map(|(claim, _)| *claim).collect();
            let proposal = ProposeRequest::bulk(Command::Gateway(GatewayCommand::Claim(claims)));
            match to_call_result(context.consensus.propose(proposal).await) {
                Ok((Reply::Claimed(verdicts), _)) => {
                    let decided = batch.drain(..verdicts.len().min(batch.len()));
                    for ((_, sender), has_won) in decided.zip(verdicts) {
                        // If the subscription has ended, the next one finds the job missing.
                        let _ = sender.send(has_won);
                    }
                }
                result => {
                    tracing::debug!(?result, "cannot claim jobs for stock minions yet; retrying");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}
