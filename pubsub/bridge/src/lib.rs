//! The bridge runs Python: a state tree's custom modules, and stock Salt's modules and renderers
//! for features that are not built in. Its [`Provider`] decides whether it uses an installed Salt.
//!
//! A minion or master starts one Python process and reuses it for later requests. The two sides
//! exchange one JSON object per line over a socket pair:
//!
//! ```text
//!   minion or master                     python/saltern_bridge
//!   {"do": "start"}                ──▶   once per process
//!   {"do": "setup"}                ──▶   at first, and when the minion's data changes
//!   {"do": "state", "low": …}      ──▶
//!                                  ◀──   {"file": …} {"list": …} {"call": …}, served by the Peer
//!                                  ◀──   {"done": {"result": …, "log": …}}
//! ```
//!
//! **Invariants.** No process starts before the first request. If a request hangs, exceeds the
//! memory limit or makes Python exit, only that request fails. The process group is killed, and the
//! next request starts a new process. A request is never retried. The process and its directory are
//! removed when the [`Bridge`] is dropped, and also if the calling process is killed.
//!
//! **Caveats.** The bridge is not a sandbox: a Salt module has the permissions of the calling
//! process. Data that modules store in `__context__` is lost when the Python process is replaced.
//! Numeric map keys reach Python as numbers, but come back as strings.

mod master;
mod messages;
mod process;
mod protocol;
pub mod recorded;
mod tree;

pub use master::{
    HostFunctions, HostPeer, MasterModules, TopsError, has_extensions, is_host_function, tops,
};
pub use messages::{PythonMessage, StateCall, parse_state_result};
pub use protocol::{
    BeaconAction, IGNORE_RETCODE_KEYWORD, Need, NeedKind, Request, to_lossless_json,
};
pub use saltern_wire::catalog::salt_modules::needs_daemons;
pub use tree::{CustomModules, ExactReturn, NO_FILES, Peer, PeerCallError};

use process::PythonProcess;
use saltern_sls::Minion;
use saltern_wire::Value;
use saltern_wire::catalog::salt_modules::DAEMON_FUNCTIONS;
use saltern_wire::io::Clock;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The Python interpreter that Salt's official packages install.
const PACKAGED_PYTHON: &str = "/opt/saltstack/salt/bin/python3";

/// The time limit for importing Salt and collecting grains. It allows for a busy host; an idle host
/// needs about a second.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);

/// The code that loads modules in the Python process, and that gives them `__salt__` (ADR 144).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provider {
    /// The installed stock Salt, which runs its own modules as well as the custom ones.
    Salt,
    /// Saltern's own loader and small package `salt`, which need only `python3`. They run custom
    /// modules, and pass their calls of other functions to the [`Peer`].
    Standalone,
}

/// The bridge's configuration: the Python interpreter to run, and its time and memory limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The path of the Python interpreter (setting `salt_python`).
    pub python: Option<PathBuf>,
    /// The time limit for one request, in seconds (setting `salt_bridge_timeout_seconds`).
    pub timeout_seconds: u64,
    /// The limit on the Python process's resident memory, in MiB (setting
    /// `salt_bridge_memory_mib`). Programs that Python starts are not counted.
    pub memory_mib: u64,
}

/// A handle to one Python process. The process starts on the first request. Requests block the
/// calling thread.
pub struct Bridge {
    provider: Provider,
    settings: Settings,
    clock: Arc<dyn Clock>,
    /// The running Python process, if any, and the last `setup` message (the minion's options,
    /// grains and pillar) that it accepted.
    running: Option<(PythonProcess, Value)>,
}

impl Default for Settings {
    fn default() -> Self {
        Self { python: None, timeout_seconds: 3600, memory_mib: 1024 }
    }
}

impl Provider {
    /// Returns the provider for this value of the setting `salt_bridge`.
    pub fn select(salt_bridge: bool) -> Self {
        if salt_bridge { Self::Salt } else { Self::Standalone }
    }
}

