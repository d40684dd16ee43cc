//! The states `service.*`. A service that is not there yet fails in the act: an earlier state may
//! bring it.

use super::{Action, name, perform, status, systemd};
use crate::{Args, Found, FunctionError, Host, HostMut, Looked, State, StateResult, parameters};
use serde_json::json;

pub(crate) const STATES: &[State] = &[
    State {
        name: "service.dead",
        doc: "A service does not run; with enable, it does or does not start at boot.",
        parameters: parameters!(
            "name, enable=None, sig=None, init_delay=None, no_block=False, **kwargs"
        ),
        look: |host, args| running(host, args, false),
        watch: Some(|host, args| running(host, args, false)),
    },
    State {
        name: "service.disabled",
        doc: "A service does not start at boot.",
        parameters: parameters!("name, **kwargs"),
        look: |host, args| enabled(host, args, false),
        watch: Some(|host, args| enabled(host, args, false)),
    },
    State {
        name: "service.enabled",
        doc: "A service starts at boot.",
        parameters: parameters!("name, **kwargs"),
        look: |host, args| enabled(host, args, true),
        watch: Some(|host, args| enabled(host, args, true)),
    },
    State {
        name: "service.masked",
        doc: "A systemd unit cannot be started.",
        parameters: parameters!("name, runtime=False"),
        look: |host, args| masked(host, args, true),
        watch: Some(|host, args| masked(host, args, true)),
    },
    State {
        name: "service.running",
        doc: "A service runs; with enable, it does or does not start at boot. \
              A watched change restarts or reloads it.",
        parameters: parameters!(
            "name, enable=None, sig=None, init_delay=None, reload=False, force=False, \
             full_restart=False, no_block=False, unmask=False, unmask_runtime=False, **kwargs"
        ),
        look: |host, args| running(host, args, true),
        watch: Some(restarted),
    },
    State {
        name: "service.unmasked",
        doc: "A systemd unit is not masked.",
        parameters: parameters!("name, runtime=False"),
        look: |host, args| masked(host, args, false),
        watch: Some(|host, args| masked(host, args, false)),
    },
];

fn running(host: &Host, args: &Args, wanted: bool) -> Looked {
    args.refuse("enabled", "the parameter is called enable")?;
    args.seconds("init_delay")?;
    let name = name(args)?;
    let enable = args.optional_flag("enable")?;
    let found = status(host, args)?;
    if !found.available && !found.running {
        return unavailable(host, &name, wanted.then_some("started"));
    }

    let switch = enable.filter(|enable| found.enabled == Some(!enable));
    let masks = systemd::masks_to_lift(host, &name, args)?;
    let moves = found.running != wanted || found.changing;
    let (state, action) = if wanted { ("running", Action::Start) } else { ("dead", Action::Stop) };
    let foretold = match (moves, switch) {
        (true, _) => {
            format!("Service {name} is set to {}", if wanted { "start" } else { "be killed" })
        }
        (false, Some(enable)) => format!("Service {name} set to be {}", boot(enable).1),
        (false, None) if masks.is_empty() => {
            return Found::as_wanted(format!("The service {name} is already {state}"));
        }
        (false, None) => format!("Service {name} would be unmasked"),
    };

    let state = if moves { state } else { "in the desired state" };
    let done = match (switch, enable) {
        (Some(enable), _) => format!("Service {name} has been {}, and is {state}", boot(enable).1),
        _ if !moves => format!("Service {name} was unmasked"),
        (None, Some(enable)) => {
            format!("Service {name} is already {}, and is {state}", boot(enable).1)
        }
        (None, None) if wanted => format!("Started service {name}"),
        (None, None) => format!("Service {name} was killed"),
    };

    let changes = json!({&name: wanted || switch.is_some()});
    let args = args.clone();
    Found::differs(StateResult::new(foretold, changes.clone()), move |host| {
        masks
            .into_iter()
            .try_for_each(|runtime| systemd::set_masked(host, &name, false, runtime))?;
        if moves {
            perform_and_wait(host, &args, action)?;
        }

        switch.map(|enable| perform(host, &args, boot(enable).0)).transpose()?;
        if moves && !args.flag("no_block", false)? && status(host, &args)?.running != wanted {
            let verb = if wanted { "start" } else { "die" };
            return Err(FunctionError::Failed(format!(
                "Service {name} failed to {verb}: its log says why"
            )));
        }

        Ok(StateResult::new(done, changes))
    })
}

