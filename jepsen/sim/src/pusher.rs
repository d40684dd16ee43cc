//! Simulates operators who push files concurrently, and checks the resulting revisions (promise
//! P12).
//!
//! A push goes to a random master. It reads the list of numbers in the current revision and creates
//! a revision with its own number appended. The final list therefore names every push that
//! succeeded, in order. The list is stored twice in the tree, so a partly written tree would show
//! two copies that differ.

use crate::check::Violation;
use crate::history::{History, Op};
use crate::machine::Master;
use crate::plan::Host;
use crate::requests::{OperatorRequest, OperatorResponse, RequestQueue, Ticket};
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use saltern_api_types::ApiErrorCode;
use saltern_consensus::handle::Consensus;
use saltern_repository::Repository;
use saltern_wire::LogIndex;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::master::majority;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// The maximum number of pushes in flight at once.
const PUSHES_MAX: usize = 4;

/// The time for which a master that lost its disk still counts as holding a copy of newly pushed
/// files. The master may have confirmed its copy just before the loss.
const LOST_COPY_GRACE: Duration = Duration::from_secs(15);

/// A push whose reply is outstanding.
struct Push {
    number: u64,
    requests: Rc<RequestQueue>,
    ticket: Ticket,
    master: Rc<Master>,
    boot: u64,
}

/// The definite replies to pushes, by push number. Pushes with an unknown outcome are in neither
/// set.
#[derive(Debug, Clone, Default)]
pub struct PushResults {
    /// The pushes that a master acknowledged.
    pub acknowledged: BTreeSet<u64>,
    /// The pushes that a master refused, reporting that nothing was changed.
    pub refused: BTreeSet<u64>,
}

impl PushResults {
    /// Checks the final `list` of push numbers on `master`. Returns a violation for each
    /// acknowledged push that is missing and for each refused push that is present.
    pub fn check_list(&self, master: &str, list: &[u64]) -> Vec<Violation> {
        let mut violations = Vec::new();
        for number in self.acknowledged.iter().filter(|number| !list.contains(number)) {
            let what = format!("push {number}");
            violations.push(Violation::Lost { what, master: master.into() });
        }
        for number in self.refused.iter().filter(|number| list.contains(number)) {
            let reason = format!("{master} has push {number}, which was refused");
            violations.push(Violation::Files(reason));
        }
        violations
    }
}

/// A simulated client that pushes files concurrently and checks that the resulting git revisions
/// are replicated.
pub struct Pusher {
    rng: ChaCha8Rng,
    history: History,
    /// The number of pushes started so far, which is also the number of the latest one.
    begun: u64,
    next_at: Duration,
    in_flight: Vec<Push>,
    results: PushResults,
    /// The revisions that have been current on some master.
    seen: BTreeSet<ObjectId>,
    /// The boot and the applied log index at which each master's revision was last read.
    last_read: BTreeMap<Host, (u64, LogIndex)>,
    /// The time at which each master last lost its stored revisions.
    emptied: BTreeMap<Host, Duration>,
    /// The violations found so far.
    pub violations: BTreeSet<Violation>,
}

impl Pusher {
    /// Creates a client that has not pushed anything yet.
    pub fn new(rng: ChaCha8Rng, history: History) -> Self {
        Self {
            rng,
            history,
            begun: 0,
            next_at: Duration::ZERO,
            in_flight: Vec::new(),
            results: PushResults::default(),
            seen: BTreeSet::new(),
            last_read: BTreeMap::new(),
            emptied: BTreeMap::new(),
            violations: BTreeSet::new(),
        }
    }

    /// Handles replies, starts a new push if one is due and `pushing` is true, and checks the
    /// replication of new revisions. Call it after every simulation step.
    pub fn poll(&mut self, now: Duration, masters: &[Rc<Master>], pushing: bool) {
        for push in std::mem::take(&mut self.in_flight) {
            match push.requests.take_response(push.ticket) {
                Some(response) => self.handle_response(&push, response, now),
                None if push.master.boots.get() == push.boot => self.in_flight.push(push),
                None => {}
            }
        }

        if pushing && now >= self.next_at && self.in_flight.len() < PUSHES_MAX {
            // One push in three is followed by a competing push in the very next step.
            let pause =
                if self.rng.random_ratio(1, 3) { 0 } else { self.rng.random_range(50..600) };
            self.next_at = now + Duration::from_millis(pause);
            self.start_push(masters);
        }

        self.check_replication(now, masters);
    }

    /// Returns whether no push is in flight and every master holds an intact copy of every revision
    /// of files that jobs may still use.
    pub fn is_settled(&self, masters: &[Rc<Master>]) -> bool {
        let has_all = |master: &Rc<Master>| {
            usable_revisions(master).is_subset(&stored_revisions(master))
                && master.files.verify().is_ok()
        };
        self.in_flight.is_empty() && masters.iter().all(has_all)
    }

