//! Tests that need no server. `jepsen/tests/real/long/clouds` runs the driver against Nova.

use super::*;
use crate::testing::{host, settings};
use saltern_modules::http::Response;
use saltern_wire::Map;

fn response(status: u16, body: &str) -> Response {
    Response { status, reason: String::new(), headers: Map::new(), body: body.into() }
}

#[test]
fn an_error_says_whether_the_request_may_have_had_an_effect() {
    let check = |status, kind: fn(String) -> DriverError| {
        let response = response(status, r#"{"fault": {"message": "Value: dXNlcg=="}}"#);
        let expected = kind(format!("Value: <redacted> (HTTP {status})"));
        assert_eq!(parse_answer(&response, &["dXNlcg=="]), Err(expected));
    };

    check(403, DriverError::Refused);
    check(429, DriverError::Unavailable);
    check(500, DriverError::Unknown);
    check(503, DriverError::Unknown);
}

#[test]
fn only_nova_can_say_that_a_server_is_gone() {
    assert!(is_not_found(&response(404, r#"{"itemNotFound": {"code": 404}}"#)));
    assert!(!is_not_found(&response(404, "default backend - 404")));
}

#[test]
fn a_profile_that_cannot_be_obeyed_is_refused() {
    let check = |key: &str, value: Value, expected: &str| {
        let profile = json!({"image": "debian", "size": "m1.small", key: value});
        let problem = Profile::new(&settings(profile)).err().unwrap().problem;
        assert!(problem.contains(expected), "{problem}");
    };

    check("auto_ip", json!(true), "floating IPs are not supported");
    check("flavor", json!("m1.tiny"), "size is set too");
    check("volume_size", json!(20), "needs boot_from_volume");
    check("meta", json!({"Saltern": "other"}), "Saltern sets Saltern itself");
}

#[test]
fn clouds_yaml_is_merged_with_the_provider_and_never_quoted() {
    let root = tempfile::tempdir().unwrap();
    let directory = root.path().join("etc/openstack");
    std::fs::create_dir_all(&directory).unwrap();
    let provider = settings(json!({"auth": {"username": "demo", "project_name": "demo"}}));
    let error_of = |entry: &str| {
        std::fs::write(directory.join("clouds.yaml"), format!("clouds:\n  lab: {entry}")).unwrap();
        Login::from_file(&host(root.path()), "lab", &provider).err().map(|error| error.to_string())
    };

    assert_eq!(error_of("{auth: {auth_url: 'https://example.com', password: hidden}}"), None);
    for (entry, expected) in [
        ("{auth: {password: hidden}}", "auth_url is required"),
        ("{auth: {api_key: hidden}}", "api_key is not supported"),
        ("{auth: {password: 'hidden}}", "is not valid YAML"),
    ] {
        let error = error_of(entry).unwrap();
        assert!(error.contains(expected) && !error.contains("hidden"), "{error}");
    }
}
