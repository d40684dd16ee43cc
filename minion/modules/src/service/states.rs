//! The `service.*` states.
//!
//! A missing service fails only when the state is applied, not when it is checked. In a dry run, an
//! earlier state that would install the service has not run.

use super::{Action, name, perform, status, systemd};
use crate::{
    Args, CheckOutcome, CheckResult, FunctionError, Host, HostMut, StateFunction, StateResult,
    parameters,
};
use serde_json::json;

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction {
        name: "service.dead",
        parameters: parameters!(
            "name, enable=None, sig=None, init_delay=None, no_block=False, **kwargs"
        ),
        check: |host, args| check_running(host, args, false),
        watch: Some(|host, args| check_running(host, args, false)),
    },
    StateFunction {
        name: "service.disabled",
        parameters: parameters!("name, **kwargs"),
        check: |host, args| check_enabled(host, args, false),
        watch: Some(|host, args| check_enabled(host, args, false)),
    },
    StateFunction {
        name: "service.enabled",
        parameters: parameters!("name, **kwargs"),
        check: |host, args| check_enabled(host, args, true),
        watch: Some(|host, args| check_enabled(host, args, true)),
    },
    StateFunction {
        name: "service.masked",
        parameters: parameters!("name, runtime=False"),
        check: |host, args| check_masked(host, args, true),
        watch: Some(|host, args| check_masked(host, args, true)),
    },
    StateFunction {
        name: "service.running",
        parameters: parameters!(
            "name, enable=None, sig=None, init_delay=None, reload=False, force=False, \
             full_restart=False, no_block=False, unmask=False, unmask_runtime=False, **kwargs"
        ),
        check: |host, args| check_running(host, args, true),
        watch: Some(restart_on_watch),
    },
    StateFunction {
        name: "service.unmasked",
        parameters: parameters!("name, runtime=False"),
        check: |host, args| check_masked(host, args, false),
        watch: Some(|host, args| check_masked(host, args, false)),
    },
];

/// Checks `service.running` (if `should_run` is true) or `service.dead`, and plans to unmask, start
/// or stop, and enable or disable the service as needed.
fn check_running(host: &Host, args: &Args, should_run: bool) -> CheckResult {
    // Reject invalid arguments during the check, before anything changes.
    args.reject_keyword("enabled", "use enable instead")?;
    args.seconds("init_delay")?;
    let name = name(args)?;
    let enable = args.optional_flag("enable")?;

    let current = status(host, args)?;
    if !current.available && !current.running {
        return unavailable(host, &name, should_run.then_some("started"));
    }

    // Work out what has to change. `new_enabled` is set only if the boot setting differs.
    let new_enabled = enable.filter(|enable| current.enabled == Some(!enable));
    let masks_to_remove = systemd::masks_to_remove(host, &name, args)?;
    let must_start_or_stop = current.running != should_run || current.in_transition;
    let (status_word, action) =
        if should_run { ("running", Action::Start) } else { ("dead", Action::Stop) };

    // Choose the comment for a dry run.
    let predicted_comment = match (must_start_or_stop, new_enabled) {
        (true, _) => {
            format!("Service {name} is set to {}", if should_run { "start" } else { "be killed" })
        }

        // `boot_action` returns an action and the word for its result: "enabled" or "disabled".
        (false, Some(enable)) => format!("Service {name} set to be {}", boot_action(enable).1),
        (false, None) if masks_to_remove.is_empty() => {
            return CheckOutcome::in_sync(format!("The service {name} is already {status_word}"));
        }
        (false, None) => format!("Service {name} would be unmasked"),
    };

    // Choose the comment for a real run.
    let status_word = if must_start_or_stop { status_word } else { "in the desired state" };
    let applied_comment = match (new_enabled, enable) {
        (Some(enable), _) => {
            format!("Service {name} has been {}, and is {status_word}", boot_action(enable).1)
        }
        _ if !must_start_or_stop => format!("Service {name} was unmasked"),
        (None, Some(enable)) => {
            format!("Service {name} is already {}, and is {status_word}", boot_action(enable).1)
        }
        (None, None) if should_run => format!("Started service {name}"),
        (None, None) => format!("Service {name} was killed"),
    };

    let changes = json!({&name: should_run || new_enabled.is_some()});
    let args = args.clone();

    // A process that keeps running does not read the files that the state watches again.
    let still_reacts = should_run && current.running;
    let predicted =
        StateResult { still_reacts, ..StateResult::new(predicted_comment, changes.clone()) };
    CheckOutcome::needs_change(predicted, move |host| {
        // Remove the masks. `runtime` is true for the mask that lasts until the next boot, and
        // false for the permanent one.
        for runtime in masks_to_remove {
            let masked = false;
            systemd::set_masked(host, &name, masked, runtime)?;
        }
        if must_start_or_stop {
            perform_and_wait(host, &args, action)?;
        }
        if let Some(enable) = new_enabled {
            perform(host, &args, boot_action(enable).0)?;
        }

        // Verify that the service really started or stopped, unless the state does not wait.
        if must_start_or_stop
            && !args.flag("no_block", false)?
            && status(host, &args)?.running != should_run
        {
            let verb = if should_run { "start" } else { "die" };
            return Err(FunctionError::Failed(format!(
                "Service {name} failed to {verb}; see its log for the cause"
            )));
        }

        Ok(StateResult { still_reacts, ..StateResult::new(applied_comment, changes) })
    })
}

