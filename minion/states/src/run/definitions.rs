//! Connects a run to the minion's schedules and beacons: passes those of the pillar to the agent,
//! and runs the functions `schedule.*` and `beacons.*`.
//!
//! A running agent owns the definitions, so the functions go to it, even with `--local`. Without an
//! agent, a call locks the data directory and changes the file that the next agent will read.

use super::engine::{RunContext, failed};
use crate::definitions::{self, DefinitionStore, Kind, RENAMED_KEYS, sealed};
use crate::masters::{Masters, SocketMasters};
use saltern_modules::dir::{self, DataDirError};
use saltern_modules::{self as modules, Args, FunctionError, FunctionResult, Invocation};
use saltern_wire::catalog::{self, Flag};
use saltern_wire::pillar::{MASK, PillarDefinitions};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::time::Duration;

/// The maximum size of the schedules and beacons in a pillar, in bytes of JSON. They must fit into
/// one request to the agent.
const PILLAR_BYTES_MAX: usize = 256 * 1024;

/// The number of times that a call tries to lock the data directory, which an agent that is
/// starting or another call may hold.
const LOCK_ATTEMPTS_MAX: usize = 100;

/// The pause between two attempts to lock the data directory.
const LOCK_RETRY_PAUSE: Duration = Duration::from_millis(100);

impl RunContext {
    /// Returns whether `definitions`, from the pillar of a run, differ from those of the agent.
    pub(super) fn differs_from_agent(&self, definitions: &PillarDefinitions) -> bool {
        self.location.masters.is_some()
            && *definitions != sealed::load_pillar(&self.data_directory())
    }

    /// Passes the schedules and beacons of the minion's current pillar to the agent. Returns a
    /// message for each one that does not run.
    pub(super) fn update_agent(&self, mut definitions: PillarDefinitions) -> Vec<String> {
        let Some(masters) = &self.location.masters else { return Vec::new() };
        let secrets = std::mem::take(&mut definitions.secrets);
        if definitions == PillarDefinitions::default() && !self.differs_from_agent(&definitions) {
            return Vec::new();
        }

        let update = || -> Result<Vec<String>, String> {
            if json!(definitions).to_string().len() > PILLAR_BYTES_MAX {
                return Err(format!("they exceed the limit of {PILLAR_BYTES_MAX} bytes"));
            }

            // The secrets must be masked before anything that contains them can run.
            self.secrets.hide(secrets);
            self.secrets.save_if_new()?;
            masters.update_definitions(definitions).map_err(|error| error.to_string())
        };

        update().unwrap_or_else(|cause| {
            let message = format!(
                "the pillar's schedules and beacons were not updated: {cause}; fix that, then run \
                 saltutil.refresh_pillar"
            );
            tracing::error!("{message}");
            vec![message]
        })
    }

    /// Runs a function for which [`definitions::is_function`] is true.
    ///
    /// Fails if the function fails, or if neither the agent nor the data directory is available.
    pub(super) fn call_definition_function(&self, call: &Invocation) -> FunctionResult {
        let ask = |agent: &dyn Masters| -> FunctionResult {
            Ok(agent.call_agent(call.clone()).map_err(failed)?.into())
        };
        if let Some(agent) = self.location.masters.as_deref().filter(|agent| agent.is_running()) {
            return ask(agent);
        }

        let args = bind(call)?;
        let is_read = catalog::has(&call.function, Flag::ReadOnly) || args.flag("test", false)?;
        let mut attempts = 1;
        loop {
            let agent = SocketMasters::interactive(&self.location.data_dir);
            if agent.is_running() {
                return ask(&agent);
            }
            if is_read || call.function == definitions::REFRESH_BEACONS {
                return self.call_without_agent(&call.function, &args);
            }

            match dir::lock(&self.location.data_dir) {
                Ok(_lock) => {
                    tracing::warn!(
                        "the minion is not running, so no schedule or beacon runs yet; start \
                         saltern-minion"
                    );
                    return self.call_without_agent(&call.function, &args);
                }
                Err(DataDirError::Locked { .. }) if attempts < LOCK_ATTEMPTS_MAX => attempts += 1,
                Err(error) => return Err(failed(error)),
            }
            self.host().ok_or_else(run_has_ended)?.sleep(LOCK_RETRY_PAUSE)?;
        }
    }

