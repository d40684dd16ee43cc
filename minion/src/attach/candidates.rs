//! The masters that may be attached to: whom to dial next, and where the standby session waits.
//!
//! Masters and addresses are kept apart. The minion prefers a *master* for its zone, round trip and
//! rendezvous score, and then looks for an *address* that leads to it ([`super::route`]). Where the
//! minion reaches the master list's addresses, each master has exactly one, and the distinction
//! changes nothing.

use super::choice::{Apart, Home, Merit, Place, apart, score};
use super::route::{Prospect, Route, Routes};
use super::{STABLE, jittered};
use saltern_wire::handshake::slot::{Slot, Ticket};
use saltern_wire::io::Address;
use saltern_wire::master::{MasterRecord, MasterState};
use saltern_wire::{MasterId, MinionId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Longest wait before a failing master is tried again.
pub const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Wait after the second failure; it doubles from there.
const BACKOFF_FIRST: Duration = Duration::from_millis(250);

/// How long it is remembered that a master was of no use: had no quorum, or refused every call.
const USELESS_MEMORY: Duration = Duration::from_secs(60);

/// The minion waits for a slot that is at most this far away, and dials no other master, which
/// would reserve a second slot.
const SLOT_WORTH_WAITING: Duration = Duration::from_secs(8);

/// Those whom a full queue sent away without a slot come again spread over so long.
const FULL_SPREAD: Duration = Duration::from_secs(5);

/// Longest obeyed `retry_after`.
const STAY_AWAY_MAX: Duration = Duration::from_secs(600);

/// Least pause before a master that failed to hold a standby session is asked again; jitter adds up
/// to half. A standby session is not urgent, so a restarted master is spared them while its minions
/// come back.
const STANDBY_AGAIN: Duration = Duration::from_secs(15);

/// The longest such pause for a master that this minion may have no route to at all. Each attempt
/// interrupts the standby session.
const STANDBY_AGAIN_MAX: Duration = Duration::from_secs(300);

/// How long a minion that has lost its session tries only addresses that have worked. A doubtful
/// address blocks it for a whole dial timeout, while a load balancer needs about this long to drop
/// a dead master.
const DOUBTFUL_DELAY: Duration = Duration::from_secs(2);

/// Failures that a doubtful address is charged in advance, so that a configured address which
/// failed once still comes first.
const DOUBTFUL_HANDICAP: u32 = 2;

/// Dials in a search for one master after which an address that leads to a single other master no
/// longer counts as a possible load balancer. A balancer before three masters that chooses at
/// random is overlooked in 1 % of the searches.
const PROBES_MAX: u32 = 4;

/// Dials through a load balancer after which another master will do for the standby session.
const DIALS_UNTIL_SETTLING: u32 = 8;

/// Dials after which a search for one master is given up. A balancer that chooses at random among
/// three masters misses that often in 0.2 % of the searches, and among five in 3 %.
const DIALS_MAX: u32 = 16;

/// Round trips that are remembered of a master: the shortest of them is how far it is away, the
/// others say how busy it was.
const ROUND_TRIPS_MAX: usize = 8;

/// Fewer of them say only how busy it was: a master has most to do when its minions come.
const ROUND_TRIPS_MIN: usize = 3;

/// For how long they are remembered. A minion never pings a master that seems far away, so it would
/// seem so for ever.
const ROUND_TRIP_MEMORY: Duration = Duration::from_secs(600);

/// What is known of one address.
#[derive(Debug, Clone, Default)]
struct Mark {
    configured: bool,
    route: Route,
    failures: u32,
    /// Failed attempts at a standby session since a master last answered here.
    standby_failures: u32,
    not_before: Duration,
    useless_until: Duration,
    /// What it gave us for the time `not_before`: it expects us then.
    ticket: Option<Ticket>,
}

/// What is known of one active master.
#[derive(Debug, Clone)]
struct Master {
    place: Place,
    /// Its score in this minion's rendezvous order.
    score: f64,
    standby_not_before: Duration,
    /// Searches for it that have failed since it last answered.
    failed_searches: u32,
    /// When each was measured, and how long it took.
    round_trips: VecDeque<(Duration, Duration)>,
}

impl Master {
    /// The shortest of the last ones.
    fn round_trip(&self) -> Option<Duration> {
        self.round_trips.iter().map(|(_, round_trip)| *round_trip).min()
    }
}

/// The masters that may be attached to.
#[derive(Debug, Clone)]
pub struct Candidates {
    minion: MinionId,
    home: Home,
    marks: BTreeMap<Address, Mark>,
    masters: BTreeMap<MasterId, Master>,
    /// Before this time, the primary session is not dialled at a doubtful address.
    doubtful_not_before: Duration,
    /// The routes as they were last saved.
    saved_routes: Routes,
    /// Whether the routes may differ from the saved ones.
    routes_touched: bool,
}

/// What to try next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Choice {
    /// Where.
    pub address: Address,
    /// Not before this time.
    pub at: Duration,
}

