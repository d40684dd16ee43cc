//! Connects the state engine and the Salt functions, which depend on each other. Templates call
//! functions, and functions render templates and read the state tree.

use super::bridge::BridgeState;
use super::faults::Faults;
use super::limits;
use super::notes::RunNotes;
use super::owed::KnownStamps;
use super::plan::RecordingTree;
use super::prefetch::TrialRendering;
use super::push;
use super::roots::LocalRoots;
use super::template_answers::AnswerRecorder;
use super::template_data::TemplateData;
use super::undo::Recording;
use crate::definitions;
use crate::files::RemoteFiles;
use crate::live::LiveOutput;
use crate::masters::Masters;
use crate::policy;
use crate::secrets::KnownSecrets;
use crate::settings::StateSettings;
use crate::undo::Prober;
use crate::undo::perform::OperatorUndo;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use saltern_modules::host::BinarySource;
use saltern_modules::limit::{Layer, Unsupported};
use saltern_modules::{
    self as modules, Context, FunctionError, FunctionResult, HostMut, Invocation, Template,
    TreeEntry,
};
use saltern_sls::data::{self, from_json, is_binary, to_json};
use saltern_sls::{BASE, Minion, Renderer, databases, pillar};
use saltern_system::clock::SystemEntropy;
use saltern_wire::catalog::{self, Flag, Runner};
use saltern_wire::fetch::Revisions;
use saltern_wire::freeze::RunSource;
use saltern_wire::io::draw;
use saltern_wire::pillar::PillarVersion;
use saltern_wire::template_answers::{default_options, is_built_in};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::cell::{Cell, OnceCell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};
use std::sync::Arc;

thread_local! {
    /// The run context of this thread's engine. Only [`TemplateHost`] reads it.
    ///
    /// minijinja requires everything that a template holds to be `Send` and `Sync`. A run context
    /// and its host are neither, because functions and templates call each other on one thread and
    /// change them meanwhile. A template therefore cannot hold a reference to them.
    static CURRENT: RefCell<Weak<RunContext>> = RefCell::default();
}

/// The directories in which a call runs, and its connection to the masters.
#[derive(Clone)]
pub struct RunLocation {
    /// The minion's data directory.
    pub data_dir: PathBuf,
    /// The directory that states treat as `/`.
    pub root: PathBuf,
    /// The connection to the agent and the masters. With `None`, files and pillar come from this
    /// host.
    pub masters: Option<Arc<dyn Masters>>,
    /// The revisions of the masters' files to which the job is pinned, if any.
    pub revisions: Option<Revisions>,
    /// The version of the pillar that the job names. `None` if there is no job or no pillar.
    pub pillar_version: Option<PillarVersion>,
    /// The live output of the job, if it is followed.
    pub live: Option<LiveOutput>,
    /// The jobs that must end before this one runs states. If it is set, `queue` defaults to true.
    pub runs_after: Option<Vec<saltern_wire::JobId>>,
    /// The generation of the cluster in which the job was opened, or 0 if there is no job.
    pub generation: u64,
    /// Whether every start of the agent causes this run, so that a reboot in it could loop.
    pub is_startup: bool,
    /// The source of the call, which decides whether a freeze stops its state runs.
    pub source: RunSource,
    /// The means to guard a run. Only the job of an installed minion with masters has them.
    pub prober: Option<Arc<dyn Prober>>,
}

impl RunLocation {
    /// Returns a location for a masterless run on this machine.
    pub fn local(data_dir: PathBuf) -> Self {
        Self {
            data_dir,
            root: "/".into(),
            masters: None,
            revisions: None,
            pillar_version: None,
            live: None,
            runs_after: None,
            generation: 0,
            is_startup: false,
            source: RunSource::Operator,
            prober: None,
        }
    }
}

/// The engine that runs one function call with access to the state tree and pillar. It stays on the
/// thread that created it, and a thread can have only one engine at a time.
pub struct Engine {
    pub(super) host: Rc<HostMut>,
    pub(super) run_context: Rc<RunContext>,
    /// The state tree that functions read. It wraps `run_context` and records the files that are
    /// read.
    pub(super) tree: Rc<RecordingTree>,
    pub(super) data_dir: PathBuf,
    pub(super) known_stamps: KnownStamps,
    /// The known faults of the states of the current run.
    pub(super) faults: RefCell<Faults>,
    /// The journal and the guard of the current run, if it is a real one.
    pub(super) recording: RefCell<Option<Arc<Recording>>>,
    /// The undo whose steps are the states of the current run, if it is an operator's undo.
    pub(super) undoing: RefCell<Option<Rc<OperatorUndo>>>,
}

