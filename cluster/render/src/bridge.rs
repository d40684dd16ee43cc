//! Runs stock Salt's Python code on a master: `ext_pillar` and `master_tops` modules, and Python in
//! the pillar tree. The code runs in a helper process, called a bridge.
//!
//! Modules are loaded from Salt and from `extension_modules`, never from a pushed tree. Python runs
//! with the master's privileges, so code from a pillar file runs only if `pillar_host_access` is
//! set.

use saltern_bridge::{Bridge, HostPeer, Request};
use saltern_config::pillar::BridgeConfig;
use saltern_sls::data::{from_json, map_of, pairs};
use saltern_sls::{Host, Minion};
use saltern_system::lock::Mutex;
use saltern_wire::Value;
use saltern_wire::io::Clock;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A pool of Python processes that run stock Salt and are reused between pillar renderings. There
/// is at most one process per concurrent rendering.
pub(crate) struct BridgePool {
    config: BridgeConfig,
    clock: Arc<dyn Clock>,
    idle: Mutex<Vec<Bridge>>,
}

impl BridgePool {
    pub(crate) fn new(config: BridgeConfig, clock: Arc<dyn Clock>) -> Self {
        Self { config, clock, idle: Mutex::default() }
    }

    /// Creates a handle to a Python process for stock Salt, with the configured interpreter and
    /// limits.
    fn new_bridge(&self) -> Bridge {
        let settings = saltern_bridge::Settings {
            python: self.config.python.clone(),
            timeout_seconds: self.config.timeout_seconds,
            memory_mib: self.config.memory_mib,
        };
        Bridge::new(settings, self.clock.clone())
    }

    /// Sends `request` for `minion` to an idle Python process, or to a new one, and returns the
    /// response. `host` handles the calls that Python makes in the meantime.
    ///
    /// Fails if the bridge is disabled or the request fails.
    pub(crate) fn request(
        &self,
        host: &dyn Host,
        minion: &Minion,
        request: &Request<'_>,
    ) -> Result<Value, String> {
        if !self.config.enabled {
            return Err("this function or module is not built in on masters; set `salt_bridge: \
                        true` on all masters to run it with stock Salt"
                .into());
        }

        let idle = || self.idle.lock();
        let mut bridge = idle().pop().unwrap_or_else(|| self.new_bridge());
        if !matches!(request, Request::Lacks { .. }) {
            // Data that a module has stored in `__context__` may be from a much older rendering.
            bridge.reset_minion_data();
        }

        // Merge the options of the request over the configured ones.
        let configured = from_json(&self.config.options.clone().into(), false);
        let options = map_of(pairs(&configured).into_iter().chain(pairs(&minion.options)));
        let response =
            bridge.request(&Minion { options, ..minion.clone() }, request, &HostPeer(host));
        idle().push(bridge);
        response.map_err(|error| error.to_string())
    }

    /// Runs the `master_tops` modules for `minion`. Returns the SLS names that they add to its top
    /// file, by environment.
    pub(crate) fn tops(
        &self,
        host: &dyn Host,
        minion: &Minion,
    ) -> Result<BTreeMap<String, Vec<String>>, String> {
        saltern_bridge::tops(&self.config.tops, |request| self.request(host, minion, request))
            .map_err(|error| error.to_string())
    }
}
