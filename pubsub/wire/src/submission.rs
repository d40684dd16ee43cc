//! The request for a job, as operators and reaction files make it.

use crate::batch::Batch;
use crate::plan::{APPLY_PLAN, AT_KEYWORD, OWN_ENVIRONMENTS, PLAN, PlanId, STAGED_KEYWORD};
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

impl SubmitJobRequest {
    /// Creates a request with unparsed arguments, the default lifetime and no batch.
    pub fn from_words(target: Target, function: &str, raw_arguments: Vec<String>) -> Self {
        Self {
            target,
            function: function.into(),
            arguments: Vec::new(),
            keywords: Map::new(),
            raw_arguments,
            ttl_ms: None,
            batch: None,
            subset: None,
            follow: false,
            returners: Vec::new(),
        }
    }

    /// Creates the request for a state run with `function`. Each of `words` is an SLS name or an
    /// option such as `saltenv=dev`. The names are joined into one comma-separated argument.
    pub fn state_run(target: Target, function: &str, words: Vec<String>) -> Self {
        let (mut arguments, names): (Vec<String>, Vec<String>) =
            words.into_iter().partition(|word| word.contains('='));
        if !names.is_empty() {
            arguments.push(names.join(","));
        }
        Self::from_words(target, function, arguments)
    }

    /// Creates the request that makes a plan. `words` are those of [`Self::state_run`]. With
    /// `leftovers`, the plan also lists what the states no longer mention. `at` selects an earlier
    /// revision of the state tree.
    pub fn plan(target: Target, words: Vec<String>, leftovers: bool, at: Option<&str>) -> Self {
        let mut request = Self::state_run(target, PLAN, words);
        request.raw_arguments.extend(leftovers.then(|| "leftovers=True".to_owned()));
        request.raw_arguments.extend(at.map(|at| format!("{AT_KEYWORD}={at}")));
        request
    }

    /// Lets a plan use the newest staged revisions of its own environments if `own` is set, and
    /// those of the `others`, which are written as `TREE/NAME`.
    #[must_use]
    pub fn with_staged(mut self, own: bool, others: &[String]) -> Self {
        let own = own.then_some(OWN_ENVIRONMENTS);
        let names: Vec<&str> = own.into_iter().chain(others.iter().map(String::as_str)).collect();
        if !names.is_empty() {
            self.raw_arguments.push(format!("{STAGED_KEYWORD}={}", names.join(",")));
        }
        self
    }

    /// Creates the request that applies `plan` to those of its minions that match `target`.
    pub fn apply_plan(target: Target, plan: PlanId) -> Self {
        Self::from_words(target, APPLY_PLAN, vec![plan.to_string()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_joins_its_sls_names_and_passes_its_options_as_keywords() {
        let words = ["nginx", "saltenv=dev", "vpn"].map(str::to_owned).to_vec();

        let request = SubmitJobRequest::plan(Target::glob("*"), words, true, Some("3"));

        assert_eq!(request.function, PLAN);
        assert_eq!(request.raw_arguments, ["saltenv=dev", "nginx,vpn", "leftovers=True", "at=3"]);
    }
}