/// The state tree, pillar, options and template renderer of one call.
pub(super) struct RunContext {
    pub settings: StateSettings,
    pub location: RunLocation,
    /// The local state tree, which is used if there are no masters' files.
    pub(super) roots: Arc<LocalRoots>,
    /// The connection to Python, which runs the functions that are not built in.
    pub bridged: BridgeState,
    /// The masters' files, or `None` if the call uses the local state tree.
    pub remote: Option<Arc<RemoteFiles>>,
    pub templates: Arc<TemplateHost>,
    pub template_data: TemplateData,
    pub notes: RunNotes,
    pub answers: AnswerRecorder,
    /// The monotonic time at which a master said, with the pillar, that the minion is not
    /// frozen. A run clears it when it gets the run lock.
    pub unrestricted_at: Cell<Option<std::time::Duration>>,
    /// Whether custom grains and synced modules apply to this call only, because its revisions may
    /// be staged.
    pub keeps_sync_private: Cell<bool>,
    pub secrets: Arc<KnownSecrets>,
    /// Whether the masters have denied a call of `publish.*`, which then returned an empty mapping.
    pub(super) has_denied_publish: Cell<bool>,
    /// The host whose functions read this tree. It owns the run context, so the link is weak.
    host: OnceCell<Weak<HostMut>>,
}

/// The interface through which templates call functions on this machine.
pub(super) struct TemplateHost {
    pub context: Context,
    secrets: Arc<KnownSecrets>,
    /// Whether the minion has no master at all, so that its mine is empty. This is false for
    /// `--local` on a minion with a master, whose mine is unknown instead of empty.
    pub masterless: bool,
    pub masters: Option<Arc<dyn Masters>>,
}

impl Engine {
    /// Creates a masterless engine for this machine. Its runs take their lock in `data_dir`.
    pub fn new(context: Context, settings: StateSettings, data_dir: PathBuf) -> Self {
        Self::at(context, settings, RunLocation::local(data_dir))
    }

    /// Creates an engine that runs at `location`, and makes it the current engine of this thread.
    pub fn at(context: Context, mut settings: StateSettings, location: RunLocation) -> Self {
        let RunLocation { data_dir, root, masters, revisions, .. } = location.clone();
        let root =
            settings.options.get("state_root").and_then(Value::as_str).map_or(root, PathBuf::from);

        // Use the masters' files, unless there are no masters or the settings ask for local ones.
        let remote = match &masters {
            Some(masters) if !settings.local => Some(Arc::new(RemoteFiles::new(
                masters.clone(),
                revisions,
                &data_dir,
                settings.cache_bytes_max,
            ))),
            Some(_) | None => None,
        };

        // With masters, their setting decides whether the minion's own `saltenv` selects a pillar.
        let follows_saltenv = settings.options.get("pillarenv_from_saltenv") == Some(&true.into());
        if remote.is_none()
            && follows_saltenv
            && let Some(saltenv) = settings.options.get("saltenv").cloned()
        {
            settings.options.entry("pillarenv").or_insert(saltenv);
        }

        let options = minion_options(&context, &settings, &data_dir, remote.is_some());
        let secrets = Arc::new(KnownSecrets::load(&data_dir));
        let run_context = Rc::new(RunContext {
            location,
            remote,
            bridged: BridgeState::new(data_dir.clone()),
            roots: Arc::new(LocalRoots::of_files(&settings, &data_dir)),
            templates: Arc::new(TemplateHost {
                secrets: Arc::clone(&secrets),
                context: context.clone(),
                masterless: settings.is_masterless
                    || (masters.is_none() && !settings.options.contains_key("master")),
                masters,
            }),
            template_data: TemplateData::new(Arc::clone(&context.grains), options),
            notes: RunNotes::default(),
            answers: AnswerRecorder::default(),
            unrestricted_at: Cell::default(),
            keeps_sync_private: Cell::default(),
            secrets,
            has_denied_publish: Cell::default(),
            host: OnceCell::new(),
            settings,
        });

        // Create the host, and register it for the templates that run on this thread.
        let tree = Rc::new(RecordingTree::new(
            run_context.clone(),
            run_context.remote.is_some(),
            &data_dir,
        ));
        let host = Rc::new(HostMut::new(context, root, tree.clone()));
        run_context.host.get_or_init(|| Rc::downgrade(&host));
        CURRENT.set(Rc::downgrade(&run_context));
        Self {
            host,
            run_context,
            tree,
            data_dir,
            known_stamps: KnownStamps::default(),
            faults: RefCell::default(),
            recording: RefCell::default(),
            undoing: RefCell::default(),
        }
    }

