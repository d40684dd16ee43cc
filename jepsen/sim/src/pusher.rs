//! Operators who push files at the same time, and what must hold of their revisions (P12).
//!
//! A push reads the list of numbers in the current revision at any master, and makes a revision
//! with its own number appended. So the last list tells every push that won, in order. The list
//! stands in the tree twice: half a tree would show two that differ.

use crate::check::Violation;
use crate::history::{History, Op};
use crate::machine::Master;
use crate::plan::Host;
use crate::requests::{Answered, Ask, Requests, Ticket};
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use saltern_consensus::handle::Consensus;
use saltern_repository::Repository;
use saltern_wire::api::ApiErrorCode;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::master::majority;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// Pushes under way at one time.
const PUSHES_MAX: usize = 4;

/// How long after the loss of a disk a revision may become current that had a copy on it.
const CONFIRMATION_COUNTS: Duration = Duration::from_secs(15);

struct Push {
    number: u64,
    requests: Rc<Requests>,
    ticket: Ticket,
    master: Rc<Master>,
    boot: u64,
}

/// What the operators were told.
#[derive(Debug, Clone, Default)]
pub struct Told {
    /// Pushes that were acknowledged.
    pub acknowledged: BTreeSet<u64>,
    /// Pushes of which a master said that nothing changed.
    pub refused: BTreeSet<u64>,
}

impl Told {
    /// What is wrong with the `list` that `master` has in the end.
    pub fn judge(&self, master: &str, list: &[u64]) -> Vec<Violation> {
        let lost = self.acknowledged.iter().filter(|number| !list.contains(number));
        let lost = lost.map(|number| Violation::Lost {
            what: format!("push {number}"),
            master: master.into(),
        });
        let made = self.refused.iter().filter(|number| list.contains(number));
        lost.chain(made.map(|number| {
            Violation::Files(format!("{master} has push {number}, which was refused"))
        }))
        .collect()
    }
}

/// Pushes and watches.
pub struct Pusher {
    rng: ChaCha8Rng,
    history: History,
    begun: u64,
    next_at: Duration,
    open: Vec<Push>,
    told: Told,
    /// Revisions that were seen to be current.
    seen: BTreeSet<ObjectId>,
    /// When each master last lost its revisions.
    emptied: BTreeMap<Host, Duration>,
    /// What was broken so far.
    pub found: BTreeSet<Violation>,
}

impl Pusher {
    /// Before the first push.
    pub fn new(rng: ChaCha8Rng, history: History) -> Self {
        let (begun, next_at, open, told, seen, emptied, found) = Default::default();
        Self { rng, history, begun, next_at, open, told, seen, emptied, found }
    }

    /// After a step. `pushing`: whether new pushes begin.
    pub fn poll(&mut self, now: Duration, masters: &[Rc<Master>], pushing: bool) {
        for push in std::mem::take(&mut self.open) {
            match push.requests.answer(push.ticket) {
                Some(answer) => self.hear(&push, answer, now),
                None if push.master.boots.get() == push.boot => self.open.push(push),
                None => {}
            }
        }

        if pushing && now >= self.next_at && self.open.len() < PUSHES_MAX {
            // Every third one has a rival in the next step.
            let pause =
                if self.rng.random_ratio(1, 3) { 0 } else { self.rng.random_range(50..600) };
            self.next_at = now + Duration::from_millis(pause);
            self.begin(masters);
        }

        self.count_copies(now, masters);
    }

    /// Whether every push has ended, and every master holds every usable revision.
    pub fn is_settled(&self, masters: &[Rc<Master>]) -> bool {
        let has_all = |master: &Rc<Master>| {
            usable(master).is_subset(&held(master)) && master.files.verify().is_ok()
        };
        self.open.is_empty() && masters.iter().all(has_all)
    }

    /// Reads every usable revision on every master.
    pub fn read_all(&mut self, masters: &[Rc<Master>]) {
        for master in masters {
            let name = master.host.name();
            let read = |commit| crate::list::read(master.files.clone(), commit);
            let unreadable = usable(master).into_iter().filter_map(|commit| read(commit).err());
            self.found.extend(
                unreadable.map(|error| Violation::Files(format!("{name}, at the end: {error}"))),
            );
            let list = current(master).and_then(|commit| read(commit).ok()).unwrap_or_default();
            self.found.extend(self.told.judge(&name, &list));
        }

        if self.told.acknowledged.is_empty() || self.told.refused.is_empty() {
            self.found.insert(Violation::Empty("no push won, or none lost".into()));
        }
    }

    fn begin(&mut self, masters: &[Rc<Master>]) {
        let Some(master) = masters.choose(&mut self.rng) else { return };
        let Some((requests, _)) = master.open.borrow().clone() else { return };
        self.begun += 1;

        let ticket = requests.ask(Ask::Append { number: self.begun });
        self.open.push(Push {
            number: self.begun,
            requests,
            ticket,
            master: Rc::clone(master),
            boot: master.boots.get(),
        });
    }

    fn hear(&mut self, push: &Push, answer: Answered, now: Duration) {
        let failure = if let Answered::Failed(failure) = answer { Some(failure) } else { None };
        match &failure {
            None => _ = self.told.acknowledged.insert(push.number),
            Some(failure) if failure.code == ApiErrorCode::Unknown => {}
            Some(failure) if failure.code == ApiErrorCode::Internal => {
                _ = self.found.insert(Violation::Files(failure.to_string()))
            }
            Some(_) => _ = self.told.refused.insert(push.number),
        }

        let op = Op::Push { number: push.number, failure: failure.map(|failure| failure.message) };
        self.history.note(push.master.host.name(), op, 0, now);
    }

    /// At the first moment at which any master calls a revision current, the disks of a majority
    /// have it.
    fn count_copies(&mut self, now: Duration, masters: &[Rc<Master>]) {
        for master in masters.iter().filter(|master| master.lost_files.take()) {
            self.emptied.insert(master.host, now);
        }

        for master in masters {
            let Some(commit) = current(master).filter(|commit| self.seen.insert(*commit)) else {
                continue;
            };

            let needed = majority(
                consensus(master)
                    .map_or(0, |consensus| consensus.group().leader_state().voters.len()),
            );
            let was_emptied = |other: &Master| {
                self.emptied.get(&other.host).is_some_and(|at| now < *at + CONFIRMATION_COUNTS)
            };
            let copies = masters
                .iter()
                .filter(|other| held(other).contains(&commit) || was_emptied(other))
                .count();

            if copies < needed {
                let cause = format!(
                    "{} is current on {} with {copies} of {needed} copies",
                    commit.short(),
                    master.host
                );
                self.found.insert(Violation::Files(cause));
            }
        }
    }
}

/// Whether a master holds nothing but what is usable.
pub fn is_cleaned_up(master: &Master) -> bool {
    held(master).is_subset(&usable(master))
}

fn consensus(master: &Master) -> Option<Consensus> {
    master.open.borrow().as_ref().map(|(_, consensus)| consensus.clone())
}

fn current(master: &Master) -> Option<ObjectId> {
    consensus(master)?.tables().revisions().files.get(&Environment::base()).copied()
}

fn usable(master: &Master) -> BTreeSet<ObjectId> {
    consensus(master)
        .map(|consensus| consensus.tables().usable(TreeKind::Files))
        .unwrap_or_default()
}

fn held(master: &Master) -> BTreeSet<ObjectId> {
    master.files.held().unwrap_or_default()
}
