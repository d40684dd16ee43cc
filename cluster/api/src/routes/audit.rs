//! The audit log: reading it, and recording actions that are not commands.

use super::{Answered, Api};
use crate::http::{HttpError, Operator, Query};
use crate::routes::extract::Fresh;
use axum::Extension;
use axum::extract::State;
use saltern_consensus::handle::ProposeRequest;
use saltern_store::command::{AuditCommand, Command};
use saltern_wire::RequestId;
use saltern_wire::api::{ApiErrorCode, AuditPage};
use saltern_wire::audit::{AuditEntry, DONE};
use saltern_wire::target::Glob;
use schemars::JsonSchema;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;

/// Entries in a page when the query does not say.
const PAGE_DEFAULT: usize = 100;

/// Most entries in a page: some hundred kilobytes.
const PAGE_MAX: usize = 1000;

/// Longest pattern of an action.
const PATTERN_BYTES_MAX: usize = 256;

/// Most steps that such a pattern may take for an action of [`ACTION_BYTES`]. Apply waits while a
/// page matches thousands of them.
const PATTERN_STEPS_MAX: u64 = 1_000;

/// More than the length of any action. Their names come from the code, not from a client.
const ACTION_BYTES: usize = 64;

/// How long a note may take: what was done does not wait for it any longer.
const NOTE_WITHIN: Duration = Duration::from_secs(3);

/// What the log may be asked for.
#[derive(Debug, Default, Deserialize, JsonSchema)]
pub struct AuditQuery {
    limit: Option<usize>,
    before: Option<u64>,
    after: Option<u64>,
    actor: Option<String>,
    action: Option<String>,
    /// The number of a master: only what that one took.
    via: Option<u64>,
    /// Only what was done in the last so many milliseconds.
    within_ms: Option<u64>,
    #[serde(default)]
    refused: bool,
}

/// `GET /v1/audit`
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(wanted): Query<AuditQuery>,
    _: Fresh,
) -> Answered<AuditPage> {
    operator.look_at_all("the audit log")?;
    let invalid = |message: String| Err(HttpError::new(ApiErrorCode::Invalid, message));
    let limit = wanted.limit.unwrap_or(PAGE_DEFAULT);
    if !(1..=PAGE_MAX).contains(&limit) {
        return invalid(format!(
            "a page of {limit} entries: ask for 1 to {PAGE_MAX}, and for the rest with `before`"
        ));
    }
    if wanted.before.is_some() && wanted.after.is_some() {
        return invalid("`before` goes back and `after` goes on: give one of them".into());
    }

    if let Some(action) = wanted.action.as_ref().filter(|action| action.len() > PATTERN_BYTES_MAX) {
        return invalid(format!(
            "the pattern of an action has {} bytes, the limit is {PATTERN_BYTES_MAX}",
            action.len()
        ));
    }

    let action = wanted.action.as_deref().map(Glob::new);
    if action.as_ref().is_some_and(|action| action.steps_max(ACTION_BYTES) > PATTERN_STEPS_MAX) {
        return invalid(
            "the pattern of an action is too expensive: use fewer ? and [...] between its stars"
                .into(),
        );
    }

    api.read(move |api, state| {
        let now = api.consensus.now().max(state.time());
        let fits = |entry: &AuditEntry| {
            wanted.actor.as_ref().is_none_or(|actor| entry.actor == *actor)
                && action.as_ref().is_none_or(|action| action.matches(&entry.action))
                && wanted.via.is_none_or(|via| entry.via.0 == via)
                && wanted
                    .within_ms
                    .is_none_or(|within| now.since(entry.time) <= Duration::from_millis(within))
                && (!wanted.refused || entry.outcome != DONE)
        };

        let piece = state.audit(wanted.after, wanted.before, limit, &fits)?;
        Ok(AuditPage { entries: piece.entries, next: piece.upto, head: piece.head })
    })
    .await
}

impl Api {
    /// Puts what `operator` did, or tried to, into the audit log, where no command of its own does
    /// that. It is done whether it can be noted or not: who looks after a cluster without a quorum
    /// is not to be stopped by a log that cannot be written.
    pub(crate) async fn note(
        &self,
        operator: &Operator,
        action: &str,
        target: &str,
        outcome: Option<&str>,
    ) {
        self.note_under(None, operator, action, target, outcome).await;
    }

    /// The same for what several masters are told at one time: under one name it is one entry.
    pub(crate) async fn note_under(
        &self,
        name: Option<RequestId>,
        operator: &Operator,
        action: &str,
        target: &str,
        outcome: Option<&str>,
    ) {
        let outcome = outcome.map(str::to_owned);
        let note =
            AuditCommand::Note { action: action.to_owned(), target: target.to_owned(), outcome };
        let write = ProposeRequest::control(Command::Audit(note))
            .with_id(name)
            .on_behalf_of(operator.actor())
            .within(NOTE_WITHIN);
        let noted = self.consensus.propose(write).await;
        let cause = match noted.map(|committed| committed.applied) {
            Ok(Ok(_)) => return,
            Ok(Err(refused)) => refused.to_string(),
            Err(error) => error.to_string(),
        };

        tracing::warn!(
            operator = operator.name,
            action,
            target,
            cause,
            "what was done stands here and not in the audit log"
        );
    }
}
