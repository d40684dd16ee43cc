//! Finds the data that a state reads from the tree and the pillar when it runs.
//!
//! A plan records these reads while the state's function runs. A master does not have those
//! functions, so it follows the arguments: every `salt://` URL, and every argument such as
//! `contents_pillar`. As in a plan, only the output of a template counts.

use super::files::{IndexEntry, normalize};
use super::host::StateHost;
use saltern_sls::compile::{State, affects_result};
use saltern_sls::data::{Value, ValueKind, fnmatch, lookup_path, pack, pairs, python_str};
use saltern_sls::{Error, Renderer};
use saltern_wire::files::{ObjectId, SaltUrl};
use std::collections::BTreeMap;
use std::io;

/// The prefix of an argument that gets its value only when its state runs.
const SLOT: &str = "__slot__:";

/// The files, rendered templates and pillar values that one state reads when it runs. The key
/// describes the input, for example by its URL.
pub(super) type Inputs = BTreeMap<String, Input>;

/// One piece of data that a state reads.
#[derive(PartialEq)]
pub(super) enum Input {
    /// The content of a file that is not a template.
    File(ObjectId),
    /// A text that may be shown, such as the output of a template.
    Text(String),
    /// A pillar value, which is compared but never shown.
    Pillar(String),
    /// An error with which the state would fail.
    Broken(Error),
}

/// The location of a file or directory in the state tree.
struct TreePath {
    environment: String,
    path: String,
}

/// A search for the inputs of one state.
struct Collector<'a> {
    renderer: &'a Renderer,
    host: &'a StateHost,
    state: &'a State,
    inputs: Inputs,
}

/// Returns whether [`collect`] can find anything for `state`, whose `arguments` are JSON text.
pub(super) fn are_possible(host: &StateHost, state: &State, arguments: &str) -> bool {
    ["salt://", "_pillar", "template", SLOT].iter().any(|word| arguments.contains(word))
        || state.uses_all_sources()
        || state.module == "module"
        || may_run_custom_code(host, state)
}

/// Returns whether `state` may run Python code from the tree, which can read any file.
fn may_run_custom_code(host: &StateHost, state: &State) -> bool {
    host.files.any_modules(|own| match state.module.as_str() {
        "module" => own.has_modules_in("_modules"),
        module => own.may_provide_state(module),
    })
}

/// Returns the inputs of `state`. If it may have others, the trace of `host` says so.
pub(super) fn collect(renderer: &Renderer, host: &StateHost, state: &State) -> Inputs {
    let mut collector = Collector { renderer, host, state, inputs: Inputs::new() };
    if may_run_custom_code(host, state) {
        collector.doubt("may run Python code from the state tree");
    }

    collector.add_inline_contents();
    if collector.add_sources().and_then(|()| collector.add_mentioned_files()).is_err() {
        collector.doubt("reads a file that is too large for a preview");
    }
    collector.inputs
}

