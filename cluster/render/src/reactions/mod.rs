//! Renders the reaction files of reactor rules, in the same kind of worker process as pillar.
//!
//! ```text
//!   files of a rule ── find ──▶ one task for all events ── worker ──▶ calls for each event
//! ```
//!
//! Rendering has no effect, so it may be repeated. An error in a file is a result, which the
//! caller records. A problem of this master is [`Unavailable`], and the caller tries again.
//! Reactions have their own workers, so that many pillar renderings do not delay them.

mod host;

pub(crate) use host::ReactionHost;

use crate::error::RenderError;
use crate::handle::Pillars;
use crate::master::REACTION_TIMEOUT_SECONDS;
use crate::pillar_host::PythonHost;
use crate::pillar_rollback::has_retired_ciphertext;
use crate::worker::{Calls, ReactionTask, WorkerRequest, WorkerTask};
use host::{FileReference, ReactionFile};
use saltern_model::access::Grant;
use saltern_model::automation::definition::Trigger;
use saltern_model::automation::{Definition, DefinitionKind};
use saltern_model::event::Event;
use saltern_sls::data::{from_json, pack};
use saltern_sls::reactor::{condition_template, too_many_calls};
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::id::MASTER_ID;
use saltern_wire::reaction::{REACTION_ACTIONS_MAX, RenderedCall, RenderedFile, Request};
use saltern_wire::runner::RunnerCall;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The runner function that stands for a reaction file in Python. Such a file does its work while
/// it is rendered, so it must run at most once. Its keywords are `file`, `tag` and `data`.
pub const PYTHON_REACTION: &str = "reactor.python";

/// The handle for rendering reactions and orchestrations on this master. It is cheap to clone.
#[derive(Clone)]
pub struct Reactions {
    pub(crate) pillars: Pillars,
}

/// The error for a rendering that this master cannot do right now. A later attempt may succeed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unavailable(pub String);

/// The reason why one Jinja expression has no value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ExpressionError(String);

/// The reason why a reaction file in Python gave no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PythonReactionError {
    /// This master cannot run the file right now.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// The file cannot be used or may not run, or it ran and failed.
    #[error("{0}")]
    Failed(String),
}

/// A reaction file, or the name of one that cannot be used and the reason.
type Found = Result<ReactionFile, (String, String)>;

/// The inputs that all events of one call of [`Reactions::render`] share.
struct Batch {
    host: Arc<ReactionHost>,
    variables: Map,
    trusts_data: bool,
}

impl Pillars {
    /// Returns the handle for rendering reactions.
    pub fn reactions(&self) -> Reactions {
        Reactions { pillars: self.clone() }
    }
}

impl Reactions {
    /// Returns whether this master has sources in `ext_pillar`.
    pub fn has_external_pillar(&self) -> bool {
        !self.pillars.config().external.is_empty()
    }

    /// Returns whether one of the `earlier` revisions of the pillar has an encrypted value that the
    /// current revision of its environment lacks. Returns true if this master cannot tell.
    pub async fn has_retired_ciphertext(&self, earlier: BTreeSet<(Environment, ObjectId)>) -> bool {
        let master = &self.pillars.master;
        let current = master.tables().current_revisions(TreeKind::Pillar);
        let repository = Arc::clone(master.files.repository(TreeKind::Pillar));

        let compare = move || {
            earlier.iter().any(|(environment, commit)| {
                let current = current.get(environment).copied();
                has_retired_ciphertext(&repository, *commit, current).unwrap_or(true)
            })
        };
        master.on_thread(&master.reaction_permits, compare).await.unwrap_or(true)
    }

    /// Renders `files` at their current revisions for each of the `events`. Returns, for each
    /// event, the files in order, with globs expanded.
    ///
    /// Templates see `tag`, `data` and the `variables`, which are foreign unless `trusts_data` is
    /// set. The runners that they call see what `grant` may read. A file that is missing, broken or
    /// too expensive has an error in its result, and affects neither other files nor other events.
    pub async fn render(
        &self,
        files: &[String],
        events: &[Event],
        grant: &Grant,
        variables: &Map,
        trusts_data: bool,
    ) -> Result<Vec<Vec<RenderedFile>>, Unavailable> {
        let events: Vec<(String, Value)> =
            events.iter().map(|event| (event.tag.clone(), event.data.clone())).collect();
        let variables = variables.clone();
        self.with_files(files, Some(grant.clone()), move |host, found| {
            Batch { host, variables, trusts_data }.render(&found, &events)
        })
        .await
    }

