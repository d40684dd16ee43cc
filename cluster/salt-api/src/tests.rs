//! Tests of parsing, and of the faults of the API that a real cluster cannot produce on demand.

use crate::body;
use crate::command::{Action, Command};
use crate::reply::json_response;
use crate::reply::{Failure, JSON, YAML};
use crate::{NativeApi, router};
use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Extensions, HeaderMap, Request, StatusCode};
use axum::routing::post;
use saltern_api_types::endpoints::{Endpoint, SubmitJob};
use saltern_api_types::web_request::FORM;
use saltern_api_types::{ApiError, ApiErrorCode, REQUEST_HEADER};
use saltern_config::salt_api::{SaltApiConfig, SaltClient};
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_wire::Value;
use serde_json::json;
use std::sync::{Arc, Mutex};
use tower::ServiceExt;

const PING: &str = "client=local_async&tgt=*&fun=test.ping";

/// Parses a body, and returns the request that its last command makes of the master's own API.
fn parse(media_type: &str, bytes: &[u8]) -> Result<Value, Failure> {
    let mut request = Value::Null;
    for options in body::parse(media_type, bytes)? {
        request = match Command::parse(options, media_type == FORM, &SaltClient::ALL)?.action {
            Action::Job(job) => json!(job),
            Action::Runner(call) => json!(call),
        };
    }
    Ok(request)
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
    let api = NativeApi {
        router: Router::new().route(SubmitJob::PATH, post(submit)),
        connection_of: |_| Extensions::new(),
        is_cross_site: |_| false,
        admit_anonymous: Box::new(|_| true),
        clock: Arc::new(SystemClock::new()),
        entropy: Arc::new(SystemEntropy),
    };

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
