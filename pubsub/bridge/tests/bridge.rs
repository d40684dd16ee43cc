//! Fuzzes the parsing of lines from the Python process, and tests the small package `salt`. The
//! tests that run the bridge itself are in `ops/cli/tests/saltern/`.

mod package;

use saltern_bridge::{PythonMessage, parse_state_result};
use saltern_sls::data::{from_json, python_str};
use saltern_wire::Value;
use saltern_wire::value::check_return_depth;
use serde_json::json;

#[test]
fn fuzz_answer() {
    saltern_wire::fuzz!("answer", |line: &[u8]| {
        let message = PythonMessage::parse(line);
        if let Some(PythonMessage::Done { result: Ok(response), .. }) = &message {
            // The result of a function or renderer is converted to template data, which must not
            // panic.
            python_str(&from_json(response, true));
            check_state(&response["returned"]);
        }
        message.is_some()
    });
}

/// Checks the parsed form of a state function's return value, if it parses. The state may only
/// succeed if it and all its sub-states succeeded. Its changes must fit within the depth limit for
/// the return of a state run.
fn check_state(returned: &Value) {
    let Some(report) = parse_state_result(returned) else { return };
    let mut parts = returned["sub_state_run"].as_array().into_iter().flatten().chain([returned]);
    assert!(report.result != Some(true) || parts.all(|part| part["result"] == true), "{returned}");
    assert_eq!(check_return_depth(&json!({"tag": {"changes": report.changes}})), Ok(()));
}
