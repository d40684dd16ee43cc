//! Authentication and authorisation of callers.
//!
//! | came by | is |
//! |---|---|
//! | unix socket, as root or as the master's own user | admin, by the name of that user |
//! | either listener, with a token of the truth (`slt_…`) | what that token's grant says, by its name |
//! | either listener, with this master's bootstrap token (`api_token_file`) | admin, by the name `token` |
//! | anything else | anonymous: the open paths only; answered with a failure of code `denied` |
//!
//! What a handler asks for is [`Operator`]: the name, the role and the token of the caller. The
//! role needed by a path stands where the path stands ([`crate::routes::router`]); one that is too
//! small is answered `forbidden`. What an operator's patterns allow is decided by the truth, from
//! the [`Actor`] that goes with every command.
//!
//! A token is sent as a bearer token, or proved for one TLS connection
//! ([`saltern_wire::access::proof`]).
//!
//! Secrets are compared in constant time, and a wrong token is refused even for root: a token
//! overrides the socket's user.

use super::error::HttpError;
use super::rate::Rates;
use axum::Extension;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use saltern_consensus::handle::Consensus;
use saltern_consensus::replica::Replica;
use saltern_wire::access::proof::{ChannelBinding, TokenProof, public_key_of};
use saltern_wire::access::{Actor, ApiToken, Grant, Role, Sight, TOKEN_PREFIX, TokenId};
use saltern_wire::api::ApiErrorCode;
use saltern_wire::crypto::PublicKey;
use saltern_wire::io::Clock;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use subtle::ConstantTimeEq;
use tokio::sync::Semaphore;
use zeroize::Zeroizing;

/// The name of a caller that shows this master's bootstrap token.
const BOOTSTRAP_NAME: &str = "token";

/// How long a majority is asked whether a token that is not known here was just made elsewhere.
const LOOK_AGAIN_WITHIN: Duration = Duration::from_secs(1);

/// How often a stream looks whether the token that opened it is still good.
const RENEW_EVERY: Duration = Duration::from_millis(500);

/// How many such questions wait at one time: guessing tokens costs the group nothing beyond it.
const LOOKS_MAX: usize = 2;

/// The listener that a request came by; put into every request by the connection it came on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    /// By the unix socket, from a process of this user, as the kernel says.
    Local {
        /// Its user id.
        uid: u32,
    },
    /// By TLS.
    Remote {
        /// Where from.
        peer: SocketAddr,
    },
}

/// Who is behind an authorised request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operator {
    /// Its name, for audit: of the token, of a user of this machine (`uid N` if that has none), or
    /// `token`.
    pub name: String,
    /// What it may, in general.
    pub role: Role,
    /// The token of the truth that it showed.
    pub token: Option<TokenId>,
    /// Whose data it may read.
    pub sight: Sight,
}

impl Operator {
    /// An operator for whom this master itself vouches.
    pub fn vouched(name: impl Into<String>) -> Self {
        Self { name: name.into(), role: Role::Admin, token: None, sight: Sight::default() }
    }

    /// As it goes with a command into the truth.
    pub fn actor(&self) -> Actor {
        Actor { name: self.name.clone(), role: self.role, token: self.token }
    }

    /// Refuses it if it has less than the role `needs`.
    pub fn require(&self, needs: Role) -> Result<(), HttpError> {
        let grant = Grant::of(self.role);
        grant
            .require(&self.name, needs)
            .map_err(|denied| HttpError::new(ApiErrorCode::Forbidden, denied.to_string()))
    }
}

/// Lets operators through. Cloning is cheap.
#[derive(Clone)]
pub struct Authenticator {
    token: Option<Arc<Zeroizing<String>>>,
    own_uid: u32,
    replica: Option<Arc<dyn Replica>>,
    looks: Arc<Semaphore>,
    rates: Option<Arc<Rates>>,
}

