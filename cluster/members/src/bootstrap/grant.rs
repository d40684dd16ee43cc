//! The other half of joining, at a master of the cluster: makes join tokens, answers machines that
//! bring one, and masters that rejoin after losing their data.
//!
//! ```text
//!   Join (token's hash, name, key) ─▶ id ─▶ a certificate, signed by a majority ─▶ Directory + 1 ─▶ one for TLS ─▶ grant
//!   Rejoin (proved id, name, key)  ─▶ id ─▶ the same; the new id stands where the proved one stood
//! ```
//!
//! **Invariants.** Only a joiner that signed with the key it names is given anything: names, keys
//! and addresses are public. The truth decides whether a token is good, and gives out the id,
//! before anything is signed. Every step is harmless to repeat: the same key gets the same id under
//! the same token, and a master list that names the joiner already is left alone.
//!
//! **It refuses** to change anything about a master that serves.

use super::init::WEIGHT_ORDINARY;
use super::token;
use crate::master_list::{PlaceError, place, settle};
use saltern_config::{Host, Name};
use saltern_consensus::handle::ProposeRequest;
use saltern_consensus::mesh::message::RejoinRequest;
use saltern_consensus::pki::signer::{CaError, Signable, certificate_of};
use saltern_consensus::pki::{Bearer, Credentials};
use saltern_consensus::replica::Replica;
use saltern_store::command::{Command, CommandError, MasterCommand, Reply};
use saltern_store::view::JoinedMaster;
use saltern_wire::access::{Actor, Role};
use saltern_wire::api::{
    ApiError, ApiErrorCode, JoinGrant, JoinRequest, JoinToken, JoinTokenRequest, JoinTokenView,
    Joiner,
};
use saltern_wire::crypto::{SignatureError, Signed};
use saltern_wire::limits::MASTERS_MAX;
use saltern_wire::master::{Endpoints, MasterList, MasterRecord, MasterState};
use saltern_wire::{LogIndex, MasterId, RequestId};
use std::time::Duration;
use zeroize::Zeroizing;

/// Directories that one join builds before it gives up: each one lost to another change of the
/// master list meanwhile.
const MASTER_LIST_ATTEMPTS: u32 = 16;

/// Longest life of a join token, in milliseconds: seven days.
pub const TOKEN_TTL_MS_MAX: u64 = 7 * 24 * 3600 * 1000;

/// How long a master may take to make sure that it knows every token.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// Makes a join token on behalf of `actor`. A retry under the same request id prints the same
/// token.
pub async fn create_token(
    replica: &dyn Replica,
    actor: Option<Actor>,
    credentials: &Credentials,
    request: &JoinTokenRequest,
    name: RequestId,
) -> Result<(JoinTokenView, LogIndex), ApiError> {
    if !(1..=TOKEN_TTL_MS_MAX).contains(&request.ttl_ms) {
        let message =
            format!("a token cannot live for {} ms: use 1 to {TOKEN_TTL_MS_MAX}", request.ttl_ms);
        return Err(ApiError::new(ApiErrorCode::Invalid, message));
    }

    let master_list = master_list(replica)?;
    let state_secret = state_secret(replica, credentials)?;
    let secret = token::secret(&state_secret, name);
    let command = MasterCommand::Token {
        secret_hash: token::secret_hash(&secret),
        ttl_ms: request.ttl_ms,
        uses: request.uses,
    };
    let write = ProposeRequest::control(Command::Master(command)).with_id(name).on_behalf_of(actor);
    let committed = replica.propose(write).await?;
    let Reply::Token { expires } = committed.applied? else { return Err(unexpected()) };

    // A retry after the state secret was changed: what the first one made has ended, and its secret
    // is another one.
    if replica.tables().token_ends(&token::secret_hash(&secret))?.is_none() {
        let message = "the token that this request made has ended, \
                       because the state secret was changed: draw a new one";
        return Err(ApiError::new(ApiErrorCode::Conflict, message));
    }

    let addresses = master_list.masters.iter().map(|master| master.endpoints.api.clone()).collect();
    let token = token::write(&JoinToken {
        addresses,
        ca_fingerprint: credentials.ca_fingerprint(),
        secret,
    });
    Ok((JoinTokenView { token, expires }, committed.revision))
}

