//! Renders and compiles orchestrations, in the same worker processes as pillar.
//!
//! ```text
//!   pillar of saltern_master ─┐
//!   the call's pillar= ───────┼─ worker: render, include, extend, order ──▶ Low
//!   state tree, pinned ───────┘
//! ```
//!
//! A template can print the whole pillar, so only a starter with the permission for it gets that of
//! the masters. For any other starter, a template that looks up one of its keys fails, because it
//! would otherwise go on with a default.
//!
//! The starter chooses the file and its input. Commands, Python and `salt_options` are therefore
//! only for a starter who is trusted with the masters, and for rules and schedules, which only
//! admins can define.
//!
//! Compiling has no effect, so it may be repeated. It stops where a template needs the result of a
//! job, and the caller compiles again when it has that result.
//!
//! An error in a file is a result, which the caller records. A problem of this master is
//! [`Unavailable`], and the caller tries again.

use crate::error::RenderError;
use crate::handle::Pillars;
use crate::master::PillarMaster;
use crate::pillar_rendering::RenderRequest;
use crate::questions::Questions;
use crate::reactions::{ReactionHost, Reactions, Unavailable};
use crate::worker::{
    MasterAccess, MasterResponse, OrchestrationFailure, OrchestrationTask, Stage, TaskInputs,
    TaskOutput, WorkerRequest, WorkerTask, has_secret, perform_without_master,
};
use saltern_model::access::{Grant, Role};
use saltern_repository::passes::Pass;
use saltern_sls::Minion;
use saltern_sls::compile::Low;
use saltern_sls::data::{from_json, pack, unpack, unpack_to_json, without_marks};
use saltern_sls::master_calls::InnerCall;
use saltern_sls::pillar::with_overrides;
use saltern_sls::secrets::Secrets;
use saltern_system::lock::Mutex;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::function::Invocation;
use saltern_wire::id::MASTER_ID;
use saltern_wire::io::draw;
use saltern_wire::pillar::Pillar;
use saltern_wire::runner::RunnerCall;
use saltern_wire::runner::catalog::{Callee, Work, classify, opens_job};
use saltern_wire::{Decoder, Map, MinionId, Value, decode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

pub use crate::questions::Answer;
pub use saltern_sls::orchestration::Source;

/// The inputs from which an orchestration is rendered.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CompileRequest {
    /// The files or the data that declare the states.
    pub source: Source,
    /// The revisions of the state tree and of the pillar tree, and the cluster's options.
    pub revisions: Revisions,
    /// The environment of the files in `source`.
    pub saltenv: Environment,
    /// The environment of the masters' pillar. `None` selects the cluster's default.
    pub pillarenv: Option<Environment>,
    /// The data that is merged over the masters' pillar.
    pub pillar: Map,
    /// The states to leave out: null, SLS names with commas between them, or a list as in an
    /// `exclude` block.
    pub exclude: Value,
    /// Whether the orchestration is a dry run, which templates see as `opts.test`.
    pub test: bool,
    /// The permissions of the operator or rule that started the orchestration. They limit what the
    /// runners that templates call can read.
    pub grant: Grant,
    /// Whether an operator has chosen the arguments. An event may have chosen those of a rule.
    pub by_operator: bool,
    /// Whether a rule or a schedule has made the call, itself or through its orchestration.
    pub by_automation: bool,
    /// The results of the jobs that the templates have opened, in the order of their calls.
    #[serde(default)]
    pub answers: Vec<Answer>,
}

/// The result of compiling an orchestration without an error.
#[derive(Debug)]
pub enum Compiled {
    /// The states, in the order in which they run.
    States(Box<Low>),
    /// A template makes this call, which opens a job and is not among the request's answers.
    Question(RunnerCall),
}

/// A rendered orchestration, or the messages of its errors. A message begins with the file and
/// line, if it has them.
pub type Rendered<T> = Result<T, Vec<String>>;