    /// Returns the renderer of the state tree. The first call loads the pillar.
    ///
    /// Fails if the pillar cannot be rendered or fetched.
    pub fn renderer(&self) -> Result<Renderer, FunctionError> {
        self.run_context.renderer()
    }
}

/// Returns `roots` as templates see them in `opts`.
pub(super) fn by_environment(roots: &[(String, Vec<PathBuf>)]) -> Value {
    let paths = |dirs: &[PathBuf]| dirs.iter().map(|dir| dir.to_string_lossy()).collect::<Value>();
    roots.iter().map(|(name, dirs)| (name.clone(), paths(dirs))).collect()
}

/// Returns the `opts` that templates see, before the call and the cluster override any of them.
/// `is_remote` is whether the run uses the masters' files.
pub(super) fn minion_options(
    context: &Context,
    settings: &StateSettings,
    data_dir: &Path,
    is_remote: bool,
) -> Map {
    let installation = json!({
        "file_client": if is_remote { "remote" } else { "local" },
        "__cli": if context.job.is_some() { "salt-minion" } else { "salt-call" },
        "file_roots": by_environment(&settings.file_roots),
        "pillar_roots": by_environment(&settings.pillar_roots),
        "cachedir": data_dir.to_string_lossy(),
        "local": !is_remote,
        "user": context.grains.get("username"),
    });

    let mut options = default_options(&context.id);
    options.extend(installation.as_object().cloned().unwrap_or_default());
    options.extend(settings.options.clone());
    options
}

impl RunContext {
    /// Returns the host on which functions run, or `None` if the engine has been dropped.
    pub(super) fn host(&self) -> Option<Rc<HostMut>> {
        self.host.get()?.upgrade()
    }

    /// Returns the option `name`, or JSON null if it is not set.
    pub(super) fn option(&self, name: &str) -> Value {
        self.template_data.options().get(name).cloned().unwrap_or_default()
    }

    /// Returns the default environment of the call, which is the option `saltenv` or else `base`.
    pub(super) fn environment(&self) -> String {
        self.option("saltenv").as_str().unwrap_or(BASE).into()
    }

    /// Returns whether the call comes from an operator's `salt-ssh`, which gets its result.
    pub(super) fn is_over_ssh(&self) -> bool {
        self.templates.masters.as_ref().is_some_and(|masters| masters.is_ssh_caller())
    }

    /// Returns the state tree of this call, from either the masters or the local roots.
    pub(super) fn files(&self) -> Arc<dyn saltern_sls::Tree> {
        match &self.remote {
            Some(remote) => remote.clone(),
            None => self.roots.clone(),
        }
    }

    /// Runs `call` in the agent and returns its result. Results of `mine.get` are cached for the
    /// run.
    ///
    /// Returns `None` if `call` is not an agent function, or if there is no agent.
    fn call_agent(&self, call: &Invocation) -> Option<Result<Value, String>> {
        let masters = self.templates.masters.as_ref()?;
        if catalog::runner_of(&call.function) != Some(Runner::Agent) {
            return None;
        }

        let mut cache = self.template_data.mine_cache.borrow_mut();
        if let Some((_, result)) = cache.iter().find(|(cached_call, _)| cached_call == call) {
            return Some(result.clone());
        }

        let result = masters.call_agent(call.clone()).map_err(|error| error.to_string());
        match call.function.as_str() {
            "mine.get" => cache.push((call.clone(), result.clone())),
            // The call may have changed the mine, and later reads must see that.
            name if name.starts_with("mine.") => cache.clear(),
            _ => {}
        }

        Some(result)
    }

    /// Applies the node groups and the options of the job's revisions to the options of the call.
    ///
    /// If the revisions cannot be fetched, neither can the pillar, so the run fails there.
    fn adopt_master_options(&self) {
        if let Some(Ok(revisions)) = self.remote.as_ref().map(|remote| remote.revisions()) {
            self.template_data.adopt_cluster_options(revisions);
        }
    }

    /// Returns whether a `saltenv` argument of the call can change the pillar that masters render.
    /// It selects the branch of a pillar repository with the branch `__env__`.
    pub(super) fn call_saltenv_may_change_pillar(&self) -> bool {
        let own_saltenv = self.settings.options.get("saltenv").cloned().unwrap_or_default();
        self.remote.is_some()
            && self.option("saltenv") != own_saltenv
            && self.option("pillarenv").is_null()
    }

