//! Provides execution functions to templates that are rendered only to be checked, and records
//! where such a rendering may differ from a real one.

use crate::mine;
use parking_lot::Mutex;
use saltern_sls::{
    Decrypt, DecryptError, Error, ErrorKind, Host, Minion, RendererFailure, SlsSource,
};
use saltern_wire::Value;
use saltern_wire::function::Invocation;
use saltern_wire::target::{Target, TargetError, TargetKind};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The reason why masters never answer a minion's `mine.get` with the target type `pillar_pcre`.
const PILLAR_REGEX_REFUSAL: &str = "a minion cannot match pillar with a regular expression; give \
                                    the whole value with the target type pillar";

/// A wrapper around the provider of execution functions for templates (a `Host`), used when
/// templates are rendered only to be checked. It discards log messages and runs only permitted
/// functions.
pub struct OfflineHost {
    /// The real host that runs the permitted functions.
    host: Arc<dyn Host>,
    /// A function that returns whether the execution function with the given name may run. With
    /// `None`, all functions and renderers may.
    may_run: Option<fn(&str) -> bool>,
    /// Whether masters answer `mine.get`, so that their rules for targets by pillar apply.
    checks_mine: bool,
    /// Whether the templates are those of a pillar, in which PGP messages are decrypted.
    is_for_pillar: bool,
    pub(super) observations: Mutex<Observations>,
}

/// A record of the calls that templates have made to an [`OfflineHost`]. It shows whether a
/// rendering on the real host could have another result.
#[derive(Clone, Default)]
pub(super) struct Observations {
    /// The functions that are not available. A template may have called them, or only tested for
    /// them.
    pub missing_functions: BTreeSet<String>,
    /// The available functions that templates have called or tested for, apart from the renderer's.
    pub found_functions: BTreeSet<String>,
    /// The number of answers that came from this machine instead of the assessed one.
    pub local_answers: usize,
    /// The number of answers that were made up, such as an empty mine.
    pub placeholders: usize,
    /// The number of reads of the time or of a random number.
    pub draws: usize,
    /// The pillar targets that were passed to `mine.get`. Masters accept them only if their keys
    /// are in `pillar_target_keys`.
    pub pillar_targets: BTreeSet<String>,
}

impl OfflineHost {
    /// Creates a wrapper around `host` that runs only the functions for which `may_run` is true.
    pub fn new(host: Arc<dyn Host>, may_run: fn(&str) -> bool) -> Self {
        Self { may_run: Some(may_run), ..Self::unrestricted(host) }
    }

    /// Creates a wrapper around `host` that runs everything.
    pub(super) fn unrestricted(host: Arc<dyn Host>) -> Self {
        Self {
            host,
            may_run: None,
            checks_mine: false,
            is_for_pillar: false,
            observations: Mutex::default(),
        }
    }

    /// Sets whether the masters' rules for targets by pillar apply to `mine.get`.
    pub(super) fn with_mine_check(self, checks_mine: bool) -> Self {
        Self { checks_mine, ..self }
    }

    /// Makes this the host of pillar templates, which replaces PGP messages with a placeholder.
    pub(super) fn for_pillar(self) -> Self {
        Self { is_for_pillar: true, ..self }
    }

    /// Records that a template has looked for `function`.
    pub(super) fn record_lookup(&self, function: &str, is_available: bool) {
        let mut observations = self.observations.lock();
        if is_available {
            observations.found_functions.insert(function.into());
        } else if !function.starts_with("__filter__.") {
            observations.missing_functions.insert(function.into());
        }
    }

    /// Returns a copy of the observations so far.
    pub(super) fn observed(&self) -> Observations {
        self.observations.lock().clone()
    }
}

impl Host for OfflineHost {
    fn has_function(&self, function: &str) -> bool {
        let is_available = self.host.has_function(function);
        self.record_lookup(function, is_available);
        is_available
    }

