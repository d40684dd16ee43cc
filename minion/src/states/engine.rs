//! What the state engine and the functions ask of each other: templates call functions, and functions render templates.

use super::roots::Roots;
use crate::config::states::StateSettings;
use crate::modules::{self, Body, Context, Failure, HostMut, Invocation, Outcomes, Template, TreeEntry};
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use saltern_pubsub::clock::SystemEntropy;
use saltern_sls::compile::State;
use saltern_sls::data::{self, from_json, is_binary, pairs, to_json};
use saltern_sls::{BASE, Minion, Renderer, pillar};
use saltern_wire::io::draw;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::{Rc, Weak};
use std::sync::Arc;

thread_local! {
    /// The host of this thread's engine. minijinja wants all that templates hold to be `Send`, which a host is not.
    static HOST: RefCell<Weak<HostMut>> = RefCell::default();
}

/// Serves one call, on the thread that made it. A thread has one engine at a time.
pub struct Engine {
    pub(super) host: Rc<HostMut>,
    pub(super) sources: Rc<Sources>,
    pub(super) data_dir: PathBuf,
}

/// Files, templates and pillar of one call.
pub(super) struct Sources {
    settings: StateSettings,
    files: Arc<Roots>,
    pub templates: Arc<Templates>,
    /// The minion's options, with those of the call.
    pub options: RefCell<Map>,
    /// The pillar of the command line.
    pub given_pillar: RefCell<Map>,
    /// Made when it is first needed, with the pillar.
    pub renderer: RefCell<Option<Renderer>>,
    /// Data that the current state function got as JSON and may hand back: JSON has lost keys that are numbers.
    originals: RefCell<Vec<data::Value>>,
}

/// What templates see of this machine.
pub(super) struct Templates {
    context: Context,
    /// Without masters the mine is empty. With them it is unknown here, which is not the same.
    masterless: bool,
}

/// The commands that templates have run, which `test=True` names.
#[derive(Default)]
pub(super) struct TemplateCommands(pub RefCell<Vec<String>>);

impl Engine {
    /// An engine for this machine, whose runs lock `data_dir`.
    pub fn new(context: Context, settings: StateSettings, data_dir: PathBuf) -> Self {
        let by_environment = |roots: &[(String, Vec<PathBuf>)]| -> Value {
            let paths = |folders: &[PathBuf]| folders.iter().map(|folder| folder.to_string_lossy()).collect::<Value>();
            roots.iter().map(|(name, folders)| (name.clone(), paths(folders))).collect()
        };
        let defaults = json!({
            "id": context.id, "file_client": "local", "test": false, "saltenv": null, "pillarenv": null,
            "__cli": if context.job.is_some() { "salt-minion" } else { "salt-call" },
            "file_roots": by_environment(&settings.file_roots), "pillar_roots": by_environment(&settings.pillar_roots),
            "cachedir": data_dir.to_string_lossy(), "config_dir": "/etc/saltern",
        });
        let options = defaults.as_object().into_iter().flatten().chain(&settings.options);
        let sources = Rc::new(Sources {
            files: Arc::new(Roots(settings.file_roots.clone())),
            templates: Arc::new(Templates {
                context: context.clone(),
                masterless: !settings.options.contains_key("master"),
            }),
            options: RefCell::new(options.map(|(key, value)| (key.clone(), value.clone())).collect()),
            given_pillar: RefCell::default(),
            renderer: RefCell::default(),
            originals: RefCell::default(),
            settings,
        });
        let host = Rc::new(HostMut::new(context, "/", sources.clone()));
        HOST.set(Rc::downgrade(&host));
        Self { host, sources, data_dir }
    }

    /// The renderer of the state tree. The first call renders the pillar.
    pub fn renderer(&self) -> Result<Renderer, Failure> {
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
        let variables = ["context", "defaults"].into_iter().filter_map(|name| state.chunk.get(name)).flat_map(pairs);
        self.originals.replace(variables.map(|(_, value)| value).chain(state.chunk.get("dataset").cloned()).collect());
    }

    fn original(&self, json: &Value) -> data::Value {
        let originals = self.originals.borrow();
        originals.iter().find(|original| to_json(original) == *json).cloned().unwrap_or_else(|| from_json(json, true))
    }

    fn files(&self) -> Result<&Arc<Roots>, Failure> {
        if self.settings.local {
            return Ok(&self.files);
        }
        Err(Failure::Failed("Masters of this version serve no files and no pillar: set `file_client: local` on the minion to use its own".into()))
    }

