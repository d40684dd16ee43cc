//! A rolling restart: one master after the other is drained, asked to end, started, and takes
//! minions again.

use super::{Made, Nemesis};
use crate::real::testbed::{CHANGE_TIMEOUT, Testbed, UP_TIMEOUT};
use anyhow::Context;
use async_trait::async_trait;
use saltern_wire::api::member::{MemberAnswer, MemberChange, MemberRequest};
use std::ops::Range;
use std::time::Duration;

/// Pause between two looks at a change.
const LOOK: Duration = Duration::from_millis(100);

/// Rolling restarts.
#[derive(Default)]
pub struct Roll {
    next: usize,
    /// Who was drained, and how its process ended.
    ended: Option<(usize, Option<i32>)>,
}

#[async_trait]
impl Nemesis for Roll {
    fn name(&self) -> &'static str {
        "roll"
    }

    fn hold_ms(&self) -> Range<u64> {
        50..300
    }

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        let number = self.next % testbed.masters();
        self.next += 1;
        testbed.harm();
        change(testbed, MemberChange::Drain, number).await?;
        let process = testbed.cluster.fleet.masters[number].process.as_mut().context("it runs")?;
        process.terminate();
        let ending = process.wait(UP_TIMEOUT).await;
        testbed.cluster.fleet.masters[number].process = None;
        self.ended = Some((number, ending.and_then(|ending| ending.status.code())));
        let names = testbed.names(&[number]);
        Ok(Made::new(format!("drained and restarted: {}", testbed.name(number)), names))
    }

    async fn observed(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        Ok(self
            .ended
            .filter(|(_, code)| *code == Some(0))
            .map(|_| "it was drained and ended with 0".into()))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        let Some((number, _)) = self.ended.take() else { return Ok(()) };
        testbed.start(number)?;
        testbed.cluster.wait_for_serving(number, UP_TIMEOUT).await?;
        change(testbed, MemberChange::Undrain, number).await
    }
}

/// Asks for a change of one master, again and again until the group has followed.
pub async fn change(testbed: &Testbed, change: MemberChange, number: usize) -> anyhow::Result<()> {
    let name = testbed.name(number);
    let request = MemberRequest { change, master: name.clone(), master_list: None, dry_run: false };
    let end = testbed.site.now() + 2 * UP_TIMEOUT;
    let mut last = String::from("nothing");
    while testbed.site.now() < end {
        // The master that is to go is not asked.
        let mut client = testbed.client_without(&[number]);
        let asked = client.post::<_, MemberAnswer>("/v1/cluster/members", &request);
        match tokio::time::timeout(CHANGE_TIMEOUT, asked).await {
            Ok(Ok(answer)) if answer.value.complete => return Ok(()),
            Ok(Ok(answer)) => last = format!("{:?}", answer.value.waits_for),
            Ok(Err(error)) => last = error.to_string(),
            Err(_) => last = "no answer".into(),
        }
        tokio::time::sleep(LOOK).await;
    }

    anyhow::bail!("{change} {name} takes too long; last seen: {last}")
}
