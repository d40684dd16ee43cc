//! The cluster's side of joining.
//!
//! This module creates join tokens. It also serves machines that present a token, and masters that
//! rejoin after losing their data.
//!
//! A join has these steps. The log assigns an id, and a majority signs the master's certificate.
//! The master is added to the master list, and a majority signs its TLS certificate. The joiner
//! then receives all of this as a grant. A rejoin is the same, except that the old master's
//! certificate replaces the token, and the new id replaces the old one in the list.
//!
//! **Invariants.** Names, keys and addresses are public, so a joiner gets nothing unless it has
//! signed its request with the key that it names. The state machine validates the token and assigns
//! the id before anything is signed. Every step is idempotent: the same key and token get the same
//! id, and a master list that already contains the joiner is left alone. A join never changes a
//! master that is already serving.

use super::init::DEFAULT_MASTER_WEIGHT;
use super::token;
use crate::master_list::{MasterListChangeError, change_master_list, install_planned_list};
use saltern_api_types::{
    ApiError, ApiErrorCode, JoinGrant, JoinRequest, JoinToken, JoinTokenRequest, JoinTokenView,
    Joiner,
};
use saltern_config::{Host, Name};
use saltern_consensus::handle::ProposeRequest;
use saltern_consensus::mesh::message::RejoinRequest;
use saltern_consensus::pki::signer::{CaError, Signable, certificate_of};
use saltern_consensus::pki::{CertificateSubject, Credentials};
use saltern_consensus::replica::Replica;
use saltern_model::access::{Actor, Role};
use saltern_store::command::{Command, MasterCommand, RefusalKind, Reply};
use saltern_store::view::JoinedMaster;
use saltern_wire::crypto::{SignatureError, Signed};
use saltern_wire::limits::MASTERS_MAX;
use saltern_wire::master::{Endpoints, MasterList, MasterRecord, MasterState};
use saltern_wire::time::human_millis;
use saltern_wire::{LogIndex, MasterId, RequestId};
use std::time::Duration;
use zeroize::Zeroizing;

/// The number of times that a join tries to update the master list before it gives up. An attempt
/// fails when it conflicts with a concurrent change of the list.
const MASTER_LIST_ATTEMPTS: u32 = 16;

/// The maximum lifetime of a join token, in milliseconds: seven days.
pub const TOKEN_TTL_MS_MAX: u64 = 7 * 24 * 3600 * 1000;

