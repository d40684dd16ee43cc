//! What a state function is: a look at the host, and the act that the look found necessary.
//!
//! ```text
//!   look(&Host, args) ─┬─ AsWanted
//!                      ├─ Differs(change) ─┬─ test=True: what it foretold
//!                      └─ Unknown(change) ─┴─ otherwise: act(&HostMut)
//! ```
//!
//! **Invariants.** A look gets a handle that cannot write, and is not told whether an act will
//! follow: `test=True` and a real run decide by the same code. What an earlier state may still
//! bring, such as a user or a directory, is missed by the act, not by the look.

use crate::host::{Host, HostMut};
use crate::{Args, FunctionError, UsageError};
use saltern_wire::catalog::{Parameter, usage};
use saltern_wire::{Map, StateResult, Value};
use serde_json::json;

/// Compares the host with what the arguments ask for.
pub type Look = fn(&Host, &Args) -> Looked;

/// What every look gives.
pub type Looked = Result<Found, FunctionError>;

/// One state function of the table.
#[derive(Clone, Copy)]
pub struct State {
    /// `module.function`.
    pub name: &'static str,
    /// What it makes sure of, in a line or a few.
    pub doc: &'static str,
    /// What it takes.
    pub parameters: &'static [Parameter],
    /// Its look.
    pub look: Look,
    /// Salt's `mod_watch`: its look when a watched state has changed.
    pub watch: Option<Look>,
}

/// What a look found.
pub enum Found {
    /// Nothing is to be done; the comment.
    AsWanted(String),
    /// The host differs from what is wanted.
    Differs(Change),
    /// Only acting shows whether anything changes, as with a command.
    Unknown(Change),
}

/// A change that has not been made yet.
pub struct Change {
    /// What `test=True` reports.
    pub foretold: StateResult,
    act: Box<Act>,
    trial: Option<Box<Act>>,
}

type Act = dyn FnOnce(&HostMut) -> Result<StateResult, FunctionError>;

impl State {
    /// One that does not react to `watch`.
    pub const fn new(
        name: &'static str,
        doc: &'static str,
        parameters: &'static [Parameter],
        look: Look,
    ) -> Self {
        Self { name, doc, parameters, look, watch: None }
    }

    /// The same with a look for when a watched state has changed.
    pub const fn on_watch(self, look: Look) -> Self {
        Self { watch: Some(look), ..self }
    }

    /// `name(parameters)`.
    pub fn usage(&self) -> String {
        usage(self.name, self.parameters)
    }

    /// Whether its signature names this parameter.
    pub fn takes(&self, name: &str) -> bool {
        self.parameters.iter().any(|parameter| parameter.is_single() && parameter.name == name)
    }

    /// Binds the arguments of a declaration to the parameters.
    ///
    /// Fails if a required argument is missing, or if an argument is unknown.
    pub fn bind(&self, arguments: &Map) -> Result<Args, UsageError> {
        Args::bind(self.parameters, &[], arguments)
            .map_err(|error| UsageError::new(self.name, self.parameters, &error))
    }

    /// Looks, and acts unless `test` is set.
    pub fn run(&self, host: &HostMut, arguments: &Map, test: bool) -> StateResult {
        self.run_look(self.look, host, arguments, test)
    }

    /// The same for a watched state that has changed; `None` if this function does not react to
    /// that.
    pub fn run_watch(&self, host: &HostMut, arguments: &Map, test: bool) -> Option<StateResult> {
        Some(self.run_look(self.watch?, host, arguments, test))
    }

    fn run_look(&self, look: Look, host: &HostMut, arguments: &Map, test: bool) -> StateResult {
        let args = self.bind(arguments).map_err(|error| error.to_string());
        let report = args.and_then(|args| {
            let report = look(host, &args)
                .and_then(|found| if test { found.test(host) } else { found.act(host) });
            report.map_err(|failure| self.explain(&failure))
        });
        report.unwrap_or_else(StateResult::failure)
    }

