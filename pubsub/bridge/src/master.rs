//! The parts of the bridge for the programs that render the pillar of other hosts: masters and
//! `salt-ssh`.

use crate::protocol::Request;
use crate::tree::{NoFiles, Peer, PeerCallError};
use saltern_sls::{Host, Tree};
use saltern_wire::function::Invocation;
use saltern_wire::{Map, Value};
use std::collections::BTreeMap;
use std::fmt::Display;

/// The SLS names that are added to a top file, by environment.
type Tops = BTreeMap<String, Vec<String>>;

/// An adapter that passes Salt's function calls and log messages from Python to a rendering. It
/// serves no files.
pub struct HostPeer<'a>(pub &'a dyn Host);

/// The error for a `master_tops` module that has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{module}: {reason}")]
pub struct TopsError {
    /// The name of the module.
    pub module: String,
    /// The reason, which may quote the minion's pillar.
    pub reason: String,
}

/// Runs the `master_tops` `modules` through `send`, and returns the SLS names that they add to the
/// top file, by environment.
///
/// Fails if a module fails, or returns anything but lists of names.
pub fn tops<E: Display>(
    modules: &Map,
    mut send: impl FnMut(&Request<'_>) -> Result<Value, E>,
) -> Result<Tops, TopsError> {
    let mut tops = Tops::new();
    for (name, arguments) in modules {
        let failed = |reason: String| TopsError { module: name.clone(), reason };
        let response =
            send(&Request::Top { name, arguments }).map_err(|error| failed(error.to_string()))?;
        let top: Option<Tops> =
            serde_json::from_value(response).map_err(|error| failed(error.to_string()))?;

        for (environment, names) in top.unwrap_or_default() {
            tops.entry(environment).or_default().extend(names);
        }
    }
    Ok(tops)
}

impl Peer for HostPeer<'_> {
    fn tree(&self) -> &dyn Tree {
        &NoFiles
    }

    fn log(&self, level: &str, message: &str) {
        self.0.log(level, message);
    }

    fn call(&self, call: &Invocation) -> Result<Value, PeerCallError> {
        self.0.call(call.clone()).map_err(|error| PeerCallError::Failed(error.to_string()))
    }
}
