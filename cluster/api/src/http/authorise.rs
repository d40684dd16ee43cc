//! Authentication and authorisation of callers.
//!
//! | The request arrives | The caller is |
//! |---|---|
//! | on the Unix socket, from root or the master's own user | an admin, named after that user |
//! | on the Unix socket, from a user whom an access rule matches | `local:USER` |
//! | with the secret of a login (`slt_…`) | the user or the API token that signed in |
//! | with an API token of the cluster (`slt_…`) | the token's name, with the token's grant |
//! | with this master's bootstrap token (`api_token_file`) | an admin named `token` |
//! | in any other way | anonymous, and gets `denied` except on the unauthenticated paths |
//!
//! Tokens work on both listeners. A handler receives the caller as an [`Operator`], with a name, a
//! role and a token id. The role that a route requires is declared next to the route
//! ([`crate::routes::router`]), and a caller with a lesser role gets `forbidden`. The state machine
//! checks the token's patterns, using the [`Actor`] that accompanies every command.
//!
//! A client either sends its token as a bearer token, or proves that it has the token for one TLS
//! connection ([`saltern_model::access::proof`]).
//!
//! Secrets are compared in constant time. A token overrides the socket's user, so a wrong token is
//! refused even for root.

use super::catch_up::CatchUps;
use super::error::HttpError;
use super::rate::ApiRateLimiter;
use super::users::LocalUsers;
use super::verified::VerifiedCredentials;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use saltern_api_types::ApiErrorCode;
use saltern_consensus::admission::Client;
use saltern_consensus::handle::Consensus;
use saltern_consensus::replica::Replica;
use saltern_model::access::proof::{ChannelBinding, TokenProof, public_key_of};
use saltern_model::access::{Actor, ApiToken, Grant, ReadScope, Role, TOKEN_PREFIX};
use saltern_wire::crypto::PublicKey;
use saltern_wire::id::TokenId;
use saltern_wire::io::Clock;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

/// The operator name of a caller that presents this master's bootstrap token.
const BOOTSTRAP_NAME: &str = "token";

/// The interval at which an open stream checks that its token is still valid.
const REVALIDATE_INTERVAL: Duration = Duration::from_millis(500);

/// The origin of a request: the listener and the peer. The connection adds it to each request's
/// extensions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    /// A local process on the Unix socket.
    Local {
        /// The process's user id, as reported by the kernel.
        uid: u32,
    },
    /// A client on the TLS port.
    Remote {
        /// The client's address.
        peer: SocketAddr,
    },
}

impl Caller {
    /// Returns the identity under which the caller counts towards limits.
    pub fn client(self) -> Client {
        match self {
            Self::Local { uid } => Client::Local { uid },
            Self::Remote { peer } => super::serve::client_at(peer),
        }
    }
}

/// The authenticated caller of an API request, with its permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operator {
    /// The name for the audit log. It is the API token's name, `PROVIDER:USER` for a user with
    /// access rules, a local admin's name (or `uid N`), or `token` for the bootstrap token.
    pub name: String,
    /// The role, which determines the kinds of request that the operator may make.
    pub role: Role,
    /// The id of the API token or of the user's record, which holds the operator's grant. It is
    /// `None` for a local admin and for the bootstrap token.
    pub token: Option<TokenId>,
    /// The id of the login that the operator presented, if any. It belongs to `token`.
    pub login: Option<TokenId>,
    /// The user id of a local user whose permissions come from access rules.
    pub local_uid: Option<u32>,
    /// The minions whose data the operator may read.
    pub scope: ReadScope,
}

impl Operator {
    /// Returns an unrestricted admin without an API token. It represents a caller that this master
    /// trusts on its own: a privileged local user, or a holder of the bootstrap token.
    pub fn local_admin(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            role: Role::Admin,
            token: None,
            login: None,
            local_uid: None,
            scope: ReadScope::default(),
        }
    }

    /// Returns this operator's identity in the form that accompanies a command in the log.
    pub fn actor(&self) -> Actor {
        Actor { name: self.name.clone(), role: self.role, token: self.token }
    }

    /// Checks that the operator has at least the role `required`.
    ///
    /// Fails with `Forbidden` if it does not.
    pub fn require_role(&self, required: Role) -> Result<(), HttpError> {
        let grant = Grant::from_role(self.role);
        grant
            .require(&self.name, required)
            .map_err(|denied| HttpError::new(ApiErrorCode::Forbidden, denied.to_string()))
    }
}

