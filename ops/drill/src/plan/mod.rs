//! Turns a drill scenario into a plan for one cluster in its current state. The plan lists the
//! faults that each master gets, and any reasons to refuse the drill. This module does no I/O.
//!
//! A plan names masters, never roles. If the scenario targets the leader, the plan names the
//! current leader, and a leader that is elected later is not affected.
//!
//! The set of offline masters is computed over the whole timeline. This catches two actions that
//! are harmless alone but lose the quorum when they overlap.

use crate::scenario::{Action, ActionKind, Holder, Scenario, Target, WorkloadKind};
use saltern_api_types::ClusterStatus;
use saltern_api_types::drill::{Direction, Fault};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The time that a plan allows for a master to come back from a graceful restart, in milliseconds.
const RESTART_MS: u64 = 15_000;

/// The facts about one master that are needed to plan a drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MasterFacts {
    /// The master's name.
    pub name: String,
    /// The master's region.
    pub region: String,
    /// The master's zone within its region.
    pub zone: String,
    /// Whether the master is a Raft voter.
    pub is_voter: bool,
    /// Whether the other masters can reach this master.
    pub reachable: bool,
    /// The number of minions that are connected to this master.
    pub minions: u64,
}

/// The state of the cluster just before a drill, from which the drill is planned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterFacts {
    /// The cluster's masters, sorted by name.
    pub masters: Vec<MasterFacts>,
    /// The name of the Raft leader, if there is one.
    pub leader: Option<String>,
    /// Whether the cluster has a quorum.
    pub quorum: bool,
    /// The number of connected minions.
    pub minions_connected: u64,
    /// The age of the newest scheduled backup, in seconds. `None` if no master reports one.
    pub backup_age_s: Option<u64>,
    /// The names of the masters whose API this program can reach.
    pub api_reachable: BTreeSet<String>,
    /// Whether the cluster's `drills_allowed` setting is on.
    pub drills_allowed: bool,
    /// The id of another drill that is already running, if any.
    pub running_drill: Option<String>,
    /// The minion that the drill may revoke or lock out, from `--sacrifice`. `None` unless the
    /// operator named a minion and its key is accepted.
    pub sacrificed_minion: Option<String>,
    /// The reason why that minion's host must not be locked out, if there is one.
    pub lock_out_refusal: Option<String>,
    /// The number of canaries, which are the minions that run the drill's test jobs.
    pub canaries: usize,
}

impl ClusterFacts {
    /// Builds the facts from the cluster's status.
    ///
    /// The status does not cover the reachable APIs, the `drills_allowed` setting, a running drill,
    /// the canaries or the sacrificed minion. The caller must fill in those fields.
    pub fn from_status(status: &ClusterStatus) -> Self {
        let mut masters: Vec<MasterFacts> = status
            .members
            .iter()
            .map(|member| MasterFacts {
                name: member.name.clone(),
                region: member.region.clone(),
                zone: member.zone.clone(),
                is_voter: member.role == "leader" || member.role == "follower",
                reachable: member.reachable,
                minions: member.minions.unwrap_or(0),
            })
            .collect();
        masters.sort_by(|one, other| one.name.cmp(&other.name));

        Self {
            masters,
            leader: status.leader.clone(),
            quorum: status.quorum,
            minions_connected: status.minions_connected,
            backup_age_s: status.backup.as_ref().and_then(|backup| backup.age_seconds),
            api_reachable: BTreeSet::new(),
            drills_allowed: false,
            running_drill: None,
            sacrificed_minion: None,
            lock_out_refusal: None,
            canaries: 0,
        }
    }

    fn voters(&self) -> impl Iterator<Item = &MasterFacts> {
        self.masters.iter().filter(|master| master.is_voter)
    }

    /// Returns the number of voters that make a quorum.
    fn majority(&self) -> usize {
        self.voters().count() / 2 + 1
    }
}

