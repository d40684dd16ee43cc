//! The handle through which a master starts its automations and the API asks about them.

use crate::context::Context;
use crate::driver::{Supervisor, Waiting};
use crate::runners::{Caller, GeneratedKey};
use crate::senders::OpenInput;
use crate::{explain, loops, retry, stalls, status, trial};
use saltern_api_types::automation::{AutomationStatus, Explanation, Trial};
use saltern_api_types::stall::{RuleLoop, Stall, StallKind};
use saltern_api_types::{ApiError, ApiErrorCode, ClusterWarning};
use saltern_model::access::{Actor, ReadScope};
use saltern_model::automation::reaction::ReactionRecord;
use saltern_model::automation::runner::{RunnerAction, RunnerWork};
use saltern_model::automation::{Automation, AutomationId, Definition, DefinitionKind};
use saltern_model::rollout::{RolloutPreview, RolloutRequest};
use saltern_wire::event::Cursor;
use saltern_wire::{JobId, LogIndex, RequestId};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// A handle to a master's automations. It is cheap to clone, and works on every master. Its methods
/// do not check what the caller may read.
#[derive(Clone)]
pub struct Automations {
    context: Arc<Context>,
    waiting: Waiting,
}

impl Automations {
    /// Spawns the tasks that drive the automations whenever this master leads. They are tracked
    /// by `tasks`, and run until `stop` is cancelled.
    pub fn start(context: Context, tasks: &TaskTracker, stop: &CancellationToken) -> Self {
        let context = Arc::new(context);
        let waiting = Waiting::default();
        let supervisor = Supervisor::new(Arc::clone(&context), Arc::clone(&waiting));
        tasks.spawn(stop.clone().run_until_cancelled_owned(supervisor.run()));
        let watch = crate::offline::run(Arc::clone(&context));
        tasks.spawn(stop.clone().run_until_cancelled_owned(watch));
        Self { context, waiting }
    }

    /// Makes every returner write to the destination that `open` returns, so that a simulation can
    /// check what is written. Only the first call has an effect.
    pub fn replace_destinations(&self, open: crate::returners::Opener) {
        self.context.returners.replace(open);
    }

    /// Returns the progress of `automation`, with the values of a rule with phases. Only the leader
    /// knows every reason for waiting. If the tables cannot be read, that is given as the reason.
    pub async fn status(&self, automation: &Automation) -> AutomationStatus {
        let waiting_for = self.waiting.lock().get(&automation.definition.id).cloned();
        let status = status::status(&self.context, automation, waiting_for).await;
        let is_stalled = self.stalled_names().contains(&automation.definition.id);
        AutomationStatus { is_stalled, ..status }
    }

    /// Returns the same as [`Self::status`] for each of `automations`, without the values. It may
    /// read many events, so call it on a blocking thread.
    pub fn progress(&self, automations: &[Automation]) -> Vec<AutomationStatus> {
        let starts = status::backlog_starts(self.context.tables(), automations);
        let stalled = self.stalled_names();
        let progress = |row: &Automation| {
            let id = &row.definition.id;
            let waiting_for = self.waiting.lock().get(id).cloned();
            let status = status::progress(&self.context, row, starts.get(id).copied(), waiting_for);
            AutomationStatus { is_stalled: stalled.contains(id), ..status }
        };
        automations.iter().map(progress).collect()
    }

    /// Returns the names of the rules and schedules that are stalled. The status of a stalled
    /// returner says already that it waits for its destination.
    fn stalled_names(&self) -> BTreeSet<AutomationId> {
        let stalls = self.stalls(&ReadScope::default()).into_iter();
        stalls
            .filter(|stall| matches!(stall.kind, StallKind::Rule | StallKind::Schedule))
            .map(|stall| AutomationId(stall.subject))
            .collect()
    }

    /// Returns the stalled work (ADR 134), longest stall first. A minion outside of `scope` is
    /// called `a minion` instead of by its id. It reads the tables, so call it on a blocking
    /// thread.
    pub fn stalls(&self, scope: &ReadScope) -> Vec<Stall> {
        stalls::find(&self.context, scope)
    }

    /// Returns the rules that appear to be triggered by the effects of their own jobs. A minion
    /// outside of `scope` is called `a minion` instead of by its id. It may read many reactions, so
    /// call it on a blocking thread.
    pub fn loops(&self, scope: &ReadScope) -> Vec<RuleLoop> {
        loops::find(self.context.tables(), scope, self.context.replica.now())
    }

