//! Queries are the jobs that a gateway publishes for its own purposes. They are not in the log.
//!
//! A query's jid begins with 8, which no real jid does, and ends with the slot of its master. The
//! 17 digits in between are random, so only a minion that has received the query can answer it.

use crate::context::Context;
use crate::pillar;
use saltern_consensus::mesh::message::{Channel, Request};
use saltern_model::stock::{Finding, QueryAnswer};
use saltern_system::lock::Mutex;
use saltern_wire::id::JOB_SLOTS;
use saltern_wire::io::draw;
use saltern_wire::stock::StockConfig;
use saltern_wire::{JobId, Map, MasterId, Value};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::oneshot;

/// The number of values that the random part of a query's jid can have.
const RANDOM_VALUES: u64 = 10_u64.pow(17);

/// The time allowed for passing an answer on to another master.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum length of the version in an answer, in bytes.
const VERSION_BYTES_MAX: usize = 100;

/// The template with which a minion describes itself. Salt's functions that list the configuration
/// would also return passwords, and `cache_jobs` would write them to the minion's disk.
const PROBE_TEMPLATE: &str = include_str!("probe.jinja");

/// The template with which a minion looks for the job `$JID`. `saltutil.find_job` alone misses a
/// job that waits for `process_count_max` or `state_queue`, because it reads other directories than
/// those of Salt's queues.
const FIND_JOB_TEMPLATE: &str = include_str!("find_job.jinja");

/// The only key in the value that [`FIND_JOB_TEMPLATE`] renders.
const HAS_JOB: &str = "has_job";

const RENDER: &str = "slsutil.renderer";
const IS_RUNNING: &str = "saltutil.is_running";
const FIND_JOB: &str = "saltutil.find_job";
pub(crate) const FIND_CACHED_JOB: &str = "saltutil.find_cached_job";
pub(crate) const GRAINS: &str = "grains.items";

/// A job that a gateway publishes for its own purposes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Query {
    /// Asks the subscriber who it is.
    Probe,
    /// Asks for the grains, which a running minion otherwise sends only when it needs its pillar.
    Grains,
    /// Asks whether a job is running.
    FindJob(JobId),
    /// Asks whether a job is running, or waits in one of Salt's queues.
    FindQueuedJob(JobId),
    /// Asks for the return of a job that has ended.
    FindCachedJob(JobId),
    /// Asks whether the minion runs states that no master has sent, such as those of a schedule.
    FindOwnRun,
    /// Deletes the cached returns that are older than a day, which Salt never does by itself.
    ClearJobCache,
    /// Replaces the pillar in the minion's memory with the current one.
    RefreshPillar,
}

impl Query {
    /// Returns the function to run, and its positional arguments.
    pub(crate) fn call(self) -> (&'static str, Vec<Value>) {
        let render =
            |template: &str| (RENDER, vec![Value::Null, json!(template), json!("jinja|json")]);
        match self {
            Self::Probe => render(PROBE_TEMPLATE),
            Self::FindQueuedJob(jid) => {
                render(&FIND_JOB_TEMPLATE.replace("$JID", &jid.to_string()))
            }
            Self::Grains => (GRAINS, Vec::new()),
            Self::FindJob(jid) => (FIND_JOB, vec![json!(jid.to_string())]),
            Self::FindCachedJob(jid) => (FIND_CACHED_JOB, vec![json!(jid.to_string())]),
            Self::FindOwnRun => (IS_RUNNING, vec![json!("state.*")]),
            Self::ClearJobCache => ("saltutil.clear_job_cache", vec![json!(24)]),
            Self::RefreshPillar => ("saltutil.refresh_pillar", Vec::new()),
        }
    }
}

/// The queries of this master that wait for their answers.
#[derive(Default)]
pub(crate) struct Queries(Mutex<BTreeMap<JobId, oneshot::Sender<QueryAnswer>>>);

/// A query that waits for its answer. After it is dropped, the answer is ignored.
pub(crate) struct OpenQuery<'a> {
    pub(crate) jid: JobId,
    queries: &'a Queries,
    answer: oneshot::Receiver<QueryAnswer>,
}

impl Queries {
    /// Draws the jid for a new query.
    pub(crate) fn open(&self, context: &Context) -> OpenQuery<'_> {
        let random = u64::from_be_bytes(draw(&*context.io.entropy)) % RANDOM_VALUES;
        let digits = format!("8{random:017}{}", slot_of(context.consensus.id()));
        let jid = digits.parse().expect("twenty digits are a jid");

        let (sender, answer) = oneshot::channel();
        self.0.lock().insert(jid, sender);
        OpenQuery { jid, queries: self, answer }
    }

    /// Gives `answer` to the query of this master that waits for it, if there is one.
    pub(crate) fn deliver(&self, answer: QueryAnswer) {
        if let Some(sender) = self.0.lock().remove(&answer.jid) {
            let _ = sender.send(answer);
        }
    }

    /// Gives `answer` to its query, at whichever master has published that. A lost answer makes
    /// that master ask again.
    pub(crate) async fn route(&self, context: &Context, answer: QueryAnswer) {
        let jid = answer.jid.to_string();
        if self.0.lock().contains_key(&answer.jid) {
            return self.deliver(answer);
        }

        let list = context.tables().decoded_master_list();
        let request = Request::StockAnswer(Box::new(answer));
        for master in list.map(|list| list.masters).unwrap_or_default() {
            if master.id != context.consensus.id() && jid.ends_with(&slot_of(master.id)) {
                let mesh = context.consensus.mesh();
                let _ = mesh.call(master.id, Channel::Work, &request, FORWARD_TIMEOUT).await;
            }
        }
    }
}

