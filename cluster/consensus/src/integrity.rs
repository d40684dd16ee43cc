//! Detects replicas that have diverged. Each master hashes its tables at certain log entries, and
//! compares these hashes with the ones that its peers report in their probe responses.
//!
//! ```text
//!   same hash at the same entry?
//!     yes                                          ─▶ nothing happens
//!     no, and a majority agrees on another hash    ─▶ this master stops
//!     no, and there is no majority                 ─▶ no master stops, each logs an error
//! ```
//!
//! A master only ever judges itself. It stops only if more than half of the voters share one other
//! hash at the same entry. So an outlier stops, but neither master of a pair does, because there is
//! no way to tell which is right. A master that stops is quarantined, as for any other corruption,
//! and rejoins under a fresh id.
//!
//! Learners and masters that do not respond do not count toward a majority.

use crate::handle::Consensus;
use saltern_store::HashSample;
use saltern_wire::MasterId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The interval between two comparisons of this master's table hashes with its peers'. The peers
/// report new hashes about as often.
const COMPARE_EVERY: Duration = Duration::from_secs(1);

/// The result of comparing the hashes of this master's replicated tables with those of its peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HashComparison {
    /// No peer differs, or the majority is on this master's side.
    Agrees,
    /// A majority of the voters shares a different hash, so this master has diverged.
    Outvoted {
        /// The index of the log entry at which the hashes differ.
        index: u64,
        /// The masters that agree on the other hash.
        majority: Vec<MasterId>,
    },
    /// A peer has a different hash, and no majority shows which one is right.
    Split {
        /// The index of the log entry at which the hashes differ.
        index: u64,
        /// The masters whose hash differs from this master's.
        others: Vec<MasterId>,
    },
}

/// Runs the background task that periodically compares the hashes of this master's replicated
/// tables with its peers'.
///
/// If a majority disagrees with this master, marks the tables as corrupt and returns. A
/// disagreement without a majority is logged and recorded once for each log entry.
pub async fn run_hash_comparison(consensus: Consensus) {
    let mut last_logged_split = None;
    loop {
        consensus.next_period(COMPARE_EVERY).await;
        let voters = consensus.group().leader_state().voters;
        let own_samples = consensus.tables().hash_samples();

        match compare_hashes(consensus.id(), &own_samples, &consensus.peer_state_hashes(), &voters)
        {
            HashComparison::Agrees => {}
            HashComparison::Outvoted { index, majority } => {
                let names: Vec<String> = majority.iter().map(|master| master.to_string()).collect();
                let cause = format!(
                    "the checksum of this master's cluster state at log index {index} differs \
                     from that of the majority (masters {})",
                    names.join(", ")
                );
                consensus.tables().mark_diverged(&cause);
                return;
            }
            HashComparison::Split { index, others } if last_logged_split != Some(index) => {
                last_logged_split = Some(index);
                let others: Vec<String> = others.iter().map(|master| master.to_string()).collect();
                tracing::error!(
                    entry = index,
                    others = others.join(", "),
                    "the masters' copies of the cluster state differ, and no majority shows which \
                     is correct, so all keep running; take a backup with `saltern backup save`, \
                     then stop the master with the wrong data and run `saltern-master rejoin \
                     --force` on it"
                );
                consensus.record_hash_split(index);
            }

            // This split has been logged already.
            HashComparison::Split { .. } => {}
        }
    }
}