    /// Returns what the rule `definition` would have done about past events, oldest first. Nothing
    /// runs and nothing is written.
    ///
    /// The result covers up to `limit` events after `after`, or the newest ones if that is `None`.
    /// Files, targets and labels are the current ones, and each event counts as fresh.
    ///
    /// Fails with `Invalid` if `definition` is not a rule or `limit` is out of range, and with
    /// `Busy` if the files cannot be rendered at the moment.
    pub async fn try_rule(
        &self,
        definition: &Definition,
        after: Option<Cursor>,
        limit: usize,
    ) -> Result<Vec<Trial>, ApiError> {
        trial::try_rule(&self.context, definition, after, limit).await
    }

    /// Returns, for every rule, what it did about `event` or why it did nothing. The rules that
    /// reacted come first.
    ///
    /// Fails with `NotFound` if the event does not exist or is no longer retained.
    pub fn explain(&self, event: Cursor) -> Result<Vec<Explanation>, ApiError> {
        explain::explain(self.context.tables(), event)
    }

    /// Renders the files again in which the reaction of rule `id` to `event` failed, and carries
    /// out only the actions that failed. Returns the updated record and the index of the log entry.
    ///
    /// Fails with `NotFound` if the rule, the event or the reaction is unknown, `Conflict` if
    /// nothing is left to retry, and `Forbidden` if `actor` may not retry. After `Unknown`, call
    /// again with the same `request` id.
    pub async fn retry(
        &self,
        actor: Actor,
        id: &AutomationId,
        event: Cursor,
        request: RequestId,
    ) -> Result<(ReactionRecord, LogIndex), ApiError> {
        retry::retry(&self.context, actor, id, event, request).await
    }

    /// Starts the orchestration that `call` asks for, on behalf of `actor`, and returns its id.
    ///
    /// Fails with `Invalid` if `call` is not a valid call of one of the `state.orchestrate*`
    /// runners, and with `Forbidden` if `actor` may not start it. After `Unknown`, call again with
    /// the same `request` id, at any master.
    pub async fn start_orchestration(
        &self,
        call: saltern_wire::runner::RunnerCall,
        actor: Actor,
        request: RequestId,
    ) -> Result<JobId, ApiError> {
        crate::workflows::start(&self.context, call, actor, request).await
    }

    /// Starts an operation on machines on behalf of `actor`, and returns its id.
    ///
    /// Fails with `Invalid` for a malformed request, and with `Forbidden` if `actor` lacks the
    /// permission for one of the machines. After `Unknown`, call again with the same request `id`,
    /// at any master.
    pub async fn start_machine_operation(
        &self,
        actor: Actor,
        request: saltern_model::cloud::MachineRequest,
        id: RequestId,
    ) -> Result<JobId, ApiError> {
        crate::workflows::start_machine_operation(&self.context, actor, request, id).await
    }

    /// Returns the action that makes `call` for the operator `caller`, who has the permissions
    /// `grant`. Nothing is written.
    ///
    /// Fails if the function is refused, its arguments are wrong, or its map file does not render.
    pub async fn plan_runner(
        &self,
        mut call: saltern_wire::runner::RunnerCall,
        caller: &str,
        grant: &saltern_model::access::Grant,
    ) -> Result<RunnerAction, ApiError> {
        saltern_model::sealed_call::refuse_runner_masks(&mut call)?;

        let mut source = crate::runners::CallSource::new(caller.into(), grant);
        source.waiter = saltern_fileserver::EditsWaiter::Operator;
        self.context.runner_action(call, source).await
    }

    /// Generates the key of a `call` of `key.gen_accept`, and returns it with the action that
    /// accepts its public half. Returns `None` if the minion has a key that must not be replaced.
    ///
    /// Fails if the arguments are wrong, if `caller` may not change the minion's key, or if the
    /// cluster has no gateway.
    pub async fn plan_new_key(
        &self,
        call: saltern_wire::runner::RunnerCall,
        caller: &Caller,
    ) -> Result<Option<(RunnerAction, GeneratedKey)>, ApiError> {
        let generated = self.context.runners.generate_key_to_accept(&call, caller).await?;
        Ok(generated.map(|(new, generated)| {
            let work = RunnerWork::AcceptNewKey(Box::new(new));
            (RunnerAction { jid: self.context.jobs.new_jid(), call, work }, generated)
        }))
    }

    /// Runs `state.orchestrate_show_sls` on this master, for a caller with the permissions `grant`.
    /// The result may contain pillar data, so nothing is written to the log. The inner error holds
    /// the errors of the arguments or the files.
    ///
    /// Fails with `Busy` if this master cannot render the files at the moment.
    pub async fn show_orchestration(
        &self,
        call: &saltern_wire::runner::RunnerCall,
        grant: &saltern_model::access::Grant,
    ) -> Result<Result<saltern_wire::Value, String>, ApiError> {
        Ok(crate::workflows::show(&self.context, call, grant, None).await?)
    }

