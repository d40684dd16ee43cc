//! What a leader does for masters that are far from each other: it chooses the timing that fits, if
//! that is left to it, and hands leadership over to the region that is to lead. And what every
//! master asks before it starts anew.

use super::preferred::{Preference, Voter};
use super::turn::{Seen, Turn, turn};
use super::{forecast, timing};
use saltern_consensus::handle::{Consensus, ProposeRequest};
use saltern_consensus::space::Level;
use saltern_store::command::{Command, SettingsCommand};
use saltern_wire::MasterId;
use saltern_wire::api::{RoundTrip, TimingStatus};
use saltern_wire::master::{MasterList, MasterState, Role, VOTERS_MAX};
use saltern_wire::profile::{Profile, ProfileChoice};
use saltern_wire::settings::Settings;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Pause between two looks of a leader.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Entries that a master may lack that leadership is handed to.
const LAG_MAX: u64 = 500;

/// Pause after a handover that was tried, before anything else is: an election takes that long at
/// most.
const HANDED_OVER_REST: Duration = Duration::from_secs(5);

/// Looks at which a master's turn has to have come before it takes it: longer than a probe is old.
const LOOKS_BEFORE_TURN: u32 = 3;

/// The duty of a leader. Runs until its future is dropped.
pub async fn lead_all(consensus: Consensus) {
    let mut preference = Preference::default();
    loop {
        consensus.next_period(LOOK_EVERY).await;
        let settings = consensus.tables().settings();
        let Some(master_list) = master_list(&consensus) else { continue };
        let quorum = consensus.quorum();
        if !quorum.fresh || quorum.leader != Some(consensus.id()) {
            preference.handle_rest(stable(&settings), consensus.clock().monotonic());
            continue;
        }

        choose_timing(&consensus, &settings, &master_list).await;
        prefer(&consensus, &settings, &master_list, &mut preference).await;
    }
}

fn master_list(consensus: &Consensus) -> Option<MasterList> {
    consensus.tables().master_list()?.peek().ok()
}

/// How long a master of the preferred region has to be well.
fn stable(settings: &Settings) -> Duration {
    Duration::from_secs(settings.preferred_region_seconds).min(super::preferred::PATIENCE_MAX)
}

/// Slows the timing down if it was left to measuring and a voter, or one that would be, is too far
/// for it. Never speeds it up: what was far once may be far again, and an operator who brought
/// masters together can say so.
async fn choose_timing(consensus: &Consensus, settings: &Settings, master_list: &MasterList) {
    if settings.profile != ProfileChoice::Auto {
        return;
    }

    let measured = timing::measured(
        &consensus.latencies().pairs(consensus.id()),
        &electorate(consensus, master_list),
    );

    let Some(slower) = measured.filter(|measured| *measured > settings.timing) else { return };
    let command = SettingsCommand::Set { name: "timing".into(), value: serde_json::json!(slower) };
    match consensus.propose(ProposeRequest::control(Command::Settings(command))).await {
        Ok(committed) => match committed.applied {
            Ok(_) => {
                tracing::warn!(
                    from = %settings.timing,
                    to = %slower,
                    "switched to a slower profile because of high latency between the masters. If the cause was CPU load and \
                     not distance, undo this with `saltern config set profile auto`"
                )
            }
            Err(refused) => {
                tracing::debug!(%refused, "the profile was not changed yet; trying again")
            }
        },
        Err(error) => tracing::debug!(%error, "the profile was not changed yet; trying again"),
    }
}

/// Voters, and those that would be if they were near enough.
fn electorate(consensus: &Consensus, master_list: &MasterList) -> BTreeSet<MasterId> {
    let group = consensus.group().leader_state();
    let mut all = group.voters;
    if all.len() < VOTERS_MAX {
        let joining = master_list
            .masters
            .iter()
            .filter(|master| master.state != MasterState::Draining && master.role == Role::Voter);
        all.extend(joining.map(|master| master.id));
    }
    all
}