fn restarted(host: &Host, args: &Args) -> Looked {
    let (action, done) = match (
        status(host, args)?.running,
        args.flag("reload", false)?,
        args.flag("force", false)?,
    ) {
        (false, ..) => (Action::Start, "started"),
        (true, true, true) => (Action::ForceReload, "forcefully reloaded"),
        (true, true, false) => (Action::Reload, "reloaded"),
        (true, false, _) => (Action::Restart, "restarted"),
    };

    let changes = json!({name(args)?: true});
    let args = args.clone();
    Found::differs(
        StateResult::new(format!("Service is set to be {done}"), changes.clone()),
        move |host| {
            perform_and_wait(host, &args, action)?;
            Ok(StateResult::new(format!("Service {done}"), changes))
        },
    )
}

fn enabled(host: &Host, args: &Args, wanted: bool) -> Looked {
    let name = name(args)?;
    let found = status(host, args)?;
    let (action, state) = boot(wanted);
    if !found.available {
        return unavailable(host, &name, wanted.then_some(state));
    }
    if found.enabled != Some(!wanted) {
        return Found::as_wanted(format!(
            "Service {name} is already {state}, and is in the desired state"
        ));
    }

    let changes = json!({&name: true});
    let args = args.clone();
    Found::differs(
        StateResult::new(format!("Service {name} set to be {state}"), changes.clone()),
        move |host| {
            perform(host, &args, action)?;
            Ok(StateResult::new(
                format!("Service {name} has been {state}, and is in the desired state"),
                changes,
            ))
        },
    )
}

fn masked(host: &Host, args: &Args, wanted: bool) -> Looked {
    let name = name(args)?;
    let runtime = args.flag("runtime", false)?;
    let prefix = if runtime { "runtime " } else { "" };
    let state = format!("{prefix}{}", if wanted { "masked" } else { "unmasked" });
    if systemd::is_masked(host, &name, runtime) == wanted {
        return Found::as_wanted(format!("Service {name} is already {state}"));
    }

    let changes = json!({format!("{prefix}masked"): {"old": !wanted, "new": wanted}});
    Found::differs(
        StateResult::new(format!("Service {name} would be {state}"), changes.clone()),
        move |host| {
            systemd::set_masked(host, &name, wanted, runtime)?;
            Ok(StateResult::new(format!("Service {name} was {state}"), changes))
        },
    )
}

/// A service that does not exist is as dead and as disabled as can be; `goal` is what else it was
/// meant to become.
fn unavailable(host: &Host, name: &str, goal: Option<&str>) -> Looked {
    let is_script = host.has_systemd()
        && host.is_file(format!("/etc/init.d/{}", name.trim_end_matches(".service")));
    let remedy = if is_script {
        ": systemd reads a new init script with service.systemctl_reload"
    } else {
        ""
    };
    let message = format!("The named service {name} is not available{remedy}");
    let Some(goal) = goal else { return Found::as_wanted(message) };
    let foretold = format!(
        "Service {name} not present; if created in this state run, it would have been {goal}"
    );
    Found::differs(StateResult::new(foretold, json!({name: true})), |_| {
        Err(FunctionError::Failed(message))
    })
}

fn boot(enable: bool) -> (Action, &'static str) {
    if enable { (Action::Enable, "enabled") } else { (Action::Disable, "disabled") }
}

fn perform_and_wait(host: &HostMut, args: &Args, action: Action) -> Result<(), FunctionError> {
    perform(host, args, action)?;
    host.sleep(args.seconds("init_delay")?.unwrap_or_default())
}
