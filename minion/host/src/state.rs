//! State functions and their two phases. The check phase compares the host with the desired state.
//! If a change is needed, the check returns a prediction of the result and a closure that applies
//! the change.
//!
//! ```text
//!   check(&Host, args) ─┬─ InSync
//!                       ├─ NeedsChange(change) ─┬─ test=True: report the prediction
//!                       └─ MayChange(change) ───┴─ otherwise: apply(&HostMut)
//! ```
//!
//! **Invariants.** A check gets a handle that cannot write, and has no way to find out whether the
//! change will be applied. `test=True` and a real run therefore make their decisions with the same
//! code. If something is missing that an earlier state could still create, such as a user or a
//! directory, the apply phase fails and the check does not.

use crate::host::{Host, HostMut};
use crate::undo::Intent;
use crate::{Args, FunctionError, UsageError, flags};
use saltern_wire::catalog::{Parameter, usage};
use saltern_wire::{Map, StateResult, Value};
use serde_json::json;

/// The check phase of a state function. It compares the host with the desired state that the
/// arguments describe.
pub type CheckFn = fn(&Host, &Args) -> CheckResult;

/// The result of the check phase of a state function.
pub type CheckResult = Result<CheckOutcome, FunctionError>;

/// The definition of one state function, such as `file.managed`.
#[derive(Clone, Copy)]
pub struct StateFunction {
    /// The function's name, as `module.function`.
    pub name: &'static str,
    /// The function's parameters.
    pub parameters: &'static [Parameter],
    /// The function's check phase.
    pub check: CheckFn,
    /// The check phase to use when a watched state has changed, like Salt's `mod_watch`. `None` if
    /// the function does not react to `watch`.
    pub watch: Option<CheckFn>,
}

/// The conclusion of a state's check phase: whether the host needs a change, and how to make it.
pub enum CheckOutcome {
    /// The host is already in the desired state. Contains the comment to report.
    InSync(String),
    /// The host differs from the desired state.
    NeedsChange(Change),
    /// Only applying the state can show whether anything changes, as with running a command.
    MayChange(Change),
}

/// A change to the host that a state's check has prepared but that has not been applied yet.
pub struct Change {
    /// The predicted result, which `test=True` reports.
    pub predicted: StateResult,
    /// The closure that makes the change.
    apply: Box<ApplyFn>,
    /// The closure that `test=True` runs instead of reporting `predicted`, if there is one.
    dry_run: Option<Box<ApplyFn>>,
}

/// The apply phase of a state function. It changes the host and returns the state's result.
type ApplyFn = dyn FnOnce(&HostMut) -> Result<StateResult, FunctionError>;

impl StateFunction {
    /// Creates a state function that does not react to `watch`.
    pub const fn new(name: &'static str, parameters: &'static [Parameter], check: CheckFn) -> Self {
        Self { name, parameters, check, watch: None }
    }

    /// Sets the check to run when a watched state has changed.
    pub const fn on_watch(self, check: CheckFn) -> Self {
        Self { watch: Some(check), ..self }
    }

    /// Returns the function's signature, as `name(parameters)`.
    pub fn usage(&self) -> String {
        usage(self.name, self.parameters)
    }

    /// Returns whether the function declares and implements a parameter called `name`. `*args` and
    /// `**kwargs` do not count.
    pub fn has_parameter(&self, name: &str) -> bool {
        let mut obeyed = self.parameters.iter().filter(|parameter| parameter.is_obeyed());
        obeyed.any(|parameter| parameter.is_single() && parameter.name == name)
    }

    /// Binds the arguments of a state declaration to the function's parameters, and converts its
    /// [`flags`] to booleans.
    ///
    /// Fails if a required argument is missing, or if an argument is unknown.
    pub fn bind(&self, arguments: &Map) -> Result<Args, UsageError> {
        let mut args = Args::bind(self.parameters, &[], arguments)
            .map_err(|error| UsageError::new(self.name, self.parameters, &error))?;
        for flag in flags::conversions(self.parameters, arguments) {
            args = args.with(flag.name, flag.value);
        }
        Ok(args)
    }

    /// Checks the host and, unless `test` is set, applies the necessary change. An error is
    /// reported as a failed result.
    pub fn run(&self, host: &HostMut, arguments: &Map, test: bool) -> StateResult {
        self.run_check(self.check, host, arguments, test)
    }

    /// Runs the function's reaction to a change in a watched state. Nothing is applied if `test` is
    /// set.
    ///
    /// Returns `None` if this function does not react to `watch`.
    pub fn run_watch(&self, host: &HostMut, arguments: &Map, test: bool) -> Option<StateResult> {
        Some(self.run_check(self.watch?, host, arguments, test))
    }

    /// Binds `arguments`, runs `check`, and then predicts or applies the change, depending on
    /// `test`.
    fn run_check(
        &self,
        check: CheckFn,
        host: &HostMut,
        arguments: &Map,
        test: bool,
    ) -> StateResult {
        let args = match self.bind(arguments) {
            Ok(args) => args,
            Err(usage_error) => return StateResult::failure(usage_error.to_string()),
        };

        check(host, &args)
            .and_then(|outcome| if test { outcome.dry_run(host) } else { outcome.apply(host) })
            .unwrap_or_else(|error| StateResult::failure(self.error_message(&error)))
    }

    fn error_message(&self, error: &FunctionError) -> String {
        error.to_message(self.name, self.parameters)
    }
}