/// The time that a master may spend catching up with the majority before it refuses a join token as
/// unknown.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// Creates a join token on behalf of `actor`, and returns it with the log index of its creation. A
/// retry with the same `request_id` returns the same token.
///
/// Fails with `Invalid` if the lifetime is out of range. Fails with `Conflict` if `request_id` was
/// used for another write, or if the cluster's encryption key (the state secret), from which tokens
/// are derived, has changed since the first attempt. Also fails if the proposal is refused or
/// cannot be committed.
pub async fn create_token(
    replica: &dyn Replica,
    actor: Option<Actor>,
    credentials: &Credentials,
    request: &JoinTokenRequest,
    request_id: RequestId,
) -> Result<(JoinTokenView, LogIndex), ApiError> {
    if !(1..=TOKEN_TTL_MS_MAX).contains(&request.ttl_ms) {
        let message = format!(
            "invalid lifetime for a join token: {}; use a lifetime above zero and up to {}",
            human_millis(request.ttl_ms),
            human_millis(TOKEN_TTL_MS_MAX)
        );
        return Err(ApiError::new(ApiErrorCode::Invalid, message));
    }

    // Derive the token's secret from the request id, and commit only its hash.
    let master_list = master_list(replica)?;
    let state_secret = state_secret(replica, credentials)?;
    let secret = token::secret(&state_secret, request_id);
    let command = MasterCommand::Token {
        secret_hash: token::secret_hash(&secret),
        ttl_ms: request.ttl_ms,
        uses: request.uses,
    };
    let proposal =
        ProposeRequest::control(Command::Master(command)).with_id(request_id).on_behalf_of(actor);
    let committed = replica.propose(proposal).await?;
    let Reply::Token { expires } = committed.applied? else { return Err(request_id_reused()) };

    // If the state secret changed before a retry, the first attempt's token is no longer valid, and
    // the secret derived here was never committed.
    if replica.tables().join_token_expiry(&token::secret_hash(&secret))?.is_none() {
        // The message means that the first attempt's token has become invalid.
        let message = "the join token that this request created is no longer valid, because the \
                       cluster encryption key was rotated or an admin has lost access; create a \
                       new one with `saltern cluster join-token`";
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

/// A machine that has proved that it holds the key it names, and that it is authorised to become a
/// master.
pub struct Applicant<'a> {
    joiner: &'a Joiner,
    authorization: JoinAuthorization,
}

/// The basis on which a machine may become a master.
enum JoinAuthorization {
    /// The machine has a join token whose secret has this BLAKE3 hash.
    Token([u8; 32]),
    /// The machine used to be this master and has lost its data.
    FormerMaster(MasterId),
}

/// Validates a join request, and returns the applicant to pass to [`issue`].
///
/// Any machine can send such a request, so this function writes nothing to the log.
///
/// Fails with `Invalid` for a malformed name or address, `Denied` for a bad signature or token, and
/// `Conflict` if the joiner's feature level is too low. Also fails if an unknown token cannot be
/// checked for lack of a quorum.
pub async fn validate_join<'a>(
    replica: &dyn Replica,
    request: &'a JoinRequest,
) -> Result<Applicant<'a>, ApiError> {
    check(&request.joiner)?;
    let joiner =
        request.verify().map_err(|error| invalid_signature_error(&request.joiner, &error))?;
    require_level(replica, joiner)?;
    let secret_hash = token::secret_hash(&request.secret);
    require_token(replica, &secret_hash, joiner).await?;
    Ok(Applicant { joiner, authorization: JoinAuthorization::Token(secret_hash) })
}

/// Validates the request of a master that has lost its data, and returns the applicant to pass to
/// [`issue`]. `old_id` is the master id in the certificate of its connection.
///
/// Fails with `Invalid` for a malformed name or address, and with `Conflict` if its feature level
/// is too low. Fails with `Denied` if the request is not signed with the new key, or if `old_id` is
/// no longer a member.
pub fn validate_rejoin<'a>(
    replica: &dyn Replica,
    old_id: MasterId,
    request: &'a RejoinRequest,
) -> Result<Applicant<'a>, ApiError> {
    check(&request.joiner)?;
    let joiner =
        request.verify(old_id).map_err(|error| invalid_signature_error(&request.joiner, &error))?;
    require_level(replica, joiner)?;

    // The old id must be in the master list, unless this repeats a rejoin that already replaced it.
    // The state machine checks this too, but a refusal there would cost a log entry.
    let is_retry = |joined: &JoinedMaster| {
        joined.replaces == Some(old_id)
            && joined.public_key == joiner.public_key
            && !joined.is_serving()
    };
    if master_list(replica)?.master(old_id).is_none()
        && !replica.tables().masters()?.iter().any(is_retry)
    {
        let message = format!(
            "master {old_id} cannot rejoin because it is not in the master list; empty its data \
             directory and run `saltern-master join` with a new token"
        );
        return Err(ApiError::new(ApiErrorCode::Denied, message));
    }

    Ok(Applicant { joiner, authorization: JoinAuthorization::FormerMaster(old_id) })
}

/// Returns the error for a join request whose signature does not match the key that it names.
fn invalid_signature_error(joiner: &Joiner, error: &SignatureError) -> ApiError {
    let message = format!(
        "the join request of {} has an invalid signature ({error}); run `saltern-master join` on \
         that machine",
        joiner.name
    );
    ApiError::new(ApiErrorCode::Denied, message)
}

