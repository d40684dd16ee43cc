//! Renders the files of the public trees with honest foreign values, once with the guard and once
//! without it. The guard must change nothing.

use crate::public_trees::unmarked;
use crate::reactions::{described, files_below, public_files, sample_events};
use saltern_sls::compile::High;
use saltern_sls::data::{from_json, to_json};
use saltern_sls::reactor::{self, Trigger};
use saltern_sls::top::{SlsSelection, TOP_FILE};
use saltern_sls::{BASE, Error, Host, Minion, Renderer, Tree, pillar};
use saltern_wire::Map;
use saltern_wire::function::Invocation;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

const GRAINS: &str = include_str!("../../../../../jepsen/salt/grains.json");

/// The files that read the mine, with their inputs, by the name of their tree.
const MINE_READERS: &str = include_str!("../../../../../jepsen/salt/mine.json");

/// A tree on disk, in which `files` add or replace some paths.
struct PublicTree {
    root: PathBuf,
    files: Value,
    /// Whether templates read the mine with `mine.get`. If not, they call `own.get`, whose result
    /// is not foreign.
    is_guarded: bool,
}

impl Tree for PublicTree {
    fn environments(&self) -> Vec<String> {
        vec![BASE.into()]
    }

    fn read(&self, _: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let replaced = self.files[path].as_str().map(String::from);
        let text = replaced.or_else(|| std::fs::read_to_string(self.root.join(path)).ok());
        let reader = if self.is_guarded { "salt['mine.get']" } else { "salt['own.get']" };
        Ok(text.map(|text| text.replace("salt['mine.get']", reader).into_bytes()))
    }

    fn list(&self, _: &str) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }
}

/// A host with a mine, and with runners that return `true`. A key of the mine is the name of a
/// function, optionally after a target and a space.
struct Fleet(Value);

impl Host for Fleet {
    fn has_function(&self, function: &str) -> bool {
        ["mine.get", "own.get", "saltutil.runner"].contains(&function)
    }