/// One step of a drill's plan: an action of the scenario, with its target resolved to masters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Step {
    /// The kind of action.
    pub kind: ActionKind,
    /// The start time, in milliseconds after the first step. If absent, the step starts as soon as
    /// the previous step is done.
    pub at_ms: Option<u64>,
    /// The duration of the step, in milliseconds.
    pub for_ms: u64,
    /// The names of the targeted masters, in the order in which the action is applied to them.
    pub masters: Vec<String>,
    /// The faults to inject, as pairs of a master's name and its fault.
    pub faults: Vec<(String, Fault)>,
    /// The kind of automation that the step starts, if it starts one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workload: Option<WorkloadKind>,
    /// A human-readable description of the step.
    pub description: String,
}

/// The steps that a drill will perform on a cluster, their impact, and any reasons to refuse it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Plan {
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// The masters that are offline at the moment when the fewest voters are left.
    pub offline: BTreeSet<String>,
    /// The masters whose minions will have to move to another master.
    pub losing_minions: BTreeSet<String>,
    /// The masters that get a simulated shortage of disk space.
    pub disks: BTreeSet<String>,
    /// The number of voters left at the worst moment, and the number needed for a quorum.
    pub voters_left: (usize, usize),
    /// The reasons why the drill is refused. Empty if the drill may run.
    pub refused: Vec<String>,
}

/// A safety limit for a drill: the minimum number of voters that must stay online throughout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterFloor {
    /// The names of the voters that were reachable before the drill.
    voters: BTreeSet<String>,
    /// The number of voters that must stay online. Zero if the scenario deliberately loses the
    /// quorum.
    needed: usize,
}

impl VoterFloor {
    /// Computes how many voters must stay online during `scenario`: a majority plus the scenario's
    /// spare voters, or none if the scenario is allowed to lose the quorum.
    pub fn for_scenario(scenario: &Scenario, cluster: &ClusterFacts) -> Self {
        let voters = cluster
            .voters()
            .filter(|voter| voter.reachable)
            .map(|voter| voter.name.clone())
            .collect();
        let needed = cluster.majority() + scenario.preconditions.spare_voters as usize;
        Self { voters, needed: if scenario.preconditions.below_quorum { 0 } else { needed } }
    }

    /// Returns the number of reachable voters that remain when the masters in `offline` are down.
    fn voters_left(&self, offline: &BTreeSet<String>) -> usize {
        self.voters.difference(offline).count()
    }

    /// Returns whether enough voters remain when the masters in `offline` are down.
    pub fn tolerates(&self, offline: &BTreeSet<String>) -> bool {
        self.voters_left(offline) >= self.needed
    }
}

