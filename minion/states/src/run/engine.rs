//! What the state engine and the functions ask of each other: templates call functions, and
//! functions render templates.

use super::bridge::Bridged;
use super::plan::RecordingTree;
use super::prefetch::Trial;
use super::push;
use super::roots::Roots;
use crate::files::Remote;
use crate::masters::Masters;
use crate::secrets::KnownSecrets;
use crate::settings::StateSettings;
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use saltern_modules::{
    self as modules, Context, FunctionError, HostMut, Invocation, Outcomes, Template, TreeEntry,
};
use saltern_pubsub::clock::SystemEntropy;
use saltern_sls::compile::State;
use saltern_sls::data::{self, from_json, is_binary, pairs, to_json};
use saltern_sls::{BASE, Minion, Renderer, pillar};
use saltern_wire::catalog::{self, Flag, Runner};
use saltern_wire::fetch::Revisions;
use saltern_wire::io::draw;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::{Rc, Weak};
use std::sync::Arc;

thread_local! {
    /// The host of this thread's engine. minijinja wants all that templates hold to be `Send`,
    /// which a host is not.
    pub(super) static HOST: RefCell<Weak<HostMut>> = RefCell::default();
    /// Its sources.
    pub(super) static SOURCES: RefCell<Weak<Sources>> = RefCell::default();
}

/// Where a call runs, and whom it can ask.
#[derive(Clone)]
pub struct Site {
    /// The minion's data directory.
    pub data_dir: PathBuf,
    /// The directory that stands for `/`.
    pub root: PathBuf,
    /// The way to agent and masters. Without one, files and pillar come from this host.
    pub masters: Option<Arc<dyn Masters>>,
    /// The revisions that the job names.
    pub revisions: Option<Revisions>,
}

impl Site {
    /// This machine, without masters.
    pub fn local(data_dir: PathBuf) -> Self {
        Self { data_dir, root: "/".into(), masters: None, revisions: None }
    }
}

/// Serves one call, on the thread that made it. A thread has one engine at a time.
pub struct Engine {
    pub(super) host: Rc<HostMut>,
    pub(super) sources: Rc<Sources>,
    /// `sources`, as the functions see it.
    pub(super) tree: Rc<RecordingTree>,
    pub(super) data_dir: PathBuf,
}

/// Files, templates and pillar of one call.
pub(super) struct Sources {
    pub settings: StateSettings,
    roots: Arc<Roots>,
    pub bridged: Bridged,
    /// The masters' files; `None` where those of this host are used.
    pub remote: Option<Arc<Remote>>,
    /// What the mine has answered: one question gets one answer in a run.
    pub mined: RefCell<Vec<(Invocation, Result<Value, String>)>>,
    pub templates: Arc<Templates>,
    /// The minion's options, with those of the call.
    pub options: RefCell<Map>,
    /// The pillar of the command line.
    pub given_pillar: RefCell<Map>,
    /// What a master has rendered for this call.
    pub received: RefCell<Option<Rc<saltern_wire::pillar::Pillar>>>,
    pub secrets: Arc<KnownSecrets>,
    /// Made when it is first needed, with the pillar.
    pub renderer: RefCell<Option<Renderer>>,
    /// Data that the current state function got as JSON and may hand back: JSON has lost keys that
    /// are numbers.
    originals: RefCell<Vec<data::Value>>,
}

/// What templates see of this machine.
pub(super) struct Templates {
    pub context: Context,
    secrets: Arc<KnownSecrets>,
    /// Without masters the mine is empty. With `--local` it is unknown, which is not the same.
    masterless: bool,
    pub masters: Option<Arc<dyn Masters>>,
}

/// The commands that templates have run, which `test=True` names.
#[derive(Default)]
pub(super) struct TemplateCommands(pub RefCell<Vec<String>>);

impl Engine {
    /// An engine for this machine, whose runs lock `data_dir`.
    pub fn new(context: Context, settings: StateSettings, data_dir: PathBuf) -> Self {
        Self::at(context, settings, Site::local(data_dir))
    }

