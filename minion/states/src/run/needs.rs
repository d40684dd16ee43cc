//! Which files of the masters one state needs, as far as its arguments say. Only directories are
//! fetched to find that out.

use super::check::arguments_for;
use crate::files::Remote;
use saltern_modules::host::Source;
use saltern_modules::{self as modules, Args, Host, find_state, trial};
use saltern_sls::compile::State;
use saltern_sls::data::to_json;
use saltern_wire::catalog::ANYTHING;
use saltern_wire::{Map, Value};
use std::io;

/// With one of these a state may never act, so what it lacks fails that state alone.
const CONDITIONS: [&str; 8] = [
    "onlyif",
    "unless",
    "onfail",
    "onfail_any",
    "onfail_all",
    "onchanges",
    "onchanges_any",
    "prereq",
];

/// Parameters of built-in functions whose files all have to be there.
const FILE_PARAMETERS: [&str; 6] =
    ["sources", "signature", "key_url", "debconf", "identity", "load"];

/// The same where the source is checked against a hash.
const HASH_PARAMETERS: [&str; 3] = ["source_hash", "source_hashes", "source_hash_sig"];

/// A file of the tree.
pub(super) struct TreeFile {
    pub environment: String,
    pub path: String,
}

pub(super) struct Needs<'a> {
    pub state: &'a State,
    /// Its arguments, with the chosen source in place of a list of alternatives.
    pub args: Args,
    /// The files that it reads if it runs.
    pub files: Vec<TreeFile>,
    /// The other files that its arguments name, such as those of `module.run`. They need not exist.
    pub mentioned: Vec<TreeFile>,
    /// A message for each file that it reads and the tree lacks.
    pub missing: Vec<String>,
    /// Whether an argument gets its value only when the state runs.
    pub has_slot: bool,
    remote: &'a Remote,
    function: Option<&'static modules::State>,
}

impl<'a> Needs<'a> {
    pub(super) fn of(host: &Host, remote: &'a Remote, state: &'a State) -> io::Result<Self> {
        let function = find_state(&state.full_function());
        let mut chunk = json_chunk(state);
        let args = match function
            .and_then(|function| function.bind(&arguments_for(function, chunk.clone())).ok())
        {
            Some(args) => args,
            None => Args::bind(ANYTHING, &[], &chunk).map_err(io::Error::other)?,
        };

        let has_slot = texts_in(chunk.values()).iter().any(|text| text.starts_with("__slot__:"));
        let (files, mentioned, missing) = Default::default();
        let mut needs = Self { state, args, files, mentioned, missing, has_slot, remote, function };
        let is_source_in_tree = needs.choose_source(host)?;
        needs.require_others(is_source_in_tree)?;
        if is_source_in_tree {
            chunk.remove("source");
        }

        needs.mentioned =
            texts_in(chunk.values()).into_iter().filter_map(|text| needs.in_tree(text)).collect();
        Ok(needs)
    }

    /// Whether the state may never read its files.
    pub(super) fn is_conditional(&self) -> bool {
        self.has_condition() || !self.guarding_paths().is_empty()
    }

    /// Whether it reads them on the host as that is now.
    pub(super) fn is_due(&self, host: &Host) -> bool {
        let paths = self.guarding_paths();
        !self.has_condition()
            && (paths.is_empty()
                || paths.iter().any(|path| matches!(host.file_type(path), Ok(None))))
    }

    pub(super) fn has_template(&self) -> bool {
        self.args.filled("template").is_some() || self.joins_sources()
    }

    fn has_condition(&self) -> bool {
        CONDITIONS
            .iter()
            .any(|key| self.state.chunk.get(*key).is_some_and(|value| !value.is_none()))
            || matches!(self.args.flag("create", true), Ok(false))
            || self.state.function == "wait_script"
    }

    /// The state reads nothing if all of these exist.
    fn guarding_paths(&self) -> Vec<String> {
        let named = [self.state.list("creates"), self.state.list("if_missing")].concat();
        let kept =
            matches!(self.args.flag("replace", true), Ok(false)).then(|| self.state.name.clone());
        named.iter().filter_map(|path| path.as_str().map(String::from)).chain(kept).collect()
    }

    pub(super) fn is_recurse(&self) -> bool {
        self.function.is_some_and(|function| function.name == "file.recurse")
    }

