//! Routes for the gateway, which serves stock minions: its status, its RSA key, and the import of a
//! Salt master's keys.
//!
//! The private key is encrypted before it is proposed, and no response or message contains it. The
//! routes also work on a master whose own gateway is off.

use super::extract::{ClientRequestId, Fresh};
use super::{Api, ApiResult, cluster, pillar, retries};
use crate::http::{HttpError, JsonBody, Operator};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::gateway::{
    GatewayKeyChange, GatewayKeyView, GatewayMaster, GatewayView, IMPORT_KEYS_MAX,
    ImportGatewayKey, ImportMinionKeys, InitGateway, KeyImportOutcome, SaltMinionKey, StockCounts,
};
use saltern_api_types::{ApiErrorCode, MemberStatus};
use saltern_gateway::keys::{KeyError, MasterKey, set_key_command, stock_key};
use saltern_model::key::{KeyRecord, KeyState};
use saltern_model::stock::StockKey;
use saltern_store::Tables;
use saltern_store::command::{AuditCommand, Command, CommandError, Reply};
use saltern_store::gateway::{GatewayCommand, GatewayKey};
use saltern_wire::RequestId;
use saltern_wire::opaque::Opaque;
use saltern_wire::stock::MinionKind;
use saltern_wire::time::LogicalTime;
use std::sync::Arc;
use zeroize::Zeroizing;

/// Handles `GET /v1/gateway`: returns the gateway's key, its state on each master, and the numbers
/// of stock minions.
///
/// Fails if the cluster's status or the tables cannot be read.
pub async fn status(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    fresh: Fresh,
) -> ApiResult<GatewayView> {
    let members = cluster::status(State(Arc::clone(&api)), Extension(operator.clone()), fresh)
        .await?
        .0
        .value
        .members;
    api.read_unpinned(move |api, tables| {
        Ok(GatewayView {
            key: tables.gateway_key()?.as_ref().map(key_view),
            masters: members.into_iter().map(master_view).collect(),
            minions: count_minions(api, tables, &operator),
        })
    })
    .await
}

/// Handles `POST /v1/gateway/init`: generates the gateway's key, unless it has one and the request
/// does not replace it.
///
/// Fails if the key cannot be generated, encrypted or committed.
pub async fn init(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<InitGateway>,
) -> ApiResult<GatewayKeyChange> {
    let request_id = request_id.bind(&api, &operator, "gateway.init", &request)?;
    if let Some(first) = retries::earlier_response(&api, request_id)? {
        return Ok(api.answer(first));
    }

    if !request.replace
        && let Some(current) = api.consensus.tables().gateway_key()?
    {
        return keep_key(&api, &operator, current.public.salt_fingerprint(), request_id).await;
    }

    let generated = compute(&api, MasterKey::generate).await?;
    let key =
        generated.map_err(|error| HttpError::new(ApiErrorCode::Internal, error.to_string()))?;
    let master_finger = StockKey(key.public_pem()).salt_fingerprint();
    let change = GatewayKeyChange { master_finger, changed: true };

    let command = store_key_command(&api, &key, request.replace)?;
    Ok(api.answer(retries::commit(&api, &operator, command, request_id, change).await?))
}

/// Handles `POST /v1/gateway/rotate`: renews the symmetric keys of all stock minions.
///
/// Fails with `NotFound` if the gateway has no key. Also fails if the command cannot be committed.
pub async fn rotate(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
) -> ApiResult<GatewayKeyView> {
    let request_id = request_id.bind(&api, &operator, "gateway.rotate", &())?;
    api.propose(&operator, Command::Gateway(GatewayCommand::Rotate), request_id).await?.applied?;
    Ok(api.answer(stored_key(&api)?))
}

