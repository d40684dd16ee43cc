//! Receives the requests of webhooks at `POST /hook/NAME[/PATH]`, and turns them into events.
//!
//! A request is authenticated by the webhook's own secret, not by an API token. Before that, it
//! costs one of a few slots, one row and at most one HMAC of a bounded body. Nothing is proposed
//! for it, and the response does not reveal whether the webhook exists.
//!
//! A request succeeds only after a majority of the masters has stored its event.

use super::{Api, ApiResult, event};
use crate::http::{Caller, HttpError, Operator};
use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::http::request::Parts;
use hmac::{Hmac, KeyInit, Mac};
use percent_encoding::percent_decode_str;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use saltern_api_types::event::EventReceipt;
use saltern_api_types::{ApiErrorCode, web_request};
use saltern_consensus::admission::Client;
use saltern_consensus::admission::budget::FairBudget;
use saltern_consensus::admission::rejections::Reason;
use saltern_consensus::handle::ProposeRequest;
use saltern_consensus::pki::secrets::{DataKeys, SecretError};
use saltern_model::access::Role;
use saltern_model::webhook::{BODY_BYTES_MAX, WebhookKind, check_name};
use saltern_store::command::{Command, Proposal};
use saltern_store::webhook::{DeliveryDigest, StoredWebhook, WebhookCommand};
use saltern_wire::Value;
use saltern_wire::codec::encode_as;
use saltern_wire::event::check_custom_tag;
use saltern_wire::limits::LOG_ENTRY_BYTES_MAX;
use saltern_wire::value::check_depth;
use sha2::Sha256;
use std::sync::Arc;
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

/// The maximum number of concurrent requests, of which one client gets at most half. Their bodies
/// take at most 32 MiB.
const REQUESTS_MAX: usize = 128;

/// The maximum size of an event's data in a log entry, in bytes. It can exceed that of the body,
/// because a short number or an invalid character grows when it is stored.
const DATA_BYTES_MAX: usize = LOG_ENTRY_BYTES_MAX / 4 * 3;

/// The limit on the requests of webhooks, and their counts.
pub(super) struct Hooks {
    slots: FairBudget<Client>,
    /// The number of requests to this master, by their result.
    pub(super) requests: Family<ResultLabel, Counter>,
}

/// The metric label for the result of a request.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ResultLabel {
    result: &'static str,
}

impl Hooks {
    pub(super) fn new() -> Self {
        // Start every count at zero, so that the first request is visible as an increase.
        let requests = Family::<ResultLabel, Counter>::default();
        for result in ["sent", "repeated", "denied", "invalid", "failed"] {
            requests.get_or_create(&ResultLabel { result }).inc_by(0);
        }
        Self { slots: FairBudget::new(REQUESTS_MAX), requests }
    }
}

/// Handles `POST /hook/{name}` and the paths below it: sends an event and returns its id.
///
/// Fails with `Denied` if the webhook is unknown or the request is not authentic, and with
/// `Invalid` if the body or the path is malformed. Also fails if the event cannot be committed.
pub(super) async fn receive(
    State(api): State<Arc<Api>>,
    Extension(client): Extension<Client>,
    request: Request,
) -> ApiResult<EventReceipt> {
    let received = deliver(&api, client, request).await;
    let result = match &received {
        Ok(receipt) if receipt.repeated => "repeated",
        Ok(_) => "sent",
        Err(error) if error.0.code == ApiErrorCode::Denied => "denied",
        Err(error) if error.0.code == ApiErrorCode::Invalid => "invalid",
        Err(_) => "failed",
    };
    api.hooks.requests.get_or_create(&ResultLabel { result }).inc();
    Ok(api.answer(received?))
}

/// Decrypts the secret of the webhook `stored`.
///
/// Fails with `Busy` if this master lacks the current encryption key, and with `Internal` if that
/// key does not decrypt the secret.
pub(super) fn open_secret(
    api: &Api,
    stored: &StoredWebhook,
) -> Result<Zeroizing<String>, HttpError> {
    let opened = load_keys(api)?.open(&stored.sealed_secret());
    opened.map_err(|_: SecretError| unreadable(&stored.webhook.name))
}