/// The files and functions that the templates of one orchestration may use.
struct OrchestrationHost {
    files: ReactionHost,
    /// The masters' pillar in its packed form, if the starter may see it.
    pillar: Option<Value>,
    /// The secrets in that pillar, and the values that templates have derived from them.
    secrets: Secrets,
    /// The calls that open jobs. It is `None` if the rendering starts no orchestration.
    questions: Option<Mutex<Questions>>,
}

/// The result of one rendering, and the unanswered call at which it has stopped, if there is one.
type Attempt<T> = (Rendered<T>, Option<RunnerCall>);

impl From<Low> for Compiled {
    fn from(low: Low) -> Self {
        Self::States(Box::new(low))
    }
}

impl CompileRequest {
    /// Creates a request for the environment `base`, without any further argument.
    pub fn new(source: Source, revisions: Revisions, grant: Grant) -> Self {
        Self {
            source,
            revisions,
            saltenv: Environment::default(),
            pillarenv: None,
            pillar: Map::new(),
            exclude: Value::Null,
            test: false,
            grant,
            by_operator: false,
            by_automation: false,
            answers: Vec::new(),
        }
    }

    /// Compiles the orchestration in this process, as if the cluster had no files and no pillar.
    pub fn compile_without_files(&self) -> Rendered<Low> {
        self.render_without_files(Stage::Low)
    }

    /// Returns the orchestration's declarations, as if the cluster had no files and no pillar.
    pub fn show_without_files(&self) -> Rendered<Value> {
        self.render_without_files(Stage::High)
    }

    fn render_without_files<T: DeserializeOwned>(&self, stage: Stage) -> Rendered<T> {
        let mut task = self.task(stage, &Map::new().into());
        task.inputs.revisions.clear();
        let output = perform_without_master(WorkerTask::Orchestrate(Box::new(task)));
        parse(output.map_err(|error| vec![error.cause().to_owned()])?)
    }

    /// Returns the task for a worker, without the inputs that depend on the master. `packed` is the
    /// masters' pillar.
    fn task(&self, stage: Stage, packed: &Value) -> OrchestrationTask {
        let mut options = self.revisions.options.clone();
        options.insert("id".into(), MASTER_ID.into());
        options.insert("__role".into(), "master".into());
        options.insert("saltenv".into(), self.saltenv.as_str().into());
        options.insert("test".into(), self.test.into());
        options.insert("nodegroups".into(), self.revisions.nodegroups.definitions().clone().into());
        let pillarenv = self.pillar_environment().map(Value::from);
        let pillarenv = pillarenv.or_else(|| options.get("pillarenv").cloned());
        options.insert("pillarenv".into(), pillarenv.unwrap_or_default());

        let given = from_json(&self.pillar.clone().into(), false);
        let merges_lists = options.contains_key("pillar_merge_lists");
        let inputs = TaskInputs {
            revisions: self.revisions.files.clone(),
            pass: Pass::Local,
            grains: Map::from_iter([("id".to_owned(), MASTER_ID.into())]),
            pillar: pack(&with_overrides(&unpack(packed), &given, merges_lists)),
            options,
            secrets: BTreeMap::new(),
            host_access: false,
            bridge: false,
        };
        OrchestrationTask {
            inputs,
            source: self.source.clone(),
            environment: self.saltenv.to_string(),
            exclude: self.exclude.clone(),
            hidden: Vec::new(),
            withheld_keys: Vec::new(),
            stage,
        }
    }

    /// Returns whether the templates see the masters' pillar.
    fn sees_master_pillar(&self) -> bool {
        self.grant.is_trusted_with_masters()
    }

    /// Returns whether the templates get what `pillar_host_access` allows, if that is set.
    fn may_access_host(&self) -> bool {
        self.by_automation || self.grant.is_trusted_with_masters()
    }

