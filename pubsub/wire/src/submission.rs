//! The request for a job, as operators and reaction files make it.

use crate::batch::Batch;
use crate::target::Target;
use crate::{Map, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request to submit a job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Submit")]
pub struct SubmitJobRequest {
    /// The minions to run the job on.
    pub target: Target,
    /// The function to run, as `module.function`.
    pub function: String,
    /// Positional arguments.
    #[serde(default)]
    pub arguments: Vec<Value>,
    /// Keyword arguments.
    #[serde(default)]
    pub keywords: Map,
    /// The arguments as typed on a command line, as an alternative to `arguments` and `keywords`.
    /// The master parses them according to the function's parameters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub raw_arguments: Vec<String>,
    /// The time during which minions may accept the job, in milliseconds. In a batch, it starts
    /// when a minion gets its slot. The default is the setting `job_ttl_ms`.
    #[serde(default)]
    pub ttl_ms: Option<u64>,
    /// The options for running the job on a limited number of minions at a time. If absent, the job
    /// goes to all minions at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<Batch>,
    /// The number of matching minions to pick at random. If absent, the job runs on all matching
    /// minions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subset: Option<u32>,
    /// Whether the minions record the output of the job's commands while they run, so that `GET
    /// /v1/jobs/{jid}/output` can stream it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follow: bool,
    /// The names of the returners that get the job's returns, like Salt's `--return`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub returners: Vec<String>,
}
