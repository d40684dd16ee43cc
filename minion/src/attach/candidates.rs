//! Tracks the masters that the minion may attach to, and chooses the masters for its primary and
//! standby sessions.
//!
//! Masters and addresses are tracked separately. The minion prefers a *master* for its zone,
//! round-trip time and rendezvous score, and then looks for an *address* that leads to it
//! ([`super::route`]). If the minion can reach the addresses in the master list, each master has
//! exactly one address and the distinction makes no difference.
//!
//! An address is *doubtful* if only the master list names it, and masters have so far answered only
//! at other addresses. The minion is then probably behind NAT or a proxy, and dialling the address
//! would time out.

use super::choice::{
    MasterLocation, MasterMerit, MasterSeparation, MinionLocation, score, separation_between,
};
use super::route::{Prospect, Route, Routes};
use super::{STABLE_SESSION_AGE, jittered};
use saltern_wire::handshake::slot::{Slot, Ticket};
use saltern_wire::io::Address;
use saltern_wire::master::{MasterRecord, MasterState};
use saltern_wire::{MasterId, MinionId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The longest backoff before a failing master is dialled again.
pub const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The backoff after a master's second consecutive failure. It doubles with each further failure.
const BACKOFF_FIRST: Duration = Duration::from_millis(250);

/// The time for which the minion remembers that a master was unusable, because it had no quorum or
/// refused every call.
const UNUSABLE_MEMORY: Duration = Duration::from_secs(60);

/// The longest time that the minion waits when a busy master has reserved a later time for it to
/// connect. Meanwhile it dials no other master, because that would make a second reservation.
const SLOT_WAIT_MAX: Duration = Duration::from_secs(8);

/// The period over which minions spread their retries when a busy master's queue is too full to
/// reserve a time for them to connect.
const QUEUE_FULL_JITTER: Duration = Duration::from_secs(5);

/// The longest `retry_after` from a master that the minion obeys.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);

/// The minimum pause before the minion tries a master for a standby session again after a failure.
/// Jitter adds up to half.
///
/// Standby sessions are not urgent, so the pause spares a restarted master while its own minions
/// reconnect.
const STANDBY_RETRY_PAUSE: Duration = Duration::from_secs(15);

/// The longest pause between attempts to open a standby session with a master to which this minion
/// may have no route. The pause grows because each attempt interrupts the current standby session.
const STANDBY_RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);

/// The time for which a minion that has lost its session avoids addresses that are probably
/// unreachable.
///
/// Dialling such an address blocks the minion for a whole dial timeout, while a load balancer needs
/// only about this long to drop a dead master.
const DOUBTFUL_DELAY: Duration = Duration::from_secs(2);

/// The number of extra failures counted against an address that is probably unreachable, so that a
/// configured address that has failed once still ranks before it.
const DOUBTFUL_HANDICAP: u32 = 2;

/// The number of dials, in a search for one master, after which an address that always leads to the
/// same other master is no longer suspected to be a load balancer.
///
/// A balancer that chooses at random among three masters is overlooked in 1 % of the searches.
const PROBES_MAX: u32 = 4;

/// The number of dials through a load balancer after which the minion settles for a different
/// master than it wanted for its standby session.
const DIALS_UNTIL_SETTLING: u32 = 8;

/// The number of dials after which the minion gives up trying to reach one particular master.
///
/// A load balancer that chooses at random among three masters misses this often in 0.2 % of the
/// searches, and among five masters in 3 %.
const DIALS_MAX: u32 = 16;

/// The number of round-trip times remembered for each master. The shortest one measures the
/// master's distance. Longer ones only show that it was busy.
pub(super) const ROUND_TRIPS_MAX: usize = 8;

/// The number of round-trip times needed to judge a master's distance. The first few are
/// unreliable, because a master is busiest while its minions are connecting.
const ROUND_TRIPS_MIN: usize = 3;

/// The time for which a round-trip measurement is remembered. A minion never pings a master that
/// seems far away, so without expiry that master would seem far away forever.
const ROUND_TRIP_MEMORY: Duration = Duration::from_secs(600);