    /// Runs one of the functions `schedule.*` and `beacons.*` on the files in the data directory.
    fn call_without_agent(&self, function: &str, args: &Args) -> FunctionResult {
        match function {
            definitions::REFRESH_BEACONS => return Ok(Value::from(true).into()),
            "beacons.list_available" => {
                let names = self.available_beacons()?;
                return Ok(definitions::available_beacons_reply(names, args)?.into());
            }
            "beacons.add" | "beacons.modify" => {
                let name = args.required_text("name")?;
                let config = args.get("beacon_data").unwrap_or(&Value::Null);
                if let Err(error) = self.validate_beacon(&name, config) {
                    let reason = error.to_string();
                    return Ok(definitions::invalid_beacon_reply(&name, config, &reason)?.into());
                }
            }
            _ => {}
        }

        let [schedule, beacons] = [Kind::Schedule, Kind::Beacon].map(|kind| {
            let configured = self.settings.options.get(kind.key());
            configured.and_then(Value::as_object).cloned().unwrap_or_default()
        });
        let has_bridge = self.settings.salt.bridge;
        let store = DefinitionStore::open(self.data_directory(), &schedule, &beacons, has_bridge);

        let has_agent = false;
        Ok(definitions::call(&mut store.map_err(failed)?, function, args, has_agent)?.into())
    }

    /// Implements `saltutil.sync_<kind>`. If a module in `_beacons` has changed, the Python beacons
    /// are started again, because they outlive the job.
    pub(super) fn sync_and_refresh(&self, call: &Invocation, kind: &str) -> FunctionResult {
        let args = bind(call)?;
        let refreshes = args.flag("refresh", true)?;
        let returned = self.sync(kind, &args)?;

        let changed = if kind == "beacons" { &returned.value } else { &returned.value["beacons"] };
        if refreshes && changed.as_array().is_some_and(|names| !names.is_empty()) {
            self.refresh_python_beacons()?;
        }
        Ok(returned)
    }

    /// Has the module of each enabled Python beacon in `beacons`, the pillar's key of that name,
    /// check its configuration. Returns a message for each one that cannot run.
    pub(super) fn validate_python_beacons(&self, beacons: &Value) -> Vec<String> {
        let salt = &self.settings.salt;
        if salt.shadow || beacons["enabled"] == false {
            return Vec::new();
        }

        let mut problems = Vec::new();
        for (name, config) in beacons.as_object().into_iter().flatten() {
            let parsed = modules::beacons::parse(name, config);
            if parsed.is_ok_and(|beacon| beacon.enabled && !beacon.is_built_in())
                && let Err(error) = self.validate_beacon(name, config)
            {
                problems.push(error.to_string());
            }
        }
        problems
    }

    /// Makes the agent's Python beacons use the current state tree and pillar.
    ///
    /// Fails if the agent does not respond.
    pub(super) fn refresh_python_beacons(&self) -> Result<(), FunctionError> {
        if self.location.masters.is_none() {
            return Ok(());
        }
        let function = definitions::REFRESH_BEACONS.into();
        self.call_definition_function(&Invocation { function, ..Invocation::default() }).map(drop)
    }

    /// Implements `schedule.reload`, which fetches the schedules of the pillar again.
    ///
    /// Fails if no master responds.
    pub(super) fn reload_schedules(&self) -> FunctionResult {
        let (controls, mut problems) = self.update_controls()?;
        if controls.is_none() {
            problems.push("the pillar does not render; call pillar.ls to see the error".into());
        }

        let is_complete = problems.is_empty();
        let comment = if is_complete {
            vec!["Reloaded schedule from pillar on minion.".into()]
        } else {
            problems
        };
        Ok(json!({"comment": comment, "result": is_complete}).into())
    }

