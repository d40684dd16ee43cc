//! What a scenario means for this cluster, now: who is struck with what, and whether that may be.
//! Pure.
//!
//! **Invariants.** A plan names masters, never roles: a later leader is not struck. What is taken
//! away at one time is worked out over the whole time line, so that two harmless actions that
//! overlap are seen for what they are.

use crate::scenario::{Action, ActionKind, Holder, Scenario, Target};
use saltern_wire::api::ClusterStatus;
use saltern_wire::api::drill::{Direction, Fault};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// How long a master takes to come back after it was ended in order, for the time line of a plan,
/// in milliseconds.
const RESTART_MS: u64 = 15_000;

/// A master, as the plan needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MasterSeen {
    /// Its name.
    pub name: String,
    /// Its region.
    pub region: String,
    /// Its zone.
    pub zone: String,
    /// Whether it votes.
    pub votes: bool,
    /// Whether it answers the others.
    pub reachable: bool,
    /// Minions that are attached to it.
    pub minions: u64,
}

/// The cluster before the drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scene {
    /// Its masters, by name.
    pub masters: Vec<MasterSeen>,
    /// Who leads.
    pub leader: Option<String>,
    /// Whether there is a quorum.
    pub quorum: bool,
    /// Minions that are connected.
    pub connected: u64,
    /// How old the newest scheduled backup is, in seconds, if any master tells.
    pub backup_age_s: Option<u64>,
    /// Masters whose API answers this program.
    pub reached: BTreeSet<String>,
    /// Whether the cluster allows drills.
    pub allowed: bool,
    /// A drill that goes on.
    pub busy: Option<String>,
    /// The minion that is given up, if one was named and is accepted.
    pub sacrifice: Option<String>,
}

impl Scene {
    /// What `status` says; the rest is filled in by the caller.
    pub fn of(status: &ClusterStatus) -> Self {
        let mut masters: Vec<MasterSeen> = status
            .members
            .iter()
            .map(|member| MasterSeen {
                name: member.name.clone(),
                region: member.region.clone(),
                zone: member.zone.clone(),
                votes: member.role == "leader" || member.role == "follower",
                reachable: member.reachable,
                minions: member.minions.unwrap_or(0),
            })
            .collect();
        masters.sort_by(|one, other| one.name.cmp(&other.name));

        Self {
            masters,
            leader: status.leader.clone(),
            quorum: status.quorum,
            connected: status.minions_connected,
            backup_age_s: status.backup.as_ref().and_then(|backup| backup.age_seconds),
            reached: BTreeSet::new(),
            allowed: false,
            busy: None,
            sacrifice: None,
        }
    }

    fn voters(&self) -> impl Iterator<Item = &MasterSeen> {
        self.masters.iter().filter(|master| master.votes)
    }

    fn majority(&self) -> usize {
        self.voters().count() / 2 + 1
    }
}

/// One step of a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Step {
    /// What.
    pub kind: ActionKind,
    /// When, in milliseconds since the first step; as soon as the one before is done if it is not
    /// set.
    pub at_ms: Option<u64>,
    /// How long, in milliseconds.
    pub for_ms: u64,
    /// Who is meant, in the order in which it is done.
    pub masters: Vec<String>,
    /// What each master that takes part is asked to suffer.
    pub faults: Vec<(String, Fault)>,
    /// For people.
    #[serde(alias = "words")]
    pub description: String,
}

/// What will be done, and why it may not be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Plan {
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// Masters that are away at the moment that leaves the fewest voters.
    #[serde(alias = "gone")]
    pub offline: BTreeSet<String>,
    /// Masters whose minions have to go elsewhere.
    #[serde(alias = "orphaning")]
    pub losing_minions: BTreeSet<String>,
    /// Masters whose disks are taken.
    pub disks: BTreeSet<String>,
    /// Voters that stay, and how many it takes.
    #[serde(alias = "left")]
    pub voters_left: (usize, usize),
    /// Why it will not be done. Empty: it may.
    pub refused: Vec<String>,
}

/// Who has to stay, however the drill goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Floor {
    /// Voters that answered before.
    voters: BTreeSet<String>,
    /// So many of them; none where the loss of the quorum is what is drilled.
    needed: usize,
}

