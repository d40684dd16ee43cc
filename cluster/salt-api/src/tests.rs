//! Tests of parsing, and of the faults of the API that a real cluster cannot produce on demand.

use crate::body;
use crate::command::{Action, Command, Envelope, parse_login};
use crate::login::permissions;
use crate::reply::json_response;
use crate::reply::{Failure, JSON, YAML};
use crate::{NativeApi, router};
use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Extensions, HeaderMap, Request, StatusCode};
use axum::response::Response;
use axum::routing::post;
use saltern_api_types::endpoints::{Endpoint, SubmitJob};
use saltern_api_types::web_request::FORM;
use saltern_api_types::{ApiError, ApiErrorCode, REQUEST_HEADER};
use saltern_config::salt_api::{SaltApiConfig, SaltClient};
use saltern_model::access::Grant;
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_wire::Value;
use serde::Deserialize;
use serde_json::json;
use std::sync::{Arc, Mutex};
use tower::ServiceExt;

const PING: &str = "client=local_async&tgt=*&fun=test.ping";

/// Parses a body, and returns the request that its last command makes of the master's own API.
fn parse(media_type: &str, bytes: &[u8]) -> Result<Value, Failure> {
    let envelope = Envelope { is_form: media_type == FORM, has_token: true };
    let mut request = Value::Null;
    for options in body::parse(media_type, bytes)? {
        request = match Command::parse(options, envelope, &SaltClient::ALL)?.action {
            Action::Job(job) => json!(job),
            Action::Runner(call) => json!(call),
        };
    }
    Ok(request)
}

/// Parses the command in `form`, which comes without a token in the header.
fn parse_form(form: &str, enabled: &[SaltClient]) -> Result<Command, Failure> {
    let options = body::parse(FORM, form.as_bytes())?.remove(0);
    Command::parse(options, Envelope { is_form: true, has_token: false }, enabled)
}

/// Returns a master's API with the routes in `router`.
fn native_api(router: Router) -> NativeApi {
    NativeApi {
        router,
        connection_of: |_| Extensions::new(),
        is_cross_site: |headers| headers.contains_key("origin"),
        admit_anonymous: Box::new(|_| true),
        clock: Arc::new(SystemClock::new()),
        entropy: Arc::new(SystemEntropy),
    }
}

/// Sends a request with one header to a salt-api that has the origin `https://gui.example` listed.
async fn request_with(method: &str, path: &str, name: &str, value: &str) -> Response {
    let config = json!({"cors_origins": ["https://gui.example"]});
    let config = SaltApiConfig::deserialize(config).unwrap();
    let request = Request::builder().method(method).uri(path).header(name, value);
    let request = request.body(Body::empty()).unwrap();
    let Ok(response) = router(config, native_api(Router::new())).oneshot(request).await;
    response
}

/// Posts `body` to a salt-api whose master fails with each of `codes` in turn, and keeps repeating
/// the last. Returns the status, the response and the request ids that the master has seen.
async fn post_with_faults(
    body: Body,
    codes: &'static [ApiErrorCode],
) -> (u16, String, Vec<String>) {
    let ids = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&ids);
    let submit = move |headers: HeaderMap| {
        let mut seen = seen.lock().unwrap();
        let error = ApiError::new(codes[seen.len().min(codes.len() - 1)], "a fault");
        seen.push(headers[REQUEST_HEADER].to_str().unwrap().to_owned());
        let status = StatusCode::from_u16(error.code.status()).unwrap();
        std::future::ready((status, json_response(&json!({"error": error}))))
    };
    let api = native_api(Router::new().route(SubmitJob::PATH, post(submit)));

    let request = Request::post("/run").header("content-type", FORM).body(body).unwrap();
    let Ok(response) = router(SaltApiConfig::default(), api).oneshot(request).await;
    let status = response.status().as_u16();
    let bytes = to_bytes(response.into_body(), usize::MAX).await.unwrap();
    let ids = ids.lock().unwrap().clone();
    (status, String::from_utf8_lossy(&bytes).into(), ids)
}