impl Authenticator {
    /// Accepts the bootstrap token `token`, if there is one, and processes of root and of
    /// `own_uid`.
    pub fn new(token: Option<Zeroizing<String>>, own_uid: u32) -> Self {
        Self {
            token: token.map(Arc::new),
            own_uid,
            replica: None,
            looks: Arc::new(Semaphore::new(LOOKS_MAX)),
            rates: None,
        }
    }

    /// Also accepts the tokens of this truth.
    pub fn over(self, replica: Arc<dyn Replica>) -> Self {
        Self { replica: Some(replica), ..self }
    }

    /// Also limits the rate of requests over the network.
    pub fn paced(self, clock: Arc<dyn Clock>) -> Self {
        Self { rates: Some(Arc::new(Rates::new(clock))), ..self }
    }

    /// Authenticates one request and applies the rate limit.
    async fn admit_paced(
        &self,
        caller: Option<Caller>,
        binding: Option<ChannelBinding>,
        headers: &HeaderMap,
    ) -> Result<Operator, HttpError> {
        let proof = headers
            .get(header::AUTHORIZATION)
            .and_then(|shown| TokenProof::parse(shown.to_str().ok()?));
        let admitted = match proof.zip(binding) {
            Some((proof, binding)) => self.identify_proven(&proof, &binding).await,
            None => self.admit(caller, headers).await,
        };
        let Some(rates) = &self.rates else { return admitted };
        let operator = admitted.map_err(|refusal| rates.deny(caller, refusal))?;
        let limit =
            |replica: &Arc<dyn Replica>| replica.tables().settings().api_requests_per_second;
        if matches!(caller, Some(Caller::Remote { .. })) {
            rates.admit(caller, &operator, self.replica.as_ref().map_or(0, limit))?;
        }

        Ok(operator)
    }

    /// Decides about one request.
    pub async fn admit(
        &self,
        caller: Option<Caller>,
        headers: &HeaderMap,
    ) -> Result<Operator, HttpError> {
        if let Some(shown) = headers.get(header::AUTHORIZATION) {
            let Some(text) = bearer(shown.as_bytes()) else {
                return Err(denied(
                    "the header Authorization is not `Bearer TOKEN`: send a token, or leave it out",
                ));
            };
            return self.identify(text).await;
        }

        match caller {
            Some(Caller::Local { uid }) if uid == 0 || uid == self.own_uid => {
                Ok(Operator::vouched(user_name(uid)))
            }
            Some(Caller::Local { uid }) => Err(denied(format!(
                "user {uid} may not use this socket: run as root or as user {}, \
                 or send the bearer token",
                self.own_uid
            ))),
            Some(Caller::Remote { .. }) | None => Err(denied(
                "no bearer token: send one of `saltern token create`, \
                 or the one in this master's api_token_file, as `Authorization: Bearer …`",
            )),
        }
    }

    /// Who shows the token `text`. One that was made at another master a moment ago is looked for
    /// again.
    pub async fn identify(&self, text: &[u8]) -> Result<Operator, HttpError> {
        if let Some(own) = &self.token
            && bool::from(text.ct_eq(own.as_bytes()))
        {
            return Ok(Operator::vouched(BOOTSTRAP_NAME));
        }

        let parsed = std::str::from_utf8(text).ok().filter(|text| text.starts_with(TOKEN_PREFIX));
        let token = parsed.and_then(|text| text.parse::<ApiToken>().ok()).ok_or_else(wrong)?;
        self.catch_up(token.id).await;
        self.held(token.id, |key| token.public_key().0.ct_eq(&key.0).into())
    }

    /// Who proves a token on the connection with this `binding`.
    async fn identify_proven(
        &self,
        proof: &TokenProof,
        binding: &ChannelBinding,
    ) -> Result<Operator, HttpError> {
        if self.token.as_ref().is_some_and(|own| proof.proves(&public_key_of(own), binding)) {
            return Ok(Operator::vouched(BOOTSTRAP_NAME));
        }
        let id = proof.id.ok_or_else(wrong)?;
        self.catch_up(id).await;
        self.held(id, |key| proof.proves(key, binding))
    }