impl OpenQuery<'_> {
    /// Waits for the answer. Returns `None` only if another query has drawn the same jid.
    pub(crate) async fn answer(mut self) -> Option<QueryAnswer> {
        (&mut self.answer).await.ok()
    }
}

impl Drop for OpenQuery<'_> {
    fn drop(&mut self) {
        self.queries.0.lock().remove(&self.jid);
    }
}

/// Returns the last two digits of the jids of `master`.
fn slot_of(master: MasterId) -> String {
    format!("{:02}", master.0 % JOB_SLOTS)
}

/// Returns the jid in the `fields` of a return, if it is that of a query.
pub(crate) fn jid_of(fields: &Map) -> Option<JobId> {
    fields.get("jid")?.as_str().filter(|jid| jid.starts_with('8'))?.parse().ok()
}

/// Returns whether the `fields` of a query's return answer a probe. The value cannot tell, because
/// it may be the message of an error.
pub(crate) fn is_probe(fields: &Map) -> bool {
    let template = fields.get("fun_args").and_then(|arguments| arguments.get(1)?.as_str());
    fields.get("fun").and_then(Value::as_str) == Some(RENDER)
        && !template.is_some_and(|template| template.contains(HAS_JOB))
}

/// The value that [`PROBE_TEMPLATE`] renders.
#[derive(Deserialize)]
struct Description {
    version: String,
    /// The process's id and start time. A container gives the same id to each start.
    process: Value,
    config: StockConfig,
    #[serde(default)]
    pillarenv: Value,
    #[serde(default)]
    saltenv: Value,
}

/// Interprets the `value` that a minion has returned for a query with this `function`. Salt returns
/// the message of an error in the place of the value.
pub(crate) fn finding(function: &str, value: &Value) -> Finding {
    match (function, value) {
        (RENDER, _) if value.get(HAS_JOB) == Some(&Value::Bool(true)) => Finding::Found,
        (RENDER, _) if value.get(HAS_JOB) == Some(&Value::Bool(false)) => Finding::NotFound,
        (RENDER, _) => match Description::deserialize(value) {
            Ok(Description { version, process, config, pillarenv, saltenv })
                if version.len() <= VERSION_BYTES_MAX =>
            {
                let hash = blake3::hash(process.to_string().as_bytes());
                let number = u64::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at]));
                let process = process["create_time"].is_number().then_some(number);
                let environments = pillar::environments(&pillarenv, &saltenv).unwrap_or_default();
                Finding::Minion { version, process, config, environments }
            }
            Ok(_) | Err(_) => Finding::Failed,
        },
        // The gateway sends every job with `tgt_type: list`, and the masters already track those
        // jobs. Only a run with another target type counts as the minion's own.
        (IS_RUNNING, Value::Array(jobs)) if jobs.iter().all(|job| job["tgt_type"] == "list") => {
            Finding::NotFound
        }
        (IS_RUNNING, Value::Array(_)) => Finding::Found,
        (FIND_JOB, Value::Object(job)) if job.is_empty() => Finding::NotFound,
        (_, Value::Object(_)) => Finding::Found,
        (FIND_CACHED_JOB, Value::String(text)) if text.contains("not found") => Finding::NotFound,
        _ => Finding::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_never_counts_as_a_missing_job() {
        let blackout = json!("ERROR executing 'saltutil.find_job': Minion in blackout mode.");
        assert_eq!(finding(FIND_JOB, &blackout), Finding::Failed);
        assert_eq!(finding(FIND_JOB, &json!({})), Finding::NotFound);
        assert_eq!(finding(FIND_CACHED_JOB, &json!("VALUE_TRIMMED")), Finding::Failed);
    }

    #[test]
    fn a_search_of_the_queues_is_no_probe() {
        let answers_probe = |query: Query| {
            let (function, arguments) = query.call();
            is_probe(json!({"fun": function, "fun_args": arguments}).as_object().unwrap())
        };

        assert!(answers_probe(Query::Probe));
        assert!(!answers_probe(Query::FindQueuedJob("20260102030405060700".parse().unwrap())));
        assert_eq!(finding(RENDER, &json!({"has_job": true})), Finding::Found);
        assert_eq!(finding(RENDER, &json!({"has_job": false})), Finding::NotFound);
    }

    #[test]
    fn a_restart_with_the_same_process_id_is_another_process() {
        let process = |started: Value| {
            let process = json!({"pid": 1, "create_time": started});
            let value =
                json!({"version": "", "process": process, "config": StockConfig::default()});
            let Finding::Minion { process, .. } = finding(RENDER, &value) else {
                panic!("{value}")
            };
            process
        };
        assert_eq!(process(json!(1.5)), process(json!(1.5)));
        assert_ne!(process(json!(1.5)), process(json!(2.5)));
        assert_eq!(process(Value::Null), None);
    }
}
