//! The workload that is an orchestration. Its steps run one after the other, on each canary in
//! turn.

use super::{GRACE_PERIOD, Workload, value_of};
use crate::note::{Task, WorkloadOutcome};
use saltern_api_types::endpoints::{CallRunner, Endpoint, ShowOrchestration};
use saltern_model::automation::orchestration::{
    ORCHESTRATE, OrchestrationStatus, OrchestrationView,
};
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_wire::runner::RunnerCall;
use saltern_wire::{JobId, Map, Value};
use serde_json::json;

/// The number of steps in the orchestration.
const STEPS: u64 = 4;

impl Workload {
    /// Starts the orchestration, waits until its first step has a job, and returns its id.
    pub(super) async fn orchestrate(&self) -> Result<JobId, String> {
        let mut states = Map::new();
        for (number, minion) in self.steps() {
            let command = self.command(&minion, &self.mark(number), self.for_ms / STEPS);
            let state = json!({ "salt.function": [
                { "name": "cmd.shell" },
                { "tgt": [minion] },
                { "tgt_type": "list" },
                { "timeout": GRACE_PERIOD.as_secs() },
                { "arg": [command] },
                { "order": number },
            ]});
            states.insert(format!("step {number}"), state);
        }
        self.publish(&format!("{:#}", Value::Object(states))).await?;

        let name = Value::from(self.name.as_str());
        let call = RunnerCall {
            function: ORCHESTRATE.into(),
            arguments: vec![name.clone()],
            keywords: Map::from_iter([("saltenv".to_owned(), name)]),
            ..RunnerCall::default()
        };
        let mut client = self.context.clients.any();
        let response: RunnerResponse = value_of(client.send(CallRunner.body(&call))).await?;
        let jid = response.jid.ok_or_else(|| response.errors.join("; "))?;

        let has_job =
            |view: &OrchestrationView| view.steps.iter().any(|step| !step.jids.is_empty());
        let view = self.await_orchestration(jid, has_job).await?;
        if !has_job(&view) {
            return Err(format!(
                "the drill's orchestration opened no job; see `saltern orchestration show {jid}`"
            ));
        }
        Ok(jid)
    }

    /// Waits for the end of the orchestration `jid`. Each of its steps is a task.
    pub(super) async fn follow_orchestration(&self, jid: JobId) -> Result<WorkloadOutcome, String> {
        let status = self.await_orchestration(jid, |_| false).await?.summary.status;
        let wrong_end = (status != OrchestrationStatus::Succeeded).then(|| {
            format!(
                "the drill's orchestration has the status {} instead of succeeded; see `saltern \
                 orchestration show {jid}`",
                status.as_str()
            )
        });

        let tasks = self.steps().into_iter().map(|(number, minion)| Task {
            name: format!("step {number} of the orchestration"),
            marks: vec![(minion, self.mark(number))],
            optional: false,
        });
        Ok(WorkloadOutcome { tasks: tasks.collect(), wrong_end })
    }

    /// Returns the number of each step, from 1, with the minion that runs it.
    fn steps(&self) -> Vec<(u64, String)> {
        (1..=STEPS).zip(self.canaries.iter().cloned().cycle()).collect()
    }

    /// Returns the orchestration `jid` once `is_ready` holds for it, it has ended or it is overdue.
    async fn await_orchestration(
        &self,
        jid: JobId,
        is_ready: impl Fn(&OrchestrationView) -> bool,
    ) -> Result<OrchestrationView, String> {
        let is_done = |view: &OrchestrationView| is_ready(view) || view.summary.status.has_ended();
        self.poll(ShowOrchestration { jid }.consistent(), is_done).await
    }
}
