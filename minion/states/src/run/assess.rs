//! Connects [`crate::assess`](mod@crate::assess) to the minion's built-in functions, and to the
//! validation with which a real run starts.

use super::engine::{Engine, RunLocation, failed};
use super::roots::LocalRoots;
use super::{checkouts, pillar_passes};
use crate::assess::{
    FileTemplate, HostEngine, Layout, PillarPass, PythonSurvey, SaltProcesses, Site, StateCheck,
    salt_release,
};
use crate::definitions::obstacles;
use crate::masters::{Masters, Pending, Request, RequestError, Response};
use crate::settings::{GitSettings, StateSettings};
use parking_lot::Mutex;
use saltern_bridge::{Bridge, CustomModules, MasterModules, Provider};
use saltern_modules::{Context, FunctionError, find_state, module_run_calls};
use saltern_sls::compile::State;
use saltern_sls::data::from_json;
use saltern_sls::run::called_functions;
use saltern_sls::{Host, Minion, Renderer, Tree};
use saltern_wire::master_options::SaltVersion;
use saltern_wire::migration::{Assessment, ServedTrees};
use saltern_wire::{Map, MinionId, Value};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The hosts and the options for [`assess`].
pub struct AssessmentRequest {
    /// The grains that each minion has in Salt, by its id, or `None` if the minion did not return
    /// them. Grains that are not listed are taken from this machine.
    pub minions: BTreeMap<String, Option<Map>>,
    /// The masters' configuration, with the findings about Salt's configuration. It is set if a
    /// whole installation is assessed, with all of its environments.
    pub installation: Option<ServedTrees>,
    /// Whether the hosts get their states from masters, rather than from their own directories.
    pub has_masters: bool,
    /// The major release of the installation's Salt. With `None`, the minions' grains tell it.
    pub salt_release: Option<u64>,
    /// Whether stock Salt renders the trees too. Templates may then run commands and Python.
    pub against_salt: bool,
}

/// A stand-in for the minion's agent during an assessment, so that the agent's functions count as
/// built in. `mine.get` returns an empty result, and all other requests fail.
struct StubAgent;

impl Masters for StubAgent {
    fn request(&self, request: Request) -> Pending<'_, Response> {
        Box::new(|| match request {
            Request::Agent(call) if call.function == "mine.get" => {
                Ok(Response::Agent(Ok(Map::new().into())))
            }
            Request::Agent(_)
            | Request::Record(_)
            | Request::Upgrade(_)
            | Request::Interactive(_)
            | Request::Master(_)
            | Request::Event(_)
            | Request::Definitions(_) => {
                let reason = "masters are not contacted during an assessment, so this call cannot \
                              be checked; test it on a connected minion";
                Err(RequestError::Failed(reason.into()))
            }
        })
    }
}