    /// Takes the first `source` that exists. False if there is none, or the state may take one from
    /// outside the tree.
    fn choose_source(&mut self, host: &Host) -> io::Result<bool> {
        let urls = self.alternatives();
        for url in &urls {
            let Some(file) = self.in_tree(url) else { return Ok(false) };
            if !self.exists(&file)? {
                continue;
            }

            if self.is_recurse() {
                // The state itself tells what is wrong with its patterns.
                let managed = trial::managed_files(host, &self.args).into_iter().flatten();
                self.files = managed
                    .filter_map(|args| self.in_tree(args.get("source")?.as_str()?))
                    .collect();
            } else {
                self.files.push(file);
                self.args = self.args.clone().with("source", url.as_str());
            }

            return Ok(true);
        }

        if let Some(first) = urls.first().and_then(|url| self.in_tree(url)) {
            self.missing.push(not_found(&urls.join(", "), &first));
        }

        Ok(false)
    }

    /// The sources of which the state takes one.
    fn alternatives(&self) -> Vec<String> {
        if self.joins_sources() || self.function.is_some_and(|function| !function.takes("source")) {
            return Vec::new();
        }
        if self.state.module == "cmd" && self.args.get("source").is_none() {
            // The name of a script is its source, and arguments may follow.
            return self.state.name.split(' ').take(1).map(String::from).collect();
        }

        // An item may map a source to its hash.
        let url = |item: &Value| {
            item.as_str().map(String::from).or_else(|| item.as_object()?.keys().next().cloned())
        };
        self.args.list("source").iter().filter_map(url).collect()
    }

    /// Whether it reads every item of `source`, as `file.append` does.
    fn joins_sources(&self) -> bool {
        self.takes("source") && self.takes("sources")
    }

    fn require_others(&mut self, is_source_in_tree: bool) -> io::Result<()> {
        let sources =
            texts_in(["source", "sources"].into_iter().filter_map(|name| self.args.get(name)));
        let downloads = !is_source_in_tree
            && sources.iter().any(|url| matches!(Source::parse(url, ""), Ok(Source::Remote)));
        let checks_hash = (downloads || self.state.module == "archive")
            && self.args.filled("skip_verify").is_none();
        let parameters = FILE_PARAMETERS
            .into_iter()
            .chain(HASH_PARAMETERS.into_iter().filter(|_| checks_hash))
            .chain(self.joins_sources().then_some("source"));

        let urls = texts_in(
            parameters.filter(|name| self.takes(name)).filter_map(|name| self.args.get(name)),
        );
        for url in urls {
            match self.in_tree(url) {
                Some(file) if self.exists(&file)? => self.files.push(file),
                Some(file) => self.missing.push(not_found(url, &file)),
                None => {}
            }
        }

        Ok(())
    }

    fn takes(&self, parameter: &str) -> bool {
        self.function.is_some_and(|function| function.takes(parameter))
    }

    /// A function that is not built in may want a file or a directory.
    fn exists(&self, file: &TreeFile) -> io::Result<bool> {
        let Some(revision) = self.remote.revision(&file.environment)? else { return Ok(false) };
        let entry = revision.entry(&file.path)?;
        Ok(entry.is_some_and(|entry| {
            self.function.is_none() || entry.kind.is_file() != self.is_recurse()
        }))
    }

    fn in_tree(&self, url: &str) -> Option<TreeFile> {
        let source = url.starts_with("salt://").then(|| Source::parse(url, self.args.saltenv()))?;
        let Ok(Source::Tree { saltenv, path }) = source else { return None };
        Some(TreeFile { environment: saltenv.into(), path: path.into() })
    }
}

pub(super) fn json_chunk(state: &State) -> Map {
    state.chunk.iter().map(|(key, value)| (key.clone(), to_json(value))).collect()
}

fn not_found(url: &str, file: &TreeFile) -> String {
    format!("Source file {url} not found in saltenv '{}'", file.environment)
}

/// All texts and keys in `values`, at any depth.
fn texts_in<'v>(values: impl Iterator<Item = &'v Value>) -> Vec<&'v str> {
    let mut texts = Vec::new();
    let mut open = Vec::from_iter(values);
    while let Some(value) = open.pop() {
        match value {
            Value::String(text) => texts.push(text.as_str()),
            Value::Array(items) => open.extend(items),
            Value::Object(map) => {
                texts.extend(map.keys().map(String::as_str));
                open.extend(map.values());
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    texts
}
