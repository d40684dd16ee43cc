//! Tracks the inputs of a state: its arguments, and everything that its function reads from the
//! file tree, the pillar and Vault.
//!
//! Plans compare inputs to detect whether a state still describes the same desired result.

use super::digest::{Digest, DigestKey};
use saltern_modules::host::BinarySource;
use saltern_modules::limit::{Layer, Unsupported};
use saltern_modules::{FunctionError, FunctionResult, Invocation, Template, Tree, TreeEntry};
use saltern_sls::compile::{State, affects_result};
use saltern_sls::data::to_json;
use saltern_sls::databases;
use saltern_wire::{Map, Value};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// The inputs of one state, as one digest for its arguments and one for each file or pillar value
/// that it read.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Inputs(BTreeSet<Digest>);

/// A wrapper around a file tree that records the data that state functions read from it.
pub(in crate::run) struct RecordingTree {
    tree: Rc<dyn Tree>,
    pub(in crate::run) key: DigestKey,
    /// Whether the tree's files are named by their content hash, as files cached from the masters
    /// are.
    is_cached: bool,
    /// The digest of each piece of data that the running state function has read, keyed by a
    /// description of the read. `None` while no state function is running.
    reads: RefCell<Option<BTreeMap<String, Digest>>>,
}

impl Inputs {
    /// Returns the inputs of a state whose function was not called, which are just its declared
    /// arguments.
    pub(super) fn declared(key: &DigestKey, state: &State) -> Self {
        let chunk =
            state.chunk.iter().map(|(name, value)| (name.clone(), to_json(value))).collect();
        Self::of_arguments(key, &chunk)
    }

    /// Returns the inputs that consist of a state's `arguments`.
    ///
    /// Requisites, `order` and metadata such as `__sls__` are left out, because they do not affect
    /// the state's desired result.
    pub(super) fn of_arguments(key: &DigestKey, arguments: &Map) -> Self {
        let sorted: BTreeMap<&String, &Value> =
            arguments.iter().filter(|(name, _)| affects_result(name)).collect();
        Self([key.digest_bytes(serde_json::to_vec(&sorted).unwrap_or_default())].into())
    }

    /// Returns whether two sets of inputs describe the same desired result.
    ///
    /// One set may be a subset of the other. For example, a dry run does not read the source of a
    /// file that it must not replace.
    pub(super) fn is_compatible_with(&self, other: &Self) -> bool {
        self.0.is_subset(&other.0) || other.0.is_subset(&self.0)
    }
}

impl RecordingTree {
    pub(in crate::run) fn new(tree: Rc<dyn Tree>, is_cached: bool, data_dir: &Path) -> Self {
        Self { tree, key: DigestKey::of_minion(data_dir), is_cached, reads: RefCell::default() }
    }

    /// Runs a state function, and adds everything that it read from this tree to `inputs`.
    pub(super) fn record<T>(&self, inputs: &mut Inputs, function: impl FnOnce() -> T) -> T {
        self.reads.replace(Some(BTreeMap::new()));
        let result = function();
        let reads = self.reads.take().unwrap_or_default();
        inputs.0.extend(
            reads.iter().map(|(description, digest)| {
                self.key.digest_bytes(format!("{description} {digest}"))
            }),
        );
        result
    }

    /// Records one read as an input of the running state function. `description` identifies the
    /// read, and `content` produces the data. Does nothing if no state function is running.
    pub(in crate::run) fn record_read(
        &self,
        description: String,
        content: impl FnOnce() -> String,
    ) {
        if let Some(reads) = &mut *self.reads.borrow_mut() {
            reads.insert(description, self.key.digest_bytes(content()));
        }
    }

    /// Returns the content hash of `file`, or `None` if the file cannot be read.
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
        self.record_read(format!("file {path}"), || {
            file.as_ref().and_then(|file| self.content_id(file)).unwrap_or_default()
        });
        Ok(file)
    }

    fn mode(&self, saltenv: &str, path: &str) -> Result<Option<u32>, FunctionError> {
        self.tree
            .mode(saltenv, path)
            .inspect(|mode| self.record_read(format!("mode {path}"), || format!("{mode:?}")))
    }

    fn list(&self, saltenv: &str, dir: &str) -> Result<Option<Vec<TreeEntry>>, FunctionError> {
        self.tree
            .list(saltenv, dir)
            .inspect(|all| self.record_read(format!("list {dir}"), || format!("{all:?}")))
    }

    fn binary(&self, source: BinarySource<'_>) -> Result<Option<Vec<u8>>, FunctionError> {
        let bytes = self.tree.binary(source)?;
        if let Some(bytes) = &bytes {
            self.record_read(format!("binary {source:?}"), || blake3::hash(bytes).to_string());
        }
        Ok(bytes)
    }

    /// Renders a template. Only the rendered text is recorded as an input, not the template or the
    /// data that the template read.
    fn render(&self, template: &Template<'_>) -> Result<String, FunctionError> {
        let reads = self.reads.take();
        let text = self.tree.render(template);
        self.reads.replace(reads);
        text.inspect(|text| {
            self.record_read(format!("file {}", template.path.unwrap_or_default()), || text.clone())
        })
    }

    fn call(&self, call: &Invocation) -> Option<FunctionResult> {
        let result = self.tree.call(call)?;
        let Invocation { function, arguments, keywords } = call;
        let read = match function.as_str() {
            "pillar.get" => format!("pillar {}", json!(arguments)),
            name if databases::is_function(name) => json!([name, arguments, keywords]).to_string(),
            _ => return Some(result),
        };
        if let Ok(returned) = &result {
            self.record_read(read, || returned.value.to_string());
        }
        Some(result)
    }

    fn refusal(&self, function: &str) -> Option<String> {
        self.tree.refusal(function)
    }

    fn setting(&self, layer: Layer, key: &str) -> Option<Value> {
        self.tree.setting(layer, key)
    }

    fn describe_salt(
        &self,
        call: &Invocation,
        of_states: bool,
    ) -> Option<Result<Value, FunctionError>> {
        self.tree.describe_salt(call, of_states)
    }

    fn call_unsupported(&self, call: &Invocation, unsupported: &Unsupported) -> FunctionResult {
        self.tree.call_unsupported(call, unsupported)
    }
}
