//! Records users in the replicated state, and identifies local users on the Unix socket.
//!
//! A local user needs no login, because the kernel names the user on every connection. The state
//! machine still needs the user's record to check permissions. That record is written only when it
//! is missing, is about to expire or has other groups.

use super::error::HttpError;
use saltern_api_types::ApiErrorCode;
use saltern_consensus::handle::{Consensus, ProposeRequest};
use saltern_identity::{LoginError, local_identity};
use saltern_model::access::{Identity, Provider};
use saltern_store::command::{AccessCommand, Command, LoginKey, LoginOwner};
use saltern_system::lock::Mutex;
use saltern_wire::id::TokenId;
use saltern_wire::io::Clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OnceCell, Semaphore};

/// The time for which the name and the groups of a local user are cached. A change of groups takes
/// this long to have an effect.
const LOOKUP_LIFETIME: Duration = Duration::from_secs(5);

/// The maximum number of concurrent lookups of local users, each of which starts processes.
const LOOKUPS_MAX: usize = 4;

/// The maximum time to wait for a local user's record to be committed. The request's own deadline
/// starts only after authentication.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of looking up a user id, which all requests of that user share.
type Lookup = Arc<OnceCell<Result<Option<Identity>, HttpError>>>;

/// The users of this master's host.
pub struct LocalUsers {
    consensus: Consensus,
    clock: Arc<dyn Clock>,
    /// The recent lookups by user id, each with the monotonic time at which it expires.
    lookups: Mutex<BTreeMap<u32, (Duration, Lookup)>>,
    lookup_permits: Semaphore,
}

impl LocalUsers {
    /// Creates an empty cache of local users, whose records are written through `consensus`.
    pub fn new(consensus: Consensus, clock: Arc<dyn Clock>) -> Self {
        let lookup_permits = Semaphore::new(LOOKUPS_MAX);
        Self { consensus, clock, lookups: Mutex::default(), lookup_permits }
    }

    /// Brings the record of the user `uid` up to date, and returns its id. Returns `None` if the
    /// user has no account or matches no access rule.
    ///
    /// Fails if the host's user database does not respond, or if the record cannot be written.
    pub(super) async fn identify(&self, uid: u32) -> Result<Option<TokenId>, HttpError> {
        let tables = self.consensus.tables();
        let rules = tables.access_rules();
        if !rules.rules.iter().any(|rule| rule.provider == Provider::Local) {
            return Ok(None);
        }

        let Some(identity) = self.look_up(uid).await? else { return Ok(None) };
        let has_access = tables.is_user_current(&identity, self.consensus.now())
            || record_user(&self.consensus, &identity, None, WRITE_TIMEOUT).await?;
        Ok(has_access.then(|| identity.token_id()))
    }

    /// Returns the name and the groups of the user `uid`, or `None` if the user has no account.
    async fn look_up(&self, uid: u32) -> Result<Option<Identity>, HttpError> {
        let lookup = {
            let now = self.clock.monotonic();
            let mut lookups = self.lookups.lock();
            lookups.retain(|_, (expires, _)| now < *expires);
            let (_, lookup) =
                lookups.entry(uid).or_insert_with(|| (now + LOOKUP_LIFETIME, Lookup::default()));
            Arc::clone(lookup)
        };

        let ask_host = || async {
            let _permit = self.lookup_permits.acquire().await;
            match local_identity(uid).await {
                Ok(identity) => Ok(Some(identity)),
                Err(LoginError::Refused(_)) => Ok(None),
                Err(LoginError::Unavailable(cause) | LoginError::Undecided(cause)) => {
                    Err(HttpError::new(ApiErrorCode::Unavailable, cause))
                }
            }
        };
        lookup.get_or_init(ask_host).await.clone()
    }
}

/// Writes the record of a user whose `identity` a provider has proved, together with a new `login`
/// if there is one. Returns `false` if the user matches no access rule. The user's earlier record
/// and logins are then removed.
///
/// Fails if the command is not committed within `timeout`, or if the cluster has too many users.
pub(crate) async fn record_user(
    consensus: &Consensus,
    identity: &Identity,
    login: Option<LoginKey>,
    timeout: Duration,
) -> Result<bool, HttpError> {
    // A user without access must not be able to fill the log.
    let tables = consensus.tables();
    let rules = tables.access_rules();
    if rules.grant_for(identity).is_none() && tables.token(identity.token_id()).is_none() {
        return Ok(false);
    }

    let owner = LoginOwner::User(rules.relevant(identity));
    match propose_as_master(consensus, AccessCommand::LogIn { owner, login }, timeout).await {
        Ok(()) => Ok(true),
        Err(error) if error.0.code == ApiErrorCode::Forbidden => Ok(false),
        Err(error) => Err(error),
    }
}

/// Proposes `command` on this master's own authority, and waits until it is applied here.
///
/// Fails if the command is rejected, or is not committed within `timeout`.
pub(crate) async fn propose_as_master(
    consensus: &Consensus,
    command: AccessCommand,
    timeout: Duration,
) -> Result<(), HttpError> {
    let proposal = ProposeRequest::control(Command::Access(command)).within(timeout);
    consensus.propose(proposal).await?.applied?;
    Ok(())
}
