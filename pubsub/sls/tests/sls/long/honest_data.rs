//! Renders the files of the public trees with honest foreign values, once with the guard and once
//! without it. The guard must change nothing.
//!
//! The tests search the trees for the files that can see a foreign value. Each must render, unless
//! `jepsen/salt/honest-data.json` says why it cannot. `jepsen/salt/README.md` describes that file.

use super::{SALT, output_of};
use crate::public_trees::unmarked;
use crate::reactions::{described, files_below, public_files, render_event, sample_events};
use saltern_sls::compile::High;
use saltern_sls::data::{MARKS_KEY, from_json, to_json};
use saltern_sls::orchestration::{self, Source};
use saltern_sls::reactor::{self, Trigger};
use saltern_sls::top::{SlsSelection, TOP_FILE};
use saltern_sls::{BASE, Error, Host, Minion, Renderer, Tree, pillar};
use saltern_wire::Map;
use saltern_wire::function::Invocation;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The functions with a foreign result that a template can call.
const FOREIGN_FUNCTIONS: [&str; 7] = [
    "mine.get",
    "publish.full_data",
    "publish.publish",
    "publish.runner",
    "saltutil.cmd",
    "saltutil.runner",
    "saltutil.wheel",
];

/// The prefix that hides a foreign function from the guard.
const OWN: &str = "own_";

/// The states that make an SLS file an orchestration.
const STEPS: [&str; 5] =
    ["salt.function", "salt.runner", "salt.state", "salt.wait_for_event", "salt.wheel"];

/// The data that a file renders to, or its first error.
type Rendered = Result<Value, String>;

/// One rendering's view of a tree on disk, and of the fleet around it.
struct World {
    root: PathBuf,
    inputs: Value,
    /// Whether foreign values are marked. If not, the guard never becomes active.
    is_guarded: bool,
    /// Whether a template has called one of the [`FOREIGN_FUNCTIONS`].
    has_foreign_call: AtomicBool,
}

/// The comparisons of one kind of file.
#[derive(Default)]
struct Tally {
    compared: BTreeSet<String>,
    /// The files that show nothing about the guard, each with the reason.
    not_compared: BTreeMap<String, String>,
    differences: Vec<String>,
}

impl World {
    fn new(root: &Path, inputs: &Value, is_guarded: bool) -> Arc<Self> {
        let (root, inputs) = (root.into(), inputs.clone());
        Arc::new(Self { root, inputs, is_guarded, has_foreign_call: false.into() })
    }

    /// Builds a renderer on a host with `role`. Without the guard it is always a minion's, to which
    /// its grains are not foreign.
    fn renderer(self: &Arc<Self>, role: &str) -> Renderer {
        let Self { inputs, is_guarded, .. } = &**self;
        let role = if *is_guarded { role } else { "minion" };
        let options = json!({"id": inputs["grains"]["id"], "__role": role});
        let passed = &inputs[if *is_guarded { "marked_pillar" } else { "plain_pillar" }];
        let pillar = merged(&inputs["pillar"], passed);

        let [grains, pillar, options] =
            [&inputs["grains"], &pillar, &options].map(|map| from_json(map, false));
        Renderer::new(self.clone(), self.clone(), &Minion { grains, pillar, options })
    }

    /// Returns the answers for `function`, each with the words that its call must contain.
    fn answers(&self, function: &str) -> impl Iterator<Item = (Vec<&str>, &Value)> {
        let function = function.trim_start_matches(OWN);
        entries(&self.inputs["answers"]).filter_map(move |(key, answer)| {
            let mut words = key.split(' ');
            (words.next() == Some(function)).then(|| (words.collect(), answer))
        })
    }

    /// Renders the pillar that the top file selects, as a master does.
    fn render_pillar(self: &Arc<Self>) -> Rendered {
        let gathered = pillar::gather(&self.renderer("master"), None).map_err(|e| e.to_string())?;
        Ok(unmarked(to_json(&gathered.data)))
    }

