//! What a job runs, on which minions, and with which options.
//!
//! A [`JobSpec`] has no field for trust, so the author of a request cannot claim any.

use super::{TTL_MS_MAX, batch};
use roaring::RoaringBitmap;
use saltern_api_types::{ApiError, ApiErrorCode, SubmitJobRequest};
use saltern_model::batch::BatchPolicy;
use saltern_model::rollout::Rollout;
use saltern_model::rollout::view::JobPurpose;
use saltern_wire::batch::Batch;
use saltern_wire::catalog::{self, Flag};
use saltern_wire::function::Invocation;
use saltern_wire::limits::{ACTOR_NAME_BYTES_MAX, SECRET_CHARS_MIN};
use saltern_wire::peer::CALLER_NAME_BYTES_MAX;
use saltern_wire::plan::{DEPLOY, DEPLOY_TTL_MS};
use saltern_wire::sealed_call;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::time::human_millis;
use saltern_wire::value::check_depth;
use saltern_wire::{Map, MinionId, RequestId, Value};

/// The call, the minions and the options of a job that is yet to be built.
#[derive(Debug, Clone)]
pub struct JobSpec {
    pub(super) call: Invocation,
    pub(super) target: Target,
    pub(super) minions: Minions,
    /// The ordinals of minions that do not get the job, even if they are selected.
    pub(super) excluded: RoaringBitmap,
    /// The time to live in milliseconds, or `None` for the default.
    pub(super) ttl_ms: Option<u64>,
    pub(super) batching: Batching,
    /// Whether the job waits on each minion for the earlier jobs of its rule.
    pub(super) ordered: bool,
    pub(super) follow: bool,
    pub(super) returners: Vec<String>,
    /// The passwords that the arguments may contain. An argument that has one is sealed.
    pub(super) credentials: Vec<String>,
}

/// The way in which the minions of a job are selected.
#[derive(Debug, Clone)]
pub(super) enum Minions {
    /// All minions that the target matches.
    Matching,
    /// `count` of the minions that the target matches. `seed` decides which.
    Subset { count: u32, seed: RequestId },
    /// The minions with these ordinals. The target is only displayed.
    Exactly(RoaringBitmap),
}

/// The way in which a job is handed out to its minions.
#[derive(Debug, Clone, Copy)]
pub(super) enum Batching {
    /// All minions get the job at once.
    AllAtOnce,
    /// The job is a batch with these options, if it has enough minions.
    Requested(Batch),
    /// The job is a batch with this policy.
    Fixed(BatchPolicy),
}

impl JobSpec {
    /// Parses the request of an operator, a reaction file, a schedule or an orchestration. `seed`
    /// decides which minions a subset selects.
    ///
    /// Fails with `Invalid` if the request is malformed.
    pub fn from_request(request: SubmitJobRequest, seed: RequestId) -> Result<Self, ApiError> {
        check_request(&request)?;
        Ok(Self {
            call: invocation(&request)?,
            target: request.target,
            minions: request
                .subset
                .map_or(Minions::Matching, |count| Minions::Subset { count, seed }),
            excluded: RoaringBitmap::new(),
            ttl_ms: request.ttl_ms,
            batching: request.batch.map_or(Batching::AllAtOnce, Batching::Requested),
            ordered: false,
            follow: request.follow,
            returners: request.returners,
            credentials: Vec::new(),
        })
    }

    /// Creates a job that runs `call` on the minions with the ordinals `minions`. `target` is only
    /// displayed.
    pub fn on_minions(call: Invocation, minions: RoaringBitmap, target: Target) -> Self {
        Self {
            call,
            target,
            minions: Minions::Exactly(minions),
            excluded: RoaringBitmap::new(),
            ttl_ms: None,
            batching: Batching::AllAtOnce,
            ordered: false,
            follow: false,
            returners: Vec::new(),
            credentials: Vec::new(),
        }
    }

    /// Creates a job like [`Self::on_minions`], whose target is the list of `names`.
    pub fn on_listed_minions(call: Invocation, minions: RoaringBitmap, names: &[MinionId]) -> Self {
        let names: Vec<&str> = names.iter().map(MinionId::as_str).collect();
        Self::on_minions(call, minions, Target::new(TargetKind::List, names.join(",")))
    }