    /// Evaluates Jinja `expressions` with `variables`. Returns whether each is true, or its error.
    pub async fn evaluate(
        &self,
        expressions: &[String],
        variables: &Map,
    ) -> Result<Vec<Result<bool, ExpressionError>>, Unavailable> {
        let count = expressions.len();
        let task =
            WorkerTask::Evaluate { expressions: expressions.into(), variables: variables.clone() };
        self.with_files(&[], None, move |host, _| {
            let results = match host.master.reaction_workers.perform(task, host.clone()) {
                Ok(output) => output.conditions,
                Err(RenderError::Broken { .. }) => vec![Err(too_expensive(&host)); count],
                Err(later @ RenderError::Later(_)) => return Err(later),
            };
            Ok(results.into_iter().map(|result| result.map_err(ExpressionError)).collect())
        })
        .await
    }

    /// Returns the problems that `definitions` would have with any event: files that are missing or
    /// have syntax errors, and conditions that have. Each message begins with the rule's name.
    pub async fn check(&self, definitions: &[Definition]) -> Vec<String> {
        let mut problems = Vec::new();
        for definition in definitions {
            let (files, conditions) = templates_of(&definition.kind);
            let check = move |host: Arc<ReactionHost>, found: Vec<Found>| {
                syntax_problems(&host, &found, &conditions)
            };
            let found = self.with_files(&files, None, check).await.unwrap_or_else(|error| {
                vec![format!("the rule could not be checked: {error}; try again")]
            });
            problems.extend(found.into_iter().map(|text| format!("{}: {text}", definition.id)));
        }
        problems
    }

    /// Returns the name of a reaction file of `definition` that evidently acts on other hosts than
    /// an event's sender. Returns `None` if there is none, or if the files cannot be read now.
    pub async fn file_for_other_hosts(&self, definition: &Definition) -> Option<String> {
        let (files, _) = templates_of(&definition.kind);
        let find = |_: Arc<ReactionHost>, found: Vec<Found>| {
            let file = found.into_iter().flatten().find(ReactionFile::acts_on_other_hosts);
            Ok(file.map(|file| file.reference.name))
        };
        self.with_files(&files, None, find).await.ok().flatten()
    }

    /// Runs the reaction file in Python that a call of [`PYTHON_REACTION`] names.
    /// Returns the data that its `run()` returned, which describes the calls that it asks for.
    ///
    /// The runners that it calls see what `grant` may read. Fails unless `pillar_host_access` is
    /// set, and if the file raises an exception.
    pub async fn run_python(
        &self,
        call: &RunnerCall,
        grant: &Grant,
    ) -> Result<Value, PythonReactionError> {
        let keyword = |name: &str| call.keywords.get(name).cloned().unwrap_or_default();
        let file = keyword("file").as_str().unwrap_or_default().to_owned();
        let variables = json!({"tag": keyword("tag"), "data": keyword("data")});

        let run = move |host: Arc<ReactionHost>, found: Vec<Found>| {
            Ok(run_python_file(&host, &found, &variables))
        };
        let result = self.with_files(&[file], Some(grant.clone()), run).await?;
        result.map_err(PythonReactionError::Failed)
    }

    /// Returns the built-in functions for a Python runner or returner, which reads what `grant`
    /// allows. This method may block.
    ///
    /// Fails if this master cannot read its tables.
    pub fn python_host(&self, grant: Grant) -> Result<Arc<dyn saltern_sls::Host>, Unavailable> {
        let host = host::host_of_master(&self.pillars.master, Some(grant)).map_err(Unavailable)?;
        Ok(Arc::new(PythonHost(host)))
    }

