//! Checks that the path of an endpoint is spelled only in its declaration (ADR 123).
//!
//! Shipped code has no string that begins like a path of the API, and makes no raw calls. A test
//! may do both, because it sends bad requests. But it too takes the path of a declared endpoint
//! from the declaration.

use super::decoding::shipped_code;
use super::source::{File, repository};
use crate::{assert_clean, assert_one_complaint};
use saltern_api_types::endpoints::ALL;

/// The directory of the declarations, and of the tests that they are encoded correctly.
const DECLARATIONS: &str = "cluster/api-types/src/endpoints/";

/// The beginning of every path of the API.
const PREFIX: &str = "/v1/";

/// The ways to make a call that does not follow a declaration.
const RAW_CALLS: [&str; 3] = ["Call::raw(", ">::raw(", ".raw_body("];

/// Returns whether `path` is that of an endpoint, with any text as its parameter.
fn is_declared(path: &str) -> bool {
    ALL.iter().any(|(_, pattern)| {
        let mut segments = pattern.split('/').zip(path.split('/'));
        pattern.split('/').count() == path.split('/').count()
            && segments.all(|(wanted, given)| wanted == given || wanted.starts_with('{'))
    })
}

/// Returns a complaint for each path and each raw call that bypasses the declarations.
fn bypasses(files: &[File]) -> Vec<String> {
    let is_checked = |file: &&File| {
        file.is_rust()
            && !file.path.starts_with(DECLARATIONS)
            && file.path != "jepsen/tests/tidy/endpoints.rs"
    };

    let mut complaints = Vec::new();
    for file in files.iter().filter(is_checked) {
        let shipped = shipped_code(file).unwrap_or_default();
        if RAW_CALLS.iter().any(|call| shipped.contains(call)) {
            complaints.push(format!("{}: a raw call is only for tests", file.path));
        }

        // A file's tests follow its shipped code.
        let mut is_shipped = !shipped.is_empty();
        for (number, line) in file.lines() {
            is_shipped &= line != "mod tests {";
            for text in line.split('"').skip(1).filter(|text| text.starts_with(PREFIX)) {
                let path = text.split('?').next().unwrap_or(text);
                if is_shipped || is_declared(path) {
                    let place = format!("{}:{number}", file.path);
                    complaints.push(format!("{place}: spells {path}; use the endpoint's type"));
                }
            }
        }
    }
    complaints
}

#[test]
fn only_the_declarations_spell_the_paths_of_endpoints() {
    assert_clean(bypasses(&repository()));

    let check = |path, code| bypasses(&[File::fake(path, code)]);
    let unknown_path = "//! x\nget(\"/v1/nothing\");\n";
    assert_one_complaint(&check("ops/cli/src/a.rs", unknown_path), &["a.rs:2", "/v1/nothing"]);
    assert_clean(check("ops/cli/tests/a.rs", unknown_path));

    let declared_path = "//! x\nget(&format!(\"/v1/jobs/{jid}?after=0\"));\n";
    assert_one_complaint(&check("ops/cli/tests/a.rs", declared_path), &["/v1/jobs/{jid}"]);

    let raw_call = "//! x\nclient.send(SubmitJob.raw_body(&body));\n";
    assert_one_complaint(&check("ops/cli/src/a.rs", raw_call), &["raw call"]);
    assert_clean(check("ops/cli/tests/a.rs", raw_call));
}
