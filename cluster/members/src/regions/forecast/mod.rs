//! Predicts the effect of losing some masters. The module is pure: its inputs are the members,
//! their latencies and Raft's timing.
//!
//! A forecast states whether the remaining voters form a majority, and which of them could lead.
//! For each possible leader it gives the round trip to the nearest majority, which is the commit
//! latency without disk syncs. It also estimates how long Raft takes to notice the loss and elect a
//! leader.
//!
//! A forecast cannot tell which of several candidates wins an election, because election timers are
//! random. It also cannot tell whether the leader will die at once or just go silent. The result
//! states these limits.

use saltern_api_types::{Forecast, LeaderCandidate, Outlook, RoundTrip};
use saltern_consensus::mesh::latency::pair;
use saltern_model::profile::Timing;
use saltern_wire::MasterId;
use saltern_wire::cast;
use std::collections::{BTreeMap, BTreeSet};

/// A master of the cluster, as input for forecasting the effect of losing masters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForecastMember {
    /// The master's id.
    pub id: MasterId,
    /// The master's name.
    pub name: String,
    /// The master's region.
    pub region: String,
    /// The master's zone.
    pub zone: String,
    /// Whether the master is a voter.
    pub is_voter: bool,
    /// Whether the master responded to its last probe.
    pub reachable: bool,
    /// Whether the master is a voter with less than its disk reserve free.
    pub is_short_of_space: bool,
    /// The number of minions attached to the master.
    pub minions: u64,
}

/// The current state of the cluster, as input for forecasting the effect of losing masters.
#[derive(Debug, Clone)]
pub struct ForecastInput<'a> {
    /// All masters of the cluster.
    pub members: &'a [ForecastMember],
    /// The current leader, if there is one.
    pub leader: Option<MasterId>,
    /// The measured round-trip times between pairs of masters.
    pub latencies: &'a BTreeMap<(MasterId, MasterId), RoundTrip>,
    /// Raft's timing.
    pub timing: Timing,
    /// The region in which the leader should be, or an empty string for no preference.
    pub preferred_region: &'a str,
}

/// A set of masters that a what-if forecast assumes to fail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    /// Every master of a region.
    Region(String),
    /// Every master of a zone.
    Zone(String),
    /// A master, by name.
    Master(String),
}

/// The reason why the losses requested for a forecast are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LossError {
    /// The list of losses is empty.
    #[error(
        "no masters to lose were specified; use region:NAME, zone:NAME or a master's name, \
         separated by commas"
    )]
    Empty,
    /// This item is not `region:NAME`, `zone:NAME` or a master's name.
    #[error(
        "invalid choice of masters to lose {0:?}; use region:NAME, zone:NAME or a master's name"
    )]
    Malformed(String),
    /// No master matches the named region, zone or master.
    #[error("no master has the {kind} {name:?}; choose from {known}")]
    NoMatch {
        /// The kind of name, worded to fit the message: `region`, `zone`, or `name` for a master.
        kind: &'static str,
        /// The name that matched no master.
        name: String,
        /// The names of this kind that exist, separated by commas.
        known: String,
    },
}

impl Loss {
    /// Parses a comma-separated list of losses, such as `region:eu,zone:eu-1,m4`.
    ///
    /// Fails with `Empty` if the list has no items, and with `Malformed` if an item is invalid.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, LossError> {
        let items: Vec<&str> =
            text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect();
        if items.is_empty() {
            return Err(LossError::Empty);
        }
        items.into_iter().map(Self::parse).collect()
    }

    fn parse(item: &str) -> Result<Self, LossError> {
        match item.split_once(':') {
            Some((_, "")) => Err(LossError::Malformed(item.into())),
            Some(("region", name)) => Ok(Self::Region(name.into())),
            Some(("zone", name)) => Ok(Self::Zone(name.into())),
            Some(_) => Err(LossError::Malformed(item.into())),
            None => Ok(Self::Master(item.into())),
        }
    }

    /// Returns whether this loss includes `member`.
    fn includes(&self, member: &ForecastMember) -> bool {
        match self {
            Self::Region(name) => member.region == *name,
            Self::Zone(name) => member.zone == *name,
            Self::Master(name) => member.name == *name,
        }
    }

    /// Builds the error for a loss that matches none of `members`. The error lists the valid names.
    fn no_match(&self, members: &[ForecastMember]) -> LossError {
        let (kind, name, label): (_, _, fn(&ForecastMember) -> &String) = match self {
            Self::Region(name) => ("region", name, |member| &member.region),
            Self::Zone(name) => ("zone", name, |member| &member.zone),
            Self::Master(name) => ("name", name, |member| &member.name),
        };
        let known: BTreeSet<&str> = members.iter().map(|member| label(member).as_str()).collect();
        let known = known.into_iter().collect::<Vec<_>>().join(", ");
        LossError::NoMatch { kind, name: name.clone(), known }
    }
}

