//! The workloads that are definitions: a rule and a schedule. Both open their jobs on the first
//! canary.

use super::{GRACE_PERIOD, REQUEST_TIMEOUT, Workload, value_of};
use crate::clients::with_request_timeout;
use crate::note::{OperationOutcome, Task, WorkloadOutcome};
use crate::probe::outcome_of_error;
use saltern_api_types::endpoints::{
    Endpoint, ExportAutomations, ListReactions, PauseAutomation, PushAutomations, SendEvent,
};
use saltern_api_types::event::SendEventRequest;
use saltern_api_types::query::ReactionsQuery;
use saltern_api_types::reactor::{AutomationChanges, PushAutomationsRequest};
use saltern_fleet::jobs;
use saltern_model::automation::reaction::{ActionOutcome, ReactionRecord};
use saltern_wire::{JobId, Map, Value};
use serde_json::json;
use std::time::Duration;

/// The pause between two events for the rule.
const EVENT_INTERVAL: Duration = Duration::from_millis(200);

/// The interval of the schedule, in seconds.
const SCHEDULE_INTERVAL_S: u64 = 1;

/// The query for all records of the rule or the schedule. A workload is too short to have more.
const WHOLE_HISTORY: ReactionsQuery = ReactionsQuery { before: None, limit: Some(1000) };

impl Workload {
    /// Defines a rule that logs the number of each event with the drill's own tag.
    pub(super) async fn define_rule(&self) -> Result<(), String> {
        let name = &self.name;
        let minion = &self.canaries[0];
        let command = self.command(minion, &self.mark("{{ data.number | int }}"), 0);
        let reaction = json!({ "mark": { "local.cmd.shell": [
            { "tgt": [minion] },
            { "tgt_type": "list" },
            { "timeout": GRACE_PERIOD.as_secs() },
            { "arg": [command] },
        ]}});
        self.publish(&format!("{reaction:#}")).await?;

        // The rule is named after its tag, and ignores the events of minions.
        let rule = json!({ (name.as_str()): {
            "files": [format!("salt://{name}.sls?saltenv={name}")],
            "from": [],
            "allow": self.permissions(),
        }});
        let mut config = self.current_definitions().await?;
        match config["reactor"].as_array_mut() {
            Some(rules) => rules.push(rule),
            None => config["reactor"] = json!([rule]),
        }
        self.push_definitions(config).await
    }

    /// Defines a schedule that logs the jid of each of its runs, and that drops no occurrence.
    pub(super) async fn define_schedule(&self) -> Result<(), String> {
        let minion = &self.canaries[0];
        let mut config = self.current_definitions().await?;
        config["schedule"][self.name.as_str()] = json!({
            "function": "cmd.shell",
            "args": [self.command(minion, &self.mark("$SALTERN_JOB"), 0)],
            "tgt": minion,
            "tgt_type": "list",
            "timeout": GRACE_PERIOD.as_secs(),
            "seconds": SCHEDULE_INTERVAL_S,
            "missed": "all",
            "maxrunning": 100,
            "allow": self.permissions(),
        });
        self.push_definitions(config).await
    }

    /// Returns the value of `allow`, which confines the rule or schedule to its own job.
    fn permissions(&self) -> Value {
        let targets = [&self.canaries[0]];
        json!({ "functions": ["cmd.shell"], "targets": targets, "events": [], "runners": [] })
    }

    /// Returns the cluster's definitions, in the format of a push.
    async fn current_definitions(&self) -> Result<Value, String> {
        let mut client = self.context.clients.any();
        value_of(client.send(ExportAutomations.consistent())).await
    }

    /// Pushes `config`, which has the cluster's definitions and the workload's own.
    ///
    /// Fails without a change if that would affect any other definition.
    async fn push_definitions(&self, config: Value) -> Result<(), String> {
        // `force` keeps a broken reaction file of the operator's from preventing the drill.
        let trial = PushAutomationsRequest { config, dry_run: true, based_on: None, force: true };
        let mut client = self.context.clients.any();
        let preview: AutomationChanges =
            value_of(client.send(PushAutomations.body(&trial))).await?;
        if let Some(other) = preview.changes.iter().find(|other| other.id.0 != self.name.as_str()) {
            return Err(format!(
                "the drill would change the definition {}, which may just have been pushed; repeat \
                 the drill",
                other.id
            ));
        }

        let based_on = Some(preview.version);
        let push = PushAutomationsRequest { dry_run: false, based_on, ..trial };
        value_of(client.send(PushAutomations.body(&push))).await.map(drop)
    }

