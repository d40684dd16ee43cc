//! The bridge: stock Salt's own modules and renderers in a warm Python process, for what is not
//! built in.
//!
//! ```text
//!   minion or master                               salt_bridge.py          one JSON object a line, on a socket pair
//!   {"do": "start"} {"do": "setup"}         ──▶                            once; setup again when the minion's data changes
//!   {"do": "state", "low": …}               ──▶
//!                                           ◀──    {"file": …}  {"list": …}  {"call": …}      answered by the Peer
//!                                           ◀──    {"done": {"result": …, "log": …}}
//! ```
//!
//! **Invariants.** No process starts before the first request. A request that hangs, outgrows its
//! memory or ends Python fails alone: the process group is killed, and the next request starts
//! another. No request is ever repeated. The process and its directory end with the [`Bridge`],
//! also if the caller is killed.
//!
//! **Caveats.** It is no sandbox: a module has the rights of the caller. What modules keep in
//! `__context__` is lost with a process. Keys that are numbers arrive in Python as they are, and
//! come back as text.

mod answer;
mod process;
mod protocol;
mod tree;

pub use answer::{Said, state_report};
pub use protocol::{Request, exact};
pub use tree::{OwnPython, Peer};

use process::Process;
use saltern_sls::Minion;
use saltern_wire::Value;
use saltern_wire::io::Clock;
use saltern_wire::target::Glob;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The Python of Salt's own packages.
const PACKAGED_PYTHON: &str = "/opt/saltstack/salt/bin/python3";

/// How long importing Salt and finding grains may take on a busy host. A quiet one needs a second.
const START_TIME_MAX: Duration = Duration::from_secs(120);

/// Salt's functions that need its daemons. Where Python calls one, [`Peer::call`] answers.
const OF_DAEMONS: [&str; 7] =
    ["mine.*", "publish.*", "event.*", "cp.push*", "schedule.*", "beacons.*", "saltutil.*"];

/// Which Salt runs, and within which limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// `salt_python`: a Python that has the package `salt`.
    pub python: Option<PathBuf>,
    /// `salt_bridge_timeout_seconds`: how long one request may take.
    pub timeout_seconds: u64,
    /// `salt_bridge_memory_mib`: the resident memory that Python may have. Programs that it starts
    /// are not counted.
    pub memory_mib: u64,
}

/// One Python process, started when it is needed. Its methods block.
pub struct Bridge {
    settings: Settings,
    clock: Arc<dyn Clock>,
    /// The process, and the last `setup` that it took.
    warm: Option<(Process, Value)>,
}

impl Default for Settings {
    fn default() -> Self {
        Self { python: None, timeout_seconds: 3600, memory_mib: 1024 }
    }
}

impl Settings {
    /// The Python that is set, else that of Salt's packages, else the system's.
    pub fn python(&self) -> &Path {
        let usual = || {
            Path::new(if Path::new(PACKAGED_PYTHON).exists() { PACKAGED_PYTHON } else { "python3" })
        };
        self.python.as_deref().unwrap_or_else(usual)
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
    /// Salt raised an exception.
    #[error("{0}")]
    Salt(String),
}

impl Bridge {
    /// A bridge without a process.
    pub fn new(settings: Settings, clock: Arc<dyn Clock>) -> Self {
        Self { settings, clock, warm: None }
    }

    /// Whether there is a process, which remembers earlier requests.
    pub fn is_warm(&self) -> bool {
        self.warm.is_some()
    }

    /// Lets the next request find the minion's data as it is given, whatever templates have changed
    /// in it.
    pub fn forget_minion(&mut self) {
        if let Some((_, taken)) = &mut self.warm {
            *taken = Value::Null;
        }
    }

    /// Runs `request` in Salt for `minion`, and starts Python first if it is not running.
    ///
    /// Fails if Python does not start or does not answer, or if Salt raises an exception.
    pub fn request(
        &mut self,
        minion: &Minion,
        request: &Request<'_>,
        peer: &dyn Peer,
    ) -> Result<Value, BridgeError> {
        let [options, grains, pillar] =
            [&minion.options, &minion.grains, &minion.pillar].map(exact);
        let setup = json!({"do": "setup", "options": options, "grains": grains, "pillar": pillar, "local": peer.is_local()});
        let (mut process, taken) = match self.warm.take() {
            Some(warm) => warm,
            None => (self.start(peer).map_err(BridgeError::Start)?, Value::Null),
        };
        if taken != setup {
            let result =
                process.exchange(&setup, peer, START_TIME_MAX).map_err(BridgeError::Process)?;
            result.map_err(BridgeError::Salt)?;
        }

        let timeout = Duration::from_secs(self.settings.timeout_seconds);
        let result =
            process.exchange(&json!(request), peer, timeout).map_err(BridgeError::Process)?;

        // What this request leaked must not be what ends the next one, and the next one must not
        // end a daemon that this one started.
        let has_daemon =
            matches!(request, Request::State { test: false, .. }) && process.has_left_programs();
        if !has_daemon && process.resident_mib() <= self.settings.memory_mib / 2 {
            self.warm = Some((process, setup));
        }

        result.map_err(BridgeError::Salt)
    }

    fn start(&self, peer: &dyn Peer) -> Result<Process, String> {
        let unusable = |cause: String| {
            let python = self.settings.python().display();
            format!(
                "the bridge cannot start with {python}: {cause}; \
                 set salt_python to a Python that has Salt 3006 or newer"
            )
        };

        let start = json!({"do": "start", "environments": peer.tree().environments(), "own": peer.own_files(), "asked": OF_DAEMONS});
        let mut process = Process::start(&self.settings, self.clock.clone())
            .map_err(|error| unusable(error.to_string()))?;
        process.exchange(&start, peer, START_TIME_MAX).flatten().map_err(unusable)?;
        Ok(process)
    }
}

/// Whether an execution function needs Salt's own master or minion, so that the bridge cannot run
/// it either.
pub fn needs_daemons(function: &str) -> bool {
    !function.starts_with("saltutil.refresh_")
        && OF_DAEMONS.iter().any(|pattern| Glob::new(pattern).matches(function))
}
