//! Raises the cluster's feature level at an admin's request (ADR 106).
//!
//! Each probe response contains the highest level that the responding master supports. A level can
//! be activated if all voters and all responding learners support it.
//!
//! A voter that does not respond holds the level back, because its version is unknown. The level
//! never falls, so a master that is later downgraded refuses to start and reports the reason.

use crate::handle::{Consensus, ProposeRequest, RaftMember};
use crate::mesh::message::{Channel, Request, Response};
use saltern_api_types::member::{LevelChange, LevelRequest};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::access::Actor;
use saltern_model::refusal::MasterRefusal;
use saltern_store::command::{Command, CommandError};
use saltern_wire::master::master_name;
use std::time::Duration;

/// The maximum time to wait for a master's level. A follower waits longer than this for the leader,
/// which repeats the check.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the highest level that could be activated, according to the latest periodic probes.
/// Returns `None` if there is none above the active level.
pub fn available(consensus: &Consensus) -> Option<u32> {
    // A master that has not caught up yet does not know the active level.
    consensus.tables().cluster()?;
    let level = limiting_member(&consensus.status().members)?.level?;
    (level > consensus.tables().level()).then_some(level)
}

/// Raises the cluster's feature level on behalf of `actor`, whom the audit log names. Does nothing
/// in a dry run, or if the level is already active.
///
/// Fails with `Conflict` if the level is below the active one, or if a master may not support it.
/// Also fails if the command is refused or cannot be committed.
pub async fn activate(
    consensus: &Consensus,
    request: &LevelRequest,
    actor: Option<Actor>,
) -> Result<LevelChange, ApiError> {
    let from = consensus.tables().level();
    let to = request.level;
    if to < from {
        let message = format!(
            "cannot activate feature level {to}, because level {from} is active and cannot be \
             lowered; see runbook/upgrade.md in the documentation"
        );
        return Err(ApiError::new(ApiErrorCode::Conflict, message));
    }
    if to == from {
        return Ok(LevelChange { from, to });
    }

    require_supported(consensus, to).await?;
    if !request.dry_run {
        let proposal =
            ProposeRequest { actor, ..ProposeRequest::control(Command::Level { level: to }) };
        consensus.propose(proposal).await?.applied?;
        tracing::info!(from, to, "activated a new feature level");
    }
    Ok(LevelChange { from, to })
}

/// Asks all masters for their levels, because one may have been downgraded since the last periodic
/// probe.
///
/// Fails with `Conflict` if a master does not support `level`, or if a voter does not respond.
pub async fn require_supported(consensus: &Consensus, level: u32) -> Result<(), CommandError> {
    let probes = consensus.status().members.into_iter().map(|member| probe(consensus, member));
    let members = futures::future::join_all(probes).await;

    // A master that is still joining knows no members. The leader repeats the check.
    let Some(member) = limiting_member(&members) else { return Ok(()) };
    if member.level.is_some_and(|supported| supported >= level) {
        return Ok(());
    }

    let master_list = consensus.tables().decoded_master_list();
    let name = master_name(master_list.as_ref(), member.id);
    let refusal = match member.level {
        Some(supported) => MasterRefusal::LevelUnsupported { level, name, supported },
        None => MasterRefusal::LevelUnknown { level, name },
    };
    Err(refusal.into())
}

/// Returns `member` with the level that it reports now, or without one if it does not respond.
async fn probe(consensus: &Consensus, member: RaftMember) -> RaftMember {
    if member.id == consensus.id() {
        return member;
    }
    let reply =
        consensus.mesh().call(member.id, Channel::Control, &Request::Probe, PROBE_TIMEOUT).await;
    let level = if let Ok(Response::Probe { level, .. }) = reply { Some(level) } else { None };
    RaftMember { level, ..member }
}

/// Returns the member that limits the cluster's level: a voter whose level is unknown, or else the
/// member with the lowest known level. Returns `None` if there are no members.
fn limiting_member(members: &[RaftMember]) -> Option<&RaftMember> {
    members
        .iter()
        .filter(|member| member.voter || member.level.is_some())
        .min_by_key(|member| member.level)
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
            limiting_member(&members)?.level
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
        assert!(limiting_member(&[]).is_none());
    }
}