    /// Returns whether the masters choose the pillar environment by a `saltenv` argument of the
    /// call, because of the setting `pillarenv_from_saltenv`.
    pub(super) fn call_saltenv_selects_pillar(&self) -> bool {
        if !self.call_saltenv_may_change_pillar() {
            return false;
        }

        let revisions = self.remote.as_ref().and_then(|remote| remote.revisions().ok());
        revisions.is_some_and(|revisions| revisions.options.contains_key("pillarenv_from_saltenv"))
    }

    /// Returns the renderer of the state tree. On first use, this fetches the pillar from a master
    /// or renders it locally.
    ///
    /// Fails if the pillar cannot be rendered or fetched.
    pub(super) fn renderer(&self) -> Result<Renderer, FunctionError> {
        if let Some(renderer) = &*self.template_data.renderer.borrow() {
            return Ok(renderer.clone());
        }

        self.adopt_master_options();
        let files = self.files();
        let keep_key_order = false;
        let [grains, pillar, options] = [
            &**self.template_data.grains.borrow(),
            &*self.template_data.pillar_override.borrow(),
            &*self.template_data.options(),
        ]
        .map(|map| from_json(&map.clone().into(), keep_key_order));
        let minion = Minion { grains, pillar, options };

        // With masters, the pillar is rendered by a master.
        if self.remote.is_some() {
            let renderer =
                Renderer::new(files, self.templates.clone(), &self.with_master_pillar(minion)?);
            return Ok(self.template_data.renderer.borrow_mut().insert(renderer).clone());
        }

        // Without masters, render the pillar from the local pillar tree.
        let pillar = if self.settings.git.remotes.pillar.is_empty() {
            let tree = Arc::new(LocalRoots::of_pillar(&self.settings));
            self.render_pillar_tree(tree, &minion, |renderer| {
                pillar::render(renderer, self.option("pillarenv").as_str())
            })?
        } else {
            self.render_pillar_with_remotes(&minion)?
        };
        let renderer = Renderer::new(files, self.templates.clone(), &Minion { pillar, ..minion });
        Ok(self.template_data.renderer.borrow_mut().insert(renderer).clone())
    }

    /// Calls `render` with a renderer of the local pillar `tree`, and returns the pillar data.
    ///
    /// Fails if `render` fails.
    pub(super) fn render_pillar_tree(
        &self,
        tree: Arc<dyn saltern_sls::Tree>,
        minion: &Minion,
        render: impl FnOnce(&Renderer) -> Result<data::Value, saltern_sls::Error>,
    ) -> Result<data::Value, FunctionError> {
        let pillar_renderer = Renderer::new(tree, self.templates.clone(), minion);

        // A function that a pillar template calls may read the pillar. Install the pillar's
        // renderer meanwhile, so that such a call does not start to render it again.
        self.template_data.renderer.replace(Some(pillar_renderer.clone()));
        self.template_data.is_rendering_pillar.set(true);
        let pillar = render(&pillar_renderer);
        self.collect_mistakes(&pillar_renderer);
        self.template_data.is_rendering_pillar.set(false);
        self.template_data.renderer.take();
        self.save_secrets()?;

        pillar.map_err(|error| {
            failed(format!("Pillar failed to render: {}", self.without_pillar_values(error)))
        })
    }

    /// Returns a pillar error or warning for the call. In a job, the details are withheld,
    /// because they may quote a pillar value and job returns are stored and shown to other users.
    pub(super) fn without_pillar_values(
        &self,
        mut error: saltern_sls::Error,
    ) -> saltern_sls::Error {
        if self.templates.context.job.is_some() && !error.location.file.is_empty() {
            error.message = "details are hidden because they may contain pillar values; run \
                             `salt-call pillar.ls` on the minion to see them"
                .into();
        }
        error
    }

    /// Runs a function that the renderer implements, such as `pillar.get` or `slsutil.serialize`,
    /// and returns its result as JSON.
    ///
    /// Fails if the function fails or returns binary data.
    fn call_renderer_function(&self, call: &Invocation) -> FunctionResult {
        // Serialize the original data, so that numeric keys survive.
        if let ("slsutil.serialize", [Value::String(serializer), json]) =
            (call.function.as_str(), &call.arguments[..])
        {
            let text = data::serialize(
                serializer,
                &self.template_data.restore_from_json(json),
                &call.keywords,
            )
            .map_err(failed)?;
            self.secrets.hide_folded(&text);
            self.save_secrets()?;
            return Ok(Value::from(text).into());
        }

        let value = self
            .renderer()?
            .call(&self.environment(), call)
            .transpose()
            .map_err(failed)?
            .unwrap_or_default();
        self.save_secrets()?;

        if is_binary(&value) {
            return Err(FunctionError::Failed(format!(
                "{} returned binary data, which only file.managed can use, as its contents_pillar; \
                 in a template, encode it with the filter base64_encode",
                call.function
            )));
        }

        // JSON loses some types, so keep the original for `restore_from_json`.
        self.template_data.originals.borrow_mut().push(value.clone());
        let mut result = to_json(&value);

        // Salt keeps the grains among its options.
        if call.function == "config.items" {
            result["grains"] = Value::Object(Map::clone(&self.template_data.grains.borrow()));
        }
        Ok(result.into())
    }
}