    /// Finds the files that `names` refer to at the current revisions, and runs `work` with them on
    /// a thread that may block.
    async fn with_files<T: Send + 'static>(
        &self,
        names: &[String],
        grant: Option<Grant>,
        work: impl FnOnce(Arc<ReactionHost>, Vec<Found>) -> Result<T, RenderError> + Send + 'static,
    ) -> Result<T, Unavailable> {
        let references = self.locate(names).await?;
        let master = Arc::clone(&self.pillars.master);
        let run = move || {
            let host = Arc::new(ReactionHost::open(master, grant, references.iter().flatten())?);
            let mut found = Vec::new();
            for reference in references {
                let files = reference.and_then(|reference| {
                    host.find(&reference).map_err(|message| (reference.name, message))
                });
                match files {
                    Ok(files) => found.extend(files.into_iter().map(usable)),
                    Err(problem) => found.push(Err(problem)),
                }
            }

            let result = work(Arc::clone(&host), found);
            host.require_intact().and(result)
        };

        let master = &self.pillars.master;
        let result = master.on_thread(&master.reaction_permits, run).await.map_err(Unavailable)?;
        result.map_err(|error| Unavailable(error.cause().into()))
    }

    /// Parses `names`, and waits until this master has the current revisions of their trees.
    async fn locate(
        &self,
        names: &[String],
    ) -> Result<Vec<Result<FileReference, (String, String)>>, Unavailable> {
        let mut references: Vec<_> = names
            .iter()
            .map(|name| FileReference::parse(name).map_err(|message| (name.clone(), message)))
            .collect();

        // Choose all revisions before waiting, so that the files of one tree get the same one.
        let tables = self.pillars.master.tables();
        let current =
            [TreeKind::Reactor, TreeKind::Files].map(|tree| (tree, tables.current_revisions(tree)));
        for FileReference { version, .. } in references.iter_mut().flatten() {
            // As in Salt, a file outside `salt://` can import from there.
            for (tree, revisions) in &current {
                let is_searched = *tree == version.tree || *tree == TreeKind::Files;
                let commit = revisions.get(&version.environment).filter(|_| is_searched);
                version.commits.extend(commit.map(|commit| (*tree, *commit)));
            }

            for (tree, commit) in &version.commits {
                let held = self.pillars.master.files.require(*tree, *commit).await;
                held.map_err(|error| Unavailable(error.to_string()))?;
            }
        }
        Ok(references)
    }
}

impl Batch {
    /// Returns the result of each file in `found`, for each of the `events`.
    fn render(
        &self,
        found: &[Found],
        events: &[(String, Value)],
    ) -> Result<Vec<Vec<RenderedFile>>, RenderError> {
        let templates: Vec<&ReactionFile> =
            found.iter().flatten().filter(|file| !file.is_python()).collect();
        let rendered = self.render_templates(&templates, events)?;

        let mut results = Vec::new();
        for (event, of_templates) in events.iter().zip(rendered) {
            let mut of_templates = of_templates.into_iter();
            let mut files = Vec::new();
            let mut call_count = 0;
            for file in found {
                let (name, mut calls) = match file {
                    Err((name, message)) => (name, Err(message.clone())),
                    Ok(file) if file.is_python() => {
                        (&file.reference.name, Ok(vec![python_call(file, event)]))
                    }
                    Ok(file) => {
                        (&file.reference.name, of_templates.next().unwrap_or(Ok(Vec::new())))
                    }
                };

                match calls.as_ref().map_or(0, Vec::len) {
                    count if call_count + count > REACTION_ACTIONS_MAX => {
                        calls = Err(too_many_calls());
                    }
                    count => call_count += count,
                }
                files.push(RenderedFile { file: name.clone(), calls });
            }
            results.push(files);
        }
        Ok(results)
    }

    /// Renders `files` for `events` in one task. If that kills its worker, renders each file for
    /// each event in a task of its own, so that only the culprit fails.
    fn render_templates(
        &self,
        files: &[&ReactionFile],
        events: &[(String, Value)],
    ) -> Result<Vec<Vec<Calls>>, RenderError> {
        if files.is_empty() || events.is_empty() {
            return Ok(vec![Vec::new(); events.len()]);
        }

        let master = &self.host.master;
        let places = files.iter().map(|file| &file.reference);
        let task = WorkerTask::React(ReactionTask {
            files: places.map(|file| (file.version.clone(), file.path.clone())).collect(),
            events: events.into(),
            variables: self.variables.clone(),
            options: master.tables().master_options(),
            trusts_data: self.trusts_data,
        });
        match master.reaction_workers.perform(task, self.host.clone()) {
            Ok(output) => return Ok(output.reactions),
            Err(later @ RenderError::Later(_)) => return Err(later),
            Err(RenderError::Broken { .. }) => {}
        }

        if let ([file], [_]) = (files, events) {
            let message = format!("{}: {}", file.reference.path, too_expensive(&self.host));
            return Ok(vec![vec![Err(message)]]);
        }

        let mut results = Vec::new();
        for event in events.chunks(1) {
            let mut of_event = Vec::new();
            for file in files.chunks(1) {
                of_event.extend(self.render_templates(file, event)?.into_iter().flatten());
            }
            results.push(of_event);
        }
        Ok(results)
    }
}

