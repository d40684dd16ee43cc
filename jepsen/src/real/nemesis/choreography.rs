//! Combinations of faults that broke other systems, injected in the order in which they do the most
//! damage.
//!
//! - NATS JetStream 2.12 (Jepsen, 2025): one node loses power while a second is partitioned and a
//!   third is paused. Here one follower is paused, another is cut off, and the leader loses power
//!   or is killed. Then the paused follower, which has the oldest log, resumes and takes part in
//!   the election.
//! - etcd (Jepsen, 3.4, and its robustness tests): the membership changes while the leader is
//!   killed.

use super::member::{id_of, remove, wipe_and_join};
use super::partition::apply_partition;
use super::power::simulate_power_loss;
use super::{InjectedFault, Nemesis};
use crate::real::net::grudge::Grudge;
use crate::real::testbed::{Member, Testbed, UP_TIMEOUT};
use async_trait::async_trait;
use std::ops::Range;
use std::time::Duration;

/// The pause between two steps of a combined fault. It gives the remaining masters time to elect a
/// leader.
const STEP_PAUSE: Duration = Duration::from_millis(600);

/// A nemesis that pauses one follower, partitions another, and cuts the leader's power, which is
/// the combination that broke NATS JetStream. If the masters have no loop-device disks, power loss
/// cannot be simulated, and it kills the leader instead.
#[derive(Default)]
pub struct Nats {
    /// The network's count of dropped packets before the fault.
    dropped_before: u64,
    /// The index of the paused follower.
    paused: Option<usize>,
    /// The index of the leader that lost power or was killed.
    stopped_leader: Option<usize>,
    /// Whether all threads of the paused follower really stopped.
    pause_confirmed: bool,
}

#[async_trait]
impl Nemesis for Nats {
    fn name(&self) -> &'static str {
        "nats"
    }

    fn hold_ms(&self) -> Range<u64> {
        800..2_000
    }

    /// Pauses one follower, cuts off a second one, and then stops the leader. This combination of
    /// faults broke NATS JetStream. Returns the fault's description and victims.
    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        testbed.wait_for_leader().await?;
        let chosen = testbed.choose_masters(3, /* with_leader */ true).await;
        let leader = chosen[0];
        let paused = chosen[1];
        let isolated = chosen[2];

        // Note the count of dropped packets. A later rise proves that the partition took effect.
        self.dropped_before = testbed.net.dropped()?;
        let other_hosts: Vec<usize> = (0..testbed.masters())
            .filter(|number| *number != isolated)
            .chain(testbed.net.others())
            .collect();

        // Pause first, so that the paused follower misses everything that is written from now on.
        self.pause_confirmed = testbed.freeze(paused).await?;
        self.paused = Some(paused);
        tokio::time::sleep(STEP_PAUSE).await;
        apply_partition(testbed, &Grudge::apart(&[isolated], &other_hosts))?;

        // Stopping the leader takes out the third of five masters, which leaves no majority.
        testbed.isolated.mark(0..testbed.masters());
        tokio::time::sleep(STEP_PAUSE).await;
        if testbed.disks.is_some() {
            simulate_power_loss(testbed, &[Member::Master(leader)]).await?;
        } else {
            testbed.kill(leader);
        }

        self.stopped_leader = Some(leader);
        let has_disks = testbed.disks.is_some();
        let names = testbed.names(&chosen);

        let fate = if has_disks { "lost its power" } else { "was killed" };
        let description = format!(
            "nats: {} is paused, {} is cut off, {}, who led, {fate}",
            testbed.name(paused),
            testbed.name(isolated),
            testbed.name(leader)
        );

        Ok(InjectedFault::new(description, names))
    }

    async fn evidence(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let dropped = testbed.net.dropped()?.saturating_sub(self.dropped_before);
        let all_happened = dropped > 0 && self.pause_confirmed && self.stopped_leader.is_some();
        Ok(all_happened.then(|| format!("{dropped} packets dropped, one asleep, one gone")))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        // Resume the paused follower first, so that it votes among the masters that are still up.
        if let Some(paused) = self.paused.take() {
            testbed.thaw(paused);
        }

        tokio::time::sleep(STEP_PAUSE).await;
        if let Some(leader) = self.stopped_leader.take() {
            testbed.start_member(Member::Master(leader))?;
        }

        tokio::time::sleep(STEP_PAUSE).await;
        Ok(testbed.net.heal()?)
    }
}

/// A nemesis that removes a follower, joins it again as a new member, and kills the leader during
/// the join. It is modelled on the tests of etcd.
#[derive(Default)]
pub struct Etcd {
    /// The index of the follower that was removed.
    removed: Option<usize>,
    /// The evidence that all steps of the fault happened, if they did.
    evidence: Option<String>,
}

#[async_trait]
impl Nemesis for Etcd {
    fn name(&self) -> &'static str {
        "etcd"
    }

    fn hold_ms(&self) -> Range<u64> {
        200..800
    }

    /// Removes a follower, joins it again as a new member, and kills the leader during the join, as
    /// the tests of etcd do. Stores the evidence that all of this happened, and returns the fault's
    /// description and victims.
    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        let leader = testbed.wait_for_leader().await?;
        let follower = testbed.choose_follower().await;
        let old_id = id_of(testbed, follower).await?;
        let names = testbed.names(&[leader, follower]);
        let description = format!(
            "etcd: {} is removed and joins anew while {}, who led, is killed",
            testbed.name(follower),
            testbed.name(leader)
        );

        testbed.mark_fault_start();
        let removed = remove(testbed, follower).await?;
        self.removed = Some(follower);

        // A new member takes a while to become a voter. Kill the leader during that time.
        wipe_and_join(testbed, follower).await?;
        let killed = testbed.kill(leader);
        tokio::time::sleep(STEP_PAUSE).await;
        testbed.start(leader)?;
        testbed.cluster.wait_for_serving(leader, UP_TIMEOUT).await?;
        testbed.cluster.wait_for_serving(follower, UP_TIMEOUT).await?;

        // The fault counts only if the follower was removed, the leader died and the id changed.
        let new_id = id_of(testbed, follower).await?;
        self.evidence = match removed {
            Some(removed) if killed && new_id != old_id => Some(format!(
                "{removed}; it is {new_id} and was {old_id}; the leader's process ended"
            )),
            Some(_) | None => None,
        };
        Ok(InjectedFault::new(description, names))
    }

    async fn evidence(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        Ok(self.evidence.clone())
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        self.removed = None;
        self.evidence = None;
        testbed.wait_for_voters().await
    }
}
