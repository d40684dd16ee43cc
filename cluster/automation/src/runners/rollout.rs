//! The arguments of `patch.run` and `rollout.run`, which make a plan and roll it out.
//!
//! The two runners differ only in the arguments of their plan. The options of the rollout have the
//! names, parsers and defaults of `saltern apply --waves`. An orchestration does the work
//! (`orchestration/rollout.rs`).

use super::arguments::Arguments;
use super::{arguments_of, invalid};
use saltern_api_types::ApiError;
use saltern_api_types::undo::parse_period;
use saltern_model::automation::AutomationId;
use saltern_model::rollout::{RolloutRequest, parse_time_limit};
use saltern_wire::batch::BatchSize;
use saltern_wire::files::Environment;
use saltern_wire::function::Invocation;
use saltern_wire::patch::{PACKAGES_KEYWORD, Patch, PatchScope, REBOOT_KEYWORD};
use saltern_wire::plan::{PLAN, PlanId};
use saltern_wire::runner::RunnerCall;
use saltern_wire::runner::catalog::PATCH_RUN;
use saltern_wire::target::{Budget, Target};
use saltern_wire::{JobId, LogicalTime, Map, Value, cast, duration};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The default time within which a minion must finish its plan. It allows for a slow mirror, and
/// for a state run that the plan has to wait for.
const PLAN_TIMEOUT_DEFAULT: Duration = Duration::from_secs(15 * 60);

/// The valid values of `plan_timeout`. A rollout's durations have the same maximum.
const PLAN_TIMEOUTS: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(24 * 3600);

/// A validated call of `patch.run` or `rollout.run`.
#[derive(Debug)]
pub(crate) struct RolloutCall {
    pub(crate) target: Target,
    /// The call of `state.plan`.
    pub(crate) plan: Invocation,
    /// The argument `pillar` of that call.
    pub(crate) pillar: Map,
    /// The time after which the rollout starts without the minions that are still planning.
    pub(crate) plan_timeout: Duration,
    /// The options of the rollout, with a placeholder for the plan's id.
    pub(crate) options: RolloutRequest,
    /// Whether the call only makes the plan, and checks that the rollout could start.
    pub(crate) is_dry_run: bool,
}

impl RolloutCall {
    /// Validates `call`, which calls one of the two runners.
    ///
    /// Fails with `Invalid` if an argument is wrong.
    pub(crate) fn parse(call: &RunnerCall) -> Result<Self, ApiError> {
        let arguments = arguments_of(call)?;
        refuse_empty_selection(call, &arguments)?;

        let target = arguments.target()?;
        let checked = target.precheck(&mut Budget::small());
        checked.map_err(|error| arguments.wrong("tgt", &error.to_string()))?;

        let keywords = if call.function == PATCH_RUN {
            patch_of(&arguments)?.to_keywords()
        } else {
            state_keywords(&arguments)?
        };
        let plan = Invocation { function: PLAN.into(), arguments: Vec::new(), keywords };
        Patch::of(&plan).map_err(invalid)?;

        let plan_timeout = arguments.parsed_with("plan_timeout", duration::parse)?;
        let plan_timeout = plan_timeout.unwrap_or(PLAN_TIMEOUT_DEFAULT);
        if !PLAN_TIMEOUTS.contains(&plan_timeout) {
            return Err(arguments.wrong("plan_timeout", "specify 1s to 1d"));
        }

        Ok(Self {
            target,
            plan,
            pillar: arguments.map("pillar")?,
            plan_timeout,
            options: options_of(&arguments)?,
            is_dry_run: arguments.flag("dry_run", false)?,
        })
    }
}

/// Fails if an argument that narrows the work is passed without a value. An empty variable in a
/// template would otherwise select the highstate or all packages.
fn refuse_empty_selection(call: &RunnerCall, arguments: &Arguments) -> Result<(), ApiError> {
    for (name, is_passed) in [
        ("tgt", true),
        ("mods", call.keywords.contains_key("mods") || call.arguments.len() > 1),
        (PACKAGES_KEYWORD, call.keywords.contains_key(PACKAGES_KEYWORD)),
    ] {
        if is_passed && arguments.items(name)?.iter().all(|item| item.trim().is_empty()) {
            return Err(arguments.wrong(name, "it is empty, so specify at least one name"));
        }
    }
    Ok(())
}