/// Admits `applicant` as a master. Returns its grant with the log index of the change. `request` is
/// the request id that makes a retry idempotent.
///
/// The applicant is added to the master list, and its grant contains its id, its certificates and
/// the key for secrets in the replicated state. Repeated requests get the same result until that
/// master starts serving.
///
/// Fails if the state machine refuses the applicant, if no quorum commits or signs, or if the
/// master list is full or keeps changing.
pub async fn issue(
    replica: &dyn Replica,
    credentials: &Credentials,
    applicant: &Applicant<'_>,
    request: Option<RequestId>,
) -> Result<(JoinGrant, LogIndex), ApiError> {
    let Applicant { joiner, authorization } = applicant;
    let name = joiner.name.clone();
    let public_key = joiner.public_key;

    // Only a master that rejoins after losing its data has a former id.
    let (command, former_id) = match *authorization {
        JoinAuthorization::Token(secret_hash) => {
            (MasterCommand::Join { secret_hash, name, public_key }, None)
        }
        JoinAuthorization::FormerMaster(former_id) => {
            (MasterCommand::Rejoin { former_id, name, public_key }, Some(former_id))
        }
    };

    // This master proposes the command in the joiner's name, so that the join appears in the audit
    // log.
    let actor = Actor { name: joiner.name.clone(), role: Role::Admin, token: None };
    let proposal =
        ProposeRequest::control(Command::Master(command)).with_id(request).on_behalf_of(actor);
    let joined = replica.propose(proposal).await?;
    let Reply::Joined { master } = joined.applied? else { return Err(request_id_reused()) };
    let granted = admit(replica, credentials, joiner, former_id, master, joined.revision).await?;
    if let Some(former_id) = former_id {
        tracing::warn!(
            %former_id,
            %master,
            name = joiner.name,
            "a master that lost its data is rejoining under a new id; no action is needed if \
             someone ran `saltern-master rejoin` on it"
        );
    }

    Ok(granted)
}