    /// An engine for `site`.
    pub fn at(context: Context, settings: StateSettings, site: Site) -> Self {
        let Site { data_dir, root, masters, revisions } = site;
        let root =
            settings.options.get("state_root").and_then(Value::as_str).map_or(root, PathBuf::from);
        let remote = masters.clone().filter(|_| !settings.local);
        let remote = remote.map(|masters| {
            Arc::new(Remote::new(masters, revisions, &data_dir, settings.cache_bytes_max))
        });
        let by_environment = |roots: &[(String, Vec<PathBuf>)]| -> Value {
            let paths =
                |dirs: &[PathBuf]| dirs.iter().map(|dir| dir.to_string_lossy()).collect::<Value>();
            roots.iter().map(|(name, dirs)| (name.clone(), paths(dirs))).collect()
        };

        let defaults = json!({
            "id": context.id, "file_client": if remote.is_some() { "remote" } else { "local" },
            "test": false, "saltenv": null, "pillarenv": null,
            "__cli": if context.job.is_some() { "salt-minion" } else { "salt-call" },
            "file_roots": by_environment(&settings.file_roots), "pillar_roots": by_environment(&settings.pillar_roots),
            "cachedir": data_dir.to_string_lossy(), "config_dir": "/etc/saltern",
        });

        let options = defaults.as_object().into_iter().flatten().chain(&settings.options);
        let secrets = Arc::new(KnownSecrets::load(&data_dir));
        let sources = Rc::new(Sources {
            remote,
            mined: RefCell::default(),
            bridged: Bridged::new(data_dir.clone()),
            roots: Arc::new(Roots::of_files(&settings)),
            templates: Arc::new(Templates {
                secrets: Arc::clone(&secrets),
                context: context.clone(),
                masterless: masters.is_none() && !settings.options.contains_key("master"),
                masters,
            }),
            options: RefCell::new(
                options.map(|(key, value)| (key.clone(), value.clone())).collect(),
            ),
            given_pillar: RefCell::default(),
            received: RefCell::default(),
            secrets,
            renderer: RefCell::default(),
            originals: RefCell::default(),
            settings,
        });

        let tree =
            Rc::new(RecordingTree::new(sources.clone(), sources.remote.is_some(), &data_dir));
        let host = Rc::new(HostMut::new(context, root, tree.clone()));
        HOST.set(Rc::downgrade(&host));
        SOURCES.set(Rc::downgrade(&sources));
        Self { host, sources, tree, data_dir }
    }

    /// The renderer of the state tree. The first call renders the pillar.
    pub fn renderer(&self) -> Result<Renderer, FunctionError> {
        self.sources.renderer()
    }
}

impl Sources {
    pub(super) fn option(&self, name: &str) -> Value {
        self.options.borrow().get(name).cloned().unwrap_or_default()
    }

    /// The environment of what names none.
    pub(super) fn environment(&self) -> String {
        self.option("saltenv").as_str().unwrap_or(BASE).into()
    }

    /// Notes the state whose function runs next.
    pub(super) fn begin(&self, state: &State) {
        let variables = ["context", "defaults"]
            .into_iter()
            .filter_map(|name| state.chunk.get(name))
            .flat_map(pairs);
        self.originals.replace(
            variables.map(|(_, value)| value).chain(state.chunk.get("dataset").cloned()).collect(),
        );
    }

    fn original(&self, json: &Value) -> data::Value {
        let originals = self.originals.borrow();
        originals
            .iter()
            .find(|original| to_json(original) == *json)
            .cloned()
            .unwrap_or_else(|| from_json(json, true))
    }

    pub(super) fn files(&self) -> Arc<dyn saltern_sls::Tree> {
        match &self.remote {
            Some(remote) => remote.clone(),
            None => self.roots.clone(),
        }
    }

    /// Why the mine has left a question of this run unanswered.
    pub(super) fn mine_failure(&self) -> Option<String> {
        self.mined
            .borrow()
            .iter()
            .find_map(|(_, answer)| Some(format!("mine.get: {}", answer.as_ref().err()?)))
    }

    /// Has the agent run one of its functions; `None` if it is none, or there is no agent.
    fn call_agent(&self, call: &Invocation) -> Option<Result<Value, String>> {
        let masters = self.templates.masters.as_ref()?;
        if catalog::runner_of(&call.function) != Some(Runner::Agent) {
            return None;
        }

        let mut mined = self.mined.borrow_mut();
        if let Some((_, answer)) = mined.iter().find(|(asked, _)| asked == call) {
            return Some(answer.clone());
        }

        let answer = masters.call_agent(call.clone());
        match call.function.as_str() {
            "mine.get" => mined.push((call.clone(), answer.clone())),
            // The run has changed the mine, and wants to see that.
            changing if changing.starts_with("mine.") => mined.clear(),
            _ => {}
        }

        Some(answer)
    }

