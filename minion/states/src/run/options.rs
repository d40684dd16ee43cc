//! Parses the arguments that decide how a call runs, once and before anything else happens.
//!
//! **Invariant.** These values never change. Whatever a run learns later belongs to the phase that
//! learns it.

use saltern_modules::{Args, ArgumentError};
use saltern_wire::health_check::HEALTH_KEYWORD;
use saltern_wire::patch::Patch;
use saltern_wire::plan::{PlanId, STARTUP_KEYWORD};
use saltern_wire::undo::{CONFIRM_KEYWORD, UNDO_KEYWORD, UNDO_ON_FAILURE_KEYWORD, check_period};
use saltern_wire::{Map, Value};
use std::time::Duration;

/// The options that every function of the engine may have, including `pillar.*` and `config.*`.
/// `None` leaves an option to the minion's and the cluster's settings.
#[derive(Default)]
pub(super) struct CallOptions {
    pub saltenv: Option<String>,
    pub pillarenv: Option<String>,
    /// The data that is merged on top of the pillar.
    pub pillar: Option<Map>,
    pub test: Option<bool>,
    pub failhard: Option<bool>,
    pub state_events: Option<bool>,
    /// Whether the run calls no state function.
    pub mock: bool,
    /// Whether the call turns the option `strict` on. It cannot turn it off.
    pub strict: bool,
}

/// The options of a call of `state.<verb>` that renders states.
pub(super) struct RunOptions<'a> {
    pub verb: &'a str,
    /// The arguments, for those that select the states or that only one verb has.
    pub args: &'a Args,
    pub call: CallOptions,
    /// Whether the run takes the run lock. It does unless it only shows data or is `concurrent`.
    pub is_exclusive: bool,
    /// Whether the run waits for the lock instead of failing, if the call says so.
    pub queue: Option<bool>,
    /// The time limit, if the call sets one. Zero means that there is no limit.
    pub time_limit: Option<Duration>,
    /// The argument `terse`, or `None` if the verb's result is never shortened.
    pub terse: Option<bool>,
    /// Whether `startup_states` has caused the call.
    pub is_startup: bool,
    /// The time for which a rollout's health checks must pass, or `None` if there are no checks.
    pub health_period: Option<Duration>,
    /// The plan that the run applies, if the call names a valid one.
    pub plan: Option<PlanId>,
    /// The period, if the call asks for a guarded run.
    pub confirm_within: Option<Duration>,
    /// Whether the host undoes the run if a state or a health check fails.
    pub undo_on_failure: bool,
    /// The jids of which the call undoes the newest, instead of applying states.
    pub undoes: Option<String>,
    /// The patch run that the call plans or applies, instead of SLS files.
    pub patch: Option<Patch>,
}

impl CallOptions {
    /// Reads the options from `args`. Fails if one is invalid or not supported.
    pub(super) fn parse(args: &Args) -> Result<Self, ArgumentError> {
        let saltenv = args.text("saltenv")?;
        let pillarenv = args.text("pillarenv")?;

        reject_ambiguous_test(args)?;
        let failhard = args.optional_flag("failhard")?;
        let state_events = args.optional_flag("state_events")?;
        let test = args.optional_flag("test")?;

        // `state.single` would otherwise pass these arguments of the run on to its state.
        args.reject_keyword("mock", "pass test=True for a dry run")?;
        for name in ["localconfig", "pillar_enc"] {
            args.reject_keyword(name, "it is not supported, so remove it")?;
        }
        let mock = args.flag("mock", false)?;

        // In `state.single`, `strict` is an argument of the state, and not an option of the run.
        let strict = !args.keywords().contains_key("strict") && args.flag("strict", false)?;

        let pillar = args.get("pillar").map(|pillar| {
            pillar.as_object().cloned().ok_or_else(|| {
                ArgumentError("argument pillar must be a mapping, such as '{port: 80}'".into())
            })
        });
        let pillar = pillar.transpose()?;

        Ok(Self { saltenv, pillarenv, pillar, test, failhard, state_events, mock, strict })
    }
}

