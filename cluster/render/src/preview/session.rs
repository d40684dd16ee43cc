//! The master's side of one preview: it collects each minion's inputs, and answers the requests of
//! the workers that render states. Every function here may block.

use super::{Branch, Comparison};
use crate::error::RenderError;
use crate::master::PillarMaster;
use crate::pillar_permit::RenderPermit;
use crate::pillar_rendering::{RenderRequest, Rendering, has_reported_grains};
use crate::placeholder::Frozen;
use crate::snapshot::Snapshot;
use crate::worker::preview::{
    MinionData, PreviewRequest, PreviewTask, Side, Sides, Trees, Verdict, encode_index,
};
use crate::worker::{MasterAccess, MasterResponse, WorkerRequest, WorkerTask, Workers};
use saltern_bridge::recorded::{PythonInputs, existence_question, host_digest, pillar_digest};
use saltern_model::access::{Grant, ReadScope, Role};
use saltern_sls::Tree;
use saltern_store::StoreError;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::function::Invocation;
use saltern_wire::template_answers::{TemplateAnswers, default_options};
use saltern_wire::{Map, MinionId, Value, master_options};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// The time after which the remaining minions are unknown. A branch can make each rendering last
/// as long as a worker may take.
const DURATION_MAX: Duration = Duration::from_secs(15 * 60);

/// The same limit for a caller other than an admin. It is well below the time for which the next
/// caller waits for a slot.
const NON_ADMIN_DURATION_MAX: Duration = Duration::from_secs(3 * 60);

/// The options that every minion has, and whose values only its record tells.
const INSTALLATION_OPTIONS: [&str; 6] =
    ["cachedir", "file_roots", "master", "master_port", "pillar_roots", "user"];

/// The data that the minions of one preview share.
pub(crate) struct Session {
    pub(super) master: Arc<PillarMaster>,
    /// The worker processes, which serve only this preview and end with it.
    pub(super) workers: Arc<Workers>,
    pub(super) environment: Environment,
    pub(super) pillar: Sides<Arc<Snapshot>>,
    pub(super) scope: ReadScope,
    pub(super) frozen: Frozen,
    files: Sides<Arc<Snapshot>>,
    revisions: Revisions,
    /// Whether the master has `ext_pillar` or `master_tops`.
    pub(super) has_sources: bool,
    /// Whether the branch changes a file that one of those sources may read.
    may_change_sources: bool,
    caller: String,
    grant: Grant,
    /// The monotonic time at which the preview began.
    started: Duration,
    _permit: OwnedSemaphorePermit,
}

/// The reason why the states of a minion are not compared.
pub(crate) enum Stop {
    /// The minion's verdict is already clear.
    Decided(Verdict),
    /// This master cannot continue the preview.
    Error(RenderError),
}

/// The master as the state templates of one minion see it.
struct MinionAccess {
    session: Arc<Session>,
    request: RenderRequest,
    answers: TemplateAnswers,
    /// The rendering that runs all calls of `mine.get`, so that they share one budget.
    mine: OnceLock<Option<Rendering>>,
}

impl Session {
    /// Opens the current `revisions`, and the same ones with the branches of `comparison`.
    pub(super) fn open(
        master: Arc<PillarMaster>,
        comparison: Comparison,
        revisions: Revisions,
        permit: OwnedSemaphorePermit,
    ) -> Result<Self, RenderError> {
        let Comparison { environment, files, pillar, caller, grant, .. } = comparison;
        let open = |tree: TreeKind, branch: Option<Branch>| {
            let mut commits = revisions.for_tree(tree).clone();
            let current = Arc::new(Snapshot::open(&master.files, tree, &commits)?);
            let Some(Branch { repository, commit }) = branch else {
                return Ok(Sides { branch: Arc::clone(&current), current });
            };

            commits.insert(environment.clone(), commit);
            let branch = Snapshot::open_in(&repository, None, tree, &commits);
            branch.map(|branch| Sides { current, branch: Arc::new(branch) })
        };
        let files = open(TreeKind::Files, files).map_err(temporary)?;
        let pillar = open(TreeKind::Pillar, pillar).map_err(temporary)?;

        let config = &master.config;
        let has_sources = !config.external.is_empty() || !config.bridge.tops.is_empty();
        let may_change_sources =
            has_sources && differs_outside_sls(&pillar, &environment).map_err(temporary)?;

        let clock = Arc::clone(&master.io.clock);
        let runtime = master.programs.0.clone();
        let _entered = runtime.enter();
        Ok(Self {
            frozen: Frozen { unix_micros: clock.wall_unix_micros().cast_signed() },
            started: clock.monotonic(),
            workers: Workers::new(master.config.worker.clone(), clock),
            scope: grant.read_scope(),
            master,
            environment,
            pillar,
            files,
            revisions,
            has_sources,
            may_change_sources,
            caller,
            grant,
            _permit: permit,
        })
    }

