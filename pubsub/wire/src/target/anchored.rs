//! Compiles the argument patterns in permissions, within the same [`Budget`] as targets.

use super::budget::{Budget, OverBudget};
use super::regex_cost::{self, ParseError, Subject};
use regex::{Regex, RegexBuilder};

/// The maximum memory for one compiled argument pattern, in bytes. It is limited because the state
/// machine compiles a function's patterns again for every job.
const REGEX_BYTES_MAX: usize = 1024 * 1024;

/// The factor by which the cost of compiling an argument regex is multiplied before it is charged
/// to the request's limit on matching work ([`Budget`]).
///
/// Compilation happens in the state machine, where it delays every other write. With this factor,
/// compiling an API token's patterns may take about 30 ms, an eighth of the time allowed for
/// matching a target expression.
const COMPILE_WEIGHT: u64 = 8;

/// Compiles `pattern` into a regex that must match a whole string. Returns the regex and its
/// worst-case number of steps per input byte, or `None` if the pattern is invalid or too large.
///
/// Fails if compiling exceeds `budget`.
pub fn compile_anchored(
    pattern: &str,
    budget: &mut Budget,
) -> Result<Option<(Regex, u64)>, OverBudget> {
    let steps_before = budget.steps();

    // Parse the pattern without the anchors first, because `a)|(b` would break out of them.
    let nodes = match regex_cost::parse(pattern, Subject::Argument, budget) {
        Ok(parsed) => parsed.nodes,
        Err(ParseError::Syntax(_)) => return Ok(None),
        Err(ParseError::Cost(over)) => return Err(over),
    };

    // Parsing has charged the cost once. Charge the rest of `COMPILE_WEIGHT`.
    budget.spend((budget.steps() - steps_before).saturating_mul(COMPILE_WEIGHT - 1))?;

    let regex =
        RegexBuilder::new(&format!(r"\A(?:{pattern})\z")).size_limit(REGEX_BYTES_MAX).build();
    Ok(regex.ok().map(|regex| (regex, nodes)))
}