/// Plans `scenario` for `cluster`: resolves each target to master names and checks that the drill
/// is safe.
///
/// All reasons not to run the drill are collected in [`Plan::refused`].
pub fn plan(scenario: &Scenario, cluster: &ClusterFacts) -> Plan {
    let mut refused = unmet_preconditions(scenario, cluster);
    let mut steps = Vec::new();

    // `cursor_ms` is the earliest time at which the next action can start.
    let mut cursor_ms = 0;

    // Resolve each action and track its impact. An outage is (start in ms, end in ms, master).
    let mut outages: Vec<(u64, u64, String)> = Vec::new();
    let mut losing_minions = BTreeSet::new();
    let mut disks = BTreeSet::new();
    for (index, action) in scenario.actions.iter().enumerate() {
        let masters = match resolve_target(action, cluster) {
            Ok(masters) => masters,
            Err(reason) => {
                refused.push(format!("action {} ({}): {reason}", index + 1, action.kind.name()));
                continue;
            }
        };

        let for_ms = action.for_ms.unwrap_or(0);

        // An action starts at its scheduled time, but not before the previous action is done.
        let start_ms = action.at_ms.unwrap_or(0).max(cursor_ms);
        cursor_ms = start_ms;

        match action.kind {
            ActionKind::Crash | ActionKind::Freeze | ActionKind::Cut => {
                // These faults last in the background, so the next action does not wait for them.
                outages
                    .extend(masters.iter().map(|name| (start_ms, start_ms + for_ms, name.clone())));
                losing_minions.extend(masters.iter().cloned());
            }
            ActionKind::Restart => {
                // Masters restart one after another, so their outages do not overlap.
                for name in &masters {
                    outages.push((cursor_ms, cursor_ms + RESTART_MS, name.clone()));
                    cursor_ms += RESTART_MS;
                }
                losing_minions.extend(masters.iter().cloned());
            }
            ActionKind::Disk => disks.extend(masters.iter().cloned()),
            ActionKind::Drain => {
                losing_minions.extend(masters.iter().cloned());
                cursor_ms += for_ms;
            }
            ActionKind::Revoke | ActionKind::LockOut | ActionKind::Wait => cursor_ms += for_ms,
            // These actions take no master offline and are planned as taking no time.
            ActionKind::Slow
            | ActionKind::Clock
            | ActionKind::Transfer
            | ActionKind::RotateSecret
            | ActionKind::Restore
            | ActionKind::Start => {}
        }

        let faults = faults(action, &masters, cluster);
        let description = describe_action(action, &masters, cluster);
        steps.push(Step {
            kind: action.kind,
            at_ms: action.at_ms,
            for_ms,
            masters,
            faults,
            workload: action.workload,
            description,
        });
    }

    // Refuse the drill if too few voters are left at its worst moment.
    let floor = VoterFloor::for_scenario(scenario, cluster);
    let offline = offline_at_worst_moment(&outages, &floor);
    let voters_left = floor.voters_left(&offline);
    if !floor.tolerates(&offline) {
        let names: Vec<&str> = offline.iter().map(String::as_str).collect();
        refused.push(format!(
            "the scenario would take {} down at the same time, which leaves {voters_left} of {} \
             voters when it needs {}; add masters, fix those that are unreachable, or choose a \
             scenario that affects fewer masters",
            names.join(", "),
            cluster.voters().count(),
            floor.needed
        ));
    }

    Plan {
        steps,
        offline,
        losing_minions,
        disks,
        voters_left: (voters_left, cluster.majority()),
        refused,
    }
}

/// Returns a message for each precondition of the drill that `cluster` does not meet.
fn unmet_preconditions(scenario: &Scenario, cluster: &ClusterFacts) -> Vec<String> {
    let required = &scenario.preconditions;
    let mut refused = Vec::new();
    if !cluster.drills_allowed {
        refused.push(
            "drills are disabled on this cluster; enable them with `saltern config set \
             drills_allowed true`"
                .into(),
        );
    }
    if let Some(other_drill) = &cluster.running_drill {
        refused.push(format!("another drill is running ({other_drill}); wait for it to finish"));
    }
    if !cluster.quorum || cluster.leader.is_none() {
        refused.push(
            "the cluster has no quorum, so a drill cannot start; check `saltern cluster status`"
                .into(),
        );
    }

    // A fault can only be cleared through the API of the master that has it.
    let unreached: Vec<&str> = cluster
        .masters
        .iter()
        .filter(|master| !cluster.api_reachable.contains(&master.name))
        .map(|master| &*master.name)
        .collect();

    if !unreached.is_empty() {
        refused.push(format!(
            "cannot reach the API of {}, so a fault could not be undone there; pass --server for \
             every master, or pass a token with --token-file so that HTTPS can be used",
            unreached.join(", ")
        ));
    }

    if cluster.masters.len() < required.masters_min as usize {
        refused.push(format!(
            "too few masters: the cluster has {} and the scenario needs {}; add masters or choose \
             another scenario",
            cluster.masters.len(),
            required.masters_min
        ));
    }

    if cluster.minions_connected < u64::from(required.minions_min) {
        refused.push(format!(
            "too few connected minions: the cluster has {} and the scenario needs {}",
            cluster.minions_connected, required.minions_min
        ));
    }

    if let Some(hours) = required.backup_hours_max
        && cluster.backup_age_s.is_none_or(|age| age > hours * 3_600)
    {
        let age = cluster.backup_age_s.map_or_else(
            || "there is none".into(),
            |age| format!("the newest is {} h old", age / 3_600),
        );
        refused.push(format!(
            "the scenario needs a scheduled backup from the last {hours} h, but {age}; see \
             how-to/backup.md in the documentation"
        ));
    }

    refused
}

