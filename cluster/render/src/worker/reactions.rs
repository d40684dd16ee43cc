//! Renders reaction files and evaluates conditions inside a worker process.

use super::link::MasterLink;
use super::protocol::{MasterAccess, WorkerRequest};
use super::remote::weigh;
use crate::error::{sanitize_message, take_warnings};
use jiff::ZonedDateTime;
use lru::LruCache;
use saltern_sls::data::{from_json, map_of};
use saltern_sls::reactor::{self, Trigger};
use saltern_sls::secrets::Secrets;
use saltern_sls::{ErrorKind, Feature, Host, Minion, Renderer, TemplateCache, Tree, USE_BRIDGE};
use saltern_system::lock::Mutex;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::function::Invocation;
use saltern_wire::id::MASTER_ID;
use saltern_wire::reaction::{REMOVE_SIGNATURE_CHECK, RenderedCall, SIGNATURE_FUNCTION};
use saltern_wire::{Map, Value};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::num::NonZeroUsize;
use std::sync::Arc;

/// The number of environments whose files and compiled templates a worker caches.
const TREES_MAX: NonZeroUsize = NonZeroUsize::new(8).expect("not zero");

/// The text that follows the name of a function that reaction files lack. The bridge alone, which
/// is the advice for a minion, is not enough on a master.
const LACKS_FUNCTION: &str = "is not available in reaction files; call it in a `local` job, or, if \
    it needs none of Salt's daemons, set `salt_bridge: true` and `pillar_host_access: true` on all \
    masters";

/// The calls of one reaction file for one event, or the error message.
pub(crate) type Calls = Result<Vec<RenderedCall>, String>;

/// One environment of one tree at fixed revisions.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct TreeVersion {
    pub tree: TreeKind,
    pub environment: Environment,
    /// The commits in which the master looks up files, in order.
    pub commits: Vec<(TreeKind, ObjectId)>,
}

/// A task that renders each of several reaction files for each of several events.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReactionTask {
    /// The files, each with its path in its tree.
    pub files: Vec<(TreeVersion, String)>,
    /// The tag and the data of each event.
    pub events: Vec<(String, Value)>,
    pub variables: Map,
    /// The cluster's options for rendering that differ from their defaults.
    pub options: Map,
    /// Whether the rule has `trust_data`.
    pub trusts_data: bool,
}

/// A worker's cache of reaction files and their compiled templates.
pub(super) struct ReactionTemplates {
    master: Arc<dyn MasterAccess>,
    trees: LruCache<TreeVersion, (Arc<ReactionTree>, Arc<TemplateCache>)>,
}

/// The files of one environment, each of which is requested from the master only once.
struct ReactionTree {
    master: Arc<dyn MasterAccess>,
    version: TreeVersion,
    contents: Mutex<BTreeMap<String, Option<Vec<u8>>>>,
    /// The locations for which a warning has been logged.
    warned: Mutex<BTreeSet<String>>,
}

/// The host of reaction templates. It has no secrets, no decrypter and no further renderers.
struct ReactionProxy {
    link: MasterLink,
}

impl TreeVersion {
    /// Returns the name by which a worker asks the master for files, such as `files/base`.
    pub(crate) fn name(&self) -> String {
        format!("{}/{}", self.tree, self.environment)
    }
}

impl ReactionTemplates {
    pub(super) fn new(master: Arc<dyn MasterAccess>) -> Self {
        Self { master, trees: LruCache::new(TREES_MAX) }
    }

    /// Returns the calls for each event, and within that for each file.
    pub(super) fn render(&mut self, task: &ReactionTask) -> Vec<Vec<Calls>> {
        let renderers: Vec<Renderer> =
            task.files.iter().map(|(version, _)| self.renderer(version, &task.options)).collect();

        let mut results = Vec::new();
        for (tag, data) in &task.events {
            let trigger =
                Trigger { tag, data, variables: &task.variables, is_trusted: task.trusts_data };
            let files = task.files.iter().zip(&renderers).map(|((version, path), renderer)| {
                let calls = reactor::render(renderer, version.environment.as_str(), path, trigger);
                let calls = take_warnings(renderer).and_then(|warnings| {
                    self.log_once(version, &warnings);
                    calls
                });
                calls.map(shorten_errors).map_err(|error| describe(&error))
            });
            results.push(files.collect());
        }
        results
    }

    /// Returns whether each of the `expressions` is true, or its error message.
    pub(super) fn evaluate(
        &mut self,
        expressions: &[String],
        variables: &Map,
    ) -> Vec<Result<bool, String>> {
        let renderer = self.renderer(&TreeVersion::default(), &Map::new());
        let results = expressions.iter().map(|text| reactor::evaluate(&renderer, text, variables));
        results.map(|result| result.map_err(|error| shorten(&error.message))).collect()
    }