    /// Returns the effect of the branch on `minion`. Fails only for a fault of this master.
    pub(super) fn compare(self: &Arc<Self>, minion: &MinionId) -> Result<Verdict, RenderError> {
        let (task, access) = match self.task_for(minion) {
            Ok(prepared) => prepared,
            Err(Stop::Decided(verdict)) => return Ok(verdict),
            Err(Stop::Error(error)) => return Err(error),
        };

        let output = self.workers.perform(WorkerTask::Preview(Box::new(task)), access);
        if self.files.current.is_damaged() || self.files.branch.is_damaged() {
            return Err(temporary("this master cannot read the state files; use another master"));
        }

        match output {
            Ok(output) => output.verdict.map(|verdict| *verdict).ok_or_else(|| {
                temporary("a worker returned no result; this is a bug, please report it")
            }),
            Err(RenderError::Broken { cause, .. }) => Ok(Verdict::Unknown(format!(
                "the states were not rendered, because the limits of pillar apply to them: {cause}"
            ))),
            Err(error @ RenderError::Later(_)) => Err(error),
        }
    }

    /// Returns the task that compares the states of `minion`, and the handler of its requests.
    pub(crate) fn task_for(
        self: &Arc<Self>,
        minion: &MinionId,
    ) -> Result<(PreviewTask, Arc<dyn MasterAccess>), Stop> {
        self.admit_minion()?;

        let grains = self.master.tables().grains(minion)?;
        if !has_reported_grains(&grains) {
            return Err(Stop::unknown("the minion has not reported its grains yet"));
        }

        let recorded = self.master.tables().template_answers(minion)?;
        let has_record = recorded.is_some();
        let answers = self.readable_answers(minion, recorded);
        let options = self.options_of(minion, &answers);
        let option = |name: &str| options.get(name).and_then(Value::as_str).map(str::to_owned);
        if option("file_client").as_deref() == Some("local") {
            return Err(Stop::unknown("the minion does not use the masters' files"));
        }

        // Ask for the pillar as the minion's highstate would.
        let follows_saltenv = self.revisions.options.contains_key("pillarenv_from_saltenv");
        let request = RenderRequest {
            environment: option("pillarenv").or(option("saltenv").filter(|_| follows_saltenv)),
            saltenv: option("saltenv"),
            grains: Some(grains),
            options: Some(self.revisions.options.clone()),
            ..RenderRequest::plain(minion, &self.revisions.pillar)
        };

        let data = self.render_pillars(&request)?;
        let task = PreviewTask {
            trees: Trees {
                environment: self.environment.to_string(),
                names: Sides::from_fn(|side| self.files.get(side).environments()),
            },
            minion: minion.clone(),
            python_code: recorded_code(&answers, &data, &options),
            data,
            options,
            withheld_options: answers.withheld_options.clone(),
            has_bridge: answers.has_bridge,
            has_record,
            doubt: self.doubt_about(minion).map(String::from),
            is_admin: self.is_admin(),
            reads_whole_mine: self.scope.is_unrestricted(),
            frozen: self.frozen,
        };
        let session = Arc::clone(self);
        Ok((task, Arc::new(MinionAccess { session, request, answers, mine: OnceLock::new() })))
    }