impl modules::Tree for RunContext {
    fn file(&self, saltenv: &str, path: &str) -> Result<Option<PathBuf>, FunctionError> {
        self.answers.note_dependency();
        match &self.remote {
            Some(remote) => remote.file(saltenv, path).map_err(failed),
            None => self.roots.file(saltenv, path).map_err(failed),
        }
    }

    fn mode(&self, saltenv: &str, path: &str) -> Result<Option<u32>, FunctionError> {
        self.answers.note_dependency();
        let Some(remote) = &self.remote else { return Ok(None) };
        remote
            .revision(saltenv)
            .map_err(failed)?
            .map_or(Ok(None), |revision| revision.mode(path).map_err(failed))
    }

    fn list(&self, saltenv: &str, dir: &str) -> Result<Option<Vec<TreeEntry>>, FunctionError> {
        self.answers.note_dependency();
        match &self.remote {
            Some(remote) => remote.entries(saltenv, dir).map_err(failed),
            None => self.roots.entries(saltenv, dir).map_err(failed),
        }
    }

    fn binary(&self, source: BinarySource<'_>) -> Result<Option<Vec<u8>>, FunctionError> {
        let value = match source {
            BinarySource::Contents => self.template_data.contents.borrow().clone(),
            BinarySource::Pillar { key, delimiter } => {
                let call = Invocation {
                    function: "pillar.get".into(),
                    arguments: vec![key.into()],
                    keywords: Map::from_iter([("delimiter".into(), delimiter.into())]),
                };
                self.renderer()?.call(&self.environment(), &call).transpose().map_err(failed)?
            }
        };
        Ok(value.filter(is_binary).and_then(|value| value.as_bytes().map(Vec::from)))
    }

    fn render(&self, template: &Template<'_>) -> Result<String, FunctionError> {
        self.answers.note_dependency();
        let names = data::map_of(template.context.iter().map(|(name, json)| {
            (name.as_str(), data::deep_copy(&self.template_data.restore_from_json(json)))
        }));

        let render = if template.is_run { Renderer::render_command } else { Renderer::render_file };
        let path = template.path.unwrap_or_default();
        let renderer = self.renderer()?;
        let mut text =
            render(&renderer, template.saltenv, path, template.text, &names).map_err(failed);

        // The trial rendering before the run stops at the first query of the host, so `strict` must
        // also be enforced here.
        let mistakes = self.collect_mistakes(&renderer);
        if text.is_ok() && !mistakes.is_empty() && self.is_strict() {
            text = Err(failed(mistakes.join("\n")));
        }

        let text = text.inspect_err(|_| self.template_data.has_broken_template.set(true))?;
        self.save_secrets().map(|()| text)
    }

    fn refusal(&self, function: &str) -> Option<String> {
        policy::disabled_refusal(&self.settings.salt, function)
    }

    fn setting(&self, layer: Layer, key: &str) -> Option<Value> {
        match layer {
            Layer::Config => modules::limits::find_nested(&self.template_data.options(), key),
            Layer::Grains => modules::limits::find_nested(&self.template_data.grains.borrow(), key),
            // As in Salt, a pillar that does not render has no options.
            Layer::Pillar => limits::lookup(self.renderer().ok()?.minion(), layer, key),
        }
    }

