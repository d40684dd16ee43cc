//! Leadership is handed over on request, under load.

use super::{Made, Nemesis};
use crate::real::testbed::{CHANGE_TIMEOUT, Testbed};
use anyhow::Context;
use async_trait::async_trait;
use saltern_wire::api::member::{TransferAnswer, TransferRequest};
use std::ops::Range;
use std::time::Duration;

/// How often it is asked for until another master takes over.
const TRIES: usize = 5;

/// Pause between two of them.
const AGAIN: Duration = Duration::from_millis(300);

/// Hand-overs.
#[derive(Default)]
pub struct Lead {
    from: Option<usize>,
    answer: Option<TransferAnswer>,
}

#[async_trait]
impl Nemesis for Lead {
    fn name(&self) -> &'static str {
        "lead"
    }

    fn hold_ms(&self) -> Range<u64> {
        100..800
    }

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        let mut last = None;
        for _ in 0..TRIES {
            let from = testbed.leader_soon().await?;
            let to = testbed.follower().await;
            let name = testbed.name(to);
            let request = TransferRequest { to: Some(name.clone()), dry_run: false };
            testbed.harm();
            let mut client = testbed.client();
            let asked = client.post::<_, TransferAnswer>("/v1/cluster/transfer-leader", &request);
            let answer =
                tokio::time::timeout(CHANGE_TIMEOUT, asked).await.ok().and_then(Result::ok);
            (self.from, self.answer) = (Some(from), answer.map(|answer| answer.value));
            let words = format!("leadership handed over: from {} to {name}", testbed.name(from));
            last = Some(Made::new(words, testbed.names(&[from])));
            if self.answer.as_ref().is_some_and(|answer| answer.changed) {
                break;
            }

            // Refused while the one who is to lead lags, or has just come back: another one may
            // not.
            tokio::time::sleep(AGAIN).await;
        }

        last.context("it was asked for at least once")
    }

    async fn observed(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let leader = testbed.leader().await;
        let told = self.answer.as_ref().filter(|answer| answer.changed);
        let Some(leader) = leader.filter(|leader| Some(*leader) != self.from || told.is_some())
        else {
            return Ok(None);
        };

        let took = told.map(|told| format!(", {} ms", told.took_ms)).unwrap_or_default();
        Ok(Some(format!("{} leads{took}", testbed.name(leader))))
    }

    async fn heal(&mut self, _testbed: &mut Testbed) -> anyhow::Result<()> {
        Ok(())
    }
}
