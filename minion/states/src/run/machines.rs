//! Implements `machine.inspect` and `machine.change`, by giving `saltern_machines` this minion's
//! pillar and key.

use super::engine::{Engine, failed};
use saltern_machines::{CONFIG_DIR_DEFAULT, CloudConfig, CloudMinion};
use saltern_modules::dir::MinionDataDir;
use saltern_modules::{Args, ArgumentError, FunctionError, FunctionOutput, FunctionResult};
use saltern_system::clock::SystemEntropy;
use saltern_system::disk::SystemDisk;
use saltern_wire::cloud::driver::{Outcome, REQUEST};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::path::Path;
use std::sync::Arc;

impl Engine {
    /// Runs `machine.inspect`. The return code is 1 if the reply contains an error.
    pub(super) fn inspect_machines(&self, args: &Args) -> FunctionResult {
        let request = request(args)?;
        let reply = self.cloud_minion()?.inspect(&self.host, &request)?;

        let has_failed = reply.machines.values().any(Result::is_err)
            || reply.providers.values().any(|provider| matches!(provider.listing, Some(Err(_))));
        Ok(FunctionOutput { value: json!(reply), retcode: has_failed.into() })
    }

    /// Runs `machine.change`. The return code is 1 unless all orders are done.
    pub(super) fn change_machines(&self, args: &Args) -> FunctionResult {
        let request = request(args)?;
        let reply = self.cloud_minion()?.change(&self.host, &request)?;

        let has_failed = reply.values().any(|outcome| !matches!(outcome, Outcome::Done(_)));
        Ok(FunctionOutput { value: json!(reply), retcode: has_failed.into() })
    }

    /// Loads the providers, the profiles and the minion's key.
    fn cloud_minion(&self) -> Result<CloudMinion, FunctionError> {
        let pillar = self.host.tree().pillar("cloud", ":")?;
        let config_dir = self.run_context.option("cloud_config_dir");
        let config_dir = Path::new(config_dir.as_str().unwrap_or(CONFIG_DIR_DEFAULT));
        let config = CloudConfig::read(config_dir, &pillar).map_err(failed)?;

        let data_dir = MinionDataDir::at(Arc::new(SystemDisk), &self.data_dir);
        if !data_dir.has_identity().map_err(failed)? {
            return Err(failed("this host has no minion key; install and start its minion first"));
        }
        let identity = data_dir.identity(&SystemEntropy).map_err(failed)?;

        Ok(CloudMinion::new(self.host.context.id.clone(), &identity, &self.data_dir, config))
    }
}

/// Parses the argument that holds the masters' request.
fn request<T: DeserializeOwned>(args: &Args) -> Result<T, ArgumentError> {
    T::deserialize(args.get(REQUEST).unwrap_or_default())
        .map_err(|error| ArgumentError(format!("argument {REQUEST} is invalid: {error}")))
}