    /// Renders the state file, orchestration or template at `path`. Also returns the templates to
    /// which its states pass variables, each with its path.
    fn render(self: &Arc<Self>, path: &str, source: &str) -> (Rendered, Vec<(String, Rendered)>) {
        let renderer = self.renderer(if is_orchestration(source) { "master" } else { "minion" });
        let Some(stem) = path.strip_suffix(".sls") else {
            return (render_template(&renderer, path, &self.inputs["context"]), Vec::new());
        };

        let others = self.inputs["applied_with"][path].as_array().into_iter().flatten();
        let mut names = Vec::from_iter(others.filter_map(Value::as_str).map(String::from));
        names.push(stem.trim_end_matches("/init").replace('/', "."));
        let high = if is_orchestration(source) {
            orchestration::gather(&renderer, BASE, &Source::Sls(names))
        } else {
            let select = |sls| SlsSelection { environment: BASE.into(), sls, ..Default::default() };
            High::gather(&renderer, &Vec::from_iter(names.into_iter().map(select)))
        };
        let low = high.and_then(High::compile).map_err(|errors| errors[0].to_string());
        let chunks = low.map(|low| to_json(&low.show()));

        let managed = chunks.iter().flat_map(Value::as_array).flatten().filter_map(|chunk| {
            let source = chunk["source"].get(0).unwrap_or(&chunk["source"]);
            let path = source.as_str()?.strip_prefix("salt://")?;
            let has_variables = chunk.get("defaults").or(chunk.get("context")).is_some();
            let variables = merged(&merged(chunk, &chunk["defaults"]), &chunk["context"]);
            (chunk["template"] == "jinja" && has_variables)
                .then(|| (path.to_owned(), render_template(&renderer, path, &variables)))
        });
        let managed = managed.collect();
        (chunks.map(unmarked), managed)
    }
}

impl Tree for World {
    fn environments(&self) -> Vec<String> {
        vec![BASE.into()]
    }

    fn read(&self, _: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let installed = self.inputs["installed_at"].as_str().and_then(|dir| path.strip_prefix(dir));
        let file = installed.map_or(self.root.join(path), |path| self.root.join("..").join(path));
        let added = self.inputs["files"][path].as_str().map(String::from);
        let Some(mut text) = added.or_else(|| std::fs::read_to_string(file).ok()) else {
            return Ok(None);
        };

        for (old, new) in entries(&self.inputs["replacements"]) {
            text = text.replace(old, new.as_str().expect("a replacement is text"));
        }
        for function in FOREIGN_FUNCTIONS.iter().filter(|_| !self.is_guarded) {
            text = text.replace(function, &format!("{OWN}{function}"));
        }
        Ok(Some(text.into_bytes()))
    }

    fn list(&self, _: &str) -> io::Result<Vec<String>> {
        Ok(texts_below(&self.root).into_keys().collect())
    }
}

impl Host for World {
    fn has_function(&self, function: &str) -> bool {
        self.answers(function).next().is_some()
    }

    fn call(&self, call: Invocation) -> Result<Value, Error> {
        let is_foreign = FOREIGN_FUNCTIONS.contains(&call.function.as_str());
        self.has_foreign_call.fetch_or(is_foreign, Ordering::Relaxed);

        let text = json!([call.arguments, call.keywords]).to_string();
        let answers = self.answers(&call.function);
        let fitting = answers.filter(|(words, _)| words.iter().all(|word| text.contains(word)));
        let best = fitting.max_by_key(|(words, _)| words.concat().len());
        best.map(|(_, answer)| answer.clone())
            .ok_or_else(|| Error::other(format!("there is no answer for {text}")))
    }

    fn now(&self) -> jiff::ZonedDateTime {
        jiff::ZonedDateTime::default()
    }

    fn random(&self) -> u64 {
        0
    }

    fn log(&self, _: &str, _: &str) {}
}

impl Tally {
    /// Records one comparison of the file `name`. An error in `plain` means that it shows nothing.
    fn add(&mut self, name: &str, guarded: &Rendered, plain: &Rendered) {
        match plain {
            Ok(_) if guarded == plain => drop(self.compared.insert(name.into())),
            Ok(data) => self.differences.push(format!("{name}: {guarded:?} instead of {data}")),
            Err(error) => drop(self.not_compared.entry(name.into()).or_insert(error.clone())),
        }
    }
}