    /// Returns whether the caller may read pillar values.
    pub(super) fn is_admin(&self) -> bool {
        self.grant.role == Role::Admin
    }

    /// Collects the inputs of a real rendering of the current pillar.
    pub(super) fn prepare(&self, request: &RenderRequest) -> Result<Rendering, RenderError> {
        Rendering::prepare(&self.master, request.clone(), RenderPermit::new(None))
    }

    /// Checks that the preview has the time for another minion, and counts that minion's read of
    /// the external sources against the caller's rate.
    pub(crate) fn admit_minion(&self) -> Result<(), Stop> {
        let now = self.master.io.clock.monotonic();
        let duration_max = if self.is_admin() { DURATION_MAX } else { NON_ADMIN_DURATION_MAX };
        if now > self.started + duration_max {
            return Err(Stop::unknown(format!(
                "the preview reached its limit of {} minutes; preview fewer minions at a time",
                duration_max.as_secs() / 60
            )));
        }

        let is_counted = self.has_sources && !self.is_admin();
        if is_counted && !self.master.preview_reads.lock().take(self.caller.clone(), now) {
            return Err(Stop::unknown(
                "your previews have read the external pillars too often; preview fewer minions, \
                 or try again later",
            ));
        }
        Ok(())
    }

    /// Returns a reason why the branch may affect `minion` in a way that no rendering shows.
    fn doubt_about(&self, minion: &MinionId) -> Option<&'static str> {
        let tables = self.master.tables();
        if tables.ordinal_of(minion).is_some_and(|ordinal| tables.is_stock(ordinal)) {
            return Some("a stock minion does not report its configuration, such as its saltenv");
        }
        self.may_change_sources.then_some(
            "the branch changes pillar files other than SLS files, which ext_pillar or master_tops \
             may read",
        )
    }

    /// Returns the `recorded` answers of `minion` or else defaults, without the options that the
    /// caller may not read.
    fn readable_answers(
        &self,
        minion: &MinionId,
        recorded: Option<TemplateAnswers>,
    ) -> TemplateAnswers {
        let mut answers = recorded.unwrap_or_else(|| TemplateAnswers {
            options: default_options(minion),
            withheld_options: INSTALLATION_OPTIONS.map(String::from).into(),
            // The minion may have a bridge, or be a stock minion.
            has_bridge: true,
            ..TemplateAnswers::default()
        });
        self.grant.restrict_options(&mut answers, minion);
        answers
    }

    /// Returns the `opts` of the minion's state templates.
    fn options_of(&self, minion: &MinionId, answers: &TemplateAnswers) -> Map {
        let mut options = answers.opts();
        let own_groups = options.get("nodegroups").and_then(Value::as_object);
        let mut groups = own_groups.cloned().unwrap_or_default();
        groups.extend(self.revisions.nodegroups.definitions().clone());

        options.insert("nodegroups".into(), groups.into());
        options.insert("id".into(), minion.as_str().into());
        master_options::adopt(&mut options, &self.revisions.options);
        options
    }
}

impl MinionAccess {
    /// Returns the value that the minion would get for `call`. Unless `is_confidential` is set,
    /// that is only a value that the caller may read.
    ///
    /// No error quotes an argument, because arguments may be confidential.
    fn answer(&self, call: &Invocation, is_confidential: bool) -> Result<Value, String> {
        let Self { session, request, answers, mine } = self;
        let function = &call.function;
        if function == "mine.get" {
            let scope = if is_confidential { ReadScope::default() } else { session.scope.clone() };
            let rendering = mine.get_or_init(|| session.prepare(request).ok()).as_ref();
            let values = rendering.and_then(|ready| ready.host.mine_get(call, 0, &scope).ok());
            return values.ok_or_else(|| {
                "a template calls mine.get with arguments that masters do not support".into()
            });
        }

        if saltern_sls::databases::is_function(function) {
            return Err(format!("a template calls {function}, whose values a preview never reads"));
        }

        // Check the permission first, because even the existence of an answer tells its arguments.
        if !is_confidential && !session.grant.may_read_answer(&request.minion, call) {
            return Err(format!(
                "a template calls {function}, whose answer needs the permission to run that call \
                 on the minion"
            ));
        }
        answers.answer(call).cloned().ok_or_else(|| {
            format!(
                "a template calls {function}, and the minion has no recorded answer to that call"
            )
        })
    }

