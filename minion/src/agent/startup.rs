//! Lets a new machine set itself up without an operator: gets its key accepted automatically, and
//! requests its `startup_states`.

use super::core::{AgentCore, FinishedWork};
use super::loop_handle::LoopRequest;
use futures::FutureExt;
use saltern_wire::enrolment::EnrolmentSecret;
use saltern_wire::session::{Call, ToMaster};
use std::time::Duration;

/// The pause before a failed request for the `startup_states` job is repeated.
const STARTUP_RETRY_PAUSE: Duration = Duration::from_secs(10);

impl AgentCore {
    /// Returns the message that may get a pending key accepted automatically. It proves that the
    /// minion knows its enrolment token and the values of its `autosign_grains`.
    ///
    /// Returns `None` if neither is configured.
    pub(super) fn enrolment_message(&self) -> Option<ToMaster> {
        let settings = &self.config.startup;
        let grains = self.facts.current();
        let secret_of_grain =
            |name: &String| Some(EnrolmentSecret::from_grain_value(name, grains.get(name)?));

        let secrets = settings
            .enrolment_token
            .iter()
            .cloned()
            .chain(settings.autosign_grains.iter().filter_map(secret_of_grain));
        let proofs: Vec<_> = secrets
            .map(|secret| secret.prove(&self.config.id, &self.identity.public_key()))
            .collect();
        (!proofs.is_empty()).then_some(ToMaster::Enrol(proofs))
    }

    /// Requests the `startup_states` job from the masters, and retries until one has created it.
    /// Does this only once per agent process.
    ///
    /// Must be called after the masters have the minion's grains, which they need for the pillar.
    pub(super) fn request_startup_states(&mut self) {
        let Some(states) = self.config.startup.states.take() else { return };
        if self.config.startup.is_repeated {
            return;
        }

        let handle = self.loop_handle.clone();
        let call = Call::Startup(self.report.number, states);
        let request = async move {
            while let Ok(Err(cause)) =
                handle.request(|reply| LoopRequest::Master(call.clone(), reply)).await
            {
                tracing::warn!(
                    %cause,
                    "cannot apply startup_states yet, because the request to the master failed; \
                     retrying, check `saltern cluster status` if this persists"
                );
                tokio::time::sleep(STARTUP_RETRY_PAUSE).await;
            }
            FinishedWork::Nothing
        };
        self.futures.push(request.boxed());
    }
}