/// Returns the patch run that the `arguments` of `patch.run` ask for.
fn patch_of(arguments: &Arguments) -> Result<Patch, ApiError> {
    let scope = match (arguments.flag("security", false)?, arguments.flag("all", false)?) {
        (true, false) => PatchScope::Security,
        (false, true) => PatchScope::All,
        (true, true) | (false, false) => {
            return Err(invalid(
                "patch.run must be told which updates to install; pass either security=True or \
                 all=True",
            ));
        }
    };

    let reboot = arguments.parsed(REBOOT_KEYWORD)?.unwrap_or_default();
    Ok(Patch { scope, packages: arguments.items(PACKAGES_KEYWORD)?, reboot })
}

/// Returns those `arguments` of `rollout.run` that go to `state.plan`.
fn state_keywords(arguments: &Arguments) -> Result<Map, ApiError> {
    let mut keywords = Map::new();
    for name in ["saltenv", "pillarenv"] {
        if let Some(environment) = arguments.parsed::<Environment>(name)? {
            keywords.insert(name.into(), environment.as_str().into());
        }
    }

    arguments.flag("failhard", false)?;
    for name in ["mods", "exclude", "pillar", "failhard"] {
        keywords.extend(arguments.value(name).map(|value| (name.into(), Value::clone(value))));
    }
    Ok(keywords)
}

/// Returns the options of the rollout.
fn options_of(arguments: &Arguments) -> Result<RolloutRequest, ApiError> {
    let plan = PlanId { jid: JobId::mint(LogicalTime::ZERO, 0), within: None };
    let default = RolloutRequest::new(plan);
    let size = |name| arguments.parsed_with(name, str::parse::<BatchSize>);
    let time = |name| arguments.parsed_with(name, duration::parse);
    let time_limit = arguments.parsed_with("time_limit", parse_time_limit)?;
    let period = arguments.parsed_with("confirm_within", parse_period)?;

    let mut waves = Vec::new();
    for text in arguments.items("waves")? {
        let wave = text.parse::<BatchSize>();
        waves.push(wave.map_err(|error| arguments.wrong("waves", &error.to_string()))?);
    }

    let options = RolloutRequest {
        plan,
        waves: if waves.is_empty() { default.waves } else { waves },
        budget: size("budget")?.unwrap_or(default.budget),
        concurrency: size("batch")?,
        healthy_for_ms: time("healthy_for")?.map_or(default.healthy_for_ms, cast::millis),
        soak_ms: time("soak")?.map_or(default.soak_ms, cast::millis),
        timeout_ms: time("offline_limit")?.map_or(default.timeout_ms, cast::millis),
        time_limit_ms: time_limit.map_or(default.time_limit_ms, cast::millis),
        check_url: arguments.text("check")?,
        approve: arguments.flag("approve", default.approve)?,
        window: arguments.text("window")?.map(AutomationId),
        back_to: arguments.text("back_to")?,
        no_rollback: arguments.flag("no_rollback", default.no_rollback)?,
        confirm_within_ms: period.map_or(default.confirm_within_ms, cast::millis),
        undo_on_failure: arguments.flag("undo_on_failure", default.undo_on_failure)?,
    };
    options.check().map_err(invalid)?;

    // The number of minions is not known yet, and may grow.
    if options.waves.last() != Some(&BatchSize::Percentage(10_000)) {
        return Err(arguments.wrong("waves", "end the waves with 100%"));
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn parse(line: &str) -> RolloutCall {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        RolloutCall::parse(&RunnerCall::from_words(&words[0], &words[1..]).unwrap()).unwrap()
    }

    #[test]
    fn options_that_are_not_passed_have_the_defaults_of_any_rollout() {
        let RolloutCall { options, plan, .. } = parse("patch.run * all=True packages=a*,b");

        assert_eq!(options, RolloutRequest::new(options.plan));
        assert_eq!(json!(plan.keywords), json!({ "patch": "all", "packages": "a*,b" }));
    }

    #[test]
    fn each_option_reaches_the_rollout_and_not_the_plan() {
        let RolloutCall { options, plan, .. } = parse(
            "rollout.run * app saltenv=dev waves=2,100% budget=3 batch=5% healthy_for=1 soak=2m \
             offline_limit=3s time_limit=none confirm_within=none undo_on_failure=True \
             check=http://a approve=True window=night back_to=007",
        );

        let expected = json!({
            "plan": options.plan, "waves": ["2", "100%"], "budget": "3", "concurrency": "5%",
            "healthy_for_ms": 1000, "soak_ms": 120_000, "timeout_ms": 3000, "time_limit_ms": 0,
            "confirm_within_ms": 0, "undo_on_failure": true, "check_url": "http://a",
            "approve": true, "window": "night", "back_to": "007",
        });
        assert_eq!(options, serde_json::from_value(expected).unwrap());
        assert_eq!(json!(plan.keywords), json!({ "mods": "app", "saltenv": "dev" }));
    }
}
