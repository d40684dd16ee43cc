//! `state.check`: the checks of the test files beside some SLS, on this host as it is. A call that
//! checks nothing fails.

use super::{ENDING, sls_of};
use crate::run::engine::{Engine, failed};
use saltern_modules::{Args, FunctionError, Outcomes, Returned};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// Names of SLS, by environment.
type Selection = BTreeMap<String, BTreeSet<String>>;

impl Engine {
    pub(in crate::run) fn run_checks(&self, args: &Args) -> Outcomes {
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
                    .map_err(|cause| failed(format!("{path}: {cause}")))?;
                for check in test.check {
                    match check.run(&self.host) {
                        Ok(()) => passed.push(format!("{path}: {check}")),
                        Err(cause) => failures.push(format!("{path}: {check}: {cause}")),
                    }
                }
            }
        }

        if passed.is_empty() && failures.is_empty() {
            return Err(failed(format!(
                "nothing was checked: no file *{ENDING} beside these SLS has `check`"
            )));
        }

        Ok(Returned {
            retcode: (!failures.is_empty()).into(),
            value: json!({"passed": passed, "failed": failures}),
        })
    }

    fn sls_with_tests(&self, names: BTreeSet<String>) -> Result<Selection, FunctionError> {
        let environment = self.sources.environment();
        let files = self.test_files(&environment).map_err(failed)?;
        if let Some(name) =
            names.iter().find(|name| !files.iter().any(|path| sls_of(path) == **name))
        {
            return Err(failed(format!("no file *{ENDING} stands beside the SLS '{name}'")));
        }
        Ok([(environment, names)].into())
    }

    /// With those that only include others, as the `init.sls` of most formulas does.
    fn sls_of_highstate(&self, args: &Args) -> Result<Selection, FunctionError> {
        let mut selection = Selection::new();
        for (environment, sls) in self.reached(args)? {
            selection.entry(environment).or_default().insert(sls);
        }
        Ok(selection)
    }
}