/// Authenticates API requests and optionally limits their rate. It is cheap to clone.
#[derive(Clone)]
pub struct Authenticator {
    /// This master's bootstrap token, if it has one.
    bootstrap_token: Option<Arc<Zeroizing<String>>>,
    /// The public key of the bootstrap token.
    bootstrap_key: Option<PublicKey>,
    verified: Arc<VerifiedCredentials>,
    own_uid: u32,
    replica: Option<Arc<dyn Replica>>,
    catch_ups: Arc<CatchUps>,
    local_users: Option<Arc<LocalUsers>>,
    rates: Option<Arc<ApiRateLimiter>>,
}

impl Authenticator {
    /// Creates an authenticator that accepts the bootstrap token `token`, if there is one, and
    /// local processes of root and of the user `own_uid`.
    pub fn new(token: Option<Zeroizing<String>>, own_uid: u32) -> Self {
        Self {
            bootstrap_key: token.as_ref().map(|token| public_key_of(token)),
            bootstrap_token: token.map(Arc::new),
            verified: Arc::new(VerifiedCredentials::new()),
            own_uid,
            replica: None,
            catch_ups: Arc::new(CatchUps::new()),
            local_users: None,
            rates: None,
        }
    }

    /// Makes the authenticator also accept the API tokens and logins in the tables of `replica`.
    pub fn with_replica(self, replica: Arc<dyn Replica>) -> Self {
        Self { replica: Some(replica), ..self }
    }

    /// Makes the authenticator also accept the local users whom an access rule matches.
    pub fn with_local_users(self, local_users: LocalUsers) -> Self {
        Self { local_users: Some(Arc::new(local_users)), ..self }
    }

    /// Makes the authenticator also limit the rate of requests that arrive over the network.
    pub fn with_rate_limits(self, clock: Arc<dyn Clock>) -> Self {
        Self { rates: Some(Arc::new(ApiRateLimiter::new(clock))), ..self }
    }

    /// Authenticates a request by a token proof, a bearer token or the socket's user, and applies
    /// the rate limits. `binding` identifies the TLS connection that a proof must be made for.
    async fn admit_with_rate_limits(
        &self,
        caller: Option<Caller>,
        binding: Option<ChannelBinding>,
        headers: &HeaderMap,
    ) -> Result<Operator, HttpError> {
        let proof = headers
            .get(header::AUTHORIZATION)
            .and_then(|value| TokenProof::parse(value.to_str().ok()?));
        let admitted = match proof.zip(binding) {
            Some((proof, binding)) => self.identify_proven(&proof, &binding).await,
            None => self.admit(caller, headers).await,
        };

        self.limit_rate(caller, admitted)
    }

    /// Counts a request against the rate limits, and passes on the result `admitted` of its
    /// authentication. Failed attempts and authenticated requests have separate limits.
    ///
    /// Fails with `Busy` if the caller exceeds a limit.
    pub(crate) fn limit_rate(
        &self,
        caller: Option<Caller>,
        admitted: Result<Operator, HttpError>,
    ) -> Result<Operator, HttpError> {
        let Some(rates) = &self.rates else { return admitted };
        let operator = admitted.map_err(|error| rates.count_failure(caller, error))?;
        let limit =
            |replica: &Arc<dyn Replica>| replica.tables().settings().api_requests_per_second;
        if matches!(caller, Some(Caller::Remote { .. })) {
            rates.admit(caller, &operator, self.replica.as_ref().map_or(0, limit))?;
        }

        Ok(operator)
    }

