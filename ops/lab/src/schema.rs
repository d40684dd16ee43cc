//! Validates JSON documents against a JSON Schema, using Debian's `python3-jsonschema`.

use serde_json::Value;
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