    /// Returns whether the minion's Python has `function`. Fails like [`Self::answer`].
    fn has(&self, function: &str, is_confidential: bool) -> Result<Value, String> {
        let call = Invocation { function: function.into(), ..Invocation::default() };
        if !is_confidential && !self.session.grant.may_read_answer(&self.request.minion, &call) {
            return Err("its answers need the permission to run it on the minion".into());
        }
        let answer = self.answers.answer(&existence_question(function));
        answer.cloned().ok_or_else(|| "the minion has recorded no answer of it".into())
    }

    fn files(&self, side: Side) -> &Snapshot {
        self.session.files.get(side)
    }
}

impl MasterAccess for MinionAccess {
    fn handle(&self, request: WorkerRequest) -> Result<MasterResponse, String> {
        let WorkerRequest::Preview(request) = request else {
            return Err(
                "a preview made an unexpected request; this is a bug, please report it".into()
            );
        };

        let bytes = match request {
            PreviewRequest::Index { side, environment } => {
                let _listing = self.session.master.preview_listing.lock();
                let entries = self.files(side).entries(&environment);
                entries.and_then(|(all, modes)| Ok(encode_index(&all, &modes)?))
            }
            PreviewRequest::Content { side, id, path } => self.files(side).content(id, &path),
            PreviewRequest::Has { function, is_confidential } => {
                return self.has(&function, is_confidential).map(MasterResponse::Value);
            }
            PreviewRequest::Call { call, is_confidential } => {
                return self.answer(&call, is_confidential).map(MasterResponse::Value);
            }
        };
        bytes.map(MasterResponse::Bytes).map_err(|error| error.to_string())
    }
}

impl Stop {
    pub(super) fn unknown(reason: impl Into<String>) -> Self {
        Self::Decided(Verdict::Unknown(reason.into()))
    }
}

impl From<RenderError> for Stop {
    fn from(error: RenderError) -> Self {
        Self::Error(error)
    }
}

impl From<StoreError> for Stop {
    fn from(error: StoreError) -> Self {
        Self::Error(error.into())
    }
}

/// Returns the digests of the code that has given Python's `answers`, by environment. Returns
/// `None` if there are no such answers, or if another input has changed since they were recorded.
fn recorded_code(
    answers: &TemplateAnswers,
    data: &MinionData,
    options: &Map,
) -> Option<BTreeMap<String, String>> {
    let recorded = answers.answer(&PythonInputs::question())?;
    let inputs: PythonInputs = serde_json::from_value(recorded.clone()).ok()?;
    let pillar = data.real_pillar.as_ref().or(data.current_pillar.as_ref().ok())?;
    let is_current = inputs.pillar == pillar_digest(pillar, data.hidden.clone())
        && inputs.host == host_digest(&data.grains, options);
    is_current.then_some(inputs.code)
}

/// Returns whether a file of `environment` that is not an SLS file differs between the `trees`.
fn differs_outside_sls(
    trees: &Sides<Arc<Snapshot>>,
    environment: &Environment,
) -> io::Result<bool> {
    let other_files = |tree: &Snapshot| {
        let (mut entries, _) = tree.entries(environment.as_str())?;
        entries.retain(|path, entry| entry.kind.is_file() && !path.ends_with(".sls"));
        io::Result::Ok(entries)
    };
    Ok(other_files(&trees.current)? != other_files(&trees.branch)?)
}

/// Creates an error after which the caller may retry.
pub(super) fn temporary(cause: impl ToString) -> RenderError {
    RenderError::Later(cause.to_string())
}