/// Where the standby session is to wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StandbyTarget {
    /// Where.
    pub address: Address,
    /// Which master that is.
    pub master: MasterId,
    /// Whether it is better than the one that this minion works through.
    pub preferred: bool,
    /// Whether an operator named this master, so that no other will do.
    pub required: bool,
    /// How many dials of this search have not reached it.
    pub misses: u32,
}

/// How a search for one master goes on after another master has answered.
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
    /// Starts from the configured addresses.
    pub fn new(minion: MinionId, home: Home, configured: &[Address]) -> Self {
        let mark = Mark { configured: true, ..Mark::default() };
        Self {
            minion,
            home,
            marks: configured.iter().map(|address| (address.clone(), mark.clone())).collect(),
            masters: BTreeMap::new(),
            doubtful_not_before: Duration::ZERO,
            saved_routes: Routes::default(),
            routes_touched: false,
        }
    }

    /// Takes over the master list's masters, of which the active ones are candidates. The
    /// configured addresses stay: they are what is left when the whole cluster moves.
    pub fn handle_master_list<'a>(&mut self, records: impl Iterator<Item = &'a MasterRecord>) {
        let records: Vec<&MasterRecord> = records.collect();
        let members: BTreeSet<MasterId> = records.iter().map(|record| record.id).collect();
        for mark in self.marks.values_mut() {
            mark.route.listed.clear();
            mark.route.answered.retain(|master| members.contains(master));
        }

        for record in &records {
            self.marks
                .entry(record.endpoints.session.clone())
                .or_default()
                .route
                .listed
                .insert(record.id);
        }

        let mut before = std::mem::take(&mut self.masters);
        for record in records.iter().filter(|record| record.state == MasterState::Active) {
            let MasterRecord { id, region, zone, weight, .. } = record;
            let place =
                Place { master: *id, region: region.clone(), zone: zone.clone(), weight: *weight };
            let score = self.score(record);
            let master = match before.remove(id) {
                Some(known) => Master { place, score, ..known },
                None => Master {
                    place,
                    score,
                    standby_not_before: Duration::ZERO,
                    failed_searches: 0,
                    round_trips: VecDeque::new(),
                },
            };
            self.masters.insert(*id, master);
        }

        let masters = &self.masters;
        self.marks.retain(|_, mark| {
            mark.configured || mark.route.listed.iter().any(|id| masters.contains_key(id))
        });
        self.routes_touched = true;
    }

    /// Computes a master's rendezvous score from its address. Masters that all advertise one load
    /// balancer differ by name.
    fn score(&self, record: &MasterRecord) -> f64 {
        let address = &record.endpoints.session;
        let is_shared = self.marks.get(address).is_some_and(|mark| mark.route.listed.len() > 1);
        let label =
            if is_shared { format!("{address}/{}", record.name) } else { address.to_string() };
        score(self.minion.as_str(), &label, record.weight)
    }

    /// Records that `master` has proved itself at `address`.
    pub fn handle_answer(&mut self, address: &Address, master: MasterId) {
        if let Some(mark) = self.marks.get_mut(address) {
            mark.standby_failures = 0;
            self.routes_touched |= mark.route.answered.insert(master);
        }
        if let Some(master) = self.masters.get_mut(&master) {
            master.failed_searches = 0;
        }
    }

    /// Takes over the routes that an earlier run saved. Call it after
    /// [`Candidates::handle_master_list`].
    pub fn restore_routes(&mut self, routes: Routes) {
        for (address, answered) in &routes.answered {
            if let Some(mark) = self.marks.get_mut(address) {
                mark.route
                    .answered
                    .extend(answered.iter().filter(|master| self.masters.contains_key(master)));
            }
        }
        self.saved_routes = routes;
    }

    /// Returns the routes if they have to be saved. They are empty, and never saved, while only the
    /// master list's addresses are used.
    pub fn take_changed_routes(&mut self) -> Option<Routes> {
        if self.masters.is_empty() || !std::mem::take(&mut self.routes_touched) {
            return None;
        }

        let mut routes = Routes::default();
        if self.working_routes().any(|route| route.listed.is_empty()) {
            let working = self.marks.iter().filter(|(_, mark)| !mark.route.answered.is_empty());
            routes.answered = working
                .map(|(address, mark)| (address.clone(), mark.route.answered.clone()))
                .collect();
        }

        if routes == self.saved_routes {
            return None;
        }

        self.saved_routes = routes.clone();
        Some(routes)
    }

    fn working_routes(&self) -> impl Iterator<Item = &Route> {
        self.marks.values().map(|mark| &mark.route).filter(|route| !route.answered.is_empty())
    }

    /// Returns whether this minion seems to be outside the masters' network: masters have answered,
    /// but never at an address of the master list.
    fn is_outside(&self) -> bool {
        self.working_routes().next().is_some()
            && self.working_routes().all(|route| route.listed.is_empty())
    }

    /// Returns whether only the master list names this address, and a dial will probably time out.
    fn is_doubtful(&self, mark: &Mark) -> bool {
        !mark.configured && self.is_outside()
    }

    /// The best one to try, and when.
    pub fn choose(&self, now: Duration) -> Option<Choice> {
        if let Some(choice) = self.expected(now) {
            return Some(choice);
        }

        let shortest = self.shortest();
        let free_at = |mark: &Mark| {
            let held_back =
                if self.is_doubtful(mark) { self.doubtful_not_before } else { Duration::ZERO };
            mark.not_before.max(held_back).max(now)
        };

        let rank = |(address, mark): &(&Address, &Mark)| {
            let master = mark.route.sole_master().and_then(|master| self.masters.get(&master));
            (
                free_at(mark),
                mark.useless_until > now && !mark.route.is_balancer(),
                mark.failures,
                self.is_doubtful(mark),
                // An address that only the configuration knows may be an alias of a listed one.
                master.is_none(),
                master.map(|master| self.merit(master).rank(shortest)),
                mark.route.answered.is_empty(),
                Reverse(score(self.minion.as_str(), &address.to_string(), 1).to_bits()),
            )
        };

        let (address, mark) = self.marks.iter().min_by_key(rank)?;
        Some(Choice { address: address.clone(), at: free_at(mark) })
    }

    /// The master that expects us soonest, if that is soon.
    fn expected(&self, now: Duration) -> Option<Choice> {
        let soon = now + SLOT_WORTH_WAITING;
        let expecting =
            self.marks.iter().filter(|(_, mark)| mark.ticket.is_some() && mark.not_before <= soon);
        let (address, mark) = expecting.min_by_key(|(_, mark)| mark.not_before)?;
        Some(Choice { address: address.clone(), at: mark.not_before.max(now) })
    }

    /// The master has a queue, and gave us a slot or asks us to come again. No failure: nothing is
    /// held against it. Gives when to come.
    pub fn handle_slot(
        &mut self,
        address: &Address,
        slot: Slot,
        now: Duration,
        random: u64,
    ) -> Duration {
        let mut at = now + Duration::from_millis(slot.wait_ms.into());
        if slot.ticket.is_none() {
            at += jittered(FULL_SPREAD, random);
        }
        if let Some(mark) = self.marks.get_mut(address) {
            (mark.ticket, mark.not_before) = (slot.ticket, at);
        }
        at
    }

    /// What to show the master at `address`. It is good once.
    pub fn take_ticket(&mut self, address: &Address) -> Option<Ticket> {
        self.marks.get_mut(address)?.ticket.take()
    }

    /// Where the standby session of a minion that works through `primary` is to wait: with a better
    /// master if there is one (unless the minion is to `stay` where it is), else in another failure
    /// domain. `None` while there is no candidate.
    pub fn standby(&self, primary: MasterId, stay: bool, now: Duration) -> Option<StandbyTarget> {
        // A primary master that is no longer listed is leaving: any other master is better.
        let own = self.masters.get(&primary);
        let shortest = self.shortest();
        let order = |master: &Master| {
            let target = self.target(master.place.master, 0)?;
            let mark = self.marks.get(&target.address)?;

            // If the address also leads to other masters, the one that was useless may have been
            // another.
            let is_useless =
                mark.useless_until > now && mark.route.sole_master() == Some(target.master);
            if is_useless || master.standby_not_before.max(mark.not_before) > now {
                return None;
            }

            let merit = self.merit(master);
            let preferred = !stay && own.is_none_or(|own| merit.is_better_than(&self.merit(own)));

            // One that is better is where this minion goes: how far it is from the present one does
            // not matter.
            let distance = own
                .filter(|_| !preferred)
                .map_or(Apart::Zones, |own| apart(&own.place, &master.place));
            Some((
                (!preferred, distance, merit.rank(shortest)),
                StandbyTarget { preferred, ..target },
            ))
        };

        let others = self.masters.values().filter(|master| master.place.master != primary);
        others
            .filter_map(order)
            .min_by(|(one, _), (other, _)| one.cmp(other))
            .map(|(_, wanted)| wanted)
    }

    /// The best master but `primary`, whatever is held against it: for a minion that has to leave.
    pub fn elsewhere(&self, primary: MasterId) -> Option<StandbyTarget> {
        let others = self.masters.values().filter(|master| master.place.master != primary);
        let best = others.min_by_key(|master| self.merit(master).rank(self.shortest()))?;
        Some(StandbyTarget { preferred: true, ..self.target(best.place.master, 0)? })
    }

    /// When a master may be asked for a standby session that may not be now, if there is one.
    pub fn standby_again(&self, now: Duration) -> Option<Duration> {
        self.masters
            .values()
            .map(|master| master.standby_not_before)
            .filter(|wait| *wait > now)
            .min()
    }

    /// Returns where to dial for `master` and no other, or `None` if it is not an active master.
    pub fn require(&self, master: MasterId) -> Option<StandbyTarget> {
        Some(StandbyTarget { required: true, ..self.target(master, 0)? })
    }

    /// Returns the address that most likely leads to `master`, after `misses` dials have reached
    /// other masters.
    fn target(&self, master: MasterId, misses: u32) -> Option<StandbyTarget> {
        if !self.masters.contains_key(&master) {
            return None;
        }

        let mut rated = Vec::new();
        for (address, mark) in &self.marks {
            match self.rate(mark, master) {
                Some((Prospect::PossibleBalancer, _)) if misses >= PROBES_MAX => {}
                Some(rating) => rated.push((rating, address)),
                None => {}
            }
        }

        // Equally good addresses take turns.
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

    /// Rates an address as a way to `master`: by its prospect, and then by its failures. Lower is
    /// better.
    fn rate(&self, mark: &Mark, master: MasterId) -> Option<(Prospect, u32)> {
        let is_doubtful = self.is_doubtful(mark);
        let prospect = mark.route.prospect(master, is_doubtful || mark.standby_failures > 0)?;
        let handicap = if is_doubtful { DOUBTFUL_HANDICAP } else { 0 };
        Some((prospect, mark.standby_failures.saturating_add(handicap)))
    }

    /// Decides how the search for `wanted` goes on after the master `answered` has answered
    /// instead. `is_leaving` says that the minion has to leave `primary`, so that any other master
    /// is better than a delay.
    pub fn search(
        &self,
        wanted: &StandbyTarget,
        answered: MasterId,
        primary: MasterId,
        is_leaving: bool,
    ) -> Search {
        let will_do =
            !wanted.required && answered != primary && self.masters.contains_key(&answered);
        if will_do && (is_leaving || wanted.misses + 1 >= DIALS_UNTIL_SETTLING) {
            return Search::Settle;
        }
        self.redial(wanted).map_or(Search::GiveUp, Search::Redial)
    }

    /// Returns the next dial of the search for `wanted`, or `None` if the search has had all its
    /// dials.
    fn redial(&self, wanted: &StandbyTarget) -> Option<StandbyTarget> {
        let misses = wanted.misses + 1;
        let next = self.target(wanted.master, misses).filter(|_| misses < DIALS_MAX)?;
        Some(StandbyTarget { address: next.address, misses, ..wanted.clone() })
    }

    fn merit(&self, master: &Master) -> Merit {
        let round_trip =
            master.round_trip().filter(|_| master.round_trips.len() >= ROUND_TRIPS_MIN);
        Merit { tier: self.home.tier(&master.place), round_trip, score: master.score }
    }

    /// The shortest round trip to any master that is listed.
    fn shortest(&self) -> Option<Duration> {
        self.masters.values().filter_map(|master| self.merit(master).round_trip).min()
    }

    /// A ping to the master came back after so long.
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

    /// The shortest of the last round trips to `master`, if there was one.
    pub fn round_trip(&self, master: MasterId) -> Option<Duration> {
        self.masters.get(&master)?.round_trip()
    }

    /// Records that no master answered the dial for `wanted`. Returns where to go on if a
    /// configured address is more promising now, because the silent one may belong to another
    /// master.
    pub fn handle_unanswered(&mut self, wanted: &StandbyTarget) -> Option<StandbyTarget> {
        let failed = self.marks.get_mut(&wanted.address)?;
        failed.standby_failures = failed.standby_failures.saturating_add(1);

        let next = self.redial(wanted)?;
        let failed_rating = self.rate(self.marks.get(&wanted.address)?, wanted.master)?;
        let next_mark = self.marks.get(&next.address)?;
        (next_mark.configured && self.rate(next_mark, wanted.master)? < failed_rating)
            .then_some(next)
    }

    /// The master does not hold a standby session now, or was lost with it. `asked` is how long it
    /// wants to be left alone.
    pub fn handle_standby_failure(
        &mut self,
        master: MasterId,
        asked: Duration,
        now: Duration,
        random: u64,
    ) {
        let has_answered = self.working_routes().any(|route| route.sole_master() == Some(master));
        let may_lack_route = !has_answered
            && self.working_routes().any(|route| route.listed.is_empty() || route.is_balancer());
        let Some(master) = self.masters.get_mut(&master) else { return };

        let doublings = if may_lack_route { master.failed_searches } else { 0 };
        let pause =
            STANDBY_AGAIN.saturating_mul(2_u32.saturating_pow(doublings)).min(STANDBY_AGAIN_MAX);
        let own = pause + jittered(pause / 2, random);
        master.standby_not_before = now + own.max(asked.min(STAY_AWAY_MAX));
        master.failed_searches = master.failed_searches.saturating_add(1);
    }

    /// The master could not be reached, or was lost after `lived` of a session. `random` is the
    /// jitter.
    pub fn handle_failure(
        &mut self,
        address: &Address,
        lived: Duration,
        now: Duration,
        random: u64,
    ) {
        let was_doubtful = self.marks.get(address).is_some_and(|mark| self.is_doubtful(mark));
        let Some(mark) = self.marks.get_mut(address) else { return };
        if lived >= STABLE {
            mark.failures = 0;
        }

        if was_doubtful {
            // Every address that has worked gets its turn before the next doubtful one.
            self.doubtful_not_before = now + BACKOFF_MAX;
        } else if mark.failures == 0 {
            self.doubtful_not_before = self.doubtful_not_before.max(now + DOUBTFUL_DELAY);
        }

        mark.failures = mark.failures.saturating_add(1);
        if mark.failures > 1 {
            let doubled = BACKOFF_FIRST.saturating_mul(1 << (mark.failures - 2).min(16));
            mark.not_before = now + jittered(doubled.min(BACKOFF_MAX), random);
        }
    }

    /// The master ended the session after `lived` and asked to be left alone for a while. It counts
    /// as a failure as well, so that a master that ends every session at once is not dialled in a
    /// tight loop.
    pub fn handle_bye(
        &mut self,
        address: &Address,
        retry_after: Duration,
        lived: Duration,
        now: Duration,
        random: u64,
    ) {
        self.handle_failure(address, lived, now, random);
        if let Some(mark) = self.marks.get_mut(address) {
            mark.not_before = mark.not_before.max(now + retry_after.min(STAY_AWAY_MAX));
        }
    }

    /// The master works: its failures are forgotten.
    pub fn handle_stable(&mut self, address: &Address) {
        if let Some(mark) = self.marks.get_mut(address) {
            mark.failures = 0;
        }
    }

    /// The master lives and has been of no use for too long: no quorum, or every call refused.
    /// Whether there is another that is not known to be the same; if not, the minion stays where it
    /// is.
    pub fn handle_useless(&mut self, address: &Address, now: Duration) -> bool {
        let mut master = None;
        if let Some(mark) = self.marks.get_mut(address) {
            let was_useless = mark.useless_until > now;
            mark.useless_until = now + USELESS_MEMORY;
            if mark.route.is_balancer() && !was_useless {
                // The same address may lead to a better master.
                return true;
            }
            master = mark.route.sole_master();
        }

        let better = |(other, mark): (&Address, &Mark)| {
            let is_alias = master.is_some() && mark.route.sole_master() == master;
            let is_unreachable = self.is_doubtful(mark) && mark.standby_failures > 0;
            let is_free = mark.useless_until <= now && mark.not_before <= now && mark.failures == 0;
            other != address && is_free && !is_alias && !is_unreachable
        };
        self.marks.iter().any(better)
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.marks.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }
}
