//! Requested state runs, which `state.request` stores on the minion and `state.run_request`
//! applies, and `saltutil.clear_cache`, which also removes them.
//!
//! A request stores only the arguments of a run and the result of its dry run. Unlike a plan, it
//! pins no revision and does not restrict what the later run changes.

use super::engine::{Engine, RunContext, failed};
use super::options::{CallOptions, RunOptions};
use super::phases::FinishedRun;
use crate::files;
use saltern_modules::dir::MinionDataDir;
use saltern_modules::host::cache_dir;
use saltern_modules::{Args, FunctionError, FunctionResult, HostMut};
use saltern_system::disk::SystemDisk;
use saltern_wire::{Map, Value, catalog};
use serde_json::json;
use std::path::Path;
use std::sync::Arc;

/// The name of the file in the data directory that holds the requests, by name.
const FILE: &str = "state_requests";

/// The name of a request for which the caller chose none.
const DEFAULT_NAME: &str = "default";

/// The arguments of `state.request` that the later run gets too, unless its caller overrides them.
const RUN_ARGUMENTS: [&str; 7] =
    ["exclude", "queue", "saltenv", "pillarenv", "pillar", "failhard", "strict"];

impl Engine {
    /// Implements `state.request`, which does a dry run and stores it with its arguments.
    pub(super) fn request(&self, options: &RunOptions<'_>) -> FunctionResult {
        let args = options.args;
        let dry_run = self.run_context.mask_secrets(self.run_states(options).result, false)?;

        let mut keywords = given(args, &RUN_ARGUMENTS);
        keywords.extend(given(args, &["name"]));
        keywords.insert("test".into(), true.into());
        let request =
            json!({"test_run": dry_run.value, "mods": args.get("mods"), "kwargs": keywords});

        let mut requests = load(&self.data_dir)?;
        requests.insert(args.text("name")?.unwrap_or_else(|| DEFAULT_NAME.into()), request);
        store(&self.data_dir, &requests)?;
        Ok(dry_run)
    }

    /// Implements `state.check_request`. Fails if the call names a request that does not exist.
    pub(super) fn check_request(&self, args: &Args) -> FunctionResult {
        let mut requests = load(&self.data_dir)?;
        let Some(name) = args.non_empty_text("name")?.filter(|_| !requests.is_empty()) else {
            return Ok(Value::from(requests).into());
        };

        requests.shift_remove(&name).map(Into::into).ok_or_else(|| {
            failed(format!(
                "there is no request named '{name}'; call state.check_request to list them"
            ))
        })
    }

    /// Implements `state.clear_request`.
    pub(super) fn clear_request(&self, args: &Args) -> FunctionResult {
        let mut requests = Map::new();
        if let Some(name) = args.non_empty_text("name")? {
            requests = load(&self.data_dir)?;
            if !requests.is_empty() && requests.shift_remove(&name).is_none() {
                return Ok(Value::from(false).into());
            }
        }

        store(&self.data_dir, &requests)?;
        Ok(Value::from(true).into())
    }

    /// Implements `state.run_request`. As in Salt, a run removes all requests, not just its own.
    pub(super) fn run_request(&self, args: &Args) -> FunctionResult {
        let name = args.text("name")?.unwrap_or_else(|| DEFAULT_NAME.into());
        let Some(request) = load(&self.data_dir)?.shift_remove(&name) else {
            return Ok(json!({}).into());
        };

        let mut keywords = request["kwargs"].as_object().cloned().unwrap_or_default();
        keywords.retain(|name, _| RUN_ARGUMENTS.contains(&name.as_str()));
        keywords.extend(given(args, &RUN_ARGUMENTS));
        keywords.extend(given(args, &["test"]));
        let parameters = catalog::parameters_of("state.apply").unwrap_or_default();
        let run_args = Args::bind(parameters, std::slice::from_ref(&request["mods"]), &keywords)?;

        let options = RunOptions::parse("run_request", &run_args, CallOptions::parse(&run_args)?)?;
        self.run_context.template_data.adopt_call_options(&options.call);
        let FinishedRun { result, is_signalled } = self.run_states(&options);
        let returned = result?;

        // A run that its own reboot has stopped needs the request again when it continues.
        if self.run_context.option("test") != true && returned.value.is_object() && !is_signalled {
            store(&self.data_dir, &Map::new())?;
        }
        Ok(returned)
    }
}

impl RunContext {
    /// Implements `saltutil.clear_cache`. It keeps the backups of replaced files.
    pub(super) fn clear_cache(&self, host: &HostMut) -> FunctionResult {
        let data_dir = &self.location.data_dir;
        files::clear_cache(data_dir).map_err(failed)?;
        store(data_dir, &Map::new())?;

        let copies = format!("{}/files", cache_dir());
        if host.is_dir(&copies) {
            host.remove(&copies)?;
        }
        Ok(Value::from(true).into())
    }
}

/// Returns those of the arguments `names` that the call has.
fn given(args: &Args, names: &[&str]) -> Map {
    names.iter().filter_map(|name| Some(((*name).to_owned(), args.get(name)?.clone()))).collect()
}

fn load(data_dir: &Path) -> Result<Map, FunctionError> {
    MinionDataDir::at(Arc::new(SystemDisk), data_dir).load_map(FILE).map_err(failed)
}

fn store(data_dir: &Path, requests: &Map) -> Result<(), FunctionError> {
    let dir = MinionDataDir::open(Arc::new(SystemDisk), data_dir).map_err(failed)?;
    dir.store_map(FILE, requests).map_err(failed)
}