/// A machine that proved that it holds the key it names, and that it may become a master.
pub struct Applicant<'a> {
    joiner: &'a Joiner,
    right: Right,
}

/// Why a machine may become a master.
enum Right {
    /// It brings the join token whose secret has this BLAKE3 hash.
    Token([u8; 32]),
    /// It was this master and lost its data.
    Was(MasterId),
}

/// Admits a joiner that holds its key and brings a good token. Any machine may ask: nothing is
/// written here, so that strangers do not make the log grow.
pub async fn examine_join<'a>(
    replica: &dyn Replica,
    request: &'a JoinRequest,
) -> Result<Applicant<'a>, ApiError> {
    check(&request.joiner)?;
    let joiner = request.verify().map_err(|error| forged(&request.joiner, &error))?;
    require_level(replica, joiner)?;
    let secret_hash = token::secret_hash(&request.secret);
    require_token(replica, &secret_hash, joiner).await?;
    Ok(Applicant { joiner, right: Right::Token(secret_hash) })
}

/// Lets through a master that lost its data, was `gone` by the certificate of its connection, and
/// holds its fresh key.
pub fn examine_rejoin<'a>(
    replica: &dyn Replica,
    gone: MasterId,
    request: &'a RejoinRequest,
) -> Result<Applicant<'a>, ApiError> {
    check(&request.joiner)?;
    let joiner = request.verify(gone).map_err(|error| forged(&request.joiner, &error))?;
    require_level(replica, joiner)?;

    // Apply decides all the same; what it refuses stands in the log.
    let again = |joined: &JoinedMaster| {
        joined.replaces == Some(gone) && joined.public_key == joiner.public_key && !joined.serves()
    };
    if master_list(replica)?.master(gone).is_none()
        && !replica.tables().masters()?.iter().any(again)
    {
        let message = format!(
            "the master {gone} is not in the master list (any more): join again with a token"
        );
        return Err(ApiError::new(ApiErrorCode::Denied, message));
    }

    Ok(Applicant { joiner, right: Right::Was(gone) })
}

fn forged(joiner: &Joiner, error: &SignatureError) -> ApiError {
    let message = format!(
        "{} does not hold the key that it names ({error}): run `saltern-master join` there",
        joiner.name
    );
    ApiError::new(ApiErrorCode::Denied, message)
}

/// Makes a master of an applicant: an id, certificates, a place in the master list, the state
/// secret. Asked again, it gives the same until that master serves.
pub async fn issue(
    replica: &dyn Replica,
    credentials: &Credentials,
    applicant: &Applicant<'_>,
    request: Option<RequestId>,
) -> Result<(JoinGrant, LogIndex), ApiError> {
    let Applicant { joiner, right } = applicant;
    let name = joiner.name.clone();
    let public_key = joiner.public_key;
    let (command, gone) = match *right {
        Right::Token(secret_hash) => (MasterCommand::Join { secret_hash, name, public_key }, None),
        Right::Was(gone) => (MasterCommand::Rejoin { gone, name, public_key }, Some(gone)),
    };

    // This master vouches for it, so that its coming stands in the audit log.
    let actor = Actor { name: joiner.name.clone(), role: Role::Admin, token: None };
    let write =
        ProposeRequest::control(Command::Master(command)).with_id(request).on_behalf_of(actor);
    let joined = replica.propose(write).await?;
    let Reply::Joined { master } = joined.applied? else { return Err(unexpected()) };
    let granted = admit(replica, credentials, joiner, gone, master, joined.revision).await?;
    if let Some(gone) = gone {
        tracing::warn!(%gone, %master, name = joiner.name, "a master that lost its data comes back under a fresh id");
    }

    Ok(granted)
}

