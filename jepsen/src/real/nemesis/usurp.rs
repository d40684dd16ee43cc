//! Tests that a master with a damaged log does not vote as if it had never held the entries that it
//! acknowledged.
//!
//! The masters are split into three groups: the leader's group (the largest possible minority), one
//! master that will be damaged, and the lagging rest.
//!
//! ```text
//!   1  The lagging masters are cut off, so writes are acknowledged without them.
//!   2  The leader's group and the damaged master are killed. A bit flips in the latter's log.
//!   3  The damaged master restarts and can reach the lagging masters. Together they are a
//!      majority in which no master holds the acknowledged writes.
//!   4  The leader's group restarts.
//! ```
//!
//! In step 3 the damaged master must refuse to run, so that no leader is elected. If it treated the
//! last readable entry as the end of its log, it would help elect a leader that overwrites the
//! acknowledged entries.

use super::corrupt::{DataCheck, DiskDamage, check, rejoin};
use super::partition::apply_partition;
use super::{InjectedFault, Nemesis};
use crate::real::net::grudge::Grudge;
use crate::real::testbed::Testbed;
use async_trait::async_trait;
use std::ops::Range;
use std::time::Duration;

/// The time during which writes are acknowledged without the lagging masters.
const LAG: Duration = Duration::from_millis(1_500);

/// The pause after the killed masters are restarted, before the damaged master is rejoined. The
/// nemesis does not wait for them to serve.
const RESTART_PAUSE: Duration = Duration::from_millis(500);

/// A nemesis that corrupts the log of a master, kills the other holders of its newest entries, and
/// lets it form a majority with lagging masters. Each fault damages a different place in the log.
#[derive(Default)]
pub struct Usurp {
    /// The network's count of dropped packets before the fault.
    dropped_before: u64,
    /// The index of the damaged master, a description of the damage, and the result of
    /// `saltern-master check`.
    damaged: Option<(usize, String, DataCheck)>,
    /// The indexes of the killed masters of the leader's group.
    dead: Vec<usize>,
}

#[async_trait]
impl Nemesis for Usurp {
    fn name(&self) -> &'static str {
        "usurp"
    }

    fn hold_ms(&self) -> Range<u64> {
        3_000..5_000
    }

    /// Tempts a master with a damaged log to form a majority with masters that lag, which would
    /// lose acknowledged writes. Every other master that holds those writes is killed first.
    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        testbed.wait_for_leader().await?;

        // Split the masters into three groups. The leader comes first, so it is among those that
        // die.
        let all = testbed.choose_masters(testbed.masters(), /* with_leader */ true).await;
        let half = (all.len() - 1) / 2;
        let (dying, rest) = all.split_at(half);
        let damaged = rest[0];
        let lagging = &rest[1..];

        // Cut off the lagging masters, so that writes are acknowledged without them.
        let others: Vec<usize> =
            dying.iter().copied().chain([damaged]).chain(testbed.net.others()).collect();
        self.dropped_before = testbed.net.dropped()?;
        apply_partition(testbed, &Grudge::apart(lagging, &others))?;
        tokio::time::sleep(LAG).await;

        // Kill every master that holds these writes, and damage the log of one.
        testbed.isolated.mark(0..testbed.masters());
        for number in dying.iter().chain([&damaged]) {
            testbed.kill(*number);
        }

        self.dead = dying.to_vec();
        let data = testbed.cluster.fleet.masters[damaged].data();
        let damage = DiskDamage::LogBit
            .apply(&data, &mut testbed.rng)?
            .unwrap_or_else(|| "nothing to damage".into());
        self.damaged = Some((damaged, damage.clone(), check(testbed, damaged)?));

        // Let the damaged master form a majority with the lagging ones. It must refuse to run.
        testbed.net.heal()?;
        testbed.start(damaged)?;
        let description =
            format!("usurp: {}: {damage}; {:?} lag", testbed.name(damaged), testbed.names(lagging));

        // The victims are the dying masters and the damaged one.
        let names = testbed.names(&all[..=half]);
        Ok(InjectedFault::new(description, names))
    }

    async fn evidence(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let dropped = testbed.net.dropped()?.saturating_sub(self.dropped_before);
        let Some((_, _, DataCheck { is_corrupt, complaint, .. })) = &self.damaged else {
            return Ok(None);
        };
        // With a planted bug, `check` may miss the damage. The fault still counts.
        let happened = dropped > 0 && (*is_corrupt || testbed.layout.planted.is_some());
        Ok(happened.then(|| format!("{dropped} packets dropped; check: {}", complaint.trim())))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        testbed.net.heal()?;
        for number in std::mem::take(&mut self.dead) {
            testbed.start(number)?;
        }

        tokio::time::sleep(RESTART_PAUSE).await;
        match self.damaged.take() {
            Some((number, damage, report)) if report.is_corrupt => {
                rejoin(testbed, number, &report, &damage).await
            }
            // `check` found nothing, so the master keeps serving, and the checkers verify its
            // responses.
            Some(_) | None => Ok(()),
        }
    }
}
