//! Reports sign-ins in the metrics, and failed ones also in the master's log and the audit log.
//!
//! Any stranger can fail to sign in, so both logs are rate-limited. The cause of a failure appears
//! only in the master's log, because it may tell whether a user exists.

use crate::http::HttpError;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::login::PasswordProvider;
use saltern_consensus::admission::Client;
use saltern_consensus::handle::Consensus;
use saltern_identity::LoginError;
use saltern_model::access::{Actor, Identity, Provider, Role};
use saltern_model::audit::truncate_audit_text;
use saltern_system::lock::Mutex;
use saltern_system::token_bucket::Bucket;
use saltern_wire::io::Clock;
use std::sync::Arc;

/// The number of failed sign-ins that are logged each second after a burst.
const LINES_PER_SECOND: u32 = 2;

/// The number of failed sign-ins that are logged in a burst.
const LINES_BURST: u32 = 100;

/// The actor of failed sign-ins in the audit log. No token or user can have this name.
const ANONYMOUS: &str = "(anonymous)";

/// The action of failed sign-ins in the audit log.
const ACTION: &str = "login.start";

/// The result of an attempt to sign in.
#[derive(Debug, Clone, Copy)]
pub(super) enum Outcome {
    Accepted,
    Refused,
    NoRule,
    Limited,
    Unavailable,
}

impl Outcome {
    const ALL: [Self; 5] =
        [Self::Accepted, Self::Refused, Self::NoRule, Self::Limited, Self::Unavailable];

    fn labels(self, provider: &'static str) -> Labels {
        let result = match self {
            Self::Accepted => "accepted",
            Self::Refused => "refused",
            Self::NoRule => "no_rule",
            Self::Limited => "limited",
            Self::Unavailable => "unavailable",
        };
        Labels { provider, result }
    }
}

/// The metric labels of an attempt to sign in.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct Labels {
    provider: &'static str,
    result: &'static str,
}

/// The reports of the sign-ins at one master.
pub(super) struct LoginReports {
    /// The number of attempts, by provider and result.
    pub(super) attempts: Family<Labels, Counter>,
    consensus: Consensus,
    clock: Arc<dyn Clock>,
    log_lines: Mutex<Bucket>,
}

impl LoginReports {
    pub(super) fn new(consensus: Consensus, clock: Arc<dyn Clock>) -> Self {
        // Start every count at zero, so that the first attempt is visible as an increase.
        let attempts = Family::<Labels, Counter>::default();
        let providers = PasswordProvider::ALL.map(PasswordProvider::as_str);
        for provider in providers.into_iter().chain([Provider::Oidc.as_str()]) {
            for outcome in Outcome::ALL {
                attempts.get_or_create(&outcome.labels(provider)).inc_by(0);
            }
        }

        let log_lines = Mutex::new(Bucket::new(LINES_PER_SECOND, LINES_BURST, clock.monotonic()));
        Self { attempts, consensus, clock, log_lines }
    }

    /// Counts an attempt in the metrics.
    pub(super) fn count(&self, provider: &'static str, outcome: Outcome) {
        self.attempts.get_or_create(&outcome.labels(provider)).inc();
    }

    /// Reports that `provider` has not confirmed the identity of `client`, who claimed to be `user`
    /// if that is known. Returns the error for the client, which is the same for every cause.
    pub(super) async fn failed(
        &self,
        client: &Client,
        provider: &'static str,
        user: Option<&str>,
        error: LoginError,
    ) -> HttpError {
        let who = match user {
            Some(user) => format!("{client} as {provider}:{}", user.escape_debug()),
            None => format!("{client} with {provider}"),
        };

        match error {
            LoginError::Refused(cause) => {
                self.count(provider, Outcome::Refused);
                self.log(&who, &cause);
                self.audit(ANONYMOUS, &who, "the credentials were not accepted").await;
                let message = format!(
                    "the provider {provider} did not accept these credentials; check them and \
                     sign in again, or ask an admin to look up the cause in the master's log"
                );
                HttpError::new(ApiErrorCode::Denied, message)
            }
            LoginError::Unavailable(cause) | LoginError::Undecided(cause) => {
                self.count(provider, Outcome::Unavailable);
                self.log(&who, &cause);
                let message = format!(
                    "the provider {provider} is unavailable; try again later, use an API token, \
                     or ask an admin to look up the cause in the master's log"
                );
                HttpError::new(ApiErrorCode::Unavailable, message)
            }
        }
    }

    /// Reports that no access rule matches a proven `identity`. Returns the error for the client.
    pub(super) async fn no_rule(&self, identity: &Identity) -> HttpError {
        let name = identity.name();
        let cause = "no access rule matches the user";
        self.count(identity.provider.as_str(), Outcome::NoRule);
        self.log(&name, &format!("{cause}, whose groups are {:?}", identity.groups));
        self.audit(&name, &name, cause).await;

        let message = format!("{cause} {name}; ask an admin to add one with `saltern access push`");
        HttpError::new(ApiErrorCode::Forbidden, message)
    }

    fn log(&self, who: &str, cause: &str) {
        if self.log_lines.lock().take(self.clock.monotonic()) {
            tracing::warn!(who, cause, "a sign-in failed; if this repeats, check the `cause`");
        }
    }

    async fn audit(&self, actor: &str, target: &str, reason: &str) {
        let actor = Actor { name: actor.into(), role: Role::Viewer, token: None };
        let target = truncate_audit_text(target);
        self.consensus.audit_denied_request(actor, ACTION.into(), target, reason.into()).await;
    }
}
