//! Mine registers: minions report numbers that rise. A minion reads its number from a file when the
//! job runs, so the number that it reports never falls, however late a job runs.

use super::{Load, jobs, stream};
use crate::real::site::{Outcome, Site, Written};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use saltern_client::Client;
use saltern_history::Op;
use saltern_wire::api::{JobState, JobView, Submitted};
use saltern_wire::mine::MineEntry;
use saltern_wire::{JobId, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

/// The mine function under which the numbers stand.
pub const FUNCTION: &str = "number";

/// How long a send may take until its outcome no longer matters; the next one supersedes it.
const WAIT: Duration = Duration::from_secs(4);

pub(super) async fn run(load: Load) {
    let site = &load.site;
    let mut rng = site.rng(stream::MINE);
    let mut counters = vec![0_u64; load.workers.len()];

    // One session over all masters: the revision of every answer is handed back with the next
    // question.
    let mut session = site.client(&mut rng, None);
    while !site.stop.is_cancelled() && !counters.is_empty() {
        let turn = site.turn().await;
        let number = rng.random_range(0..counters.len());
        counters[number] += 1;
        let minion = &load.workers[number];
        let counter = counters[number];
        let begun = site.now();
        let outcome = send(site, minion, counter, &mut rng).await;
        site.record("mine", Op::MineSend { minion: minion.clone(), counter }, outcome, begun);

        for _ in 0..3 {
            let minion = &load.workers[rng.random_range(0..load.workers.len())];
            if rng.random_bool(0.5) {
                let mut client = site.client_of(rng.random_range(0..site.masters()));
                read(site, "mine-reads", minion, true, &mut client).await;
            } else {
                read(site, "mine-session", minion, false, &mut session).await;
            }
        }

        drop(turn);
        site.rest(&mut rng, 50..200).await;
    }
}

async fn send(site: &Site, minion: &str, counter: u64, rng: &mut ChaCha8Rng) -> Outcome {
    let fact = site.dir.join(format!("fact-{minion}"));
    if let Err(error) = write_fact(&fact, counter) {
        tracing::error!(%error, "the fact of {minion} cannot be written");
        return Outcome::Unknown;
    }

    let mut job = jobs::of("mine.send", FUNCTION.into(), &BTreeSet::from([minion.to_owned()]));
    job.arguments.push(format!("cat {}", fact.display()).into());
    job.keywords.insert("mine_function".into(), "cmd.run".into());
    let written = site.write::<_, Submitted>(rng, "/v1/jobs", &job).await;
    let Written::Done(submitted) = written else { return Outcome::Unknown };
    match tokio::time::timeout(WAIT, committed(site, submitted.value.jid, rng)).await {
        Ok(Some(revision)) => Outcome::Done(revision),
        Ok(None) | Err(_) => Outcome::Unknown,
    }
}

/// A number is written whole or not at all.
fn write_fact(path: &Path, counter: u64) -> std::io::Result<()> {
    let next = path.with_extension("next");
    std::fs::write(&next, counter.to_string())?;
    std::fs::rename(next, path)
}

/// Waits for the minion to say that its report is committed.
async fn committed(site: &Site, jid: JobId, rng: &mut ChaCha8Rng) -> Option<u64> {
    loop {
        let mut client = site.client(rng, None);
        let answer = site.read(client.get::<JobView>(&format!("/v1/jobs/{jid}"), "")).await;
        if let Some(answer) = answer.filter(|answer| answer.value.summary.state == JobState::Done) {
            let returned = answer.value.returns.values().next()?;
            return (returned.success && returned.value == Value::Bool(true))
                .then_some(answer.revision.0);
        }
        tokio::time::sleep(Duration::from_millis(60)).await;
    }
}

async fn read(site: &Site, process: &str, minion: &str, consistent: bool, client: &mut Client) {
    let begun = site.now();
    let path = format!("/v1/mine?kind=glob&target={minion}&function={FUNCTION}");
    let parameters = if consistent { "consistent=true" } else { "" };
    let answer = site.read(client.get::<Vec<MineEntry>>(&path, parameters)).await;
    let outcome =
        answer.as_ref().map_or(Outcome::Refused, |answer| Outcome::Done(answer.revision.0));
    let counter = answer.as_ref().and_then(|answer| numbers(&answer.value).remove(minion));
    let op = Op::ReadMine { minion: minion.to_owned(), consistent, counter };
    site.record(process, op, outcome, begun);
    if answer.is_none() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The numbers in the mine by minion.
pub fn numbers(entries: &[MineEntry]) -> BTreeMap<String, u64> {
    let number = |entry: &MineEntry| entry.value.as_str()?.trim().parse().ok();
    entries.iter().filter_map(|entry| Some((entry.minion.to_string(), number(entry)?))).collect()
}
