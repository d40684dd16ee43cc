//! The workload that is a rollout, with a failure budget of 1.
//!
//! The second wave has the last two canaries, and the change fails on both. A rollout that keeps
//! its budget gives the change to only one of them. The other canaries form the first wave.

use super::{GRACE_PERIOD, REQUEST_TIMEOUT, Workload, value_of};
use crate::clients::with_request_timeout;
use crate::note::{Task, WorkloadOutcome};
use saltern_api_types::endpoints::{Endpoint, PreviewRollout, ShowRollout, StartRollout};
use saltern_fleet::jobs;
use saltern_model::rollout::{
    RolloutPreview, RolloutRequest, RolloutStatus, RolloutView, StopReason,
};
use saltern_wire::batch::BatchSize;
use saltern_wire::plan::{PLAN, PlanId};
use saltern_wire::target::TargetKind;
use saltern_wire::{JobId, Map, Value, cast};

/// The number of canaries on which the change fails.
const FAILING: usize = 2;

impl Workload {
    /// Makes a plan for the canaries, starts its rollout, and returns the rollout's id.
    pub(super) async fn roll_out(&self) -> Result<JobId, String> {
        let (healthy, failing) = self.waves();
        self.publish(&self.state_file()).await?;

        let name = Value::from(self.name.as_str());
        let targets = self.canaries.join(",");
        let mut plan = jobs::job(TargetKind::List, &targets, PLAN, std::slice::from_ref(&name));
        plan.keywords.insert("saltenv".to_owned(), name);
        let mut client = self.context.clients.any();
        let planning = jobs::run(&mut client, &plan, GRACE_PERIOD);
        let planned = with_request_timeout(GRACE_PERIOD + REQUEST_TIMEOUT, planning).await;
        let jid = planned.map_err(|error| error.to_string())?.summary.jid;

        let first_wave = BatchSize::Minions(cast::saturating::<u32>(healthy.len()));
        let request = RolloutRequest {
            waves: vec![first_wave, BatchSize::Percentage(10_000)],
            budget: BatchSize::Minions(1),
            no_rollback: true,
            ..RolloutRequest::new(PlanId { jid, within: None })
        };

        // A rollout puts a minion last if it is frozen or offline, or if its plan has failed.
        let preview: RolloutPreview = value_of(client.send(PreviewRollout.body(&request))).await?;
        let waves: Vec<Vec<String>> = (preview.waves.iter())
            .map(|wave| wave.iter().map(ToString::to_string).collect())
            .collect();
        if waves != [healthy.to_vec(), failing.to_vec()] {
            return Err(format!(
                "a canary is frozen, is offline or has failed the plan {jid}; choose others with \
                 --canaries"
            ));
        }

        let view: RolloutView = value_of(client.send(StartRollout.body(&request))).await?;
        Ok(view.summary.id)
    }

    /// Waits for the end of the rollout `jid`. Each minion of the first wave is a task, and the
    /// second wave is a single task.
    ///
    /// Fails if a canary was skipped or has failed by itself. The rollout then proves nothing.
    pub(super) async fn follow_rollout(&self, jid: JobId) -> Result<WorkloadOutcome, String> {
        let has_ended = |view: &RolloutView| view.summary.status.has_ended();
        let view: RolloutView = self.poll(ShowRollout { jid }.consistent(), has_ended).await?;

        let first_wave = view.waves.first().map(|wave| wave.minions.as_slice()).unwrap_or_default();
        if view.summary.skipped > 0 || first_wave.iter().any(|minion| minion.failed) {
            return Err(format!(
                "a canary was skipped or has failed unexpectedly; see `saltern rollout show {jid}`"
            ));
        }

        let status = view.summary.status;
        let is_at_budget = view.summary.stop.is_some_and(|stop| stop.reason == StopReason::Budget);
        let wrong_end = (status != RolloutStatus::Stopped || !is_at_budget).then(|| {
            format!(
                "the drill's rollout did not stop at its failure budget, and has the status {}; \
                 see `saltern rollout show {jid}`",
                status.as_str()
            )
        });

        let task = |name: String, minions: &[String]| Task {
            name,
            marks: minions.iter().map(|minion| (minion.clone(), self.mark("change"))).collect(),
            optional: false,
        };
        let (healthy, failing) = self.waves();
        let mut tasks: Vec<Task> = (healthy.chunks(1))
            .map(|minion| task(format!("the rollout's change on {}", minion[0]), minion))
            .collect();
        tasks.push(task("the failing change, whose failure budget is 1,".into(), failing));
        Ok(WorkloadOutcome { tasks, wrong_end })
    }

    /// Returns the canaries on which the change succeeds, and those on which it fails.
    fn waves(&self) -> (&[String], &[String]) {
        self.canaries.split_at(self.canaries.len() - FAILING)
    }

    /// Returns the SLS file with the change, which is one command for each canary.
    fn state_file(&self) -> String {
        // All canaries but one get the change, one after the other.
        let (healthy, failing) = self.waves();
        let sleep_ms = self.for_ms / (healthy.len() as u64 + 1);

        let mut commands = Map::new();
        for minion in &self.canaries {
            let mut command = self.command(minion, &self.mark("change"), sleep_ms);
            if failing.contains(minion) {
                command.push_str(" && echo 'the drill fails this change on purpose' && false");
            }
            commands.insert(minion.clone(), Value::String(command));
        }

        let command = "{{ commands[grains['id']] | json }}";
        format!(
            "{{% set commands = {:#} %}}\n{}:\n  cmd.run:\n    - name: {command}\n",
            Value::Object(commands),
            self.name
        )
    }
}