/// Handles `POST /v1/gateway/key`: makes a Salt master's key the gateway's key.
///
/// Fails with `Invalid` if the key cannot be used, and with `Conflict` if the gateway has another
/// key that the request does not replace. Also fails if the key cannot be encrypted or committed.
pub async fn import_key(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<ImportGatewayKey>,
) -> ApiResult<GatewayKeyChange> {
    let ImportGatewayKey { private_key, passphrase, replace, dry_run } = request;
    let private_key = Zeroizing::new(private_key);
    let passphrase = Zeroizing::new(passphrase);

    let parse = move || match passphrase.as_deref() {
        Some(passphrase) => MasterKey::from_encrypted_pem(&private_key, passphrase),
        None => MasterKey::from_pem(&private_key),
    };
    let key = compute(&api, parse)
        .await?
        .map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.to_string()))?;
    let master_finger = StockKey(key.public_pem()).salt_fingerprint();

    // Bind the id to the public key, because a digest of the passphrase must not enter the log.
    let request_id = request_id.bind(&api, &operator, "gateway.key", &(&master_finger, replace))?;
    if !dry_run && let Some(first) = retries::earlier_response(&api, request_id)? {
        return Ok(api.answer(first));
    }

    let current = api.consensus.tables().gateway_key()?.map(|key| key.public.salt_fingerprint());
    let changed = current.as_ref() != Some(&master_finger);
    if let Some(current) = current.filter(|_| changed && !replace) {
        let message = format!(
            "the gateway already has another key, {current}; pass --force to replace it, which \
             locks out the stock minions that have pinned it"
        );
        return Err(HttpError::new(ApiErrorCode::Conflict, message));
    }

    let change = GatewayKeyChange { master_finger, changed };
    if dry_run {
        return Ok(api.answer(change));
    }

    // Replacing a key with itself repairs a stored copy that the cluster can no longer decrypt.
    if !changed && !replace {
        return keep_key(&api, &operator, change.master_finger, request_id).await;
    }

    let command = store_key_command(&api, &key, replace)?;
    Ok(api.answer(retries::commit(&api, &operator, command, request_id, change).await?))
}

/// Handles `POST /v1/gateway/minion-keys`: stores keys of a Salt master's minions, and returns the
/// outcome for each key, in the order of the request.
///
/// Fails with `Invalid` if there are too many keys. Also fails if the command cannot be committed.
pub async fn import_minion_keys(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<ImportMinionKeys>,
) -> ApiResult<Vec<KeyImportOutcome>> {
    if request.keys.len() > IMPORT_KEYS_MAX {
        let message = format!("a request can import at most {IMPORT_KEYS_MAX} keys; send several");
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }
    let request_id = request_id.bind(&api, &operator, "key.import", &request)?;
    let ImportMinionKeys { keys, dry_run } = request;

    let parse = |key: SaltMinionKey| {
        stock_key(&key.public_key).map(|public| (key.minion, public, key.state))
    };
    let parsed: Vec<_> = compute(&api, move || keys.into_iter().map(parse).collect()).await?;

    // Propose only the keys that are news.
    let tables = api.consensus.tables();
    let mut outcomes = Vec::new();
    let mut new_keys = Vec::new();
    for key in &parsed {
        let outcome = match key {
            Ok((minion, public, state)) => compare(tables.key(minion), public, *state),
            Err(error) => Some(KeyImportOutcome::Failed(error.to_string())),
        };
        if let (None, Ok(key)) = (&outcome, key) {
            new_keys.push(key.clone());
        }
        outcomes.push(outcome.unwrap_or(KeyImportOutcome::Imported));
    }
    if dry_run {
        return Ok(api.answer(outcomes));
    }

    // There is an entry even without new keys, so that a retry cannot bring back a deleted one.
    let command = Command::Gateway(GatewayCommand::ImportKeys(new_keys));
    let response = Some(Opaque::of(&outcomes));
    let committed = api.propose_with_response(&operator, command, request_id, response).await?;
    let Reply::Keys(imported) = committed.applied? else {
        return Err(CommandError::RequestIdReused.into());
    };
    let mut outcomes: Vec<KeyImportOutcome> = retries::stored_response(&api, request_id)?;

    // The state machine skips a key without saying why.
    for (outcome, key) in outcomes.iter_mut().zip(parsed) {
        let Ok((minion, public, state)) = key else { continue };
        if *outcome != KeyImportOutcome::Imported {
            continue;
        }

        let record = imported.iter().rfind(|record| record.minion == minion).cloned();
        let compared = compare(record.or_else(|| tables.key(&minion)), &public, state);
        if compared != Some(KeyImportOutcome::Unchanged) {
            *outcome = compared.unwrap_or_else(|| explain_skip(state));
        }
    }
    Ok(api.answer(outcomes))
}

