//! Signing in and out.
//!
//! ```text
//!   password ─▶ limits on guessing ─▶ queue of the provider ─▶ provider ─▶ identity
//!                                                                            │
//!   secret ◀─ login in the replicated state ◀─ access rules ◀────────────────┘
//! ```
//!
//! A password goes only to its provider. Signing in takes no request id, so that not even a hash of
//! the password reaches the log. A retry simply creates another login.

use super::login_reports::{LoginReports, Outcome};
use super::{Api, ApiResult};
use crate::http::extract::SmallJsonBody;
use crate::http::guesses::{Attempt, GuessLimiter};
use crate::http::origin::SameSite;
use crate::http::users::{propose_as_master, record_user};
use crate::http::{Caller, HttpError, Operator};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::login::{
    EndedLogin, LoginMethods, LoginRequest, NewLogin, PasswordProvider,
};
use saltern_consensus::admission::Client;
use saltern_consensus::admission::semaphore::{FairSemaphore, Permit};
use saltern_identity::{LoginError, Providers};
use saltern_model::access::{ApiToken, Identity, Provider, Role};
use saltern_node::Node;
use saltern_store::command::{AccessCommand, LoginKey, LoginOwner};
use saltern_system::lock::Mutex;
use saltern_system::token_bucket::{Bucket, Buckets};
use saltern_wire::id::TokenId;
use saltern_wire::io::draw;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of passwords that one provider checks at a time. It bounds the connections
/// that a provider which hangs can tie up.
const CHECKS_MAX: usize = 16;

/// The maximum number of one client's passwords that wait for a provider.
const CHECKS_WAITING_MAX: usize = 128;

/// The maximum time that a password waits for its check to begin.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);

/// The minimum duration of a failed check. A directory refuses an unknown user sooner than a wrong
/// password, and this hides the difference.
const FAILURE_DURATION_MIN: Duration = Duration::from_millis(300);

/// The maximum length of a user name that is passed to a provider or logged, in bytes.
const USER_BYTES_MAX: usize = 256;

/// The number of times that one user or token can sign in at once. Each sign-in is audited, so
/// sign-ins could otherwise fill the masters' disks.
const SIGN_IN_BURST: u32 = 300;

/// The interval at which a viewer can sign in after a burst.
const VIEWER_INTERVAL: Duration = Duration::from_secs(5);

/// The interval at which an operator or an admin can sign in after a burst. It is shorter, because
/// some of Salt's clients send their password with every job.
const WRITER_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of users and tokens whose sign-ins are counted. A cluster has fewer of them.
const OWNERS_MAX: usize = 8192;

/// The limits on the sign-ins at one master, and their reports.
pub(super) struct Logins {
    pub(super) reports: Arc<LoginReports>,
    guesses: Arc<GuessLimiter>,
    ldap_queue: FairSemaphore<Client>,
    pam_queue: FairSemaphore<Client>,
    viewers: Mutex<Buckets<TokenId>>,
    writers: Mutex<Buckets<TokenId>>,
}

impl Logins {
    pub(super) fn new(node: &Node) -> Self {
        let clock = &node.io.clock;
        let every = |interval| {
            let bucket = Bucket::every(interval, SIGN_IN_BURST, clock.monotonic());
            Mutex::new(Buckets::from_template(bucket, OWNERS_MAX))
        };
        Self {
            viewers: every(VIEWER_INTERVAL),
            writers: every(WRITER_INTERVAL),
            reports: Arc::new(LoginReports::new(node.consensus.clone(), Arc::clone(clock))),
            guesses: GuessLimiter::new(Arc::clone(clock)),
            ldap_queue: FairSemaphore::new(CHECKS_MAX, CHECKS_WAITING_MAX),
            pam_queue: FairSemaphore::new(CHECKS_MAX, CHECKS_WAITING_MAX),
        }
    }
}

