//! Compiles the orchestrations of a tree on disk, with the inputs that
//! `jepsen/salt/orchestrations.json` gives to stock Salt.

use saltern_sls::compile::High;
use saltern_sls::data::{MARKS_KEY, from_json, to_json};
use saltern_sls::orchestration::{self, Source};
use saltern_sls::{BASE, Error, Host, Minion, Renderer, Tree};
use saltern_wire::Map;
use saltern_wire::function::Invocation;
use serde_json::{Value, json};
use std::io;
use std::sync::Arc;

/// The environment `base` in the directory with this path.
struct Directory(String);

impl Tree for Directory {
    fn environments(&self) -> Vec<String> {
        vec![BASE.into()]
    }

    fn read(&self, _: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(std::fs::read(format!("{}/{path}", self.0)).ok())
    }

    fn list(&self, _: &str) -> io::Result<Vec<String>> {
        Err(io::Error::other("no orchestration of these trees has a glob"))
    }
}

/// A template host with fixed answers. A key is the name of a function, optionally followed by a
/// space and the call's first argument.
struct Answers(Map);

impl Host for Answers {
    fn has_function(&self, function: &str) -> bool {
        self.0.keys().any(|key| key.split(' ').next() == Some(function))
    }

    fn call(&self, call: Invocation) -> Result<Value, Error> {
        let first = call.arguments.first().and_then(Value::as_str).unwrap_or_default();
        let with_argument = self.0.get(&format!("{} {first}", call.function));
        let answer = with_argument.or(self.0.get(&call.function));
        answer.cloned().ok_or_else(|| Error::other("there is no answer"))
    }

    fn now(&self) -> jiff::ZonedDateTime {
        jiff::ZonedDateTime::default()
    }

    fn random(&self) -> u64 {
        0
    }

    fn log(&self, _: &str, _: &str) {}
}

/// Returns the low chunks of the orchestration `sls` below `root`, or the messages of its errors.
/// `inputs` has the `grains`, the `pillar` and the `answers`.
pub fn compile_orchestration(root: &str, inputs: &Value, sls: &str) -> Result<Value, Vec<String>> {
    let options = json!({"id": "saltern_master", "__role": "master"});
    let [grains, pillar, options] =
        [&inputs["grains"], &inputs["pillar"], &options].map(|map| from_json(map, false));
    let answers = Answers(inputs["answers"].as_object().cloned().unwrap_or_default());
    let minion = Minion { grains, pillar, options };
    let renderer = Renderer::new(Arc::new(Directory(root.into())), Arc::new(answers), &minion);

    let high = orchestration::gather(&renderer, BASE, &Source::Sls(vec![sls.into()]));
    match high.and_then(High::compile) {
        Ok(low) => Ok(unmarked(to_json(&low.show()))),
        Err(errors) => Err(errors.iter().map(ToString::to_string).collect()),
    }
}

/// Returns `value` without the marks that its pillars carry, which no template sees.
pub fn unmarked(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(unmarked).collect(),
        Value::Object(entries) => {
            let own = entries.into_iter().filter(|(key, _)| key != MARKS_KEY);
            own.map(|(key, value)| (key, unmarked(value))).collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value,
    }
}