/// Returns the names of the masters that `action` targets, or an empty list if it has no target.
///
/// Fails with a message for the operator if the target is invalid or matches no master, if there is
/// no leader, if the action lacks a minion to sacrifice, or if a workload has too few canaries.
fn resolve_target(action: &Action, cluster: &ClusterFacts) -> Result<Vec<String>, String> {
    if let Some(kind) = action.workload.filter(|kind| cluster.canaries < kind.canaries_min()) {
        return Err(format!(
            "too few canaries: the drill has {} and its {} needs {}; name more connected minions \
             with --canaries",
            cluster.canaries,
            kind.name(),
            kind.canaries_min()
        ));
    }

    if action.kind == ActionKind::Revoke {
        let message = "the scenario temporarily revokes a minion's key; choose an accepted minion \
                       with --sacrifice MINION";
        return if cluster.sacrificed_minion.is_some() {
            Ok(Vec::new())
        } else {
            Err(message.to_owned())
        };
    }

    if action.kind == ActionKind::LockOut {
        let advice = "choose a minion with --sacrifice MINION";
        return match (&cluster.sacrificed_minion, &cluster.lock_out_refusal) {
            (None, _) => Err(format!("the scenario changes the firewall of one host; {advice}")),
            (Some(minion), Some(reason)) => {
                Err(format!("cannot lock {minion} out, because {reason}; {advice}"))
            }
            (Some(_), None) => Ok(Vec::new()),
        };
    }

    let Some(text) = &action.target else { return Ok(Vec::new()) };
    let target = Target::parse(text)?;
    let leader = cluster
        .leader
        .as_deref()
        .ok_or("the cluster has no leader; check `saltern cluster status`")?;

    let names_where = |matches: &dyn Fn(&MasterFacts) -> bool| -> Vec<String> {
        cluster
            .masters
            .iter()
            .filter(|master| matches(master))
            .map(|master| master.name.clone())
            .collect()
    };

    // A minority is the largest number of voters that can fail without losing the quorum.
    let minority_size = cluster.voters().count() - cluster.majority();
    let followers: Vec<String> = cluster
        .voters()
        .filter(|voter| voter.name != leader)
        .map(|voter| voter.name.clone())
        .collect();

    let targeted = match target {
        Target::Leader => vec![leader.to_owned()],
        Target::Follower => followers.into_iter().take(1).collect(),
        Target::MostMinions => {
            // On a tie, take the master whose name sorts first.
            let busiest = cluster.masters.iter().max_by(|one, other| {
                one.minions.cmp(&other.minions).then_with(|| other.name.cmp(&one.name))
            });
            busiest.map(|master| vec![master.name.clone()]).unwrap_or_default()
        }
        Target::Minority => followers.into_iter().take(minority_size).collect(),
        Target::LeaderMinority if minority_size == 0 => Vec::new(),
        Target::LeaderMinority => std::iter::once(leader.to_owned())
            .chain(followers.into_iter().take(minority_size - 1))
            .collect(),
        Target::All => names_where(&|_| true),
        // Every master, with the leader last.
        Target::Each => {
            let mut each = names_where(&|master| master.name != leader);
            each.push(leader.to_owned());
            each
        }

        // The masters of the smallest region that does not hold the leader.
        Target::OtherRegion => {
            let mut regions: BTreeMap<&str, usize> = BTreeMap::new();
            for master in &cluster.masters {
                *regions.entry(&master.region).or_default() += 1;
            }

            let leader_region = cluster
                .masters
                .iter()
                .find(|master| master.name == leader)
                .map(|master| master.region.as_str());
            let smallest = regions
                .into_iter()
                .filter(|(region, _)| Some(*region) != leader_region)
                .min_by_key(|(_, count)| *count);
            let Some((region, _)) = smallest else {
                return Err("the scenario needs masters in at least two regions, but all are in \
                            one; choose another drill scenario"
                    .into());
            };

            names_where(&|master| master.region == region)
        }
        Target::Region(region) => names_where(&|master| master.region == region),
        Target::Zone(zone) => names_where(&|master| master.zone == zone),
        Target::Master(name) => names_where(&|master| master.name == name),
    };

    if targeted.is_empty() {
        let known: Vec<&str> = cluster.masters.iter().map(|master| &*master.name).collect();
        return Err(format!(
            "target {text:?} matches no master; the masters are {}",
            known.join(", ")
        ));
    }

    Ok(targeted)
}

