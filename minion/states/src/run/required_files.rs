//! Determines from a state's arguments which of the masters' files the state needs. Only directory
//! listings are fetched for this.

use super::validate::arguments_for;
use saltern_modules::host::Source;
use saltern_modules::{self as modules, Args, Host, find_state, preflight};
use saltern_sls::compile::State;
use saltern_sls::data::to_json;
use saltern_wire::catalog::ANYTHING;
use saltern_wire::{Map, Value};
use std::io;

/// The arguments that can prevent a state from running. A state with one of them may lack a file
/// without failing.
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

/// The parameters of built-in state functions that name files, all of which must exist.
const FILE_PARAMETERS: [&str; 6] =
    ["sources", "signature", "key_url", "debconf", "identity", "load"];

/// The parameters that name checksum files. These files must exist only if the state verifies its
/// source against a hash.
const HASH_PARAMETERS: [&str; 3] = ["source_hash", "source_hashes", "source_hash_sig"];

/// The location of a file in the state tree.
pub(super) struct TreeFile {
    pub environment: String,
    pub path: String,
}

/// A function that returns whether an entry of the state tree is a file and not a directory, or
/// `None` if there is no such entry.
pub(super) type EntryLookup<'a> = &'a dyn Fn(&TreeFile) -> io::Result<Option<bool>>;

/// The files that one state needs from the masters' state tree, as far as its arguments show.
pub(super) struct RequiredFiles<'a> {
    pub state: &'a State,
    /// The state's arguments, in which a list of alternative sources is replaced by the chosen one.
    pub args: Args,
    /// The files that the state reads if it runs.
    pub files: Vec<TreeFile>,
    /// The other files that the state's arguments mention, such as those in `module.run`. They need
    /// not exist.
    pub mentioned: Vec<TreeFile>,
    /// An error message for each file that the state reads and that the tree lacks.
    pub missing: Vec<String>,
    /// Whether an argument is a Salt slot (`__slot__:…`), which gets its value only when the state
    /// runs.
    pub has_slot: bool,
    is_file: EntryLookup<'a>,
    /// The built-in state function, or `None` if the state is not built in.
    function: Option<&'static modules::StateFunction>,
}

impl<'a> RequiredFiles<'a> {
    /// Determines the files that `state` needs from the masters.
    ///
    /// Fails if a directory listing cannot be fetched.
    pub(super) fn for_state(
        host: &Host,
        is_file: EntryLookup<'a>,
        state: &'a State,
    ) -> io::Result<Self> {
        let function = find_state(&state.full_function());

        // Bind the arguments to the function's signature, or else accept them as they are.
        let mut chunk = json_chunk(state);
        let args = match function
            .and_then(|function| function.bind(&arguments_for(function, chunk.clone())).ok())
        {
            Some(args) => args,
            None => Args::bind(ANYTHING, &[], &chunk).map_err(io::Error::other)?,
        };

        let has_slot = strings_in(chunk.values()).iter().any(|text| text.starts_with("__slot__:"));
        let (files, mentioned, missing) = Default::default();
        let mut required =
            Self { state, args, files, mentioned, missing, has_slot, is_file, function };

        // Find the required files. Alternative sources that were not chosen are not even mentioned.
        let is_source_in_tree = required.choose_source(host)?;
        required.add_other_files(is_source_in_tree)?;
        if is_source_in_tree {
            chunk.remove("source");
        }

        required.mentioned = strings_in(chunk.values())
            .into_iter()
            .filter_map(|text| required.parse_tree_url(text))
            .collect();
        Ok(required)
    }

    /// Returns whether the state may finish without reading its files, because of a condition or an
    /// argument such as `creates`.
    pub(super) fn is_conditional(&self) -> bool {
        self.has_condition() || !self.guarding_paths().is_empty()
    }

    /// Returns whether the state is certain to read its files, given the current contents of the
    /// host.
    pub(super) fn will_read_files(&self, host: &Host) -> bool {
        let paths = self.guarding_paths();
        !self.has_condition()
            && (paths.is_empty()
                || paths.iter().any(|path| matches!(host.file_type(path), Ok(None))))
    }

    /// Returns whether the state renders its source as a template.
    pub(super) fn has_template(&self) -> bool {
        self.args.non_empty("template").is_some() || self.reads_all_sources()
    }

    /// Returns whether a condition, a requisite, `create: False` or `cmd.wait_script` can prevent
    /// the state from reading its files.
    fn has_condition(&self) -> bool {
        CONDITIONS
            .iter()
            .any(|key| self.state.chunk.get(*key).is_some_and(|value| !value.is_none()))
            || matches!(self.args.flag("create", true), Ok(false))
            || self.state.function == "wait_script"
    }

    /// Returns the paths that make the state skip its files if they all exist. They come from
    /// `creates`, `if_missing` and `replace: False`.
    fn guarding_paths(&self) -> Vec<String> {
        let named = [self.state.list("creates"), self.state.list("if_missing")].concat();
        let unreplaced_target =
            matches!(self.args.flag("replace", true), Ok(false)).then(|| self.state.name.clone());
        named
            .iter()
            .filter_map(|path| path.as_str().map(String::from))
            .chain(unreplaced_target)
            .collect()
    }

    pub(super) fn is_recurse(&self) -> bool {
        self.function.is_some_and(|function| function.name == "file.recurse")
    }

