//! Executes the decisions about timing and regions on a running master.
//!
//! The leader chooses a timing profile that fits the latencies, if the profile is set to `auto`,
//! and hands leadership to the preferred region. Every master waits here for its turn to restart
//! with a new profile.

use super::preferred::{LeaderCandidate, RegionPreference};
use super::restart_order::{MemberTiming, RestartAction, next_restart_action};
use super::{forecast, timing};
use saltern_api_types::{RoundTrip, TimingStatus};
use saltern_consensus::handle::{Consensus, ProposeRequest};
use saltern_consensus::space::SpaceLevel;
use saltern_model::profile::{Profile, ProfileChoice};
use saltern_model::settings::Settings;
use saltern_store::command::{Command, SettingsCommand};
use saltern_wire::MasterId;
use saltern_wire::master::{MasterList, MasterState, Role, VOTERS_MAX};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The interval between two checks of the timing profile and of the leader's region.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum number of log entries by which a master may lag when it is handed leadership.
const LAG_MAX: u64 = 500;

/// The pause after an attempt to transfer leadership, before anything else is tried. An election
/// takes at most this long.
const HAND_OVER_PAUSE: Duration = Duration::from_secs(5);

/// The number of consecutive checks that must find it to be this master's turn before it restarts,
/// or hands over leadership, to adopt a new timing profile. The repetition ensures that it does not
/// act on outdated probes of the other masters.
const POLLS_BEFORE_RESTART: u32 = 3;

/// Periodically adapts the timing profile and moves leadership to the preferred region, whenever
/// this master is the leader. Runs until the future is dropped.
pub async fn run_leader_tasks(consensus: Consensus) {
    let mut preference = RegionPreference::default();
    loop {
        consensus.next_period(POLL_INTERVAL).await;
        let settings = consensus.tables().settings();
        let Some(master_list) = master_list(&consensus) else { continue };
        let quorum = consensus.quorum();
        if !quorum.fresh || quorum.leader != Some(consensus.id()) {
            preference.record_no_hand_over_needed(
                required_healthy_time(&settings),
                consensus.clock().monotonic(),
            );
            continue;
        }

        slow_down_timing_if_needed(&consensus, &settings, &master_list).await;
        move_leader_to_preferred_region(&consensus, &settings, &master_list, &mut preference).await;
    }
}

fn master_list(consensus: &Consensus) -> Option<MasterList> {
    consensus.tables().decoded_master_list()
}

/// Returns how long a master in the preferred region must be continuously healthy before it is
/// handed leadership.
fn required_healthy_time(settings: &Settings) -> Duration {
    Duration::from_secs(settings.preferred_region_seconds)
        .min(super::preferred::HAND_OVER_BACKOFF_MAX)
}

/// Switches the cluster to a slower timing profile (Raft's heartbeat and election timeouts) if the
/// setting `profile` is `auto` and the latency of a current or future voter is too high for the
/// current profile.
///
/// Never switches to a faster profile, because a link that was slow once may be slow again. An
/// operator who has moved the masters closer together can set the profile explicitly.
async fn slow_down_timing_if_needed(
    consensus: &Consensus,
    settings: &Settings,
    master_list: &MasterList,
) {
    if settings.profile != ProfileChoice::Auto {
        return;
    }

    let measured = timing::profile_for_median_latency(
        &consensus.latencies().pairs(consensus.id()),
        &current_and_future_voters(consensus, master_list),
    );

    // Profiles are ordered from fastest to slowest.
    let Some(slower) = measured.filter(|measured| *measured > settings.timing) else { return };
    let command = SettingsCommand::Set { name: "timing".into(), value: serde_json::json!(slower) };
    match consensus.propose(ProposeRequest::control(Command::Settings(command))).await {
        Ok(committed) => match committed.applied {
            Ok(_) => {
                tracing::warn!(
                    from = %settings.timing,
                    to = %slower,
                    "switched to a slower timing profile because of high latency between the \
                     masters; if the cause was CPU load and not distance, undo this with `saltern \
                     config set profile auto`"
                )
            }
            Err(refused) => {
                tracing::debug!(%refused, "the switch to a slower timing profile was refused; \
                                           retrying")
            }
        },
        Err(error) => {
            tracing::debug!(%error, "cannot switch to a slower timing profile yet; retrying")
        }
    }
}

/// Returns the current voters. If there is a free voter slot, also includes the masters that are
/// meant to vote and are not draining.
fn current_and_future_voters(
    consensus: &Consensus,
    master_list: &MasterList,
) -> BTreeSet<MasterId> {
    let group = consensus.group().leader_state();
    let mut voters = group.voters;
    if voters.len() < VOTERS_MAX {
        let candidates = master_list
            .masters
            .iter()
            .filter(|master| master.state != MasterState::Draining && master.role == Role::Voter);
        voters.extend(candidates.map(|master| master.id));
    }
    voters
}