/// Issues certificates for `newcomer` under its assigned id `master`, and adds it to the master
/// list. Returns its grant (the credentials that it needs to start) with the log index of the
/// change.
///
/// `replaced` is the newcomer's old id in a rejoin. `joined_at` is the log index at which the new
/// id was assigned.
async fn admit(
    replica: &dyn Replica,
    credentials: &Credentials,
    newcomer: &Joiner,
    replaced: Option<MasterId>,
    master: MasterId,
    joined_at: LogIndex,
) -> Result<(JoinGrant, LogIndex), ApiError> {
    // Have a majority sign the master's certificate, and add the master to the list.
    let tables = replica.tables();
    let busy = |error: CaError| ApiError::new(ApiErrorCode::Busy, error.to_string());
    let signature = replica.sign(&Signable::Certificate(master)).await?;
    let certificate = Signed::from_parts(&certificate_of(tables, master).map_err(busy)?, signature);
    let record = MasterRecord {
        id: master,
        name: newcomer.name.clone(),
        state: MasterState::Joining,
        endpoints: newcomer.endpoints.clone(),
        region: newcomer.region.clone(),
        zone: newcomer.zone.clone(),
        weight: DEFAULT_MASTER_WEIGHT,
        certificate: certificate.clone(),
        public_key: newcomer.public_key,
        role: saltern_wire::master::Role::Voter,
    };

    let (master_list, revision) = add_to_master_list(replica, record, replaced, joined_at).await?;

    // Have a majority sign the TLS certificate.
    // `tls_certificate_pem` takes a signing callback. Here it just returns the majority's
    // signature.
    let signature = replica.sign(&Signable::Tls(master)).await?;
    let public_key = &newcomer.public_key;
    let endpoints = &newcomer.endpoints;
    let subject =
        CertificateSubject { cluster: credentials.cluster, master, public_key, endpoints };
    let internal_error = |error: saltern_consensus::pki::PkiError| {
        ApiError::new(ApiErrorCode::Internal, error.to_string())
    };
    let tls =
        subject.tls_certificate_pem(&credentials.ca, &|_| signature).map_err(internal_error)?;

    // Signing takes time, and the joiner may have been removed meanwhile. In that case it must not
    // get the state secret that was introduced after its removal.
    let secret = state_secret(replica, credentials)?;
    let (_, current_list) = signed_master_list(replica)?;
    if current_list.master(master).is_none() {
        let message = format!(
            "master {master} was removed from the master list while it was joining; run \
             `saltern-master join` again with a new token"
        );
        return Err(ApiError::new(ApiErrorCode::Conflict, message));
    }

    tracing::info!(%master, name = newcomer.name, "issued certificates to a joining master");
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

/// Fails with `Conflict` if the joiner's feature level is below the cluster's. Such a master would
/// stop at the first log entry that it does not understand.
fn require_level(replica: &dyn Replica, joiner: &Joiner) -> Result<(), ApiError> {
    let cluster_level = replica.tables().level();
    let level = joiner.level;
    if level >= cluster_level {
        return Ok(());
    }

    let message = format!(
        "{} cannot join: its version of Saltern supports feature level {level}, but the cluster \
         is at level {cluster_level}; install the version that the other masters run, and join \
         again",
        joiner.name
    );
    Err(ApiError::new(ApiErrorCode::Conflict, message))
}

/// Fails with `Denied` unless the join token is valid. A joiner that already got its id with this
/// token may repeat its request until it starts serving.
///
/// The state machine checks the token too. This earlier check avoids a proposal, because the route
/// is unauthenticated and strangers must not be able to grow the log.
async fn require_token(
    replica: &dyn Replica,
    secret_hash: &[u8; 32],
    joiner: &Joiner,
) -> Result<(), ApiError> {
    let tables = replica.tables();
    let is_valid = || -> Result<bool, ApiError> {
        let is_retry = |joined: &JoinedMaster| {
            let same = joined.public_key == joiner.public_key && joined.name == joiner.name;
            same && joined.token.as_ref() == Some(secret_hash) && !joined.is_serving()
        };
        let expires = tables.join_token_expiry(secret_hash)?;
        Ok(expires.is_some_and(|expires| expires > tables.time())
            || tables.masters()?.iter().any(is_retry))
    };

    if is_valid()? {
        return Ok(());
    }

    // The token may have just been created at another master, so catch up and check again.
    replica.confirm(CONFIRM_TIMEOUT).await?;
    if is_valid()? {
        return Ok(());
    }

    let message = "the join token is unknown, used up or expired; create a new one with `saltern \
                   cluster join-token`";
    Err(ApiError::new(ApiErrorCode::Denied, message))
}

/// Adds `record` to the master list, replacing the master `replaced` if given. Returns the signed
/// list that contains it, and a log index that covers both this change and `joined_at`, the index
/// at which the master's id was assigned.
///
/// If the master is already listed as joining, only its addresses and location are updated. Retries
/// when the list changes concurrently.
async fn add_to_master_list(
    replica: &dyn Replica,
    mut record: MasterRecord,
    replaced: Option<MasterId>,
    joined_at: LogIndex,
) -> Result<(Signed<MasterList>, LogIndex), ApiError> {
    for _ in 0..MASTER_LIST_ATTEMPTS {
        // Finish any change of the list that is already planned.
        install_planned_list(replica).await?;

        let (current, mut next) = signed_master_list(replica)?;
        if let Some(listed) = next.masters.iter_mut().find(|listed| listed.id == record.id) {
            // A join must not alter a master that already serves, or one that has another key.
            if listed.state != MasterState::Joining || listed.public_key != record.public_key {
                let message = format!(
                    "master {} ({}) is already a member of the cluster, and joining again cannot \
                     change it; to replace it, remove it first with `saltern cluster remove`",
                    listed.name, listed.id
                );
                return Err(ApiError::new(ApiErrorCode::Conflict, message));
            }

            if listed.endpoints == record.endpoints {
                return Ok((current, joined_at.max(replica.revision())));
            }

            // The joiner is retrying with new addresses. Keep the state, weight and role that
            // operators may have set.
            *listed = MasterRecord {
                state: listed.state,
                weight: listed.weight,
                role: listed.role,
                ..record.clone()
            };
        } else {
            // A rejoining master inherits the weight and the role of its old id.
            if let Some(replaced) = replaced {
                let Some(retired) = next.retire(replaced) else {
                    let message = format!(
                        "master {replaced} was removed from the master list while it was \
                         rejoining; empty its data directory and run `saltern-master join` with a \
                         new token"
                    );
                    return Err(ApiError::new(ApiErrorCode::Conflict, message));
                };
                record.weight = retired.weight;
                record.role = retired.role;
            }

            next.masters.push(record.clone());
            next.masters.sort_by_key(|master| master.id);
        }

        if next.masters.len() > MASTERS_MAX {
            let message = format!(
                "the cluster already has the maximum of {MASTERS_MAX} masters; remove one first \
                 with `saltern cluster remove`"
            );
            return Err(ApiError::new(ApiErrorCode::Conflict, message));
        }

        next.version += 1;

        // The two `None`s are the actor and the request id.
        match change_master_list(replica, None, &next, None).await {
            // The next iteration finds the record in the signed list and returns.
            Ok(()) => {}
            // Another request changed the list first. This master has applied that change, so
            // retry.
            Err(MasterListChangeError::Refused(refused))
                if refused.kind() == RefusalKind::Conflict => {}
            Err(error) => return Err(error.into()),
        }
    }

    Err(ApiError::new(
        ApiErrorCode::Busy,
        "cannot join now, because other changes to the master list are in progress; try again \
         with the same token",
    ))
}

/// Validates the names and addresses that a joiner reports. The state machine checks everything
/// else.
///
/// Fails with `Invalid` if a name or host is malformed, an address is unreachable for peers, or a
/// host is in the reserved `.saltern` domain.
pub fn check(joiner: &Joiner) -> Result<(), ApiError> {
    let invalid = |cause: String| ApiError::new(ApiErrorCode::Invalid, cause);
    for name in [&joiner.name, &joiner.region, &joiner.zone] {
        Name::parse(name).map_err(|error| invalid(error.to_string()))?;
    }

    let Endpoints { fanout, session, mesh, api } = &joiner.endpoints;
    for address in [fanout, session, mesh, api] {
        Host::parse(address.host()).map_err(|error| invalid(error.to_string()))?;
        let unspecified =
            address.host().parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_unspecified());
        if address.port() == 0 || unspecified {
            return Err(invalid(format!(
                "other machines cannot connect to the joining master's address {address}; set \
                 `advertise` to its host name or IP address, and use a port other than 0"
            )));
        }
    }

    if let Some(host) = joiner.endpoints.reserved_host() {
        return Err(invalid(format!(
            "cannot advertise {host}: names that end in .saltern are reserved for internal use; \
             set `advertise` to another name"
        )));
    }

    Ok(())
}

