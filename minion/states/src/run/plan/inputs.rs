//! What a state asks for: its arguments, and all that its function gets from the tree and the
//! pillar.

use super::digest::{Digest, Key};
use saltern_modules::{FunctionError, Invocation, Outcomes, Template, Tree, TreeEntry};
use saltern_sls::compile::{State, is_requisite};
use saltern_sls::data::to_json;
use saltern_wire::{Map, Value};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// A digest of each input of one state.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Inputs(BTreeSet<Digest>);

/// A tree that notes what it gives to state functions.
pub(in crate::run) struct RecordingTree {
    tree: Rc<dyn Tree>,
    pub(super) key: Key,
    /// Whether its files are named by their content, as those of masters are.
    is_cached: bool,
    /// What the running function got, by its question. `None` between functions.
    answers: RefCell<Option<BTreeMap<String, Digest>>>,
}

impl Inputs {
    /// Those of a state whose function was not called.
    pub(super) fn declared(key: &Key, state: &State) -> Self {
        let chunk =
            state.chunk.iter().map(|(name, value)| (name.clone(), to_json(value))).collect();
        Self::of_arguments(key, &chunk)
    }

    /// Where a state stands, and what it waits for, is no part of what it asks for.
    pub(super) fn of_arguments(key: &Key, arguments: &Map) -> Self {
        let matters =
            |name: &str| !name.starts_with("__") && name != "order" && !is_requisite(name);
        let sorted: BTreeMap<&String, &Value> =
            arguments.iter().filter(|(name, _)| matters(name)).collect();
        Self([key.bytes(serde_json::to_vec(&sorted).unwrap_or_default())].into())
    }

    /// Whether both ask for the same. One may have read less: a look reads no source for a file
    /// that it must not replace.
    pub(super) fn agree(&self, other: &Self) -> bool {
        self.0.is_subset(&other.0) || other.0.is_subset(&self.0)
    }
}

impl RecordingTree {
    pub(in crate::run) fn new(tree: Rc<dyn Tree>, is_cached: bool, data_dir: &Path) -> Self {
        Self { tree, key: Key::of_minion(data_dir), is_cached, answers: RefCell::default() }
    }

    /// Runs a state function, and adds what it got to `inputs`.
    pub(super) fn record<T>(&self, inputs: &mut Inputs, function: impl FnOnce() -> T) -> T {
        self.answers.replace(Some(BTreeMap::new()));
        let result = function();
        let answers = self.answers.take().unwrap_or_default();
        inputs.0.extend(
            answers.iter().map(|(question, answer)| self.key.bytes(format!("{question} {answer}"))),
        );
        result
    }

    /// Counts an answer among the inputs of the running function.
    pub(in crate::run) fn note(&self, question: String, answer: impl FnOnce() -> String) {
        if let Some(answers) = &mut *self.answers.borrow_mut() {
            answers.insert(question, self.key.bytes(answer()));
        }
    }

    fn content_id(&self, file: &Path) -> Option<String> {
        if self.is_cached {
            return Some(file.file_name()?.display().to_string());
        }

        Some(
            blake3::Hasher::new()
                .update_reader(File::open(file).ok()?)
                .ok()?
                .finalize()
                .to_string(),
        )
    }
}

impl Tree for RecordingTree {
    fn file(&self, saltenv: &str, path: &str) -> Result<Option<PathBuf>, FunctionError> {
        let file = self.tree.file(saltenv, path)?;
        self.note(format!("file {path}"), || {
            file.as_ref().and_then(|file| self.content_id(file)).unwrap_or_default()
        });
        Ok(file)
    }

    fn mode(&self, saltenv: &str, path: &str) -> Result<Option<u32>, FunctionError> {
        self.tree
            .mode(saltenv, path)
            .inspect(|mode| self.note(format!("mode {path}"), || format!("{mode:?}")))
    }

    fn list(&self, saltenv: &str, dir: &str) -> Result<Option<Vec<TreeEntry>>, FunctionError> {
        self.tree
            .list(saltenv, dir)
            .inspect(|all| self.note(format!("list {dir}"), || format!("{all:?}")))
    }

    /// Only the rendered text counts, in place of the template and of all that it read.
    fn render(&self, template: &Template<'_>) -> Result<String, FunctionError> {
        let answers = self.answers.take();
        let text = self.tree.render(template);
        self.answers.replace(answers);
        text.inspect(|text| {
            self.note(format!("file {}", template.path.unwrap_or_default()), || text.clone())
        })
    }

    fn call(&self, call: &Invocation) -> Option<Outcomes> {
        let result = self.tree.call(call)?;
        if let (Ok(returned), "pillar.get") = (&result, call.function.as_str()) {
            self.note(format!("pillar {}", Value::from(call.arguments.clone())), || {
                returned.value.to_string()
            });
        }
        Some(result)
    }
}
