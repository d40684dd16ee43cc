//! Rolling restarts. One master after another is drained, stopped with SIGTERM, restarted, and
//! undrained so that it accepts minions again.

use super::{InjectedFault, Nemesis};
use crate::real::testbed::{CHANGE_TIMEOUT, Testbed, UP_TIMEOUT};
use anyhow::Context;
use async_trait::async_trait;
use saltern_api_types::endpoints::{ChangeMember, Endpoint};
use saltern_api_types::member::{MemberChange, MemberRequest};
use std::ops::Range;
use std::time::Duration;

/// The pause between two requests while a membership change is incomplete.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A nemesis that drains and gracefully restarts each master in turn.
#[derive(Default)]
pub struct RollingRestart {
    /// The number of faults so far, which selects the next master.
    next: usize,
    /// The index of the drained master, and its exit code if it exited normally.
    stopped: Option<(usize, Option<i32>)>,
}

#[async_trait]
impl Nemesis for RollingRestart {
    fn name(&self) -> &'static str {
        "roll"
    }

    fn hold_ms(&self) -> Range<u64> {
        50..300
    }

    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        let spared = testbed.layout.spared;
        let number = spared + self.next % (testbed.masters() - spared);
        self.next += 1;
        testbed.mark_fault_start();
        change_membership(testbed, MemberChange::Drain, number).await?;
        let process = testbed.cluster.fleet.masters[number].process.as_mut();
        let process = process.context("the master is not running")?;
        process.terminate();
        let exit = process.wait(UP_TIMEOUT).await;
        testbed.cluster.fleet.masters[number].process = None;
        self.stopped = Some((number, exit.and_then(|exit| exit.status.code())));
        let names = testbed.names(&[number]);
        Ok(InjectedFault::new(format!("drained and restarted: {}", testbed.name(number)), names))
    }

    async fn evidence(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        Ok(self
            .stopped
            .filter(|(_, code)| *code == Some(0))
            .map(|_| "it was drained and ended with 0".into()))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        let Some((number, code)) = self.stopped.take() else { return Ok(()) };
        testbed.start(number)?;
        testbed.cluster.wait_for_serving(number, UP_TIMEOUT).await?;
        change_membership(testbed, MemberChange::Undrain, number).await?;
        anyhow::ensure!(code == Some(0), "after SIGTERM, its exit code was {code:?} and not 0");
        Ok(())
    }
}

/// Requests a membership change for master `number`, and repeats the request until the cluster
/// reports it as complete.
///
/// Fails if the change is not complete after twice [`UP_TIMEOUT`].
pub async fn change_membership(
    testbed: &Testbed,
    change: MemberChange,
    number: usize,
) -> anyhow::Result<()> {
    let name = testbed.name(number);
    let request = MemberRequest { change, master: name.clone(), master_list: None, dry_run: false };
    let deadline = testbed.context.now() + 2 * UP_TIMEOUT;
    let mut last_result = String::from("nothing");
    while testbed.context.now() < deadline {
        // Do not send the request to the affected master, which may be about to leave.
        let mut client = testbed.client_without(&[number]);
        let pending = client.send(ChangeMember.body(&request));
        match tokio::time::timeout(CHANGE_TIMEOUT, pending).await {
            Ok(Ok(response)) if response.value.complete => return Ok(()),
            Ok(Ok(response)) => last_result = format!("{:?}", response.value.waits_for),
            Ok(Err(error)) => last_result = error.to_string(),
            Err(_) => last_result = "no answer".into(),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    anyhow::bail!("{change} {name} takes too long; last seen: {last_result}")
}
