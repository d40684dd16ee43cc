//! Answers the calls with which an orchestration's templates open jobs, such as `salt.execute`.
//!
//! Rendering must have no effect, so it opens no job. It stops at the first call that has no
//! answer yet. The leader runs that job, and renders again with one more answer (ADR 83).

use crate::worker::has_secret;
use saltern_sls::master_calls::InnerCall;
use saltern_sls::secrets::Secrets;
use saltern_wire::Value;
use saltern_wire::runner::RunnerCall;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The maximum number of jobs that the templates of one orchestration open. Each costs another
/// rendering of all files.
const QUESTIONS_MAX: usize = 32;

/// The maximum size of a call as JSON, in bytes. It shares a log entry with its job.
const QUESTION_BYTES_MAX: usize = 64 * 1024;

/// A template's call of a runner that opens a job, with its result.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Answer {
    /// The call.
    pub call: RunnerCall,
    /// The runner's value, or the error with which the template fails.
    pub result: Result<Value, String>,
}

/// The questions of one rendering.
pub(crate) struct Questions {
    /// The answers that no call has taken yet.
    answers: std::vec::IntoIter<Answer>,
    /// Whether a further job may be opened.
    has_room: bool,
    /// Whether a call has failed. Other files are still rendered then, but must open no job.
    has_failed: bool,
    /// The first call without an answer.
    unanswered: Option<RunnerCall>,
}

impl Questions {
    /// Creates the questions of a rendering that gets `answers`, in the order of its calls.
    pub(crate) fn new(answers: Vec<Answer>) -> Self {
        Self {
            has_room: answers.len() < QUESTIONS_MAX,
            answers: answers.into_iter(),
            has_failed: false,
            unanswered: None,
        }
    }

    /// Returns the value of the template's next call, `inner`.
    ///
    /// Fails if the call has no answer yet, contains one of the `secrets`, or differs from the call
    /// in the previous rendering. Also fails if this call or an earlier one has failed.
    pub(crate) fn ask(&mut self, inner: &InnerCall, secrets: &Secrets) -> Result<Value, String> {
        let parsed = inner.parsed().inspect_err(|_| self.has_failed = true);
        let call = parsed.map_err(|error| error.to_string())?;
        if self.has_failed {
            return Err(format!(
                "{} was not called, because an earlier call failed",
                call.function
            ));
        }

        let result = match self.answers.next() {
            Some(answer) if answer.call == call => answer.result,
            Some(_) => Err(format!(
                "the templates call {} differently each time that they are rendered; keep the \
                 time, random values and changing results of runners out of such calls",
                call.function
            )),
            // Search the unparsed call for secrets, because parsing may change their text.
            None => self.check_new(&inner.call, secrets).and_then(|()| {
                self.unanswered = Some(call);
                Err("the job of this call has not run yet".into())
            }),
        };
        self.has_failed = result.is_err();
        result
    }

    /// Removes and returns the call at which the rendering has stopped, if it has stopped at one.
    pub(crate) fn take_unanswered(&mut self) -> Option<RunnerCall> {
        self.unanswered.take()
    }

    /// Checks that a job may be opened for `call`.
    fn check_new(&self, call: &RunnerCall, secrets: &Secrets) -> Result<(), String> {
        let function = &call.function;
        let arguments = json!([call.arguments, call.keywords]);
        if !self.has_room {
            return Err(format!(
                "the templates of an orchestration may open at most {QUESTIONS_MAX} jobs; reach \
                 several minions with one call of {function}"
            ));
        }
        if arguments.to_string().len() > QUESTION_BYTES_MAX {
            return Err(format!(
                "the arguments of {function} have more than {QUESTION_BYTES_MAX} bytes; pass less \
                 data, or make the call in a state"
            ));
        }
        if has_secret(&arguments, secrets) {
            return Err(format!(
                "the call of {function} contains a secret from the pillar, but the jobs of an \
                 orchestration are stored and shown; give the secret to the minions instead"
            ));
        }
        Ok(())
    }
}
