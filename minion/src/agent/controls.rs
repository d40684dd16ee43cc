//! Applies the controls in the minion's pillar and grains to the work that runs inside the agent
//! (ADR 63). A job that has its own process checks them itself.

use super::core::AgentCore;
use super::loop_handle::LoopHandle;
use crate::config::MineFunction;
use crate::config::load::parse_mine_functions;
use crate::modules::{self, Context, FunctionError, Invocation};
use futures::FutureExt;
use futures::future::BoxFuture;
use saltern_states::{RunLocation, blackout_refusal, current_controls, policy};
use saltern_wire::job::{Job, Outcome};

impl AgentCore {
    /// Returns a future that runs `work`, the function of `job`, unless a blackout forbids it.
    pub(super) fn unless_in_blackout(
        &self,
        job: &Job,
        work: BoxFuture<'static, Outcome>,
    ) -> BoxFuture<'static, Outcome> {
        let Some(location) = self.executor.location() else { return work };
        let location = RunLocation { pillar_version: job.pillar_version, ..location };
        let context = self.context();
        let settings = self.loop_handle.states.clone();
        let call = job.invocation();

        async move {
            match blackout_refusal(&context, &settings, &location, &call).await {
                Some(reason) => {
                    let duration_ms = 0;
                    modules::outcome(
                        &call.function,
                        Err(FunctionError::Failed(reason)),
                        duration_ms,
                    )
                }
                None => work.await,
            }
        }
        .boxed()
    }
}

impl LoopHandle {
    /// Returns whether a blackout forbids the agent to call `function` by itself.
    pub(super) async fn is_in_blackout(&self, context: &Context, function: &str) -> bool {
        let Some(location) = self.executor.location() else { return false };
        let call = Invocation { function: function.into(), ..Invocation::default() };
        blackout_refusal(context, &self.states, &location, &call).await.is_some()
    }

    /// Returns the mine functions of the configuration, followed by those of the current pillar
    /// that have other names. Also updates the stored blackout, and the pillar's schedules and
    /// beacons.
    ///
    /// The second value is the reason why the pillar's functions are missing, if they are.
    pub(super) async fn current_mine_functions(
        &self,
        context: &Context,
    ) -> (Vec<MineFunction>, Option<String>) {
        let mut functions = self.mine_functions.to_vec();
        match self.pillar_mine_functions(context).await {
            Ok(mut more) => {
                more.retain(|entry| functions.iter().all(|other| other.name != entry.name));
                functions.extend(more);
                (functions, None)
            }
            Err(cause) => (functions, Some(format!("mine_functions in the pillar: {cause}"))),
        }
    }

    /// Returns the mine functions in the minion's current pillar.
    ///
    /// Fails if the pillar is unavailable, or if its `mine_functions` are invalid.
    async fn pillar_mine_functions(&self, context: &Context) -> Result<Vec<MineFunction>, String> {
        let Some(location) = self.executor.location() else { return Ok(Vec::new()) };
        let controls = current_controls(context, &self.states, &location).await;
        let controls = controls
            .map_err(|error| error.to_string())?
            .ok_or("the pillar does not render; call pillar.ls to see the error")?;

        // The pillar must not get around shadow mode.
        let functions = parse_mine_functions(controls.mine_functions)?;
        let refusal = functions.iter().find_map(|entry| {
            let call = Invocation {
                function: entry.function.clone(),
                arguments: entry.arguments.clone(),
                keywords: entry.keywords.clone(),
            };
            policy::shadow_refusal(&self.states.salt, &call)
        });
        refusal.map_or(Ok(functions), Err)
    }
}