/// Compares the state hashes `own_samples` of master `own_id` with the hashes that the other
/// masters reported. Only the hashes of `voters` count.
///
/// Returns `Outvoted` for the newest log entry at which a majority shares another hash. Otherwise
/// returns `Split` for the newest entry with a disagreement that no majority resolves, or else
/// `Agrees`.
pub fn compare_hashes(
    own_id: MasterId,
    own_samples: &[HashSample],
    others: &BTreeMap<MasterId, Vec<HashSample>>,
    voters: &BTreeSet<MasterId>,
) -> HashComparison {
    let mut split = None;
    for HashSample { index, hash } in own_samples.iter().rev() {
        let hash_at_index = |samples: &Vec<HashSample>| {
            samples.iter().find(|sample| sample.index == *index).map(|sample| sample.hash)
        };

        // Group the voters that disagree at this entry by the hash that they have.
        let mut dissenters_by_hash: BTreeMap<u64, Vec<MasterId>> = BTreeMap::new();
        for (master, samples) in
            others.iter().filter(|(master, _)| voters.contains(master) && **master != own_id)
        {
            if let Some(theirs) = hash_at_index(samples).filter(|theirs| theirs != hash) {
                dissenters_by_hash.entry(theirs).or_default().push(*master);
            }
        }

        if let Some(majority) =
            dissenters_by_hash.values().find(|masters| masters.len() > voters.len() / 2)
        {
            return HashComparison::Outvoted { index: *index, majority: majority.clone() };
        }

        let differing: Vec<MasterId> = dissenters_by_hash.into_values().flatten().collect();

        // If a majority is on this master's side, the dissenters stop themselves. Otherwise the
        // disagreement is a split.
        let agreeing = others.iter().filter(|(master, samples)| {
            voters.contains(master) && hash_at_index(samples) == Some(*hash)
        });
        let agreeing_count = agreeing.count() + usize::from(voters.contains(&own_id));
        if !differing.is_empty() && agreeing_count <= voters.len() / 2 && split.is_none() {
            split = Some(HashComparison::Split { index: *index, others: differing });
        }
    }

    split.unwrap_or(HashComparison::Agrees)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checks(index_hash_pairs: &[(u64, u64)]) -> Vec<HashSample> {
        index_hash_pairs
            .iter()
            .map(|(index, hash)| HashSample { index: *index, hash: *hash })
            .collect()
    }

    /// Compares hashes from the viewpoint of master 1. Each list holds `(log index, hash)` pairs,
    /// and `others` belong to masters 2, 3 and so on. Masters 1 to `voters` are voters.
    fn compare_as_master_1(
        own: &[(u64, u64)],
        others: &[&[(u64, u64)]],
        voters: u64,
    ) -> HashComparison {
        let others = (2..).zip(others).map(|(id, all)| (MasterId(id), checks(all))).collect();
        compare_hashes(MasterId(1), &checks(own), &others, &(1..=voters).map(MasterId).collect())
    }

    #[test]
    fn only_the_outlier_is_outvoted() {
        let outvoted =
            HashComparison::Outvoted { index: 9, majority: vec![MasterId(2), MasterId(3)] };
        assert_eq!(
            compare_as_master_1(&[(9, 5)], &[&[(9, 5)], &[(9, 5)]], 3),
            HashComparison::Agrees
        );
        assert_eq!(compare_as_master_1(&[(9, 6)], &[&[(9, 5)], &[(9, 5)]], 3), outvoted);
        assert_eq!(
            compare_as_master_1(&[(9, 5)], &[&[(9, 5)], &[(9, 6)]], 3),
            HashComparison::Agrees,
            "master 3 is the outlier"
        );
        assert_eq!(
            compare_as_master_1(&[(8, 1), (9, 6)], &[&[(7, 1), (9, 5)], &[(9, 5), (10, 2)]], 3),
            outvoted,
            "one entry in common"
        );
        assert_eq!(
            compare_as_master_1(&[(9, 6), (10, 6)], &[&[(9, 5)], &[(9, 5)]], 3),
            outvoted,
            "the peers have not reached entry 10 yet"
        );
    }

    #[test]
    fn without_a_majority_no_master_stops_and_the_split_is_reported() {
        let split = |index, others: &[u64]| HashComparison::Split {
            index,
            others: others.iter().map(|id| MasterId(*id)).collect(),
        };
        assert_eq!(compare_as_master_1(&[(9, 6)], &[&[(9, 5)]], 2), split(9, &[2]), "two masters");
        assert_eq!(
            compare_as_master_1(&[(9, 6)], &[&[(9, 5)], &[(9, 4)]], 3),
            split(9, &[3, 2]),
            "three different ones"
        );
        assert_eq!(
            compare_as_master_1(&[(9, 6)], &[&[(9, 5)], &[]], 3),
            split(9, &[2]),
            "the third does not answer"
        );
        assert_eq!(
            compare_as_master_1(&[(9, 6)], &[&[(9, 5)], &[(9, 5)], &[], &[]], 5),
            split(9, &[2, 3]),
            "two of five"
        );
    }

    #[test]
    fn a_learner_has_no_vote_but_can_be_outvoted() {
        assert_eq!(
            compare_as_master_1(&[(9, 6)], &[&[(9, 6)], &[(9, 6)], &[(9, 5)]], 3),
            HashComparison::Agrees,
            "a learner differs"
        );

        // Master 1 is a learner here, and both voters disagree with it.
        let others = [(MasterId(2), checks(&[(9, 5)])), (MasterId(3), checks(&[(9, 5)]))]
            .into_iter()
            .collect();
        let comparison = compare_hashes(
            MasterId(1),
            &checks(&[(9, 6)]),
            &others,
            &[MasterId(2), MasterId(3)].into_iter().collect(),
        );

        assert_eq!(
            comparison,
            HashComparison::Outvoted { index: 9, majority: vec![MasterId(2), MasterId(3)] }
        );
        let without_own_hashes =
            compare_hashes(MasterId(1), &[], &others, &[MasterId(2)].into_iter().collect());
        assert_eq!(without_own_hashes, HashComparison::Agrees, "nothing to compare yet");
    }
}