fn load_keys(api: &Api) -> Result<DataKeys, HttpError> {
    DataKeys::load(api.consensus.tables(), &api.credentials.ring)
        .map_err(|error| HttpError::new(ApiErrorCode::Busy, error.to_string()))
}

/// Authenticates `request`, and proposes its event.
async fn deliver(api: &Api, client: Client, request: Request) -> Result<EventReceipt, HttpError> {
    let Some(_slot) = api.hooks.slots.take(client.clone(), 1) else {
        api.rejections().count_and_report(Reason::ApiClient, &client.to_string());
        return Err(too_many_requests());
    };

    let (parts, body) = request.into_parts();
    let path = parts.uri.path().strip_prefix("/hook/").unwrap_or_default();
    let (name, rest) = path.split_once('/').unwrap_or((path, ""));
    let (stored, body) = authenticate(api, name, &parts, body).await?;

    // Check what the state machine would refuse, so that such a request takes no log entry.
    let suffix = tag_suffix(&stored.webhook.tag_prefix, rest)?;
    let data = event_data(&parts.headers, parts.uri.query().unwrap_or_default(), &body)?;

    let command = WebhookCommand::Deliver {
        name: name.to_owned(),
        version: stored.version,
        delivery: delivery_id(stored.webhook.kind, &parts.headers).map(DeliveryDigest::of),
        suffix,
        data: data.into(),
    };

    // The request id keeps this master's own retries from doubling an event without a delivery id.
    let proposal = ProposeRequest::control(Command::Webhook(command))
        .with_id(api.consensus.new_request_id())
        .within(api.time_left());
    event::receipt(api.consensus.propose(proposal).await?.applied?)
}

/// Reads the body, and checks that its sender knows the secret of the webhook `name`. The API's
/// rate limits apply to both successful and failed attempts.
async fn authenticate(
    api: &Api,
    name: &str,
    parts: &Parts,
    body: Body,
) -> Result<(StoredWebhook, Bytes), HttpError> {
    let body = axum::body::to_bytes(body, BODY_BYTES_MAX).await.map_err(|_| body_too_large())?;

    let stored = find_authentic(api, name, &parts.headers, &body)?;
    let sender = Operator { role: Role::Viewer, ..Operator::local_admin(name) };
    let admitted = if stored.is_ok() { Ok(sender) } else { Err(denied()) };
    let caller = parts.extensions.get::<Caller>().copied();
    if let Err(refusal) = api.authenticator.limit_rate(caller, admitted) {
        // Do not log rate-limited requests, or a client could flood the log.
        if refusal.0.code == ApiErrorCode::Denied {
            tracing::warn!(
                ?caller,
                webhook = check_name(name).ok().map(|()| name),
                cause = stored.as_ref().err().map(String::as_str),
                "webhook request rejected: authentication failed; check the sender's URL and secret"
            );
        }
        return Err(refusal);
    }

    Ok((stored.map_err(|_| denied())?, body))
}

/// Returns the webhook `name` if the request has its secret. Otherwise returns the cause, which is
/// for the log only, because it tells whether the webhook exists.
fn find_authentic(
    api: &Api,
    name: &str,
    headers: &HeaderMap,
    body: &[u8],
) -> Result<Result<StoredWebhook, String>, HttpError> {
    // Load the keys first, so that a failure is the same for every name.
    let keys = load_keys(api)?;
    let Some(stored) = api.consensus.tables().webhook(name)? else {
        return Ok(Err("no webhook has this name".into()));
    };
    let Ok(secret) = keys.open(&stored.sealed_secret()) else {
        return Ok(Err(unreadable(name).0.message));
    };

    let kind = stored.webhook.kind;
    if !is_authentic(kind, secret.as_bytes(), headers, body) {
        return Ok(Err(format!("the request lacks the right secret or signature for kind {kind}")));
    }
    Ok(Ok(stored))
}

/// Returns whether a request proves knowledge of `secret`. The comparisons take constant time.
fn is_authentic(kind: WebhookKind, secret: &[u8], headers: &HeaderMap, body: &[u8]) -> bool {
    let value = |name: &str| headers.get(name).map(|value| value.as_bytes());
    let is_secret = |sent: &[u8]| bool::from(sent.ct_eq(secret));
    match kind {
        WebhookKind::Gitlab => value("x-gitlab-token").is_some_and(is_secret),
        WebhookKind::Bearer => {
            value("authorization").and_then(crate::http::authorise::bearer).is_some_and(is_secret)
        }
        WebhookKind::Github => {
            let digits =
                value("x-hub-signature-256").and_then(|sent| sent.strip_prefix(b"sha256="));
            let Some(Ok(signature)) = digits.map(hex::decode) else { return false };
            let Ok(mut mac) = Hmac::<Sha256>::new_from_slice(secret) else { return false };
            mac.update(body);
            mac.verify_slice(&signature).is_ok()
        }
    }
}

