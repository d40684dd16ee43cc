//! Tests beside states: `nginx/init.test.yaml` says what `nginx/init.sls` renders to, and what
//! holds after it was applied.
//!
//! **Invariants.** A file that expects nothing, or has a key that is not known, fails. What is not
//! tried is reported as such.

mod checks;
mod on_host;

use super::engine::{Engine, Site};
use crate::settings::StateSettings;
use checks::Check;
use saltern_modules::{Context, Invocation, Outcomes};
use saltern_sls::Error;
use saltern_sls::compile::{High, Low};
use saltern_sls::data::{self, to_json};
use saltern_sls::top::Wanted;
use saltern_wire::migration::TestCase;
use saltern_wire::{Map, MinionId, Value};
use serde::Deserialize;
use serde_json::json;
use std::cell::RefCell;
use std::sync::Arc;

/// What a test file has in the place of `.sls`.
const ENDING: &str = ".test.yaml";

/// A likely slip, which must not leave a test out unnoticed.
const WRONG_ENDING: &str = ".test.yml";

/// A test file.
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

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Given {
    id: Option<MinionId>,
    grains: Map,
    pillar: Map,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Render {
    /// IDs or names of states.
    has: Vec<String>,
    lacks: Vec<String>,
    count: Option<usize>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Apply {
    twice: Option<Twice>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Twice {
    Clean,
}

/// The result of one expectation.
pub fn case(file: &str, name: impl Into<String>, result: Result<(), String>) -> TestCase {
    TestCase {
        file: file.into(),
        name: name.into(),
        result: Some(result.is_ok()),
        comment: result.err().unwrap_or_default(),
    }
}

/// The SLS that a test file stands beside.
pub fn sls_of(path: &str) -> String {
    let stem = path.strip_suffix(ENDING).or(path.strip_suffix(WRONG_ENDING)).unwrap_or(path);
    stem.strip_suffix("/init").unwrap_or(stem).replace('/', ".")
}

impl StateTest {
    /// Whether it needs a host.
    pub fn needs_host(&self) -> bool {
        self.apply.is_some() || !self.check.is_empty()
    }

    /// Runs it. Only with `on_host` is anything applied or checked.
    pub fn run(
        &self,
        mut context: Context,
        mut settings: StateSettings,
        site: Site,
        on_host: bool,
    ) -> Vec<TestCase> {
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
        let stoppers = RefCell::new(Vec::new());

        // Each step has an engine of its own, as each real run has.
        let engine = || {
            let hold = |stopper| stoppers.borrow_mut().push(stopper);
            let engine = Engine::with_tree_grains(
                context.clone(),
                settings.clone(),
                site.clone(),
                &apply,
                hold,
            );

            engine
                .inspect(|engine| {
                    drop(engine.sources.given_pillar.replace(self.given.pillar.clone()))
                })
                .map_err(|cause| cause.to_string())
        };

        let mut cases = match engine().and_then(|engine| engine.compile(&sls_of(&self.path))) {
            Ok(low) => self.rendered(&low),
            Err(cause) => return vec![case(&self.path, "renders", Err(cause))],
        };

        let mut step = |name: String, work: &dyn Fn(&Engine) -> Result<(), String>| {
            let skipped =
                TestCase { result: None, ..case(&self.path, &name, Err("it needs a host".into())) };
            cases.push(if on_host {
                case(&self.path, name, engine().and_then(|engine| work(&engine)))
            } else {
                skipped
            });
        };

        if let Some(Apply { twice }) = &self.apply {
            step("applies".into(), &|engine| complaints(engine.call(&apply), false));
            if let Some(Twice::Clean) = twice {
                step("a second run changes nothing".into(), &|engine| {
                    complaints(engine.call(&apply), true)
                });
            }
        }

        self.check
            .iter()
            .for_each(|check| step(check.to_string(), &|engine| check.run(&engine.host)));
        cases
    }

    fn rendered(&self, low: &Low) -> Vec<TestCase> {
        let mut cases = vec![case(&self.path, "renders", Ok(()))];
        let Some(Render { has, lacks, count }) = &self.render else { return cases };
        let find = |wanted: &String| {
            low.states().find(|state| state.id == *wanted || state.name == *wanted)
        };
        for wanted in has {
            let result =
                find(wanted).map(drop).ok_or_else(|| "no state has this ID or name".into());
            cases.push(case(&self.path, format!("has {wanted}"), result));
        }

        for unwanted in lacks {
            let result =
                find(unwanted).map_or(Ok(()), |state| Err(format!("{} declares it", state.place)));
            cases.push(case(&self.path, format!("lacks {unwanted}"), result));
        }

        let found = low.states().count();
        let counted = |count| if count == found { Ok(()) } else { Err(format!("it has {found}")) };
        cases.extend(
            count.map(|count| case(&self.path, format!("has {count} states"), counted(count))),
        );
        cases
    }
}

impl Engine {
    /// The paths of all test files.
    pub fn test_files(&self, environment: &str) -> std::io::Result<Vec<String>> {
        let paths = self.sources.files().list(environment)?;
        let has_sls = |stem: &str| paths.contains(&format!("{stem}.sls"));
        let is_test = |path: &&String| {
            path.ends_with(ENDING) || path.strip_suffix(WRONG_ENDING).is_some_and(has_sls)
        };
        Ok(paths.iter().filter(is_test).cloned().collect())
    }

    /// Reads a test file.
    ///
    /// Fails if the file has the wrong name, cannot be read or parsed, or expects nothing.
    pub fn test_file(&self, environment: &str, path: &str) -> Result<StateTest, Error> {
        if !path.ends_with(ENDING) {
            return Err(Error::other(format!("rename it: the name of a test ends with {ENDING}")));
        }

        let bytes = self.sources.files().read(environment, path).map_err(Error::other)?;
        let data = data::load(&String::from_utf8_lossy(&bytes.unwrap_or_default()), true)
            .map_err(Error::other)?;
        let mut data = to_json(&data);

        // `apply:` with nothing behind it is not the same as no `apply`.
        for part in ["render", "apply"] {
            if data.get(part).is_some_and(Value::is_null) {
                data[part] = json!({});
            }
        }

        let test: Option<StateTest> = serde_json::from_value(data).map_err(Error::other)?;
        let test = test.filter(|test| test.render.is_some() || test.needs_host());
        let test =
            test.ok_or_else(|| Error::other("it expects nothing: give it render, apply or check"))?;
        Ok(StateTest { path: path.into(), ..test })
    }

    /// The states of an SLS, if a run of it would start.
    fn compile(&self, sls: &str) -> Result<Low, String> {
        let renderer = self.renderer().map_err(|failure| failure.to_string())?;
        let wanted = Wanted {
            environment: self.sources.environment(),
            sls: sls.into(),
            ..Wanted::default()
        };
        let low = High::gather(&renderer, &[wanted])
            .and_then(High::compile)
            .and_then(|low| self.check(&low).map(|()| low));
        low.map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
    }
}

/// Names the states of a run that failed, and with `clean` those that changed something.
fn complaints(returned: Outcomes, clean: bool) -> Result<(), String> {
    let value = returned.map_err(|failure| failure.to_string())?.value;
    let states = value.as_object().ok_or_else(|| value.to_string())?.values();
    let wrong =
        states.filter(|state| state["result"] != true || (clean && state["changes"] != json!({})));
    let line = |state: &Value| {
        ["__source__", "__id__", "comment"]
            .map(|key| state[key].as_str().unwrap_or_default())
            .join(": ")
    };
    let lines: Vec<String> = wrong.map(line).collect();
    if lines.is_empty() { Ok(()) } else { Err(lines.join("\n")) }
}
