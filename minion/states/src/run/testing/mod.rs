//! Runs the test files that users put next to their SLS files.
//!
//! For example, `nginx/init.test.yaml` describes the states that `nginx/init.sls` must render to,
//! and the conditions that must hold after applying it.
//!
//! **Invariants.** A test file fails if it has no expectations or contains an unknown key. A test
//! case that is not run is reported as skipped.

mod checks;
mod health;
mod on_host;

pub use saltern_wire::health_check::sls_of;

use super::engine::{Engine, RunLocation};
use crate::settings::StateSettings;
use checks::Check;
use saltern_modules::{Context, FunctionResult, Invocation};
use saltern_sls::Error;
use saltern_sls::compile::{High, Low};
use saltern_sls::data::{self, to_json};
use saltern_sls::top::SlsSelection;
use saltern_wire::health_check::{MISSPELLED_TEST_SUFFIX, TEST_SUFFIX};
use saltern_wire::migration::TestCase;
use saltern_wire::{Map, MinionId, Value};
use serde::Deserialize;
use serde_json::json;
use std::cell::RefCell;
use std::sync::Arc;

/// A parsed `.test.yaml` file, which tests the SLS file of the same name.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StateTest {
    #[serde(skip)]
    path: String,
    given: Given,
    render: Option<Render>,
    apply: Option<Apply>,
    check: Vec<Check>,
}

/// The `given` section of a test file: the minion ID, grains and pillar to run with.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Given {
    id: Option<MinionId>,
    grains: Map,
    pillar: Map,
}

/// The `render` section of a test file: expectations about the rendered states.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Render {
    /// The IDs or names of states that must exist.
    has: Vec<String>,
    /// The IDs or names of states that must not exist.
    lacks: Vec<String>,
    /// The expected total number of states.
    count: Option<usize>,
}

/// The `apply` section of a test file. If it is present, the SLS must apply without failures.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Apply {
    twice: Option<Twice>,
}

/// The expectation for a second run of the SLS.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Twice {
    /// The second run must change nothing.
    Clean,
}

/// Builds the report for the expectation `name` in the test file `file`. An `Err` makes the case a
/// failure, with the error as its comment.
pub fn test_case_from(file: &str, name: impl Into<String>, result: Result<(), String>) -> TestCase {
    TestCase {
        file: file.into(),
        name: name.into(),
        result: Some(result.is_ok()),
        comment: result.err().unwrap_or_default(),
    }
}

impl StateTest {
    /// Returns whether the test applies states or inspects the host, as opposed to only rendering.
    pub fn needs_host(&self) -> bool {
        self.apply.is_some() || !self.check.is_empty()
    }

    /// Runs the test and returns one case for each expectation.
    ///
    /// If `on_host` is false, the SLS is only rendered, and the `apply` and `check` cases are
    /// reported as skipped.
    pub fn run(
        &self,
        mut context: Context,
        mut settings: StateSettings,
        location: RunLocation,
        on_host: bool,
    ) -> Vec<TestCase> {
        // Override the minion's ID and grains with those that the test file gives.
        context.id = self.given.id.clone().unwrap_or(context.id);
        settings.salt.grains.extend(
            self.given.grains.clone().into_iter().chain([("id".into(), json!(context.id))]),
        );
        Arc::make_mut(&mut context.grains).extend(settings.salt.grains.clone());

        let apply = Invocation {
            function: "state.sls".into(),
            arguments: vec![sls_of(&self.path).into()],
            ..Invocation::default()
        };

        // Dropping a stopper cancels its engine, so retain them until the test ends.
        let stoppers = RefCell::new(Vec::new());

        // Each step gets a new engine, as each real run does.
        let new_engine = || {
            let register_stopper = |stopper| stoppers.borrow_mut().push(stopper);
            let created = Engine::with_tree_grains(
                context.clone(),
                settings.clone(),
                location.clone(),
                &apply,
                register_stopper,
            );
            if let Ok(created) = &created {
                created
                    .run_context
                    .template_data
                    .pillar_override
                    .replace(self.given.pillar.clone());
            }
            created.map_err(|reason| reason.to_string())
        };

        // Render the SLS. If that fails, no other step can run.
        let mut cases = match new_engine().and_then(|engine| engine.compile(&sls_of(&self.path))) {
            Ok(low) => self.check_rendered(&low),
            Err(reason) => return vec![test_case_from(&self.path, "renders", Err(reason))],
        };

        // The remaining steps need a host. Without one, they are reported as skipped.
        let mut run_step = |name: String, work: &dyn Fn(&Engine) -> Result<(), String>| {
            let skipped = TestCase {
                result: None,
                ..test_case_from(
                    &self.path,
                    &name,
                    Err("this step needs a host to apply states to; run without --render-only"
                        .into()),
                )
            };
            cases.push(if on_host {
                test_case_from(&self.path, name, new_engine().and_then(|engine| work(&engine)))
            } else {
                skipped
            });
        };

        if let Some(Apply { twice }) = &self.apply {
            let run_sls = |engine: &Engine, expect_no_changes: bool| {
                check_run_result(engine.call(&apply), expect_no_changes)
            };

            // The first run may make changes. The second run must not.
            run_step("applies".into(), &|engine| run_sls(engine, false));
            if let Some(Twice::Clean) = twice {
                run_step("a second run changes nothing".into(), &|engine| run_sls(engine, true));
            }
        }

        for check in &self.check {
            run_step(check.to_string(), &|engine| check.run(&engine.host));
        }
        cases
    }

