//! The context, result and error types that all execution functions share.

use crate::{ArgumentError, Reference};
use saltern_wire::catalog::{Parameter, usage};
use saltern_wire::io::Clock;
use saltern_wire::{JobId, Map, MinionId, Value};
use std::sync::Arc;

/// The information that an execution function gets in addition to its arguments.
#[derive(Clone)]
pub struct Context {
    /// The minion's ID.
    pub id: MinionId,
    /// The job's ID, if the call runs in a separate process that supervises the job, and not inside
    /// the minion daemon.
    pub job: Option<JobId>,
    /// The minion's grains.
    pub grains: Arc<Map>,
    /// The source of wall-clock and monotonic time.
    pub clock: Arc<dyn Clock>,
    /// The maximum number of bytes retained from each of a command's stdout and stderr.
    pub output_bytes_max: usize,
    /// The documentation of the built-in functions.
    pub reference: Reference,
}

/// The return value and return code of an execution function.
#[derive(Debug, Clone, PartialEq)]
pub struct FunctionOutput {
    /// The function's return value.
    pub value: Value,
    /// The return code, which is 0 for success.
    pub retcode: i32,
}

impl From<Value> for FunctionOutput {
    fn from(value: Value) -> Self {
        Self { value, retcode: 0 }
    }
}

/// The error of an execution function or state function.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum FunctionError {
    /// The arguments are invalid.
    #[error(transparent)]
    Arguments(ArgumentError),
    /// The function could not do its work. Contains the message for the operator.
    #[error("{0}")]
    Failed(String),
}

impl FunctionError {
    /// Formats this error for the operator who called `function`. An argument error includes the
    /// function's usage.
    pub fn to_message(&self, function: &str, parameters: &[Parameter]) -> String {
        match self {
            Self::Failed(text) => text.clone(),
            Self::Arguments(error) => UsageError::new(function, parameters, error).to_string(),
        }
    }
}

/// An argument error together with the usage of the function that was called.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{problem}. Usage: {usage}")]
pub struct UsageError {
    /// The description of the mistake, which names the function.
    pub problem: String,
    /// The signature of the function, as `name(parameters)`.
    pub usage: String,
}

impl UsageError {
    pub(crate) fn new(function: &str, parameters: &[Parameter], error: &ArgumentError) -> Self {
        Self {
            problem: format!("Passed invalid arguments to {function}: {error}"),
            usage: usage(function, parameters),
        }
    }
}

impl From<ArgumentError> for FunctionError {
    fn from(error: ArgumentError) -> Self {
        Self::Arguments(error)
    }
}

impl From<saltern_system::curl::InvalidOption> for FunctionError {
    fn from(error: saltern_system::curl::InvalidOption) -> Self {
        Self::Arguments(ArgumentError(error.to_string()))
    }
}

/// The result of an execution function.
pub type FunctionResult = Result<FunctionOutput, FunctionError>;
