//! List-append over a command that changes several objects: a job for several minions takes its
//! place among the jobs of each of them, in one entry of the log. A list is what one minion was
//! ever asked to do in a round, in the order of the log, which is the order of the truth's time at
//! which each job was opened; a read of the list of jobs shows all lists at one revision.
//!
//! (The other command that changes several objects, accepting many keys at a time, changes
//! registers and not lists: it is part of how the swarm comes up.)
//!
//! Rounds keep lists short: of [`ELEMENTS_MAX`] elements. A read that does not reach back to the
//! beginning of its round is incomplete, and is recorded as refused.

use super::{Load, jobs, stream};
use crate::real::site::{Outcome, Site, Written};
use parking_lot::Mutex;
use rand::RngExt;
use rand::seq::IndexedRandom;
use saltern_history::Op;
use saltern_wire::LogicalTime;
use saltern_wire::api::{JobPage, JobSummary, Submitted};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::task::JoinSet;

/// Clients that append.
const APPENDERS: u64 = 3;

/// Clients that read.
const READERS: u64 = 2;

/// Elements of one round: with as many lists as there are, a read fits on a screen.
const ELEMENTS_MAX: u64 = 60;

/// Lists.
const LISTS: usize = 6;

/// Jobs of one read. It must hold all jobs of a round, with those of the other clients, and of the
/// time before.
const PAGE: usize = 600;

/// How much older than its round the oldest job of a read must be: masters mint jids by the truth's
/// time that each has, which may be as far apart as a fault lasts.
const MARGIN_MICROS: u64 = 20_000_000;

/// The function that appends: it changes nothing on a minion.
const FUNCTION: &str = "test.echo";

/// Where the clients are.
#[derive(Debug, Default)]
struct Round {
    number: u64,
    elements: u64,
    /// The truth's time before the round began.
    since: Option<LogicalTime>,
}

type Shared = Arc<Mutex<Round>>;

pub(super) fn start(load: &Load, clients: &mut JoinSet<()>) {
    let round = Shared::default();
    for number in 0..APPENDERS {
        clients.spawn(append(load.clone(), number, Arc::clone(&round)));
    }
    for number in 0..READERS {
        clients.spawn(read(load.clone(), number, Arc::clone(&round)));
    }
}

/// The next element: its round and number. A new round begins when the last one is full and the
/// truth's time is known.
async fn next(site: &Site, round: &Shared) -> Option<(u64, u64)> {
    let full = {
        let round = round.lock();
        round.since.is_none() || round.elements >= ELEMENTS_MAX
    };

    if full {
        let mut client = site.client_of(0);

        // Whichever master answers, everything of the round is opened later than this.
        let mut now = site.read(client.get::<JobPage>("/v1/jobs?limit=1", "consistent=true")).await;
        for number in 1..site.masters() {
            if now.is_none() {
                let mut client = site.client_of(number);
                now = site.read(client.get::<JobPage>("/v1/jobs?limit=1", "consistent=true")).await;
            }
        }

        let now = now?.as_of;
        let mut round = round.lock();

        // Another client may have begun it meanwhile.
        if round.since.is_none() || round.elements >= ELEMENTS_MAX {
            *round = Round { number: round.number + 1, elements: 0, since: Some(now) };
        }
    }

    let mut round = round.lock();
    round.elements += 1;
    Some((round.number, round.elements))
}

async fn append(load: Load, number: u64, round: Shared) {
    let site = &load.site;
    let mut rng = site.rng(stream::APPEND + number);
    let process = format!("append-{}", number + 1);
    let all: Vec<&String> = load.swarm.iter().take(LISTS).collect();
    while !site.stop.is_cancelled() && all.len() > 1 {
        let turn = site.turn().await;
        if let Some((round, element)) = next(site, &round).await {
            let wanted = rng.random_range(2..=all.len().min(4));
            let lists: BTreeSet<String> =
                all.sample(&mut rng, wanted).map(|list| (*list).clone()).collect();
            let job = jobs::of(FUNCTION, token(round, element), &lists);
            let begun = site.now();

            let (outcome, jid) = match site.write::<_, Submitted>(&mut rng, "/v1/jobs", &job).await
            {
                Written::Done(answer) => {
                    (Outcome::Done(answer.revision.0), Some(answer.value.jid.to_string()))
                }
                Written::Refused | Written::Denied => (Outcome::Refused, None),
                Written::Unknown => (Outcome::Unknown, None),
            };
            site.record(&process, Op::Append { round, element, lists, jid }, outcome, begun);
        }

        drop(turn);
        site.rest(&mut rng, 60..250).await;
    }
}

async fn read(load: Load, number: u64, round: Shared) {
    let site = &load.site;
    let mut rng = site.rng(stream::APPEND + APPENDERS + number);
    let process = format!("lists-{}", number + 1);
    while !site.stop.is_cancelled() {
        let turn = site.turn().await;
        let (round, since) = {
            let round = round.lock();
            (round.number, round.since)
        };

        if let Some(since) = since {
            let begun = site.now();
            let mut client = site.client_of(rng.random_range(0..site.masters()));
            let path = format!("/v1/jobs?limit={PAGE}");
            let answer = site.read(client.get::<JobPage>(&path, "consistent=true")).await;
            let whole = answer.filter(|answer| reaches(&answer.value, since));
            let outcome =
                whole.as_ref().map_or(Outcome::Refused, |answer| Outcome::Done(answer.revision.0));
            let lists = whole
                .map(|answer| of(&answer.value.jobs).remove(&round).unwrap_or_default())
                .unwrap_or_default();
            site.record(&process, Op::ReadLists { round, lists }, outcome, begun);
        }

        drop(turn);
        site.rest(&mut rng, 150..400).await;
    }
}

/// Whether a page shows everything that was opened since then.
fn reaches(page: &JobPage, since: LogicalTime) -> bool {
    let oldest = page.jobs.last().map(|job| job.opened);
    page.next.is_none()
        || oldest.is_some_and(|oldest| {
            oldest.unix_micros().saturating_add(MARGIN_MICROS) < since.unix_micros()
        })
}

fn token(round: u64, element: u64) -> String {
    format!("append {round} {element}")
}

/// The round and element of a job, if it is one of these.
fn element_of(job: &JobSummary) -> Option<(u64, u64)> {
    let rest = job.arguments.first()?.as_str()?.strip_prefix("append ")?;
    let (round, element) = rest.split_once(' ')?;
    Some((round.parse().ok()?, element.parse().ok()?))
}

/// The lists of every round among some jobs, elements in the order of the log.
pub fn of(jobs: &[JobSummary]) -> BTreeMap<u64, BTreeMap<String, Vec<u64>>> {
    let mut found: Vec<(LogicalTime, u64, u64, &str)> = Vec::new();
    for job in jobs {
        if let Some((round, element)) = element_of(job) {
            found.push((job.opened, round, element, &job.target.expression));
        }
    }

    found.sort_unstable();
    let mut rounds: BTreeMap<u64, BTreeMap<String, Vec<u64>>> = BTreeMap::new();
    for (_, round, element, lists) in found {
        for list in lists.split(',') {
            rounds.entry(round).or_default().entry(list.to_owned()).or_default().push(element);
        }
    }

    rounds
}