/// Returns the message for a template that has killed its worker.
fn too_expensive(host: &ReactionHost) -> String {
    format!(
        "the template exceeds the limit of {REACTION_TIMEOUT_SECONDS} s or {} MiB, or its result \
         is too large; check its loops and the functions that it calls",
        host.master.config.worker.memory_mib
    )
}

/// Returns `file`, unless it is a Python program that needs the daemons of a Salt master.
fn usable(file: ReactionFile) -> Found {
    const CLIENTS: [&str; 4] = ["LocalClient", "RunnerClient", "WheelClient", "salt.wheel"];

    let source = String::from_utf8_lossy(&file.source);
    let client = CLIENTS.into_iter().find(|client| file.is_python() && source.contains(client));
    let Some(client) = client else { return Ok(file) };

    let name = file.reference.name;
    let message = format!(
        "{name} uses Salt's {client}, which needs a Salt master; write its calls as local, runner \
         or wheel reactions in Jinja and YAML"
    );
    Err((name, message))
}

/// Returns the call that runs the Python program `file` for an event.
fn python_call(file: &ReactionFile, (tag, data): &(String, Value)) -> RenderedCall {
    let keywords = Map::from_iter([
        ("file".to_owned(), file.reference.name.as_str().into()),
        ("tag".to_owned(), tag.as_str().into()),
        ("data".to_owned(), data.clone()),
    ]);
    let call = RunnerCall { function: PYTHON_REACTION.into(), keywords, ..RunnerCall::default() };
    RenderedCall { id: "run".into(), line: 1, request: Ok(Request::Runner(call)) }
}

/// Runs the one Python program in `found` with the map `variables`.
fn run_python_file(
    host: &ReactionHost,
    found: &[Found],
    variables: &Value,
) -> Result<Value, String> {
    let file = match found {
        [Ok(file)] if file.is_python() => file,
        [Err((_, message))] => return Err(message.clone()),
        _ => return Err("the argument file must name one file that begins with #!py".into()),
    };

    let id = json!({"id": MASTER_ID});
    let data = [&id, &json!({}), &id, variables].map(|map| pack(&from_json(map, false)));
    let response = host.handle_as_pillar(WorkerRequest::Foreign {
        environment: file.reference.version.environment.to_string(),
        sls: String::new(),
        path: file.reference.path.clone(),
        source: String::from_utf8_lossy(&file.source).into_owned(),
        data: Box::new(data),
    })?;
    Ok(response.into_value())
}

/// Returns the names of the reaction files of an automation, and its conditions.
fn templates_of(kind: &DefinitionKind) -> (Vec<String>, Vec<String>) {
    let mut files = Vec::new();
    let mut conditions = Vec::new();
    match kind {
        DefinitionKind::Rule(rule) => files.clone_from(&rule.files),
        DefinitionKind::Phases(rule) => {
            for transition in rule.phases.iter().flat_map(|phase| &phase.transitions) {
                files.extend(transition.files.iter().cloned());
                if let Trigger::When { expression, .. } = &transition.trigger {
                    conditions.push(expression.clone());
                }
            }
        }
        DefinitionKind::Schedule(_)
        | DefinitionKind::Window(_)
        | DefinitionKind::Presence
        | DefinitionKind::Peers(_)
        | DefinitionKind::Returner(_)
        | DefinitionKind::Runner(_)
        | DefinitionKind::Workflow(_) => {}
    }

    files.sort();
    files.dedup();
    (files, conditions)
}

/// Returns the messages for the files that cannot be used, and for the syntax errors in the other
/// files and in `conditions`.
fn syntax_problems(
    host: &ReactionHost,
    found: &[Found],
    conditions: &[String],
) -> Result<Vec<String>, RenderError> {
    let master = &host.master;
    let syntax_error =
        |name: &str, source: &[u8]| match master.reaction_workers.check_syntax(name, source) {
            Ok(()) => Ok(None),
            Err(RenderError::Broken { cause, .. }) => Ok(Some(cause)),
            Err(later @ RenderError::Later(_)) => Err(later),
        };

    let mut problems = Vec::new();
    for file in found {
        match file {
            Err((_, message)) => problems.push(message.clone()),
            Ok(file) if file.is_python() && !master.config.host_access => problems.push(format!(
                "{} is a Python program; to run it, set `pillar_host_access: true` on all masters",
                file.reference.name
            )),
            Ok(file) => problems.extend(syntax_error(&file.reference.name, &file.source)?),
        }
    }

    for condition in conditions {
        let name = format!("the condition `{condition}`");
        problems.extend(syntax_error(&name, condition_template(condition).as_bytes())?);
    }
    Ok(problems)
}