#[test]
fn arguments_are_read_as_salt_reads_them() {
    for (media_type, text, expected) in [
        (
            "text/plain",
            r#"{"client": "local", "tgt": "*", "fun": "test.arg", "arg": ["1", "a=2"], "ret": ""}"#,
            json!([["1"], {"a": 2}]),
        ),
        (YAML, "[{client: local, tgt: a, fun: test.arg, arg: b, batch: null}]", json!([["b"], {}])),
        (
            FORM,
            "client=local&tgt=a&fun=test.arg&arg=1&arg=a=b+c&kwarg={d: 2}",
            json!([[1], {"d": 2, "a": "b c"}]),
        ),
        (FORM, "client=local&tgt=a&fun=cmd.run&arg=true", json!([["true"], {}])),
        (
            YAML,
            "{client: runner, fun: test.arg, arg: [a=1, [b], '2'], kwarg: {c: 3}, d: '4'}",
            json!([[["b"], 2], {"a": 1, "c": 3, "d": "4"}]),
        ),
        (
            FORM,
            "client=wheel&fun=key.accept&match=a&include_denied=True&token=t",
            json!([[], {"match": "a", "include_denied": true}]),
        ),
        (
            JSON,
            r#"{"client": "runner", "fun": "jobs.lookup_jid", "jid": 20261123000630290107}"#,
            json!([[], {"jid": "20261123000630290107"}]),
        ),
    ] {
        let request = parse(media_type, text.as_bytes()).expect(text);
        assert_eq!(json!([request["arguments"], request["keywords"]]), expected, "{text}");
    }
}

