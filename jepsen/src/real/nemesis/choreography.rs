//! What broke others: faults of several kinds at one time, in the order in which they hurt.
//!
//! - NATS JetStream 2.12 (Jepsen, 2025): the power of one fails while another is cut off and a third stands still. Here: one follower
//!   is cut off, one is paused, the leader loses its power or is killed; then the paused one, who knows least, wakes up among those
//!   that vote.
//! - etcd (Jepsen, 3.4 and its robustness tests): the members change while the leader is killed.

use super::member::{id_of, join_anew, remove};
use super::partition::apply;
use super::power::lose;
use super::{Made, Nemesis};
use crate::real::ground::{Ground, Member, UP_TIMEOUT};
use crate::real::net::grudge::Grudge;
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

    async fn make(&mut self, ground: &mut Ground) -> anyhow::Result<Made> {
        ground.leader_soon().await?;
        let drawn = ground.draw(3, true).await;
        let (leader, paused, cut) = (drawn[0], drawn[1], drawn[2]);
        self.dropped_before = ground.net.dropped()?;
        let rest: Vec<usize> =
            (0..ground.masters()).filter(|number| *number != cut).chain(ground.net.others()).collect();
        // The pause first: what is written from here on is not known to the one who sleeps.
        self.asleep = ground.freeze(paused).await?;
        self.paused = Some(paused);
        tokio::time::sleep(STEP).await;
        apply(ground, &Grudge::apart(&[cut], &rest))?;
        // With three of five gone there is no majority.
        ground.apart.mark(0..ground.masters());
        tokio::time::sleep(STEP).await;
        if ground.disks.is_some() {
            lose(ground, &[Member::Master(leader)]).await?;
        } else {
            ground.kill(leader);
        }
        self.struck = Some(leader);
        let (power, names) = (ground.disks.is_some(), ground.names(&drawn));
        let word = if power { "lost its power" } else { "was killed" };
        let words = format!(
            "nats: {} is paused, {} is cut off, {}, who led, {word}",
            ground.name(paused),
            ground.name(cut),
            ground.name(leader)
        );
        Ok(Made::new(words, names))
    }

    async fn observed(&mut self, ground: &mut Ground) -> anyhow::Result<Option<String>> {
        let dropped = ground.net.dropped()?.saturating_sub(self.dropped_before);
        let all = dropped > 0 && self.asleep && self.struck.is_some();
        Ok(all.then(|| format!("{dropped} packets dropped, one asleep, one gone")))
    }

    async fn heal(&mut self, ground: &mut Ground) -> anyhow::Result<()> {
        // Whoever slept wakes up first, and votes for those that are there.
        if let Some(paused) = self.paused.take() {
            ground.thaw(paused);
        }
        tokio::time::sleep(STEP).await;
        if let Some(struck) = self.struck.take() {
            ground.start_member(Member::Master(struck))?;
        }
        tokio::time::sleep(STEP).await;
        Ok(ground.net.heal()?)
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

    async fn make(&mut self, ground: &mut Ground) -> anyhow::Result<Made> {
        let leader = ground.leader_soon().await?;
        let gone = ground.follower().await;
        let before = id_of(ground, gone).await?;
        let names = ground.names(&[leader, gone]);
        let words = format!(
            "etcd: {} is removed and joins anew while {}, who led, is killed",
            ground.name(gone),
            ground.name(leader)
        );
        ground.harm();
        let removed = remove(ground, gone).await?;
        self.gone = Some(gone);
        // One who joins takes a while to vote: the leader dies in the middle of it.
        join_anew(ground, gone).await?;
        let killed = ground.kill(leader);
        tokio::time::sleep(STEP).await;
        ground.start(leader)?;
        ground.cluster.wait_for_serving(leader, UP_TIMEOUT).await?;
        ground.cluster.wait_for_serving(gone, UP_TIMEOUT).await?;
        let after = id_of(ground, gone).await?;
        let all = removed.filter(|_| killed && after != before);
        self.seen = all.map(|removed| format!("{removed}; it is {after} and was {before}; the leader's process ended"));
        Ok(Made::new(words, names))
    }

    async fn observed(&mut self, _ground: &mut Ground) -> anyhow::Result<Option<String>> {
        Ok(self.seen.clone())
    }

    async fn heal(&mut self, ground: &mut Ground) -> anyhow::Result<()> {
        self.gone = None;
        self.seen = None;
        ground.wait_for_voters().await
    }
}