    /// Returns the top-level keys of the masters' `pillar` that would affect what templates see.
    /// These are all but those that the call's own `pillar` replaces as a whole.
    fn effective_keys(&self, pillar: Pillar) -> Vec<String> {
        let Value::Object(data) = unpack_to_json(pillar.data) else { return Vec::new() };
        let is_replaced = |key: &String| {
            self.pillar.get(key).is_some_and(|given| !given.is_object() && !given.is_array())
        };
        data.into_iter().map(|(key, _)| key).filter(|key| !is_replaced(key)).collect()
    }

    /// Returns the pillar environment that the call selects, if it selects one.
    fn pillar_environment(&self) -> Option<String> {
        let follows_saltenv = self.revisions.options.contains_key("pillarenv_from_saltenv");
        let selected = self.pillarenv.as_ref().or(follows_saltenv.then_some(&self.saltenv));
        selected.map(ToString::to_string)
    }
}

impl Reactions {
    /// Renders an orchestration, and returns its states or the job that a template needs first. The
    /// arguments of the states are not checked.
    ///
    /// Fails if this master cannot render it right now.
    pub async fn compile_orchestration(
        &self,
        request: CompileRequest,
    ) -> Result<Rendered<Compiled>, Unavailable> {
        let attempt = self.pillars.render_orchestration::<Low>(request, Stage::Low).await;
        settle(attempt.map(|(rendered, question)| match question {
            Some(call) => Ok(Compiled::Question(call)),
            None => rendered.map(Compiled::from),
        }))
    }

    /// Renders an orchestration, and returns its declarations as `state.show_sls` does. For a
    /// [`Source::Map`], it returns the map.
    ///
    /// Fails if this master cannot render it right now.
    pub async fn show_orchestration(
        &self,
        request: CompileRequest,
    ) -> Result<Rendered<Value>, Unavailable> {
        let attempt = self.pillars.render_orchestration(request, Stage::High).await;
        settle(attempt.map(|(rendered, _)| rendered))
    }
}

impl Pillars {
    /// Renders the masters' pillar, and with it the orchestration up to `stage`.
    async fn render_orchestration<T: DeserializeOwned + Send + 'static>(
        &self,
        request: CompileRequest,
        stage: Stage,
    ) -> Result<Attempt<T>, RenderError> {
        for commit in request.revisions.files.values() {
            self.master.files.require(TreeKind::Files, *commit).await?;
        }

        let id = MinionId::new(MASTER_ID)
            .map_err(|error| RenderError::public_error(error.to_string()))?;
        let grains = self.master.grains_of(&id)?;
        let of_pillar = self.pillar_request(&id, &request, grains.clone()).await?;
        let request_id = u64::from_be_bytes(draw(&*self.master.io.entropy));
        let encoded = match self.get_or_render(of_pillar, request_id).await {
            Ok(encoded) => encoded,
            Err(later @ RenderError::Later(_)) => return Err(later),
            Err(error) => {
                let message = format!(
                    "the pillar of {MASTER_ID}, which orchestrations see, does not render: {}; \
                     if it needs a grain, give that id the grains of a minion with `saltern \
                     config set orchestration_minion ID`, or leave it out in the top file",
                    self.message_for_non_admin(&error, &id)
                );
                return Ok((Err(vec![message]), None));
            }
        };

        let master = Arc::clone(&self.master);
        let render = move || {
            let pillar: Pillar = decode(&encoded.encoded)
                .map_err(|error| RenderError::public_error(error.to_string()))?;
            perform(&master, &request, stage, grains, pillar)
        };
        let rendered = self.master.on_thread(&self.master.orchestration_permits, render).await;
        rendered.map_err(RenderError::Later)?
    }

    /// Returns the request for the masters' pillar. As for a job, only an admin's arguments can add
    /// to what the pillar's own templates produce.
    async fn pillar_request(
        &self,
        id: &MinionId,
        request: &CompileRequest,
        grains: Map,
    ) -> Result<RenderRequest, RenderError> {
        let is_admin = request.by_operator && request.grant.role == Role::Admin;
        let is_trusted =
            request.sees_master_pillar() && (is_admin || self.master.config.trusts_job_pillar);
        Ok(RenderRequest {
            minion: id.clone(),
            revisions: self.require(request.revisions.pillar.clone()).await?,
            environment: request.pillar_environment(),
            saltenv: Some(request.saltenv.to_string()),
            is_admin_environment: is_admin,
            job_pillar: if is_trusted { request.pillar.clone() } else { Map::new() },
            grains: Some(grains),
            options: Some(request.revisions.options.clone()),
            stale: Some(request.revisions.stale.clone()),
        })
    }
}