/// Predicts the state of the cluster if all of `losses` happened at once.
///
/// Fails with `Empty` if `losses` is empty, and with `NoMatch` if a loss matches no master.
pub fn forecast(cluster: &ForecastInput<'_>, losses: &[Loss]) -> Result<Forecast, LossError> {
    if losses.is_empty() {
        return Err(LossError::Empty);
    }

    let members = cluster.members;
    for loss in losses {
        if !members.iter().any(|member| loss.includes(member)) {
            return Err(loss.no_match(members));
        }
    }

    // Compare the masters that are reachable now with those that would remain.
    let is_lost = |member: &ForecastMember| losses.iter().any(|loss| loss.includes(member));
    let is_reachable = |member: &&ForecastMember| member.reachable;
    let before = cluster.outlook(&members.iter().filter(is_reachable).collect::<Vec<_>>());
    let remaining: Vec<&ForecastMember> =
        members.iter().filter(is_reachable).filter(|member| !is_lost(member)).collect();
    let after = cluster.outlook(&remaining);
    let leader_lost =
        cluster.leader.is_none_or(|leader| !remaining.iter().any(|member| member.id == leader));

    let names_where = |predicate: &dyn Fn(&ForecastMember) -> bool| {
        members
            .iter()
            .filter(|member| predicate(member))
            .map(|member| member.name.clone())
            .collect::<Vec<_>>()
    };

    // The gap is the shortest and longest expected pause in writes. Without a quorum, writes never
    // resume. With one, they pause only for an election.
    let write_gap_ms = if !after.quorum {
        None
    } else if leader_lost {
        Some(cluster.election_ms(&after))
    } else {
        Some((0, 0))
    };

    // A full disk comes first, because it may be the reason for the verdict.
    let full = names_where(&|member| member.is_short_of_space && !is_lost(member));
    let mut all_notes = Vec::new();
    if !full.is_empty() {
        all_notes.push(format!(
            "Voters that do not count, because their disk is full: {}. Free up space there first.",
            full.join(", ")
        ));
    }
    all_notes.extend(notes(&before, &after, leader_lost, cluster.preferred_region));

    let voters = members.iter().filter(|member| member.is_voter).count();
    Ok(Forecast {
        lost: names_where(&is_lost),
        unreachable: names_where(&|member| !member.reachable && !is_lost(member)),
        voters: saturating_u32(voters),
        majority: saturating_u32(voters / 2 + 1),
        write_gap_ms,
        notes: all_notes,
        minions_moved: members
            .iter()
            .filter(|member| is_lost(member))
            .map(|member| member.minions)
            .sum(),
        before,
        after,
    })
}

/// Returns a warning for the forecast if some of the voters that remain after `losses` lack
/// revisions of files, or `None` if none do. `lags` returns whether a master lacks revisions.
pub fn note_on_files(
    members: &[ForecastMember],
    losses: &[Loss],
    lags: impl Fn(MasterId) -> bool,
) -> Option<String> {
    let remains = |member: &&ForecastMember| {
        member.is_voter && member.reachable && !losses.iter().any(|loss| loss.includes(member))
    };
    let (lagging, up_to_date): (Vec<&ForecastMember>, Vec<&ForecastMember>) =
        members.iter().filter(remains).partition(|member| lags(member.id));
    let names: Vec<&str> = lagging.iter().map(|member| member.name.as_str()).collect();
    let consequence = match up_to_date.len() {
        0 => "No remaining voter would have every revision".to_owned(),
        up_to_date => {
            format!("Only {up_to_date} of the remaining voters would have every revision")
        }
    };
    (!names.is_empty()).then(|| {
        format!(
            "Masters that are missing file revisions: {}. {consequence}, and pushes may be \
             refused.",
            names.join(", ")
        )
    })
}

fn saturating_u32(count: usize) -> u32 {
    cast::saturating::<u32>(count)
}

/// Returns the forecast's notes for the operator: about a lost quorum, an unpredictable election,
/// and missing measurements.
fn notes(
    before: &Outlook,
    after: &Outlook,
    leader_lost: bool,
    preferred_region: &str,
) -> Vec<String> {
    let mut notes = Vec::new();
    if before.quorum && !after.quorum {
        notes.push(
            "The cluster would accept no writes until enough of the lost masters return. If they \
             never do, `saltern-master recover` rebuilds the cluster from a surviving master."
                .to_owned(),
        );
    }

    if after.quorum && leader_lost && after.candidates.len() > 1 {
        let election_note = "The next leader cannot be predicted: it is the voter whose election \
                             timer expires first.";
        let has_preferred_leader = after.leader.is_some();
        notes.push(match has_preferred_leader {
            true => format!(
                "{election_note} Leadership then moves to the region {preferred_region}, once a \
                 master there has been healthy for preferred_region_seconds."
            ),
            false => election_note.to_owned(),
        });
    }

    if after.candidates.iter().any(|candidate| candidate.commit_us.is_none()) {
        notes.push(
            "There are too few latency measurements between some masters; try again in 30 \
             seconds."
                .to_owned(),
        );
    }

    notes
}