    pub(super) fn renderer(&self) -> Result<Renderer, FunctionError> {
        if let Some(renderer) = &*self.renderer.borrow() {
            return Ok(renderer.clone());
        }

        let files = self.files();
        let [grains, pillar, options] = [
            &*self.templates.context.grains,
            &*self.given_pillar.borrow(),
            &*self.options.borrow(),
        ]
        .map(|map| from_json(&map.clone().into(), false));
        let minion = Minion { grains, pillar, options };
        if self.remote.is_some() {
            let renderer =
                Renderer::new(files, self.templates.clone(), &self.with_received(minion)?);
            return Ok(self.renderer.borrow_mut().insert(renderer).clone());
        }

        let of_pillar = Renderer::new(
            Arc::new(Roots::of_pillar(&self.settings)),
            self.templates.clone(),
            &minion,
        );

        // A function that a pillar template calls may ask for the pillar, and must not begin to
        // render it again.
        self.renderer.replace(Some(of_pillar.clone()));
        let pillar = pillar::render(&of_pillar, self.option("pillarenv").as_str());
        self.renderer.take();
        let pillar = pillar.map_err(|error| self.pillar_failure(error))?;
        let renderer = Renderer::new(files, self.templates.clone(), &Minion { pillar, ..minion });
        Ok(self.renderer.borrow_mut().insert(renderer).clone())
    }

    /// The cause may quote a value, and the return of a job is kept and shown to others.
    fn pillar_failure(&self, mut error: saltern_sls::Error) -> FunctionError {
        if self.templates.context.job.is_some() && !error.place.file.is_empty() {
            error.message = "`salt-call pillar.ls` on the minion tells why".into();
        }
        FunctionError::Failed(format!("Pillar failed to render: {error}"))
    }

    fn built_in(&self, call: &Invocation) -> Outcomes {
        if let ("slsutil.serialize", [Value::String(serializer), json]) =
            (call.function.as_str(), &call.arguments[..])
        {
            let text = data::serialize(serializer, &self.original(json), &call.keywords)
                .map_err(failed)?;
            self.secrets.hide_folded(&text);
            self.keep_secrets()?;
            return Ok(Value::from(text).into());
        }

        let value = self
            .renderer()?
            .call(&self.environment(), call)
            .transpose()
            .map_err(failed)?
            .unwrap_or_default();
        self.keep_secrets()?;

        if is_binary(&value) {
            return Err(FunctionError::Failed(format!(
                "{} gave binary data, which functions cannot take: use a source file",
                call.function
            )));
        }

        self.originals.borrow_mut().push(value.clone());
        Ok(to_json(&value).into())
    }
}

impl modules::Tree for Sources {
    fn file(&self, saltenv: &str, path: &str) -> Result<Option<PathBuf>, FunctionError> {
        match &self.remote {
            Some(remote) => remote.file(saltenv, path).map_err(failed),
            None => self.roots.file(saltenv, path).map_err(failed),
        }
    }

    fn mode(&self, saltenv: &str, path: &str) -> Result<Option<u32>, FunctionError> {
        let Some(remote) = &self.remote else { return Ok(None) };
        remote
            .revision(saltenv)
            .map_err(failed)?
            .map_or(Ok(None), |revision| revision.mode(path).map_err(failed))
    }

    fn list(&self, saltenv: &str, dir: &str) -> Result<Option<Vec<TreeEntry>>, FunctionError> {
        match &self.remote {
            Some(remote) => remote.entries(saltenv, dir).map_err(failed),
            None => self.roots.entries(saltenv, dir).map_err(failed),
        }
    }

    fn render(&self, template: &Template<'_>) -> Result<String, FunctionError> {
        let names = data::map_of(
            template
                .context
                .iter()
                .map(|(name, json)| (name.as_str(), data::deep_copy(&self.original(json)))),
        );

        self.renderer()?
            .file(template.saltenv, template.path.unwrap_or_default(), template.text, &names)
            .map_err(failed)
            .and_then(|text| self.keep_secrets().map(|()| text))
    }