/// Covers the orchestrations, the files that call a foreign function or read a passed key of the
/// pillar, and the templates to which any of them pass variables.
#[test]
fn the_guard_changes_no_state_file_orchestration_or_template() {
    let [mut states, mut orchestrations, mut templates] = [(); 3].map(|()| Tally::default());
    for (tree, checkout) in checkouts() {
        let variants = variants_of(&tree, &checkout);
        let root = checkout.join(variants[0]["root"].as_str().unwrap_or("."));
        let mut files = texts_below(&root);
        files.retain(|path, _| !path.contains("reactor/") && !is_pillar(path));

        let callers = files_that_mention(&files, &FOREIGN_FUNCTIONS.map(String::from));
        let keys = entries(&variants[0]["passed_pillar"]).map(|(key, _)| key);
        let readers =
            files_that_mention(&files, &Vec::from_iter(keys.flat_map(|key| lookups(key))));

        for (path, source) in &files {
            let is_sls = path.ends_with(".sls");
            let has_foreign_input = readers.contains(path) || is_sls && is_orchestration(source);
            let is_library = !is_sls && (source.contains("macro ") || path.ends_with("map.jinja"));
            if is_library || !has_foreign_input && !callers.contains(path) {
                continue;
            }

            for inputs in &variants {
                let worlds = [true, false].map(|is_guarded| World::new(&root, inputs, is_guarded));
                let [(guarded, guarded_files), (mut plain, plain_files)] =
                    worlds.each_ref().map(|world| world.render(path, source));

                let has_foreign_call = worlds[0].has_foreign_call.load(Ordering::Relaxed);
                if guarded == plain && !has_foreign_input && !has_foreign_call {
                    plain = plain.and(Err("it reads no foreign value".into()));
                }
                let tally = match (is_sls, is_orchestration(source)) {
                    (true, true) => &mut orchestrations,
                    (true, false) => &mut states,
                    (false, _) => &mut templates,
                };
                tally.add(&format!("{tree}/{path}"), &guarded, &plain);

                for ((path, guarded), (_, plain)) in guarded_files.iter().zip(&plain_files) {
                    templates.add(&format!("{tree}/{path}"), guarded, plain);
                }
            }
        }
    }

    let tallies =
        [(orchestrations, "orchestrations"), (states, "state files"), (templates, "templates")];
    check(tallies);
}

/// A minion's grains are foreign on a master. Only a file with Jinja can read them.
#[test]
fn the_guard_changes_no_pillar_file() {
    let mut tally = Tally::default();
    for (tree, checkout) in checkouts() {
        let inputs = inputs_of(&tree);
        let mut files = texts_below(&checkout);
        files.retain(|path, source| is_pillar(path) && has_jinja(source));

        for (path, source) in &files {
            let file = checkout.join(path);
            let is_root = |dir: &&Path| dir.ends_with("pillar") || dir.ends_with("pillars");
            let root = file.ancestors().find(is_root).or(file.parent()).unwrap();

            // A top file selects its own files, and an example has no name as an SLS.
            let relative = file.strip_prefix(root).unwrap().to_str().unwrap();
            let stem = relative.strip_suffix(".sls").filter(|stem| !stem.contains('.'));
            let sls = stem.unwrap_or("example").trim_end_matches("/init").replace('/', ".");

            // Some examples have several YAML documents, which share the variables at their top.
            let assignments = source.lines().take_while(|line| line.starts_with("{%- set "));
            let assignments = Vec::from_iter(assignments).join("\n");
            for document in source.split("\n---\n").filter(|document| has_jinja(document)) {
                let mut added = json!({"example.sls": format!("{assignments}\n{document}\n")});
                if relative != TOP_FILE {
                    added[TOP_FILE] = top_file(&json!([sls]));
                }

                let inputs = merged(&inputs, &json!({"files": added}));
                let [guarded, plain] = [true, false]
                    .map(|is_guarded| World::new(root, &inputs, is_guarded).render_pillar());
                tally.add(&format!("{tree}/{path}"), &guarded, &plain);
            }
        }
    }
    check([(tally, "pillar files")]);
}

#[test]
fn the_guard_changes_no_reaction_file() {
    let started = "Minion web-1 started at Mon Nov 23 00:06:30 2026";
    let container = json!({
        "name": "db-2", "template": "debian", "bootstrap_args": "-x python3 stable 3008",
        "config": {"master": ["salt.example.org"], "motd": "It's new: welcome"},
    });
    let mut events = sample_events();
    events.push(("salt/minion/web-1/start".into(), json!({"id": "web-1", "data": started})));
    events.push(("salt/lxc/db-2/created".into(), json!({"id": "web-1", "data": container})));

    let compare = |files: Vec<(String, String)>| {
        let mut tally = Tally::default();
        for (path, source) in &files {
            for (tag, data) in &events {
                let [guarded, mut plain] = [false, true].map(|is_trusted| {
                    calls_of(source, Trigger { tag, data, variables: &Map::new(), is_trusted })
                });

                let mut calls = plain.iter().filter_map(Value::as_array).flatten();
                if !calls.any(|call| call.get("Ok").is_some()) && guarded == plain {
                    plain = plain.and(Err("it makes no valid call".into()));
                }
                tally.add(path, &guarded, &plain);
            }
        }
        tally
    };

    let files = checkouts().into_iter().flat_map(|(tree, checkout)| {
        let dir = checkout.to_str().unwrap().to_owned();
        let named = move |(path, source): (String, _)| (path.replacen(&dir, &tree, 1), source);
        files_below(checkout.to_str().unwrap()).into_iter().map(named)
    });
    check([(compare(files.collect()), "reaction files")]);

    // The files in `SALTERN_REACTIONS` are not a fixed set, so they are not counted.
    assert_eq!(compare(public_files()).differences, [""; 0]);
}