impl Floor {
    /// What `scenario` leaves of the cluster.
    pub fn of(scenario: &Scenario, scene: &Scene) -> Self {
        let voters = scene
            .voters()
            .filter(|voter| voter.reachable)
            .map(|voter| voter.name.clone())
            .collect();
        let needed = scene.majority() + scenario.preconditions.spare_voters as usize;
        Self { voters, needed: if scenario.preconditions.below_quorum { 0 } else { needed } }
    }

    /// Voters that are left without `gone`.
    fn left(&self, gone: &BTreeSet<String>) -> usize {
        self.voters.difference(gone).count()
    }

    /// Whether enough are left without `gone`.
    pub fn bears(&self, gone: &BTreeSet<String>) -> bool {
        self.left(gone) >= self.needed
    }
}

/// Works a scenario out for a cluster.
pub fn plan(scenario: &Scenario, scene: &Scene) -> Plan {
    let mut refused = preconditions(scenario, scene);
    let mut steps = Vec::new();
    let mut cursor_ms = 0;

    // What is away when, for the time line.
    let mut away: Vec<(u64, u64, String)> = Vec::new();
    let mut orphaning = BTreeSet::new();
    let mut disks = BTreeSet::new();
    for (place, action) in scenario.actions.iter().enumerate() {
        let masters = match resolve(action, scene) {
            Ok(masters) => masters,
            Err(cause) => {
                refused.push(format!("action {} ({}): {cause}", place + 1, action.kind.name()));
                continue;
            }
        };

        let for_ms = action.for_ms.unwrap_or(0);

        // It begins when its time has come and the one before is done.
        let at = action.at_ms.unwrap_or(0).max(cursor_ms);
        cursor_ms = at;

        match action.kind {
            ActionKind::Crash | ActionKind::Freeze | ActionKind::Cut => {
                // What comes back needs a moment to be one of the others again.
                away.extend(masters.iter().map(|name| (at, at + for_ms, name.clone())));
                orphaning.extend(masters.iter().cloned());
            }
            ActionKind::Restart => {
                for name in &masters {
                    away.push((cursor_ms, cursor_ms + RESTART_MS, name.clone()));
                    cursor_ms += RESTART_MS;
                }
                orphaning.extend(masters.iter().cloned());
            }
            ActionKind::Disk => disks.extend(masters.iter().cloned()),
            ActionKind::Drain => {
                orphaning.extend(masters.iter().cloned());
                cursor_ms += for_ms;
            }
            ActionKind::Revoke | ActionKind::Wait => cursor_ms += for_ms,
            ActionKind::Slow
            | ActionKind::Clock
            | ActionKind::Transfer
            | ActionKind::RotateSecret
            | ActionKind::Restore => {}
        }

        let faults = faults(action, &masters, scene);
        let words = words(action, &masters, scene);
        steps.push(Step {
            kind: action.kind,
            at_ms: action.at_ms,
            for_ms,
            masters,
            faults,
            description: words,
        });
    }

    let floor = Floor::of(scenario, scene);
    let gone = worst_moment(&away, &floor);
    let healthy = floor.left(&gone);
    if !floor.bears(&gone) {
        let names: Vec<&str> = gone.iter().map(String::as_str).collect();
        refused.push(format!(
            "it would take {} away at one time: {healthy} of {} voters would be left, \
             {} are needed; add masters, mend those that do not answer, or take less",
            names.join(", "),
            scene.voters().count(),
            floor.needed
        ));
    }

    Plan {
        steps,
        offline: gone,
        losing_minions: orphaning,
        disks,
        voters_left: (healthy, scene.majority()),
        refused,
    }
}

fn preconditions(scenario: &Scenario, scene: &Scene) -> Vec<String> {
    let wanted = &scenario.preconditions;
    let mut refused = Vec::new();
    if !scene.allowed {
        refused
            .push("this cluster allows no drills: `saltern config set drills_allowed true`".into());
    }
    if let Some(busy) = &scene.busy {
        refused.push(format!("another drill goes on: {busy}"));
    }
    if !scene.quorum || scene.leader.is_none() {
        refused.push("there is no quorum to begin with: see `saltern cluster status`".into());
    }

    let unreached: Vec<&str> = scene
        .masters
        .iter()
        .filter(|master| !scene.reached.contains(&master.name))
        .map(|master| &*master.name)
        .collect();

    if !unreached.is_empty() {
        refused.push(format!(
            "the API of {} does not answer this program: a fault could not be taken back there; \
             name every master with --server, or give a token so that https can be used",
            unreached.join(", ")
        ));
    }

    if scene.masters.len() < wanted.masters_min as usize {
        refused.push(format!(
            "there are {} masters, it needs {}",
            scene.masters.len(),
            wanted.masters_min
        ));
    }

    if scene.connected < u64::from(wanted.minions_min) {
        refused.push(format!(
            "{} minions are connected, it needs {}",
            scene.connected, wanted.minions_min
        ));
    }

    if let Some(hours) = wanted.backup_hours_max
        && scene.backup_age_s.is_none_or(|age| age > hours * 3_600)
    {
        let age = scene
            .backup_age_s
            .map_or_else(|| "there is none".into(), |age| format!("it is {} h old", age / 3_600));
        refused.push(format!("the newest scheduled backup must be younger than {hours} h: {age}"));
    }

    refused
}