#[test]
fn a_command_that_cannot_be_obeyed_is_refused_with_a_remedy() {
    for (media_type, text, expected) in [
        (FORM, format!("{PING}&test=True"), "\"test\" is not supported here; remove it, or move"),
        (FORM, "client=local&tgt=a&fun=cmd.run&runas=b".into(), "\"runas\" is not supported"),
        (FORM, format!("{PING}&metadata=a"), "\"metadata\" is not supported"),
        (FORM, format!("{PING}&kwargs=a"), "use `arg`, `kwarg`, `batch`"),
        (FORM, format!("{PING}&batch_size=1"), "use `arg`, `kwarg`, `batch`"),
        (FORM, format!("{PING}&failhard=true"), "set `batch` as well"),
        (FORM, format!("{PING}&timeout=-1"), "use a number of seconds up to 86400"),
        (FORM, format!("{PING}&full_return=maybe"), "use true or false"),
        (FORM, format!("{PING}&username=u"), "the credentials are incomplete"),
        (FORM, format!("{PING}&username=u&password=p&eauth=auto"), "use ldap, pam or token"),
        (FORM, format!("{PING}&fun=cmd.run"), "name one function in it"),
        (FORM, format!("{PING}{}", "&arg=a".repeat(1001)), "pass them as one list"),
        (FORM, "client=ssh".into(), "make the hosts minions with `saltern ssh attach`"),
        (FORM, "client=runner&fun=a.b&token=t&password=p".into(), "either a token or a password"),
        (JSON, json!(vec![json!({}); 101]).to_string(), "a list of 1 to 100 mappings"),
        (YAML, "[&a {}, *a]".into(), "cannot parse the body"),
        ("text/xml", String::new(), "unsupported Content-Type"),
    ] {
        let message = parse(media_type, text.as_bytes()).expect_err(expected).message;
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn the_client_is_checked_before_the_credentials_and_those_before_the_options() {
    let form = format!("{PING}&test=True");
    let failure = |enabled: &[SaltClient]| parse_form(&form, enabled).err().unwrap();

    assert_eq!(failure(&SaltClient::ALL).status, StatusCode::UNAUTHORIZED);
    assert_eq!(failure(&[]).status, StatusCode::BAD_REQUEST);
    assert!(failure(&[]).message.starts_with("Client disabled: 'local_async'. Add to"));
}

#[test]
fn an_unknown_option_is_ignored_with_a_warning_unless_the_runner_changes_something() {
    for (form, is_ignored) in [
        (PING, true),
        ("client=runner&fun=manage.down", true),
        ("client=wheel&fun=key.delete&match=a", false),
        ("client=runner&fun=custom.runner", false),
    ] {
        let command = parse_form(&format!("{form}&id_=a&token=t"), &SaltClient::ALL).unwrap();

        let is_passed_on =
            matches!(&command.action, Action::Runner(call) if call.keywords.contains_key("id_"));
        let has_warning = command.warnings.concat().contains("the option \"id_\" was ignored");
        assert_eq!((has_warning, is_passed_on), (is_ignored, !is_ignored), "{form}");
    }
}

#[test]
fn a_login_cannot_choose_the_pam_service() {
    let mappings = body::parse(FORM, b"eauth=pam&username=u&password=p&service=sudo").unwrap();

    let (request, warnings) = parse_login(mappings).unwrap();

    assert_eq!(request.user, "u");
    assert!(warnings.concat().contains("the option \"service\" was ignored"), "{warnings:?}");
}

#[test]
fn permissions_are_shown_in_the_notation_of_salt() {
    for (grant, expected) in [
        ("{role: operator, functions: ['test*'], targets: ['*']}", json!(["test.*"])),
        (
            "{role: operator, functions: ['test.ping*', test.ping, '*'], targets: ['*']}",
            json!([".*", "test.ping"]),
        ),
        (
            "{role: operator, functions: ['test.*'], targets: [web, db]}",
            json!([{"db": ["test.*"]}, {"web": ["test.*"]}]),
        ),
        (
            "{role: operator, calls: [{function: cmd.run, args: [uptime]}], targets: ['*']}",
            json!([{"*": [{"cmd.run": {"args": ["uptime"]}}]}]),
        ),
        (
            "{role: operator, calls: [{function: a.b, args: ['(?s).+']}], targets: ['*']}",
            json!([{"*": [{"a.b": {"args": [".*"]}}]}]),
        ),
        ("{role: operator, keys: ['*']}", json!(["@wheel"])),
        ("{role: operator, runners: ['*'], targets: ['*']}", json!(["@runner"])),
        ("{role: operator, runners: ['cloud*']}", json!([{"@runner": ["cloud.*"]}])),
        ("{role: viewer}", json!(["@jobs"])),
    ] {
        let parsed = Grant::deserialize(saltern_wire::value::from_yaml(grant).unwrap()).unwrap();
        assert_eq!(permissions(&parsed, &[]), expected, "{grant}");
    }
}

#[test]
fn extra_perms_are_listed_once_in_order_and_only_for_their_provider() {
    let config = json!({"extra_perms": {"pam": [{"db": ["pkg.*"]}, "grains.*", "@wheel"]}});
    let config = SaltApiConfig::deserialize(config).unwrap();
    let grant = json!({"role": "operator", "keys": ["*"], "runners": ["cloud*"]});
    let grant = Grant::deserialize(grant).unwrap();

    let with_pam = permissions(&grant, config.extra_perms("pam"));
    let with_ldap = permissions(&grant, config.extra_perms("ldap"));

    assert_eq!(
        with_pam,
        json!(["@wheel", "grains.*", {"@runner": ["cloud.*"]}, {"db": ["pkg.*"]}])
    );
    assert_eq!(with_ldap, json!(["@wheel", {"@runner": ["cloud.*"]}]));
}

#[tokio::test]
async fn a_client_that_accepts_neither_json_nor_yaml_is_refused() {
    for (accept, status) in [("text/xml", 406_u16), ("text/xml, */*; q=.2", 200), (YAML, 200)] {
        for path in ["/", "/login"] {
            let response = request_with("GET", path, "accept", accept).await;
            assert_eq!(response.status().as_u16(), status, "{path} {accept}");
        }
    }
}

#[tokio::test]
async fn only_a_listed_origin_may_call_from_another_site() {
    for (origin, is_listed) in [("https://gui.example", true), ("https://evil.example", false)] {
        let preflight = request_with("OPTIONS", "/login", "origin", origin).await;
        let response = request_with("GET", "/login", "origin", origin).await;

        assert_eq!(response.status().as_u16(), if is_listed { 200 } else { 403 });
        for headers in [preflight.headers(), response.headers()] {
            assert_eq!(headers.contains_key("access-control-allow-origin"), is_listed, "{origin}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_keeps_its_id_and_an_unknown_outcome_is_never_reported_as_a_refusal() {
    use ApiErrorCode::{Busy, NoQuorum, Unknown};
    let body = Body::from(format!("{PING}&token=t"));

    let (status, text, ids) = post_with_faults(body, &[NoQuorum, Unknown, Busy, NoQuorum]).await;

    assert_eq!(status, 503);
    assert!(text.contains("the request may still be carried out"), "{text}");
    assert!(ids.len() > 4 && ids.iter().all(|id| *id == ids[0]), "{ids:?}");
}

#[tokio::test(start_paused = true)]
async fn a_rate_limit_reaches_the_client() {
    let body = Body::from(format!("{PING}&token=t"));
    let (status, _, ids) = post_with_faults(body, &[ApiErrorCode::Busy]).await;
    assert_eq!((status, ids.len()), (429, 1));
}

#[tokio::test(start_paused = true)]
async fn slow_and_large_bodies_are_refused() {
    let endless = Body::from_stream(futures::stream::pending::<std::io::Result<Bytes>>());
    assert_eq!(post_with_faults(endless, &[]).await.0, 408);

    let large = Body::from("x".repeat(body::ANONYMOUS_BYTES_MAX + 1));
    assert_eq!(post_with_faults(large, &[]).await.0, 413);
}

/// Each input is tried as a body of every media type.
#[test]
fn fuzz_salt_api_request() {
    saltern_wire::fuzz!("salt_api_request", |bytes: &[u8]| {
        [JSON, YAML, FORM].map(|media_type| parse(media_type, bytes).is_ok()).contains(&true)
    });
}
