//! Tests of the guard that keeps foreign values from becoming syntax.

mod commands;
mod table;
mod tracking;

use super::MemoryFiles;
use saltern_sls::compile::High;
use saltern_sls::data::from_json;
use saltern_sls::top::{self, TOP_FILE};
use saltern_sls::{Error, Host, Minion, Renderer};
use saltern_wire::function::Invocation;
use serde_json::{Value, json};
use std::sync::Arc;

/// The start of a template that reads the variable `x` from the mine.
const FROM_MINE: &str = "{% set x = salt['mine.get']('*', 'x')['web-5'] %}";

/// A host on which the minion `web-5` has put this value into the mine, and returns it to peers and
/// runners. Any command prints `done`.
struct Sender(Value);

impl Host for Sender {
    fn has_function(&self, _: &str) -> bool {
        true
    }

    fn call(&self, call: Invocation) -> Result<Value, Error> {
        Ok(if call.function.starts_with("cmd.") { "done".into() } else { json!({"web-5": self.0}) })
    }

    fn now(&self) -> jiff::ZonedDateTime {
        jiff::ZonedDateTime::default()
    }

    fn random(&self) -> u64 {
        0
    }

    fn log(&self, _: &str, _: &str) {}
}

/// Builds a renderer for the tree in which `a.sls` is `source`. `data` is the minion's grains,
/// pillar and options, and `sent` is what `web-5` has written.
fn renderer(source: &str, data: [Value; 3], sent: &Value) -> Renderer {
    let files = [(TOP_FILE, "base: {'*': [a]}"), ("a.sls", source)];
    let files =
        MemoryFiles(files.into_iter().map(|(path, text)| (path.into(), text.into())).collect());
    let [grains, pillar, options] = data.map(|map| from_json(&map, false));
    Renderer::new(
        Arc::new(files),
        Arc::new(Sender(sent.clone())),
        &Minion { grains, pillar, options },
    )
}

/// Returns the arguments of each state in the highstate of `renderer`, or the first error.
fn highstate(renderer: &Renderer) -> Result<Vec<Value>, String> {
    let selected = top::select(renderer, TOP_FILE, None).map_err(|error| error.to_string())?;
    let low = High::gather(renderer, &selected).and_then(High::compile);
    let low = low.map_err(|errors| errors[0].to_string())?;
    Ok(low.states().map(|state| state.arguments().into()).collect())
}

/// Compiles `source` on a minion, with the mine value `x`.
fn compile(source: &str, x: &Value) -> Result<Vec<Value>, String> {
    let data = [json!({}), json!({}), json!({"id": "db-1"})];
    highstate(&renderer(&format!("{FROM_MINE}{source}"), data, x))
}

/// Compiles `source` with `x` as the author's own value, which is how Salt treats any value.
fn compile_unguarded(source: &str, x: &Value) -> Result<Vec<Value>, String> {
    let data = [json!({}), json!({"x": x}), json!({"id": "db-1"})];
    highstate(&renderer(&format!("{{% set x = pillar.x %}}{source}"), data, x))
}

/// Checks that `source` compiles to the same states as it would without the guard.
#[track_caller]
fn assert_as_in_salt(source: &str, x: &Value) {
    let expected = compile_unguarded(source, x);
    assert!(expected.is_ok(), "{source}: {expected:?}");
    assert_eq!(compile(source, x), expected, "{source} with {x}");
}

/// Checks that `source` is refused, with a message that contains `reason`.
#[track_caller]
fn assert_refused(source: &str, x: &Value, reason: &str) {
    let result = compile(source, x);
    let is_refused =
        |error: &String| error.contains("from the mine (minion web-5)") && error.contains(reason);
    assert!(result.as_ref().is_err_and(is_refused), "{source} with {x}: {result:?}");
}
