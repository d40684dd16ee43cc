//! Implements `state.shadow`, which compares a dry run of this minion with a dry run of the stock
//! salt-minion on the same host.
//!
//! Each side uses its own masters, files, grains and pillar. The comparison therefore covers the
//! whole migration, and not only the state engine.
//!
//! Both sides run with `test=True`. Salt's comments and changes are never quoted, because this
//! minion does not know Salt's secrets and cannot mask them.
//!
//! The content of a file that does not exist yet cannot be compared, because Salt does not report
//! it.

use super::engine::{Engine, failed};
use saltern_modules::{Args, FunctionError, FunctionOutput, FunctionResult, Invocation, Program};
use saltern_wire::shadow::Comparison;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::time::Duration;

/// The Python code that runs stock `salt-call`. The program of that name is not used, because it
/// may be Saltern's replacement.
const SALT_CALL: &str =
    "import sys, salt.scripts; sys.argv[0] = 'salt-call'; salt.scripts.salt_call()";

impl Engine {
    /// Runs `state.shadow`, which dry-runs the same states with Saltern and with stock Salt.
    /// Returns the number of states that agree and a list of differences, with return code 1 if
    /// there are any.
    ///
    /// Fails if Saltern's run fails or Salt returns no states.
    pub(super) fn shadow(&self, args: &Args) -> FunctionResult {
        let given = |name: &str| Some((name.into(), args.get(name)?.clone()));
        let keywords: Map =
            ["mods", "queue", "saltenv", "pillarenv"].into_iter().filter_map(given).collect();
        let call = Invocation { function: "state.test".into(), keywords, ..Invocation::default() };
        let mut returned = self.call(&call)?;

        // A value that is not a mapping holds compile errors, which are returned as they are.
        let Some(ours) = returned.value.as_object_mut() else { return Ok(returned) };
        ours.shift_remove(super::warnings::CARRIER_TAG);
        let salt = self.test_with_salt(&call.keywords)?;

        let Comparison { same, differences } = Comparison::of(&salt, ours);
        Ok(FunctionOutput {
            retcode: (!differences.is_empty()).into(),
            value: json!({"same": same, "differences": differences}),
        })
    }

    /// Runs stock `salt-call state.apply test=True` with `keywords` as arguments, and returns its
    /// state results by tag.
    fn test_with_salt(&self, keywords: &Map) -> Result<Map, FunctionError> {
        let salt = &self.run_context.settings.salt;
        let python = salt.process.python(saltern_bridge::Provider::Salt).to_string_lossy();
        let program = Program::new(&*python)
            .args(["-I", "-c", SALT_CALL, "--out=json", "--out-indent=-1", "--log-level=quiet"])
            .args(salt.config_dir.iter().map(|dir| format!("--config-dir={dir}")))
            .args(["state.apply", "test=True"])
            .args(keywords.iter().map(|(name, value)| format!("{name}={value}")))
            .timeout(Some(Duration::from_secs(salt.process.timeout_seconds)));
        let output = self.host.query(&program)?;

        // Parse only the last line, because Salt's modules may print other text before the result.
        let printed: Value =
            output.stdout.lines().last().and_then(|line| line.parse().ok()).unwrap_or_default();
        printed["local"].as_object().cloned().ok_or_else(|| {
            failed(format!(
                "stock Salt returned no state results ({python}, exit code {}); run Salt's own \
                 `salt-call state.apply test=True` to see why, and check salt_python and \
                 salt_config_dir",
                output.retcode
            ))
        })
    }
}