    fn call(&self, call: Invocation) -> Result<Value, Error> {
        if call.function == "saltutil.runner" {
            return Ok(true.into());
        }

        let [target, function] =
            [0, 1].map(|at| call.arguments.get(at).and_then(Value::as_str).unwrap_or_default());
        let answer = self.0.get(format!("{target} {function}")).or(self.0.get(function));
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

#[test]
fn the_guard_changes_no_file_that_reads_the_mine() {
    let dirs = corpus();
    let trees: BTreeMap<String, Value> = serde_json::from_str(MINE_READERS).unwrap();

    for (name, inputs) in &trees {
        let checkout = dirs.iter().map(|dir| Path::new(dir).join(name)).find(|dir| dir.is_dir());
        let root = checkout.expect("a checkout").join(inputs["root"].as_str().unwrap());
        let renderers = || {
            [true, false].map(|is_guarded| {
                let files = inputs["files"].clone();
                renderer(PublicTree { root: root.clone(), files, is_guarded }, inputs, "minion")
            })
        };

        for sls in inputs["sls"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            let [guarded, plain] = renderers().map(|renderer| low_state(&renderer, sls));
            assert!(plain.is_ok(), "{name}, {sls}: {plain:?}");
            assert_eq!(guarded, plain, "{name}, {sls}");
        }

        if let Some(path) = inputs["template"].as_str() {
            let [guarded, plain] = renderers().map(|renderer| {
                let source = renderer.tree().read(BASE, path).unwrap().expect("the file exists");
                let source = String::from_utf8(source).unwrap();
                let context = from_json(&inputs["context"], false);
                renderer.render_file(BASE, path, &source, &context).map_err(|e| e.to_string())
            });
            assert!(plain.as_ref().is_ok_and(|text| !text.is_empty()), "{name}: {plain:?}");
            assert_eq!(guarded, plain, "{name}, {path}");
        }
    }
}

/// A minion's grains are foreign on a master, but not to the minion itself.
#[test]
fn the_guard_changes_no_pillar_file() {
    let filter = "-type f -path *pillar* ( -name *.sls -o -name pillar.example )";
    let found = super::output_of(Command::new("find").args(corpus()).args(filter.split(' ')));

    let mut readers_of_grains = 0;
    for path in found.lines().map(Path::new) {
        let source = String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned();
        let is_root = |dir: &&Path| dir.ends_with("pillar") || dir.ends_with("pillars");
        let root = path.ancestors().find(is_root).or(path.parent()).unwrap();

        let [guarded, plain] = ["master", "minion"].map(|role| {
            let files = json!({TOP_FILE: "base: {'*': [compared]}", "compared.sls": source});
            let tree = PublicTree { root: root.into(), files, is_guarded: true };
            let gathered = pillar::gather(&renderer(tree, &json!({"pillar": {}}), role), None);
            gathered.map(|pillar| to_json(&pillar.data)).map_err(|error| error.to_string())
        });

        // Some files need a tree's own modules, or other inputs.
        if plain.is_ok() {
            assert_eq!(guarded, plain, "{}", path.display());
            readers_of_grains += usize::from(source.contains("grains"));
        }
    }

    println!("{readers_of_grains} pillar files that mention grains give the same data");
    assert!(readers_of_grains >= 5);
}

#[test]
fn the_guard_changes_no_reaction_file() {
    let mut files = public_files();
    files.extend(corpus().iter().flat_map(|dir| files_below(dir)));

    let started = "Minion web-1 started at Mon Nov 23 00:06:30 2026";
    let container = json!({
        "name": "db-2", "template": "debian", "bootstrap_args": "-x python3 stable 3008",
        "config": {"master": ["salt.example.org"], "motd": "It's new: welcome"},
    });
    let mut events = sample_events();
    events.push(("salt/minion/web-1/start".into(), json!({"id": "web-1", "data": started})));
    events.push(("salt/lxc/db-2/created".into(), json!({"id": "web-1", "data": container})));

    let mut compared = 0;
    for (path, source) in &files {
        let mut has_calls = false;
        for (tag, data) in &events {
            let [guarded, plain] = [false, true].map(|is_trusted| {
                calls_of(source, Trigger { tag, data, variables: &Map::new(), is_trusted })
            });

            // A file fails for the events that it was not written for.
            if let Ok(calls) = &plain {
                assert_eq!(guarded, plain, "{path} for {tag}");
                has_calls |= calls.iter().any(Result::is_ok);
            }
        }
        compared += usize::from(has_calls);
    }

    println!("{compared} of {} reaction files give the same calls", files.len());
    assert!(compared >= 5);
}

/// Returns the directories of the public trees. Skips the test unless both are set.
fn corpus() -> [String; 2] {
    ["SALTERN_FORMULAS", "SALTERN_ORCHESTRATIONS"].map(|name| match std::env::var(name) {
        Ok(dir) => dir,
        Err(_) => saltern_skip::skip(format!("{name} is not set (see jepsen/salt/README.md)")),
    })
}

/// Builds a renderer with the `pillar` and the `mine` of `inputs`, on a host with `role`.
fn renderer(tree: PublicTree, inputs: &Value, role: &str) -> Renderer {
    let grains: Value = serde_json::from_str(GRAINS).expect("the grains are JSON");
    let options = json!({"id": grains["id"], "__role": role});
    let [grains, pillar, options] =
        [&grains, &inputs["pillar"], &options].map(|map| from_json(map, false));
    let fleet = Fleet(inputs["mine"].clone());
    Renderer::new(Arc::new(tree), Arc::new(fleet), &Minion { grains, pillar, options })
}

/// Returns the low chunks of `sls`, or its first error.
fn low_state(renderer: &Renderer, sls: &str) -> Result<Value, String> {
    let selection =
        SlsSelection { environment: BASE.into(), sls: sls.into(), ..Default::default() };
    let low = High::gather(renderer, &[selection]).and_then(High::compile);
    low.map(|low| to_json(&low.show())).map_err(|errors| errors[0].to_string())
}

/// Returns the description or the error of each call that the reaction file `source` makes.
fn calls_of(source: &str, trigger: Trigger<'_>) -> Result<Vec<Result<Value, String>>, String> {
    let files = json!({"r.sls": source});
    let tree = PublicTree { root: "/nonexistent".into(), files, is_guarded: true };
    let renderer = renderer(tree, &json!({"pillar": {}}), "master");

    let calls = reactor::render(&renderer, BASE, "r.sls", trigger);
    let calls = calls.map_err(|error| error.to_string())?.into_iter();
    Ok(calls.map(|call| call.request.map(|request| unmarked(described(&request)))).collect())
}