    /// Creates the next job of `rollout`, which has this `purpose`, for the ordinals `minions`.
    pub fn of_rollout(rollout: &Rollout, purpose: JobPurpose, minions: RoaringBitmap) -> Self {
        let policy = rollout.spec.batch_policy(purpose);

        // The leader decides when a minion has failed to answer. A short expiry would also fail
        // every minion during an outage of the masters.
        Self {
            ttl_ms: Some(TTL_MS_MAX),
            batching: policy.map_or(Batching::AllAtOnce, Batching::Fixed),
            ..Self::on_minions(rollout.call(purpose), minions, rollout.spec.target.clone())
        }
    }

    /// Sets the time during which minions may accept the job, in milliseconds.
    #[must_use]
    pub fn with_ttl_ms(self, ttl_ms: u64) -> Self {
        Self { ttl_ms: Some(ttl_ms), ..self }
    }

    /// Makes the job of a rule wait on each minion for that rule's earlier jobs (ADR 131). A
    /// function without side effects needs no order, and deployments have their own.
    #[must_use]
    pub fn in_order(self) -> Self {
        let function = &self.call.function;
        let ordered = function != DEPLOY && !catalog::has(function, Flag::Pure);
        Self { ordered, ..self }
    }

    /// Sets the names of the returners that get the job's returns.
    #[must_use]
    pub fn with_returners(self, returners: Vec<String>) -> Self {
        Self { returners, ..self }
    }

    /// Leaves out the minions with the ordinals `excluded`, after any subset has been drawn. The
    /// job may then have no minion, and such a job cannot be opened.
    #[must_use]
    pub fn without(self, excluded: RoaringBitmap) -> Self {
        Self { excluded, ..self }
    }

    /// Returns the job with each argument sealed that contains a password of `pillar`, from which
    /// a template has made the arguments.
    #[must_use]
    pub fn made_from(self, pillar: &Map) -> Self {
        let keywords = Map::from_iter([("pillar".to_owned(), pillar.clone().into())]);
        let mut credentials =
            sealed_call::credentials(&Invocation { keywords, ..Invocation::default() });
        credentials.retain(|text| text.chars().count() >= SECRET_CHARS_MIN);
        Self { credentials, ..self }
    }
}

/// Validates the parts of a submission that do not depend on the replicated state.
///
/// Fails with `Invalid` if the function name, the user name, the arguments, the batch options or
/// the time to live are malformed or out of range.
pub fn check(submit: &SubmitJobRequest, user: &str) -> Result<(), ApiError> {
    check_request(submit)?;
    check_user(user)
}

/// Validates the function name and the depth of the arguments. Fails with `Invalid` otherwise.
pub(crate) fn check_call(
    function: &str,
    arguments: &[Value],
    keywords: &Map,
) -> Result<(), ApiError> {
    saltern_wire::function::check_name(function).or_else(|error| refuse(error.to_string()))?;
    check_depth(arguments.iter().chain(keywords.values()))
        .or_else(|error| refuse(format!("invalid job arguments: {error}")))
}

/// Validates the name under which a job is recorded. Fails with `Invalid` otherwise.
pub(super) fn check_user(user: &str) -> Result<(), ApiError> {
    let max = ACTOR_NAME_BYTES_MAX.max(CALLER_NAME_BYTES_MAX);
    if user.is_empty() || user.len() > max {
        return refuse(format!(
            "invalid user name for the job: its length is {}, but must be 1 to {max} bytes",
            user.len()
        ));
    }
    Ok(())
}

