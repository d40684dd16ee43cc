//! Our side of a comparison with stock Salt. The script `jepsen/salt/salt-side` takes JSON
//! questions, such as "render this SLS", and answers them with Salt. This module answers the same
//! questions with our engine, in the same format.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use saltern_minion::grains;
use saltern_minion::modules::{Context, Invocation};
use saltern_sls::compile::High;
use saltern_sls::data::{self, ValueKind, YamlStyle, from_json, pairs, to_json};
use saltern_sls::top::{self, SlsSelection};
use saltern_sls::{BASE, Error};
use saltern_states::undo::Prober;
use saltern_states::{Engine, EnvironmentRoots, RunLocation, StateSettings};
use saltern_system::clock::SystemClock;
use saltern_wire::plan::RUN_WARNINGS_KEY;
use saltern_wire::{Map, MinionId, Value};
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

type Answer = Result<Value, String>;

/// Returns the path of the file `name` in `jepsen/salt`.
pub fn salt_reference_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../jepsen/salt").join(name)
}

/// Runs `question`, a JSON request such as "render this SLS", in our state engine and returns the
/// result as JSON. `{tmp}` represents a temporary directory in both. An error is returned as
/// `{"refused": message}`.
pub fn answer(question: &Value) -> Value {
    let dir = tempfile::tempdir().expect("a directory");
    let tmp = dir.path().to_str().expect("UTF-8");
    let replaced = |value: &Value, old, new| {
        serde_json::from_str(&value.to_string().replace(old, new)).expect("JSON")
    };
    let case = ComparisonCase::new(replaced(question, "{tmp}", tmp), dir.path());
    replaced(&case.answer().unwrap_or_else(refusal), tmp, "{tmp}")
}

