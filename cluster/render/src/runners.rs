//! The interface through which templates on a master call runner and wheel functions.
//!
//! A template may be rendered more than once, so it can call only functions that read.

use futures::future::BoxFuture;
use saltern_api_types::ApiError;
use saltern_model::access::Grant;
use saltern_wire::Value;
use saltern_wire::runner::RunnerCall;

/// The runner and wheel functions that only read.
pub trait ReadingRunners: Send + Sync {
    /// Runs `call`, and returns the part of its result that `grant` may see.
    ///
    /// Fails with a message for the template's author if the function does more than read, and with
    /// `Busy` or `NoQuorum` if a later attempt may succeed.
    fn read(&self, call: RunnerCall, grant: Grant) -> BoxFuture<'static, Result<Value, ApiError>>;

    /// Runs `call` for a pillar template, which sees what a viewer sees.
    ///
    /// Fails like [`Self::read`], and if `call` has a target by pillar. Matching such a target
    /// would make every pillar depend on all the others.
    fn read_for_pillar(&self, call: RunnerCall) -> BoxFuture<'static, Result<Value, ApiError>>;
}