impl CheckOutcome {
    /// Reports that the host is already in the desired state. Never fails.
    pub fn in_sync(comment: impl Into<String>) -> CheckResult {
        Ok(Self::InSync(comment.into()))
    }

    /// Reports that the host needs a change. `test=True` shows `predicted`, and a real run calls
    /// `apply`.
    pub fn needs_change(
        predicted: StateResult,
        apply: impl FnOnce(&HostMut) -> Result<StateResult, FunctionError> + 'static,
    ) -> CheckResult {
        Ok(Self::NeedsChange(Change::new(StateResult { result: None, ..predicted }, apply)))
    }

    /// Reports that the host needs a change whose `changes` are known in advance.
    ///
    /// The state's comment is "SUBJECT is set to be VERB" under `test=True`, and "SUBJECT has been
    /// VERB" after `apply` has succeeded.
    pub fn known_change(
        subject: &str,
        verb: &str,
        changes: Value,
        apply: impl FnOnce(&HostMut) -> Result<(), FunctionError> + 'static,
    ) -> CheckResult {
        let done = StateResult::new(format!("{subject} has been {verb}"), changes.clone());
        Self::needs_change(
            StateResult::new(format!("{subject} is set to be {verb}"), changes),
            |host| apply(host).map(|()| done),
        )
    }

    /// Reports that only running `apply` can show what changes. `test=True` shows `predicted`.
    pub fn may_change(
        predicted: StateResult,
        apply: impl FnOnce(&HostMut) -> Result<StateResult, FunctionError> + 'static,
    ) -> CheckResult {
        Ok(Self::MayChange(Change::new(
            StateResult { result: None, may_run: true, ..predicted },
            apply,
        )))
    }

    /// Reports that a prerequisite is missing, which an earlier state could still provide.
    /// `test=True` reports a pending change with a warning, and a real run fails with `problem`.
    pub fn missing_prerequisite(problem: String) -> CheckResult {
        let comment = format!("{problem}. This state will fail unless an earlier one provides it");
        Self::needs_change(StateResult::new(comment, json!({"pending": problem})), |_| {
            Err(FunctionError::Failed(problem))
        })
    }

    /// Converts a [`FunctionError::Failed`] from a check into
    /// [`CheckOutcome::missing_prerequisite`], and passes other results through.
    ///
    /// Use this for a check that queries a program or server that an earlier state could still
    /// install.
    pub fn or_missing_prerequisite(result: CheckResult) -> CheckResult {
        if let Err(FunctionError::Failed(problem)) = result {
            Self::missing_prerequisite(problem)
        } else {
            result
        }
    }

    /// Adds `warning` to the predicted and the real result. A state that needs no change reports no
    /// warning.
    pub fn with_warning(self, warning: &'static str) -> Self {
        self.map_result(move |mut result| {
            result.warnings.push(warning.into());
            result
        })
    }

    /// Passes the predicted and the real result of a change through `edit`.
    pub fn map_result(self, edit: impl Fn(StateResult) -> StateResult + 'static) -> Self {
        let wrap = |Change { predicted, apply, dry_run }| Change {
            predicted: edit(predicted),
            apply: Box::new(move |host: &HostMut| apply(host).map(edit)),
            dry_run,
        };
        match self {
            Self::InSync(comment) => Self::InSync(comment),
            Self::NeedsChange(change) => Self::NeedsChange(wrap(change)),
            Self::MayChange(change) => Self::MayChange(wrap(change)),
        }
    }

    /// Returns the state's result for `test=True`. This is the predicted result, unless a
    /// `MayChange` has a dry-run closure, which is then run to get the result.
    fn dry_run(self, host: &HostMut) -> Result<StateResult, FunctionError> {
        let Self::MayChange(Change { dry_run: Some(dry_run), .. }) = self else {
            return Ok(self.into_prediction());
        };

        let report = dry_run(host)?;

        // A successful dry run that reports changes has the result `None`, as those changes are
        // still pending.
        Ok(StateResult {
            result: report.result.filter(|succeeded| !succeeded || report.changes == json!({})),
            ..report
        })
    }

    /// Returns the predicted result, without running anything.
    pub fn into_prediction(self) -> StateResult {
        match self {
            Self::InSync(comment) => StateResult::unchanged(comment),
            Self::NeedsChange(change) | Self::MayChange(change) => change.predicted,
        }
    }

    /// Applies the change, if one is needed, and returns the state's result.
    ///
    /// Fails if the run was stopped or the change fails.
    pub fn apply(self, host: &HostMut) -> Result<StateResult, FunctionError> {
        match self {
            Self::InSync(comment) => Ok(StateResult::unchanged(comment)),
            Self::NeedsChange(change) | Self::MayChange(change) => {
                host.change_as(Intent::Apply, || (change.apply)(host))
            }
        }
    }
}

impl Change {
    /// Creates a change for which `test=True` reports exactly `predicted`, and a real run calls
    /// `apply`.
    pub fn new(
        predicted: StateResult,
        apply: impl FnOnce(&HostMut) -> Result<StateResult, FunctionError> + 'static,
    ) -> Self {
        Self { predicted, apply: Box::new(apply), dry_run: None }
    }

    /// Makes `test=True` run `dry_run`. Use this for a command that the SLS author declares to only
    /// report what would change.
    pub fn with_dry_run(
        self,
        dry_run: impl FnOnce(&HostMut) -> Result<StateResult, FunctionError> + 'static,
    ) -> Self {
        Self { dry_run: Some(Box::new(dry_run)), ..self }
    }
}