/// The minion's knowledge of one address: which masters it leads to, and how dialling it has gone.
#[derive(Debug, Clone, Default)]
struct AddressInfo {
    /// Whether the address is in the minion's configuration, as opposed to only in the master list.
    configured: bool,
    route: Route,
    /// The number of failures of the primary session at this address since the last stable session.
    failures: u32,
    /// The number of failed attempts to open a standby session since a master last answered at this
    /// address.
    standby_failures: u32,
    /// The earliest time at which the address may be dialled again.
    not_before: Duration,
    /// The time until which the master at this address is assumed to be unusable.
    unusable_until: Duration,
    /// The proof that the busy master has reserved the time `not_before` for this minion to
    /// connect.
    ticket: Option<Ticket>,
}

/// The minion's knowledge of one active master.
#[derive(Debug, Clone)]
struct MasterInfo {
    location: MasterLocation,
    /// The master's rendezvous hashing score for this minion. Higher is better.
    score: f64,
    /// The earliest time at which this master may be tried for a standby session again.
    standby_not_before: Duration,
    /// The number of failed attempts to get a standby session with this master since it last
    /// answered.
    failed_searches: u32,
    /// The recent round trips to this master, each as the time of measurement and the duration.
    round_trips: VecDeque<(Duration, Duration)>,
}

impl MasterInfo {
    /// Returns the shortest recent round-trip time, or `None` if there is no measurement.
    fn round_trip(&self) -> Option<Duration> {
        self.round_trips.iter().map(|(_, round_trip)| *round_trip).min()
    }
}

/// The masters and addresses that a minion may dial, with the history needed to choose among them.
#[derive(Debug, Clone)]
pub struct Candidates {
    minion: MinionId,
    home: MinionLocation,
    addresses: BTreeMap<Address, AddressInfo>,
    masters: BTreeMap<MasterId, MasterInfo>,
    /// The earliest time at which an address that is probably unreachable may be dialled for the
    /// primary session.
    doubtful_not_before: Duration,
    /// The record of which masters answered at which address, as it was last saved to disk.
    saved_routes: Routes,
    /// Whether the record of which masters answered at which address may have changed since it was
    /// saved.
    routes_touched: bool,
}

/// The next address to dial for the primary session, and the time to dial it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DialChoice {
    /// The address to dial.
    pub address: Address,
    /// The earliest time to dial.
    pub at: Duration,
}

/// The master that the minion wants for its second session, and the address to dial for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StandbyTarget {
    /// The address that most likely leads to the master.
    pub address: Address,
    /// The ID of the wanted master.
    pub master: MasterId,
    /// Whether this master is better for the minion than its current primary master.
    pub preferred: bool,
    /// Whether an operator has named this master, so that no other master is acceptable.
    pub required: bool,
    /// The number of dials so far that have failed to reach this master.
    pub misses: u32,
}

/// The next step in the search for a particular master, after a different master has answered the
/// dial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Search {
    /// Keep the session with the master that answered.
    Settle,
    /// Close that session and dial again.
    Redial(StandbyTarget),
    /// Close that session and give up for now.
    GiveUp,
}

impl Candidates {
    /// Creates the list of masters that `minion`, located at `home`, may dial. It starts with the
    /// `configured` addresses.
    pub fn new(minion: MinionId, home: MinionLocation, configured: &[Address]) -> Self {
        let info = AddressInfo { configured: true, ..AddressInfo::default() };
        Self {
            minion,
            home,
            addresses: configured.iter().map(|address| (address.clone(), info.clone())).collect(),
            masters: BTreeMap::new(),
            doubtful_not_before: Duration::ZERO,
            saved_routes: Routes::default(),
            routes_touched: false,
        }
    }