/// Renders the orchestration in a worker, with the masters' `grains` and `pillar`. Blocks until the
/// worker is done.
fn perform<T: DeserializeOwned>(
    master: &Arc<PillarMaster>,
    request: &CompileRequest,
    stage: Stage,
    grains: Map,
    pillar: Pillar,
) -> Result<Attempt<T>, RenderError> {
    let config = &master.config;
    let visible_pillar = request.sees_master_pillar().then(|| pillar.data.clone());
    let mut task = if request.sees_master_pillar() {
        let task = request.task(stage, &pillar.data);
        OrchestrationTask { hidden: secrets_in(pillar), ..task }
    } else {
        let task = request.task(stage, &Map::new().into());
        OrchestrationTask { withheld_keys: request.effective_keys(pillar), ..task }
    };
    task.inputs.grains = grains;
    task.inputs.bridge = config.bridge.enabled;

    // `salt_options` may hold passwords, so only templates that can read its file see it.
    let has_host_access = config.host_access && request.may_access_host();
    if has_host_access {
        let own = std::mem::replace(&mut task.inputs.options, config.bridge.options.clone());
        task.inputs.options.extend(own);
    }

    let revisions = &request.revisions.files;
    let mut files =
        ReactionHost::of_state_tree(Arc::clone(master), request.grant.clone(), revisions)?;
    files.withholds_host = config.host_access && !has_host_access;
    files.template_data = has_host_access.then(|| Minion {
        grains: from_json(&task.inputs.grains.clone().into(), false),
        pillar: without_marks(&unpack(&task.inputs.pillar)),
        options: from_json(&task.inputs.options.clone().into(), false),
    });

    let is_start = matches!(stage, Stage::Low);
    let host = Arc::new(OrchestrationHost {
        files,
        pillar: visible_pillar,
        secrets: Secrets::default(),
        questions: is_start.then(|| Mutex::new(Questions::new(request.answers.clone()))),
    });
    host.secrets.hide(task.hidden.clone());
    let output = master.workers.perform(WorkerTask::Orchestrate(Box::new(task)), host.clone());
    host.files.require_intact()?;

    match output {
        Ok(output) => {
            // A template that has read a withheld pillar value may have built the wrong call, so
            // its job is not opened.
            let is_misled =
                matches!(output.orchestration, Some(Err(OrchestrationFailure::WithheldPillar)));
            let questions = host.questions.as_ref().filter(|_| !is_misled);
            let question = questions.and_then(|questions| questions.lock().take_unanswered());
            Ok((parse(output), question))
        }
        Err(later @ RenderError::Later(_)) => Err(later),
        Err(RenderError::Broken { place, .. }) => {
            let message = format!(
                "{}the orchestration's templates exceed the limit of {} s or {} MiB; check their \
                 loops and the functions that they call, or raise pillar_timeout_seconds or \
                 pillar_memory_mib",
                place.map(|place| place + ": ").unwrap_or_default(),
                config.worker.timeout_seconds,
                config.worker.memory_mib
            );
            Ok((Err(vec![message]), None))
        }
    }
}

