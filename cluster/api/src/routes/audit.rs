//! Routes for reading the audit log, and helpers for recording actions that have no Raft command of
//! their own.

use super::{Api, ApiResult};
use crate::http::{HttpError, Operator, Query};
use crate::routes::extract::Fresh;
use axum::Extension;
use axum::extract::State;
use saltern_api_types::query::AuditQuery;
use saltern_api_types::{ApiErrorCode, AuditPage};
use saltern_consensus::handle::ProposeRequest;
use saltern_model::audit::{AuditEntry, DONE};
use saltern_store::command::{AuditCommand, Command};
use saltern_wire::RequestId;
use saltern_wire::target::Glob;
use std::sync::Arc;
use std::time::Duration;

/// The number of audit entries in a page if the query gives no limit.
const PAGE_DEFAULT: usize = 100;

/// The maximum number of audit entries in a page, which then has a few hundred kilobytes.
const PAGE_MAX: usize = 1000;

/// The maximum length of the glob that filters audit entries by action, in bytes.
const PATTERN_BYTES_MAX: usize = 256;

/// The maximum number of steps that the action glob may need to match a name of [`ACTION_BYTES`]
/// bytes. Applying log entries is blocked while one page matches thousands of names.
const PATTERN_STEPS_MAX: u64 = 1_000;

/// An upper bound on the length of an audit action's name. These names come from the code, not from
/// clients.
const ACTION_BYTES: usize = 64;

/// The longest time that a request waits for its audit entry to be committed.
const AUDIT_WRITE_TIMEOUT: Duration = Duration::from_secs(3);

/// Handles `GET /v1/audit`: returns one page of the audit entries that match the query.
///
/// Fails if the operator may not read all minions. Fails with `Invalid` if the limit is out of
/// range, if both `before` and `after` are given, or if the action glob is too long or too
/// expensive.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<AuditQuery>,
    _: Fresh,
) -> ApiResult<AuditPage> {
    operator.require_read_all("the audit log")?;

    // Validate the paging parameters.
    let invalid = |message: String| Err(HttpError::new(ApiErrorCode::Invalid, message));
    let limit = query.limit.unwrap_or(PAGE_DEFAULT);
    if !(1..=PAGE_MAX).contains(&limit) {
        return invalid(format!(
            "invalid limit {limit}; request 1 to {PAGE_MAX} audit log entries per page, and use \
             `before` for the next page"
        ));
    }
    if query.before.is_some() && query.after.is_some() {
        return invalid(
            "cannot combine `before` and `after` in an audit log query; specify only one of them"
                .into(),
        );
    }

    // Limit the cost of the glob, because matching blocks the applying of log entries.
    if let Some(action) = query.action.as_ref().filter(|action| action.len() > PATTERN_BYTES_MAX) {
        return invalid(format!(
            "the audit action pattern is {} bytes long, which exceeds the limit of \
             {PATTERN_BYTES_MAX}; use a shorter pattern",
            action.len()
        ));
    }

    let action = query.action.as_deref().map(Glob::new);
    if action.as_ref().is_some_and(|action| action.steps_max(ACTION_BYTES) > PATTERN_STEPS_MAX) {
        return invalid(
            "the audit action pattern is too expensive to match; use fewer ? and [...] between \
             the * wildcards"
                .into(),
        );
    }

    // Read the page. Each filter applies only if it is given. `via` is the master through which the
    // action was made, and `refused` selects the actions that did not succeed.
    api.read(move |api, tables| {
        let now = api.consensus.now().max(tables.time());
        let matches_query = |entry: &AuditEntry| {
            query.actor.as_ref().is_none_or(|actor| entry.actor == *actor)
                && action.as_ref().is_none_or(|action| action.matches(&entry.action))
                && query.via.is_none_or(|via| entry.via.0 == via)
                && query.since.is_none_or(|since| entry.time >= since)
                && query
                    .within_ms
                    .is_none_or(|within| now.since(entry.time) <= Duration::from_millis(within))
                && (!query.refused || entry.outcome != DONE)
        };

        let page = tables.audit(query.after, query.before, limit, &matches_query)?;
        Ok(AuditPage { entries: page.entries, next: page.resume_from, head: page.head })
    })
    .await
}

impl Api {
    /// Records in the audit log an action of `operator` that has no Raft command of its own.
    /// `outcome` is the error message, or `None` if the action succeeded.
    ///
    /// If the entry cannot be committed, the action only appears in this master's process log. An
    /// operator who is repairing a cluster without a quorum must not be stopped by the audit log.
    pub(crate) async fn record_audit(
        &self,
        operator: &Operator,
        action: &str,
        target: &str,
        outcome: Option<&str>,
    ) {
        self.record_audit_with_id(None, operator, action, target, outcome).await;
    }

    /// Records in the audit log that `operator` performed `action` on `target`. `outcome` is the
    /// error message, or `None` on success.
    ///
    /// If several masters record the same action under the same `request_id`, the audit log gets
    /// only one entry. If the entry cannot be committed, a warning is logged instead.
    pub(crate) async fn record_audit_with_id(
        &self,
        request_id: Option<RequestId>,
        operator: &Operator,
        action: &str,
        target: &str,
        outcome: Option<&str>,
    ) {
        let outcome = outcome.map(str::to_owned);
        let note =
            AuditCommand::Note { action: action.to_owned(), target: target.to_owned(), outcome };
        let proposal = ProposeRequest::control(Command::Audit(note))
            .with_id(request_id)
            .on_behalf_of(operator.actor())
            .within(AUDIT_WRITE_TIMEOUT);

        let result = self.consensus.propose(proposal).await;
        let cause = match result.map(|committed| committed.applied) {
            Ok(Ok(_)) => return,
            Ok(Err(refused)) => refused.to_string(),
            Err(error) => error.to_string(),
        };

        // The action has happened but has no audit entry, so this warning is its only record.
        tracing::warn!(
            operator = operator.name,
            action,
            target,
            cause,
            "cannot write to the audit log; the action was carried out, and this line may be its \
             only record, so keep it"
        );
    }
}