impl<'a> RunOptions<'a> {
    /// Reads the options of `state.<verb>` from `args`, from which `call` has been read too.
    ///
    /// Fails if an option is invalid, or if an argument that the verb needs is missing.
    pub(super) fn parse(
        verb: &'a str,
        args: &'a Args,
        call: CallOptions,
    ) -> Result<Self, ArgumentError> {
        // The `sls` verbs must not fall back on the top file as `apply` and `test` do. A permission
        // for `state.sls` does not allow a highstate.
        for (name, needed) in [("mods", verb.contains("sls")), ("id_", verb == "sls_id")] {
            if needed && args.get(name).is_none() {
                return Err(ArgumentError(format!("missing required argument {name}")));
            }
        }

        let is_exclusive = !verb.starts_with("show_") && !args.flag("concurrent", false)?;
        let queue = if is_exclusive { args.optional_flag("queue")? } else { Some(false) };

        let has_plan = matches!(verb, "plan" | "apply_plan");
        let patch = if has_plan { Patch::from_args(args)? } else { None };

        // Killing a package manager can leave a host unable to boot. The rollout's own time limit
        // counts the host as failed, and lets it finish.
        let is_patching = patch.is_some() && verb == "apply_plan";
        let time_limit =
            if is_patching { Some(Duration::ZERO) } else { args.seconds("time_limit")? };

        let may_be_terse = matches!(verb, "apply" | "sls" | "highstate" | "test");
        let terse = may_be_terse.then(|| args.flag("terse", false)).transpose()?;

        let confirm_within = args.seconds(CONFIRM_KEYWORD)?.map(check_period).transpose();
        let confirm_within = confirm_within.map_err(|error| ArgumentError(error.to_string()))?;
        let undo_on_failure = args.flag(UNDO_ON_FAILURE_KEYWORD, false)?;
        if undo_on_failure && !is_exclusive {
            return Err(ArgumentError(format!(
                "{UNDO_ON_FAILURE_KEYWORD} could overwrite the changes of another run; remove it, \
                 or remove concurrent=True"
            )));
        }

        Ok(Self {
            patch,
            confirm_within,
            undo_on_failure,
            undoes: runs_to_undo(verb, args)?,
            verb,
            args,
            call,
            is_exclusive,
            queue,
            time_limit,
            terse,
            is_startup: args.internal(STARTUP_KEYWORD).is_some(),
            health_period: args.internal(HEALTH_KEYWORD).map(health_period),
            plan: args.get("plan").and_then(|id| id.as_str()?.parse().ok()),
        })
    }

    /// Returns whether the call shows an intermediate result of rendering, and runs no state.
    pub(super) fn only_shows(&self) -> bool {
        self.verb.starts_with("show_")
    }

    /// Returns whether the verb is a dry run, whatever the argument `test` says.
    pub(super) fn is_always_dry(&self) -> bool {
        matches!(self.verb, "test" | "plan" | "request")
    }

    /// Returns whether the call makes the plan of a patch run.
    pub(super) fn is_patch_plan(&self) -> bool {
        self.patch.is_some() && self.is_always_dry()
    }

    /// Returns whether the minion's test mode applies, because the call does not decide for itself.
    pub(super) fn inherits_test_mode(&self) -> bool {
        // As in Salt, `show_sls` and `show_low_sls` are the only `show_*` functions whose templates
        // see the test mode.
        let is_unaffected = self.only_shows() && !self.verb.ends_with("_sls");
        !is_unaffected && !self.is_always_dry() && self.call.test.is_none()
    }

    /// Returns whether the masters take a success of the call as proof that the states have been
    /// applied, as they do for a plan, a deployment, `startup_states` and a rollout's rollback.
    pub(super) fn must_really_apply(&self) -> bool {
        matches!(self.verb, "apply_plan" | "deploy")
            || self.is_startup
            || self.health_period.is_some()
    }
}

/// Returns the runs that `state.<verb>` is to undo. Fails if the call also selects states.
fn runs_to_undo(verb: &str, args: &Args) -> Result<Option<String>, ArgumentError> {
    let runs = match verb {
        "undo" => Some(args.required_text("jid")?),
        "plan" | "apply_plan" => args.text(UNDO_KEYWORD)?,
        _ => None,
    };
    let selecting = ["mods", "exclude", "leftovers"].into_iter();
    match selecting.filter(|_| runs.is_some()).find(|name| args.non_empty(name).is_some()) {
        Some(name) => Err(ArgumentError(format!("an undo covers a whole run; remove {name}"))),
        None => Ok(runs),
    }
}

/// Converts the `seconds` of a rollout's health checks. An invalid value gives zero.
fn health_period(seconds: &Value) -> Duration {
    // On a command line, the value of an internal keyword is text.
    let seconds = seconds.as_f64().or_else(|| seconds.as_str()?.parse().ok());
    seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()).unwrap_or_default()
}

/// Rejects a `test` argument such as `0` or the string `false`. It reads as a request to apply the
/// states, but Salt does a dry run for every value other than the boolean `False`.
fn reject_ambiguous_test(args: &Args) -> Result<(), ArgumentError> {
    match args.get("test") {
        Some(value) if !value.is_boolean() && !args.flag("test", false)? => Err(ArgumentError(
            format!("argument test is ambiguous with the value {value}; pass True or False"),
        )),
        Some(_) | None => Ok(()),
    }
}
