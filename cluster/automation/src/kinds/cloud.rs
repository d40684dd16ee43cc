//! The leader's part of an operation on machines: it signs the jobs for the cloud minions.
//!
//! The state machine decides everything else, so a new leader needs to know nothing of the old one.

use super::{Blocked, Kind, Next, WAITING_FOR_SLOTS, step_from};
use crate::context::Context;
use roaring::RoaringBitmap;
use saltern_api_types::ApiErrorCode;
use saltern_delivery::submit::{JobOrigin, JobSpec};
use saltern_model::automation::reaction::ActionSource;
use saltern_model::automation::runner::StartedRunner;
use saltern_model::automation::step::{Action, Decision};
use saltern_model::automation::workflow::WorkflowChange;
use saltern_model::automation::{Automation, DefinitionKind, Step};
use saltern_store::view::MachineStep;
use saltern_wire::cloud::driver::{CHANGE, ChangeRequest, INSPECT, InspectRequest, REQUEST};
use saltern_wire::event::Cause;
use saltern_wire::function::Invocation;
use saltern_wire::{Map, Value, cast};
use serde_json::json;
use std::time::Duration;

/// The time between two checks for enrolled machines and for retries that are due. The return of a
/// job wakes the operation at once.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The time within which a cloud minion must accept an inspection. Every operation that inspects
/// waits this long while one of the cloud minions is offline.
const INSPECT_TTL: Duration = Duration::from_secs(10);

/// The time within which a cloud minion must accept a job with changes.
const CHANGE_TTL: Duration = Duration::from_secs(60);

/// The logic of an operation on machines.
pub(crate) struct CloudKind;

impl Kind for CloudKind {
    async fn next(&mut self, context: &Context, row: &Automation) -> Result<Next, Blocked> {
        let tables = context.tables();
        let DefinitionKind::Runner(started) = &row.definition.kind else {
            return Ok(Next::Idle { wake_after: None });
        };
        let Some(step) = tables.next_machine_step(started.jid, context.replica.now()) else {
            return Ok(Next::Idle { wake_after: Some(CHECK_INTERVAL) });
        };

        let cluster = tables.founding_cluster();
        let cluster = cluster.ok_or_else(|| Blocked("the cluster has no master list".into()))?;
        let bootstrap = tables.bootstrap()?;
        Ok(Next::Step(match step {
            MachineStep::Advance => step_from(row),
            MachineStep::Inspect { minions, machines } => {
                let request = json!(InspectRequest { cluster, bootstrap, machines });
                job_step(context, row, started, call(INSPECT, request), minions, INSPECT_TTL)
                    .await?
            }
            MachineStep::Change { minions, provider, orders } => {
                let request = json!(ChangeRequest { cluster, bootstrap, provider, orders });
                job_step(context, row, started, call(CHANGE, request), minions, CHANGE_TTL).await?
            }
        }))
    }
}

fn call(function: &str, request: Value) -> Invocation {
    let keywords = Map::from_iter([(REQUEST.to_owned(), request)]);
    Invocation { function: function.into(), arguments: Vec::new(), keywords }
}

/// Returns the step that opens a job of the operation `started`, whose row is `row`. The cloud
/// minions with the ordinals `minions` may accept the job for the time `ttl`.
///
/// If the job is too large, the step cancels the operation instead, because a retry cannot help.
async fn job_step(
    context: &Context,
    row: &Automation,
    started: &StartedRunner,
    call: Invocation,
    minions: RoaringBitmap,
    ttl: Duration,
) -> Result<Step, Blocked> {
    let id = &row.definition.id;
    if context.tables().free_job_slots(id) == 0 {
        return Err(Blocked(WAITING_FOR_SLOTS.into()));
    }

    let names = context.tables().sorted_names(&minions);
    let spec = JobSpec::on_listed_minions(call, minions, &names).with_ttl_ms(cast::millis(ttl));
    match context.jobs.prepare(JobOrigin::MachineOperation(started), spec).await {
        Ok(prepared) => {
            let job = prepared.into_signed();
            Ok(Step { workflow: Some(Box::new(WorkflowChange::MachineJob(job))), ..step_from(row) })
        }
        Err(error) if error.code == ApiErrorCode::Invalid => {
            let actions = vec![(ActionSource::default(), Action::Fail(error.message))];
            let cause = Cause::of(id.clone());
            let decision = Decision { cause, skipped: None, actions, occurrences: None };
            Ok(Step { decisions: vec![decision], ..step_from(row) })
        }
        Err(error) => Err(Blocked(error.message)),
    }
}
