//! The names under which a rollout asks a minion for its health checks, and gets their result
//! (ADR 84).

/// The internal keyword argument that marks the jobs of a rollout. Its value is the number of
/// seconds for which the health checks must pass after the states have been applied.
pub const HEALTH_KEYWORD: &str = "__healthy_for__";

/// The tag of the state result in which a minion reports its health checks.
pub const HEALTH_TAG: &str = "state_|-health_checks_|-Health checks_|-check";

/// The key that marks the result under [`HEALTH_TAG`] if the minion has no health checks.
pub const UNCHECKED_KEY: &str = "__unchecked__";