fn resolve(action: &Action, scene: &Scene) -> Result<Vec<String>, String> {
    if action.kind == ActionKind::Revoke {
        let message = "name an accepted minion that can be spared: --sacrifice MINION";
        return scene.sacrifice.as_ref().map(|_| Vec::new()).ok_or_else(|| message.to_owned());
    }
    let Some(text) = &action.target else { return Ok(Vec::new()) };
    let target = Target::parse(text)?;
    let leader = scene.leader.as_deref().ok_or("no master leads")?;

    let names = |wanted: &dyn Fn(&MasterSeen) -> bool| -> Vec<String> {
        scene
            .masters
            .iter()
            .filter(|master| wanted(master))
            .map(|master| master.name.clone())
            .collect()
    };

    let spare = scene.voters().count() - scene.majority();
    let followers: Vec<String> = scene
        .voters()
        .filter(|voter| voter.name != leader)
        .map(|voter| voter.name.clone())
        .collect();

    let found = match target {
        Target::Leader => vec![leader.to_owned()],
        Target::Follower => followers.into_iter().take(1).collect(),
        Target::MostMinions => {
            let most = scene.masters.iter().max_by(|one, other| {
                one.minions.cmp(&other.minions).then_with(|| other.name.cmp(&one.name))
            });
            most.map(|master| vec![master.name.clone()]).unwrap_or_default()
        }
        Target::Minority => followers.into_iter().take(spare).collect(),
        Target::LeaderMinority if spare == 0 => Vec::new(),
        Target::LeaderMinority => std::iter::once(leader.to_owned())
            .chain(followers.into_iter().take(spare - 1))
            .collect(),
        Target::All => names(&|_| true),
        Target::Each => {
            let mut each = names(&|master| master.name != leader);
            each.push(leader.to_owned());
            each
        }
        Target::OtherRegion => {
            let mut regions: BTreeMap<&str, usize> = BTreeMap::new();
            for master in &scene.masters {
                *regions.entry(&master.region).or_default() += 1;
            }

            let own = scene
                .masters
                .iter()
                .find(|master| master.name == leader)
                .map(|master| master.region.as_str());
            let smallest = regions
                .into_iter()
                .filter(|(region, _)| Some(*region) != own)
                .min_by_key(|(_, count)| *count);
            let Some((region, _)) = smallest else {
                return Err("all masters are in one region".into());
            };

            names(&|master| master.region == region)
        }
        Target::Region(region) => names(&|master| master.region == region),
        Target::Zone(zone) => names(&|master| master.zone == zone),
        Target::Master(name) => names(&|master| master.name == name),
    };

    if found.is_empty() {
        let known: Vec<&str> = scene.masters.iter().map(|master| &*master.name).collect();
        return Err(format!("no master is meant by {text:?}; there are {}", known.join(", ")));
    }

    Ok(found)
}