    /// Updates the candidates from a new master list. Only active masters are candidates.
    ///
    /// The configured addresses are always retained, because they are the only way to find the
    /// cluster if all masters move.
    pub fn handle_master_list<'a>(&mut self, records: impl Iterator<Item = &'a MasterRecord>) {
        let records: Vec<&MasterRecord> = records.collect();
        let members: BTreeSet<MasterId> = records.iter().map(|record| record.id).collect();

        // Rebuild which address is listed for which master, and forget masters that have left.
        for info in self.addresses.values_mut() {
            info.route.listed.clear();
            info.route.answered.retain(|master| members.contains(master));
        }

        for record in &records {
            self.addresses
                .entry(record.endpoints.session.clone())
                .or_default()
                .route
                .listed
                .insert(record.id);
        }

        // Rebuild the set of active masters, retaining the history of those already known.
        let mut previous = std::mem::take(&mut self.masters);
        for record in records.iter().filter(|record| record.state == MasterState::Active) {
            let MasterRecord { id, region, zone, weight, .. } = record;
            let location = MasterLocation {
                master: *id,
                region: region.clone(),
                zone: zone.clone(),
                weight: *weight,
            };
            let score = self.score(record);
            let master = match previous.remove(id) {
                Some(known) => MasterInfo { location, score, ..known },
                None => MasterInfo {
                    location,
                    score,
                    standby_not_before: Duration::ZERO,
                    failed_searches: 0,
                    round_trips: VecDeque::new(),
                },
            };
            self.masters.insert(*id, master);
        }

        // Drop the addresses that are neither configured nor listed for an active master.
        let masters = &self.masters;
        self.addresses.retain(|_, info| {
            info.configured || info.route.listed.iter().any(|id| masters.contains_key(id))
        });
        self.routes_touched = true;
    }

    /// Computes a master's rendezvous hashing score from its address. If several masters advertise
    /// the same load balancer address, the name is hashed too, so that their scores differ.
    fn score(&self, record: &MasterRecord) -> f64 {
        let address = &record.endpoints.session;
        let is_shared = self.addresses.get(address).is_some_and(|info| info.route.listed.len() > 1);
        let label =
            if is_shared { format!("{address}/{}", record.name) } else { address.to_string() };
        score(self.minion.as_str(), &label, record.weight)
    }

    /// Records that `master` has answered at `address` with a valid certificate.
    pub fn handle_answer(&mut self, address: &Address, master: MasterId) {
        if let Some(info) = self.addresses.get_mut(address) {
            info.standby_failures = 0;
            self.routes_touched |= info.route.answered.insert(master);
        }
        if let Some(master) = self.masters.get_mut(&master) {
            master.failed_searches = 0;
        }
    }

    /// Restores the record of which masters answered at which address, as an earlier agent process
    /// saved it. Must be called after [`Candidates::handle_master_list`].
    pub fn restore_routes(&mut self, routes: Routes) {
        for (address, answered) in &routes.answered {
            if let Some(info) = self.addresses.get_mut(address) {
                info.route
                    .answered
                    .extend(answered.iter().filter(|master| self.masters.contains_key(master)));
            }
        }
        self.saved_routes = routes;
    }

    /// Returns the record of which masters answered at which address, if it has changed and must be
    /// saved.
    ///
    /// The record stays empty, and is never saved, while masters answer only at the addresses in
    /// the master list.
    pub fn take_changed_routes(&mut self) -> Option<Routes> {
        if self.masters.is_empty() || !std::mem::take(&mut self.routes_touched) {
            return None;
        }

        let mut routes = Routes::default();
        if self.working_routes().any(|route| route.listed.is_empty()) {
            let working = self.addresses.iter().filter(|(_, info)| !info.route.answered.is_empty());
            routes.answered = working
                .map(|(address, info)| (address.clone(), info.route.answered.clone()))
                .collect();
        }

        if routes == self.saved_routes {
            return None;
        }

        self.saved_routes = routes.clone();
        Some(routes)
    }

    /// Returns, for each address at which a master has answered, the masters that it leads to.
    fn working_routes(&self) -> impl Iterator<Item = &Route> {
        self.addresses.values().map(|info| &info.route).filter(|route| !route.answered.is_empty())
    }

    /// Returns whether this minion seems to be outside the masters' network. That is the case if
    /// masters have answered, but never at an address from the master list.
    fn is_outside(&self) -> bool {
        self.working_routes().next().is_some()
            && self.working_routes().all(|route| route.listed.is_empty())
    }

    /// Returns whether dialling this address will probably time out, because it comes only from the
    /// master list and the minion seems to be outside the masters' network.
    fn is_doubtful(&self, info: &AddressInfo) -> bool {
        !info.configured && self.is_outside()
    }

    /// Returns the best address to dial for the primary session, and the earliest time to dial it.
    /// Returns `None` if no address is known.
    pub fn choose(&self, now: Duration) -> Option<DialChoice> {
        // A master that has reserved a slot for this minion takes precedence.
        if let Some(choice) = self.reserved_slot(now) {
            return Some(choice);
        }

        let shortest_round_trip = self.shortest_round_trip();
        let available_at = |info: &AddressInfo| {
            let doubtful_until =
                if self.is_doubtful(info) { self.doubtful_not_before } else { Duration::ZERO };
            info.not_before.max(doubtful_until).max(now)
        };

        // Rank the addresses by these criteria, in order. Lower is better.
        let rank = |(address, info): &(&Address, &AddressInfo)| {
            let master = info.route.sole_master().and_then(|master| self.masters.get(&master));
            let is_unusable = info.unusable_until > now && !info.route.is_balancer();
            // An address without a known master may just be an alias of a listed address.
            let has_no_known_master = master.is_none();
            let master_rank = master.map(|master| self.merit(master).rank(shortest_round_trip));
            let has_never_answered = info.route.answered.is_empty();
            // A hash of the minion and the address spreads minions evenly over equal addresses.
            let weight = 1;
            let tie_breaker = score(self.minion.as_str(), &address.to_string(), weight);
            (
                available_at(info),
                is_unusable,
                info.failures,
                self.is_doubtful(info),
                has_no_known_master,
                master_rank,
                has_never_answered,
                Reverse(tie_breaker.to_bits()),
            )
        };

        let (address, info) = self.addresses.iter().min_by_key(rank)?;
        Some(DialChoice { address: address.clone(), at: available_at(info) })
    }

    /// Returns the address whose master has reserved the earliest connection slot for this minion,
    /// if that slot is soon enough to wait for.
    fn reserved_slot(&self, now: Duration) -> Option<DialChoice> {
        let soon = now + SLOT_WAIT_MAX;
        let reserved = self
            .addresses
            .iter()
            .filter(|(_, info)| info.ticket.is_some() && info.not_before <= soon);
        let (address, info) = reserved.min_by_key(|(_, info)| info.not_before)?;
        Some(DialChoice { address: address.clone(), at: info.not_before.max(now) })
    }

    /// Records that the busy master at `address` has told the minion to dial again later, and
    /// returns the time to do so. This does not count as a failure.
    ///
    /// `slot` holds the time to wait and, unless the master's queue is full, a ticket that reserves
    /// that time. Without a ticket, jitter from `random` is added.
    pub fn handle_slot(
        &mut self,
        address: &Address,
        slot: Slot,
        now: Duration,
        random: u64,
    ) -> Duration {
        let mut at = now + Duration::from_millis(slot.wait_ms.into());
        if slot.ticket.is_none() {
            at += jittered(QUEUE_FULL_JITTER, random);
        }
        if let Some(info) = self.addresses.get_mut(address) {
            info.ticket = slot.ticket;
            info.not_before = at;
        }
        at
    }

    /// Takes the ticket for the connection slot that the master at `address` has reserved, if any.
    /// A ticket can be used only once.
    pub fn take_ticket(&mut self, address: &Address) -> Option<Ticket> {
        self.addresses.get_mut(address)?.ticket.take()
    }

    /// Chooses the master for the standby session of a minion whose primary master is `primary`.
    /// Returns `None` if no other master is available now.
    ///
    /// A master that is better than `primary` comes first, unless `is_pinned` says that the minion
    /// must stay with `primary`. Otherwise, a master in another zone or region is preferred.
    pub fn choose_standby(
        &self,
        primary: MasterId,
        is_pinned: bool,
        now: Duration,
    ) -> Option<StandbyTarget> {
        // If the primary master is no longer listed, it is leaving, and any other master is better.
        let current = self.masters.get(&primary);
        let shortest_round_trip = self.shortest_round_trip();

        // Returns a master's sort key (lower is better) and target, or `None` if it is unavailable.
        let rank_candidate = |master: &MasterInfo| {
            let misses = 0;
            let target = self.target(master.location.master, misses)?;
            let info = self.addresses.get(&target.address)?;

            // If the address also leads to other masters, the unusable one may have been another
            // master.
            let is_unusable =
                info.unusable_until > now && info.route.sole_master() == Some(target.master);
            if is_unusable || master.standby_not_before.max(info.not_before) > now {
                return None;
            }

            let merit = self.merit(master);
            let preferred = !is_pinned
                && current.is_none_or(|current| merit.is_better_than(&self.merit(current)));

            // The minion will move to a preferred master, so its separation from the current
            // master does not matter.
            let distance = match current {
                Some(current) if !preferred => {
                    separation_between(&current.location, &master.location)
                }
                Some(_) | None => MasterSeparation::Zones,
            };
            Some((
                (!preferred, distance, merit.rank(shortest_round_trip)),
                StandbyTarget { preferred, ..target },
            ))
        };

        let others = self.masters.values().filter(|master| master.location.master != primary);
        others
            .filter_map(rank_candidate)
            .min_by(|(one, _), (other, _)| one.cmp(other))
            .map(|(_, best)| best)
    }

    /// Returns the best master other than `primary`, ignoring any backoff. This is for a minion
    /// that must leave `primary`.
    pub fn best_other_master(&self, primary: MasterId) -> Option<StandbyTarget> {
        let others = self.masters.values().filter(|master| master.location.master != primary);
        let best =
            others.min_by_key(|master| self.merit(master).rank(self.shortest_round_trip()))?;
        Some(StandbyTarget { preferred: true, ..self.target(best.location.master, 0)? })
    }

    /// Returns the earliest future time at which a master's backoff for standby sessions ends, or
    /// `None` if no master is in backoff.
    pub fn next_standby_retry(&self, now: Duration) -> Option<Duration> {
        self.masters
            .values()
            .map(|master| master.standby_not_before)
            .filter(|wait| *wait > now)
            .min()
    }

    /// Returns a dial target that accepts only `master`, or `None` if it is not an active master.
    pub fn required_target(&self, master: MasterId) -> Option<StandbyTarget> {
        Some(StandbyTarget { required: true, ..self.target(master, 0)? })
    }

    /// Returns a dial target with the address that most likely leads to `master`, given that
    /// `misses` earlier dials have not reached it. Returns `None` if the master is not active or no
    /// address may lead to it.
    fn target(&self, master: MasterId, misses: u32) -> Option<StandbyTarget> {
        if !self.masters.contains_key(&master) {
            return None;
        }

        let mut rated = Vec::new();
        for (address, info) in &self.addresses {
            match self.rate(info, master) {
                Some((Prospect::PossibleBalancer, _)) if misses >= PROBES_MAX => {}
                Some(rating) => rated.push((rating, address)),
                None => {}
            }
        }

        // Rotate through equally good addresses, one for each miss.
        let best = rated.iter().map(|(rating, _)| *rating).min()?;
        let (_, address) =
            rated.iter().filter(|(rating, _)| *rating == best).cycle().nth(misses as usize)?;
        Some(StandbyTarget {
            address: (*address).clone(),
            master,
            preferred: false,
            required: false,
            misses,
        })
    }

    /// Rates an address as a way to reach `master`, first by how likely it leads there and then by
    /// its number of failures. Lower is better. Returns `None` if the address belongs to another
    /// master.
    fn rate(&self, info: &AddressInfo, master: MasterId) -> Option<(Prospect, u32)> {
        let is_doubtful = self.is_doubtful(info);
        let prospect = info.route.prospect(master, is_doubtful || info.standby_failures > 0)?;
        let handicap = if is_doubtful { DOUBTFUL_HANDICAP } else { 0 };
        Some((prospect, info.standby_failures.saturating_add(handicap)))
    }

    /// Decides how to continue after the minion dialled for `target` but the master `answered`
    /// responded instead.
    ///
    /// `is_leaving` means that the minion must leave its `primary` master, so any other master is
    /// better than a delay.
    pub fn search(
        &self,
        target: &StandbyTarget,
        answered: MasterId,
        primary: MasterId,
        is_leaving: bool,
    ) -> Search {
        let is_acceptable =
            !target.required && answered != primary && self.masters.contains_key(&answered);
        if is_acceptable && (is_leaving || target.misses + 1 >= DIALS_UNTIL_SETTLING) {
            return Search::Settle;
        }
        self.redial(target).map_or(Search::GiveUp, Search::Redial)
    }

    /// Returns the target for the next attempt to reach the master in `target`, or `None` if the
    /// limit on dials is reached or no address is left.
    fn redial(&self, target: &StandbyTarget) -> Option<StandbyTarget> {
        let misses = target.misses + 1;
        let next = self.target(target.master, misses).filter(|_| misses < DIALS_MAX)?;
        Some(StandbyTarget { address: next.address, misses, ..target.clone() })
    }

    /// Returns the properties by which `master` is compared with other masters.
    fn merit(&self, master: &MasterInfo) -> MasterMerit {
        let round_trip =
            master.round_trip().filter(|_| master.round_trips.len() >= ROUND_TRIPS_MIN);
        MasterMerit { tier: self.home.tier(&master.location), round_trip, score: master.score }
    }

    /// Returns the shortest round-trip time to any active master that has enough measurements.
    fn shortest_round_trip(&self) -> Option<Duration> {
        self.masters.values().filter_map(|master| self.merit(master).round_trip).min()
    }

    /// Records the round-trip time of a ping to `master`, and forgets expired measurements of all
    /// masters.
    pub fn handle_round_trip(&mut self, master: MasterId, round_trip: Duration, now: Duration) {
        for master in self.masters.values_mut() {
            master.round_trips.retain(|(at, _)| now.saturating_sub(*at) < ROUND_TRIP_MEMORY);
        }

        let Some(master) = self.masters.get_mut(&master) else { return };
        master.round_trips.push_back((now, round_trip));
        if master.round_trips.len() > ROUND_TRIPS_MAX {
            master.round_trips.pop_front();
        }
    }

    /// Returns the shortest recent round-trip time to `master`, or `None` if there is no
    /// measurement.
    pub fn round_trip(&self, master: MasterId) -> Option<Duration> {
        self.masters.get(&master)?.round_trip()
    }

    /// Records that no master answered the dial for `target`.
    ///
    /// Returns the next target if a configured address now looks more promising, because the silent
    /// address may belong to a different master. Returns `None` to give up for now.
    pub fn handle_unanswered(&mut self, target: &StandbyTarget) -> Option<StandbyTarget> {
        let failed = self.addresses.get_mut(&target.address)?;
        failed.standby_failures = failed.standby_failures.saturating_add(1);

        let next = self.redial(target)?;
        let failed_rating = self.rate(self.addresses.get(&target.address)?, target.master)?;
        let next_info = self.addresses.get(&next.address)?;
        (next_info.configured && self.rate(next_info, target.master)? < failed_rating)
            .then_some(next)
    }

    /// Records that a standby session with `master` could not be opened or was lost, and starts a
    /// backoff for that master.
    ///
    /// The backoff is at least `retry_after`, the time that the master requested. `random` provides
    /// the jitter.
    pub fn handle_standby_failure(
        &mut self,
        master: MasterId,
        retry_after: Duration,
        now: Duration,
        random: u64,
    ) {
        // The backoff grows only if the minion may have no route to this master at all.
        let has_answered = self.working_routes().any(|route| route.sole_master() == Some(master));
        let may_lack_route = !has_answered
            && self.working_routes().any(|route| route.listed.is_empty() || route.is_balancer());
        let Some(master) = self.masters.get_mut(&master) else { return };

        let doublings = if may_lack_route { master.failed_searches } else { 0 };
        let pause = STANDBY_RETRY_PAUSE
            .saturating_mul(2_u32.saturating_pow(doublings))
            .min(STANDBY_RETRY_PAUSE_MAX);
        let backoff = pause + jittered(pause / 2, random);
        master.standby_not_before = now + backoff.max(retry_after.min(RETRY_AFTER_MAX));
        master.failed_searches = master.failed_searches.saturating_add(1);
    }

    /// Records that the primary session at `address` could not be opened, or was lost after
    /// `session_age`.
    ///
    /// From the second consecutive failure on, the address gets an exponential backoff. `random`
    /// provides the jitter.
    pub fn handle_failure(
        &mut self,
        address: &Address,
        session_age: Duration,
        now: Duration,
        random: u64,
    ) {
        let was_doubtful = self.addresses.get(address).is_some_and(|info| self.is_doubtful(info));
        let Some(info) = self.addresses.get_mut(address) else { return };
        if session_age >= STABLE_SESSION_AGE {
            info.failures = 0;
        }

        // Postpone the addresses that are probably unreachable.
        if was_doubtful {
            // Retry every address that has worked before trying the next doubtful one.
            self.doubtful_not_before = now + BACKOFF_MAX;
        } else if info.failures == 0 {
            self.doubtful_not_before = self.doubtful_not_before.max(now + DOUBTFUL_DELAY);
        }

        info.failures = info.failures.saturating_add(1);
        if info.failures > 1 {
            let doubled = BACKOFF_FIRST.saturating_mul(1 << (info.failures - 2).min(16));
            info.not_before = now + jittered(doubled.min(BACKOFF_MAX), random);
        }
    }

    /// Records that the master at `address` ended the session after `session_age`, and asked the
    /// minion to stay away for `retry_after`.
    ///
    /// This also counts as a failure, so that a master that ends every session immediately is not
    /// dialled in a tight loop.
    pub fn handle_bye(
        &mut self,
        address: &Address,
        retry_after: Duration,
        session_age: Duration,
        now: Duration,
        random: u64,
    ) {
        self.handle_failure(address, session_age, now, random);
        if let Some(info) = self.addresses.get_mut(address) {
            info.not_before = info.not_before.max(now + retry_after.min(RETRY_AFTER_MAX));
        }
    }

    /// Forgets the failures of `address`, because a session there has lasted long enough.
    pub fn handle_stable(&mut self, address: &Address) {
        if let Some(info) = self.addresses.get_mut(address) {
            info.failures = 0;
        }
    }

    /// Records that the master at `address` is alive but has been unusable for too long, because it
    /// has no quorum or refuses every call.
    ///
    /// Returns whether another master may be better. If not, the minion should stay where it is.
    pub fn handle_unusable(&mut self, address: &Address, now: Duration) -> bool {
        let mut master = None;
        if let Some(info) = self.addresses.get_mut(address) {
            let was_unusable = info.unusable_until > now;
            info.unusable_until = now + UNUSABLE_MEMORY;
            if info.route.is_balancer() && !was_unusable {
                // Dialling a load balancer again may lead to a better master.
                return true;
            }
            master = info.route.sole_master();
        }

        let may_be_better = |(other, info): (&Address, &AddressInfo)| {
            let is_alias = master.is_some() && info.route.sole_master() == master;
            let is_unreachable = self.is_doubtful(info) && info.standby_failures > 0;
            let is_available =
                info.unusable_until <= now && info.not_before <= now && info.failures == 0;
            other != address && is_available && !is_alias && !is_unreachable
        };
        self.addresses.iter().any(may_be_better)
    }

    /// Returns the number of known addresses.
    pub fn len(&self) -> usize {
        self.addresses.len()
    }

    /// Returns whether no address is known.
    pub fn is_empty(&self) -> bool {
        self.addresses.is_empty()
    }
}
