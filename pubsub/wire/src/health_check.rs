//! The names under which a rollout asks a minion for its health checks, and gets their result
//! (ADR 84).

/// The internal keyword argument that marks the jobs of a rollout. Its value is the number of
/// seconds for which the health checks must pass after the states have been applied.
pub const HEALTH_KEYWORD: &str = "__healthy_for__";

/// The tag of the state result in which a minion reports its health checks.
pub const HEALTH_TAG: &str = "state_|-health_checks_|-Health checks_|-check";

/// The key that marks the result under [`HEALTH_TAG`] if the minion has no health checks.
pub const UNCHECKED_KEY: &str = "__unchecked__";

/// The name of the function that runs the health checks.
pub const CHECK: &str = "state.check";

/// The suffix that a test file has instead of `.sls`.
pub const TEST_SUFFIX: &str = ".test.yaml";

/// A likely misspelling of the test file suffix. Such files are reported as errors, so that no test
/// is silently left out.
pub const MISSPELLED_TEST_SUFFIX: &str = ".test.yml";

/// Returns the name of the SLS that the test file at `path` tests, such as `nginx` for
/// `nginx/init.test.yaml`.
pub fn sls_of(path: &str) -> String {
    let stem = path
        .strip_suffix(TEST_SUFFIX)
        .or(path.strip_suffix(MISSPELLED_TEST_SUFFIX))
        .unwrap_or(path);
    stem.strip_suffix("/init").unwrap_or(stem).replace('/', ".")
}