/// Panics if the guard has changed a file, or if `honest-data.json` expects another number or other
/// exceptions for a kind of file.
fn check<const N: usize>(tallies: [(Tally, &str); N]) {
    let expected = &read_json("honest-data.json")["expected"];
    let mut problems = Vec::new();
    for (Tally { compared, mut not_compared, differences }, kind) in tallies {
        problems.extend(differences);
        println!("{} {kind} render the same: {compared:#?}", compared.len());
        if expected[kind]["compared"] != compared.len() {
            problems.push(format!("expected {} {kind}", expected[kind]["compared"]));
        }

        not_compared.retain(|name, _| !compared.contains(name));
        for (name, reason) in entries(&expected[kind]["except"]) {
            match not_compared.remove(name) {
                Some(error) => println!("{name} is not compared: {reason} ({error})"),
                None => problems.push(format!("{name} needs no exception")),
            }
        }
        problems.extend(not_compared.iter().map(|(name, e)| format!("{name} shows nothing: {e}")));
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// Returns the directory of each public tree by its name. Skips the test unless both variables are
/// set.
fn checkouts() -> BTreeMap<String, PathBuf> {
    let dirs = ["SALTERN_FORMULAS", "SALTERN_ORCHESTRATIONS"].map(|name| {
        std::env::var(name).unwrap_or_else(|_| {
            saltern_skip::skip(format!("{name} is not set (see jepsen/salt/README.md)"))
        })
    });
    let found = dirs.iter().flat_map(|dir| std::fs::read_dir(dir).expect("the directory exists"));
    let trees = found.flatten().filter(|entry| entry.path().is_dir());
    trees.map(|entry| (entry.file_name().to_string_lossy().into(), entry.path())).collect()
}

/// Returns the inputs that the files in `jepsen/salt` have for `tree`.
fn inputs_of(tree: &str) -> Value {
    let defaults = json!({"grains": read_json("grains.json"), "pillar": {}, "context": {}});
    let inputs = merged(&defaults, &read_json("orchestrations.json")[tree]);
    merged(&inputs, &read_json("honest-data.json")["trees"][tree])
}

/// Returns the inputs for the states of `tree`, followed by each of their variants. Each has the
/// passed pillar with its marks as `marked_pillar`, and without them as `plain_pillar`.
fn variants_of(tree: &str, checkout: &Path) -> Vec<Value> {
    let mut inputs = inputs_of(tree);
    for (dir, names) in entries(&inputs["pillar_files"].clone()) {
        let with_top = merged(&inputs, &json!({"files": {TOP_FILE: top_file(names)}}));
        let own = World::new(&checkout.join(dir), &with_top, false).render_pillar();
        inputs["pillar"] = merged(&own.expect("the tree's pillar renders"), &inputs["pillar"]);
    }

    let changes = inputs["variants"].as_array().into_iter().flatten();
    let variants = [&Value::Null].into_iter().chain(changes).map(|change| {
        let mut variant = merged(&inputs, change);
        if variant["passed_pillar"].is_object() {
            variant["marked_pillar"] = passed_by_a_reaction(&variant["passed_pillar"]);
        }
        variant["plain_pillar"] = variant["passed_pillar"].clone();
        variant
    });
    variants.collect()
}

/// Returns the text of a top file that gives every minion the files with `names`.
fn top_file(names: &Value) -> Value {
    json!({BASE: {"*": names}}).to_string().into()
}

/// Returns `pillar` with the marks that it has when a reaction passes it on from an event.
fn passed_by_a_reaction(pillar: &Value) -> Value {
    let source = "a: {runner.state.orchestrate: [mods: a, pillar: {{ data.data | json }} ]}";
    let event = json!({"id": "web-1", "data": pillar});
    let calls = render_event(&crate::renderer(&[("r.sls", source)]), "r.sls", "deploy", &event);

    let request = calls.and_then(|mut calls| calls.remove(0).request);
    let call = described(&request.expect("the reaction makes its call"));
    let marked = call["keywords"]["pillar"].clone();
    assert!(marked.get(MARKS_KEY).is_some() && unmarked(marked.clone()) == *pillar, "{marked}");
    marked
}

/// Returns the text of the template at `path`.
fn render_template(renderer: &Renderer, path: &str, variables: &Value) -> Rendered {
    let source =
        renderer.tree().read(BASE, path).ok().flatten().ok_or("the file does not exist")?;
    let source = String::from_utf8_lossy(&source);
    let text = renderer.render_file(BASE, path, &source, &from_json(variables, false));
    text.map(Value::from).map_err(|error| error.to_string())
}

/// Returns the description or the error of each call that the reaction file `source` makes.
fn calls_of(source: &str, trigger: Trigger<'_>) -> Rendered {
    let inputs = json!({
        "files": {"r.sls": source}, "answers": {"saltutil.runner": true},
        "grains": read_json("grains.json"), "pillar": {},
    });
    let world = World::new(Path::new("/nonexistent"), &inputs, !trigger.is_trusted);
    let calls = reactor::render(&world.renderer("master"), BASE, "r.sls", trigger);

    let calls = calls.map_err(|error| error.to_string())?.into_iter();
    let calls = Vec::from_iter(calls.map(|call| call.request.map(|r| unmarked(described(&r)))));
    Ok(json!(calls))
}

/// Returns the paths of the `files` whose Jinja has one of `words`, or imports such a file.
fn files_that_mention(files: &BTreeMap<String, String>, words: &[String]) -> BTreeSet<String> {
    let mentions = |source: &str| has_jinja(source) && words.iter().any(|w| source.contains(w));
    let direct = files.iter().filter(|(_, source)| mentions(source));
    let mut pending = Vec::from_iter(direct.map(|(path, _)| path));

    let mut found = BTreeSet::new();
    while let Some(path) = pending.pop() {
        if found.insert(path.clone()) {
            let imports = |line: &str| line.contains("{%") && line.contains(path);
            let importers = files.iter().filter(|(_, source)| source.lines().any(imports));
            pending.extend(importers.map(|(path, _)| path));
        }
    }
    found
}

/// Returns the ways in which the public trees look up `key` in the pillar.
fn lookups(key: &str) -> Vec<String> {
    let starts = ["pillar.", "pillar['", "pillar[\"", "get('", "get(\"", "get']('", "get'](\""];
    starts.map(|start| format!("{start}{key}")).into()
}

/// Returns the text files below `dir` by their relative paths, without Python and documents.
fn texts_below(dir: &Path) -> BTreeMap<String, String> {
    let filter =
        "-name .git -prune -o -type f ! -name *.py ! -name *.md ! -name *.rst -printf %P\n";
    let found = output_of(Command::new("find").arg(dir).args(filter.split(' ')));
    let read = |path: &str| Some((path.into(), std::fs::read_to_string(dir.join(path)).ok()?));
    found.lines().filter_map(read).collect()
}

fn is_pillar(path: &str) -> bool {
    let is_in_pillar_tree = ["pillar/", "pillars/"].iter().any(|dir| path.contains(dir));
    is_in_pillar_tree && path.ends_with(".sls") || path.contains("pillar.example")
}

fn is_orchestration(source: &str) -> bool {
    source.lines().any(|line| STEPS.iter().any(|step| line.trim_start().starts_with(step)))
}

fn has_jinja(source: &str) -> bool {
    source.contains("{{") || source.contains("{%")
}

/// Returns `under` with `over` merged into it. Maps are merged recursively, and null adds nothing.
fn merged(under: &Value, over: &Value) -> Value {
    if !under.is_object() || !over.is_object() {
        return if over.is_null() { under } else { over }.clone();
    }

    let mut result = under.clone();
    entries(over).for_each(|(key, value)| result[key] = merged(&under[key], value));
    result
}

fn entries(map: &Value) -> impl Iterator<Item = (&String, &Value)> {
    map.as_object().into_iter().flatten()
}

/// Reads the file `name` in `jepsen/salt`.
fn read_json(name: &str) -> Value {
    let bytes = std::fs::read(format!("{SALT}/{name}")).expect("the file exists");
    serde_json::from_slice(&bytes).expect("the file is JSON")
}
