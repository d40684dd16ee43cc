//! The master's side of rendering reactions: it finds a rule's files, and answers the requests of
//! their templates, which orchestrations make too. Every function here may block.
//!
//! Templates only read, because a reaction may be rendered twice (ADR 77).

use crate::databases::NOT_IN_AUTOMATIONS;
use crate::error::RenderError;
use crate::master::PillarMaster;
use crate::pillar_host::RenderHost;
use crate::pillar_permit::RenderPermit;
use crate::pillar_rendering::{RenderRequest, Rendering};
use crate::snapshot::{Revisions, Snapshot};
use crate::worker::{MasterAccess, MasterResponse, TreeVersion, WorkerRequest};
use saltern_api_types::ApiErrorCode;
use saltern_model::access::Grant;
use saltern_sls::data::fnmatch;
use saltern_sls::pillar::{HOST_FUNCTIONS, RUNNER_FUNCTIONS};
use saltern_sls::{Minion, Tree};
use saltern_wire::files::{Environment, SaltUrl, TreeKind};
use saltern_wire::id::MASTER_ID;
use saltern_wire::io::draw;
use saltern_wire::{Map, MinionId, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

/// The directory in which Salt's documentation keeps reaction files. It is the root of the reactor
/// tree.
const REACTOR_DIR: &str = "/srv/reactor/";

/// The reason why a template gets no access to the host although `pillar_host_access` is set.
const HOST_WITHHELD: &str = "the caller is not allowed to use commands, files, Python or \
                             salt_options of a master in a template; ask an admin for the target \
                             saltern_master";

/// The place of a reaction file, or of those that a glob matches.
pub(super) struct FileReference {
    /// The file as the rule names it.
    pub name: String,
    pub version: TreeVersion,
    /// The path or glob within the tree.
    pub path: String,
}

/// A reaction file that exists.
pub(super) struct ReactionFile {
    pub reference: FileReference,
    pub source: Vec<u8>,
}

/// The files and functions that the templates of one task may use.
pub(crate) struct ReactionHost {
    pub master: Arc<PillarMaster>,
    /// The rule's permissions. With `None`, templates can call no function on the master.
    grant: Option<Grant>,
    /// The environment and the snapshots to search, by the name under which a worker asks for them.
    snapshots: BTreeMap<String, (Environment, Vec<Arc<Snapshot>>)>,
    /// The error of a runner that failed for a reason that may pass.
    passing_failure: OnceLock<String>,
    /// The grains, pillar and options of an orchestration, for the Python functions that it calls.
    pub template_data: Option<Minion>,
    /// Whether the templates get nothing of what `pillar_host_access` allows.
    pub withholds_host: bool,
}

impl FileReference {
    /// Parses the `name` of a file in a rule. `commits` is left empty.
    ///
    /// Fails if a `salt://` URL has an invalid query.
    pub(super) fn parse(name: &str) -> Result<Self, String> {
        let Some(url) = SaltUrl::parse(name) else {
            let path = name.strip_prefix(REACTOR_DIR).unwrap_or(name).trim_start_matches('/');
            let version = TreeVersion { tree: TreeKind::Reactor, ..TreeVersion::default() };
            return Ok(Self { name: name.into(), version, path: path.into() });
        };

        let environment = url.saltenv.unwrap_or("base");
        let environment = Environment::new(environment).map_err(|error| error.to_string())?;
        let version = TreeVersion { tree: TreeKind::Files, environment, commits: Vec::new() };
        Ok(Self { name: name.into(), version, path: url.path.into() })
    }

    /// Returns the reference to the file at `path`, which this reference's glob has matched.
    fn matched(&self, path: &str) -> Self {
        let name = self.name.replacen(&self.path, path, 1);
        Self { name, version: self.version.clone(), path: path.into() }
    }

    /// Returns the message for a file that does not exist.
    fn missing(&self) -> String {
        let option = if self.version.tree == TreeKind::Reactor { " --reactor" } else { "" };
        format!(
            "the reaction file {} does not exist: {} has no {}; publish it, for example with \
             `saltern files push{option}`",
            self.name,
            self.version.name(),
            self.path
        )
    }
}

impl ReactionFile {
    /// Returns whether the file is a Python program.
    pub(super) fn is_python(&self) -> bool {
        let first_line = self.source.split(|byte| *byte == b'\n').next().unwrap_or_default();
        first_line.strip_prefix(b"#!").is_some_and(|pipe| pipe.trim_ascii() == b"py")
    }

    /// Returns whether the file is a Python program, or has a line with a call on the masters or
    /// with a fixed target. A target that the template computes may be the sender.
    pub(super) fn acts_on_other_hosts(&self) -> bool {
        let source = String::from_utf8_lossy(&self.source);
        let mut lines = source.lines().filter(|line| !line.trim_start().starts_with('#'));
        self.is_python() || lines.any(|line| calls_masters(line) || has_fixed_target(line))
    }
}

impl ReactionHost {
    /// Opens the trees of `references`. Fails if this master cannot read them.
    pub(super) fn open<'a>(
        master: Arc<PillarMaster>,
        grant: Option<Grant>,
        references: impl Iterator<Item = &'a FileReference>,
    ) -> Result<Self, RenderError> {
        let mut snapshots = BTreeMap::new();
        for FileReference { version, .. } in references {
            let opened = version.commits.iter().map(|(tree, commit)| {
                master.reaction_snapshot(*tree, &[(version.environment.clone(), *commit)].into())
            });
            let opened = opened.collect::<Result<Vec<_>, _>>()?;
            snapshots.insert(version.name(), (version.environment.clone(), opened));
        }
        Ok(Self {
            master,
            grant,
            snapshots,
            passing_failure: OnceLock::new(),
            template_data: None,
            withholds_host: false,
        })
    }

    /// Opens every environment of the state tree at `revisions`, under its own name. Fails if this
    /// master cannot read them.
    pub(crate) fn of_state_tree(
        master: Arc<PillarMaster>,
        grant: Grant,
        revisions: &Revisions,
    ) -> Result<Self, RenderError> {
        let snapshot = master.reaction_snapshot(TreeKind::Files, revisions)?;
        let snapshots = revisions
            .keys()
            .map(|name| (name.to_string(), (name.clone(), vec![Arc::clone(&snapshot)])))
            .collect();
        Ok(Self {
            master,
            grant: Some(grant),
            snapshots,
            passing_failure: OnceLock::new(),
            template_data: None,
            withholds_host: false,
        })
    }

    /// Returns the files that `reference` names, sorted by path. Fails if there is none.
    pub(super) fn find(&self, reference: &FileReference) -> Result<Vec<ReactionFile>, String> {
        // Only a file's imports fall back to `salt://`, not the file itself.
        let FileReference { version, path: pattern, .. } = reference;
        let has_own_tree = version.commits.first().is_some_and(|(tree, _)| *tree == version.tree);
        let own = self.snapshots_of(&version.name()).next().filter(|_| has_own_tree);
        let (environment, snapshot) = own.ok_or_else(|| reference.missing())?;

        // As in a shell, a wildcard does not match a slash.
        let mut paths = vec![pattern.clone()];
        if pattern.contains(['*', '?', '[']) {
            let depth = pattern.matches('/').count();
            paths = snapshot.list(environment).map_err(|error| error.to_string())?;
            paths.retain(|path| path.matches('/').count() == depth && fnmatch(pattern, path));
        }

        let mut files = Vec::new();
        for path in paths {
            let source = snapshot.read(environment, &path).map_err(|error| error.to_string())?;
            files.extend(
                source.map(|source| ReactionFile { reference: reference.matched(&path), source }),
            );
        }
        if files.is_empty() { Err(reference.missing()) } else { Ok(files) }
    }

    /// Fails if this master could not read a file or run a runner, so that no result is final.
    pub(crate) fn require_intact(&self) -> Result<(), RenderError> {
        if let Some(message) = self.passing_failure.get() {
            return Err(RenderError::Later(message.clone()));
        }
        let mut snapshots = self.snapshots.values().flat_map(|(_, snapshots)| snapshots);
        if snapshots.any(|snapshot| snapshot.is_damaged()) {
            return Err(RenderError::Later(
                "this master cannot read its copy of the reaction files; it will fetch them again"
                    .into(),
            ));
        }
        Ok(())
    }

    /// Answers a request for a command or for Python code, by the rules of pillar templates.
    pub(crate) fn handle_as_pillar(
        &self,
        request: WorkerRequest,
    ) -> Result<MasterResponse, String> {
        if self.withholds_host {
            return answer_without_host(&request);
        }

        let host = host_of_master(&self.master, self.grant.clone())?;
        host.python.template_data.lock().clone_from(&self.template_data);
        let response = host.handle(request);

        if let Err(error) = host.require_modules() {
            self.passing_failure.get_or_init(|| error.cause().into());
        }
        response
    }

    /// Returns the snapshots to search for `name`, each with the environment to read in it.
    fn snapshots_of<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = (&'a str, &'a Arc<Snapshot>)> + use<'a> {
        self.snapshots.get(name).into_iter().flat_map(|(environment, snapshots)| {
            snapshots.iter().map(move |snapshot| (environment.as_str(), snapshot))
        })
    }
}