/// Returns whether the latency of the learner `id` is low enough for it to vote under the current
/// timing. The leader checks this before it promotes a learner.
pub fn is_near_enough_to_vote(consensus: &Consensus, id: MasterId) -> bool {
    let pairs = consensus.latencies().pairs(consensus.id());
    let voters = consensus.group().leader_state().voters;
    timing::near_enough(consensus.timing(), &pairs, consensus.id(), id, &voters)
}

/// Transfers leadership to a voter in the preferred region, if this leader is outside that region
/// and such a voter has been healthy for long enough.
async fn move_leader_to_preferred_region(
    consensus: &Consensus,
    settings: &Settings,
    master_list: &MasterList,
    preference: &mut RegionPreference,
) {
    let now = consensus.clock().monotonic();
    let region = |id: MasterId| master_list.master(id).map(|record| record.region.as_str());
    let preferred = settings.preferred_region.as_str();
    if preferred.is_empty() || region(consensus.id()) == Some(preferred) {
        preference.record_no_hand_over_needed(required_healthy_time(settings), now);
        return;
    }

    let group = consensus.group().leader_state();
    let in_region = group.voters.iter().filter(|id| region(**id) == Some(preferred));
    let voters: Vec<LeaderCandidate> = in_region
        .map(|id| assess_candidate(consensus, settings, master_list, *id, &group.voters))
        .collect();

    let Some(successor) =
        preference.choose_successor(&voters, required_healthy_time(settings), now)
    else {
        return;
    };
    tracing::info!(%successor, region = preferred, "transferring leadership to a master in the \
                                                    preferred region");
    if let Err(error) = consensus.group().transfer(successor).await {
        tracing::warn!(%error, "cannot transfer leadership to the preferred region; retrying \
                                later, and no action is needed unless this repeats");
    }

    tokio::time::sleep(HAND_OVER_PAUSE).await;
}

/// Assesses the voter `id` as a future leader: whether it is healthy, and how long its commits
/// would take.
fn assess_candidate(
    consensus: &Consensus,
    settings: &Settings,
    master_list: &MasterList,
    id: MasterId,
    voters: &BTreeSet<MasterId>,
) -> LeaderCandidate {
    let group = consensus.group().leader_state();
    let caught_up = group
        .matched
        .get(&id)
        .copied()
        .flatten()
        .is_some_and(|index| index + LAG_MAX >= group.last_log);
    let has_disk_space =
        consensus.disk_space_of(id).is_some_and(|disk| disk.level() == SpaceLevel::Normal);
    let active = master_list.master(id).is_some_and(|record| record.state == MasterState::Active);

    // By its own measurements, the candidate must reach a majority, counting itself.
    let latencies = consensus.latencies();
    let links = latencies.of(id);
    let reachable_voters =
        links.iter().filter(|link| link.reachable && voters.contains(&link.to)).count();
    let reaches_majority = 1 + reachable_voters > voters.len() / 2;

    // The timing profile (Raft's heartbeat and election timeouts) must be the cluster's, or
    // unknown.
    let has_current_profile =
        latencies.profile_of(id).is_none_or(|profile| profile == settings.timing);

    // A commit takes as long as the round trip to the slowest voter that is needed for a majority.
    let mut round_trips: Vec<u64> = links
        .iter()
        .filter(|link| voters.contains(&link.to))
        .map(|link| link.round_trip.p50_us)
        .collect();
    round_trips.sort_unstable();
    let acks_needed = voters.len() / 2;
    let commit_us =
        if acks_needed == 0 { Some(0) } else { round_trips.get(acks_needed - 1).copied() };

    let reachable = latencies.to(id).is_some() && consensus.disk_space_of(id).is_some();
    LeaderCandidate {
        id,
        is_healthy: reachable
            && caught_up
            && has_disk_space
            && active
            && reaches_majority
            && has_current_profile,
        commit_us,
    }
}

/// Waits until this master should restart to adopt a changed timing profile, and returns that
/// profile. If this master is the leader, it transfers leadership first.
pub async fn wait_for_restart_turn(consensus: &Consensus) -> Profile {
    let mut polls = 0;
    loop {
        consensus.next_period(POLL_INTERVAL).await;
        match own_restart_turn(consensus) {
            RestartAction::Wait => polls = 0,
            // Check a few more times before acting, because a probe result may be a second old.
            RestartAction::Restart | RestartAction::HandOver(_) if polls < POLLS_BEFORE_RESTART => {
                polls += 1
            }
            RestartAction::Restart => return consensus.tables().settings().timing,
            RestartAction::HandOver(successor) => {
                polls = 0;
                tracing::info!(%successor, "transferring leadership before restarting with a new \
                                            timing profile");
                if let Err(error) = consensus.group().transfer(successor).await {
                    tracing::warn!(%error, "cannot transfer leadership before restarting with a \
                                            new timing profile; retrying, and no action is needed \
                                            unless this repeats");
                }
                tokio::time::sleep(HAND_OVER_PAUSE).await;
            }
        }
    }
}