/// Returns the id that the sender repeats when it delivers the same request again, if it sent one.
fn delivery_id(kind: WebhookKind, headers: &HeaderMap) -> Option<&[u8]> {
    // GitLab sends `Idempotency-Key` since version 17.4. Its older `X-Gitlab-Event-UUID` is no
    // substitute, because different events share it if one of them caused the others.
    let name = match kind {
        WebhookKind::Github => "x-github-delivery",
        WebhookKind::Gitlab | WebhookKind::Bearer => "idempotency-key",
    };
    headers.get(name).map(|value| value.as_bytes()).filter(|id| !id.is_empty())
}

/// Returns the text that `path`, the rest of the URL after the name, adds to the tag `prefix`.
///
/// Fails with `Invalid` if the result is not a valid tag.
fn tag_suffix(prefix: &str, path: &str) -> Result<String, HttpError> {
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    let suffix = decoded.trim_end_matches('/');
    check_custom_tag(format!("{prefix}/{suffix}").trim_end_matches('/')).map_err(invalid)?;
    Ok(suffix.to_owned())
}

/// Builds the event's data, with the fields that salt-api's webhook has.
///
/// Fails with `Invalid` if the body claims to be JSON but is not, if it nests too deeply, or if the
/// data does not fit into a log entry.
fn event_data(headers: &HeaderMap, query: &str, body: &[u8]) -> Result<Value, HttpError> {
    let headers = headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    let data = Value::Object(web_request::event_data(headers, query, body)?);
    check_depth([&data]).map_err(invalid)?;
    let bytes = encode_as::<Proposal>(&data).len();
    if bytes > DATA_BYTES_MAX {
        return Err(invalid(format!(
            "the request makes an event of {bytes} bytes, which exceeds the limit of \
             {DATA_BYTES_MAX}; send a smaller body"
        )));
    }
    Ok(data)
}

fn denied() -> HttpError {
    let message = "unknown webhook, or wrong secret or signature; compare the URL and the kind of \
                   sender with `saltern event webhook list`";
    let mut error = HttpError::new(ApiErrorCode::Denied, message);

    // The general advice is to send an API token, which a webhook does not accept.
    error.0.remedy = "send the webhook's own secret; the master's log has the cause".into();
    error
}

fn unreadable(name: &str) -> HttpError {
    let message = format!(
        "cannot decrypt the secret of webhook {name}, which can happen after a restore without the \
         root key; give it a new secret with `saltern event webhook create {name} --replace`"
    );
    HttpError::new(ApiErrorCode::Internal, message)
}

fn too_many_requests() -> HttpError {
    let message = "too many webhook requests at the same time; send the request again";
    HttpError::new(ApiErrorCode::Busy, message)
}

fn body_too_large() -> HttpError {
    invalid(format!(
        "the body is incomplete or exceeds a webhook's limit of {BODY_BYTES_MAX} bytes; send less"
    ))
}

