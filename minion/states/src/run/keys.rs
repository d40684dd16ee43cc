//! The functions `key.finger` and `key.finger_master`.
//!
//! They read the data directory, so they work without an agent and never create a key.

use super::engine::{RunContext, failed};
use saltern_modules::{Args, ArgumentError, FunctionResult, Invocation};
use saltern_system::clock::SystemEntropy;
use saltern_wire::{Value, catalog};

impl RunContext {
    /// Returns the fingerprint of the minion's key for `key.finger`, or of the cluster's CA for
    /// `key.finger_master`. As in Salt, the text is empty if the minion does not have that key yet.
    ///
    /// Fails if the call asks for another hash than SHA-256, or if the key cannot be read.
    pub(super) fn key_fingerprint(&self, call: &Invocation) -> FunctionResult {
        let parameters = catalog::parameters_of(&call.function).unwrap_or_default();
        let args = Args::bind(parameters, &call.arguments, &call.keywords)?;
        if let Some(name) = args.text("hash_type")?.filter(|name| name != "sha256") {
            let reason = format!("the hash_type {name:?} is not supported; specify sha256");
            return Err(ArgumentError(reason).into());
        }

        let dir = self.data_directory();
        let fingerprint = if call.function == "key.finger_master" {
            dir.master_list().map_err(failed)?.map(|list| list.ca.fingerprint())
        } else if dir.has_identity().map_err(failed)? {
            Some(dir.identity(&SystemEntropy).map_err(failed)?.public_key().fingerprint())
        } else {
            None
        };

        let Some(fingerprint) = fingerprint else { return Ok(Value::from("").into()) };
        Ok(Value::from(fingerprint.with_colons()).into())
    }
}
