//! A test of the validator with which the output of commands is checked.

pub use saltern_lab::schema::validate;
use serde_json::json;
use std::process::Command;

#[test]
fn validation_rejects_documents_that_do_not_match() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut generate = Command::new(env!("CARGO_BIN_EXE_saltern"));
    generate.args(["generate", "schemas"]).arg(dir.path()).output()?;
    let check = |line: serde_json::Value| validate(&dir.path().join("run.line.json"), &[line]);
    check(json!({ "minion": "web-1", "missing": "not connected" }))?;
    assert!(
        check(json!({ "minion": "web-1" })).is_err()
            && check(json!({ "minion": "no id", "missing": "" })).is_err()
    );
    Ok(())
}