/// Compares a key in the `state` that it has at a Salt master with the cluster's `record` of the
/// same id. Returns `None` if the key has yet to be stored.
fn compare(
    record: Option<KeyRecord>,
    public: &StockKey,
    state: KeyState,
) -> Option<KeyImportOutcome> {
    let record = record?;
    let identity = public.identity(&record.minion);
    if record.public_key != identity && !record.has_parked(&identity) {
        let reason = format!(
            "the cluster has the key of another {} minion under this id; check it with `saltern \
             key show {}`, and delete the key that is wrong",
            record.kind(),
            record.minion
        );
        return Some(KeyImportOutcome::Failed(reason));
    }

    // A decision in the cluster settles a key that is still pending in Salt.
    if record.state == state || state == KeyState::Pending {
        return Some(KeyImportOutcome::Unchanged);
    }
    let decision = match record.state {
        KeyState::Pending => return None,
        KeyState::Accepted => "accepted",
        KeyState::Rejected | KeyState::Denied => "rejected",
    };
    let reason = format!(
        "the cluster has {decision} this key, and keeps that decision; change it in the cluster or \
         in Salt"
    );
    Some(KeyImportOutcome::Failed(reason))
}

/// Returns the failure of a key in `state` that the state machine skipped although its id was free.
fn explain_skip(state: KeyState) -> KeyImportOutcome {
    let advice = match state {
        KeyState::Accepted => {
            "the id is reserved, or differs only in case from an accepted one; rename the minion"
        }
        KeyState::Pending => "too many keys are pending; raise the setting `pending_keys_max`",
        KeyState::Rejected => "the key was deleted during the import; import it again",
        KeyState::Denied => "a denied key cannot be imported; leave it out",
    };
    KeyImportOutcome::Failed(advice.into())
}

/// Runs `work`, which generates or parses RSA keys, on a blocking thread. It counts as a read, so
/// that the number of such threads is bounded.
async fn compute<T: Send + 'static>(
    api: &Arc<Api>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, HttpError> {
    Ok(api.read_unpinned(move |_, _| Ok(work())).await?.0.value)
}

/// Encrypts `key`, and returns the command that makes it the gateway's key.
fn store_key_command(api: &Api, key: &MasterKey, replace: bool) -> Result<Command, HttpError> {
    pillar::require_settled_encryption_key(api)?;

    let tables = api.consensus.tables();
    set_key_command(tables, &api.credentials.ring, &*api.io.entropy, key, replace)
        .map(Command::Gateway)
        .map_err(|error| HttpError::new(ApiErrorCode::Busy, error.to_string()))
}

/// Records that a request leaves the gateway's key `master_finger` in place, and responds to it.
async fn keep_key(
    api: &Api,
    operator: &Operator,
    master_finger: String,
    request_id: RequestId,
) -> ApiResult<GatewayKeyChange> {
    let command = Command::Audit(AuditCommand::Note {
        action: "gateway.keep".into(),
        target: master_finger.clone(),
        outcome: None,
    });
    let change = GatewayKeyChange { master_finger, changed: false };
    Ok(api.answer(retries::commit(api, operator, command, request_id, change).await?))
}

/// Returns the gateway's key. Fails with `NotFound` if it has none.
fn stored_key(api: &Api) -> Result<GatewayKeyView, HttpError> {
    let key = api.consensus.tables().gateway_key()?;
    let missing = || HttpError::new(ApiErrorCode::NotFound, KeyError::Missing.to_string());
    key.as_ref().map(key_view).ok_or_else(missing)
}

fn key_view(key: &GatewayKey) -> GatewayKeyView {
    GatewayKeyView {
        master_finger: key.public.salt_fingerprint(),
        set: key.private.record.set,
        rotated: LogicalTime::from_unix_micros(key.epoch),
    }
}

fn master_view(member: MemberStatus) -> GatewayMaster {
    let own_interface = member.gateway.as_ref().and_then(|ports| ports.interface.clone());
    GatewayMaster {
        name: member.name,
        host: own_interface.unwrap_or_else(|| member.endpoints.session.host().to_owned()),
        reachable: member.reachable,
        ports: member.gateway,
    }
}

/// Counts the stock minions that `operator` may read.
fn count_minions(api: &Api, tables: &Tables, operator: &Operator) -> StockCounts {
    let connected = api.presence.all();
    let is_counted =
        |key: &KeyRecord| key.kind() == MinionKind::Stock && operator.can_read(&key.minion);

    let mut counts = StockCounts::default();
    for key in tables.keys().into_iter().filter(is_counted) {
        match key.state {
            KeyState::Accepted => {
                counts.accepted += 1;
                counts.connected += u64::from(connected.contains(&key.minion));
            }
            KeyState::Pending => counts.pending += 1,
            KeyState::Rejected => counts.rejected += 1,
            KeyState::Denied => {}
        }
    }
    counts
}