    fn call(&self, call: Invocation) -> Result<Value, Error> {
        if call.function == "mine.get" {
            if self.checks_mine
                && let Some(target) = pillar_target(&call, 0)
            {
                if target.kind == TargetKind::PillarRegex {
                    return Err(Error::other(PILLAR_REGEX_REFUSAL));
                }
                self.observations.lock().pillar_targets.insert(target.expression);
            }
            self.observations.lock().placeholders += 1;
        } else {
            self.observations.lock().local_answers += 1;
        }

        let result = if self.may_run.is_none_or(|may_run| may_run(&call.function)) {
            self.host.call(call)
        } else {
            Err(Error::other("this function is not run during an offline check"))
        };

        // An error that says that the function needs stock Salt keeps its kind, because a real run
        // would have it too. Any other call might succeed in a real run.
        result.map_err(|error| {
            let kind = if error.needs_bridge() { error.kind } else { ErrorKind::Offline };
            Error { kind, ..error }
        })
    }

    fn needs_salt(
        &self,
        minion: &Minion,
        function: &str,
        call: &dyn Fn() -> Invocation,
    ) -> Result<bool, Error> {
        self.host.needs_salt(minion, function, call)
    }

    fn render(
        &self,
        minion: &Minion,
        sls: &SlsSource<'_>,
    ) -> Option<Result<Value, RendererFailure>> {
        if self.may_run.is_some() {
            return None;
        }
        self.observations.lock().local_answers += 1;
        self.host.render(minion, sls)
    }

    fn reacts_to_watch(&self, module: &str) -> bool {
        self.host.reacts_to_watch(module)
    }

    fn now(&self) -> jiff::ZonedDateTime {
        self.observations.lock().draws += 1;
        self.host.now()
    }

    fn random(&self) -> u64 {
        self.observations.lock().draws += 1;
        self.host.random()
    }

    fn log(&self, _: &str, _: &str) {}

    fn secrets(&self) -> Option<&saltern_sls::secrets::Secrets> {
        self.host.secrets()
    }

    fn decrypter(&self) -> Option<&dyn Decrypt> {
        self.is_for_pillar.then_some(self)
    }
}

impl Decrypt for OfflineHost {
    fn gpg(&self, _: &str) -> Result<Vec<u8>, DecryptError> {
        self.observations.lock().placeholders += 1;

        // Secrets are often decoded further, so this is "encrypted" in Base64.
        Ok("ZW5jcnlwdGVk".into())
    }

    fn is_minion(&self) -> bool {
        true
    }
}

/// Fails if a pillar template's `call` reads the mine with a target by pillar, which Salt allows
/// and masters do not. `first` is the index of the first positional argument of `mine.get`.
pub(super) fn refuse_pillar_target(call: &Invocation, first: usize) -> Result<(), Error> {
    match pillar_target(call, first) {
        Some(_) => Err(Error::other(TargetError::PillarIsPrivate.to_string())),
        None => Ok(()),
    }
}

/// Returns the target of a `call` of `mine.get`, if it is by pillar. `first` is the index of the
/// first positional argument of `mine.get`.
fn pillar_target(call: &Invocation, first: usize) -> Option<Target> {
    let text = |index: usize, name: &str| {
        call.arguments.get(first + index).or(call.keywords.get(name)).and_then(Value::as_str)
    };

    // `expr_form` is the name of `tgt_type` in older releases of Salt.
    let kind = text(2, "tgt_type").or_else(|| text(2, "expr_form")).and_then(TargetKind::from_name);
    let target = Target::new(kind.unwrap_or_default(), text(0, "tgt").unwrap_or_default());
    (mine::needs_pillar(&target) == Ok(true)).then_some(target)
}

/// Returns whether `error` is the refusal of a target by pillar. Only the message can tell, because
/// a template turns the kind of such an error into `Other`.
pub(super) fn is_pillar_target_refusal(error: &Error) -> bool {
    error.message.contains(&TargetError::PillarIsPrivate.to_string())
        || error.message.contains(PILLAR_REGEX_REFUSAL)
}
