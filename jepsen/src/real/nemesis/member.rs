//! Membership: a master is demoted and promoted again, or removed for good and another one joins
//! under its name.

use super::roll::change;
use super::{Made, Nemesis};
use crate::real::testbed::{Testbed, UP_TIMEOUT};
use anyhow::{Context, ensure};
use async_trait::async_trait;
use saltern_wire::MasterId;
use saltern_wire::api::member::MemberChange;
use std::ops::Range;
use std::path::Path;

/// How a removed master ends (sysexits.h: no permission).
const EXIT_REMOVED: i32 = 77;

/// Changes of the members.
#[derive(Default)]
pub struct Membership {
    next: usize,
    struck: Option<Struck>,
}

struct Struck {
    number: usize,
    removed: bool,
    /// Its number before.
    id: MasterId,
    seen: Option<String>,
}

#[async_trait]
impl Nemesis for Membership {
    fn name(&self) -> &'static str {
        "member"
    }

    fn hold_ms(&self) -> Range<u64> {
        300..1_500
    }

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        let removed = self.next.is_multiple_of(2);

        // The leader is removed every fourth time.
        let with_leader = self.next % 4 == 2;
        self.next += 1;
        let number = testbed.draw(1, with_leader).await[0];
        let id = id_of(testbed, number).await?;
        testbed.harm();
        let seen =
            if removed { remove(testbed, number).await? } else { demote(testbed, number).await? };
        self.struck = Some(Struck { number, removed, id, seen });
        let word = if removed { "removed" } else { "demoted" };
        Ok(Made::new(format!("member {word}: {}", testbed.name(number)), testbed.names(&[number])))
    }

    async fn observed(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        Ok(self.struck.as_ref().and_then(|struck| struck.seen.clone()))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        let Some(Struck { number, removed, id, .. }) = self.struck.take() else { return Ok(()) };
        if !removed {
            return change(testbed, MemberChange::Promote, number).await;
        }

        join_anew(testbed, number).await?;
        testbed.cluster.wait_for_serving(number, UP_TIMEOUT).await?;
        testbed.wait_for_voters().await?;
        let fresh = id_of(testbed, number).await?;
        ensure!(
            fresh != id,
            "{} came back under the number {id} that it had",
            testbed.name(number)
        );
        Ok(())
    }
}

/// The number of a master, as another one sees it.
pub async fn id_of(testbed: &Testbed, number: usize) -> anyhow::Result<MasterId> {
    let name = testbed.name(number);
    let end = testbed.site.now() + UP_TIMEOUT;
    loop {
        for asked in testbed.running() {
            let status = testbed.status(asked).await.filter(|status| status.quorum);
            let member = status
                .and_then(|status| status.members.into_iter().find(|member| member.name == name));
            if let Some(member) = member {
                return Ok(member.id);
            }
        }
        ensure!(testbed.site.now() < end, "no master lists {name}");
    }
}

async fn demote(testbed: &mut Testbed, number: usize) -> anyhow::Result<Option<String>> {
    change(testbed, MemberChange::Demote, number).await?;
    let name = testbed.name(number);
    let asked =
        testbed.running().into_iter().find(|other| *other != number).context("another one runs")?;
    let status = testbed.status(asked).await;
    let role = status
        .and_then(|status| status.members.into_iter().find(|member| member.name == name))
        .map(|member| member.role);
    Ok(role.filter(|role| role == "learner").map(|_| format!("{name} was a learner")))
}

/// Removes a master that runs, and waits for its own end.
pub async fn remove(testbed: &mut Testbed, number: usize) -> anyhow::Result<Option<String>> {
    change(testbed, MemberChange::Remove, number).await?;
    let name = testbed.name(number);
    let process = testbed.cluster.fleet.masters[number].process.as_mut().context("it ran")?;
    let ending = process
        .wait(UP_TIMEOUT)
        .await
        .with_context(|| format!("{name} was removed and goes on"))?;
    testbed.cluster.fleet.masters[number].process = None;
    let code = ending.status.code();
    Ok((code == Some(EXIT_REMOVED)).then(|| format!("{name} ended with {EXIT_REMOVED} by itself")))
}

/// Empties a master's disk, joins it as a new one under its name and starts it.
pub async fn join_anew(testbed: &mut Testbed, number: usize) -> anyhow::Result<()> {
    empty(&testbed.cluster.fleet.masters[number].data())?;
    let token = token(testbed).await?;
    testbed.cluster.fleet.join(number, &token)?;
    testbed.start(number)
}

/// A token for one master, from any master that gives one.
async fn token(testbed: &Testbed) -> anyhow::Result<String> {
    use saltern_wire::api::{JoinTokenRequest, JoinTokenView};

    let request = JoinTokenRequest { ttl_ms: 600_000, uses: 1 };
    let end = testbed.site.now() + UP_TIMEOUT;
    loop {
        match testbed.client().post::<_, JoinTokenView>("/v1/cluster/join-token", &request).await {
            Ok(answer) => return Ok(answer.value.token),
            Err(error) => ensure!(testbed.site.now() < end, "no token: {error}"),
        }
    }
}

/// Deletes what is in a directory, which may be a mount, and leaves the directory.
pub fn empty(dir: &Path) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() { std::fs::remove_dir_all(&path)? } else { std::fs::remove_file(&path)? }
    }
    Ok(())
}