impl ForecastInput<'_> {
    /// Works out the quorum, the fault tolerance and the possible leaders if only the masters in
    /// `remaining` are running. A voter with a full disk does not count.
    fn outlook(&self, remaining: &[&ForecastMember]) -> Outlook {
        let voters = self.members.iter().filter(|member| member.is_voter).count();
        let majority = voters / 2 + 1;
        let can_write = |member: &&ForecastMember| member.is_voter && !member.is_short_of_space;
        let alive: Vec<&ForecastMember> = remaining.iter().copied().filter(can_write).collect();
        let quorum = voters > 0 && alive.len() >= majority;
        let candidate = |member: &ForecastMember| LeaderCandidate {
            name: member.name.clone(),
            region: member.region.clone(),
            commit_us: self.commit_us(member.id, &alive, majority),
        };

        // Every remaining voter could lead, provided that there is a quorum.
        let mut candidates: Vec<(MasterId, LeaderCandidate)> = Vec::new();
        if quorum {
            candidates.extend(alive.iter().map(|member| (member.id, candidate(member))));
        }

        // A leader that survives stays the leader, so it is the only candidate.
        if let Some(leader_index) = candidates.iter().position(|(id, _)| self.leader == Some(*id)) {
            candidates = vec![candidates.swap_remove(leader_index)];
        }

        let candidates: Vec<LeaderCandidate> =
            candidates.into_iter().map(|(_, candidate)| candidate).collect();
        Outlook {
            quorum,
            failure_tolerance: saturating_u32(alive.len().saturating_sub(majority)),
            leader: self.eventual_leader(&candidates),
            candidates,
        }
    }

    /// Returns the name of the master that will eventually lead: the only candidate, or else the
    /// fastest one in the preferred region. Returns `None` if that cannot be predicted.
    fn eventual_leader(&self, candidates: &[LeaderCandidate]) -> Option<String> {
        if let [only] = candidates {
            return Some(only.name.clone());
        }

        let preferred =
            candidates.iter().filter(|candidate| candidate.region == self.preferred_region);
        let fastest = preferred
            .min_by_key(|candidate| (candidate.commit_us.unwrap_or(u64::MAX), &candidate.name));
        fastest.map(|candidate| candidate.name.clone())
    }

    /// Estimates the commit latency of `leader` in microseconds, without disk syncs. This is the
    /// median round trip to the slowest of the nearest `alive` voters that complete a majority.
    /// Returns `None` if too few links are measured.
    fn commit_us(
        &self,
        leader: MasterId,
        alive: &[&ForecastMember],
        majority: usize,
    ) -> Option<u64> {
        let others = alive.iter().filter(|member| member.id != leader);
        let link = |member: &&ForecastMember| {
            self.latencies.get(&pair(leader, member.id)).map(|link| link.p50_us)
        };
        let mut latencies: Vec<u64> = others.filter_map(link).collect();
        latencies.sort_unstable();
        match majority.saturating_sub(1) {
            0 => Some(0),
            needed => latencies.get(needed - 1).copied(),
        }
    }

    /// Estimates the minimum and maximum time from the loss of the leader until writes succeed
    /// again, in milliseconds.
    ///
    /// Followers first wait for the leader's lease, which equals the maximum election timeout, and
    /// then for a random election timeout. The maximum then adds one round trip each for the
    /// pre-vote, the vote, the leader's first entry, the first write, and forwarding that write
    /// from another master. It also adds up to [`SEARCH_ROUNDS`] round trips to find where the logs
    /// agree. A split vote would add another election timeout.
    fn election_ms(&self, after: &Outlook) -> (u64, u64) {
        let Timing { election_ms_min, election_ms_max, .. } = self.timing;
        let commits = || after.candidates.iter().filter_map(|candidate| candidate.commit_us);

        let fastest_us = commits().min().unwrap_or(0);
        let slowest_us = commits().max().unwrap_or(0);
        let lease_ms = election_ms_max;
        let min_ms = lease_ms + election_ms_min + 2 * fastest_us / 1_000;
        let round_trips_ms = (5 + SEARCH_ROUNDS) * slowest_us / 1_000;
        let max_ms = lease_ms + election_ms_max + round_trips_ms + ELECTION_WORK_MS;
        (min_ms, max_ms)
    }
}

/// The number of round trips that a new leader needs to find the end of a follower's log. The Raft
/// core bisects the roughly ten thousand retained entries until sixteen are left.
const SEARCH_ROUNDS: u64 = 10;

/// The maximum disk and CPU time of an election on a machine that is not overloaded, in
/// milliseconds.
const ELECTION_WORK_MS: u64 = 250;

#[cfg(test)]
mod tests;