fn invalid(cause: impl ToString) -> HttpError {
    HttpError::new(ApiErrorCode::Invalid, cause.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::{HeaderName, HeaderValue};
    use serde_json::json;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        headers
    }

    /// The signature is the test vector in GitHub's documentation of webhooks.
    #[test]
    fn each_kind_accepts_only_its_own_proof_of_the_secret() {
        let secret = b"It's a Secret to Everybody";
        let signature = "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
        let proofs = [
            (WebhookKind::Github, headers(&[("x-hub-signature-256", signature)])),
            (WebhookKind::Gitlab, headers(&[("x-gitlab-token", "It's a Secret to Everybody")])),
            (
                WebhookKind::Bearer,
                headers(&[("authorization", "Bearer It's a Secret to Everybody")]),
            ),
        ];

        for (kind, own) in &proofs {
            for (other, proof) in &proofs {
                assert_eq!(is_authentic(*kind, secret, proof, b"Hello, World!"), kind == other);
            }
            assert!(!is_authentic(*kind, b"another secret", own, b"Hello, World!"), "{kind}");
        }
        assert!(!is_authentic(WebhookKind::Github, secret, &proofs[0].1, b"Hello, World?"));
    }

    #[test]
    fn an_event_has_the_request_without_its_credentials() {
        let sent = headers(&[
            ("content-type", "application/x-www-form-urlencoded"),
            ("authorization", "Bearer s3cret"),
            ("x-gitlab-token", "s3cret"),
        ]);

        let data =
            event_data(&sent, "ref=main&api_key=s3cret&accessToken=s3cret", b"a=1&a=2+3&b=%2F");

        let expected = json!({
            "post": { "a": ["1", "2 3"], "b": "/" },
            "get": { "ref": "main" },
            "headers": { "Content-Type": "application/x-www-form-urlencoded" },
            "body": "",
        });
        assert_eq!(data, Ok(expected));
    }

    #[test]
    fn refusals_name_their_remedy() {
        let json = headers(&[("content-type", "application/json; charset=utf-8")]);
        let malformed = event_data(&json, "", b"{").expect_err("not JSON");
        let numbers = format!("[{}0]", "1e1,".repeat(BODY_BYTES_MAX / 4 - 1));
        let grown = event_data(&json, "", numbers.as_bytes()).expect_err("too large");

        for (error, expected) in [
            (grown, "which exceeds the limit of 393216; send a smaller body"),
            (malformed, "; correct it or its Content-Type"),
            (unreadable("ci"), "which can happen after a restore without the root key; give it"),
            (too_many_requests(), "too many webhook requests at the same time; send the request"),
            (body_too_large(), "the body is incomplete or exceeds a webhook's limit of 262144"),
        ] {
            assert!(error.0.message.contains(expected), "{error:?}");
        }
    }

    /// An input is the path with its query, lines of headers, an empty line and the body.
    #[test]
    fn fuzz_webhook_request() {
        saltern_wire::fuzz!("webhook_request", |bytes: &[u8]| {
            let Some(end) = bytes.windows(2).position(|pair| pair == b"\n\n") else { return false };
            let (head, body) = (String::from_utf8_lossy(&bytes[..end]), &bytes[end + 2..]);
            let mut lines = head.lines();
            let target = lines.next().unwrap_or_default();
            let (path, query) = target.split_once('?').unwrap_or((target, ""));

            let mut sent = HeaderMap::new();
            for (name, value) in lines.take(100).filter_map(|line| line.split_once(": ")) {
                let (Ok(name), Ok(value)) =
                    (name.parse::<HeaderName>(), value.parse::<HeaderValue>())
                else {
                    return false;
                };
                sent.append(name, value);
            }

            for kind in [WebhookKind::Github, WebhookKind::Gitlab, WebhookKind::Bearer] {
                assert!(!is_authentic(kind, b"a secret that no input knows", &sent, body));
                assert!(delivery_id(kind, &sent).is_none_or(|id| !id.is_empty()));
            }

            let suffix = tag_suffix("salt/ci", path);
            let (Ok(suffix), Ok(data)) = (suffix, event_data(&sent, query, body)) else {
                return false;
            };
            for name in ["Authorization", "X-Gitlab-Token", "X-Hub-Signature-256"] {
                assert_eq!(data["headers"].get(name), None);
            }

            // The state machine accepts the tag, and every master can decode the log entry.
            assert!(suffix.is_empty() || check_custom_tag(&format!("salt/ci/{suffix}")).is_ok());
            let name = String::from("ci");
            let command = WebhookCommand::Deliver {
                name,
                version: 1,
                delivery: None,
                suffix,
                data: data.into(),
            };
            let proposal = Proposal {
                request: None,
                by: saltern_wire::MasterId(1),
                stamp: saltern_wire::LogicalTime::ZERO,
                command: Command::Webhook(command),
                actor: None,
                api_response: None,
            };
            let entry = saltern_wire::encode(&proposal);
            assert!(entry.len() <= LOG_ENTRY_BYTES_MAX);
            assert_eq!(saltern_wire::decode::<Proposal>(&entry), Ok(proposal));
            true
        });
    }
}