impl Settings {
    /// Returns the Python interpreter to run: the configured one, or else the system's `python3`.
    /// For stock Salt, the one from its official packages comes before the system's.
    pub fn python(&self, provider: Provider) -> &Path {
        let default_python = || {
            let is_packaged = provider == Provider::Salt && Path::new(PACKAGED_PYTHON).exists();
            Path::new(if is_packaged { PACKAGED_PYTHON } else { "python3" })
        };
        self.python.as_deref().unwrap_or_else(default_python)
    }
}

/// The reasons why a request to the bridge has no answer. A message may quote the minion's pillar.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BridgeError {
    /// Python did not start, or has no usable Salt.
    #[error("{0}")]
    Start(String),
    /// The Python process hung, ran out of memory or exited. The next request starts another one.
    #[error("{0}")]
    Process(String),
    /// The Python code raised an exception.
    #[error("{0}")]
    Salt(String),
}

impl Bridge {
    /// Creates a bridge. Python is not started until the first request.
    pub fn new(provider: Provider, settings: Settings, clock: Arc<dyn Clock>) -> Self {
        Self { provider, settings, clock, running: None }
    }

    /// Returns whether a Python process is already running. Such a process still holds whatever
    /// Salt's modules cached during earlier requests.
    pub fn is_warm(&self) -> bool {
        self.running.is_some()
    }

    /// Makes the next request send the minion's options, grains and pillar to Python again. This
    /// discards any changes that templates have made to Python's copy.
    pub fn reset_minion_data(&mut self) {
        if let Some((_, last_setup)) = &mut self.running {
            *last_setup = Value::Null;
        }
    }

    /// Runs `request` for `minion`, and starts Python first if it is not running.
    /// `peer` serves the files and function calls that Python asks for meanwhile.
    ///
    /// Fails if Python does not start or does not answer, or if it raises an exception.
    pub fn request(
        &mut self,
        minion: &Minion,
        request: &Request<'_>,
        peer: &dyn Peer,
    ) -> Result<Value, BridgeError> {
        let [options, grains, pillar] =
            [&minion.options, &minion.grains, &minion.pillar].map(to_lossless_json);
        let setup = json!({
            "do": "setup",
            "options": options,
            "grains": grains,
            "pillar": pillar,
            "local": peer.is_local(),
        });

        // Reuse the running process if there is one. Send the minion's data only if it has changed.
        let (mut process, last_setup) = match self.running.take() {
            Some(warm) => warm,
            None => (self.start(peer).map_err(BridgeError::Start)?, Value::Null),
        };
        if last_setup != setup {
            let result =
                process.exchange(&setup, peer, STARTUP_TIMEOUT).map_err(BridgeError::Process)?;
            result.map_err(BridgeError::Salt)?;
        }

        let timeout = Duration::from_secs(self.settings.timeout_seconds);
        let result =
            process.exchange(&json!(request), peer, timeout).map_err(BridgeError::Process)?;

        // Keep the process only if it is safe to reuse. Memory that this request leaked must not
        // push the next request over the limit. Killing the process group during a later request
        // must not kill a daemon that this request started.
        let has_daemon =
            matches!(request, Request::State { test: false, .. }) && process.has_running_children();
        if !has_daemon && process.resident_mib() <= self.settings.memory_mib / 2 {
            self.running = Some((process, setup));
        }

        result.map_err(BridgeError::Salt)
    }

    /// Starts Python and its provider. Fails with a message that says what to install.
    fn start(&self, peer: &dyn Peer) -> Result<PythonProcess, String> {
        let python = self.settings.python(self.provider).display();
        let start_error = |reason: String| match self.provider {
            Provider::Salt => format!(
                "cannot start the Salt bridge with {python}: {reason}; set salt_python to a \
                 Python that has Salt 3006 or newer"
            ),
            Provider::Standalone => format!(
                "cannot run the tree's Python with {python}: {reason}; install Python 3.6 or \
                 newer, or set salt_python to its path"
            ),
        };

        let start = json!({
            "do": "start",
            "environments": peer.tree().environments(),
            "own": peer.custom_module_files(),
            "asked": DAEMON_FUNCTIONS,
        });
        let mut process = PythonProcess::start(self.provider, &self.settings, self.clock.clone())
            .map_err(|error| start_error(error.to_string()))?;
        process.exchange(&start, peer, STARTUP_TIMEOUT).flatten().map_err(start_error)?;
        Ok(process)
    }
}