/// Certifies the newcomer under the id that the truth gave it, and puts it into the master list.
async fn admit(
    replica: &dyn Replica,
    credentials: &Credentials,
    newcomer: &Joiner,
    gone: Option<MasterId>,
    master: MasterId,
    joined: LogIndex,
) -> Result<(JoinGrant, LogIndex), ApiError> {
    let state = replica.tables();
    let busy = |error: CaError| ApiError::new(ApiErrorCode::Busy, error.to_string());
    let signature = replica.sign(&Signable::Certificate(master)).await?;
    let certificate = Signed::with(&certificate_of(state, master).map_err(busy)?, signature);
    let record = MasterRecord {
        id: master,
        name: newcomer.name.clone(),
        state: MasterState::Joining,
        endpoints: newcomer.endpoints.clone(),
        region: newcomer.region.clone(),
        zone: newcomer.zone.clone(),
        weight: WEIGHT_ORDINARY,
        certificate: certificate.clone(),
        public_key: newcomer.public_key,
        role: saltern_wire::master::Role::Voter,
    };

    let (master_list, revision) = enter(replica, record, gone, joined).await?;
    let signature = replica.sign(&Signable::Tls(master)).await?;
    let public_key = &newcomer.public_key;
    let endpoints = &newcomer.endpoints;
    let bearer = Bearer { cluster: credentials.cluster, master, public_key, endpoints };
    let pki = |error: saltern_consensus::pki::PkiError| {
        ApiError::new(ApiErrorCode::Internal, error.to_string())
    };
    let tls = bearer.tls_certificate_pem(&credentials.ca, &|_| signature).map_err(pki)?;

    // Signing takes time, and the joiner may have been removed meanwhile. It must not get the
    // secret that followed.
    let secret = state_secret(replica, credentials)?;
    if signed_master_list(replica)?.1.master(master).is_none() {
        let message =
            format!("the master {master} left the master list meanwhile: join again with a token");
        return Err(ApiError::new(ApiErrorCode::Conflict, message));
    }

    tracing::info!(%master, name = newcomer.name, "gave a joining master its certificates");
    let grant = JoinGrant {
        cluster: credentials.cluster,
        master,
        ca: credentials.ca,
        ca_certificate_pem: credentials.ca_certificate_pem.clone(),
        tls_certificate_pem: tls,
        certificate,
        state_secret: hex::encode(secret.as_slice()),
        master_list,
        level: replica.tables().level(),
    };

    Ok((grant, revision))
}

/// Refuses a machine whose program does not know what this cluster writes: it would stop at the
/// first entry of that sort.
fn require_level(replica: &dyn Replica, joiner: &Joiner) -> Result<(), ApiError> {
    let needs = replica.tables().level();
    let level = joiner.level;
    if level >= needs {
        return Ok(());
    }

    let message = format!(
        "{} cannot join: its version of Saltern knows feature level {level}, \
         this cluster stands at {needs}; install the version of the other masters there and join \
         again",
        joiner.name
    );
    Err(ApiError::new(ApiErrorCode::Conflict, message))
}

/// Refuses a token that is unknown or expired, without a proposal: the path needs no
/// authentication, and strangers must not make the log grow. Apply decides all the same. A joiner
/// that was given its id under this token may ask again until it serves.
async fn require_token(
    replica: &dyn Replica,
    secret_hash: &[u8; 32],
    joiner: &Joiner,
) -> Result<(), ApiError> {
    let state = replica.tables();
    let good = || -> Result<bool, ApiError> {
        let known = |joined: &JoinedMaster| {
            let same = joined.public_key == joiner.public_key && joined.name == joiner.name;
            same && joined.token.as_ref() == Some(secret_hash) && !joined.serves()
        };
        let ends = state.token_ends(secret_hash)?;
        Ok(ends.is_some_and(|ends| ends > state.time()) || state.masters()?.iter().any(known))
    };

    if good()? {
        return Ok(());
    }

    // Made a moment ago through another master, perhaps.
    replica.confirm(CONFIRM_TIMEOUT).await?;
    if good()? {
        return Ok(());
    }

    let message = "the join token is unknown, used up or over: make a new one with `saltern \
                   cluster join-token`";
    Err(ApiError::new(ApiErrorCode::Denied, message))
}

