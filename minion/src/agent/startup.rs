//! A new machine brings itself up: it has its key accepted, and asks for its `startup_states`.

use super::core::{Core, Done};
use super::loop_handle::Ask;
use futures::FutureExt;
use saltern_wire::enrolment::Secret;
use saltern_wire::session::{Call, ToMaster};
use std::time::Duration;

/// Pause before a master is asked again for the job.
const AGAIN_AFTER: Duration = Duration::from_secs(10);

impl Core {
    /// What may get a pending key accepted, if anything is configured.
    pub(super) fn enrolment(&self) -> Option<ToMaster> {
        let settings = &self.config.startup;
        let grains = self.facts.current();
        let of_grain = |name: &String| {
            let value = grains.get(name)?;
            Some(Secret::of_grain(
                name,
                &value.as_str().map_or_else(|| value.to_string(), str::to_owned),
            ))
        };

        let secrets = settings
            .enrolment_token
            .iter()
            .cloned()
            .chain(settings.autosign_grains.iter().filter_map(of_grain));
        let proofs: Vec<_> = secrets
            .map(|secret| secret.prove(&self.config.id, &self.identity.public_key()))
            .collect();
        (!proofs.is_empty()).then_some(ToMaster::Enrol(proofs))
    }

    /// Asks until a master has opened the job, once in the agent's life. The masters need its
    /// grains first, for the pillar.
    pub(super) fn ask_for_startup_states(&mut self) {
        let Some(states) = self.config.startup.states.take() else { return };
        let handle = self.loop_handle.clone();
        let call = Call::Startup(self.report.number, states);
        let ask = async move {
            while let Ok(Err(cause)) = handle.ask(|reply| Ask::Master(call.clone(), reply)).await {
                tracing::warn!(cause, "startup_states have to wait");
                tokio::time::sleep(AGAIN_AFTER).await;
            }
            Done::Nothing
        };
        self.work.push(ask.boxed());
    }
}
