//! Stock Salt on a master: modules of `ext_pillar` and `master_tops`, and Python in the pillar
//! tree.
//!
//! **Invariants.** Modules come from Salt and from `extension_modules`, never from a pushed tree.
//! Python has the master's rights, so what a pillar file brings along runs only with
//! `pillar_host_access`.

use parking_lot::Mutex;
use saltern_bridge::{Bridge, Peer, Request};
use saltern_config::pillar::BridgeConfig;
use saltern_sls::data::{from_json, map_of, pairs};
use saltern_sls::{BASE, Host, Minion, Tree};
use saltern_wire::Value;
use saltern_wire::function::Invocation;
use saltern_wire::io::Clock;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// The warm processes of a master: at most one for each rendering that runs at the same time.
pub(crate) struct Bridges {
    config: BridgeConfig,
    clock: Arc<dyn Clock>,
    idle: Mutex<Vec<Bridge>>,
}

/// Answers Salt during one rendering.
struct Answers<'a>(&'a dyn Host);

/// A process outlives revisions, so it gets the files of none.
struct NoFiles;

impl Bridges {
    pub(crate) fn new(config: BridgeConfig, clock: Arc<dyn Clock>) -> Self {
        Self { config, clock, idle: Mutex::default() }
    }

    /// Creates a bridge with the configured Python and limits.
    fn new_bridge(&self) -> Bridge {
        let settings = saltern_bridge::Settings {
            python: self.config.python.clone(),
            timeout_seconds: self.config.timeout_seconds,
            memory_mib: self.config.memory_mib,
        };
        Bridge::new(settings, self.clock.clone())
    }

    pub(crate) fn request(
        &self,
        host: &dyn Host,
        minion: &Minion,
        request: &Request<'_>,
    ) -> Result<Value, String> {
        if !self.config.enabled {
            return Err(format!("it {} on masters", saltern_sls::USE_BRIDGE));
        }

        let idle = || self.idle.lock();
        let mut bridge = idle().pop().unwrap_or_else(|| self.new_bridge());
        if !matches!(request, Request::Lacks { .. }) {
            // What a module has kept in `__context__` may be from a rendering of yesterday.
            bridge.forget_minion();
        }

        let own = from_json(&self.config.options.clone().into(), false);
        let options = map_of(pairs(&own).into_iter().chain(pairs(&minion.options)));
        let answer = bridge.request(&Minion { options, ..minion.clone() }, request, &Answers(host));
        idle().push(bridge);
        answer.map_err(|error| error.to_string())
    }

    /// What `master_tops` adds to the minion's top file: SLS by environment.
    pub(crate) fn tops(
        &self,
        host: &dyn Host,
        minion: &Minion,
    ) -> Result<BTreeMap<String, Vec<String>>, String> {
        let mut tops = BTreeMap::<String, Vec<String>>::new();
        for (name, arguments) in &self.config.tops {
            let answer =
                self.request(host, minion, &Request::Top { name, arguments }).and_then(|answer| {
                    serde_json::from_value::<Option<BTreeMap<String, Vec<String>>>>(answer)
                        .map_err(|error| error.to_string())
                });
            for (environment, sls) in
                answer.map_err(|cause| format!("{name}: {cause}"))?.unwrap_or_default()
            {
                tops.entry(environment).or_default().extend(sls);
            }
        }

        Ok(tops)
    }
}

impl Peer for Answers<'_> {
    fn tree(&self) -> &dyn Tree {
        &NoFiles
    }

    fn log(&self, level: &str, message: &str) {
        self.0.log(level, message);
    }

    fn call(&self, call: &Invocation) -> Result<Value, String> {
        self.0.call(call.clone()).map_err(|error| error.to_string())
    }
}

impl Tree for NoFiles {
    fn environments(&self) -> Vec<String> {
        vec![BASE.into()]
    }

    fn read(&self, environment: &str, _: &str) -> io::Result<Option<Vec<u8>>> {
        self.list(environment).map(|_| None)
    }

    fn list(&self, _: &str) -> io::Result<Vec<String>> {
        Err(io::Error::other("Python on masters cannot read salt://: import the file with Jinja"))
    }
}
