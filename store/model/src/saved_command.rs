//! Saved jobs: requests for jobs that the cluster stores under a name, so that operators can
//! run them again.
//!
//! A saved job grants nothing. A client runs one by submitting its job with the client's own
//! token, and the target is resolved at that time.

use crate::access::Grant;
use saltern_wire::codec::Encoded;
use saltern_wire::submission::SubmitJobRequest;
use saltern_wire::target::TargetKind;
use saltern_wire::word::{WordError, WordKind, check_word};
use saltern_wire::{LogicalTime, MinionId, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum number of saved jobs. All of them are listed in one response.
pub const SAVED_COMMANDS_MAX: usize = 256;

/// The maximum length of a saved job's description, in bytes. It is one line of a table.
pub const DESCRIPTION_BYTES_MAX: usize = 200;

/// The maximum size of a saved job's request as JSON, in bytes. With percent-encoding, it still
/// fits into the URL of the web UI's form.
const JOB_JSON_BYTES_MAX: usize = 8 * 1024;

/// A request to save a job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SaveJobRequest {
    /// The unique name of the saved job.
    pub name: String,
    /// One line that says what the saved job is for.
    #[serde(default)]
    pub description: String,
    /// The job, as for `POST /v1/jobs`. It cannot have `ttl_ms`, `subset` or `batch.minions_min`.
    pub job: SubmitJobRequest,
    /// Whether to replace a saved job of the same name.
    #[serde(default)]
    pub replace: bool,
}

/// A request for a job that the cluster stores under a name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SavedJob {
    /// The unique name of the saved job.
    pub name: String,
    /// One line that says what the saved job is for. It may be empty.
    pub description: String,
    /// The job. To run it, send this to `POST /v1/jobs`.
    pub job: SubmitJobRequest,
    /// The cluster time at which the job was saved.
    pub saved: LogicalTime,
    /// The name of the admin who saved the job.
    pub saved_by: String,
}

impl Encoded for SavedJob {
    const KIND: u8 = 246;
}

/// The reason why a job cannot be saved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum SaveCommandError {
    /// The name is not a plain word. The value is the explanation.
    #[error(transparent)]
    Name(WordError),
    /// The description is too long, or has more than one line.
    #[error(
        "invalid description of the saved job; write one line of at most \
         {DESCRIPTION_BYTES_MAX} bytes"
    )]
    Description,
    /// The job has this many bytes as JSON, which is too many.
    #[error(
        "the job has {0} bytes, but a saved job may have only {JOB_JSON_BYTES_MAX}; put the \
         script into the state tree, and save a call of cmd.script"
    )]
    TooLarge(usize),
    /// The job has this option, which the web UI could neither show nor obey.
    #[error("a saved job cannot have the option {0}; remove it from the job")]
    Option(String),
}

impl SaveJobRequest {
    /// Checks the name, the description, and the size and options of the job.
    ///
    /// Fails with the first of them that is invalid.
    pub fn check(&self) -> Result<(), SaveCommandError> {
        check_word(WordKind::SavedCommandName, &self.name).map_err(SaveCommandError::Name)?;
        if self.description.len() > DESCRIPTION_BYTES_MAX
            || self.description.contains(char::is_control)
        {
            return Err(SaveCommandError::Description);
        }

        let job = &self.job;
        for (option, is_set) in [
            ("ttl_ms", job.ttl_ms.is_some()),
            ("subset", job.subset.is_some()),
            ("batch.minions_min", job.batch.is_some_and(|batch| batch.minions_min > 0)),
        ] {
            if is_set {
                return Err(SaveCommandError::Option(option.into()));
            }
        }

        let bytes = serde_json::to_vec(job).map_or(usize::MAX, |json| json.len());
        if bytes > JOB_JSON_BYTES_MAX {
            return Err(SaveCommandError::TooLarge(bytes));
        }
        Ok(())
    }
}

impl SavedJob {
    /// Returns whether a token with `grant` may read this saved job.
    ///
    /// The target and the arguments can reveal something about any minion. A token that is limited
    /// to some minions therefore sees a job only if its target is one of the token's own
    /// patterns, or consists of ids that the token may read.
    pub fn is_readable_with(&self, grant: &Grant) -> bool {
        let scope = grant.read_scope();
        if scope.is_unrestricted() {
            return true;
        }

        let is_readable_id =
            |id: &str| MinionId::new(id).is_ok_and(|minion| scope.contains(&minion));
        let expression = &self.job.target.expression;
        let kind = self.job.target.kind;
        if kind == TargetKind::List {
            return saltern_wire::config::list_items(expression).all(is_readable_id);
        }

        let is_literal = !expression.contains(['*', '?', '[']);
        kind == TargetKind::Glob
            && (grant.all_targets().contains(expression)
                || (is_literal && is_readable_id(expression)))
    }

    /// Formats the function and its arguments for display.
    pub fn call_text(&self) -> String {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);

        let mut words = vec![self.job.function.clone()];
        words.extend(self.job.raw_arguments.iter().cloned());
        words.extend(self.job.arguments.iter().map(text));
        for (name, value) in &self.job.keywords {
            words.push(format!("{name}={}", text(value)));
        }
        words.join(" ")
    }
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "wire-saved-command" => SavedJob);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::Role;
    use saltern_wire::target::Target;

    fn request(argument: &str) -> SaveJobRequest {
        let job = SubmitJobRequest::from_words(Target::glob("*"), "cmd.run", vec![argument.into()]);
        SaveJobRequest { name: "a".into(), description: String::new(), job, replace: false }
    }

    #[test]
    fn a_command_is_checked_before_it_is_saved() {
        assert_eq!(request("uptime").check(), Ok(()));

        let named = SaveJobRequest { name: "two words".into(), ..request("uptime") };
        assert!(matches!(named.check(), Err(SaveCommandError::Name(_))));

        let described = SaveJobRequest { description: "a\nb".into(), ..request("uptime") };
        assert_eq!(described.check(), Err(SaveCommandError::Description));

        let large = request(&"x".repeat(JOB_JSON_BYTES_MAX));
        assert!(matches!(large.check(), Err(SaveCommandError::TooLarge(_))));

        let mut subset = request("uptime");
        subset.job.subset = Some(1);
        assert_eq!(subset.check(), Err(SaveCommandError::Option("subset".into())));
    }

    #[test]
    fn a_limited_token_reads_only_the_commands_for_its_own_minions() {
        let limited = Grant { targets: vec!["web-*".into()], ..Grant::from_role(Role::Operator) };

        for (kind, expression, is_readable) in [
            (TargetKind::Glob, "web-*", true),
            (TargetKind::Glob, "web-1", true),
            (TargetKind::List, "web-1,web-2", true),
            (TargetKind::Glob, "*", false),
            (TargetKind::Glob, "db-1", false),
            (TargetKind::List, "web-1,db-1", false),
            (TargetKind::Regex, "web-*", false),
        ] {
            let command = SavedJob {
                name: "a".into(),
                description: String::new(),
                job: SubmitJobRequest::from_words(Target::new(kind, expression), "a.b", Vec::new()),
                saved: LogicalTime::ZERO,
                saved_by: "root".into(),
            };

            assert_eq!(command.is_readable_with(&limited), is_readable, "{expression}");
            assert!(command.is_readable_with(&Grant::viewer()), "{expression}");
        }
    }
}