    /// Authenticates a request by its bearer token or, if it has none, by the user on the Unix
    /// socket.
    ///
    /// Fails with `Denied` if the token is invalid, or if there is no token and the caller is not a
    /// local process of root, of the master's user or of a user with an access rule.
    pub async fn admit(
        &self,
        caller: Option<Caller>,
        headers: &HeaderMap,
    ) -> Result<Operator, HttpError> {
        if let Some(value) = headers.get(header::AUTHORIZATION) {
            let Some(text) = bearer(value.as_bytes()) else {
                return Err(denied(
                    "invalid Authorization header; use the form `Authorization: Bearer TOKEN`",
                ));
            };
            return self.identify(text).await;
        }

        match caller {
            Some(Caller::Local { uid }) if uid == 0 || uid == self.own_uid => {
                Ok(Operator::local_admin(user_name(uid)))
            }
            Some(Caller::Local { uid }) => self.identify_local(uid).await,
            Some(Caller::Remote { .. }) | None => Err(denied(
                "no API token in the request; send a token from `saltern token create` or from \
                 this master's api_token_file, with --token-file or as `Authorization: Bearer \
                 TOKEN`",
            )),
        }
    }

    /// Returns the operator for the unprivileged local user `uid`. Fails with `Denied` if no access
    /// rule matches the user.
    async fn identify_local(&self, uid: u32) -> Result<Operator, HttpError> {
        if let Some(local_users) = &self.local_users
            && let Some(id) = Box::pin(local_users.identify(uid)).await?
        {
            return Ok(Operator { local_uid: Some(uid), ..self.operator_for(id, |_| true)? });
        }

        let allowed = match self.own_uid {
            0 => "root".to_owned(),
            own_uid => format!("root or as uid {own_uid}"),
        };
        Err(denied(format!(
            "uid {uid} is not allowed to use the master's Unix socket without a token; run the \
             command as {allowed}, or pass an API token with --token-file, or ask an admin for an \
             access rule"
        )))
    }

    /// Returns the operator that the bearer token `text` belongs to. If the token is unknown, first
    /// catches up with the log, because another master may just have created it.
    ///
    /// Fails with `Denied` if the token is malformed, unknown, revoked or expired. Fails with
    /// `NoQuorum` if it is unknown and this master cannot catch up.
    pub async fn identify(&self, text: &[u8]) -> Result<Operator, HttpError> {
        if let Some(bootstrap_token) = &self.bootstrap_token
            && bool::from(text.ct_eq(bootstrap_token.as_bytes()))
        {
            return Ok(Operator::local_admin(BOOTSTRAP_NAME));
        }

        let parsed = std::str::from_utf8(text).ok().filter(|text| text.starts_with(TOKEN_PREFIX));
        let token =
            parsed.and_then(|text| text.parse::<ApiToken>().ok()).ok_or_else(wrong_token)?;
        self.catch_up(token.id).await?;
        self.operator_for(token.id, |key| {
            key.is_some_and(|key| self.verified.check_token(&token, key))
        })
    }

    /// Returns the operator whose token `proof` proves, for the TLS connection with this `binding`.
    /// Fails with `Denied` if the proof matches no valid token.
    async fn identify_proven(
        &self,
        proof: &TokenProof,
        binding: &ChannelBinding,
    ) -> Result<Operator, HttpError> {
        let is_authentic = |key: Option<&PublicKey>| {
            key.is_some_and(|key| self.verified.check_proof(proof, binding, key))
        };

        // An operator may have given the bootstrap token the form of an API token.
        let bootstrap = self.bootstrap_token.as_ref().and_then(|text| text.parse().ok());
        let bootstrap_id = bootstrap.map(|token: ApiToken| token.id);
        if proof.id == bootstrap_id && is_authentic(self.bootstrap_key.as_ref()) {
            return Ok(Operator::local_admin(BOOTSTRAP_NAME));
        }

        let id = proof.id.ok_or_else(wrong_token)?;
        self.catch_up(id).await?;
        self.operator_for(id, is_authentic)
    }