/// Returns the secret strings of `pillar`, or none if its data contains no secret. A secret that is
/// given to every minion must not stop an orchestration that happens to have the same text.
fn secrets_in(pillar: Pillar) -> Vec<String> {
    let secrets = Secrets::default();
    secrets.set_named(pillar.secrets);
    secrets.hide(pillar.derived);
    if has_secret(&unpack_to_json(pillar.data), &secrets) { secrets.hidden() } else { Vec::new() }
}

/// Decodes the orchestration that a worker has returned.
fn parse<T: DeserializeOwned>(output: TaskOutput) -> Rendered<T> {
    let text = output.orchestration.transpose().map_err(OrchestrationFailure::into_messages)?;
    let text = text.unwrap_or_default();
    Decoder::RECORD.json(&text).map_err(|error| {
        vec![format!(
            "the orchestration cannot be stored ({error}); nest the arguments of its states less \
             deeply"
        )]
    })
}

/// Separates the errors that stay, which become the result, from those that may pass.
fn settle<T>(result: Result<Rendered<T>, RenderError>) -> Result<Rendered<T>, Unavailable> {
    result.or_else(|error| match error {
        RenderError::Later(cause) => Err(Unavailable(cause)),
        RenderError::Broken { cause, .. } => Ok(Err(vec![cause])),
    })
}

/// Returns whether `call` asks `pillar.show_pillar` for the masters' unmodified pillar.
fn shows_master_pillar(call: &RunnerCall) -> bool {
    let Ok(Callee::Builtin(runner, arguments)) = classify(call) else { return false };
    runner.work == Work::ShowPillar
        && arguments.iter().all(|(name, value)| name == "minion" && *value == "*")
}

impl OrchestrationHost {
    /// Runs a template's `call` of an execution function.
    fn call(&self, call: Invocation) -> Result<MasterResponse, String> {
        let runner = (call.function == "saltutil.runner").then(|| InnerCall::of(call.clone()));
        match runner.transpose().map_err(|error| error.to_string())? {
            Some(runner) if opens_job(&runner.call.function) => {
                let Some(questions) = &self.questions else {
                    return Err(format!(
                        "{} opens a job, which a template may do only when its orchestration \
                         starts; use state.orchestrate with test=True",
                        runner.call.function
                    ));
                };
                let value = questions.lock().ask(&runner, &self.secrets)?;
                Ok(MasterResponse::Value(runner.wrap(value)))
            }
            Some(runner) if shows_master_pillar(&runner.call) => {
                let Some(packed) = &self.pillar else {
                    return Err(OrchestrationFailure::WithheldPillar.into_messages().concat());
                };
                let mut data = unpack_to_json(packed.clone());
                self.secrets.mask_json(&mut data);
                Ok(MasterResponse::Value(runner.wrap(data)))
            }
            Some(_) | None => self.files.handle(WorkerRequest::Call(call)),
        }
    }
}

impl MasterAccess for OrchestrationHost {
    fn handle(&self, request: WorkerRequest) -> Result<MasterResponse, String> {
        match request {
            WorkerRequest::Foreign { .. } => self.files.handle_as_pillar(request),
            WorkerRequest::Call(call) => self.call(call),
            WorkerRequest::Hide(derived) => {
                self.secrets.hide(derived);
                Ok(MasterResponse::Value(Value::Null))
            }

            // Otherwise an operator who may push states could have any pillar value decrypted.
            WorkerRequest::Gpg(_) | WorkerRequest::Sops(_) => {
                Err("an orchestration cannot decrypt values, because its jobs are stored and \
                     shown; put the value into the pillar of the minions that need it"
                    .into())
            }
            WorkerRequest::Read { .. }
            | WorkerRequest::List { .. }
            | WorkerRequest::MasterOption(_)
            | WorkerRequest::RootHas { .. }
            | WorkerRequest::Has(_)
            | WorkerRequest::Now
            | WorkerRequest::Random
            | WorkerRequest::Log { .. }
            | WorkerRequest::Preview(_) => self.files.handle(request),
        }
    }
}
