//! Lets a new machine set itself up without an operator: gets its key accepted automatically, and
//! requests its `startup_states`.

use super::core::{AgentCore, FinishedWork};
use super::loop_handle::LoopRequest;
use crate::attach::jittered;
use futures::FutureExt;
use saltern_wire::enrolment::EnrolmentSecret;
use saltern_wire::session::{Call, CallResponse, ToMaster};
use std::time::Duration;

/// The pause before a failed request for the `startup_states` job is repeated.
const STARTUP_RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The shortest pause before that request is repeated while the freeze of a restore stands. Each
/// minion adds up to as much again, which spreads a fleet's requests and then its runs.
const FROZEN_RETRY_PAUSE: Duration = Duration::from_secs(20);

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
        let frozen_pause = FROZEN_RETRY_PAUSE + jittered(FROZEN_RETRY_PAUSE, self.random());
        let request = async move {
            let mut has_logged_freeze = false;
            loop {
                let response = handle.request(|reply| LoopRequest::Master(call.clone(), reply));
                let pause = match response.await {
                    Ok(Ok(CallResponse::Freezes(_))) => {
                        if !std::mem::replace(&mut has_logged_freeze, true) {
                            tracing::warn!(
                                "startup_states wait, because a restore or recovery has frozen \
                                 the cluster; they run after `saltern unfreeze --restore`"
                            );
                        }
                        frozen_pause
                    }
                    Ok(Err(cause)) => {
                        tracing::warn!(
                            %cause,
                            "cannot apply startup_states yet, because the request to the master \
                             failed; retrying, check `saltern cluster status` if this persists"
                        );
                        STARTUP_RETRY_PAUSE
                    }
                    Ok(Ok(_)) | Err(_) => return FinishedWork::Nothing,
                };
                tokio::time::sleep(pause).await;
            }
        };
        self.futures.push(request.boxed());
    }
}