/// Returns the current master list in both its signed and its decoded form.
fn signed_master_list(replica: &dyn Replica) -> Result<(Signed<MasterList>, MasterList), ApiError> {
    replica.tables().signed_and_decoded_master_list().ok_or_else(not_bootstrapped)
}

/// Returns the current master list.
fn master_list(replica: &dyn Replica) -> Result<MasterList, ApiError> {
    signed_master_list(replica).map(|(_, master_list)| master_list)
}

/// Returns the current state secret, the key that encrypts secrets in the replicated state. Fails
/// with `Busy` if this master has not received it yet.
fn state_secret(
    replica: &dyn Replica,
    credentials: &Credentials,
) -> Result<Zeroizing<[u8; 32]>, ApiError> {
    let Some(ca) = replica.tables().ca() else { return Err(not_bootstrapped()) };
    let message = "this master has not received the current cluster encryption key yet; try again, \
                   or use another master";
    credentials.ring.current_secret(&ca).ok_or_else(|| ApiError::new(ApiErrorCode::Busy, message))
}

fn not_bootstrapped() -> ApiError {
    ApiError::new(
        ApiErrorCode::NoQuorum,
        "this master has not caught up with its cluster yet; try again, or use another master",
    )
}

/// Returns the error for a reply that does not match its command, which means that the request id
/// was already used for another write.
fn request_id_reused() -> ApiError {
    ApiError::new(
        ApiErrorCode::Conflict,
        "this request id was already used for a different write; use a new request id",
    )
}