    /// Kills the orchestration or rollout `jid` on behalf of `actor`. The running jobs of an
    /// orchestration and of its children are also killed on their minions. `timeout` is the time
    /// that the client waits.
    ///
    /// Fails with `Conflict` if it has ended, and with `Forbidden` if `actor` may not kill it.
    /// After `Unknown`, call again with the same `request` id.
    pub async fn kill_workflow(
        &self,
        jid: JobId,
        actor: Actor,
        request: RequestId,
        timeout: std::time::Duration,
    ) -> Result<saltern_api_types::KillResult, ApiError> {
        crate::workflows::kill(&self.context, jid, actor, request, timeout).await
    }

    /// Checks the job or the runner call of each schedule in `definitions`, so that a mistake shows
    /// at the push and not at the first run.
    ///
    /// Fails with `Invalid` for a malformed call, and for a runner that this master lacks.
    pub fn check_schedules(&self, definitions: &[Definition]) -> Result<(), ApiError> {
        definitions.iter().try_for_each(|each| crate::schedules::check(&self.context, each))
    }

    /// Returns one message for each likely mistake in the schedules of `definitions`, such as a
    /// date in the past. None of them prevents a push.
    pub fn schedule_warnings(&self, definitions: &[Definition]) -> Vec<String> {
        crate::schedule_warnings::find(definitions, self.context.replica.now())
    }

    /// Returns a warning for each rule in `definitions` that minions can trigger, that does not
    /// name its senders, and whose files evidently act on other hosts.
    pub async fn sender_warnings(&self, definitions: &[Definition]) -> Vec<ClusterWarning> {
        let mut warnings = Vec::new();
        for definition in definitions {
            if let Some(input) = OpenInput::find(self.context.tables(), definition)
                && let Some(file) = self.context.reactions.file_for_other_hosts(definition).await
            {
                warnings.push(input.warning(definition, &file));
            }
        }
        warnings
    }

    /// Returns one message for each maintenance window in `definitions` that stays closed for so
    /// long that a rule would lose the events that wait for it.
    pub fn window_problems(&self, definitions: &[Definition]) -> Vec<String> {
        crate::windows::problems(&self.context, definitions)
    }

    /// Checks that this master's configuration allows each returner in `definitions`.
    ///
    /// Fails with `Invalid` for a returner that needs Python or a path that this master denies it.
    pub fn check_returners(&self, definitions: &[Definition]) -> Result<(), ApiError> {
        let Context { returners, runners, .. } = &*self.context;
        for definition in definitions {
            let DefinitionKind::Returner(returner) = &definition.kind else { continue };
            returners.check_allowed(runners, &returner.module, &returner.options).map_err(
                |problem| {
                    let message = format!("cannot use returner {:?}: {problem}", definition.id.0);
                    ApiError::new(ApiErrorCode::Invalid, message)
                },
            )?;
        }
        Ok(())
    }

    /// Returns the waves that `request` would have if `actor` started it now. Nothing is written.
    ///
    /// Fails in the same ways as [`Self::start_rollout`].
    pub async fn preview_rollout(
        &self,
        actor: Actor,
        request: RolloutRequest,
    ) -> Result<RolloutPreview, ApiError> {
        crate::rollouts::preview(&self.context, actor, request).await
    }

    /// Starts a rollout on behalf of `actor`. Returns its id and the index of its log entry.
    ///
    /// Fails with `Invalid` for a malformed request, `NotFound` for an unknown plan, window or
    /// revision, `Forbidden` if a permission is missing, and `Conflict` if another rollout has
    /// frozen a minion. After `Unknown`, call again on any master with the same request `id`.
    pub async fn start_rollout(
        &self,
        actor: Actor,
        request: RolloutRequest,
        id: RequestId,
    ) -> Result<(JobId, LogIndex), ApiError> {
        crate::rollouts::start(&self.context, actor, request, id).await
    }

    /// Runs the schedule `id` now, also if it is paused or disabled, and returns the record of the
    /// run. The schedule's next due time stays as it is.
    ///
    /// Fails with `NotFound` if there is no such schedule, `Conflict` if `maxrunning` leaves
    /// nothing to run, and `Forbidden` unless `actor` is an admin. After `Unknown`, call again with
    /// the same `request` id.
    pub async fn run_schedule(
        &self,
        actor: Actor,
        id: &AutomationId,
        request: RequestId,
    ) -> Result<ReactionRecord, ApiError> {
        crate::schedules::run_now(&self.context, actor, id, request).await
    }
}
