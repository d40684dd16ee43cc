//! Keeps the files and the pillar of a restored cluster from the minion's own schedules (ADR 130).
//!
//! A scheduled function must run without a master, so it cannot ask about freezes before it starts.
//! It asks when it has got the masters' revisions or a pillar, and before it uses them. A function
//! that needs neither is never held up. State runs have their own check, in [`super::freeze`].

use crate::masters::{Masters, Pending, Request, RequestError, Response};
use saltern_wire::fetch::FileRequest;
use saltern_wire::freeze::FreezeOwner;
use saltern_wire::session::{Call, CallResponse};
use std::sync::Arc;

/// A connection to the masters that yields no files or pillar while the freeze of a restore stands.
pub(super) struct UnlessRestored(pub Arc<dyn Masters>);

impl UnlessRestored {
    /// Fails if the freeze of a restore stands, or if no master says that it does not.
    fn check(&self) -> Result<(), RequestError> {
        let response = self.0.send_and_wait(Call::Freeze { at_start: true })?;
        let CallResponse::Freezes(answer) = response else {
            return Err(RequestError::UnexpectedResponse);
        };
        let found = answer.freezes.iter().find(|freeze| freeze.owner == FreezeOwner::Restore);
        let Some(freeze) = found else { return Ok(()) };

        // A schedule with `return_job: false` shows this only in the log.
        let reason = format!(
            "a scheduled run gets no files or pillar, because this minion is {freeze}; {}",
            freeze.owner.remedy()
        );
        tracing::warn!("{reason}");
        Err(RequestError::Failed(reason))
    }
}

impl Masters for UnlessRestored {
    fn request(&self, request: Request) -> Pending<'_, Response> {
        let is_guarded = matches!(
            request,
            Request::Master(Call::Files(FileRequest::Revisions) | Call::Pillar(_))
        );
        let pending = self.0.request(request);

        // Ask afterwards, because a request that waits may be answered by the restored cluster.
        Box::new(move || {
            let response = pending()?;
            if is_guarded && matches!(response, Response::Master(Ok(_))) {
                self.check()?;
            }
            Ok(response)
        })
    }

    fn explain_missing_environment(&self, environment: &str) -> String {
        self.0.explain_missing_environment(environment)
    }

    fn is_running(&self) -> bool {
        self.0.is_running()
    }
}