/// Puts `record` into the master list, in the place of the master `gone` if there is one, unless it
/// is there already.
async fn enter(
    replica: &dyn Replica,
    mut record: MasterRecord,
    gone: Option<MasterId>,
    joined: LogIndex,
) -> Result<(Signed<MasterList>, LogIndex), ApiError> {
    for _ in 0..MASTER_LIST_ATTEMPTS {
        // Another one that was decided on goes first.
        settle(replica).await?;

        let (in_place, mut next) = signed_master_list(replica)?;
        if let Some(held) = next.masters.iter_mut().find(|held| held.id == record.id) {
            if held.state != MasterState::Joining || held.public_key != record.public_key {
                let message = format!(
                    "the master {} ({}) serves: a join changes nothing about it",
                    held.name, held.id
                );
                return Err(ApiError::new(ApiErrorCode::Conflict, message));
            }

            if held.endpoints == record.endpoints {
                return Ok((in_place, joined.max(replica.revision())));
            }

            // It asks again after a change of its configuration; what operators want of it stays as
            // it is.
            *held = MasterRecord {
                state: held.state,
                weight: held.weight,
                role: held.role,
                ..record.clone()
            };
        } else {
            if let Some(gone) = gone {
                let Some(gone) = next.retire(gone) else {
                    let message = format!(
                        "the master {gone} left the master list meanwhile: join again with a token"
                    );
                    return Err(ApiError::new(ApiErrorCode::Conflict, message));
                };
                (record.weight, record.role) = (gone.weight, gone.role);
            }

            next.masters.push(record.clone());
            next.masters.sort_by_key(|master| master.id);
        }

        if next.masters.len() > MASTERS_MAX {
            let message = format!(
                "the cluster has {MASTERS_MAX} masters, which is all it may have: remove one first"
            );
            return Err(ApiError::new(ApiErrorCode::Conflict, message));
        }

        next.version += 1;
        match place(replica, None, &next, None).await {
            // The next round finds it, in place and signed.
            Ok(()) => {}
            // Another request changed it meanwhile, and this master has applied that by now.
            Err(PlaceError::Refused(CommandError::Conflict(_))) => {}
            Err(error) => return Err(error.into()),
        }
    }

    Err(ApiError::new(
        ApiErrorCode::Busy,
        "the master list keeps changing: try again with the same token",
    ))
}

/// Whether what a joiner says of itself makes sense at all; the truth decides the rest.
pub fn check(joiner: &Joiner) -> Result<(), ApiError> {
    let invalid = |cause: String| ApiError::new(ApiErrorCode::Invalid, cause);
    for name in [&joiner.name, &joiner.region, &joiner.zone] {
        Name::parse(name).map_err(invalid)?;
    }

    let Endpoints { fanout, session, mesh, api } = &joiner.endpoints;
    for address in [fanout, session, mesh, api] {
        Host::parse(address.host()).map_err(invalid)?;
        let unspecified =
            address.host().parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_unspecified());
        if address.port() == 0 || unspecified {
            return Err(invalid(format!(
                "no peer can reach {address}: set `advertise` to a real address and port"
            )));
        }
    }

    if let Some(host) = joiner.endpoints.reserved_host() {
        return Err(invalid(format!(
            "{host} ends in .saltern, which masters call each other by: `advertise` another name"
        )));
    }

    Ok(())
}

/// The newest master list, as it is signed and as it reads.
fn signed_master_list(replica: &dyn Replica) -> Result<(Signed<MasterList>, MasterList), ApiError> {
    let signed = replica.tables().master_list().ok_or_else(not_bootstrapped)?;
    let malformed =
        |error| ApiError::new(ApiErrorCode::Internal, format!("the master list: {error}"));
    let read = signed.peek().map_err(malformed)?;
    Ok((signed, read))
}

/// The newest master list.
fn master_list(replica: &dyn Replica) -> Result<MasterList, ApiError> {
    signed_master_list(replica).map(|(_, master_list)| master_list)
}

/// The state secret in force.
fn state_secret(
    replica: &dyn Replica,
    credentials: &Credentials,
) -> Result<Zeroizing<[u8; 32]>, ApiError> {
    let Some(ca) = replica.tables().ca() else { return Err(not_bootstrapped()) };
    let message =
        "this master has not been given the newest state secret yet: try again, or ask another one";
    credentials.ring.in_force(&ca).ok_or_else(|| ApiError::new(ApiErrorCode::Busy, message))
}

fn not_bootstrapped() -> ApiError {
    ApiError::new(
        ApiErrorCode::NoQuorum,
        "this master has not caught up with its cluster yet: try again, or ask another one",
    )
}

/// A reply of another sort than the command's: the request id was used before, for another write.
fn unexpected() -> ApiError {
    ApiError::new(
        ApiErrorCode::Conflict,
        "this request id named another write before: draw a new one",
    )
}
