//! Validates JSON documents against a JSON Schema, using Debian's `python3-jsonschema`.

use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;

/// Validates each of `documents` against the JSON Schema in the file `schema`.
///
/// Fails if Python cannot be run or a document does not match. The error names the mismatch and its
/// location.
pub fn validate(schema: &Path, documents: &[Value]) -> anyhow::Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    serde_json::to_writer(&file, documents)?;
    let script = "import json, sys, jsonschema\n\
                  schema, documents = (json.load(open(path)) for path in sys.argv[1:])\n\
                  for document in documents: \
                  jsonschema.Draft202012Validator(schema).validate(document)";
    let output = Command::new("/usr/bin/python3")
        .args(["-c", script])
        .arg(schema)
        .arg(file.path())
        .output()?;

    anyhow::ensure!(
        output.status.success(),
        "{}: {}",
        schema.display(),
        String::from_utf8_lossy(&output.stderr)
    );

    Ok(())
}

#[test]
fn validation_rejects_documents_that_do_not_match() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    Command::new(env!("CARGO_BIN_EXE_saltern")).arg("schemas").arg(dir.path()).output()?;
    let check = |line: Value| validate(&dir.path().join("run.line.json"), &[line]);
    check(json!({ "minion": "web-1", "missing": "not connected" }))?;
    assert!(
        check(json!({ "minion": "web-1" })).is_err()
            && check(json!({ "minion": "no id", "missing": "" })).is_err()
    );
    Ok(())
}