/// Returns the host of a rendering for the masters themselves, which has no files. Python calls
/// runners under `grant`, or else as a pillar template does.
pub(super) fn host_of_master(
    master: &Arc<PillarMaster>,
    grant: Option<Grant>,
) -> Result<Arc<RenderHost>, String> {
    let id = MinionId::new(MASTER_ID).map_err(|error| error.to_string())?;
    let grains = Some(Map::from_iter([("id".to_owned(), MASTER_ID.into())]));
    let inputs = RenderRequest { grains, ..RenderRequest::plain(&id, &Revisions::new()) };
    let rendering = Rendering::prepare(master, inputs, RenderPermit::new(None));

    let host = rendering.map_err(|error| error.cause().to_owned())?.host;
    host.vault_reads.forbid(NOT_IN_AUTOMATIONS);
    if let Some(grant) = grant {
        host.python.grant.get_or_init(|| grant);
    }
    Ok(host)
}

/// Answers a `request` for a command or for Python code of a template that may use neither. Even
/// the question whether a function exists must not start Python.
fn answer_without_host(request: &WorkerRequest) -> Result<MasterResponse, String> {
    let WorkerRequest::Has(function) = request else { return Err(HOST_WITHHELD.into()) };

    let function = function.as_str();
    if HOST_FUNCTIONS.contains(&function) || saltern_sls::databases::is_function(function) {
        return Ok(MasterResponse::Value(true.into()));
    }
    Ok(MasterResponse::Value(format!("is not built in, and {HOST_WITHHELD}").into()))
}

