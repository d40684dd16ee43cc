//! Reads arguments that a client passes on as they were written for Salt, with `NAME=VALUE` among
//! the positional ones.
//!
//! A route does this before anything else, so that the permissions are checked on the values that
//! the function gets.

use crate::http::HttpError;
use saltern_api_types::{ApiErrorCode, SubmitJobRequest};
use saltern_sls::SALT_WORDS;
use saltern_wire::function::Invocation;
use saltern_wire::lowstate::{add_all, check_argument_count};
use saltern_wire::runner::RunnerCall;

/// Moves each `NAME=VALUE` among the arguments of `job` to its keywords. Other strings stay as they
/// are, as they do in Salt's `LocalClient`.
///
/// Fails with `Invalid` if a keyword is repeated, or if the arguments are too many or too complex.
pub(super) fn read_job(job: &mut SubmitJobRequest) -> Result<(), HttpError> {
    check_argument_count(&job.arguments).map_err(invalid)?;
    let mut call = Invocation {
        function: job.function.clone(),
        arguments: std::mem::take(&mut job.arguments),
        ..Invocation::default()
    };

    let written = call.take_written_keywords(SALT_WORDS).map_err(invalid)?;
    job.arguments = call.arguments;
    add_all(&mut job.keywords, written).map_err(invalid)
}

/// Parses the strings among the arguments of `call` as `salt-run` parses its command line.
///
/// Fails in the same cases as [`read_job`].
pub(super) fn read_runner(call: &mut RunnerCall) -> Result<(), HttpError> {
    check_argument_count(&call.arguments).map_err(invalid)?;
    let written = RunnerCall::read(SALT_WORDS, &call.function, &call.arguments).map_err(invalid)?;
    call.arguments = written.arguments;
    add_all(&mut call.keywords, written.keywords).map_err(invalid)
}

fn invalid(error: impl std::error::Error) -> HttpError {
    HttpError::new(ApiErrorCode::Invalid, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::Value;
    use saltern_wire::target::Target;
    use serde_json::json;

    fn job(arguments: Vec<Value>) -> SubmitJobRequest {
        let mut job = SubmitJobRequest::from_words(Target::glob("*"), "test.arg", Vec::new());
        job.arguments = arguments;
        job.keywords.insert("given".into(), json!(1));
        job
    }

    #[test]
    fn a_job_gets_its_written_keywords_and_keeps_its_other_strings() {
        let mut job = job(vec![json!("1"), json!("a=off"), json!([2])]);

        assert_eq!(read_job(&mut job), Ok(()));

        let expected = json!([["1", [2]], {"given": 1, "a": false}]);
        assert_eq!(json!([job.arguments, job.keywords]), expected);
    }

    #[test]
    fn a_repeated_keyword_and_too_many_arguments_are_refused() {
        for (arguments, expected) in [
            (vec![json!("given=2")], "gives given twice"),
            (vec![json!("a"); 1001], "more than 1000 items"),
        ] {
            let message = read_job(&mut job(arguments)).expect_err(expected).0.message;
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn every_string_of_a_runner_call_is_read_as_a_word() {
        let arguments = vec![json!("1"), json!("a={b: 2}"), json!([3])];
        let mut call =
            RunnerCall { function: "test.arg".into(), arguments, ..RunnerCall::default() };

        assert_eq!(read_runner(&mut call), Ok(()));

        assert_eq!(json!([call.arguments, call.keywords]), json!([[1, [3]], {"a": {"b": 2}}]));
    }
}
