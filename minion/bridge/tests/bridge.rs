//! Arbitrary lines from Python. The tests with stock Salt stand in `ops/cli/tests/saltern/long/`.

use saltern_bridge::{Said, state_report};
use saltern_sls::data::{from_json, text};
use saltern_wire::Value;
use saltern_wire::value::check_return_depth;
use serde_json::json;

#[test]
fn fuzz_answer() {
    saltern_wire::fuzz!("answer", |line: &[u8]| {
        let said = Said::parse(line);
        if let Some(Said::Done { result: Ok(answer), .. }) = &said {
            // What a function or a renderer answers becomes data of templates.
            text(&from_json(answer, true));
            check_state(&answer["returned"]);
        }
        said.is_some()
    });
}

/// A state succeeds only if all of its parts say so, and its changes fit into the return of a run.
fn check_state(returned: &Value) {
    let Some(report) = state_report(returned) else { return };
    let mut parts = returned["sub_state_run"].as_array().into_iter().flatten().chain([returned]);
    assert!(report.result != Some(true) || parts.all(|part| part["result"] == true), "{returned}");
    assert_eq!(check_return_depth(&json!({"tag": {"changes": report.changes}})), Ok(()));
}