    /// Implements `schedule.copy` and `schedule.move`, which add one of this minion's schedules to
    /// other minions with a peer call.
    ///
    /// Fails if the masters refuse the peer call.
    pub(super) fn copy_schedule(&self, call: &Invocation) -> FunctionResult {
        let args = bind(call)?;
        let name = args.required_text("name")?;
        let is_move = call.function == "schedule.move";
        let reply = |result: bool, comment: String, minions: Vec<&String>| -> FunctionResult {
            Ok(json!({"comment": comment, "result": result, "minions": minions}).into())
        };

        let host = self.host().ok_or_else(run_has_ended)?;
        let run = |function: &str, arguments: Vec<Value>, keywords: Map| {
            let call = Invocation { function: function.into(), arguments, keywords };
            modules::call(&host, &call).map(|returned| returned.value)
        };
        let delete = |is_test: bool| {
            run(
                "schedule.delete",
                vec![json!(name)],
                Map::from_iter([("test".into(), json!(is_test))]),
            )
        };

        // Find everything that would stop the call before another minion is changed.
        let entry = run("schedule.is_enabled", vec![json!(name)], Map::new())?;
        let mut keywords = match add_keywords(&name, &entry) {
            Ok(keywords) => keywords,
            Err(comment) => return Ok(json!({"comment": comment, "result": false}).into()),
        };
        if is_move {
            let predicted = delete(true)?;
            if predicted["result"] != true {
                return Ok(predicted.into());
            }
        }
        if args.flag("test", false)? {
            let word = if is_move { "moved" } else { "copied" };
            return reply(true, format!("Job: {name} would be {word} from schedule."), Vec::new());
        }

        let target = args.required_text("target")?;
        keywords.insert("name".into(), json!(name));
        keywords.insert("__kwarg__".into(), true.into());
        let arguments = vec![json!(target), json!("schedule.add"), json!([keywords])];
        let returns = run("publish.publish", arguments, Map::new())?;
        let returns = returns.as_object().cloned().unwrap_or_default();
        let refusing = returns.iter().filter(|(_, returned)| returned["result"] != true);
        let refusing: Vec<&String> = refusing.map(|(minion, _)| minion).collect();
        if returns.is_empty() || !refusing.is_empty() {
            let comment = format!(
                "Job {name} was not added to all minions that match {target}; call schedule.list \
                 on them to see which have it"
            );
            return reply(false, comment, refusing);
        }

        let minions = returns.keys().collect();
        if !is_move {
            return reply(true, format!("Copied Job {name} from schedule to minion(s)."), minions);
        }
        delete(false)?;
        reply(true, format!("Moved Job {name} from schedule."), minions)
    }
}

/// Returns the keywords with which `schedule.add` creates `entry`, the schedule `name`.
///
/// Fails with a comment if the schedule does not exist or contains a secret.
fn add_keywords(name: &str, entry: &Value) -> Result<Map, String> {
    let Some(mut keywords) = entry.as_object().filter(|entry| !entry.is_empty()).cloned() else {
        return Err(format!("Job {name} does not exist."));
    };
    if entry.to_string().contains(MASK) {
        return Err(format!(
            "Job {name} contains a secret, so it cannot leave this minion; put it into the pillar \
             of the other minions instead"
        ));
    }

    for (key, keyword) in RENAMED_KEYS {
        if let Some(value) = keywords.shift_remove(key) {
            keywords.insert(keyword.into(), value);
        }
    }
    Ok(keywords)
}

fn bind(call: &Invocation) -> Result<Args, FunctionError> {
    let parameters = catalog::parameters_of(&call.function).unwrap_or_default();
    Ok(Args::bind(parameters, &call.arguments, &call.keywords)?)
}

fn run_has_ended() -> FunctionError {
    failed("the run has ended")
}