    /// Chooses the first alternative in `source` that exists in the state tree, and records its
    /// files as required. If no alternative exists, records the source as missing.
    ///
    /// Returns whether a source was chosen. Returns `false` without recording anything if an
    /// earlier alternative is outside the tree, because the state may use that one.
    fn choose_source(&mut self, host: &Host) -> io::Result<bool> {
        let urls = self.alternatives();
        for url in &urls {
            let Some(file) = self.parse_tree_url(url) else { return Ok(false) };
            if !self.exists(&file)? {
                continue;
            }

            if self.is_recurse() {
                // Ignore invalid patterns here, because the state reports them when it runs.
                let managed = preflight::managed_files(host, &self.args).into_iter().flatten();
                self.files = managed
                    .filter_map(|args| self.parse_tree_url(args.get("source")?.as_str()?))
                    .collect();
            } else {
                self.files.push(file);
                self.args = self.args.clone().with("source", url.as_str());
            }

            return Ok(true);
        }

        if let Some(first) = urls.first().and_then(|url| self.parse_tree_url(url)) {
            self.missing.push(not_found(&urls.join(", "), &first));
        }

        Ok(false)
    }

    /// Returns the URLs in `source` from which the state picks one. The list is empty if the state
    /// has no such parameter or reads all its sources.
    fn alternatives(&self) -> Vec<String> {
        if self.reads_all_sources()
            || self.function.is_some_and(|function| !function.has_parameter("source"))
        {
            return Vec::new();
        }
        if self.state.module == "cmd" && self.args.get("source").is_none() {
            // Without `source`, a script's URL is the first word of the state's name.
            return self.state.name.split(' ').take(1).map(String::from).collect();
        }

        // A list item is either a URL or a mapping from a URL to its hash.
        let url = |item: &Value| {
            item.as_str().map(String::from).or_else(|| item.as_object()?.keys().next().cloned())
        };
        self.args.list("source").iter().filter_map(url).collect()
    }

    /// Returns whether the state reads every item of `source`, as `file.append` does.
    fn reads_all_sources(&self) -> bool {
        self.takes("source") && self.takes("sources")
    }

    /// Records the files named by parameters other than the chosen `source`, such as signatures and
    /// checksum files, as either required or missing.
    fn add_other_files(&mut self, is_source_in_tree: bool) -> io::Result<()> {
        // Checksum files are read only for downloads and archives, and not with `skip_verify`.
        let sources =
            strings_in(["source", "sources"].into_iter().filter_map(|name| self.args.get(name)));
        let downloads = !is_source_in_tree
            && sources.iter().any(|url| matches!(Source::parse(url, ""), Ok(Source::Remote)));
        let checks_hash = (downloads || self.state.module == "archive")
            && self.args.non_empty("skip_verify").is_none();
        let parameters = FILE_PARAMETERS
            .into_iter()
            .chain(HASH_PARAMETERS.into_iter().filter(|_| checks_hash))
            .chain(self.reads_all_sources().then_some("source"));

        let urls = strings_in(
            parameters.filter(|name| self.takes(name)).filter_map(|name| self.args.get(name)),
        );
        for url in urls {
            match self.parse_tree_url(url) {
                Some(file) if self.exists(&file)? => self.files.push(file),
                Some(file) => self.missing.push(not_found(url, &file)),
                None => {}
            }
        }

        Ok(())
    }

    /// Returns whether the state's function is built in and has a parameter named `parameter`.
    fn takes(&self, parameter: &str) -> bool {
        self.function.is_some_and(|function| function.has_parameter(parameter))
    }

    /// Returns whether the state tree has `file` with the type that the state needs. `file.recurse`
    /// needs a directory and other built-in functions need a file. A function that is not built in
    /// may use either.
    fn exists(&self, file: &TreeFile) -> io::Result<bool> {
        let entry = (self.is_file)(file)?;
        Ok(entry.is_some_and(|is_file| self.function.is_none() || is_file != self.is_recurse()))
    }

    /// Parses a `salt://` URL into its environment and path. Returns `None` for any other text.
    fn parse_tree_url(&self, url: &str) -> Option<TreeFile> {
        let source = url.starts_with("salt://").then(|| Source::parse(url, self.args.saltenv()))?;
        let Ok(Source::Tree { saltenv, path }) = source else { return None };
        Some(TreeFile { environment: saltenv.into(), path: path.into() })
    }
}

/// Converts the low chunk of `state` to a JSON object.
pub(super) fn json_chunk(state: &State) -> Map {
    state.chunk.iter().map(|(key, value)| (key.clone(), to_json(value))).collect()
}

fn not_found(url: &str, file: &TreeFile) -> String {
    format!("Source file {url} not found in saltenv '{}'", file.environment)
}

/// Returns all strings and object keys in `values`, at any depth.
fn strings_in<'v>(values: impl Iterator<Item = &'v Value>) -> Vec<&'v str> {
    let mut strings = Vec::new();
    let mut stack = Vec::from_iter(values);
    while let Some(value) = stack.pop() {
        match value {
            Value::String(text) => strings.push(text.as_str()),
            Value::Array(items) => stack.extend(items),
            Value::Object(map) => {
                strings.extend(map.keys().map(String::as_str));
                stack.extend(map.values());
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    strings
}
