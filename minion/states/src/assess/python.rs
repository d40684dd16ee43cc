//! The assessment pass that finds out whether a tree's own Python runs without Salt.
//!
//! This machine's `python3` parses each file, but runs none of it. A file counts for a host if the
//! host uses one of its functions, directly or through another file. Custom grains count for all.

use super::findings::{Findings, PILLAR_TREE, STATE_TREE};
use super::master::MasterHost;
use super::salt_functions::{self, FunctionKind};
use super::subject::Subject;
use super::template;
use saltern_bridge::{
    Bridge, BridgeError, CustomModules, NO_FILES, Need, NeedKind, Peer, Request, needs_daemons,
};
use saltern_sls::data::map_of;
use saltern_sls::{BASE, Minion, SourceLocation, Tree};
use saltern_wire::migration::FindingKind::{self, Bridge as NeedsSalt, Differs, Unknown, Warning};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The Python process that parses files for all hosts. It starts at the first file.
pub struct PythonSurvey {
    bridge: RefCell<Bridge>,
    /// The result for each source text that has been parsed.
    results: RefCell<BTreeMap<String, Result<Vec<Need>, BridgeError>>>,
}

/// The check of the Python files that run in one place.
pub(super) struct PythonPass<'a> {
    subject: &'a Subject<'a>,
    findings: &'a mut Findings,
    custom: CustomModules,
    place: Place,
    /// The paths of the custom modules that have been checked.
    checked: BTreeSet<String>,
}

/// The place in which a custom module runs, which decides what its `__salt__` contains.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Minion,
    Master,
    /// A runner, whose `__salt__` holds the other runners.
    Runner,
}

impl PythonSurvey {
    /// Creates a survey that uses `bridge`, which must have the standalone provider.
    pub fn new(bridge: Bridge) -> Self {
        Self { bridge: RefCell::new(bridge), results: RefCell::default() }
    }

    /// Returns what `source` uses. Fails if it has a syntax error, or if Python does not start.
    fn needs(&self, source: &str) -> Result<Vec<Need>, BridgeError> {
        let parse = || {
            let empty = || map_of::<&str>([]);
            let minion = Minion { grains: empty(), pillar: empty(), options: empty() };
            let needs =
                self.bridge.borrow_mut().request(&minion, &Request::Survey { source }, self)?;
            serde_json::from_value(needs).map_err(|error| BridgeError::Process(error.to_string()))
        };
        self.results.borrow_mut().entry(source.into()).or_insert_with(parse).clone()
    }
}

impl Peer for PythonSurvey {
    fn tree(&self) -> &dyn Tree {
        &NO_FILES
    }

    fn log(&self, _: &str, _: &str) {}
}

/// Checks the Python that the pillar and the states of `subject` have used so far.
pub(super) fn check_host(subject: &Subject<'_>, findings: &mut Findings) {
    let mut pass = PythonPass::new(subject, findings, Place::Minion);
    pass.check_files(|path| path.starts_with("_grains/"));
    for (dir, name) in subject.used_modules.borrow().iter() {
        pass.check_module(dir, name);
    }
    for function in subject.host.observed().found_functions {
        pass.check_function(&function);
    }
    pass.check_sls_files(STATE_TREE, &*subject.files, subject.files.files_read());

    let place = if subject.site.has_masters { Place::Master } else { Place::Minion };
    let mut pass = PythonPass::new(subject, findings, place);
    for function in subject.pillar_host.observed().found_functions {
        pass.check_function(&function);
        if let Some(path) = subject.master.extension("modules", &function) {
            pass.check_extension(&path);
        }
    }
    for tree in &subject.pillar_trees {
        pass.check_sls_files(PILLAR_TREE, &**tree, tree.files_read());
    }
    findings.enter(BASE);
}

impl<'a> PythonPass<'a> {
    pub(super) fn new(subject: &'a Subject<'a>, findings: &'a mut Findings, place: Place) -> Self {
        let custom = subject.engine.custom_python();
        Self { subject, findings, custom, place, checked: BTreeSet::new() }
    }

    /// Checks a module in the masters' `extension_modules`.
    pub(super) fn check_extension(&mut self, path: &Path) {
        let file = path.to_string_lossy();
        match std::fs::read(path) {
            Ok(bytes) => self.check_source("", BASE, &file, &String::from_utf8_lossy(&bytes)),
            Err(error) => {
                let location = SourceLocation::new(file.into(), 0);
                self.findings.add(Unknown, "", &location, format!("cannot read it: {error}"));
            }
        }
    }