    fn call(&self, call: &Invocation) -> Option<Outcomes> {
        if call.function == "mine.get" && self.templates.masterless {
            return Some(Ok(json!({}).into()));
        }
        if call.function == "saltutil.refresh_pillar" {
            return Some(self.renderer().map(|_| Value::from(true).into()));
        }

        if call.function == "cp.push" {
            return Some(push::push(
                &*HOST.with_borrow(Weak::upgrade)?,
                self.templates.masters.as_deref(),
                call,
            ));
        }

        if let Some(result) = self.call_agent(call) {
            return Some(result.map(Into::into).map_err(failed));
        }
        if Renderer::has(&call.function) {
            return Some(self.built_in(call));
        }

        match catalog::find(&call.function) {
            // A run within a run is Salt's.
            Some(entry) if !catalog::is_in_state_module(entry.name) => {
                entry.name.strip_prefix("saltutil.sync_").map(|kind| self.sync(kind))
            }
            Some(_) | None => self.call_salt(call),
        }
    }
}

impl Templates {
    /// Whether templates and states can call a function without the bridge.
    pub(super) fn is_built_in(&self, function: &str) -> bool {
        if Renderer::has(function) {
            return true;
        }

        match catalog::runner_of(function) {
            Some(Runner::Module) => true,
            // `mine.get` is also answered on a minion that has no master.
            Some(Runner::Agent) => self.masters.is_some() || function == "mine.get",
            Some(Runner::Engine) => function.starts_with("saltutil.sync_") || function == "cp.push",
            None => false,
        }
    }
}

impl saltern_sls::Host for Templates {
    fn has(&self, function: &str) -> bool {
        self.is_built_in(function)
            || Sources::with_bridge().is_some_and(|sources| sources.salt_has(function))
    }

    fn render(
        &self,
        minion: &Minion,
        sls: &saltern_sls::Foreign<'_>,
    ) -> Option<Result<Value, String>> {
        Some(
            Sources::with_bridge()?
                .ask_salt_for(minion, &sls.into())
                .map_err(|failure| failure.to_string()),
        )
    }

    fn reacts(&self, module: &str) -> bool {
        Sources::with_bridge().is_some_and(|sources| sources.may_react(module))
    }

    fn call(&self, call: Invocation) -> Result<Value, saltern_sls::Error> {
        let host = HOST
            .with_borrow(Weak::upgrade)
            .ok_or_else(|| saltern_sls::Error::other("the run is over"))?;
        if !Trial::admits(&host.kept(), &call.function) {
            return Err(saltern_sls::Error::other("it is not run on trial"));
        }

        // A dry run reports the calls of templates that may have changed the host.
        let may_change_host = catalog::find(&call.function)
            .is_none_or(|entry| entry.runner != Runner::Engine && !entry.has(Flag::ReadOnly));
        if may_change_host {
            let first = call
                .arguments
                .first()
                .or(call.keywords.get("cmd"))
                .and_then(Value::as_str)
                .unwrap_or_default();
            host.kept::<TemplateCommands>()
                .0
                .borrow_mut()
                .push(format!("{} {first}", call.function));
        }

        self.secrets.keep_new().map_err(saltern_sls::Error::other)?;

        let returned = match Sources::call_own(&call) {
            Some(result) => result?,
            None => modules::call(&host, &call).map_err(saltern_sls::Error::other)?,
        };
        Ok(returned.value)
    }

    fn now(&self) -> Zoned {
        let micros = i64::try_from(self.context.clock.wall_unix_micros()).unwrap_or_default();

        // `TimeZone::system` would first list the whole database of zones, which takes longer than
        // a small run.
        let local =
            std::fs::read("/etc/localtime").ok().filter(|_| std::env::var_os("TZ").is_none());
        let zone = local
            .and_then(|bytes| TimeZone::tzif("local", &bytes).ok())
            .unwrap_or_else(TimeZone::system);
        Timestamp::from_microsecond(micros).unwrap_or_default().to_zoned(zone)
    }

    fn random(&self) -> u64 {
        u64::from_be_bytes(draw(&SystemEntropy))
    }

    fn secrets(&self) -> Option<&saltern_sls::secrets::Secrets> {
        Some(&self.secrets)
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

pub(super) fn failed(cause: impl ToString) -> FunctionError {
    FunctionError::Failed(cause.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engine_implements_each_of_its_rows() {
        for entry in catalog::all().filter(|entry| entry.runner == Runner::Engine) {
            let name = entry.name;

            // `Engine::call` takes all of `state.*`. `Sources::call` handles a few functions
            // itself, and passes the others to the renderer.
            let is_handled = catalog::is_in_state_module(name)
                || name.starts_with("saltutil.sync_")
                || matches!(name, "cp.push" | "saltutil.refresh_pillar");
            assert!(is_handled || Renderer::has(name), "{name} has no implementation");
        }
    }
}
