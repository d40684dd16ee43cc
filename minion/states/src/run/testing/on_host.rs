//! Implements `state.check`, which runs the `check` sections of test files against this host
//! without applying anything.
//!
//! A call that finds nothing to check fails.

use super::checks::Check;
use super::{TEST_SUFFIX, sls_of};
use crate::run::engine::{Engine, failed};
use saltern_modules::{Args, FunctionError, FunctionOutput, FunctionResult};
use saltern_wire::Value;
use saltern_wire::health_check::HEALTH_KEYWORD;
use saltern_wire::target::Glob;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The names of the SLS files to check, by environment.
type Selection = BTreeMap<String, BTreeSet<String>>;

/// The results of one round of checks, with one line for each check.
#[derive(Default)]
pub(super) struct CheckResults {
    pub(super) passed: Vec<String>,
    pub(super) failed: Vec<String>,
}

impl CheckResults {
    /// Returns whether there was nothing to check.
    pub(super) fn is_empty(&self) -> bool {
        self.passed.is_empty() && self.failed.is_empty()
    }
}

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

        // A rollout checks whatever its plan has applied, whether or not that has checks.
        let is_for_rollout = args.internal(HEALTH_KEYWORD).is_some();
        let selection = if names.is_empty() || is_for_rollout {
            self.rendered_sls(args)?
        } else {
            self.sls_with_tests(names)?
        };

        let results = self.run_round(&self.load_checks(&selection, args)?);
        if results.is_empty() && !is_for_rollout {
            return Err(failed(format!(
                "nothing was checked: no *{TEST_SUFFIX} file next to these SLS files has a \
                 `check` section"
            )));
        }

        Ok(FunctionOutput {
            retcode: (!results.failed.is_empty()).into(),
            value: json!({"passed": results.passed, "failed": results.failed}),
        })
    }

    /// Returns the checks of the SLS files in `selection`, each with the path of its test file. The
    /// SLS files that the argument `exclude` matches are left out.
    ///
    /// Fails if a test file cannot be read or is invalid.
    pub(super) fn load_checks(
        &self,
        selection: &Selection,
        args: &Args,
    ) -> Result<Vec<(String, Check)>, FunctionError> {
        let excluded = excluded_sls(args);
        let mut checks = Vec::new();
        for (environment, names) in selection {
            for path in self.test_files(environment).map_err(failed)? {
                let sls = sls_of(&path);
                if !names.contains(&sls) || excluded.iter().any(|glob| glob.matches(&sls)) {
                    continue;
                }

                let test = self
                    .test_file(environment, &path)
                    .map_err(|reason| failed(format!("{path}: {reason}")))?;
                checks.extend(test.check.into_iter().map(|check| (path.clone(), check)));
            }
        }
        Ok(checks)
    }

    /// Runs each of `checks` against this host.
    pub(super) fn run_round(&self, checks: &[(String, Check)]) -> CheckResults {
        let mut results = CheckResults::default();
        for (path, check) in checks {
            match check.run(&self.host) {
                Ok(()) => results.passed.push(format!("{path}: {check}")),
                Err(reason) => results.failed.push(format!("{path}: {check}: {reason}")),
            }
        }
        results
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

    /// Selects every SLS that a run of `mods`, or else the highstate, reaches. This includes files
    /// that only include other files, as the `init.sls` of most formulas does.
    pub(super) fn rendered_sls(&self, args: &Args) -> Result<Selection, FunctionError> {
        let mut selection = Selection::new();
        for (environment, sls) in self.reachable_sls(args)? {
            selection.entry(environment).or_default().insert(sls);
        }
        Ok(selection)
    }
}

/// Returns the SLS globs in the argument `exclude`. Excluded state IDs do not affect checks.
fn excluded_sls(args: &Args) -> Vec<Glob> {
    let Some(exclude) = args.get("exclude") else { return Vec::new() };
    let items = exclude.as_array().map_or(std::slice::from_ref(exclude), Vec::as_slice);
    let texts = items.iter().map(|item| item.get("sls").unwrap_or(item)).filter_map(Value::as_str);
    texts.flat_map(|text| text.split(',')).map(|glob| Glob::new(glob.trim())).collect()
}