    /// Checks `source`, the text of the file `path` in `environment`, and the custom modules that
    /// it uses. `tree` is the path prefix that identifies the state tree or the pillar tree.
    pub(super) fn check_source(&mut self, tree: &str, environment: &str, path: &str, source: &str) {
        let found = match self.subject.site.python.needs(source) {
            Ok(needs) => {
                needs.iter().filter_map(|need| Some((need.line, self.judge(path, need)?))).collect()
            }
            Err(BridgeError::Salt(error)) => {
                vec![(0, (Warning, format!("Python 3 cannot load this file: {error}")))]
            }
            Err(BridgeError::Start(error) | BridgeError::Process(error)) => {
                vec![(0, (Unknown, format!("this file was not checked: {error}")))]
            }
        };

        self.findings.enter(environment);
        for (line, (kind, message)) in found {
            self.findings.add(kind, tree, &SourceLocation::new(path.into(), line), message);
        }
    }

    /// Checks those of the `files` of `tree` that begin with `#!py`, and the custom renderers that
    /// the others name.
    fn check_sls_files(
        &mut self,
        prefix: &str,
        tree: &dyn Tree,
        files: impl IntoIterator<Item = (String, String)>,
    ) {
        for (environment, path) in files {
            let Ok(Some(source)) = template::read(tree, &environment, &path) else { continue };
            let Some(pipe) = source.lines().next().and_then(|line| line.strip_prefix("#!")) else {
                continue;
            };

            if pipe.trim() == "py" {
                self.check_source(prefix, &environment, &path, &source);
            }
            for renderer in saltern_sls::renderer_names(pipe) {
                self.check_module("_renderers", renderer);
            }
        }
    }

    /// Reports what the file in `_modules` that defines `function` needs, if there is such a file.
    fn check_function(&mut self, function: &str) {
        if self.custom.functions.contains_key(function)
            || !self.subject.engine.is_built_in(function)
        {
            self.check_module("_modules", function);
        }
    }

    /// Checks the files in `dir` that may provide `name`. Returns whether there is any.
    fn check_module(&mut self, dir: &str, name: &str) -> bool {
        let mut starts = self.custom.paths_for(dir, name).to_vec();
        starts.push(format!("{dir}/{name}/"));
        self.check_files(|path| {
            starts.iter().any(|start| path.starts_with(start.trim_end_matches("__init__.py")))
        })
    }

    /// Checks the custom modules whose paths `is_wanted` selects. Returns whether there is any.
    fn check_files(&mut self, is_wanted: impl Fn(&str) -> bool) -> bool {
        let wanted =
            self.custom.files.iter().filter(|(_, path)| path.ends_with(".py") && is_wanted(path));
        let wanted: Vec<(String, String)> = wanted.cloned().collect();

        // If several environments have the same path, the last one wins.
        for (environment, path) in wanted.iter().rev() {
            if self.checked.insert(path.clone())
                && let Ok(Some(source)) =
                    template::read(&*self.subject.site.files, environment, path)
            {
                self.check_source(STATE_TREE, environment, path, &source);
            }
        }
        !wanted.is_empty()
    }

    /// Returns the finding for a `need` of the file at `path`, or `None` if it is met.
    fn judge(&mut self, path: &str, need: &Need) -> Option<(FindingKind, String)> {
        let name = need.name.as_str();
        let (needs_salt, feature) = match need.kind {
            NeedKind::Library => {
                let dir = path.split('/').next().unwrap_or_default();
                let is_own = self.check_module("_utils", name) || self.check_module(dir, name);
                let message = format!("the file uses the library {name}; install it for python3");
                return (!is_own).then_some((Differs, message));
            }
            NeedKind::Salt => (true, format!("{name}, a part of Salt's own Python package")),
            NeedKind::Util => (!self.check_module("_utils", name), format!("__utils__['{name}']")),
            NeedKind::State => {
                self.check_module("_states", name);
                (
                    self.subject.is_only_in_salt(FunctionKind::State, name),
                    format!("the state function '{name}'"),
                )
            }
            NeedKind::Function => {
                let is_built_in = match self.place {
                    Place::Minion => self.subject.engine.is_built_in(name),
                    Place::Master => MasterHost::has_for_python(name),
                    Place::Runner => return None,
                };
                self.check_function(name);
                let exists = is_built_in || self.custom.functions.contains_key(name);
                if !exists && needs_daemons(name) {
                    let message = format!("'{name}' fails, because it needs Salt's own daemons");
                    return Some((Differs, message));
                }

                let feature = format!("the execution function '{name}'");
                let releases = salt_functions::releases_with(FunctionKind::Execution, name);
                (!exists && !releases.is_empty(), feature)
            }
        };

        let place = if self.place == Place::Minion { "" } else { ", on masters with salt_bridge" };
        needs_salt.then(|| (NeedsSalt, format!("{feature}{place}")))
    }
}