/// What each master is asked to suffer.
fn faults(action: &Action, masters: &[String], scene: &Scene) -> Vec<(String, Fault)> {
    let others = |of: &[String]| -> BTreeSet<String> {
        scene
            .masters
            .iter()
            .map(|master| master.name.clone())
            .filter(|name| !of.contains(name))
            .collect()
    };

    let for_ms = action.for_ms.unwrap_or(0);
    let each =
        |fault: Fault| masters.iter().map(|name| (name.clone(), fault.clone())).collect::<Vec<_>>();
    match action.kind {
        ActionKind::Crash => each(Fault::Crash { down_ms: for_ms }),
        ActionKind::Freeze => each(Fault::Freeze { duration_ms: for_ms }),
        ActionKind::Restart => each(Fault::Restart {}),
        ActionKind::Slow => masters
            .iter()
            .map(|name| {
                let peers = others(std::slice::from_ref(name));
                (name.clone(), Fault::Slow { peers, delay_ms: action.delay_ms.unwrap_or(0) })
            })
            .collect(),
        ActionKind::Disk => {
            action.level.map(|level| each(Fault::Disk { level })).unwrap_or_default()
        }
        ActionKind::Clock => each(Fault::Clock { offset_ms: action.offset_ms.unwrap_or(0) }),
        ActionKind::Cut => {
            let direction = action.direction.unwrap_or_default();
            let minions = action.minions.unwrap_or(false);
            match action.held_by.unwrap_or_default() {
                Holder::Target => each(Fault::Cut { peers: others(masters), direction, minions }),
                Holder::Others => {
                    // What the target says is what they hear.
                    let direction = match direction {
                        Direction::Both => Direction::Both,
                        Direction::Out => Direction::In,
                        Direction::In => Direction::Out,
                    };

                    let peers: BTreeSet<String> = masters.iter().cloned().collect();
                    let hold = |name: String| {
                        (name, Fault::Cut { peers: peers.clone(), direction, minions: false })
                    };
                    let mut all: Vec<_> = others(masters).into_iter().map(hold).collect();
                    if minions {
                        all.extend(each(Fault::Cut {
                            peers: BTreeSet::new(),
                            direction: Direction::Both,
                            minions,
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
        | ActionKind::Restore
        | ActionKind::Wait => Vec::new(),
    }
}

fn words(action: &Action, masters: &[String], scene: &Scene) -> String {
    let who = match (masters, scene.leader.as_deref()) {
        ([one], Some(leader)) if one == leader => format!("the leader {one}"),
        _ => masters.join(", "),
    };

    let seconds = action.for_ms.unwrap_or(0) as f64 / 1_000.0;
    let minions = if action.minions == Some(true) { " and from its minions" } else { "" };
    match action.kind {
        ActionKind::Crash => format!("crash {who}; back after {seconds} s"),
        ActionKind::Freeze => format!("freeze {who} for {seconds} s"),
        ActionKind::Restart => format!("restart {who} in order, one after the other"),
        ActionKind::Cut => {
            let way = match action.direction.unwrap_or_default() {
                Direction::Both => "from the others",
                Direction::Out => "from the others: it hears and is not heard,",
                Direction::In => "from the others: it is heard and hears nothing,",
            };
            format!("cut {who} off {way}{minions} for {seconds} s")
        }
        ActionKind::Slow => {
            format!(
                "what {who} says to the others is {} ms late for {seconds} s",
                action.delay_ms.unwrap_or(0)
            )
        }
        ActionKind::Disk => {
            let level =
                action.level.map(|level| format!("{level:?}").to_lowercase()).unwrap_or_default();
            format!("the disk of {who} seems {level} for {seconds} s")
        }
        ActionKind::Clock => {
            format!(
                "the wall clock of {who} is wrong by {} s for {seconds} s",
                action.offset_ms.unwrap_or(0) / 1_000
            )
        }
        ActionKind::Transfer if masters.is_empty() => "hand the leadership over".into(),
        ActionKind::Transfer => format!("hand the leadership over to {who}"),
        ActionKind::Drain => {
            format!("drain {who}, and let it take minions again after {seconds} s")
        }
        ActionKind::RotateSecret => "replace the state secret".into(),
        ActionKind::Revoke => {
            let minion = scene.sacrifice.as_deref().unwrap_or("?");
            format!("reject the key of {minion}, and accept it again after {seconds} s")
        }
        ActionKind::Restore => {
            "restore a backup into an empty cluster on this machine, and compare".into()
        }
        ActionKind::Wait => format!("wait for {seconds} s"),
    }
}

/// The masters that are away at the moment that leaves the fewest voters; of several such moments,
/// the one without the most.
fn worst_moment(away: &[(u64, u64, String)], floor: &Floor) -> BTreeSet<String> {
    let at = |moment: u64| -> BTreeSet<String> {
        let there = away.iter().filter(|(from, to, _)| *from <= moment && moment < *to);
        there.map(|(.., name)| name.clone()).collect()
    };
    // It can only become worse when something begins.
    let moments = away.iter().map(|(from, ..)| at(*from));
    moments.min_by_key(|gone| (floor.left(gone), Reverse(gone.len()))).unwrap_or_default()
}

#[cfg(test)]
mod tests;