    /// Catches up with the committed log if this master knows no API token or login `id`, because
    /// another master may just have created it.
    ///
    /// Fails with `NoQuorum` if `id` stays in doubt, so that the client tries another master
    /// instead of discarding its token.
    async fn catch_up(&self, id: TokenId) -> Result<(), HttpError> {
        let Some(replica) = &self.replica else { return Ok(()) };
        let is_known =
            || replica.tables().login(id).is_some() || replica.tables().token(id).is_some();
        if is_known() || self.catch_ups.wait(&**replica).await || is_known() {
            return Ok(());
        }

        let message = format!(
            "no quorum: this master does not know API token {id}, and cannot find out whether it \
             is new; try again, or use another master"
        );
        Err(HttpError::new(ApiErrorCode::NoQuorum, message))
    }

    /// Checks that an authenticated operator still has access, and returns it with its current role
    /// and the minions that it may now read.
    ///
    /// Fails with `Denied` if its token, its login or its access rule has ended since.
    pub(crate) async fn revalidate(&self, operator: &Operator) -> Result<Operator, HttpError> {
        match (operator.local_uid, operator.login.or(operator.token)) {
            (Some(uid), _) => self.identify_local(uid).await,
            (None, Some(id)) => self.operator_for(id, |_| true),
            (None, None) => Ok(operator.clone()),
        }
    }

    /// Waits until the operator's access ends or its permissions change. Never returns for a local
    /// admin or for the bootstrap token.
    pub async fn until_access_ends(&self, operator: Operator) {
        let (Some(replica), Some(id)) = (&self.replica, operator.token) else {
            return std::future::pending().await;
        };

        let grant = || replica.tables().token(id).map(|stored| stored.record.grant);
        let first_grant = grant();
        while self.revalidate(&operator).await.as_ref() == Ok(&operator) && grant() == first_grant {
            tokio::time::sleep(REVALIDATE_INTERVAL).await;
        }
    }

    /// Returns the operator for the login, the API token or the user's record `id`. `is_authentic`
    /// checks the caller's secret or proof against its public key. A user's record has no key.
    ///
    /// Fails with `Denied` if `id` is unknown or has expired, or if that check fails.
    fn operator_for(
        &self,
        id: TokenId,
        is_authentic: impl FnOnce(Option<&PublicKey>) -> bool,
    ) -> Result<Operator, HttpError> {
        // A wrong secret gets the same error as an unknown token.
        let Some(replica) = &self.replica else { return Err(unknown_token(id)) };
        let login = replica.tables().login(id);
        let owner = login.as_ref().map_or(id, |login| login.owner);
        let Some(stored) = replica.tables().token(owner) else { return Err(unknown_token(id)) };
        let key = login.as_ref().map(|login| login.public_key).or(stored.public_key);
        if !is_authentic(key.as_ref()) {
            return Err(unknown_token(id));
        }

        // Use the later of two times. The tables' time stands still while the cluster is idle, and
        // this master's own estimate may lag.
        let now = replica.now().max(replica.tables().time());
        let record = stored.record;
        if let Some(login) = &login
            && now >= login.expires
        {
            return Err(denied(format!(
                "the login of {} expired at {}; sign in again, for example with `saltern login`",
                record.name,
                login.expires.to_the_second()
            )));
        }
        if now >= record.expires {
            let message = format!(
                "API token {id} ({}) expired at {}; ask an admin for a new one",
                record.name,
                record.expires.to_the_second()
            );
            return Err(denied(message));
        }

        let is_suspended = |created, expires| replica.time_for(created) >= expires;
        if is_suspended(record.created, record.expires)
            || login.is_some_and(|login| is_suspended(login.created, login.expires))
        {
            return Err(denied(format!(
                "the token or login of {} has expired if the masters' clocks are right, which have \
                 jumped ahead; sign in again, or ask an admin to run `saltern doctor` on a master",
                record.name
            )));
        }

        Ok(Operator {
            scope: record.grant.read_scope(),
            name: record.name,
            role: record.grant.role,
            token: Some(owner),
            login: login.map(|_| id),
            local_uid: None,
        })
    }
}

fn denied(message: impl Into<String>) -> HttpError {
    HttpError::new(ApiErrorCode::Denied, message)
}

