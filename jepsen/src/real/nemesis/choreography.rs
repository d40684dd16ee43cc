//! What broke other systems: faults of several kinds at one time, in the order in which they hurt.
//!
//! - NATS JetStream 2.12 (Jepsen, 2025): the power of one fails while another is cut off and a
//!   third stands still. Here: one follower is cut off, one is paused, the leader loses its power
//!   or is killed; then the paused one, who knows least, wakes up among those that vote.
//! - etcd (Jepsen, 3.4 and its robustness tests): the members change while the leader is killed.

use super::member::{id_of, join_anew, remove};
use super::partition::apply;
use super::power::lose;
use super::{Made, Nemesis};
use crate::real::net::grudge::Grudge;
use crate::real::testbed::{Member, Testbed, UP_TIMEOUT};
use async_trait::async_trait;
use std::ops::Range;
use std::time::Duration;

/// How long the members that are left may take to lead themselves before the next step.
const STEP: Duration = Duration::from_millis(600);

/// Power loss of one, a partition and a pause.
#[derive(Default)]
pub struct Nats {
    dropped_before: u64,
    paused: Option<usize>,
    struck: Option<usize>,
    asleep: bool,
}

#[async_trait]
impl Nemesis for Nats {
    fn name(&self) -> &'static str {
        "nats"
    }

    fn hold_ms(&self) -> Range<u64> {
        800..2_000
    }

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        testbed.leader_soon().await?;
        let drawn = testbed.draw(3, true).await;
        let leader = drawn[0];
        let paused = drawn[1];
        let cut = drawn[2];
        self.dropped_before = testbed.net.dropped()?;
        let rest: Vec<usize> = (0..testbed.masters())
            .filter(|number| *number != cut)
            .chain(testbed.net.others())
            .collect();

        // The pause first: what is written from here on is not known to the one who sleeps.
        self.asleep = testbed.freeze(paused).await?;
        self.paused = Some(paused);
        tokio::time::sleep(STEP).await;
        apply(testbed, &Grudge::apart(&[cut], &rest))?;

        // With three of five gone there is no majority.
        testbed.apart.mark(0..testbed.masters());
        tokio::time::sleep(STEP).await;
        if testbed.disks.is_some() {
            lose(testbed, &[Member::Master(leader)]).await?;
        } else {
            testbed.kill(leader);
        }

        self.struck = Some(leader);
        let power = testbed.disks.is_some();
        let names = testbed.names(&drawn);

        let word = if power { "lost its power" } else { "was killed" };
        let words = format!(
            "nats: {} is paused, {} is cut off, {}, who led, {word}",
            testbed.name(paused),
            testbed.name(cut),
            testbed.name(leader)
        );

        Ok(Made::new(words, names))
    }

    async fn observed(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let dropped = testbed.net.dropped()?.saturating_sub(self.dropped_before);
        let all = dropped > 0 && self.asleep && self.struck.is_some();
        Ok(all.then(|| format!("{dropped} packets dropped, one asleep, one gone")))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        // The paused master wakes up first, and votes for those that are there.
        if let Some(paused) = self.paused.take() {
            testbed.thaw(paused);
        }

        tokio::time::sleep(STEP).await;
        if let Some(struck) = self.struck.take() {
            testbed.start_member(Member::Master(struck))?;
        }

        tokio::time::sleep(STEP).await;
        Ok(testbed.net.heal()?)
    }
}

/// The members change while the leader is killed.
#[derive(Default)]
pub struct Etcd {
    gone: Option<usize>,
    seen: Option<String>,
}

#[async_trait]
impl Nemesis for Etcd {
    fn name(&self) -> &'static str {
        "etcd"
    }

    fn hold_ms(&self) -> Range<u64> {
        200..800
    }

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        let leader = testbed.leader_soon().await?;
        let gone = testbed.follower().await;
        let before = id_of(testbed, gone).await?;
        let names = testbed.names(&[leader, gone]);
        let words = format!(
            "etcd: {} is removed and joins anew while {}, who led, is killed",
            testbed.name(gone),
            testbed.name(leader)
        );
        testbed.harm();
        let removed = remove(testbed, gone).await?;
        self.gone = Some(gone);

        // One who joins takes a while to vote: the leader dies in the middle of it.
        join_anew(testbed, gone).await?;
        let killed = testbed.kill(leader);
        tokio::time::sleep(STEP).await;
        testbed.start(leader)?;
        testbed.cluster.wait_for_serving(leader, UP_TIMEOUT).await?;
        testbed.cluster.wait_for_serving(gone, UP_TIMEOUT).await?;
        let after = id_of(testbed, gone).await?;
        let all = removed.filter(|_| killed && after != before);
        self.seen = all.map(|removed| {
            format!("{removed}; it is {after} and was {before}; the leader's process ended")
        });
        Ok(Made::new(words, names))
    }

    async fn observed(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        Ok(self.seen.clone())
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        self.gone = None;
        self.seen = None;
        testbed.wait_for_voters().await
    }
}