    fn describe_salt(
        &self,
        call: &Invocation,
        of_states: bool,
    ) -> Option<Result<Value, FunctionError>> {
        let is_usable = |name: &str| {
            if of_states {
                !super::validate::is_orchestration_state(name)
            } else {
                policy::may_need_python(name)
            }
        };

        // The built-in functions are described even if the tree cannot be listed.
        let dir = if of_states { "_states" } else { "_modules" };
        let may_select = |own: &saltern_bridge::CustomModules| {
            let mut filters = call.arguments.iter().filter_map(Value::as_str);
            call.arguments.is_empty()
                || filters.any(|one| one.contains('*') || !own.paths_for(dir, one).is_empty())
        };
        let has_modules =
            || self.custom_python().is_ok_and(|own| own.has_modules_in(dir) && may_select(&own));
        if !self.settings.salt.bridge && !has_modules() {
            return None;
        }

        Some(self.request_salt(&saltern_bridge::Request::Call(call)).map(|response| {
            let mut value = response["value"].clone();
            if let Some(names) = value.as_array_mut() {
                names.retain(|name| name.as_str().is_some_and(is_usable));
            } else if let Some(descriptions) = value.as_object_mut() {
                descriptions.retain(|name, _| is_usable(name));
            }
            value
        }))
    }

    fn call_unsupported(&self, call: &Invocation, unsupported: &Unsupported) -> FunctionResult {
        self.answers.note_dependency();
        let refusal = limits::call_refusal(&self.settings.salt, call, unsupported);
        let result = if self.settings.salt.bridge && refusal.needs_bridge() {
            self.call_salt(call)
        } else {
            None
        };
        result.unwrap_or_else(|| Err(failed(refusal)))
    }

    /// Runs the functions that need the run context, the agent or stock Salt. Returns `None` for
    /// any other function, which the caller then runs itself.
    fn call(&self, call: &Invocation) -> Option<FunctionResult> {
        if call.function == "mine.get" && self.templates.masterless {
            return Some(Ok(json!({}).into()));
        }
        if super::controls::REFRESH_PILLAR.contains(&call.function.as_str()) {
            return Some(self.refresh_pillar());
        }
        match call.function.as_str() {
            "event.fire" => return Some(self.fire_locally(call)),
            "key.finger" | "key.finger_master" => return Some(self.key_fingerprint(call)),
            "state.sls_exists" | "state.id_exists" => return Some(self.test_existence(call)),
            _ => {}
        }

        if call.function == "saltutil.clear_cache" {
            return Some(self.clear_cache(&*self.host()?));
        }
        if matches!(call.function.as_str(), "event.send" | "event.fire_master") {
            return Some(self.call_event_function(call));
        }
        if call.function.starts_with("publish.") && catalog::find(&call.function).is_some() {
            return Some(self.call_publish_function(call));
        }
        if pillar::RUNNER_FUNCTIONS.contains(&call.function.as_str()) {
            return Some(self.call_runner_function(call));
        }
        if databases::is_function(&call.function) {
            return Some(self.read_database(call));
        }
        if call.function == "cp.push" {
            return Some(push::push(&*self.host()?, self.templates.masters.as_deref(), call));
        }

        if modules::grains::is_setter(&call.function) {
            return Some(self.edit_grains(call));
        }
        if definitions::is_function(&call.function) {
            return Some(self.call_definition_function(call));
        }
        match call.function.as_str() {
            "schedule.reload" => return Some(self.reload_schedules()),
            "schedule.copy" | "schedule.move" => return Some(self.copy_schedule(call)),
            _ => {}
        }
        if let Some(result) = self.call_agent(call) {
            return Some(result.map(Into::into).map_err(failed));
        }
        if Renderer::has_function(&call.function) {
            if call.function.starts_with("pillar.") || call.function.starts_with("cp.") {
                self.answers.note_dependency();
            }
            return Some(self.call_renderer_function(call));
        }

        match catalog::find(&call.function) {
            // Of the remaining built-in functions, only `saltutil.sync_*` is handled here. A nested
            // `state.*` call goes to stock Salt, like a function that is not built in.
            Some(entry) if !catalog::is_in_state_module(entry.name) => entry
                .name
                .strip_prefix("saltutil.sync_")
                .map(|kind| self.sync_and_refresh(call, kind)),
            Some(_) | None => self.call_salt(call),
        }
    }
}

impl TemplateHost {
    /// Returns the run context of this thread's engine, or `None` if the thread has no engine.
    pub(super) fn run_context() -> Option<Rc<RunContext>> {
        CURRENT.with_borrow(Weak::upgrade)
    }

    /// Returns whether `disable_modules` forbids `function`.
    fn is_disabled(function: &str) -> bool {
        Self::run_context().is_some_and(|run_context| {
            policy::disabled_refusal(&run_context.settings.salt, function).is_some()
        })
    }

    /// Returns whether templates and states can call `function` without the help of stock Salt.
    pub(super) fn is_built_in(&self, function: &str) -> bool {
        if Renderer::has_function(function) || modules::grains::is_setter(function) {
            return true;
        }

        // Only a few functions of the agent also work on a minion that has no master.
        if self.masters.is_none() && catalog::runner_of(function) == Some(Runner::Agent) {
            return function == "mine.get" || definitions::is_function(function);
        }
        is_built_in(function)
    }
}