    /// Asks a majority if the token `id` is not known here.
    async fn catch_up(&self, id: TokenId) {
        if let Some(replica) = &self.replica
            && replica.tables().token(id).is_none()
            && let Ok(_look) = self.looks.try_acquire()
        {
            // Whatever comes of it, what is known here decides.
            let _ = replica.confirm(LOOK_AGAIN_WITHIN).await;
        }
    }

    /// Whether an admitted operator still has access, and with which role: its token may have
    /// expired or been revoked since.
    pub fn renew(&self, operator: &Operator) -> Result<Operator, HttpError> {
        operator.token.map_or_else(|| Ok(operator.clone()), |id| self.held(id, |_| true))
    }

    /// Waits until an admitted operator loses access; for ever, if this master itself vouches for
    /// it.
    pub async fn until_ended(&self, operator: Operator) {
        if operator.token.is_none() {
            std::future::pending::<()>().await;
        }
        while self.renew(&operator).is_ok() {
            tokio::time::sleep(RENEW_EVERY).await;
        }
    }

    /// The owner of the token `id`, if what the caller showed `fits` its public key.
    fn held(
        &self,
        id: TokenId,
        fits: impl FnOnce(&PublicKey) -> bool,
    ) -> Result<Operator, HttpError> {
        let Some(replica) = &self.replica else { return Err(unknown(id)) };
        let Some(held) = replica.tables().token(id) else { return Err(unknown(id)) };
        if !fits(&held.public_key) {
            return Err(unknown(id));
        }

        let record = held.record;

        // The newest of what is known of time: an idle truth stands still, and this master may lag.
        if replica.now().max(replica.tables().time()) >= record.expires {
            let message = format!(
                "the token {id} ({}) ended at {}: ask an admin for another one",
                record.name, record.expires
            );
            return Err(denied(message));
        }

        Ok(Operator {
            sight: record.grant.sight(),
            name: record.name,
            role: record.grant.role,
            token: Some(id),
        })
    }
}

fn denied(message: impl Into<String>) -> HttpError {
    HttpError::new(ApiErrorCode::Denied, message)
}

fn wrong() -> HttpError {
    denied(
        "the bearer token is wrong: use one of `saltern token create`, \
         or the one in this master's api_token_file",
    )
}

/// The same whether there is no such token, or its secret is another one.
fn unknown(id: TokenId) -> HttpError {
    denied(format!(
        "the bearer token {id} is unknown, was revoked or has ended: ask an admin for another one"
    ))
}