/// Returns whether `line` names a runner or wheel function, such as `wheel.key.accept`.
fn calls_masters(line: &str) -> bool {
    let is_name = |character: char| character.is_ascii_alphanumeric() || "._/".contains(character);
    let mut names = line.split(|character| !is_name(character));
    names.any(|name| matches!(name.split('.').collect::<Vec<_>>()[..], ["runner" | "wheel", _, _]))
}

/// Returns whether `line` has a `tgt` whose value is written out.
fn has_fixed_target(line: &str) -> bool {
    let Some((before, rest)) = line.split_once("tgt:") else { return false };
    let value = rest.split(',').next().unwrap_or_default();
    before.ends_with([' ', '[', '{']) && !value.trim().is_empty() && !value.contains('{')
}

/// Returns whether the master's runners answer a template's call of `function`.
fn is_runner(function: &str) -> bool {
    RUNNER_FUNCTIONS.contains(&function) || function == "mine.get"
}

impl MasterAccess for ReactionHost {
    fn handle(&self, request: WorkerRequest) -> Result<MasterResponse, String> {
        let io = &self.master.io;
        let value = match (request, &self.grant) {
            (WorkerRequest::Read { environment: name, path }, _) => {
                for (environment, snapshot) in self.snapshots_of(&name) {
                    let content = snapshot.read(environment, &path);
                    if let Some(content) = content.map_err(|error| error.to_string())? {
                        return Ok(MasterResponse::Bytes(content));
                    }
                }
                Value::Null
            }
            (WorkerRequest::List { environment: name }, _) => {
                let mut paths = BTreeSet::new();
                for (environment, snapshot) in self.snapshots_of(&name) {
                    let listed = snapshot.list(environment);
                    paths.extend(listed.map_err(|error| error.to_string())?);
                }
                paths.into_iter().collect()
            }
            (WorkerRequest::MasterOption(name), Some(_)) if self.withholds_host => {
                let public = self.master.option_for(&name, /* has_host_access */ false);
                public.map_err(|_| HOST_WITHHELD.to_owned())?
            }
            (WorkerRequest::MasterOption(name), Some(_)) => self.master.option(&name)?,
            (WorkerRequest::Now, _) => io.clock.wall_unix_micros().into(),
            (WorkerRequest::Random, _) => u64::from_be_bytes(draw(&*io.entropy)).into(),
            (WorkerRequest::Log { level, message: says }, _) => {
                match level.as_str() {
                    "debug" => tracing::debug!(says, "log message from an automation's file"),
                    "info" => tracing::info!(says, "log message from an automation's file"),
                    _ => tracing::warn!(says, "log message from an automation's file"),
                }
                Value::Null
            }
            (WorkerRequest::Has(function), Some(_)) if is_runner(&function) => true.into(),
            (WorkerRequest::Call(call), Some(grant)) if is_runner(&call.function) => {
                self.master.read_runner(call, grant.clone()).map_err(|error| {
                    if matches!(error.code, ApiErrorCode::Busy | ApiErrorCode::NoQuorum) {
                        self.passing_failure.get_or_init(|| error.message.clone());
                    }
                    error.message
                })?
            }
            (request @ (WorkerRequest::Has(_) | WorkerRequest::Call(_)), Some(_)) => {
                return self.handle_as_pillar(request);
            }

            // Without a grant no function exists, and reactions make none of the other requests.
            (
                WorkerRequest::Has(_)
                | WorkerRequest::Call(_)
                | WorkerRequest::Foreign { .. }
                | WorkerRequest::MasterOption(_)
                | WorkerRequest::RootHas { .. }
                | WorkerRequest::Hide(_)
                | WorkerRequest::Preview(_)
                | WorkerRequest::Gpg(_)
                | WorkerRequest::Sops(_),
                _,
            ) => Value::Null,
        };
        Ok(MasterResponse::Value(value))
    }
}