    fn renderer(&self) -> Result<Renderer, Failure> {
        if let Some(renderer) = &*self.renderer.borrow() {
            return Ok(renderer.clone());
        }
        let files = self.files()?.clone();
        let [grains, pillar, options] =
            [&*self.templates.context.grains, &*self.given_pillar.borrow(), &*self.options.borrow()]
                .map(|map| from_json(&map.clone().into(), false));
        let minion = Minion { grains, pillar, options };
        let of_pillar =
            Renderer::new(Arc::new(Roots(self.settings.pillar_roots.clone())), self.templates.clone(), &minion);
        // A function that a pillar template calls may ask for the pillar, and must not begin to render it again.
        self.renderer.replace(Some(of_pillar.clone()));
        let pillar = pillar::render(&of_pillar, self.option("pillarenv").as_str());
        self.renderer.take();
        let pillar = pillar.map_err(|error| self.pillar_failure(error))?;
        let renderer = Renderer::new(files, self.templates.clone(), &Minion { pillar, ..minion });
        Ok(self.renderer.borrow_mut().insert(renderer).clone())
    }

    /// The cause may quote a value, and the return of a job is kept and shown to others.
    fn pillar_failure(&self, mut error: saltern_sls::Error) -> Failure {
        if self.templates.context.job.is_some() && !error.place.file.is_empty() {
            error.message = "`salt-call pillar.ls` on the minion tells why".into();
        }
        Failure::Failed(format!("Pillar failed to render: {error}"))
    }

    fn built_in(&self, call: &Invocation) -> Outcomes {
        if let ("slsutil.serialize", [Value::String(serializer), json]) = (call.function.as_str(), &call.arguments[..])
        {
            return Ok(
                Value::from(data::serialize(serializer, &self.original(json), &call.keywords).map_err(failed)?).into()
            );
        }
        let value = self.renderer()?.call(&self.environment(), call).transpose().map_err(failed)?.unwrap_or_default();
        if is_binary(&value) {
            return Err(Failure::Failed(format!(
                "{} gave binary data, which functions cannot take: use a source file",
                call.function
            )));
        }
        self.originals.borrow_mut().push(value.clone());
        Ok(to_json(&value).into())
    }
}

impl modules::Tree for Sources {
    fn file(&self, saltenv: &str, path: &str) -> Result<Option<PathBuf>, Failure> {
        self.files()?.file(saltenv, path).map_err(failed)
    }

    fn list(&self, saltenv: &str, folder: &str) -> Result<Option<Vec<TreeEntry>>, Failure> {
        self.files()?.entries(saltenv, folder).map_err(failed)
    }

    fn render(&self, template: &Template<'_>) -> Result<String, Failure> {
        let names = data::map_of(
            template.context.iter().map(|(name, json)| (name.as_str(), data::deep_copy(&self.original(json)))),
        );
        self.renderer()?
            .file(template.saltenv, template.path.unwrap_or_default(), template.text, &names)
            .map_err(failed)
    }

    fn call(&self, call: &Invocation) -> Option<Outcomes> {
        if call.function == "mine.get" && self.templates.masterless {
            return Some(Ok(json!({}).into()));
        }
        Renderer::has(&call.function).then(|| self.built_in(call))
    }
}

impl saltern_sls::Host for Templates {
    fn has(&self, function: &str) -> bool {
        Renderer::has(function)
            || function == "mine.get"
            || modules::find(function).is_some_and(|function| !matches!(function.body, Body::Agent | Body::Engine))
    }

    fn call(&self, call: Invocation) -> Result<Value, String> {
        let host = HOST.with_borrow(Weak::upgrade).ok_or("the run is over")?;
        if modules::find(&call.function)
            .is_some_and(|function| matches!(function.body, Body::Writes(_) | Body::Later(_)))
        {
            let first = call.arguments.first().or(call.keywords.get("cmd")).and_then(Value::as_str).unwrap_or_default();
            host.kept::<TemplateCommands>().0.borrow_mut().push(format!("{} {first}", call.function));
        }
        modules::call(&host, &call).map(|returned| returned.value).map_err(|failure| failure.to_string())
    }

    fn now(&self) -> Zoned {
        let micros = i64::try_from(self.context.clock.wall_unix_micros()).unwrap_or_default();
        // `TimeZone::system` would first list the whole database of zones, which takes longer than a small run.
        let local = std::fs::read("/etc/localtime").ok().filter(|_| std::env::var_os("TZ").is_none());
        let zone = local.and_then(|bytes| TimeZone::tzif("local", &bytes).ok()).unwrap_or_else(TimeZone::system);
        Timestamp::from_microsecond(micros).unwrap_or_default().to_zoned(zone)
    }

    fn random(&self) -> u64 {
        u64::from_be_bytes(draw(&SystemEntropy))
    }

    fn log(&self, level: &str, message: &str) {
        match level {
            "debug" => tracing::debug!("{message}"),
            "info" => tracing::info!("{message}"),
            "warning" => tracing::warn!("{message}"),
            _ => tracing::error!("{message}"),
        }
    }
}

pub(super) fn failed(cause: impl ToString) -> Failure {
    Failure::Failed(cause.to_string())
}