    /// Sends numbered events for the workload's duration, and waits for the reactions. Each event
    /// that the cluster has not refused is a task.
    pub(super) async fn follow_rule(&self) -> Result<WorkloadOutcome, String> {
        let until_ms = self.context.elapsed_ms() + self.for_ms;
        let mut tasks = Vec::new();
        let mut last_event = None;
        let mut number = 0_u64;
        while self.context.elapsed_ms() < until_ms {
            number += 1;
            let data = Map::from_iter([("number".to_owned(), Value::from(number))]);
            let event = SendEventRequest { tag: self.name.to_string(), data };
            let mut client = self.context.clients.any();
            let request = client.send(SendEvent.body(&event));
            let sent = with_request_timeout(REQUEST_TIMEOUT, request).await;

            let outcome = sent.as_ref().map_or_else(outcome_of_error, |_| OperationOutcome::Done);
            last_event = sent.ok().map(|answer| answer.value.id).or(last_event);
            if !matches!(outcome, OperationOutcome::Refused(_)) {
                tasks.push(Task {
                    name: format!("the reaction to event {number}"),
                    marks: vec![(self.canaries[0].clone(), self.mark(number))],
                    optional: !outcome.is_done(),
                });
            }
            tokio::time::sleep(EVENT_INTERVAL).await;
        }

        let last_event = last_event.ok_or("none of the drill's events was acknowledged")?;
        self.finish(|records| records.iter().any(|record| record.event == last_event)).await?;
        Ok(WorkloadOutcome { tasks, wrong_end: None })
    }

    /// Waits until the schedule has run for the workload's duration. Each due time since its first
    /// run is a task, whether or not the masters have a record of it.
    pub(super) async fn follow_schedule(&self) -> Result<WorkloadOutcome, String> {
        let records = self
            .finish(|records| {
                due_span(records).is_some_and(|(first, last)| last >= first + self.for_ms)
            })
            .await?;
        let (first_ms, last_ms) = due_span(&records).ok_or("the schedule has never run")?;

        let mut tasks = Vec::new();
        let mut due = first_ms;
        while due <= last_ms.max(first_ms + self.for_ms) {
            let own = records.iter().filter(|record| due_ms(record) == Some(due));
            let marks = own.flat_map(jobs_of).map(|jid| (self.canaries[0].clone(), self.mark(jid)));
            let name = format!("run {} of the schedule", tasks.len() + 1);
            tasks.push(Task { name, marks: marks.collect(), optional: false });
            due += SCHEDULE_INTERVAL_S * 1_000;
        }
        Ok(WorkloadOutcome { tasks, wrong_end: None })
    }

    /// Waits until `is_done` holds for the records of the rule or schedule, or until it is overdue.
    /// Then pauses it, waits for its jobs, and returns all of its records.
    ///
    /// Fails if the definition is gone, for example because an admin's push has replaced it.
    async fn finish(
        &self,
        is_done: impl Fn(&[ReactionRecord]) -> bool,
    ) -> Result<Vec<ReactionRecord>, String> {
        let history =
            ListReactions { id: self.name.to_string() }.query(&WHOLE_HISTORY).consistent();
        self.poll(history.clone(), |records: &Vec<ReactionRecord>| is_done(records)).await?;

        // The pause of a rule would hold the jobs that still await their turn.
        let mut client = self.context.clients.any();
        let earlier: Result<Vec<ReactionRecord>, String> =
            value_of(client.send(history.clone())).await;
        self.wait_for_jobs(&earlier.unwrap_or_default()).await;

        value_of(client.send(PauseAutomation { id: self.name.to_string() })).await?;
        let records: Vec<ReactionRecord> = value_of(client.send(history)).await?;

        // The minion's log will show whether a job that is still open has run.
        self.wait_for_jobs(&records).await;
        Ok(records)
    }

    /// Waits until the jobs in `records` have ended, but for no longer than [`GRACE_PERIOD`].
    async fn wait_for_jobs(&self, records: &[ReactionRecord]) {
        let mut client = self.context.clients.any();
        let jids: Vec<JobId> = records.iter().flat_map(jobs_of).collect();
        let all_done = async {
            for jid in jids {
                drop(jobs::wait(&mut client, jid, GRACE_PERIOD).await);
            }
        };
        let _ = tokio::time::timeout(GRACE_PERIOD, all_done).await;
    }
}

/// Returns the due time of a schedule's `record`, in Unix milliseconds.
fn due_ms(record: &ReactionRecord) -> Option<u64> {
    record.occurrences.as_ref().map(|occurrences| occurrences.due_ms)
}

/// Returns the first and the last due time among a schedule's `records`, if there are any.
fn due_span(records: &[ReactionRecord]) -> Option<(u64, u64)> {
    records.iter().filter_map(due_ms).min().zip(records.iter().filter_map(due_ms).max())
}

/// Returns the jobs that were opened according to `record`.
fn jobs_of(record: &ReactionRecord) -> Vec<JobId> {
    let opened = record.actions.iter().filter_map(|action| {
        if let ActionOutcome::Opened(jid) = &action.outcome { Some(*jid) } else { None }
    });
    opened.collect()
}