/// Returns the faults that carry out `action` against `masters`, each with the name of the master
/// that must inject it into itself. Actions that use the ordinary API, such as transferring
/// leadership, need no faults.
fn faults(action: &Action, masters: &[String], cluster: &ClusterFacts) -> Vec<(String, Fault)> {
    let all_except = |excluded: &[String]| -> BTreeSet<String> {
        cluster
            .masters
            .iter()
            .map(|master| master.name.clone())
            .filter(|name| !excluded.contains(name))
            .collect()
    };

    let for_ms = action.for_ms.unwrap_or(0);
    let on_each_target =
        |fault: Fault| masters.iter().map(|name| (name.clone(), fault.clone())).collect::<Vec<_>>();
    match action.kind {
        ActionKind::Crash => on_each_target(Fault::Crash { down_ms: for_ms }),
        ActionKind::Freeze => on_each_target(Fault::Freeze { duration_ms: for_ms }),
        ActionKind::Restart => on_each_target(Fault::Restart {}),
        ActionKind::Slow => masters
            .iter()
            .map(|name| {
                let peers = all_except(std::slice::from_ref(name));
                (name.clone(), Fault::Slow { peers, delay_ms: action.delay_ms.unwrap_or(0) })
            })
            .collect(),
        ActionKind::Disk => {
            action.level.map(|level| on_each_target(Fault::Disk { level })).unwrap_or_default()
        }
        ActionKind::Clock => {
            on_each_target(Fault::Clock { offset_ms: action.offset_ms.unwrap_or(0) })
        }
        ActionKind::Cut => {
            let direction = action.direction.unwrap_or_default();
            let cuts_minions = action.minions.unwrap_or(false);

            // `held_by` says which side of the cut drops the traffic.
            match action.held_by.unwrap_or_default() {
                Holder::Target => on_each_target(Fault::Cut {
                    peers: all_except(masters),
                    direction,
                    minions: cuts_minions,
                }),
                Holder::Others => {
                    // The other masters enforce the cut, so the direction is reversed: the targets'
                    // outgoing traffic is their incoming traffic.
                    let direction = match direction {
                        Direction::Both => Direction::Both,
                        Direction::Out => Direction::In,
                        Direction::In => Direction::Out,
                    };

                    let peers: BTreeSet<String> = masters.iter().cloned().collect();
                    let cut_from_targets = |name: String| {
                        (name, Fault::Cut { peers: peers.clone(), direction, minions: false })
                    };
                    let mut all: Vec<_> =
                        all_except(masters).into_iter().map(cut_from_targets).collect();

                    // Only the targets themselves can cut off their own minions.
                    if cuts_minions {
                        all.extend(on_each_target(Fault::Cut {
                            peers: BTreeSet::new(),
                            direction: Direction::Both,
                            minions: cuts_minions,
                        }));
                    }

                    all
                }
            }
        }
        ActionKind::Transfer
        | ActionKind::Drain
        | ActionKind::RotateSecret
        | ActionKind::Revoke
        | ActionKind::LockOut
        | ActionKind::Restore
        | ActionKind::Start
        | ActionKind::Wait => Vec::new(),
    }
}