/// Whether a learner that has caught up is near enough to vote. Asked by the leader before it
/// promotes one.
pub fn may_vote(consensus: &Consensus, id: MasterId) -> bool {
    let pairs = consensus.latencies().pairs(consensus.id());
    let voters = consensus.group().leader_state().voters;
    timing::near_enough(consensus.timing(), &pairs, consensus.id(), id, &voters)
}

/// Hands leadership over to a voter of the preferred region whose time has come.
async fn prefer(
    consensus: &Consensus,
    settings: &Settings,
    master_list: &MasterList,
    preference: &mut Preference,
) {
    let now = consensus.clock().monotonic();
    let region = |id: MasterId| master_list.master(id).map(|record| record.region.as_str());
    let wanted = settings.preferred_region.as_str();
    if wanted.is_empty() || region(consensus.id()) == Some(wanted) {
        return preference.handle_rest(stable(settings), now);
    }

    let group = consensus.group().leader_state();
    let of_region = group.voters.iter().filter(|id| region(**id) == Some(wanted));
    let voters: Vec<Voter> =
        of_region.map(|id| voter(consensus, settings, master_list, *id, &group.voters)).collect();
    let Some(successor) = preference.handle_look(&voters, stable(settings), now) else { return };
    tracing::info!(%successor, region = wanted, "handing leadership over to the region that is to lead");
    if let Err(error) = consensus.group().transfer(successor).await {
        tracing::warn!(%error, "leadership was not handed over; trying again later");
    }

    tokio::time::sleep(HANDED_OVER_REST).await;
}

/// What speaks for a voter, and against it.
fn voter(
    consensus: &Consensus,
    settings: &Settings,
    master_list: &MasterList,
    id: MasterId,
    voters: &BTreeSet<MasterId>,
) -> Voter {
    let group = consensus.group().leader_state();
    let caught_up = group
        .matched
        .get(&id)
        .copied()
        .flatten()
        .is_some_and(|index| index + LAG_MAX >= group.last_log);
    let roomy = consensus.room_of(id).is_some_and(|room| room.level() == Level::Normal);
    let active = master_list.master(id).is_some_and(|record| record.state == MasterState::Active);
    let latencies = consensus.latencies();
    let own_row = latencies.of(id);
    let heard = own_row.iter().filter(|link| link.reachable && voters.contains(&link.to)).count();
    let majority = 1 + heard > voters.len() / 2;
    let in_time = latencies.runs(id).is_none_or(|runs| runs == settings.timing);
    let mut trips: Vec<u64> = own_row
        .iter()
        .filter(|link| voters.contains(&link.to))
        .map(|link| link.round_trip.p50_us)
        .collect();
    trips.sort_unstable();
    let needed = voters.len() / 2;
    let commit_us = if needed == 0 { Some(0) } else { trips.get(needed - 1).copied() };
    let reachable = latencies.to(id).is_some() && consensus.room_of(id).is_some();
    Voter { id, fit: reachable && caught_up && roomy && active && majority && in_time, commit_us }
}

/// Ends when this master is to start anew, with the profile that it is to run with then. A leader
/// hands over first.
pub async fn turn_to_start(consensus: &Consensus) -> Profile {
    let mut looks = 0;
    loop {
        consensus.next_period(LOOK_EVERY).await;
        match own_turn(consensus) {
            Turn::Wait => looks = 0,
            // Looked at again: what one probe said may be the state of a second ago.
            Turn::Start | Turn::HandOver(_) if looks < LOOKS_BEFORE_TURN => looks += 1,
            Turn::Start => return consensus.tables().settings().timing,
            Turn::HandOver(successor) => {
                looks = 0;
                tracing::info!(%successor, "handing leadership over before starting anew with another profile");
                if let Err(error) = consensus.group().transfer(successor).await {
                    tracing::warn!(%error, "leadership was not handed over; trying again");
                }
                tokio::time::sleep(HANDED_OVER_REST).await;
            }
        }
    }
}