impl Collector<'_> {
    /// Adds the pillar values that the arguments name, and the arguments that are templates.
    fn add_inline_contents(&mut self) {
        let state = self.state;
        let delimiter = self.text("contents_delimiter").unwrap_or(":").to_owned();
        let names = state.chunk.keys().filter(|name| name.ends_with("_pillar"));
        for key in names.flat_map(|name| state.list(name)).filter(|key| key.as_str().is_some()) {
            let input = match lookup_path(self.renderer.pillar(), &key, &delimiter) {
                Some(value) if state.renders_jinja() => self.render_inline(&value, Input::Pillar),
                Some(value) => Input::Pillar(pack(&value).to_string()),
                None => Input::Broken(state.location.error(format!("Pillar {key} does not exist"))),
            };
            self.inputs.insert(format!("pillar {key}"), input);
        }

        let templates: &[&str] =
            if state.module == "cmd" { &["name", "cwd"] } else { &["contents"] };
        for name in templates.iter().filter(|_| state.renders_jinja()) {
            if let Some(template) = state.chunk.get(*name) {
                self.inputs.insert((*name).into(), self.render_inline(template, Input::Text));
            }
        }
    }

    /// Adds the first source that exists, or all sources if the state combines them.
    fn add_sources(&mut self) -> io::Result<()> {
        let state = self.state;
        let urls = self.source_urls();
        let uses_all = state.uses_all_sources() || state.flag("merge") == Some(true);
        let has_other_engine = state.flag("template") == Some(true) && !state.renders_jinja();
        if has_other_engine && (state.module == "file" || !urls.is_empty()) {
            self.doubt("uses a template engine that is not built in");
        }

        let mut may_exist = urls.is_empty();
        for url in &urls {
            let Some(source) = self.parse(url) else {
                if state.renders_jinja() {
                    self.doubt("renders a template that is not in the state tree");
                }
                may_exist = true;
                continue;
            };

            if self.add_path(&source, state.renders_jinja())? {
                may_exist = true;
                if !uses_all {
                    break;
                }
            }
        }

        if !may_exist {
            let error = state.location.error(format!("Source {} not found", urls.join(", ")));
            self.inputs.insert("source".into(), Input::Broken(error));
        }
        Ok(())
    }

    /// Returns the state's sources in order.
    fn source_urls(&self) -> Vec<String> {
        let state = self.state;
        let mut items = state.list("source");
        if state.uses_all_sources() {
            items.extend(state.list("sources"));
        }

        // An item is a URL, or a map from a URL to its hash.
        let mut urls =
            Vec::from_iter(items.iter().filter_map(|item| strings(item).into_iter().next()));
        urls.retain(|url| !url.is_empty());

        // Without `source`, the first word of the name may be the URL, as that of a script is.
        if urls.is_empty() && state.name.starts_with("salt://") {
            urls.extend(state.name.split(' ').next().map(String::from));
        }
        urls
    }

    /// Adds the files that the other arguments mention, such as `key_url` or `requirements`.
    fn add_mentioned_files(&mut self) -> io::Result<()> {
        let state = self.state;
        let sources = self.source_urls();
        for (name, value) in state.chunk.iter().filter(|(name, _)| affects_result(name)) {
            let is_data = ["context", "defaults", "contents", "dataset"].contains(&name.as_str());
            for text in strings(value).iter().chain([name]) {
                let renders = text.starts_with("state.") || text.contains("template");
                if state.module == "module" && renders {
                    self.doubt("calls a function that may render further files");
                }
                if text.starts_with(SLOT) && (name == "source" || text.contains("salt://")) {
                    self.doubt("has a slot that may read a file");
                }
                if let Some(file) = self.parse(text).filter(|_| !is_data && !sources.contains(text))
                {
                    self.add_path(&file, false)?;
                }
            }
        }
        Ok(())
    }

    /// Adds the file or the directory `source`. Returns whether it exists.
    fn add_path(&mut self, source: &TreePath, is_template: bool) -> io::Result<bool> {
        let TreePath { environment, path } = source;
        let index = self.host.files.index(environment)?;
        if let Some(entry) = index.get(path).filter(|entry| entry.id.is_some()) {
            self.host.record_path(environment, path);
            self.add_entry(source, entry, &self.state.name, is_template)?;
            return Ok(true);
        }

        let prefix = if path.is_empty() { String::new() } else { format!("{path}/") };
        self.host.record_path(environment, &prefix);
        if !prefix.is_empty() && !index.contains_key(&prefix) {
            self.host.record_path(environment, path);
            return Ok(false);
        }

        for (path, entry) in index.range(prefix.clone()..) {
            let Some(relative) = path.strip_prefix(&prefix) else { break };
            if self.is_selected(relative.trim_end_matches('/')) {
                let file = TreePath { environment: environment.clone(), path: path.clone() };
                let name = format!("{}/{relative}", self.state.name.trim_end_matches('/'));
                self.add_entry(&file, entry, &name, is_template)?;
            }
        }
        Ok(true)
    }

    /// Returns whether `file.recurse` may copy the entry at the `relative` path. Regular
    /// expressions are not evaluated, and exclude nothing.
    fn is_selected(&self, relative: &str) -> bool {
        let patterns = |name: &str| self.state.chunk.get(name).map(strings).unwrap_or_default();
        let included = patterns("include_pat");
        let may_match = |pattern: &String| {
            pattern.is_empty() || pattern.starts_with("E@") || fnmatch(pattern, relative)
        };
        let depth_max = self.state.chunk.get("maxdepth").and_then(Value::as_usize);

        depth_max.is_none_or(|max| relative.matches('/').count() <= max)
            && (included.is_empty() || included.iter().any(may_match))
            && !patterns("exclude_pat").iter().any(|pattern| fnmatch(pattern, relative))
    }

    /// Adds the properties of `entry` that the state copies to the path `name`.
    fn add_entry(
        &mut self,
        file: &TreePath,
        entry: &IndexEntry,
        name: &str,
        is_template: bool,
    ) -> io::Result<()> {
        let state = self.state;
        let url = format!("salt://{}", file.path);
        let subject = match &file.environment {
            environment if environment == state.environment() => url.clone(),
            environment => format!("{url}?saltenv={environment}"),
        };

        if let Some(target) = &entry.link
            && state.flag("keep_symlinks") == Some(true)
        {
            self.inputs.insert(format!("link {subject}"), Input::Text(format!("{target}\n")));
            return Ok(());
        }
        let Some(id) = entry.id else {
            if state.flag("include_empty") == Some(true) {
                self.inputs.insert(subject, Input::Text("a directory\n".into()));
            }
            return Ok(());
        };

        let mode = self.text("mode").or(self.text("file_mode"));
        if mode.is_some_and(|mode| mode.eq_ignore_ascii_case("keep")) {
            let mode = Input::Text(format!("{:04o}\n", entry.mode));
            self.inputs.insert(format!("mode of {subject}"), mode);
        }

        // As on a minion, a binary file among templates is copied as it is.
        let mut input = Input::File(id);
        let is_for_pip = ["pip", "virtualenv"].contains(&state.module.as_str());
        if (is_template || is_for_pip)
            && let Ok(text) = String::from_utf8(self.host.files.content(id, &file.path)?)
        {
            if is_template {
                let variables = [("name", name), ("source", &url)];
                input = self.render(&file.path, &text, &variables, Input::Text);
            } else if text.lines().any(includes_requirements) {
                self.doubt("reads requirements that include further files");
            }
        }
        self.inputs.insert(subject, input);
        Ok(())
    }

    /// Renders a template that is given as a text or as a list of lines.
    fn render_inline(&self, template: &Value, kind: fn(String) -> Input) -> Input {
        let lines = template.try_iter().ok().filter(|_| template.kind() == ValueKind::Seq);
        let lines = lines.map_or_else(|| vec![template.clone()], Vec::from_iter);
        self.render("", &Vec::from_iter(lines.iter().map(python_str)).join("\n"), &[], kind)
    }

    /// Renders the template `text`, which is at `path`, and wraps its output in `kind`.
    fn render(
        &self,
        path: &str,
        text: &str,
        of_file: &[(&str, &str)],
        kind: fn(String) -> Input,
    ) -> Input {
        if text.contains("accumulator") {
            self.doubt("has a template that may use the text of file.accumulated");
        }

        let variables = self.state.template_variables(of_file);
        match self.renderer.render_file(self.state.environment(), path, text, &variables) {
            Ok(output) => kind(output),
            Err(error) => {
                self.doubt("has a template that does not render");
                Input::Broken(error)
            }
        }
    }

    /// Returns the file or directory that `url` names, by default in the state's environment.
    /// Returns `None` if it is not a `salt://` URL.
    fn parse(&self, url: &str) -> Option<TreePath> {
        let url = SaltUrl::parse(url)?;
        let environment = url.saltenv.unwrap_or(self.state.environment());
        Some(TreePath { environment: environment.into(), path: normalize(url.path) })
    }

    fn text(&self, argument: &str) -> Option<&str> {
        self.state.chunk.get(argument).and_then(Value::as_str)
    }

    /// Records that the state may read more than was found. The state is named by its location,
    /// because its id may contain a confidential value.
    fn doubt(&self, reason: &str) {
        let describe = || format!("the state at {} {reason}", self.state.location.qualified());
        self.host.trace.lock().doubt.get_or_insert_with(describe);
    }
}

/// Returns whether a `line` of pip's requirements refers to another file.
fn includes_requirements(line: &str) -> bool {
    let options = ["-r", "-c", "--requirement", "--constraint"];
    options.iter().any(|option| line.trim_start().starts_with(option))
}

/// Returns all strings in `value` in order, including the keys of maps.
fn strings(value: &Value) -> Vec<String> {
    if let Some(text) = value.as_str() {
        return vec![text.into()];
    }

    let parts: Vec<Value> = if value.kind() == ValueKind::Seq {
        value.try_iter().into_iter().flatten().collect()
    } else {
        pairs(value).into_iter().flat_map(<[Value; 2]>::from).collect()
    };
    parts.iter().flat_map(strings).collect()
}
