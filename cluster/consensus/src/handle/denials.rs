//! Permission checks before a proposal is written, and audit log entries for denied requests. Each
//! kind of denial has its own rate limit, so that repeated attempts cannot fill the audit log.

use super::{Consensus, ProposeRequest};
use crate::admission::Client;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::access::{Actor, Role};
use saltern_model::audit::truncate_audit_text;
use saltern_store::command::{AuditCommand, Command, CommandError};
use saltern_system::token_bucket::{Bucket, Buckets};
use saltern_wire::MasterId;
use std::time::Duration;

/// The number of denied requests by one operator that a master writes to the audit log in a burst.
/// After that, it writes one per [`DENIAL_INTERVAL`].
const DENIALS_BURST: u32 = 20;

/// The interval between audit log entries for an operator whose requests keep being denied. Audit
/// entries are retained for a fixed time regardless of their number, so this limits one operator to
/// 1,440 entries a day.
const DENIAL_INTERVAL: Duration = Duration::from_secs(60);

/// The maximum number of operators for whom audit log entries about denied requests are
/// rate-limited separately. It equals the maximum number of API tokens.
const OPERATORS_MAX: usize = 1024;

/// The number of refused attempts to join the cluster that a master writes to the audit log in a
/// burst. After that, it writes one per [`JOIN_REFUSAL_INTERVAL`].
const JOIN_REFUSALS_BURST: u32 = 20;

/// The interval between audit log entries for refused attempts to join the cluster. Any machine can
/// make such an attempt, so this limits them to 1,440 entries a day through each master.
const JOIN_REFUSAL_INTERVAL: Duration = Duration::from_secs(60);

/// The timeout for writing a denial to the audit log. It is short because the denied caller waits
/// for the write.
const AUDIT_WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The rate limits on how often a master writes denied requests to the audit log.
pub(super) struct DenialRateLimits {
    operators: Buckets<String>,
    /// The limit for refused joins by unauthenticated machines.
    strangers: Bucket,
    /// The limit for refused rejoins by former masters.
    masters: Bucket,
}

/// A machine whose request to join the cluster as a master was refused.
pub enum RefusedJoiner {
    /// An unauthenticated machine.
    Stranger(Client),
    /// A machine that tried to rejoin and previously had this master id.
    Master(MasterId),
}

impl DenialRateLimits {
    /// Creates the rate limits with their full bursts available at `now`.
    pub(super) fn new(now: Duration) -> Self {
        let joiners = || Bucket::every(JOIN_REFUSAL_INTERVAL, JOIN_REFUSALS_BURST, now);
        let operator = Bucket::every(DENIAL_INTERVAL, DENIALS_BURST, now);
        Self {
            operators: Buckets::from_template(operator, OPERATORS_MAX),
            strangers: joiners(),
            masters: joiners(),
        }
    }
}

impl Consensus {
    /// Writes to the audit log that `actor` was denied `action` on `target`. The entry is skipped
    /// if the actor is denied too often, so that repeated attempts cannot fill the log.
    pub async fn audit_denied_request(
        &self,
        actor: Actor,
        action: String,
        target: String,
        reason: String,
    ) {
        let now = self.0.clock.monotonic();
        if self.0.denials.lock().operators.take(actor.name.clone(), now) {
            self.audit_refusal(actor, action, target, reason).await;
        }
    }

    /// Records in this master's own log and in the audit log that a machine was not allowed to join
    /// as the master `name`. The records are rate-limited.
    ///
    /// Only failures that the joiner caused (`Denied`, `Conflict` and `Invalid`) are recorded.
    pub async fn audit_refused_joiner(
        &self,
        refused: RefusedJoiner,
        name: &str,
        failure: &ApiError,
    ) {
        if !matches!(
            failure.code,
            ApiErrorCode::Denied | ApiErrorCode::Conflict | ApiErrorCode::Invalid
        ) {
            return;
        }

        // Joins (by strangers) and rejoins (by known masters) have separate rate limits. `take`
        // uses up one record of the allowance, and returns `false` if none is left.
        let now = self.0.clock.monotonic();
        let (who, action, within_limit) = {
            let mut denials = self.0.denials.lock();
            match refused {
                RefusedJoiner::Stranger(client) => {
                    (client.to_string(), "cluster.join", denials.strangers.take(now))
                }
                RefusedJoiner::Master(master) => {
                    (format!("master {master}"), "cluster.rejoin", denials.masters.take(now))
                }
            }
        };

        if within_limit {
            let name = truncate_audit_text(name);
            let reason = truncate_audit_text(&failure.message);
            tracing::warn!(
                who,
                name,
                reason,
                "refused a machine's request to join the cluster as a master; if you did not \
                 expect it, find out who sent it"
            );

            // The audit entry needs an actor, so name the refused machine and give it the lowest
            // role.
            let actor = Actor { name: who, role: Role::Viewer, token: None };
            self.audit_refusal(actor, action.to_owned(), name, reason).await;
        }
    }

    /// Commits an audit log entry for a refused request. A failure is only logged.
    async fn audit_refusal(&self, actor: Actor, action: String, target: String, reason: String) {
        let note = Command::Audit(AuditCommand::Note { action, target, outcome: Some(reason) });
        let write = ProposeRequest::control(note).on_behalf_of(actor).within(AUDIT_WRITE_TIMEOUT);
        if let Err(error) = self.propose(write).await {
            tracing::warn!(%error, "cannot record a refused request in the audit log; the request \
                                    was still refused, and no action is needed unless this \
                                    repeats");
        }
    }

    /// Checks against this master's tables that `actor` has permission to issue `command`.
    ///
    /// If the tables cannot be read, the check passes. The state machine checks again when it
    /// applies the entry.
    pub(super) fn check_permission(
        &self,
        actor: &Actor,
        command: &Command,
    ) -> Result<(), CommandError> {
        self.tables().authorize(actor, command, self.now()).unwrap_or(Ok(()))
    }
}