/// Describes `action` against `masters` in one line for the operator.
fn describe_action(action: &Action, masters: &[String], cluster: &ClusterFacts) -> String {
    let targets = match (masters, cluster.leader.as_deref()) {
        ([one], Some(leader)) if one == leader => format!("the leader {one}"),
        _ => masters.join(", "),
    };

    let seconds = action.for_ms.unwrap_or(0) as f64 / 1_000.0;
    let minions = if action.minions == Some(true) { " and from its minions" } else { "" };
    match action.kind {
        ActionKind::Crash => format!("crash {targets} and restart after {seconds} s"),
        ActionKind::Freeze => format!("freeze {targets} for {seconds} s"),
        ActionKind::Restart => format!("restart {targets} gracefully, one at a time"),
        ActionKind::Cut => {
            let direction_text = match action.direction.unwrap_or_default() {
                Direction::Both => "from the other masters",
                // `Out` blocks what the targets send, and `In` what they receive.
                Direction::Out => "from the other masters (outgoing traffic only)",
                Direction::In => "from the other masters (incoming traffic only)",
            };
            format!("cut {targets} off {direction_text}{minions} for {seconds} s")
        }
        ActionKind::Slow => {
            format!(
                "delay traffic from {targets} to the other masters by {} ms for {seconds} s",
                action.delay_ms.unwrap_or(0)
            )
        }
        ActionKind::Disk => {
            let level =
                action.level.map(|level| format!("{level:?}").to_lowercase()).unwrap_or_default();
            format!("simulate a {level} disk on {targets} for {seconds} s")
        }
        ActionKind::Clock => {
            format!(
                "shift the wall clock of {targets} by {} s for {seconds} s",
                action.offset_ms.unwrap_or(0) / 1_000
            )
        }
        ActionKind::Transfer if masters.is_empty() => {
            "transfer leadership to another master".into()
        }
        ActionKind::Transfer => format!("transfer leadership to {targets}"),
        ActionKind::Drain => {
            format!("drain {targets}, and undrain after {seconds} s")
        }
        ActionKind::RotateSecret => "rotate the cluster encryption key".into(),
        ActionKind::Revoke => {
            let minion = cluster.sacrificed_minion.as_deref().unwrap_or("?");
            format!("reject the key of minion {minion}, and accept it again after {seconds} s")
        }
        ActionKind::LockOut => {
            let minion = cluster.sacrificed_minion.as_deref().unwrap_or("?");
            format!(
                "block new connections to the masters in the firewall of {minion}, which must undo \
                 that after {seconds} s"
            )
        }
        ActionKind::Restore => {
            "restore a backup into a temporary cluster on this machine, and compare it with the \
             original"
                .into()
        }
        ActionKind::Start => {
            let workload = match action.workload {
                Some(WorkloadKind::Reaction) => "a temporary rule, and send events to it",
                Some(WorkloadKind::Schedule) => "a temporary schedule, which runs every second",
                Some(WorkloadKind::Orchestration) => "an orchestration, which runs",
                Some(WorkloadKind::Rollout) => {
                    "a rollout, which freezes the canaries, fails on purpose and runs"
                }
                None => "nothing",
            };
            format!("start {workload} for about {seconds} s")
        }
        ActionKind::Wait => format!("wait for {seconds} s"),
    }
}

/// Returns the masters that are offline at the moment when the fewest Raft voters are left. Of
/// several such moments, picks the one with the most masters offline.
///
/// Each outage is its start and end time in milliseconds, and the master's name. `floor` knows
/// which masters are voters.
fn offline_at_worst_moment(outages: &[(u64, u64, String)], floor: &VoterFloor) -> BTreeSet<String> {
    let offline_at = |moment: u64| -> BTreeSet<String> {
        let ongoing = outages.iter().filter(|(from, to, _)| *from <= moment && moment < *to);
        ongoing.map(|(.., name)| name.clone()).collect()
    };
    // The number of voters can only drop at the start of an outage.
    let moments = outages.iter().map(|(from, ..)| offline_at(*from));
    moments
        .min_by_key(|offline| (floor.voters_left(offline), Reverse(offline.len())))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests;
