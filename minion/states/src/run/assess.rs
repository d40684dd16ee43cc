//! Connects [`crate::assess`](mod@crate::assess) to the minion's built-in functions, and to the
//! validation with which a real run starts.

use super::engine::{Engine, RunLocation, failed};
use super::pillar_passes;
use super::roots::LocalRoots;
use crate::assess::{AssessmentInput, OfflineHost, PillarPass};
use crate::definitions::obstacles;
use crate::masters::{Masters, Pending, Request, RequestError, Response};
use crate::settings::StateSettings;
use saltern_bridge::Bridge;
use saltern_modules::grains::{DIFFERING_GRAINS, merge_layers};
use saltern_modules::{Context, FunctionError, find_state};
use saltern_sls::compile::State;
use saltern_sls::data::{from_json, to_json};
use saltern_sls::{Minion, Tree};
use saltern_wire::catalog::{self, Flag};
use saltern_wire::migration::{Assessment, ServedTrees};
use saltern_wire::{Map, Value};
use std::path::PathBuf;
use std::sync::Arc;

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

/// Assesses how the local state tree and pillar tree would behave under Saltern. `minions` maps
/// each minion ID to the grains that it has in Salt. Those that are not given are taken from this
/// machine.
///
/// With `against_salt`, the trees are also rendered by stock Salt and compared, and templates may
/// run commands. Without it, templates can call only read-only functions.
///
/// `installation` is given if the roots are those of a whole installation. All environments are
/// then assessed, and its findings and its pillar sources are used.
///
/// Fails if a tree cannot be read or stock Salt does not start.
pub fn assess(
    context: Context,
    mut settings: StateSettings,
    data_dir: PathBuf,
    minions: &Map,
    against_salt: bool,
    installation: Option<&ServedTrees>,
) -> Result<Assessment, FunctionError> {
    // Turn off the bridge to stock Salt, so that everything that needs it is reported.
    settings.salt.bridge = false;
    let engine = Engine::at(
        context,
        settings,
        RunLocation { masters: Some(Arc::new(StubAgent)), ..RunLocation::local(data_dir) },
    );

    let run_context = &engine.run_context;
    let salt_grains: Vec<Map> = minions
        .iter()
        .map(|(id, given)| {
            let mut grains = run_context.settings.salt.grains.clone();
            grains.extend(given.as_object().cloned().unwrap_or_default());
            grains.insert("id".into(), id.as_str().into());
            grains
        })
        .collect();
    let build_minion = |(id, salt_grains): (&String, &Map)| {
        let grains = &Value::from(grains_in_saltern(&engine.host.context, id, salt_grains));
        let mut options = run_context.template_data.options().clone();
        options.insert("id".into(), id.as_str().into());
        let keep_key_order = false;
        let [grains, pillar, options] = [grains, &Map::new().into(), &options.into()]
            .map(|data| from_json(data, keep_key_order));
        Minion { grains, pillar, options }
    };

    let may_run: fn(&str) -> bool = if against_salt {
        |_| true
    } else {
        |function| catalog::has(function, Flag::StrictlyReadOnly)
    };

    // Build the host on which templates call functions. Pillar templates get a separate one.
    let host =
        |for_pillar| Arc::new(OfflineHost::new(run_context.templates.clone(), may_run, for_pillar));
    let custom_python = run_context.custom_python()?;
    let option = |name: &str| run_context.settings.options.get(name);
    let environment = option("saltenv").and_then(Value::as_str);
    let pillar_environment = option("pillarenv").and_then(Value::as_str);
    let follows_saltenv = option("pillarenv_from_saltenv").is_some_and(|value| *value == true);
    let pillar_environment = pillar_environment.or(environment.filter(|_| follows_saltenv));

    // Without a master, there is one pass over the whole pillar tree.
    let pillar: Arc<dyn Tree> = Arc::new(LocalRoots::of_pillar(&run_context.settings));
    let passes = match installation.filter(|served| !served.pillar_sources.is_empty()) {
        Some(served) => pillar_passes::of_master(served, pillar_environment, environment),
        None => vec![PillarPass { tree: pillar.clone(), sees_earlier_data: false }],
    };

    let input = AssessmentInput {
        files: run_context.files(),
        pillar,
        pillar_passes: &passes,
        environment,
        pillar_environment,
        installation: installation.map(|served| served.findings.as_slice()),
        custom_python: &custom_python,
        minions: &minions.keys().zip(&salt_grains).map(build_minion).collect::<Vec<_>>(),
        salt_grains: &salt_grains,
        host: host(false),
        pillar_host: host(true),
        has_state: |name| find_state(name).is_some(),
        validate_state: &|state, minion| {
            let errors = engine.find_problems(&custom_python, state, minion).into_errors();
            if errors.is_empty() { definition_errors(state) } else { errors }
        },
        find_missing_inputs: &|state, minion, generates_content| {
            engine.find_missing_inputs(state, minion, generates_content)
        },
    };

    let new_bridge = || {
        Bridge::new(run_context.settings.salt.process.clone(), engine.host.context.clock.clone())
    };
    crate::assess::assess(&input, against_salt.then_some(&new_bridge as &dyn Fn() -> Bridge))
        .map_err(failed)
}

/// Returns the reasons why a schedule or beacon that `state` defines would not run. In a real run,
/// these fail only that state, or the schedule's runs.
fn definition_errors(state: &State) -> Vec<saltern_sls::Error> {
    let Some(function) = find_state(&state.full_function()) else { return Vec::new() };
    let chunk = state.chunk.iter().map(|(key, value)| (key.clone(), to_json(value))).collect();
    let args = function.bind(&super::arguments_for(function, chunk));
    args.map(|args| obstacles::of_state(function.name, &args, &state.location)).unwrap_or_default()
}

/// Returns the grains that the minion `id` would have in Saltern, if it has `salt_grains` in Salt.
/// This machine supplies those that are not given, and those that Saltern computes differently.
fn grains_in_saltern(this_machine: &Context, id: &str, salt_grains: &Map) -> Map {
    let mut shared = salt_grains.clone();
    shared.retain(|name, _| !DIFFERING_GRAINS.iter().any(|grain| grain.name == name));

    let id = id.parse().unwrap_or_else(|_| this_machine.id.clone());
    merge_layers(&id, &this_machine.grains, &shared, &Map::new())
}
