//! Decides the order in which masters restart to adopt a new timing profile. The module is pure.
//!
//! Raft's timing cannot change while the Raft core runs, so each master process restarts, one at a
//! time. Learners may restart at any time. Followers restart in the order of their ids, and only
//! while all other voters are reachable. The leader restarts last, after it has handed over
//! leadership.
//!
//! Followers with fast timing would depose a leader with slow timing, so this order matters for a
//! switch to a slower profile. A switch to a faster profile may cost an election.

use saltern_model::profile::Profile;
use saltern_wire::MasterId;

/// The state of one Raft member, as far as it matters for the order of restarts after a change of
/// timing profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberTiming {
    /// The member's id.
    pub id: MasterId,
    /// Whether the member is a voter.
    pub is_voter: bool,
    /// Whether the member responded to its last probe.
    pub reachable: bool,
    /// The timing profile that the member currently runs. It is `None` if the member has custom
    /// timing or has not reported a profile.
    pub profile: Option<Profile>,
}

/// The action that a master should take now to adopt the cluster's timing profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartAction {
    /// Do nothing, because the master already has the right profile or another master must restart
    /// first.
    Wait,
    /// Transfer leadership to the given master before restarting.
    HandOver(MasterId),
    /// Restart now.
    Restart,
}

/// Decides what the master `own` should do now to get from `own_profile` to the cluster's `desired`
/// timing profile. A profile is a set of Raft heartbeat and election timeouts, and changing it
/// takes a restart.
///
/// Learners restart at once, followers in the order of their ids, and the leader last.
pub fn next_restart_action(
    own: MasterId,
    own_profile: Profile,
    desired: Profile,
    leader: Option<MasterId>,
    members: &[MemberTiming],
) -> RestartAction {
    if own_profile == desired {
        return RestartAction::Wait;
    }

    let voters = || members.iter().filter(|member| member.is_voter);
    if !voters().any(|voter| voter.id == own) {
        // A learner may restart at any time, once it finds itself in the member list.
        return if members.iter().any(|member| member.id == own) {
            RestartAction::Restart
        } else {
            RestartAction::Wait
        };
    }

    // A voter restarts only while there is a leader and all other voters are up.
    let others = || voters().filter(|voter| voter.id != own);
    if leader.is_none() || others().any(|voter| !voter.reachable) {
        return RestartAction::Wait;
    }

    // The leader waits until all followers have restarted.
    let needs_restart =
        |voter: &&MemberTiming| voter.profile.is_some_and(|profile| profile != desired);
    if leader == Some(own) {
        if others().any(|voter| needs_restart(&voter)) {
            return RestartAction::Wait;
        }
        // Prefer a successor that already runs with the new timing; a sole voter has none.
        let successor =
            others().find(|voter| voter.profile == Some(desired)).or_else(|| others().next());
        return successor
            .map_or(RestartAction::Restart, |successor| RestartAction::HandOver(successor.id));
    }

    // Among the followers that still need a restart, the lowest id goes first.
    let lowest_waiting_id = others()
        .filter(needs_restart)
        .filter(|voter| Some(voter.id) != leader)
        .map(|voter| voter.id)
        .min();
    if lowest_waiting_id.is_none_or(|other| own < other) {
        RestartAction::Restart
    } else {
        RestartAction::Wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a comma-separated list of members. `v3 lan` is voter 3 with the profile `lan`, and
    /// `l4 geo` is learner 4 with `geo`. The profile `-` means custom timing. A trailing `!` marks
    /// the member as unreachable.
    fn members(text: &str) -> Vec<MemberTiming> {
        let member = |word: &str| {
            let (name, profile_text) = word.trim().split_once(' ').expect("a name and a profile");
            let profile =
                |name: &str| Profile::ALL.into_iter().find(|profile| profile.to_string() == name);
            MemberTiming {
                id: MasterId(name[1..].parse().expect("a number")),
                is_voter: name.starts_with('v'),
                reachable: !profile_text.ends_with('!'),
                profile: profile(profile_text.trim_end_matches('!')),
            }
        };
        text.split(',').map(member).collect()
    }

    /// Asserts the action of the master `own` while `group` switches to the profile `geo`. A
    /// `leader` of 0 means that there is no leader.
    fn check(own: u64, leader: u64, group: &str, expected: RestartAction) {
        let members = members(group);
        let own = MasterId(own);
        let own_profile = members
            .iter()
            .find(|member| member.id == own)
            .and_then(|member| member.profile)
            .expect("the master has a profile");
        let leader = Some(MasterId(leader)).filter(|leader| leader.0 > 0);
        assert_eq!(
            next_restart_action(own, own_profile, Profile::Geo, leader, &members),
            expected,
            "{own} in {group}, led by {leader:?}"
        );
    }

    #[test]
    fn followers_restart_one_at_a_time_and_the_leader_last() {
        for (own, expected) in
            [(1, RestartAction::Wait), (2, RestartAction::Restart), (3, RestartAction::Wait)]
        {
            check(own, 1, "v1 lan, v2 lan, v3 lan", expected);
        }

        check(3, 1, "v1 lan, v2 geo!, v3 lan", RestartAction::Wait);
        check(3, 1, "v1 lan, v2 geo, v3 lan", RestartAction::Restart);
        check(1, 1, "v1 lan, v2 geo, v3 geo!", RestartAction::Wait);
        check(1, 1, "v1 lan, v2 geo, v3 geo", RestartAction::HandOver(MasterId(2)));
        check(1, 2, "v1 lan, v2 geo, v3 geo", RestartAction::Restart);
        check(1, 2, "v1 geo, v2 geo, v3 geo", RestartAction::Wait);
    }

    #[test]
    fn learners_neither_wait_nor_are_waited_for() {
        check(4, 1, "v1 lan, v2 lan, v3 lan!, l4 lan", RestartAction::Restart);
        check(2, 1, "v1 lan, v2 lan, v3 lan, l4 lan!", RestartAction::Restart);
    }

    #[test]
    fn a_single_master_restarts_and_one_without_a_leader_waits() {
        check(1, 1, "v1 lan", RestartAction::Restart);
        check(1, 0, "v1 lan, v2 lan", RestartAction::Wait);
        assert_eq!(
            next_restart_action(
                MasterId(9),
                Profile::Lan,
                Profile::Geo,
                Some(MasterId(1)),
                &members("v1 lan")
            ),
            RestartAction::Wait
        );
    }

    #[test]
    fn a_master_with_custom_timing_is_not_waited_for() {
        check(1, 1, "v1 lan, v2 geo, v3 -", RestartAction::HandOver(MasterId(2)));
        check(3, 1, "v1 lan, v2 -, v3 lan", RestartAction::Restart);
    }
}