    fn explain(&self, failure: &FunctionError) -> String {
        failure.explain(self.name, self.parameters)
    }
}

impl Found {
    /// Nothing is to be done.
    pub fn as_wanted(comment: impl Into<String>) -> Looked {
        Ok(Self::AsWanted(comment.into()))
    }

    /// The host differs as `foretold` says, and `act` mends that.
    pub fn differs(
        foretold: StateResult,
        act: impl FnOnce(&HostMut) -> Result<StateResult, FunctionError> + 'static,
    ) -> Looked {
        Ok(Self::Differs(Change::new(StateResult { result: None, ..foretold }, act)))
    }

    /// The same where the look knows the `changes`. The comments are "SUBJECT is set to be VERB"
    /// and "SUBJECT has been VERB".
    pub fn to_be(
        subject: &str,
        verb: &str,
        changes: Value,
        act: impl FnOnce(&HostMut) -> Result<(), FunctionError> + 'static,
    ) -> Looked {
        let done = StateResult::new(format!("{subject} has been {verb}"), changes.clone());
        Self::differs(StateResult::new(format!("{subject} is set to be {verb}"), changes), |host| {
            act(host).map(|()| done)
        })
    }

    /// Only `act` can tell what changes.
    pub fn unknown(
        foretold: StateResult,
        act: impl FnOnce(&HostMut) -> Result<StateResult, FunctionError> + 'static,
    ) -> Looked {
        Ok(Self::Unknown(Change::new(StateResult { result: None, may_run: true, ..foretold }, act)))
    }

    /// Something is not there that an earlier state may still bring: `test=True` says so, and a
    /// real run fails.
    pub fn lacking(complaint: String) -> Looked {
        let comment =
            format!("{complaint}. This state will fail unless an earlier one provides it");
        Self::differs(StateResult::new(comment, json!({"pending": complaint})), |_| {
            Err(FunctionError::Failed(complaint))
        })
    }

    /// For a look that asks a program or a server, which an earlier state may still bring: its
    /// failure is [`Found::lacking`].
    pub fn or_lacking(looked: Looked) -> Looked {
        if let Err(FunctionError::Failed(complaint)) = looked {
            Self::lacking(complaint)
        } else {
            looked
        }
    }

    fn test(self, host: &HostMut) -> Result<StateResult, FunctionError> {
        let Self::Unknown(Change { trial: Some(trial), .. }) = self else {
            return Ok(self.foretell());
        };

        let report = trial(host)?;
        Ok(StateResult {
            result: report.result.filter(|good| !good || report.changes == json!({})),
            ..report
        })
    }

    /// What the look expects.
    pub fn foretell(self) -> StateResult {
        match self {
            Self::AsWanted(comment) => StateResult::unchanged(comment),
            Self::Differs(change) | Self::Unknown(change) => change.foretold,
        }
    }

    /// Makes the change, if there is one.
    pub fn act(self, host: &HostMut) -> Result<StateResult, FunctionError> {
        match self {
            Self::AsWanted(comment) => Ok(StateResult::unchanged(comment)),
            Self::Differs(change) | Self::Unknown(change) => host.change(|| (change.act)(host)),
        }
    }
}

impl Change {
    /// A change of which `test=True` reports exactly `foretold`.
    pub fn new(
        foretold: StateResult,
        act: impl FnOnce(&HostMut) -> Result<StateResult, FunctionError> + 'static,
    ) -> Self {
        Self { foretold, act: Box::new(act), trial: None }
    }

    /// Lets `test=True` run `trial`: a command of which the tree promises that it only tells what
    /// would change.
    pub fn with_trial(
        self,
        trial: impl FnOnce(&HostMut) -> Result<StateResult, FunctionError> + 'static,
    ) -> Self {
        Self { trial: Some(Box::new(trial)), ..self }
    }
}