/// Handles `GET /v1/login`: returns the ways of signing in at this master. It never fails.
pub async fn show_methods(State(api): State<Arc<Api>>) -> ApiResult<LoginMethods> {
    Ok(api.answer(methods(&api)))
}

/// Handles `POST /v1/login`. See [`log_in_with_password`].
pub async fn create(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    _: SameSite,
    SmallJsonBody(request): SmallJsonBody<LoginRequest>,
) -> ApiResult<NewLogin> {
    Ok(api.answer(log_in_with_password(&api, Some(caller), request).await?))
}

/// Handles `POST /v1/logout`. See [`log_out`].
pub async fn delete(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
) -> ApiResult<EndedLogin> {
    log_out(&api, &operator).await?;
    Ok(api.answer(EndedLogin { name: operator.name }))
}

/// Returns the ways of signing in that this master is configured for.
pub fn methods(api: &Api) -> LoginMethods {
    let is_configured = |provider: &PasswordProvider| match provider {
        PasswordProvider::Ldap => api.providers.ldap.is_some(),
        PasswordProvider::Pam => api.providers.pam.is_some(),
        PasswordProvider::Token => true,
    };
    let password = PasswordProvider::ALL.into_iter().filter(is_configured).collect();
    LoginMethods { password, oidc: api.providers.oidc.is_some() }
}

/// Checks a user name and a password, and creates a login.
///
/// Fails with `Denied` if either is wrong or the provider is not configured, with `Busy` after too
/// many wrong passwords, and with `Unavailable` if the provider does not respond. Also fails for
/// the same reasons as [`log_in`].
pub async fn log_in_with_password(
    api: &Api,
    caller: Option<Caller>,
    request: LoginRequest,
) -> Result<NewLogin, HttpError> {
    let provider = request.provider;
    if !methods(api).password.contains(&provider) {
        let message = format!(
            "this master has no provider {provider}; use another provider, or ask an admin to set \
             auth_{provider} in the master's configuration"
        );
        return Err(HttpError::new(ApiErrorCode::Denied, message));
    }

    let client = client_of(caller);
    if let Err(error) = check_form(&request) {
        return Err(api.logins.reports.failed(&client, provider.as_str(), None, error).await);
    }

    let queue = match provider {
        PasswordProvider::Ldap => &api.logins.ldap_queue,
        PasswordProvider::Pam => &api.logins.pam_queue,
        PasswordProvider::Token => return log_in_with_token(api, caller, request).await,
    };
    let identity = check_password(api, client, queue, request).await?;

    // Each sign-in is a write, so it counts towards the user's limit on requests.
    let token = Some(identity.token_id());
    let user = Operator { role: Role::Viewer, token, ..Operator::local_admin(identity.name()) };
    api.authenticator.limit_rate(caller, Ok(user))?;
    log_in(api, identity).await
}

/// Creates a login for an `identity` that a provider has proved.
///
/// Fails with `Forbidden` if no access rule matches, and with `Busy` if the user signs in too
/// often. Also fails if the login cannot be committed.
pub async fn log_in(api: &Api, identity: Identity) -> Result<NewLogin, HttpError> {
    limit_sign_ins(api, identity.provider.as_str(), identity.token_id())?;
    let (secret, key) = new_secret(api);
    if !record_user(&api.consensus, &identity, Some(key), api.time_left()).await? {
        return Err(api.logins.reports.no_rule(&identity).await);
    }

    api.logins.reports.count(identity.provider.as_str(), Outcome::Accepted);
    describe_login(api, &secret, identity.user)
}