impl saltern_sls::Host for TemplateHost {
    fn has_function(&self, function: &str) -> bool {
        if Self::is_disabled(function) {
            return false;
        }
        if self.is_built_in(function) {
            return true;
        }
        if let Some(run_context) = Self::run_context()
            && run_context.python_may_call(function)
        {
            let exists = run_context.lack_in_python(function).is_none();
            return run_context.answers.record_existence(function, exists);
        }

        // A template cannot test for a filter in this way, so a missing filter is always an error.
        if catalog::find(function).is_none()
            && !function.starts_with("__filter__.")
            && let Some(run_context) = Self::run_context()
        {
            let advice = if saltern_bridge::needs_daemons(function) {
                "the bridge to Salt does not run it either, so Salt may take another branch"
            } else {
                "if Salt has it, set `salt_bridge: true` to get Salt's result"
            };
            run_context.notes.warn(format!(
                "A template of this run looked for the function '{function}', which is not built \
                 in; {advice}"
            ));
        }
        false
    }

    fn advice_for_missing_function(&self, function: &str) -> Option<String> {
        let advice = if Self::is_disabled(function) {
            "is not available, because the minion's `disable_modules` forbids it; remove the call"
        } else if saltern_bridge::needs_daemons(function) {
            "is not available to templates, because it needs Salt's own daemons; remove the call"
        } else {
            let run_context = Self::run_context().filter(|one| one.python_may_call(function))?;
            if !run_context.settings.salt.bridge {
                let reason = run_context.lack_in_python(function)?;
                return Some(reason.trim_start_matches(&format!("'{function}' ")).into());
            }
            "is not built in, and the installed Salt lacks it too; check its name, and install \
             what its module needs"
        };
        Some(advice.into())
    }

    fn render(
        &self,
        minion: &Minion,
        sls: &saltern_sls::SlsSource<'_>,
    ) -> Option<Result<Value, saltern_sls::RendererFailure>> {
        Some(
            Self::run_context()
                .filter(|run_context| {
                    run_context.python_may_have(|own| own.can_render(sls.source))
                })?
                .request_salt_as(minion, &sls.into())
                .map_err(|failure| saltern_sls::RendererFailure(failure.to_string())),
        )
    }

    fn needs_salt(
        &self,
        minion: &Minion,
        function: &str,
        call: &dyn Fn() -> Invocation,
    ) -> Result<bool, saltern_sls::Error> {
        let run_context = Self::run_context();
        let Some(run_context) = run_context.filter(|_| modules::limits::exist_for(function)) else {
            return Ok(false);
        };

        let settings = &run_context.settings.salt;
        let refusals = limits::call_refusals(settings, minion, &call());
        let is_solved = |refusal: &&saltern_sls::Error| settings.bridge && refusal.needs_bridge();
        match refusals.iter().find(|refusal| !is_solved(refusal)) {
            Some(refusal) => Err(refusal.clone()),
            None => Ok(!refusals.is_empty()),
        }
    }

    fn reacts_to_watch(&self, module: &str) -> bool {
        Self::run_context().is_some_and(|run_context| run_context.may_react(module))
    }

    /// Runs an execution function for a template, as in `salt['cmd.run'](…)`, and returns its
    /// value.
    ///
    /// Fails if the function fails or the run has ended. Also fails if the function is not allowed
    /// in a trial rendering, which renders a template in advance without changing the host.
    fn call(&self, call: Invocation) -> Result<Value, saltern_sls::Error> {
        let has_ended = || {
            saltern_sls::Error::other(
                "a template called a function after its state run had ended; this is a bug",
            )
        };
        let run_context = Self::run_context().ok_or_else(has_ended)?;
        let host = run_context.host().ok_or_else(has_ended)?;
        if !TrialRendering::allows_call(&run_context.template_data.trial, &call.function) {
            return Err(saltern_sls::Error::other(
                "this function is not run while a template is checked in advance",
            ));
        }

        // Record calls that may change the host, so that a dry run can report them.
        let may_change_host = catalog::find(&call.function)
            .is_none_or(|entry| entry.runner != Runner::Engine && !entry.has(Flag::ReadOnly))
            || call.function.starts_with("publish.")
            || call.function.starts_with("event.")
            || matches!(call.function.as_str(), "schedule.copy" | "schedule.move");
        if may_change_host {
            let first = call
                .arguments
                .first()
                .or(call.keywords.get("cmd"))
                .and_then(Value::as_str)
                .unwrap_or_default();
            run_context.notes.add_command(format!("{} {first}", call.function));
        }

        // Save new secrets before the function can write them anywhere.
        self.secrets.save_if_new().map_err(saltern_sls::Error::other)?;

        let returned = match run_context.call_custom_function(&call) {
            Some(result) => run_context.record_call(&call, || {
                // A preview would take a module that replaces a built-in function for that one.
                run_context.answers.note_dependency();
                result
            })?,
            // The output of a template's command is not in the return, so it is not shown live.
            None => host
                .with_live_target(None, || {
                    let mut accepted = call.clone();
                    for warning in modules::unknown_arguments::drop_ignored(&mut accepted) {
                        saltern_sls::warn_in_template(warning);
                    }
                    run_context.record_call(&call, || modules::call(&host, &accepted))
                })
                .map_err(saltern_sls::Error::other)?,
        };
        Ok(returned.value)
    }

