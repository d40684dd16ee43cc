//! Provides execution functions to templates that are rendered only to be checked, which must have
//! no side effects.

use parking_lot::Mutex;
use saltern_sls::pillar::{HOST_FUNCTIONS, MINE_FUNCTIONS, RUNNER_FUNCTIONS};
use saltern_sls::{Decrypt, DecryptError, Error, ErrorKind, Host, Minion, Renderer};
use saltern_wire::Value;
use saltern_wire::function::Invocation;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The suffix of the error message for a function call that might succeed in a real run.
const OFFLINE_NOTE: &str = "(this can be checked only by a run on the minion)";

/// A wrapper around the provider of execution functions for templates (a `Host`), used when
/// templates are rendered only to be checked. It discards log messages and runs only permitted
/// functions.
pub struct OfflineHost {
    /// The real host that runs the permitted functions.
    pub host: Arc<dyn Host>,
    /// A function that returns whether the execution function with the given name may run.
    pub may_run: fn(&str) -> bool,
    /// Whether this host imitates a master that renders pillar. It then offers only the few
    /// functions that masters have, and accepts encrypted values without decrypting them.
    pub for_pillar: bool,
    /// The functions that were looked up and are not available.
    missing_functions: Mutex<BTreeSet<String>>,
}

impl OfflineHost {
    /// Creates a wrapper around `host`. The arguments are described at the fields of the same
    /// names.
    pub fn new(host: Arc<dyn Host>, may_run: fn(&str) -> bool, for_pillar: bool) -> Self {
        Self { host, may_run, for_pillar, missing_functions: Mutex::default() }
    }

    /// Returns the functions that were looked up so far and are not available. A template may have
    /// called them, or only tested for them.
    pub(super) fn missing_functions(&self) -> BTreeSet<String> {
        self.missing_functions.lock().clone()
    }
}

impl Host for OfflineHost {
    fn has_function(&self, function: &str) -> bool {
        let is_available = if self.for_pillar {
            Renderer::has_function(function)
                || MINE_FUNCTIONS.contains(&function)
                || RUNNER_FUNCTIONS.contains(&function)
                || HOST_FUNCTIONS.contains(&function)
        } else {
            self.host.has_function(function)
        };

        if !is_available {
            self.missing_functions.lock().insert(function.into());
        }
        is_available
    }

    fn call(&self, call: Invocation) -> Result<Value, Error> {
        let result = if (self.may_run)(&call.function) {
            self.host.call(call)
        } else {
            Err(Error::other("this function is not run during an offline check"))
        };

        result.map_err(|error| {
            // An error that says that the function needs stock Salt keeps its kind, because a real
            // run would have it too. Any other call might succeed in a real run.
            let kind = if error.needs_bridge() { error.kind } else { ErrorKind::Offline };
            let message = format!("{} {OFFLINE_NOTE}", error.message);
            Error { kind, message, ..error }
        })
    }

    fn needs_salt(
        &self,
        minion: &Minion,
        function: &str,
        call: &dyn Fn() -> Invocation,
    ) -> Result<bool, Error> {
        if self.for_pillar { Ok(false) } else { self.host.needs_salt(minion, function, call) }
    }

    fn now(&self) -> jiff::ZonedDateTime {
        self.host.now()
    }

    fn random(&self) -> u64 {
        self.host.random()
    }

    fn log(&self, _: &str, _: &str) {}

    fn secrets(&self) -> Option<&saltern_sls::secrets::Secrets> {
        self.host.secrets()
    }

    fn decrypter(&self) -> Option<&dyn Decrypt> {
        self.for_pillar.then_some(self)
    }
}

impl Decrypt for OfflineHost {
    fn gpg(&self, _: &str) -> Result<Vec<u8>, DecryptError> {
        Ok("encrypted".into())
    }

    fn sops(&self, file: &str) -> Result<Vec<u8>, DecryptError> {
        Ok(file.into())
    }
}
