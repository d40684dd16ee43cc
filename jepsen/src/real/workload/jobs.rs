//! Jobs and their returns, for minions of the swarm: submitted, waited for, read again.

use super::{Load, stream};
use crate::real::site::{Outcome, Written};
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use saltern_client::ClientError;
use saltern_history::{JobAsked, JobSeen, Op, digest};
use saltern_wire::api::{ApiErrorCode, JobView, Submit, Submitted};
use saltern_wire::job::Progress;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{JobId, Map, Value};
use std::collections::BTreeSet;
use std::time::Duration;

/// How many of them.
pub const CLIENTS: u64 = 3;

/// How long minions may accept a job: a minute of faults in a row does not let it expire.
pub const TTL_MS: u64 = 120_000;

/// How long a client waits for a job before it goes on to the next one.
const WAIT: Duration = Duration::from_secs(3);

/// Most minions of one job.
const MINIONS_MAX: usize = 6;

pub(super) async fn run(load: Load, number: u64) {
    let site = &load.site;
    let mut rng = site.rng(stream::JOBS + number);
    let process = format!("jobs-{}", number + 1);
    let mut count = 0;
    while !site.stop.is_cancelled() && !load.swarm.is_empty() {
        let turn = site.turn().await;
        count += 1;
        let token = format!("{process}-{count}");
        let wanted = rng.random_range(1..=MINIONS_MAX.min(load.swarm.len()));
        let minions: BTreeSet<String> = load.swarm.sample(&mut rng, wanted).cloned().collect();

        let job = of("test.echo", token.clone(), &minions);
        let expect = digest(&Value::String(token.clone()));
        let asked = JobAsked { pure: true, minions, expect, ttl_ms: TTL_MS };
        if let Some(jid) = submit(&load, &process, &token, &job, asked, &mut rng).await {
            load.recent.add(jid);
            if rng.random_bool(0.4) {
                wait(&load, &process, jid, &mut rng).await;
            }
        }

        drop(turn);
        site.rest(&mut rng, 60..240).await;
    }
}

/// A job for these minions with one argument.
pub(super) fn of(function: &str, argument: String, minions: &BTreeSet<String>) -> Submit {
    let expression = minions.iter().cloned().collect::<Vec<_>>().join(",");
    Submit {
        target: Target { kind: TargetKind::List, expression },
        function: function.into(),
        arguments: vec![Value::String(argument)],
        keywords: Map::new(),
        ttl_ms: Some(TTL_MS),
        batch: None,
        subset: None,
        raw_arguments: Vec::new(),
    }
}

/// Submits one job and writes down what became of that.
pub(super) async fn submit(
    load: &Load,
    process: &str,
    token: &str,
    job: &Submit,
    asked: JobAsked,
    rng: &mut ChaCha8Rng,
) -> Option<JobId> {
    let site = &load.site;
    let begun = site.now();
    let (outcome, jid) = match site.write::<_, Submitted>(rng, "/v1/jobs", job).await {
        Written::Done(answer) => (Outcome::Done(answer.revision.0), Some(answer.value.jid)),
        Written::Refused | Written::Denied => (Outcome::Refused, None),
        Written::Unknown => (Outcome::Unknown, None),
    };
    let op = Op::Submit { token: token.into(), job: asked, jid: jid.map(|jid| jid.to_string()) };
    site.record(process, op, outcome, begun);
    jid
}

/// Waits until a job is done, or for a while.
pub(super) async fn wait(load: &Load, process: &str, jid: JobId, rng: &mut ChaCha8Rng) {
    let end = load.site.now() + WAIT;
    while load.site.now() < end && !load.site.stop.is_cancelled() {
        if read(load, process, jid, rng).await {
            return;
        }
        load.site.rest(rng, 60..160).await;
    }
}

/// Reads a job, consistently, and writes down what was there. Gives whether it is done.
pub(super) async fn read(load: &Load, process: &str, jid: JobId, rng: &mut ChaCha8Rng) -> bool {
    let site = &load.site;
    let begun = site.now();
    let mut client = site.client_of(rng.random_range(0..site.masters()));

    let path = format!("/v1/jobs/{jid}");
    let asked = tokio::time::timeout(WAIT, client.get::<JobView>(&path, "consistent=true")).await;
    let op = |job| Op::ReadJob { jid: jid.to_string(), job };
    match asked {
        Ok(Ok(answer)) => {
            let job = seen(&answer.value);
            let done = job.as_ref().is_some_and(|job| job.done);
            site.record(process, op(job), Outcome::Done(answer.revision.0), begun);
            done
        }
        // A master that answers that there is no such job has answered.
        Ok(Err(ClientError::Refused { failure })) if failure.code == ApiErrorCode::NotFound => {
            site.record(process, op(None), Outcome::Done(0), begun);
            false
        }
        Ok(Err(_)) | Err(_) => {
            site.record(process, op(None), Outcome::Refused, begun);
            site.rest(rng, 40..80).await;
            false
        }
    }
}

/// The submission that a job's arguments name, if it is one of ours.
pub fn token_of(function: &str, arguments: &[Value]) -> Option<String> {
    let text = arguments.first()?.as_str()?;
    match function {
        "test.echo" => Some(text.to_owned()),
        "cmd.run" => Some(text.strip_prefix(": ")?.split_once(';')?.0.to_owned()),
        _ => None,
    }
}

/// A job as a master shows it, for the history.
pub fn seen(view: &JobView) -> Option<JobSeen> {
    let token = token_of(&view.summary.function, &view.summary.arguments)?;
    let returned =
        |returned: &saltern_wire::api::ReturnView| (word(returned.state), digest(&returned.value));
    Some(JobSeen {
        token,
        minions: view.minions.iter().map(ToString::to_string).collect(),
        done: view.summary.state == saltern_wire::api::JobState::Done,
        returns: view
            .returns
            .iter()
            .map(|(minion, view)| (minion.to_string(), returned(view)))
            .collect(),
        missing: view
            .missing
            .iter()
            .map(|missing| (missing.minion.to_string(), word(missing.state)))
            .collect(),
    })
}

fn word(state: Progress) -> String {
    serde_json::to_value(state)
        .ok()
        .and_then(|value| value.as_str().map(str::to_owned))
        .unwrap_or_default()
}
