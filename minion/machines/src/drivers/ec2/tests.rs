//! Tests that need no server. `jepsen/tests/real/long/clouds` runs the driver against moto.

use super::*;
use crate::testing::settings;
use saltern_modules::http::Response;
use saltern_wire::Map;

/// Returns the error for a response to `DescribeInstances`.
fn error_of(status: u16, body: &str) -> DriverError {
    let response =
        Response { status, reason: String::new(), headers: Map::new(), body: body.into() };
    api::parse_answer("DescribeInstances", &response, &["quoted-token"]).unwrap_err().error
}

#[test]
fn an_error_says_whether_the_request_may_have_had_an_effect() {
    let check = |status, code: &str, kind: fn(String) -> DriverError| {
        let body = format!(
            "<Response><Errors><Error><Code>{code}</Code><Message>Not\nquoted-token.</Message>\
             </Error></Errors></Response>"
        );
        assert_eq!(
            error_of(status, &body),
            kind(format!("{code}: Not <redacted>. (HTTP {status})"))
        );
    };

    check(401, "AuthFailure", DriverError::Refused);
    check(503, "RequestLimitExceeded", DriverError::Unavailable);
    check(400, "InvalidInstanceID.NotFound", DriverError::Unavailable);
    check(500, "InternalError", DriverError::Unknown);
}

#[test]
fn a_foreign_or_truncated_answer_is_not_an_empty_listing() {
    for body in ["", "<html>Please log in</html>", "<DescribeInstancesResponse><reservationSet>"] {
        assert!(matches!(error_of(200, body), DriverError::Unknown(_)), "{body}");
    }
}

#[test]
fn a_profile_that_cannot_be_obeyed_is_refused() {
    let driver = Ec2::configure(&settings(json!({"id": "a", "key": "b"})), Path::new("")).unwrap();
    let check = |key: &str, value: Value, expected: &str| {
        let profile = json!({"image": "ami-1", "size": "t3.small", "subnetid": "s", key: value});
        let problem = driver.profile(&settings(profile)).err().unwrap().problem;
        assert!(problem.contains(expected), "{problem}");
    };

    check("location", json!("eu-west-1"), "add another provider for eu-west-1");
    check("tag", json!({"saltern": "other"}), "Saltern sets saltern itself");
    check("subnetname", json!("web"), "subnetid is set too");
    check("volumes", json!([{"device": "/dev/sdf", "volume_id": "v"}]), "volume_id");
    check("network_interfaces", json!([{"allocate_new_eip": true}]), "allocate_new_eip is not");
}