/// Describes the first difference between Salt's answer and ours, with its JSON path. The order of
/// object keys matters. Returns `None` if the answers are equal or both are refusals.
pub fn difference(salt: &Value, ours: &Value) -> Option<String> {
    match (salt, ours) {
        _ if is_refusal(salt) && is_refusal(ours) => None,
        (Value::Object(a), Value::Object(b)) if a.keys().eq(b.keys()) => {
            a.iter().find_map(|(key, value)| Some(format!("/{key}{}", difference(value, &b[key])?)))
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => (0..a.len())
            .find_map(|index| Some(format!("/{index}{}", difference(&a[index], &b[index])?))),
        _ if salt == ours && !salt.is_object() => None,
        _ => Some(format!(
            "\n    Salt {:.700}\n    ours {:.700}",
            salt.to_string(),
            ours.to_string()
        )),
    }
}

pub fn is_refusal(answer: &Value) -> bool {
    answer.get("refused").is_some()
}

/// Returns the items of a JSON array, or an empty slice for any other value.
pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub fn text(value: &Value) -> &str {
    value.as_str().expect("text")
}

fn refusal(message: String) -> Value {
    json!({ "refused": message })
}

fn error_text(error: impl ToString) -> String {
    error.to_string()
}

/// Merges JSON objects, with later keys overriding earlier ones. Values that are not objects are
/// skipped.
fn merge_objects(maps: &[&Value]) -> Map {
    maps.iter().filter_map(|map| map.as_object().cloned()).flatten().collect()
}

/// One JSON request of a comparison with stock Salt, such as "render this SLS", with the setup that
/// our state engine needs to run it.
pub(super) struct ComparisonCase {
    question: Value,
    context: Context,
    settings: StateSettings,
    dir: PathBuf,
}

impl ComparisonCase {
    /// Writes the state files and pillar files of the JSON request `question` into `dir`, and
    /// prepares a minion with the grains from `jepsen/salt/grains.json`, or with those of this host
    /// if the request asks for them.
    pub(super) fn new(mut question: Value, dir: &Path) -> Self {
        if let Some(pillar) = question.get("pillar") {
            question["pillar_files"] =
                json!({"top.sls": "base: {'*': [data]}", "data.sls": pillar.to_string()});
        }

        let id = MinionId::new("web1.example.org").expect("an id");
        let grains = if question["grains"] == "host" {
            let none = Map::new();
            grains::merge_layers(&id, &grains::host_facts(), &none, &none)
        } else {
            let fixed = fs::read(salt_reference_path("grains.json")).expect("grains");
            merge_objects(&[&serde_json::from_slice(&fixed).expect("JSON"), &question["grains"]])
        };
        let context = Context {
            id,
            job: None,
            grains: Arc::new(grains),
            clock: Arc::new(SystemClock::new()),
            output_bytes_max: 1 << 20,
            reference: Default::default(),
        };

        let settings = StateSettings {
            local: true,
            file_roots: write_roots(dir.join("files"), &question["files"], &question["roots"]),
            pillar_roots: write_roots(
                dir.join("pillar"),
                &question["pillar_files"],
                &question["pillar_roots"],
            ),
            options: merge_objects(&[&json!({"saltenv": BASE}), &question["options"]]),
            ..StateSettings::default()
        };

        Self { question, context, settings, dir: dir.into() }
    }

    pub(super) fn engine(&self) -> Engine {
        Engine::new(self.context.clone(), self.settings.clone(), self.dir.join("data"))
    }

    /// Returns an engine that can guard its runs with `prober`.
    pub(super) fn guarded_engine(&self, prober: Arc<dyn Prober>) -> Engine {
        let location =
            RunLocation { prober: Some(prober), ..RunLocation::local(self.dir.join("data")) };
        Engine::at(self.context.clone(), self.settings.clone(), location)
    }

    /// Performs the operation that the JSON request names in its `do` field. Returns the result in
    /// the format of `salt-side`, the script that runs the same request in stock Salt.
    fn answer(&self) -> Answer {
        let question = &self.question;
        let engine = self.engine();
        let renderer = engine.renderer().map_err(error_text)?;

        // Applies `answer_item` to each item of the question's list `input_key`. The answers go
        // under `output_key`, with a refusal for each item that fails.
        let each = |input_key: &str, output_key: &str, answer_item: &dyn Fn(&Value) -> Answer| {
            let answers: Value = list(&question[input_key])
                .iter()
                .map(|item| answer_item(item).unwrap_or_else(refusal))
                .collect();
            Ok(json!({ output_key: answers }))
        };

        match text(&question["do"]) {
            // Parse YAML texts.
            "load" => each("texts", "data", &|item| {
                Ok(to_answer_json(&data::load(text(item), true).map_err(error_text)?))
            }),
            // Serialize data as YAML.
            "dump" => each("data", "texts", &|item| {
                let style = YamlStyle::from_options(&merge_objects(&[&question["options"]]))
                    .map_err(|error| error.to_string())?;
                Ok(data::dump(&parse_exact(text(item)), style).map_err(error_text)?.into())
            }),
            // Render Jinja snippets. A bare expression is first wrapped in `{{ }}`.
            "jinja" => each("expressions", "texts", &|item| {
                let item = text(item);
                let source = if item.contains("{{") || item.contains("{%") {
                    item.into()
                } else {
                    format!("{{{{ {item} }}}}")
                };
                Ok(renderer
                    .render_text(BASE, &source, &from_json(&question["context"], false))
                    .map_err(error_text)?
                    .into())
            }),
            // Render file templates from the state tree.
            "template" => each("sources", "texts", &|item| {
                let path = text(item);
                let name = question["name"].as_str().unwrap_or("/etc/example");
                let source =
                    renderer.tree().read(BASE, path).map_err(error_text)?.ok_or("no such file")?;

                // Provide the variables that `file.managed` gives to a template.
                let builtins = json!({
                    "name": name,
                    "source": format!("salt://{path}"),
                    "user": null,
                    "group": null,
                    "mode": null,
                });
                let names = from_json(
                    &merge_objects(&[&builtins, &question["defaults"], &question["context"]])
                        .into(),
                    false,
                );
                Ok(renderer
                    .render_file(BASE, path, &String::from_utf8_lossy(&source), &names)
                    .map_err(error_text)?
                    .into())
            }),
            // Render SLS files to data.
            "render" => each("sls", "data", &|item| {
                Ok(to_answer_json(
                    &renderer
                        .render_sls(BASE, text(item), &data::Value::UNDEFINED)
                        .map_err(error_text)?
                        .ok_or("no such SLS")?
                        .data,
                ))
            }),
            // Compile SLS files to low states, either for several runs or for one.
            "lowstate" if question["runs"].is_array() => {
                each("runs", "lows", &|names| self.low_state(list(names)))
            }
            "lowstate" => Ok(json!({"low": self.low_state(list(&question["sls"]))?})),
            "apply" => self.apply(&engine),
            other => panic!("{other} is no question"),
        }
    }

    /// Compiles the SLS files `names` to low state. Without names, uses the SLS files that the top
    /// file selects.
    fn low_state(&self, names: &[Value]) -> Answer {
        let engine = self.engine();
        let renderer = engine.renderer().map_err(error_text)?;
        let selections = match names {
            [] => top::select(
                &renderer,
                &top::path(&renderer),
                self.settings.options["saltenv"].as_str(),
            )
            .map_err(error_text)?,
            _ => names
                .iter()
                .map(|sls| SlsSelection {
                    environment: BASE.into(),
                    sls: text(sls).into(),
                    ..SlsSelection::default()
                })
                .collect(),
        };

        let low = High::gather(&renderer, &selections).and_then(High::compile);
        Ok(to_answer_json(
            &low.map_err(|errors| {
                errors.iter().map(Error::to_string).collect::<Vec<_>>().join("\n")
            })?
            .show(),
        ))
    }

    /// Runs `state.apply` on the SLS files of this case's JSON request, as a dry run unless its
    /// `test` field is `false`. Returns a summary of each state's result.
    fn apply(&self, engine: &Engine) -> Answer {
        let keywords = merge_objects(&[
            &json!({"mods": self.question["sls"], "test": self.question["test"] != false}),
        ]);
        let returned = engine
            .call(&Invocation { function: "state.apply".into(), arguments: Vec::new(), keywords })
            .map_err(error_text)?;
        let results = returned.value.as_object().ok_or_else(|| returned.value.to_string())?;

        let mut states = Vec::new();
        for (tag, result) in results.iter().filter(|(tag, _)| !tag.starts_with("state_|-")) {
            // A tag has the form `module_|-id_|-name_|-function`.
            let parts: Vec<&str> = tag.split("_|-").collect();
            let function = format!("{}.{}", parts[0], parts[3]);
            let mut state = json!({"id": parts[1], "function": function, "name": parts[2]});
            for key in ["result", "changes", "comment"] {
                if let Some(value) = result.get(key) {
                    state[key] = value.clone();
                }
            }

            // Salt is silent about the mistakes for which Saltern names a file and a line.
            let own_warnings = results.values().flat_map(|any| list(&any[RUN_WARNINGS_KEY]));
            let own_warnings: Vec<&Value> = own_warnings.collect();
            let mut warnings = list(&result["warnings"]).to_vec();
            warnings.retain(|warning| !own_warnings.contains(&warning));
            if !warnings.is_empty() {
                state["warnings"] = warnings.into();
            }

            // Process ids differ between runs, so use a fixed one.
            if let Some(pid) = state["changes"].get_mut("pid") {
                *pid = 1.into();
            }
            states.push(state);
        }

        Ok(json!({"states": states}))
    }
}

/// Parses JSON text without rounding the large integers in a top-level list. `serde_json` turns
/// them into floats, so they are taken from the YAML loader instead.
fn parse_exact(json: &str) -> data::Value {
    let rounded = from_json(&serde_json::from_str(json).expect("JSON"), false);
    let (ValueKind::Seq, Ok(as_yaml)) = (rounded.kind(), data::load(json, false)) else {
        return rounded;
    };
    let both = rounded.try_iter().expect("a list").zip(as_yaml.try_iter().expect("a list"));
    both.map(|(item, yaml_item)| if yaml_item.is_integer() { yaml_item } else { item }).collect()
}

/// Writes `files` into `dir`, and returns the root directories of each environment. `more` is
/// either a list of further roots for `base`, or a mapping from other environments to their roots.
fn write_roots(dir: PathBuf, files: &Value, more: &Value) -> EnvironmentRoots {
    for (path, content) in merge_objects(&[files]) {
        fs::create_dir_all(dir.join(&path).parent().expect("below the root")).expect("made");
        fs::write(dir.join(path), text(&content)).expect("written");
    }

    let paths = |paths: &Value| {
        list(paths).iter().map(|path| PathBuf::from(text(path))).collect::<Vec<_>>()
    };
    let others = merge_objects(&[more]).into_iter().map(|(name, dirs)| (name, paths(&dirs)));
    others.chain([(BASE.into(), [vec![dir], paths(more)].concat())]).collect()
}

/// Converts `value` to JSON for comparison with stock Salt. Values that JSON cannot express are
/// wrapped as `{"<float>": …}`, `{"<bytes>": …}` or, for mappings with non-string keys,
/// `{"<map>": …}`.
#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "the kinds of values are an open enum of minijinja"
)]
fn to_answer_json(value: &data::Value) -> Value {
    let entries = pairs(value);
    match value.kind() {
        ValueKind::Number => serde_json::from_str(&data::python_str(value))
            .unwrap_or_else(|_| json!({"<float>": data::python_str(value)})),
        ValueKind::Bytes => {
            json!({"<bytes>": BASE64_STANDARD.encode(value.as_bytes().expect("bytes"))})
        }
        ValueKind::Seq => {
            value.try_iter().expect("a list").map(|item| to_answer_json(&item)).collect()
        }
        ValueKind::Map if entries.iter().all(|(key, _)| key.as_str().is_some()) => entries
            .iter()
            .map(|(key, value)| (data::python_str(key), to_answer_json(value)))
            .collect(),
        ValueKind::Map => {
            let pairs: Value = entries
                .iter()
                .map(|(key, value)| json!([to_answer_json(key), to_answer_json(value)]))
                .collect();
            json!({"<map>": pairs})
        }
        _ => to_json(value),
    }
}
