//! What a reaction file asks for, once it is rendered.

use crate::runner::RunnerCall;
use crate::submission::SubmitJobRequest;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum number of actions in the reaction to one event.
pub const REACTION_ACTIONS_MAX: usize = 64;

/// The function with which a reaction file in Salt checks the signature of a webhook's request.
pub const SIGNATURE_FUNCTION: &str = "hashutil.github_signature";

/// The message for a reaction file that calls [`SIGNATURE_FUNCTION`].
pub const REMOVE_SIGNATURE_CHECK: &str = "hashutil.github_signature cannot succeed, because the \
    event of a webhook has no signature; remove the check, which the master makes itself for a \
    webhook that you create with `saltern event webhook create NAME --kind github`";

/// The result of rendering one reaction file for one event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RenderedFile {
    /// The file, as a `salt://` URL or a path in the reactor tree.
    pub file: String,
    /// The file's calls in their written order, or an error message that names the line.
    pub calls: Result<Vec<RenderedCall>, String>,
}

/// One call in a rendered reaction file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RenderedCall {
    /// The ID of the call in its file.
    pub id: String,
    /// The line of the ID in the file, starting at 1. A file in Python has every call at line 1.
    pub line: usize,
    /// The call, or the reason why it is invalid. An invalid call does not stop the others.
    pub request: Result<Request, String>,
}

/// The call that a reaction file asks for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// A job on minions (`local` or `cmd`).
    Job(Box<SubmitJobRequest>),
    /// A function on the masters (`runner` or `wheel`).
    Runner(RunnerCall),
}
