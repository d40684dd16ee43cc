//! Leadership transfers, requested through the API while the cluster is under load.

use super::{InjectedFault, Nemesis};
use crate::real::testbed::{CHANGE_TIMEOUT, Testbed};
use anyhow::Context;
use async_trait::async_trait;
use saltern_api_types::endpoints::{Endpoint, TransferLeader};
use saltern_api_types::member::{TransferRequest, TransferResponse};
use std::ops::Range;
use std::time::Duration;

/// The maximum number of transfer requests for one fault.
const TRIES: usize = 5;

/// The pause between two transfer requests.
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// A nemesis that transfers the leadership to a random follower.
#[derive(Default)]
pub struct LeaderTransfer {
    /// The index of the leader before the last transfer request.
    old_leader: Option<usize>,
    /// The response to the last transfer request, or `None` if it failed or timed out.
    response: Option<TransferResponse>,
}

#[async_trait]
impl Nemesis for LeaderTransfer {
    fn name(&self) -> &'static str {
        "lead"
    }

    fn hold_ms(&self) -> Range<u64> {
        100..800
    }

    /// Asks the cluster to transfer the leadership to a follower, with up to `TRIES` attempts.
    /// Returns the description of the last attempt, even if it failed. The stored response shows
    /// later whether the leader changed.
    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        let mut last_fault = None;
        for _ in 0..TRIES {
            let from = testbed.wait_for_leader().await?;
            let to = testbed.choose_follower().await;
            let name = testbed.name(to);
            let request = TransferRequest { to: Some(name.clone()), dry_run: false };

            testbed.mark_fault_start();
            let mut client = testbed.client();
            let pending = client.send(TransferLeader.body(&request));

            // A timeout or an error leaves no response.
            let response =
                tokio::time::timeout(CHANGE_TIMEOUT, pending).await.ok().and_then(Result::ok);
            self.old_leader = Some(from);
            self.response = response.map(|response| response.value);

            let description =
                format!("leadership handed over: from {} to {name}", testbed.name(from));
            last_fault = Some(InjectedFault::new(description, testbed.names(&[from])));
            if self.response.as_ref().is_some_and(|response| response.changed) {
                break;
            }

            // The transfer is refused if the chosen follower lags or has just restarted. Try again,
            // possibly with another follower.
            tokio::time::sleep(RETRY_PAUSE).await;
        }

        last_fault.context("no transfer was requested")
    }

    async fn evidence(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let Some(leader) = testbed.leader().await else { return Ok(None) };
        let transfer = self.response.as_ref().filter(|response| response.changed);
        if Some(leader) == self.old_leader && transfer.is_none() {
            return Ok(None);
        }

        let took =
            transfer.map(|transfer| format!(", {} ms", transfer.took_ms)).unwrap_or_default();
        Ok(Some(format!("{} leads{took}", testbed.name(leader))))
    }

    async fn heal(&mut self, _testbed: &mut Testbed) -> anyhow::Result<()> {
        Ok(())
    }
}
