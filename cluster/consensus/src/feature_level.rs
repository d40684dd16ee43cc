//! Raises the cluster's feature level once every voter runs a build that supports the next level.
//!
//! Each probe response contains the highest level that the responding master supports. The leader
//! proposes the highest level that all voters and all responding learners support.
//!
//! A voter that does not respond holds the level back, because its version is unknown. The level
//! never falls, so a master that is later downgraded refuses to start and reports the reason.

use crate::handle::{Consensus, ProposeRequest, RaftMember};
use saltern_store::command::Command;
use std::time::Duration;

/// The interval between two checks of which feature levels the masters' builds support. This is
/// ample, since an upgrade takes minutes.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the background task that raises the cluster's feature level once all members support a
/// higher one. The task acts only while this master is the leader, and runs until its future is
/// dropped.
pub async fn run_level_upgrades(consensus: Consensus) {
    loop {
        consensus.next_period(CHECK_INTERVAL).await;

        // Only the leader of a bootstrapped cluster acts, and only while it has a quorum.
        let status = consensus.status();
        if !status.quorum.fresh
            || status.quorum.leader != Some(consensus.id())
            || consensus.tables().cluster().is_none()
        {
            continue;
        }

        let current_level = consensus.tables().level();
        let common = highest_common_level(&status.members);
        let Some(level) = common.filter(|level| *level > current_level) else { continue };
        match consensus.propose(ProposeRequest::control(Command::Level { level })).await {
            Ok(_) => tracing::info!(
                from = current_level,
                to = level,
                "raised the cluster's feature level, because every voter now supports the new one"
            ),
            Err(error) => {
                tracing::debug!(%error, level, "cannot raise the cluster's feature level yet; \
                                                retrying")
            }
        }
    }
}

/// Returns the highest feature level that all voters and all responding learners support.
///
/// Returns `None` if the level of any voter is unknown, or if there are no members.
fn highest_common_level(members: &[RaftMember]) -> Option<u32> {
    let voters = members.iter().filter(|member| member.voter).map(|member| member.level);
    let learners = members
        .iter()
        .filter(|member| !member.voter && member.level.is_some())
        .map(|member| member.level);
    voters.chain(learners).collect::<Option<Vec<u32>>>()?.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::MasterId;

    fn member(id: u64, voter: bool, level: Option<u32>) -> RaftMember {
        RaftMember {
            id: MasterId(id),
            voter,
            last_log: None,
            reachable: level.is_some(),
            round_trip_us: None,
            sessions: None,
            version: None,
            level,
        }
    }

    /// Checks the highest feature level that the cluster may use. A feature level numbers the
    /// features that a master's version supports. `None` stands for a master that does not respond.
    #[test]
    fn the_common_level_needs_every_voter_and_every_responding_learner() {
        // Computes the common level of the given voters and one learner. The arguments of `member`
        // are the id, whether it votes, and its level.
        let level_of = |voters: &[Option<u32>], learner: Option<u32>| {
            let mut members: Vec<_> =
                (1..).zip(voters).map(|(id, level)| member(id, true, *level)).collect();
            members.push(member(9, false, learner));
            highest_common_level(&members)
        };

        assert_eq!(level_of(&[Some(2), Some(2), Some(2)], Some(2)), Some(2));
        assert_eq!(
            level_of(&[Some(2), Some(1), Some(3)], Some(2)),
            Some(1),
            "one is not upgraded yet"
        );
        assert_eq!(
            level_of(&[Some(2), None, Some(2)], Some(2)),
            None,
            "an offline voter may return with the old version"
        );
        assert_eq!(
            level_of(&[Some(3), Some(3), Some(3)], Some(2)),
            Some(2),
            "a responding learner holds the level back"
        );
        assert_eq!(
            level_of(&[Some(3), Some(3), Some(3)], None),
            Some(3),
            "a learner that is gone does not hold the level back"
        );
        assert_eq!(highest_common_level(&[]), None);
    }
}