/// What a master whose timing is not the cluster's is to do now.
fn own_turn(consensus: &Consensus) -> Turn {
    let settings = consensus.tables().settings();
    let Some(runs) = consensus.profile().filter(|_| consensus.tables().cluster().is_some()) else {
        return Turn::Wait;
    };

    let status = consensus.status();
    if !status.quorum.fresh {
        return Turn::Wait;
    }

    let latencies = consensus.latencies();
    let seen = |member: &saltern_consensus::handle::RaftMember| Seen {
        id: member.id,
        votes: member.voter,
        reachable: member.reachable,
        runs: if member.id == consensus.id() { Some(runs) } else { latencies.runs(member.id) },
    };

    let members: Vec<Seen> = status.members.iter().map(seen).collect();
    turn(consensus.id(), runs, settings.timing, status.quorum.leader, &members)
}

/// The group's timing, as this master knows it.
pub fn status(consensus: &Consensus, master_list: &MasterList) -> TimingStatus {
    let settings = consensus.tables().settings();
    let name = |id: MasterId| saltern_wire::master::master_name(Some(master_list), id);
    let latencies = consensus.latencies();
    let runs =
        |id: MasterId| if id == consensus.id() { consensus.profile() } else { latencies.runs(id) };

    // One that never answered does not say what it runs with.
    let known = |id: MasterId| id == consensus.id() || latencies.to(id).is_some();
    let ids = master_list.masters.iter().map(|master| master.id);
    let other =
        ids.filter(|id| known(*id) && runs(*id) != Some(settings.timing)).map(name).collect();

    let pairs = latencies.pairs(consensus.id());
    let voters = consensus.group().leader_state().voters;
    let unfit =
        timing::fits(settings.timing, &pairs, &voters, name).err().map(|unfit| unfit.to_string());
    TimingStatus {
        profile: settings.profile,
        timing: settings.timing,
        mismatched_masters: other,
        latency_warning: unfit,
        preferred_region: settings.preferred_region,
    }
}

/// Refuses a profile that does not fit what is measured between the masters of `master_list`, or is
/// faster and not known to.
pub fn check_profile(
    consensus: &Consensus,
    master_list: &MasterList,
    profile: Profile,
) -> Result<(), timing::Unfit> {
    let name = |id: MasterId| saltern_wire::master::master_name(Some(master_list), id);
    let pairs = consensus.latencies().pairs(consensus.id());
    let current = consensus.tables().settings().timing;
    timing::may_follow(profile, current, &pairs, &electorate(consensus, master_list), name)
}

/// The fastest profile that fits, for an operator who leaves it to measuring.
pub fn measured_profile(consensus: &Consensus, master_list: &MasterList) -> Option<Profile> {
    let measured = timing::measured(
        &consensus.latencies().pairs(consensus.id()),
        &electorate(consensus, master_list),
    )?;
    check_profile(consensus, master_list, measured).is_ok().then_some(measured)
}

/// The cluster as a forecast sees it.
pub fn members(
    consensus: &Consensus,
    master_list: &MasterList,
    minions: impl Fn(MasterId) -> u64,
) -> Vec<forecast::Member> {
    let status = consensus.status();
    let held = |id: MasterId| status.members.iter().find(|member| member.id == id);
    let member = |record: &saltern_wire::master::MasterRecord| forecast::Member {
        id: record.id,
        name: record.name.clone(),
        region: record.region.clone(),
        zone: record.zone.clone(),
        votes: held(record.id).is_some_and(|member| member.voter),
        reachable: held(record.id).is_some_and(|member| member.reachable),
        minions: minions(record.id),
    };
    master_list.masters.iter().map(member).collect()
}

/// Every known latency, by pair.
pub fn pairs(consensus: &Consensus) -> BTreeMap<(MasterId, MasterId), RoundTrip> {
    consensus.latencies().pairs(consensus.id())
}
