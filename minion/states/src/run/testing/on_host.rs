//! Implements `state.check`, which runs the `check` sections of test files against this host
//! without applying anything.
//!
//! A call that finds nothing to check fails.

use super::{TEST_SUFFIX, sls_of};
use crate::run::engine::{Engine, failed};
use saltern_modules::{Args, FunctionError, FunctionOutput, FunctionResult};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The names of the SLS files to check, by environment.
type Selection = BTreeMap<String, BTreeSet<String>>;

impl Engine {
    /// Runs the checks in the test files of the SLS named in the argument `mods`. Without `mods`,
    /// runs those of every SLS in the highstate. The retcode is 1 if any check failed.
    ///
    /// Fails if a test file is missing or invalid, or if there is nothing to check.
    pub(in crate::run) fn run_checks(&self, args: &Args) -> FunctionResult {
        // `mods` may be a list, a comma-separated string, or a mix of both.
        let names: BTreeSet<String> = args
            .texts("mods")?
            .join(",")
            .split_terminator(',')
            .map(|name| name.trim().into())
            .collect();
        let selection = if names.is_empty() {
            self.sls_of_highstate(args)?
        } else {
            self.sls_with_tests(names)?
        };

        let mut passed = Vec::new();
        let mut failures = Vec::new();
        for (environment, names) in &selection {
            let files = self.test_files(environment).map_err(failed)?;
            for path in files.iter().filter(|path| names.contains(&sls_of(path))) {
                let test = self
                    .test_file(environment, path)
                    .map_err(|reason| failed(format!("{path}: {reason}")))?;
                for check in test.check {
                    match check.run(&self.host) {
                        Ok(()) => passed.push(format!("{path}: {check}")),
                        Err(reason) => failures.push(format!("{path}: {check}: {reason}")),
                    }
                }
            }
        }

        if passed.is_empty() && failures.is_empty() {
            return Err(failed(format!(
                "nothing was checked: no *{TEST_SUFFIX} file next to these SLS files has a \
                 `check` section"
            )));
        }

        Ok(FunctionOutput {
            retcode: (!failures.is_empty()).into(),
            value: json!({"passed": passed, "failed": failures}),
        })
    }

    /// Selects the SLS files `names` in the current environment. Fails if any of them has no test
    /// file.
    fn sls_with_tests(&self, names: BTreeSet<String>) -> Result<Selection, FunctionError> {
        let environment = self.run_context.environment();
        let files = self.test_files(&environment).map_err(failed)?;
        if let Some(name) =
            names.iter().find(|name| !files.iter().any(|path| sls_of(path) == **name))
        {
            return Err(failed(format!(
                "no *{TEST_SUFFIX} file found next to the SLS '{name}'; create one, or leave out \
                 that SLS"
            )));
        }
        Ok([(environment, names)].into())
    }

    /// Selects every SLS that the highstate reaches. This includes files that only include other
    /// files, as the `init.sls` of most formulas does.
    fn sls_of_highstate(&self, args: &Args) -> Result<Selection, FunctionError> {
        let mut selection = Selection::new();
        for (environment, sls) in self.reachable_sls(args)? {
            selection.entry(environment).or_default().insert(sls);
        }
        Ok(selection)
    }
}
