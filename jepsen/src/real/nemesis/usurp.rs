//! A master whose log was damaged must not vote as if it had never held what it acknowledged.
//!
//! ```text
//!   1  those that lag │ the damaged one, the leader's half     writes are acknowledged without those that lag
//!   2  the damaged one and the leader's half die; a bit flips in the damaged one's log
//!   3  those that lag ─ the damaged one                        a majority, in which no master holds what was acknowledged
//!   4  the leader's half comes back
//! ```
//!
//! In step 3 the damaged one has to refuse, so that no master leads. One that takes the end of what
//! it can read for the end of its log elects a leader that writes other entries over the
//! acknowledged ones.

use super::corrupt::{Checked, Harm, check, rejoin};
use super::partition::apply;
use super::{Made, Nemesis};
use crate::real::net::grudge::Grudge;
use crate::real::testbed::Testbed;
use async_trait::async_trait;
use std::ops::Range;
use std::time::Duration;

/// How long is written without those that lag.
const LAG: Duration = Duration::from_millis(1_500);

/// How long one that serves again may have to itself before others are started: nothing waits for
/// it.
const STEP: Duration = Duration::from_millis(500);

/// One fault after the other, each in another place of the log.
#[derive(Default)]
pub struct Usurp {
    dropped_before: u64,
    damaged: Option<(usize, String, Checked)>,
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

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        testbed.leader_soon().await?;

        // The leader first: it is among those that die.
        let all = testbed.draw(testbed.masters(), true).await;
        let half = (all.len() - 1) / 2;
        let (dying, rest) = all.split_at(half);
        let damaged = rest[0];
        let lagging = &rest[1..];
        let others: Vec<usize> =
            dying.iter().copied().chain([damaged]).chain(testbed.net.others()).collect();
        self.dropped_before = testbed.net.dropped()?;
        apply(testbed, &Grudge::apart(lagging, &others))?;
        tokio::time::sleep(LAG).await;
        testbed.apart.mark(0..testbed.masters());
        for number in dying.iter().chain([&damaged]) {
            testbed.kill(*number);
        }

        self.dead = dying.to_vec();
        let data = testbed.cluster.fleet.masters[damaged].data();
        let done = Harm::LogBit
            .apply(&data, &mut testbed.rng)?
            .unwrap_or_else(|| "nothing to damage".into());
        self.damaged = Some((damaged, done.clone(), check(testbed, damaged)?));
        testbed.net.heal()?;
        testbed.start(damaged)?;
        let words =
            format!("usurp: {}: {done}; {:?} lag", testbed.name(damaged), testbed.names(lagging));
        let names = testbed.names(&all[..=half]);
        Ok(Made::new(words, names))
    }

    async fn observed(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let dropped = testbed.net.dropped()?.saturating_sub(self.dropped_before);
        let Some((_, _, Checked { found, said, .. })) = &self.damaged else { return Ok(None) };
        // A program with a bug planted in it may find nothing: the damage was done all the same.
        let seen = dropped > 0 && (*found || testbed.wanted.planted.is_some());
        Ok(seen.then(|| format!("{dropped} packets dropped; check: {}", said.trim())))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        testbed.net.heal()?;
        for number in std::mem::take(&mut self.dead) {
            testbed.start(number)?;
        }

        tokio::time::sleep(STEP).await;
        match self.damaged.take() {
            Some((number, done, checked)) if checked.found => {
                rejoin(testbed, number, &checked, &done).await
            }
            // It serves what it could read, and the checkers look at what.
            Some(_) | None => Ok(()),
        }
    }
}