/// What stands behind `Bearer `.
fn bearer(authorization: &[u8]) -> Option<&[u8]> {
    let (scheme, shown) = authorization.split_at_checked(b"Bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then_some(shown)
}

/// Puts the [`Operator`] into the request, or refuses it.
pub async fn authorise(
    State(authenticator): State<Authenticator>,
    mut request: Request,
    next: Next,
) -> Response {
    let caller = request.extensions().get::<Caller>().copied();
    let binding = request.extensions().get::<ChannelBinding>().copied();
    match authenticator.admit_paced(caller, binding, request.headers()).await {
        Ok(operator) => {
            request.extensions_mut().insert(operator);
            next.run(request).await
        }
        // A rate-limited client must not fill the log as well.
        Err(refusal) if refusal.0.code == ApiErrorCode::Busy => refusal.into_response(),
        Err(refusal) => {
            tracing::warn!(
                ?caller,
                path = request.uri().path(),
                reason = refusal.0.message,
                "refused a request"
            );
            refusal.into_response()
        }
    }
}

/// Refuses a caller with less than the role that is needed, and notes that it tried.
pub async fn require(
    State((needs, consensus)): State<(Role, Consensus)>,
    Extension(operator): Extension<Operator>,
    request: Request,
    next: Next,
) -> Response {
    match operator.require(needs) {
        Ok(()) => next.run(request).await,
        Err(refusal) => {
            let path = request.uri().path();
            tracing::warn!(operator = operator.name, role = %operator.role, %needs, path, "refused a request");
            let target = format!("{} {path}", request.method());
            consensus
                .note_denied(operator.actor(), "api.ask".into(), target, refusal.0.message.clone())
                .await;
            refusal.into_response()
        }
    }
}

/// The name of a user of this machine, from `/etc/passwd`; `uid N` if it is not there.
fn user_name(uid: u32) -> String {
    let named = |line: &str| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)? == uid.to_string()).then(|| name.to_owned())
    };
    let passwd = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    passwd.lines().find_map(named).unwrap_or_else(|| format!("uid {uid}"))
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

    fn make(master: &MemoryReplica, grant: Grant, ttl_ms: u64) {
        let id = token().id;
        let public_key = token().public_key();
        let create = AccessCommand::Create { id, public_key, name: "ci".into(), grant, ttl_ms };
        master.apply(Command::Access(create), None).applied.expect("made");
    }

    fn bearer(text: &str) -> HeaderMap {
        let value = HeaderValue::from_str(&format!("Bearer {text}")).expect("a header");
        HeaderMap::from_iter([(header::AUTHORIZATION, value)])
    }

    async fn ask(authenticator: &Authenticator, text: &str) -> Result<Operator, ApiErrorCode> {
        authenticator.admit(None, &bearer(text)).await.map_err(|HttpError(failure)| failure.code)
    }

    #[tokio::test]
    async fn a_token_of_the_truth_says_who_asks_until_it_ends() {
        let masters = MemoryReplica::bootstrap(2);
        let authenticator = Authenticator::new(None, 990).over(masters[1].replica());
        let text = token().text();
        assert_eq!(
            ask(&authenticator, &text).await,
            Err(ApiErrorCode::Denied),
            "it does not exist yet"
        );

        // This master has not applied it: it asks a majority before it says that there is none.
        masters[1].hold();
        make(&masters[0], Grant::viewer(), 1_000_000);
        let who = ask(&authenticator, &text).await.expect("it was made");
        assert_eq!(
            (who.name.as_str(), who.role, who.token),
            ("ci", Role::Viewer, Some(token().id))
        );
        assert_eq!(authenticator.renew(&who), Ok(who.clone()));

        for stays in [who.clone(), Operator::vouched("root")] {
            let ended =
                tokio::time::timeout(Duration::from_millis(50), authenticator.until_ended(stays))
                    .await;
            assert!(ended.is_err(), "a stream goes on as long as its token is good");
        }

        let other = format!("{}0", &text[..text.len() - 1]);
        assert_ne!(other, text);
        for wrong in [other.as_str(), "slt_", &text[1..], &token().id.to_string()] {
            assert_eq!(ask(&authenticator, wrong).await, Err(ApiErrorCode::Denied), "{wrong}");
        }

        let forbidden = who.require(Role::Admin).expect_err("it looks");
        assert_eq!(forbidden.0.code, ApiErrorCode::Forbidden);
        assert!(forbidden.0.message.contains("ci has the role viewer"), "{forbidden:?}");
        assert_eq!(who.require(Role::Viewer), Ok(()));

        masters[0]
            .apply(Command::Access(AccessCommand::Revoke { id: token().id }), None)
            .applied
            .expect("revoked");
        assert_eq!(ask(&authenticator, &text).await, Err(ApiErrorCode::Denied));
        assert!(authenticator.renew(&who).is_err(), "a session ends with its token");
        tokio::time::timeout(Duration::from_secs(60), authenticator.until_ended(who))
            .await
            .expect("so does a stream");
    }

    #[tokio::test]
    async fn a_token_ends_by_itself_although_nothing_is_written() {
        let masters = MemoryReplica::bootstrap(1);
        let authenticator = Authenticator::new(None, 990).over(masters[0].replica());
        make(&masters[0], Grant::admin(), 1_000);
        let ended = async {
            while ask(&authenticator, &token().text()).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), ended).await.expect("its second is over");
        assert!(
            masters[0].replica().tables().token(token().id).is_some(),
            "no tick has forgotten it"
        );
    }
}