    /// Logs the `warnings` about the files of `version`, but at most one for each file and line in
    /// this worker. A busy rule would otherwise fill the log.
    fn log_once(&self, version: &TreeVersion, warnings: &[saltern_sls::Error]) {
        let Some((tree, _)) = self.trees.peek(version) else { return };
        for warning in warnings {
            if tree.warned.lock().insert(warning.location.to_string()) {
                let link = MasterLink::new(Arc::clone(&self.master));
                link.log("warning", &warning.to_string(), &Secrets::default());
            }
        }
    }

    /// Creates a renderer for the files of `version`, with cached templates if possible.
    fn renderer(&mut self, version: &TreeVersion, options: &Map) -> Renderer {
        let master = Arc::clone(&self.master);
        let open = || {
            let tree = Arc::new(ReactionTree {
                master: Arc::clone(&master),
                version: version.clone(),
                contents: Mutex::default(),
                warned: Mutex::default(),
            });
            (Arc::clone(&tree), Arc::new(TemplateCache::new(tree)))
        };
        let (tree, compiled) = self.trees.get_or_insert(version.clone(), open).clone();

        let mut options = options.clone();
        options.insert("id".into(), MASTER_ID.into());
        options.insert("__role".into(), "master".into());
        let minion = Minion {
            grains: map_of([("id", MASTER_ID.into())]),
            pillar: map_of::<&str>([]),
            options: from_json(&options.into(), false),
        };
        let host = Arc::new(ReactionProxy { link: MasterLink::new(master) });
        Renderer::with_cache(compiled, tree, host, &minion)
    }
}

impl ReactionTree {
    /// Fails unless `environment` is this tree's own.
    fn require(&self, environment: &str) -> io::Result<()> {
        if environment == self.version.environment.as_str() {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "a reaction file can read only its own environment, not {environment}; copy the file"
        )))
    }
}

impl Tree for ReactionTree {
    fn environments(&self) -> Vec<String> {
        vec![self.version.environment.to_string()]
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        self.require(environment)?;
        let mut contents = self.contents.lock();
        if let Some(content) = contents.get(path) {
            return Ok(content.clone());
        }

        let request = WorkerRequest::Read { environment: self.version.name(), path: path.into() };
        let content = self.master.handle(request).map_err(io::Error::other)?.into_bytes();

        // A path may come from an event, so the paths that do not exist have no bound.
        if content.is_some() {
            contents.insert(path.into(), content.clone());
        }
        Ok(content)
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        self.require(environment)?;
        let request = WorkerRequest::List { environment: self.version.name() };
        let response = self.master.handle(request).map_err(io::Error::other)?;
        Ok(serde_json::from_value(response.into_value())?)
    }
}

impl Host for ReactionProxy {
    fn has_function(&self, function: &str) -> bool {
        self.link.has_function(function)
    }

    fn advice_for_missing_function(&self, function: &str) -> Option<String> {
        self.link.advice_for_missing_function(function)
    }

    fn call(&self, call: Invocation) -> Result<Value, saltern_sls::Error> {
        weigh(call.arguments.iter().chain(call.keywords.values()))
            .and_then(|_| self.link.request(WorkerRequest::Call(call)))
            .map_err(saltern_sls::Error::other)
    }

    // Stock Salt would run this function, but would silently reject every request.
    fn needs_salt(
        &self,
        _minion: &Minion,
        function: &str,
        _call: &dyn Fn() -> Invocation,
    ) -> Result<bool, saltern_sls::Error> {
        if function == SIGNATURE_FUNCTION {
            return Err(saltern_sls::Error::other(REMOVE_SIGNATURE_CHECK));
        }
        Ok(false)
    }

    fn master_option(&self, name: &str) -> Option<Result<Value, saltern_sls::Error>> {
        self.link.option(name)
    }

    fn now(&self) -> ZonedDateTime {
        self.link.now()
    }

    fn random(&self) -> u64 {
        self.link.random()
    }

    fn log(&self, level: &str, message: &str) {
        self.link.log(level, message, &Secrets::default());
    }
}

/// Returns the message for a reaction file that does not render.
fn describe(error: &saltern_sls::Error) -> String {
    let mut message = error.to_string();
    if error.kind == ErrorKind::NeedsBridge(Feature::Function) {
        message = message.replace(USE_BRIDGE, LACKS_FUNCTION);
    }
    shorten(&message)
}

/// Turns a message, which may quote an event, into one short line.
fn shorten(message: &str) -> String {
    sanitize_message(message, &Secrets::default())
}

/// Shortens the error message of each invalid call.
fn shorten_errors(mut calls: Vec<RenderedCall>) -> Vec<RenderedCall> {
    for message in calls.iter_mut().filter_map(|call| call.request.as_mut().err()) {
        *message = shorten(message);
    }
    calls
}