/// Plans the reaction of `service.running` to a watched change. A running service is restarted or
/// reloaded, and a stopped service is started.
fn restart_on_watch(host: &Host, args: &Args) -> CheckResult {
    let is_running = status(host, args)?.running;
    let reload = args.flag("reload", false)?;
    let force = args.flag("force", false)?;
    let (action, past_participle) = match (is_running, reload, force) {
        // The service is stopped, so `reload` and `force` do not matter.
        (false, ..) => (Action::Start, "started"),
        // Running, with both `reload` and `force`.
        (true, true, true) => (Action::ForceReload, "forcefully reloaded"),
        // Running, with `reload` alone.
        (true, true, false) => (Action::Reload, "reloaded"),
        // Running, without `reload`. `force` alone has no effect.
        (true, false, _) => (Action::Restart, "restarted"),
    };

    let changes = json!({name(args)?: true});
    let args = args.clone();
    CheckOutcome::needs_change(
        StateResult::new(format!("Service is set to be {past_participle}"), changes.clone()),
        move |host| {
            perform_and_wait(host, &args, action)?;
            Ok(StateResult::new(format!("Service {past_participle}"), changes))
        },
    )
}

/// Checks `service.enabled` (if `enable` is true) or `service.disabled`, and plans to change
/// whether the service starts at boot.
fn check_enabled(host: &Host, args: &Args, enable: bool) -> CheckResult {
    let name = name(args)?;
    let current = status(host, args)?;
    let (action, status_word) = boot_action(enable);
    if !current.available {
        return unavailable(host, &name, enable.then_some(status_word));
    }

    // A service without a boot setting, such as a static unit, satisfies both states.
    if current.enabled != Some(!enable) {
        return CheckOutcome::in_sync(format!(
            "Service {name} is already {status_word}, and is in the desired state"
        ));
    }

    let changes = json!({&name: true});
    let args = args.clone();
    CheckOutcome::needs_change(
        StateResult::new(format!("Service {name} set to be {status_word}"), changes.clone()),
        move |host| {
            perform(host, &args, action)?;
            Ok(StateResult::new(
                format!("Service {name} has been {status_word}, and is in the desired state"),
                changes,
            ))
        },
    )
}

/// Checks `service.masked` (if `mask` is true) or `service.unmasked`, and plans to change the
/// unit's mask.
fn check_masked(host: &Host, args: &Args, mask: bool) -> CheckResult {
    let name = name(args)?;
    let runtime = args.flag("runtime", false)?;
    let prefix = if runtime { "runtime " } else { "" };
    let status_word = format!("{prefix}{}", if mask { "masked" } else { "unmasked" });
    if systemd::is_masked(host, &name, runtime) == mask {
        return CheckOutcome::in_sync(format!("Service {name} is already {status_word}"));
    }

    let changes = json!({format!("{prefix}masked"): {"old": !mask, "new": mask}});
    CheckOutcome::needs_change(
        StateResult::new(format!("Service {name} would be {status_word}"), changes.clone()),
        move |host| {
            systemd::set_masked(host, &name, mask, runtime)?;
            Ok(StateResult::new(format!("Service {name} was {status_word}"), changes))
        },
    )
}

/// Returns the check result for a service that does not exist.
///
/// `goal` is `None` if the state wants the service dead or disabled, which a missing service
/// already is. Otherwise `goal` is "started" or "enabled". Then a dry run predicts that change, and
/// applying the state fails.
fn unavailable(host: &Host, name: &str, goal: Option<&str>) -> CheckResult {
    let is_script = host.has_systemd()
        && host.is_file(format!("/etc/init.d/{}", name.trim_end_matches(".service")));
    let remedy = if is_script {
        "; run service.systemctl_reload so that systemd finds its init script"
    } else {
        ""
    };
    let message = format!("The named service {name} is not available{remedy}");

    let Some(goal) = goal else { return CheckOutcome::in_sync(message) };
    let predicted_comment = format!(
        "Service {name} not present; if created in this state run, it would have been {goal}"
    );
    CheckOutcome::needs_change(StateResult::new(predicted_comment, json!({name: true})), |_| {
        Err(FunctionError::Failed(message))
    })
}

/// Returns the action that enables or disables a service at boot, and the word for its result in
/// comments.
fn boot_action(enable: bool) -> (Action, &'static str) {
    if enable { (Action::Enable, "enabled") } else { (Action::Disable, "disabled") }
}

/// Performs `action` on the service, then sleeps for the state's `init_delay`.
fn perform_and_wait(host: &HostMut, args: &Args, action: Action) -> Result<(), FunctionError> {
    perform(host, args, action)?;
    host.sleep(args.seconds("init_delay")?.unwrap_or_default())
}