fn check_request(submit: &SubmitJobRequest) -> Result<(), ApiError> {
    let function = &submit.function;
    check_call(function, &submit.arguments, &submit.keywords)?;

    if submit.follow && saltern_wire::live::sources_of(function).is_empty() {
        return refuse(format!(
            "{function} has no live output; remove --follow, which works for state runs and for \
             functions such as cmd.run that return a command's output"
        ));
    }

    // `raw_arguments` (the "words" in the message) are unparsed command-line arguments. They cannot
    // be combined with parsed ones.
    if !submit.raw_arguments.is_empty() && submit.arguments.len() + submit.keywords.len() > 0 {
        return refuse(
            "the job has both unparsed command-line arguments and parsed arguments or keywords; \
             send only one of the two forms"
                .into(),
        );
    }

    batch::check(submit)?;
    let ttl_ms_max = if submit.function == DEPLOY { DEPLOY_TTL_MS } else { TTL_MS_MAX };
    match submit.ttl_ms {
        Some(0) => refuse(
            "invalid time to live of 0 ms: the job would expire immediately; specify at least 1 ms"
                .into(),
        ),
        Some(ttl_ms) if ttl_ms > ttl_ms_max => refuse(format!(
            "the job's time to live of {ttl_ms} ms exceeds the limit of {}; specify a shorter \
             --queue",
            human_millis(ttl_ms_max)
        )),
        Some(_) | None => Ok(()),
    }
}

/// Builds the function call for a submission. This is the only place where a job's raw command-line
/// arguments are split into positional and keyword arguments.
///
/// Fails with `Invalid` if a keyword is given twice, or if a list or mapping is too complex.
pub fn invocation(submit: &SubmitJobRequest) -> Result<Invocation, ApiError> {
    let SubmitJobRequest { function, arguments, keywords, raw_arguments: words, .. } = submit;
    if words.is_empty() {
        return Ok(Invocation {
            function: function.clone(),
            arguments: arguments.clone(),
            keywords: keywords.clone(),
        });
    }

    Invocation::from_words(function, words)
        .map_err(|error| ApiError::new(ApiErrorCode::Invalid, error.to_string()))
}

fn refuse(message: String) -> Result<(), ApiError> {
    Err(ApiError::new(ApiErrorCode::Invalid, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that `check` rejects malformed function names, a time to live that is out of range,
    /// an empty user name, and a mix of raw and parsed arguments.
    #[test]
    fn invalid_submissions_are_refused_with_the_reason() {
        let submit = |function: &str, ttl_ms| SubmitJobRequest {
            target: Target::glob("*"),
            function: function.into(),
            arguments: vec![Value::Null],
            keywords: Map::new(),
            ttl_ms,
            batch: None,
            subset: None,
            raw_arguments: Vec::new(),
            follow: false,
            returners: Vec::new(),
        };

        for good in ["test.ping", "a.b.c", "_x.y_1"] {
            assert_eq!(check(&submit(good, Some(1)), "root"), Ok(()), "{good}");
        }

        for bad in
            ["", "ping", "test.", ".ping", "test ping", "test.pi ng", "test..ping", "tést.ping"]
        {
            let failure = check(&submit(bad, None), "root").expect_err(bad);
            assert!(
                failure.code == ApiErrorCode::Invalid && failure.message.contains(bad),
                "{failure:?}"
            );
        }

        check(&submit(DEPLOY, Some(DEPLOY_TTL_MS)), "root").expect("a deployment may wait longer");
        for ttl_ms in [0, TTL_MS_MAX + 1] {
            let failure = check(&submit("test.ping", Some(ttl_ms)), "root")
                .expect_err("the time to live is out of range");
            assert!(failure.message.contains(&ttl_ms.to_string()), "{failure:?}");
        }

        let followed = |function: &str| SubmitJobRequest { follow: true, ..submit(function, None) };
        assert_eq!(check(&followed("cmd.run"), "root"), Ok(()));
        let failure = check(&followed("pkg.install"), "root").expect_err("it shows nothing");
        assert!(failure.message.contains("pkg.install has no live output"), "{failure:?}");

        assert!(check(&submit("test.ping", None), "").is_err());
        let both = check(
            &SubmitJobRequest { raw_arguments: vec!["a".into()], ..submit("test.arg", None) },
            "root",
        );
        let failure = both.expect_err("raw and parsed arguments exclude each other");
        assert!(
            failure.message.contains("both unparsed command-line arguments and parsed arguments")
        );
    }
}