    /// Checks the pushed files at the end of the run, and adds any failures to the violations.
    ///
    /// Every master must be able to read every revision of files that jobs may still use. Each push
    /// appends its number to a list, and each master's current list must match the replies to the
    /// pushes. At least one push must have succeeded and one must have been refused.
    pub fn check_final_revisions(&mut self, masters: &[Rc<Master>]) {
        for master in masters {
            let name = master.host.name();
            let read = |commit| crate::list::read(master.files.clone(), commit);
            let unreadable =
                usable_revisions(master).into_iter().filter_map(|commit| read(commit).err());
            self.violations.extend(
                unreadable.map(|error| Violation::Files(format!("{name}, at the end: {error}"))),
            );
            let list =
                current_revision(master).and_then(|commit| read(commit).ok()).unwrap_or_default();
            self.violations.extend(self.results.check_list(&name, &list));
        }

        if self.results.acknowledged.is_empty() || self.results.refused.is_empty() {
            self.violations.insert(Violation::Empty("no push won, or none lost".into()));
        }
    }

    /// Sends a new push to a random master. Does nothing if that master is down.
    fn start_push(&mut self, masters: &[Rc<Master>]) {
        let Some(master) = masters.choose(&mut self.rng) else { return };
        let Some((requests, _)) = master.running.borrow().clone() else { return };
        self.begun += 1;

        let ticket = requests.send(OperatorRequest::Append { number: self.begun });
        self.in_flight.push(Push {
            number: self.begun,
            requests,
            ticket,
            master: Rc::clone(master),
            boot: master.boots.get(),
        });
    }

    /// Records the reply to a push in the results and in the history. An `Internal` error means
    /// that the master read a partly written tree, which is a violation.
    fn handle_response(&mut self, push: &Push, response: OperatorResponse, now: Duration) {
        let failure =
            if let OperatorResponse::Failed(failure) = response { Some(failure) } else { None };
        match &failure {
            None => _ = self.results.acknowledged.insert(push.number),
            Some(failure) if failure.code == ApiErrorCode::Unknown => {}
            Some(failure) if failure.code == ApiErrorCode::Internal => {
                _ = self.violations.insert(Violation::Files(failure.to_string()))
            }
            Some(_) => _ = self.results.refused.insert(push.number),
        }

        let op = Op::Push { number: push.number, failure: failure.map(|failure| failure.message) };
        self.history.note(push.master.host.name(), op, 0, now);
    }

    /// Checks that a majority of the masters have a revision (a commit of the file server's tree)
    /// on disk at the first moment at which any master reports it as current.
    fn check_replication(&mut self, now: Duration, masters: &[Rc<Master>]) {
        // Note when a fault deleted a master's files. For a grace period, that master still counts
        // as having a copy.
        for master in masters.iter().filter(|master| master.lost_files.take()) {
            self.emptied.insert(master.host, now);
        }

        for master in masters {
            // Reading the revision is expensive, and only a log entry can change it.
            let Some(applied) = consensus(master).map(|handle| handle.revision()) else { continue };
            let position = (master.boots.get(), applied);
            if self.last_read.insert(master.host, position) == Some(position) {
                continue;
            }

            // Check each revision only when it first becomes current.
            let Some(commit) = current_revision(master) else { continue };
            if !self.seen.insert(commit) {
                continue;
            }

            let needed = majority(
                consensus(master)
                    .map_or(0, |consensus| consensus.group().leader_state().voters.len()),
            );
            let lost_disk_recently = |other: &Master| {
                self.emptied.get(&other.host).is_some_and(|at| now < *at + LOST_COPY_GRACE)
            };
            let copies = masters
                .iter()
                .filter(|other| {
                    stored_revisions(other).contains(&commit) || lost_disk_recently(other)
                })
                .count();

            if copies < needed {
                let reason = format!(
                    "{} is current on {} with {copies} of {needed} copies",
                    commit.short(),
                    master.host
                );
                self.violations.insert(Violation::Files(reason));
            }
        }
    }
}

/// Returns whether `master` stores no revisions of files other than the usable ones, that is, the
/// recent ones and those that open jobs name.
pub fn is_cleaned_up(master: &Master) -> bool {
    stored_revisions(master).is_subset(&usable_revisions(master))
}

/// Returns the master's consensus handle, or `None` if the master is down.
fn consensus(master: &Master) -> Option<Consensus> {
    master.running.borrow().as_ref().map(|(_, consensus)| consensus.clone())
}

/// Returns the current revision of files in the base environment, according to `master`.
fn current_revision(master: &Master) -> Option<ObjectId> {
    consensus(master)?.tables().revisions().files.get(&Environment::base()).copied()
}

/// Returns the revisions of files that jobs may still use, according to `master`.
fn usable_revisions(master: &Master) -> BTreeSet<ObjectId> {
    consensus(master)
        .map(|consensus| consensus.tables().usable_revisions(TreeKind::Files))
        .unwrap_or_default()
}

/// Returns the revisions of files that `master` has on disk.
fn stored_revisions(master: &Master) -> BTreeSet<ObjectId> {
    master.files.held().unwrap_or_default()
}