    /// Records an option that a template reads by name. A template that reads all options at once
    /// must not send the credentials among them to the masters.
    fn record_option(&self, name: Option<&str>) {
        if let Some(name) = name
            && let Some(run_context) = Self::run_context()
        {
            run_context.record_option(name);
        }
    }

    fn now(&self) -> ZonedDateTime {
        let micros = i64::try_from(self.context.clock.wall_unix_micros()).unwrap_or_default();

        // Read `/etc/localtime` directly unless `TZ` is set. `TimeZone::system` first lists the
        // whole time zone database, which takes longer than a small run.
        let local =
            std::fs::read("/etc/localtime").ok().filter(|_| std::env::var_os("TZ").is_none());
        let zone = local
            .and_then(|bytes| TimeZone::tzif("local", &bytes).ok())
            .unwrap_or_else(TimeZone::system);
        Timestamp::from_microsecond(micros).unwrap_or_default().to_zoned_datetime(zone)
    }

    fn random(&self) -> u64 {
        u64::from_be_bytes(draw(&SystemEntropy))
    }

    fn secrets(&self) -> Option<&saltern_sls::secrets::Secrets> {
        Some(&self.secrets)
    }

    fn decrypter(&self) -> Option<&dyn saltern_sls::Decrypt> {
        Self::run_context()?.template_data.is_rendering_pillar.get().then_some(self)
    }

    fn log(&self, level: &str, message: &str) {
        let message = self.secrets.mask(message);
        match level {
            "debug" => tracing::debug!("{message}"),
            "info" => tracing::info!("{message}"),
            "warning" => tracing::warn!("{message}"),
            _ => tracing::error!("{message}"),
        }
    }
}

/// Converts any error into a [`FunctionError::Failed`] with the same message.
pub(super) fn failed(cause: impl ToString) -> FunctionError {
    FunctionError::Failed(cause.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engine_implements_every_function_that_the_catalog_assigns_to_it() {
        for entry in catalog::all().filter(|entry| entry.runner == Runner::Engine) {
            let name = entry.name;

            // `Engine::call` handles all of `state.*`. `RunContext::call` handles a few functions
            // itself, and passes the others to the renderer.
            let is_handled = catalog::is_in_state_module(name)
                || name == saltern_wire::binary::UPGRADE
                || name.starts_with("saltutil.sync_")
                || name.starts_with("machine.")
                || name.starts_with("publish.")
                || pillar::RUNNER_FUNCTIONS.contains(&name)
                || databases::is_function(name)
                || matches!(name, "schedule.reload" | "schedule.copy" | "schedule.move")
                || matches!(name, "event.send" | "event.fire" | "event.fire_master")
                || matches!(name, "key.finger" | "key.finger_master" | "saltutil.pillar_refresh")
                || matches!(name, "cp.push" | "saltutil.clear_cache" | "saltutil.refresh_pillar");
            assert!(is_handled || Renderer::has_function(name), "{name} has no implementation");
        }
    }

    /// Pillar templates need these functions on masters, which have no modules. The tests of
    /// `saltern-minion call` compare the two implementations.
    #[test]
    fn only_these_functions_are_implemented_by_both_the_renderer_and_a_module() {
        let rows = catalog::all().filter(|entry| entry.runner != Runner::Engine);
        let mut names: Vec<&str> = rows.map(|entry| entry.name).collect();
        names.retain(|name| Renderer::has_function(name));
        names.sort_unstable();

        let expected = [
            "cp.hash_file",
            "grains.get",
            "grains.item",
            "grains.items",
            "status.time",
            "test.echo",
        ];
        assert_eq!(names, expected);
    }
}