/// Ends the login that `operator` has presented, on every master.
///
/// Fails with `Invalid` if the operator has no login. Also fails if the command cannot be
/// committed.
pub async fn log_out(api: &Api, operator: &Operator) -> Result<(), HttpError> {
    let Some(id) = operator.login else {
        let message = format!(
            "cannot sign out, because {} has not signed in; to end an API token, use `saltern \
             token revoke`",
            operator.name
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    };
    propose_as_master(&api.consensus, AccessCommand::LogOut { id }, api.time_left()).await
}

/// Reports a failed sign-in without a user name, and returns the error for the caller.
pub async fn report_failure(
    api: &Api,
    caller: Option<Caller>,
    provider: Provider,
    error: LoginError,
) -> HttpError {
    api.logins.reports.failed(&client_of(caller), provider.as_str(), None, error).await
}

pub(super) fn client_of(caller: Option<Caller>) -> Client {
    caller.map_or(Client::Unknown, Caller::client)
}

/// Refuses credentials that no provider should see.
fn check_form(request: &LoginRequest) -> Result<(), LoginError> {
    let cause = if request.password.expose().is_empty() {
        // A directory may take this for an anonymous bind, and report success (RFC 4513).
        "the password is empty"
    } else if !(1..=USER_BYTES_MAX).contains(&request.user.len()) {
        "the user name is empty or too long"
    } else if request.user.trim().parse::<ApiToken>().is_ok() {
        // User names are logged.
        "the user name is an API token, which belongs in the password"
    } else {
        return Ok(());
    };
    Err(LoginError::Refused(cause.into()))
}

/// Has a provider check a password, within the limits on guessing and in turn with the others in
/// its `queue`. Reports a failure.
async fn check_password(
    api: &Api,
    client: Client,
    queue: &FairSemaphore<Client>,
    request: LoginRequest,
) -> Result<Identity, HttpError> {
    let provider = request.provider.as_str();
    let reports = Arc::clone(&api.logins.reports);

    let waiting = wait_for_turn(api, &client, queue, &request.user);
    let Ok(turn) = tokio::time::timeout(QUEUE_TIMEOUT.min(api.time_left()), waiting).await else {
        let error = LoginError::Unavailable("earlier sign-ins still wait for the provider".into());
        return Err(reports.failed(&client, provider, Some(&request.user), error).await);
    };
    let (attempt, permit) = turn.inspect_err(|_| reports.count(provider, Outcome::Limited))?;

    // The check runs as a task, so that a client cannot hide a guess by hanging up.
    let providers = Arc::clone(&api.providers);
    let check = async move {
        let earliest_failure = tokio::time::sleep(FAILURE_DURATION_MIN);
        let result = ask_provider(&providers, &request).await;
        drop(permit);

        let error = match result {
            Ok(identity) => {
                attempt.succeed();
                return Ok(identity);
            }
            Err(error) => error,
        };

        earliest_failure.await;
        match error {
            LoginError::Refused(_) | LoginError::Undecided(_) => attempt.fail(),
            LoginError::Unavailable(_) => drop(attempt),
        }
        Err(reports.failed(&client, provider, Some(&request.user), error).await)
    };

    api.run_in_background(check).await.unwrap_or_else(|| {
        let message = "this master is shutting down; sign in on another master";
        Err(HttpError::new(ApiErrorCode::Unavailable, message))
    })
}

/// Waits until `client` may have a password of `user` checked. Fails with `Busy` at a limit.
async fn wait_for_turn(
    api: &Api,
    client: &Client,
    queue: &FairSemaphore<Client>,
    user: &str,
) -> Result<(Attempt, Permit<Client>), HttpError> {
    let busy = |message: String| HttpError::new(ApiErrorCode::Busy, message);
    let attempt = api.logins.guesses.begin(client, user).await.map_err(|_| {
        busy(format!(
            "too many wrong passwords for the user {user:?} or from {client}; wait for a minute, \
             then sign in again"
        ))
    })?;
    let permit = queue.acquire(client.clone()).await.map_err(|full| busy(full.to_string()))?;
    Ok((attempt, permit))
}

async fn ask_provider(
    providers: &Providers,
    request: &LoginRequest,
) -> Result<Identity, LoginError> {
    let password = request.password.expose();
    match (request.provider, &providers.ldap, &providers.pam) {
        (PasswordProvider::Ldap, Some(ldap), _) => ldap.authenticate(&request.user, password).await,
        (PasswordProvider::Pam, _, Some(pam)) => pam.authenticate(&request.user, password).await,
        _ => Err(LoginError::Unavailable("the provider is not configured".into())),
    }
}

/// Creates a login for the API token in the request's password. Tokens cannot be guessed, so only
/// the API's usual rate limits apply, and a stranger cannot lock a token out.
async fn log_in_with_token(
    api: &Api,
    caller: Option<Caller>,
    request: LoginRequest,
) -> Result<NewLogin, HttpError> {
    let provider = request.provider.as_str();
    let reports = &api.logins.reports;

    let identified = api.authenticator.identify(request.password.expose().as_bytes()).await;
    let owner = match api.authenticator.limit_rate(caller, identified) {
        // A login must not be able to create others, which would outlive it.
        Ok(Operator { name, token: Some(id), login: None, .. }) if name == request.user => Ok(id),
        Ok(_) => Err("the password is not the API token that has the user's name".to_owned()),
        Err(HttpError(error)) if error.code == ApiErrorCode::Denied => Err(error.message),
        Err(error) => {
            let is_limited = error.0.code == ApiErrorCode::Busy;
            let outcome = if is_limited { Outcome::Limited } else { Outcome::Unavailable };
            reports.count(provider, outcome);
            return Err(error);
        }
    };
    let owner = match owner.map_err(LoginError::Refused) {
        Ok(id) => id,
        Err(error) => {
            let client = client_of(caller);
            return Err(reports.failed(&client, provider, Some(&request.user), error).await);
        }
    };

    limit_sign_ins(api, provider, owner)?;
    let (secret, key) = new_secret(api);
    let command = AccessCommand::LogIn { owner: LoginOwner::Token(owner), login: Some(key) };
    propose_as_master(&api.consensus, command, api.time_left()).await?;

    reports.count(provider, Outcome::Accepted);
    describe_login(api, &secret, request.user)
}

/// Counts a sign-in of the user or token `owner`. Fails with `Busy` if it signs in too often.
fn limit_sign_ins(api: &Api, provider: &'static str, owner: TokenId) -> Result<(), HttpError> {
    let role = api.consensus.tables().token(owner).map(|stored| stored.record.grant.role);
    let buckets = match role {
        // This is a user's first sign-in, or one that no access rule allows.
        None => return Ok(()),
        Some(Role::Viewer) => &api.logins.viewers,
        Some(Role::Operator | Role::Admin) => &api.logins.writers,
    };
    if buckets.lock().take(owner, api.io.clock.monotonic()) {
        return Ok(());
    }

    api.logins.reports.count(provider, Outcome::Limited);
    let message = "you sign in too often; wait, and use one login for many requests";
    Err(HttpError::new(ApiErrorCode::Busy, message))
}

/// Generates the secret of a login, and the id and public key that the cluster stores.
fn new_secret(api: &Api) -> (ApiToken, LoginKey) {
    let secret = ApiToken::from_random(draw(&*api.io.entropy));
    let key = LoginKey { id: secret.id, public_key: secret.public_key() };
    (secret, key)
}

/// Builds the response for a login that has just been applied. Fails if it has ended since.
fn describe_login(api: &Api, secret: &ApiToken, user: String) -> Result<NewLogin, HttpError> {
    let ended = || HttpError::new(ApiErrorCode::Denied, "the new login was revoked; sign in again");
    let tables = api.consensus.tables();
    let login = tables.login(secret.id).ok_or_else(ended)?;
    let owner = tables.token(login.owner).ok_or_else(ended)?.record;

    Ok(NewLogin {
        token: secret.text(),
        name: owner.name,
        user,
        grant: owner.grant,
        created: login.created,
        expires: login.expires,
    })
}
