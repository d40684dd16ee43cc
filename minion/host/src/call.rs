//! What every function gets and gives.

use crate::ArgumentError;
use saltern_wire::catalog::{Parameter, usage};
use saltern_wire::io::Clock;
use saltern_wire::{JobId, Map, MinionId, Value};
use std::sync::Arc;

/// What a function may look at besides its arguments.
#[derive(Clone)]
pub struct Context {
    /// The minion.
    pub id: MinionId,
    /// The job, where the call has a supervisor of its own.
    pub job: Option<JobId>,
    /// Its grains.
    pub grains: Arc<Map>,
    /// The clocks.
    pub clock: Arc<dyn Clock>,
    /// Bytes of one stream of a command's output that are kept.
    pub output_bytes_max: usize,
}

/// A function's result.
#[derive(Debug, Clone, PartialEq)]
pub struct Returned {
    /// What it returns.
    pub value: Value,
    /// 0 for success.
    pub retcode: i32,
}

impl From<Value> for Returned {
    fn from(value: Value) -> Self {
        Self { value, retcode: 0 }
    }
}

/// Why a function has no result.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum FunctionError {
    /// Its arguments do not fit.
    #[error(transparent)]
    Arguments(ArgumentError),
    /// It could not do what was asked.
    #[error("{0}")]
    Failed(String),
}

impl FunctionError {
    /// The message for the operator who called `function`: wrong arguments come with the usage.
    pub fn explain(&self, function: &str, parameters: &[Parameter]) -> String {
        match self {
            Self::Failed(text) => text.clone(),
            Self::Arguments(error) => UsageError::new(function, parameters, error).to_string(),
        }
    }
}

/// The error for arguments that do not fit a function, with the usage of that function.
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

/// What every function gives.
pub type Outcomes = Result<Returned, FunctionError>;