/// Returns the error for a token that is neither the bootstrap token nor a well-formed API token.
fn wrong_token() -> HttpError {
    denied(
        "invalid API token; use a token from `saltern token create`, or the one in this master's \
         api_token_file",
    )
}

/// Returns the error for an API token that does not exist or has the wrong secret. Callers cannot
/// tell the two cases apart.
fn unknown_token(id: TokenId) -> HttpError {
    denied(format!(
        "API token {id} is unknown, was revoked or has expired; sign in again with `saltern \
         login`, or ask an admin for a new one (restoring a backup revokes all tokens)"
    ))
}

/// Returns the token from an `Authorization: Bearer …` header value, or `None` for any other
/// scheme.
pub(crate) fn bearer(authorization: &[u8]) -> Option<&[u8]> {
    let (scheme, value) = authorization.split_at_checked(b"Bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then_some(value)
}

/// Authenticates a request, as axum middleware. Adds the [`Operator`] to the request's extensions,
/// or responds with the error.
pub async fn authorise(
    State(authenticator): State<Authenticator>,
    mut request: Request,
    next: Next,
) -> Response {
    match add_operator(&authenticator, &mut request).await {
        Ok(()) => next.run(request).await,
        Err(refusal) => refusal.into_response(),
    }
}

/// Authenticates `request`, and adds the [`Operator`] to its extensions.
///
/// Fails if the caller is not authenticated, which is logged, or exceeds a rate limit.
pub(crate) async fn add_operator(
    authenticator: &Authenticator,
    request: &mut Request,
) -> Result<(), HttpError> {
    let caller = request.extensions().get::<Caller>().copied();
    let binding = request.extensions().get::<ChannelBinding>().copied();
    match authenticator.admit_with_rate_limits(caller, binding, request.headers()).await {
        Ok(operator) => {
            request.extensions_mut().insert(operator);
            Ok(())
        }
        // Do not log rate-limited requests, or a client could flood the log.
        Err(refusal) if refusal.0.code == ApiErrorCode::Busy => Err(refusal),
        Err(refusal) => {
            tracing::warn!(
                ?caller,
                path = request.uri().path(),
                reason = refusal.0.message,
                "API request rejected: authentication failed; if you do not recognise the caller, \
                 find out who is sending these requests"
            );
            Err(refusal)
        }
    }
}

/// Rejects a request whose operator lacks the required role, as axum middleware. The rejection is
/// recorded in the audit log.
pub async fn require_role(
    State((needs, consensus)): State<(Role, Consensus)>,
    request: Request,
    next: Next,
) -> Response {
    let Some(operator) = request.extensions().get::<Operator>() else {
        return wrong_token().into_response();
    };

    match operator.require_role(needs) {
        Ok(()) => next.run(request).await,
        Err(refusal) => {
            let path = request.uri().path();
            tracing::warn!(operator = operator.name, role = %operator.role, %needs, path, "API request rejected: the caller does not have the required \
                                 role; if it needs access, give it the role shown in `needs`");
            let target = format!("{} {path}", request.method());
            let reason = refusal.0.message.clone();
            let auditing =
                consensus.audit_denied_request(operator.actor(), "api.ask".into(), target, reason);
            Box::pin(auditing).await;
            refusal.into_response()
        }
    }
}

/// Returns the name of the local user `uid` from `/etc/passwd`, or `uid N` if the user is not
/// listed.
fn user_name(uid: u32) -> String {
    let name_if_matching = |line: &str| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)? == uid.to_string()).then(|| name.to_owned())
    };
    let passwd = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    passwd.lines().find_map(name_if_matching).unwrap_or_else(|| format!("uid {uid}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;
    use saltern_consensus::replica::memory::MemoryReplica;
    use saltern_store::command::{AccessCommand, Command};

    fn token() -> ApiToken {
        ApiToken::from_random([7; 40])
    }

    /// Creates the test token on `master`, with the name `ci` and a lifetime of `ttl_ms`
    /// milliseconds.
    fn create_token(master: &MemoryReplica, grant: Grant, ttl_ms: u64) {
        let id = token().id;
        let public_key = token().public_key();
        let create = AccessCommand::Create { id, public_key, name: "ci".into(), grant, ttl_ms };
        master.apply(Command::Access(create), None).applied.expect("the token is created");
    }

    fn bearer(text: &str) -> HeaderMap {
        let value = HeaderValue::from_str(&format!("Bearer {text}")).expect("a header");
        HeaderMap::from_iter([(header::AUTHORIZATION, value)])
    }

    async fn authenticate(
        authenticator: &Authenticator,
        text: &str,
    ) -> Result<Operator, ApiErrorCode> {
        authenticator.admit(None, &bearer(text)).await.map_err(|HttpError(failure)| failure.code)
    }

    /// Follows an API token from its creation on one master to its revocation, and checks at each
    /// stage how a second master authenticates it.
    #[tokio::test]
    async fn an_api_token_identifies_its_operator_until_it_is_revoked() {
        let masters = MemoryReplica::bootstrap(2);
        let own_uid = 990;
        let authenticator = Authenticator::new(None, own_uid).with_replica(masters[1].replica());
        let text = token().text();
        assert_eq!(
            authenticate(&authenticator, &text).await,
            Err(ApiErrorCode::Denied),
            "it does not exist yet"
        );

        // Hold the second master back from applying the token. It must catch up before it rejects a
        // token as unknown.
        masters[1].start_lagging();
        let ttl_ms = 1_000_000;
        create_token(&masters[0], Grant::viewer(), ttl_ms);
        let operator =
            authenticate(&authenticator, &text).await.expect("the new token is accepted");
        assert_eq!(
            (operator.name.as_str(), operator.role, operator.token),
            ("ci", Role::Viewer, Some(token().id))
        );
        assert_eq!(authenticator.revalidate(&operator).await, Ok(operator.clone()));

        // Access does not end for a valid token, or for a local admin.
        for valid_operator in [operator.clone(), Operator::local_admin("root")] {
            let ended = tokio::time::timeout(
                Duration::from_millis(50),
                authenticator.until_access_ends(valid_operator),
            )
            .await;
            assert!(ended.is_err(), "a stream goes on as long as its token is good");
        }

        // Altered and partial tokens are rejected.
        let altered = format!("{}0", &text[..text.len() - 1]);
        assert_ne!(altered, text);
        for wrong in [altered.as_str(), "slt_", &text[1..], &token().id.to_string()] {
            assert_eq!(
                authenticate(&authenticator, wrong).await,
                Err(ApiErrorCode::Denied),
                "{wrong}"
            );
        }

        // The token grants only its own role.
        let forbidden = operator.require_role(Role::Admin).expect_err("a viewer is not an admin");
        assert_eq!(forbidden.0.code, ApiErrorCode::Forbidden);
        assert!(forbidden.0.message.contains("ci has the role viewer"), "{forbidden:?}");
        assert_eq!(operator.require_role(Role::Viewer), Ok(()));

        // Revoking the token ends new requests, sessions and streams.
        masters[0]
            .apply(Command::Access(AccessCommand::Revoke { id: token().id }), None)
            .applied
            .expect("revoked");
        assert_eq!(authenticate(&authenticator, &text).await, Err(ApiErrorCode::Denied));
        assert!(
            authenticator.revalidate(&operator).await.is_err(),
            "a session ends with its token"
        );
        tokio::time::timeout(Duration::from_secs(60), authenticator.until_access_ends(operator))
            .await
            .expect("a stream ends when its token is revoked");
    }

    #[tokio::test]
    async fn a_token_expires_even_if_the_log_is_idle() {
        let masters = MemoryReplica::bootstrap(1);
        let authenticator = Authenticator::new(None, 990).with_replica(masters[0].replica());
        create_token(&masters[0], Grant::admin(), 1_000);
        let ended = async {
            while authenticate(&authenticator, &token().text()).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), ended)
            .await
            .expect("the token expires after one second");
        assert!(
            masters[0].replica().tables().token(token().id).is_some(),
            "the expired token is still in the tables"
        );
    }
}
