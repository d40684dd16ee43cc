//! Denied requests: detected before anything is written, and noted in the audit log, each kind
//! under a rate limit of its own.

use super::{Consensus, ProposeRequest};
use crate::admission::Client;
use crate::admission::rate::{Bucket, Buckets};
use saltern_store::command::{AuditCommand, Command, CommandError};
use saltern_wire::MasterId;
use saltern_wire::access::{Actor, Role};
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::audit::words;
use std::time::Duration;

/// Refusals of one operator that a master notes in the audit log at once; from then on, one in
/// [`DENIAL_EVERY`].
const DENIALS_BURST: u32 = 20;

/// An entry stays for its time, however many there are: at this pace, a caller that keeps trying
/// puts 1,440 a day there.
const DENIAL_EVERY: Duration = Duration::from_secs(60);

/// Operators whose refusals are counted: as many as there may be tokens.
const OPERATORS_MAX: usize = 1024;

/// Machines that one master notes at once because they were not let in as masters; from then on,
/// one in [`STRANGER_EVERY`].
const STRANGERS_BURST: u32 = 20;

/// Any machine may ask to join: at this pace, strangers put 1,440 entries a day into the audit log
/// through one master.
const STRANGER_EVERY: Duration = Duration::from_secs(60);

/// How long the note of a refusal may take: the refused caller waits for it.
const DENIAL_WITHIN: Duration = Duration::from_secs(2);

/// How often one master notes what it refused.
pub(super) struct Denials {
    operators: Buckets<String>,
    strangers: Bucket,
    masters: Bucket,
}

/// Who was not let in as a master.
pub enum RefusedJoiner {
    /// An unauthenticated machine.
    Stranger(Client),
    /// One that was this master.
    Master(MasterId),
}

impl Denials {
    /// Nothing was refused until `now`.
    pub(super) fn new(now: Duration) -> Self {
        let joiners = || Bucket::every(STRANGER_EVERY, STRANGERS_BURST, now);
        let operator = Bucket::every(DENIAL_EVERY, DENIALS_BURST, now);
        Self {
            operators: Buckets::of(operator, OPERATORS_MAX),
            strangers: joiners(),
            masters: joiners(),
        }
    }
}

impl Consensus {
    /// Puts what `actor` was denied into the audit log, unless that happens too often: a caller
    /// that keeps trying must not fill it.
    pub async fn note_denied(&self, actor: Actor, action: String, target: String, cause: String) {
        let now = self.0.clock.monotonic();
        if self.0.denials.lock().operators.take(actor.name.clone(), now) {
            self.note_refusal(actor, action, target, cause).await;
        }
    }

    /// Puts into the log of this master and into the audit log that a machine was not let in as the
    /// master `name`, unless that happens too often. A refusal that has its cause in this master
    /// says nothing about the joiner, and is not noted.
    pub async fn note_refused_joiner(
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

        let now = self.0.clock.monotonic();
        let (who, action, is_due) = {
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

        if is_due {
            let name = words(name);
            let reason = words(&failure.message);
            tracing::warn!(who, name, reason, "refused a machine that wants to be a master");
            let actor = Actor { name: who, role: Role::Viewer, token: None };
            self.note_refusal(actor, action.to_owned(), name, reason).await;
        }
    }

    async fn note_refusal(&self, actor: Actor, action: String, target: String, cause: String) {
        let note = Command::Audit(AuditCommand::Note { action, target, outcome: Some(cause) });
        // If the audit write fails we only log it: the request was refused anyway.
        let write = ProposeRequest::control(note).on_behalf_of(actor).within(DENIAL_WITHIN);
        if let Err(error) = self.propose(write).await {
            tracing::warn!(%error, "a refusal is not in the audit log");
        }
    }

    /// Whether `actor` may have `command` carried out, as far as is known here. A copy that cannot
    /// be read decides nothing: apply does.
    pub(super) fn permit(&self, actor: &Actor, command: &Command) -> Result<(), CommandError> {
        self.tables().permit(actor, command, self.now()).unwrap_or(Ok(()))
    }
}
