//! Membership changes. A master is either demoted and promoted again, or removed permanently and
//! replaced by a new master with the same name.

use super::roll::change_membership;
use super::{InjectedFault, Nemesis};
use crate::real::testbed::{Testbed, UP_TIMEOUT};
use anyhow::{Context, ensure};
use async_trait::async_trait;
use saltern_api_types::endpoints::{CreateJoinToken, Endpoint};
use saltern_api_types::member::MemberChange;
use saltern_wire::MasterId;
use std::ops::Range;
use std::path::Path;

/// The exit code of a master that was removed from the cluster (`EX_NOPERM` in sysexits.h).
const EXIT_REMOVED: i32 = 77;

/// A nemesis that alternates between removing a master and demoting one to a learner.
#[derive(Default)]
pub struct Membership {
    /// The number of faults so far, which selects the next kind of change.
    next: usize,
    /// The change that has not been healed yet.
    active_change: Option<ActiveMemberChange>,
}

/// A removal or demotion of a master that has not been undone yet.
struct ActiveMemberChange {
    /// The index of the master in the testbed.
    number: usize,
    /// Whether the master was removed rather than demoted.
    removed: bool,
    /// The master's Raft id before the change.
    id: MasterId,
    /// The evidence that the change took effect, if there is any.
    evidence: Option<String>,
}

#[async_trait]
impl Nemesis for Membership {
    fn name(&self) -> &'static str {
        "member"
    }

    fn hold_ms(&self) -> Range<u64> {
        300..1_500
    }

    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        let removed = self.next.is_multiple_of(2);

        // The leader is removed every fourth time.
        let with_leader = self.next % 4 == 2;
        self.next += 1;
        let number = testbed.choose_masters(1, with_leader).await[0];
        let id = id_of(testbed, number).await?;
        testbed.mark_fault_start();
        let evidence =
            if removed { remove(testbed, number).await? } else { demote(testbed, number).await? };
        self.active_change = Some(ActiveMemberChange { number, removed, id, evidence });
        let verb = if removed { "removed" } else { "demoted" };
        Ok(InjectedFault::new(
            format!("member {verb}: {}", testbed.name(number)),
            testbed.names(&[number]),
        ))
    }

    async fn evidence(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        Ok(self.active_change.as_ref().and_then(|active| active.evidence.clone()))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        let Some(ActiveMemberChange { number, removed, id, .. }) = self.active_change.take() else {
            return Ok(());
        };
        if !removed {
            return change_membership(testbed, MemberChange::Promote, number).await;
        }

        wipe_and_join(testbed, number).await?;
        testbed.cluster.wait_for_serving(number, UP_TIMEOUT).await?;
        testbed.wait_for_voters().await?;
        let new_id = id_of(testbed, number).await?;
        ensure!(
            new_id != id,
            "{} came back under the number {id} that it had",
            testbed.name(number)
        );
        Ok(())
    }
}

/// Returns the Raft id of master `number`, as listed by any running master that has a quorum.
///
/// Fails if no such master lists it within [`UP_TIMEOUT`].
pub async fn id_of(testbed: &Testbed, number: usize) -> anyhow::Result<MasterId> {
    let name = testbed.name(number);
    let deadline = testbed.context.now() + UP_TIMEOUT;
    loop {
        for other in testbed.running() {
            let status = testbed.status(other).await.filter(|status| status.quorum);
            let member = status
                .and_then(|status| status.members.into_iter().find(|member| member.name == name));
            if let Some(member) = member {
                return Ok(member.id);
            }
        }
        ensure!(testbed.context.now() < deadline, "no master lists {name}");
    }
}

/// Demotes a master to a learner. Returns a description of the evidence if another master then
/// lists it as a learner.
async fn demote(testbed: &mut Testbed, number: usize) -> anyhow::Result<Option<String>> {
    change_membership(testbed, MemberChange::Demote, number).await?;
    let name = testbed.name(number);
    let witness = testbed.running().into_iter().find(|other| *other != number);
    let witness = witness.context("no other master is running")?;
    let status = testbed.status(witness).await;
    let role = status
        .and_then(|status| status.members.into_iter().find(|member| member.name == name))
        .map(|member| member.role);
    Ok(role.filter(|role| role == "learner").map(|_| format!("{name} was a learner")))
}

/// Removes a running master from the cluster and waits for it to exit by itself. Returns a
/// description of the evidence if the exit code shows that the master noticed its removal, and
/// `None` for any other exit.
///
/// Fails if the master was not running, or if the removal or the exit takes too long.
pub async fn remove(testbed: &mut Testbed, number: usize) -> anyhow::Result<Option<String>> {
    change_membership(testbed, MemberChange::Remove, number).await?;
    let name = testbed.name(number);
    let process = testbed.cluster.fleet.masters[number].process.as_mut();
    let process = process.context("the master is not running")?;
    let exit = process
        .wait(UP_TIMEOUT)
        .await
        .with_context(|| format!("{name} was removed but keeps running"))?;
    testbed.cluster.fleet.masters[number].process = None;
    let code = exit.status.code();
    Ok((code == Some(EXIT_REMOVED)).then(|| format!("{name} ended with {EXIT_REMOVED} by itself")))
}

/// Deletes the data of a stopped master, joins it to the cluster as a new member with the same
/// name, and starts it.
///
/// Fails if the data cannot be deleted, no join token can be obtained, or the join or the start
/// fails.
pub async fn wipe_and_join(testbed: &mut Testbed, number: usize) -> anyhow::Result<()> {
    delete_contents(&testbed.cluster.fleet.masters[number].data())?;
    let token = request_join_token(testbed).await?;
    testbed.cluster.fleet.join(number, &token)?;
    testbed.start(number)
}

/// Requests a single-use join token from any running master, retrying until [`UP_TIMEOUT`].
async fn request_join_token(testbed: &Testbed) -> anyhow::Result<String> {
    use saltern_api_types::JoinTokenRequest;

    let request = JoinTokenRequest { ttl_ms: 600_000, uses: 1 };
    let deadline = testbed.context.now() + UP_TIMEOUT;
    loop {
        match testbed.client().send(CreateJoinToken.body(&request)).await {
            Ok(response) => return Ok(response.value.token),
            Err(error) => ensure!(testbed.context.now() < deadline, "no token: {error}"),
        }
    }
}

/// Deletes the contents of `dir` but not the directory itself, which may be a mount point.
///
/// Fails if an entry cannot be listed or deleted.
pub fn delete_contents(dir: &Path) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() { std::fs::remove_dir_all(&path)? } else { std::fs::remove_file(&path)? }
    }
    Ok(())
}
