//! The signatures of Salt's `salt.*` state functions, which only an orchestration can run.
//!
//! The masters check an orchestration against them before its first state, and
//! `saltern migrate assess` does so without a cluster.

use crate::args::{Args, ArgumentError};
use crate::catalog::Parameter;
use crate::parameters;

/// The name of the state module.
pub const MODULE: &str = "salt";

/// The names of the module's functions, without the module.
pub const NAMES: [&str; 6] =
    ["function", "parallel_runners", "runner", "state", "wait_for_event", "wheel"];

const STATE: &[Parameter] = parameters!(
    "name, tgt, ssh=None, tgt_type=None, ret=None, ret_config=None, ret_kwargs=None, \
     highstate=None, sls=None, top=None, saltenv=None, test=None, pillar=None, pillarenv=None, \
     expect_minions=None, exclude=None, fail_minions=None, allow_fail=None, concurrent=None, \
     timeout=None, batch=None, queue=None, subset=None, !orchestration_jid=None, failhard=None, \
     deadline=None, roster=None, confirm_within=None, undo_on_failure=None"
);

const FUNCTION: &[Parameter] = parameters!(
    "name, tgt, ssh=None, tgt_type=None, ret=None, ret_config=None, ret_kwargs=None, \
     expect_minions=None, fail_minions=None, fail_function=None, arg=None, kwarg=None, \
     timeout=None, batch=None, subset=None, failhard=None, deadline=None, roster=None"
);

const RUNNER: &[Parameter] = parameters!("name, arg=None, kwarg=None, **kwargs");

const PARALLEL_RUNNERS: &[Parameter] = parameters!("name, runners");

const WAIT_FOR_EVENT: &[Parameter] =
    parameters!("name, id_list, event_id=None, timeout=None, node=None");

const SECOND_RETURNER: &str = "define a second returner, and name it with `ret`";

/// Salt's arguments for a job that cannot work here, each with the alternative.
const UNSUPPORTED: [(&str, &str); 3] = [
    ("ret_config", SECOND_RETURNER),
    ("ret_kwargs", SECOND_RETURNER),
    (
        "fail_function",
        "masters run no execution functions, so make the function itself fail, or check its \
         effect with salt.state",
    ),
];

/// The arguments that have no meaning with `ssh: True`, each with the alternative.
const UNSUPPORTED_OVER_SSH: [(&str, &str); 3] = [
    ("batch", "use one state for each group of hosts, or set `ssh_max_procs` for salt-ssh"),
    ("subset", "name the hosts in `tgt`"),
    ("ret", "make the hosts minions with `saltern ssh attach`"),
];

/// Returns the parameters of the state function `salt.<name>`. Fails if there is no such function.
pub fn parameters_of(name: &str) -> Result<&'static [Parameter], ArgumentError> {
    match name {
        "state" => Ok(STATE),
        "function" => Ok(FUNCTION),
        "runner" | "wheel" => Ok(RUNNER),
        "parallel_runners" => Ok(PARALLEL_RUNNERS),
        "wait_for_event" => Ok(WAIT_FOR_EVENT),
        _ => Err(ArgumentError(
            "there is no such function; use salt.state, salt.function, salt.runner, salt.wheel, \
             salt.parallel_runners or salt.wait_for_event"
                .into(),
        )),
    }
}

/// Returns the flag of `saltern ssh` for the argument `tgt_type`, or `None` for a glob.
///
/// Fails if a roster cannot be matched by that kind of target.
pub fn roster_target_flag(args: &Args) -> Result<Option<&'static str>, ArgumentError> {
    match args.text("tgt_type")?.as_deref() {
        None | Some("glob") => Ok(None),
        Some("pcre") => Ok(Some("--pcre")),
        Some("list") => Ok(Some("--list")),
        Some("nodegroup") => Ok(Some("--nodegroup")),
        Some(other) => Err(ArgumentError(format!(
            "a roster cannot be matched by the tgt_type {other:?}; use glob, pcre, list or \
             nodegroup"
        ))),
    }
}

/// Fails if the `args` of `salt.state` or `salt.function` request a feature that only Salt has.
pub fn refuse_unsupported(args: &Args) -> Result<(), ArgumentError> {
    if args.flag("ssh", false)? {
        roster_target_flag(args)?;
        let given = UNSUPPORTED_OVER_SSH.iter().find(|(name, _)| args.non_empty(name).is_some());
        if let Some((name, remedy)) = given {
            return Err(ArgumentError(format!(
                "argument {name} is not supported with `ssh: True`; {remedy}"
            )));
        }
    }

    match UNSUPPORTED.iter().find(|(name, _)| args.non_empty(name).is_some()) {
        Some((name, remedy)) => {
            Err(ArgumentError(format!("argument {name} is not supported; {remedy}")))
        }
        None => Ok(()),
    }
}