/// Assesses whether each minion will behave as it does under Salt, with the roots of `settings`.
///
/// Fails if a tree cannot be listed or stock Salt does not start.
pub fn assess(
    context: &Context,
    mut settings: StateSettings,
    data_dir: &Path,
    request: AssessmentRequest,
) -> Result<Assessment, FunctionError> {
    let AssessmentRequest { minions, installation, has_masters, against_salt, .. } = request;

    // If only directories were given, assume masters with the settings that
    // `saltern migrate import` would give them.
    let is_whole = installation.is_some();
    let mut served =
        installation.unwrap_or_else(|| ServedTrees { host_access: true, ..ServedTrees::default() });
    let mut pillar_checkouts = Vec::new();
    if served.pillar_sources.is_empty() {
        let files = LocalRoots::of_files(&settings, data_dir);
        files.prepare().map_err(failed)?;
        files.pin(&mut settings);

        served.file_roots = settings.file_roots.iter().cloned().collect();
        served.pillar_roots = settings.pillar_roots.iter().cloned().collect();
        served.file_link_targets.clone_from(&settings.file_link_targets);
        served.pillar_link_targets.clone_from(&settings.pillar_link_targets);
        served.options.clone_from(&settings.options);

        if !settings.git.remotes.pillar.is_empty() {
            let selected = ["pillarenv", "saltenv"]
                .map(|name| settings.options.get(name).and_then(Value::as_str));
            pillar_checkouts =
                checkouts::check_out_pillar(&settings, data_dir, selected, &mut served)
                    .map_err(failed)?;
            settings.pillar_roots = served.pillar_roots.clone().into_iter().collect();
        }
    }

    // The roots now include all checkouts. Drop the remotes, so that the engine of each host does
    // not fetch them again.
    let failed_environments = std::mem::take(&mut settings.git.failed_environments);
    settings.git = GitSettings { failed_environments, ..GitSettings::default() };

    let release =
        request.salt_release.or_else(|| minions.values().flatten().filter_map(salt_release).min());
    let configured = settings.options.get("salt_compatibility").map(SaltVersion::from_option);
    let version = release.map(SaltVersion::nearest_to).or(configured).unwrap_or_default();
    for options in [&mut settings.options, &mut served.options] {
        options.insert("salt_compatibility".into(), version.number().into());
    }
    if has_masters {
        settings.options.insert("file_client".into(), "remote".into());
        settings.options.insert("local".into(), false.into());
    }

    let option = |name: &str| settings.options.get(name);
    let environment = option("saltenv").and_then(Value::as_str);
    let pillar_environment = option("pillarenv").and_then(Value::as_str);
    let follows_saltenv = option("pillarenv_from_saltenv").is_some_and(|value| *value == true);
    let pillar_environment = pillar_environment.or(environment.filter(|_| follows_saltenv));

    // Without a master's sources, there is one pass over the whole pillar tree.
    let failed_pillar = checkouts::failed_environments(&pillar_checkouts);
    let pillar: Arc<dyn Tree> =
        Arc::new(LocalRoots::of_pillar(&settings).with_failed(failed_pillar));
    let passes = if served.pillar_sources.is_empty() {
        vec![PillarPass { tree: pillar.clone(), is_local: true }]
    } else {
        pillar_passes::of_master(&served, &pillar_checkouts, pillar_environment, environment)
    };

    let new_bridge =
        |provider| Bridge::new(provider, settings.salt.process.clone(), context.clock.clone());
    let new_engine = |id: &MinionId, grains: Map, has_bridge: bool| -> Box<dyn HostEngine> {
        let context = Context { id: id.clone(), grains: Arc::new(grains), ..context.clone() };
        let mut settings = settings.clone();
        settings.salt.bridge = has_bridge;
        settings.options.insert("id".into(), id.as_str().into());

        let location = RunLocation {
            masters: Some(Arc::new(StubAgent)),
            ..RunLocation::local(data_dir.into())
        };
        let engine = Engine::at(context, settings, location);
        engine.run_context.bridged.is_offline.set(!against_salt);
        Box::new(engine)
    };

    let files = Arc::new(LocalRoots::of_files(&settings, data_dir));
    let site = Site {
        served: &served,
        is_whole,
        has_masters,
        version,
        python: PythonSurvey::new(new_bridge(Provider::Standalone)),
        master_modules: Arc::new(MasterModules::of_tree(&*files).map_err(failed)?),
        files,
        layout: Layout::of(&served, has_masters),
        environment,
        pillar,
        pillar_environment,
        pillar_passes: &passes,
        machine_grains: &context.grains,
        configured_grains: &settings.salt.grains,
        salt: against_salt.then(|| SaltProcesses {
            for_states: RefCell::new(new_bridge(Provider::Salt)),
            for_pillar: passes.iter().map(|_| RefCell::new(new_bridge(Provider::Salt))).collect(),
            for_master: Arc::new(Mutex::new(new_bridge(Provider::Salt))),
        }),
        new_engine: &new_engine,
    };
    crate::assess::assess(&site, &minions).map_err(failed)
}

impl HostEngine for Engine {
    fn minion(&self) -> Minion {
        let data = &self.run_context.template_data;
        let [grains, pillar, options] = [&**data.grains.borrow(), &Map::new(), &*data.options()]
            .map(|map| from_json(&map.clone().into(), /* ordered */ false));
        Minion { grains, pillar, options }
    }

    fn functions(&self) -> Arc<dyn Host> {
        self.run_context.templates.clone()
    }

    fn is_built_in(&self, function: &str) -> bool {
        self.run_context.templates.is_built_in(function)
    }

    fn use_renderer(&self, renderer: &Renderer) {
        self.run_context.template_data.renderer.replace(Some(renderer.clone()));
    }

    fn load_python(&self, environment: &str) -> io::Result<()> {
        let loaded = self.run_context.custom_python().map(drop);
        let loaded = loaded.and_then(|()| self.run_context.load_python(environment));
        loaded.map_err(|failure| io::Error::other(failure.to_string()))
    }

    fn custom_python(&self) -> CustomModules {
        self.run_context.custom_python().map(|custom| custom.clone()).unwrap_or_default()
    }

    fn check_state(&self, state: &State, minion: &Minion) -> StateCheck {
        let custom_python = self.custom_python();
        let mut checked = self.find_problems(&custom_python, state, minion).into_check(state);
        let mut calls = called_functions(state);

        // A schedule or a beacon may be defined without an error, and still never run.
        if let Some(function) = find_state(&state.full_function()) {
            let arguments = super::arguments_for(function, state.arguments());
            if state.module == "module" {
                calls.extend(module_run_calls(&arguments));
            }
            if checked.obstacles.is_empty()
                && let Ok(args) = function.bind(&arguments)
            {
                let is_custom = &mut |dir: &'static str, name: &str| {
                    checked.modules.push((dir, name.into()));
                    !custom_python.paths_for(dir, name).is_empty()
                };
                checked.obstacles =
                    obstacles::of_state(function.name, &args, &state.location, is_custom);
            }
        }

        checked.calls = calls.into_iter().map(|call| call.function).collect();
        checked.calls.retain(|name| !self.is_built_in(name));
        checked.modules.extend(checked.calls.iter().map(|name| ("_modules", name.clone())));

        let missing =
            FileTemplate::for_state(&*self.run_context.files(), state).and_then(|templates| {
                let generates_content = checked.obstacles.is_empty()
                    && templates.is_empty()
                    && FileTemplate::inline(state, &minion.pillar).is_none();
                self.find_missing_inputs(state, minion, generates_content)
            });
        match missing {
            Ok(errors) => checked.missing_inputs = errors,
            Err(error) => checked.obstacles.push(state.location.error(error.to_string())),
        }
        checked
    }
}