/// Decides whether this master should wait, restart or hand over leadership now, in order to adopt
/// the cluster's timing profile (Raft's heartbeat and election timeouts). A master without a quorum
/// always waits.
fn own_restart_turn(consensus: &Consensus) -> RestartAction {
    let settings = consensus.tables().settings();

    // Wait if this master runs without a profile, or its tables hold no cluster yet.
    let Some(own_profile) = consensus.profile().filter(|_| consensus.tables().cluster().is_some())
    else {
        return RestartAction::Wait;
    };

    let status = consensus.status();
    if !status.quorum.fresh {
        return RestartAction::Wait;
    }

    let latencies = consensus.latencies();
    let describe = |member: &saltern_consensus::handle::RaftMember| MemberTiming {
        id: member.id,
        is_voter: member.voter,
        reachable: member.reachable,
        profile: if member.id == consensus.id() {
            Some(own_profile)
        } else {
            latencies.profile_of(member.id)
        },
    };

    let members: Vec<MemberTiming> = status.members.iter().map(describe).collect();
    next_restart_action(
        consensus.id(),
        own_profile,
        settings.timing,
        status.quorum.leader,
        &members,
    )
}

/// Returns the timing status for operators: the cluster's profile, the masters that run a different
/// one, and a warning if the measured latencies do not fit it.
pub fn status(consensus: &Consensus, master_list: &MasterList) -> TimingStatus {
    let settings = consensus.tables().settings();
    let name = |id: MasterId| saltern_wire::master::master_name(Some(master_list), id);
    let latencies = consensus.latencies();
    let profile_of = |id: MasterId| {
        if id == consensus.id() { consensus.profile() } else { latencies.profile_of(id) }
    };

    // Skip masters that have never responded to a probe, because their profile is unknown.
    let has_responded = |id: MasterId| id == consensus.id() || latencies.to(id).is_some();
    let ids = master_list.masters.iter().map(|master| master.id);
    let mismatched = ids
        .filter(|id| has_responded(*id) && profile_of(*id) != Some(settings.timing))
        .map(name)
        .collect();

    let pairs = latencies.pairs(consensus.id());
    let voters = consensus.group().leader_state().voters;
    let unfit = timing::check_fits(settings.timing, &pairs, &voters, name)
        .err()
        .map(|unfit| unfit.to_string());
    TimingStatus {
        profile: settings.profile,
        timing: settings.timing,
        mismatched_masters: mismatched,
        latency_warning: unfit,
        preferred_region: settings.preferred_region.clone(),
    }
}

/// Checks that the cluster can switch to `profile`, given the latencies between its current and
/// future voters.
///
/// Fails if a link is too slow for `profile`, or if `profile` is faster than the current one and a
/// link has not been measured enough.
pub fn check_profile(
    consensus: &Consensus,
    master_list: &MasterList,
    profile: Profile,
) -> Result<(), timing::ProfileMismatch> {
    let name = |id: MasterId| saltern_wire::master::master_name(Some(master_list), id);
    let pairs = consensus.latencies().pairs(consensus.id());
    let current = consensus.tables().settings().timing;
    timing::check_switch(
        profile,
        current,
        &pairs,
        &current_and_future_voters(consensus, master_list),
        name,
    )
}

/// Returns the fastest profile that fits the measured latencies, for the setting `auto`. Returns
/// `None` if nothing is measured yet, or if the cluster cannot safely switch to that profile.
pub fn measured_profile(consensus: &Consensus, master_list: &MasterList) -> Option<Profile> {
    let measured = timing::profile_for_median_latency(
        &consensus.latencies().pairs(consensus.id()),
        &current_and_future_voters(consensus, master_list),
    )?;
    check_profile(consensus, master_list, measured).is_ok().then_some(measured)
}

/// Describes each master in `master_list` as input for a forecast of the effect of losing masters.
/// `minions` returns the number of minions connected to a master.
pub fn members(
    consensus: &Consensus,
    master_list: &MasterList,
    minions: impl Fn(MasterId) -> u64,
) -> Vec<forecast::ForecastMember> {
    let status = consensus.status();
    let short_of_space = consensus.voters_short_of_space();
    let raft_member = |id: MasterId| status.members.iter().find(|member| member.id == id);
    let member = |record: &saltern_wire::master::MasterRecord| forecast::ForecastMember {
        id: record.id,
        name: record.name.clone(),
        region: record.region.clone(),
        zone: record.zone.clone(),
        is_voter: raft_member(record.id).is_some_and(|member| member.voter),
        reachable: raft_member(record.id).is_some_and(|member| member.reachable),
        is_short_of_space: short_of_space.contains(&record.id),
        minions: minions(record.id),
    };
    master_list.masters.iter().map(member).collect()
}

/// Returns the measured round-trip times for every pair of masters with a known latency.
pub fn pairs(consensus: &Consensus) -> BTreeMap<(MasterId, MasterId), RoundTrip> {
    consensus.latencies().pairs(consensus.id())
}