    /// Checks the rendered states in `low` against the `render` section, and returns one case for
    /// each expectation.
    fn check_rendered(&self, low: &Low) -> Vec<TestCase> {
        let mut cases = vec![test_case_from(&self.path, "renders", Ok(()))];
        let Some(Render { has, lacks, count }) = &self.render else { return cases };

        let find =
            |name: &String| low.states().find(|state| state.id == *name || state.name == *name);

        for name in has {
            let result = find(name).map(drop).ok_or_else(|| "no state has this ID or name".into());
            cases.push(test_case_from(&self.path, format!("has {name}"), result));
        }

        for unwanted in lacks {
            let result = find(unwanted).map_or(Ok(()), |state| {
                Err(format!(
                    "the state should be absent according to the test's `lacks`, but {} declares \
                     it",
                    state.location
                ))
            });
            cases.push(test_case_from(&self.path, format!("lacks {unwanted}"), result));
        }

        let actual = low.states().count();
        let counted = |count| {
            if count == actual {
                Ok(())
            } else {
                Err(format!("the number of states is {actual}, but the test expects {count}"))
            }
        };
        cases.extend(count.map(|count| {
            test_case_from(&self.path, format!("has {count} states"), counted(count))
        }));
        cases
    }
}

impl Engine {
    /// Returns the paths of all test files in `environment`. This includes files with the
    /// misspelled suffix `.test.yml` that are next to an SLS file.
    ///
    /// Fails if the environment's files cannot be listed.
    pub fn test_files(&self, environment: &str) -> std::io::Result<Vec<String>> {
        let paths = self.run_context.files().list(environment)?;
        let has_sls = |stem: &str| paths.contains(&format!("{stem}.sls"));
        let is_test = |path: &&String| {
            path.ends_with(TEST_SUFFIX)
                || path.strip_suffix(MISSPELLED_TEST_SUFFIX).is_some_and(has_sls)
        };
        Ok(paths.iter().filter(is_test).cloned().collect())
    }

    /// Reads a test file.
    ///
    /// Fails if the file has the wrong name, cannot be read or parsed, or expects nothing.
    pub fn test_file(&self, environment: &str, path: &str) -> Result<StateTest, Error> {
        if !path.ends_with(TEST_SUFFIX) {
            return Err(Error::other(format!(
                "the name of a test file must end with {TEST_SUFFIX}; rename the file"
            )));
        }

        let bytes = self.run_context.files().read(environment, path).map_err(Error::other)?;
        let data = data::load(&String::from_utf8_lossy(&bytes.unwrap_or_default()), true)
            .map_err(Error::other)?;
        let mut data = to_json(&data);

        // YAML reads an empty `apply:` as null. Treat it as an empty section, not as a missing one.
        for part in ["render", "apply"] {
            if data.get(part).is_some_and(Value::is_null) {
                data[part] = json!({});
            }
        }

        let test: Option<StateTest> = serde_json::from_value(data).map_err(Error::other)?;
        let test = test.filter(|test| test.render.is_some() || test.needs_host());
        let test = test.ok_or_else(|| {
            Error::other("the test file has no expectations; add a render, apply or check section")
        })?;
        Ok(StateTest { path: path.into(), ..test })
    }

    /// Renders, compiles and validates the SLS `sls`, and returns its states.
    ///
    /// Fails with one line for each error that would stop a real run or one of its states.
    fn compile(&self, sls: &str) -> Result<Low, String> {
        let renderer = self.renderer().map_err(|failure| failure.to_string())?;
        let wanted = SlsSelection {
            environment: self.run_context.environment(),
            sls: sls.into(),
            ..SlsSelection::default()
        };
        let low = High::gather(&renderer, &[wanted]).and_then(High::compile).and_then(|low| {
            let mut problems = self.validate(&low)?;
            let defect = |state: &saltern_sls::compile::State| {
                Some(super::faults::state_error(state, state.defect.as_ref()?))
            };
            problems.errors.extend(low.states().filter_map(defect));
            if !problems.errors.is_empty() {
                return Err(problems.errors);
            }

            self.run_context.collect_mistakes(&renderer);
            self.run_context.refuse_if_strict(problems.warnings).map(|()| low)
        });
        low.map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
    }
}

/// Checks that all states of a run succeeded and, if `expect_no_changes` is set, that none changed
/// anything. The error has one line for each offending state.
fn check_run_result(returned: FunctionResult, expect_no_changes: bool) -> Result<(), String> {
    let value = returned.map_err(|failure| failure.to_string())?.value;
    let states = value.as_object().ok_or_else(|| value.to_string())?.values();
    let offending = states.filter(|state| {
        state["result"] != true || (expect_no_changes && state["changes"] != json!({}))
    });
    let line = |state: &Value| {
        ["__source__", "__id__", "comment"]
            .map(|key| state[key].as_str().unwrap_or_default())
            .join(": ")
    };
    let lines: Vec<String> = offending.map(line).collect();
    if lines.is_empty() { Ok(()) } else { Err(lines.join("\n")) }
}
