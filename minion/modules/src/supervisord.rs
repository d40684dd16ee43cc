//! The `supervisord.*` states, which manage a program of supervisord. A name that ends in a colon
//! refers to a group of programs.
//!
//! **Caveat.** With `update`, the check phase makes supervisord reread its configuration. This does
//! not start or stop anything.

use crate::{
    Access, Args, CheckOutcome, CheckResult, FunctionError, Host, HostMut, Program, StateFunction,
    parameters,
};
use serde_json::json;

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction::new(
        "supervisord.dead",
        parameters!("name, user=None, conf_file=None, bin_env=None, **kwargs"),
        |host, args| CheckOutcome::or_missing_prerequisite(dead(host, args)),
    )
    .on_watch(|host, args| CheckOutcome::or_missing_prerequisite(dead(host, args))),
    StateFunction::new(
        "supervisord.running",
        parameters!(
            "name, restart=False, update=False, user=None, conf_file=None, bin_env=None, **kwargs"
        ),
        |host, args| CheckOutcome::or_missing_prerequisite(running(host, args)),
    )
    .on_watch(|host, args| {
        CheckOutcome::or_missing_prerequisite(running(
            host,
            &args.clone().with_default("restart", true),
        ))
    }),
];

/// A program or group of supervisord, and the `supervisorctl` command that controls it.
struct Service {
    name: String,
    supervisorctl: Program,
}

impl Service {
    fn read(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let program = match args.non_empty_line("bin_env")? {
            Some(dir) if host.is_dir(&dir) => Program::new(format!("{dir}/bin/supervisorctl")),
            Some(path) => Program::new(path),
            None => host.tool("supervisorctl"),
        };

        Ok(Self {
            name: args.word("name", "._-:*@+")?.trim_end_matches('*').into(),
            supervisorctl: program
                .args(args.options(&[("conf_file", "--configuration")])?)
                .uses(args.non_empty_line("conf_file")?, Access::ByName)
                .runas(args.non_empty_line("user")?),
        })
    }

    /// Returns the status, such as `RUNNING`, of each of the service's processes. The list is empty
    /// if supervisord has no such service.
    fn process_states(&self, host: &Host) -> Result<Vec<String>, FunctionError> {
        const SOME_ARE_STOPPED: i32 = 3;
        let output = host.query(&self.supervisorctl.clone().arg("status"))?;
        let status =
            if output.retcode == SOME_ARE_STOPPED { output.stdout } else { output.checked()? };
        let is_own = |name: &str| {
            name == self.name || self.name.ends_with(':') && name.starts_with(&self.name)
        };
        let rows =
            status.lines().filter_map(|line| line.split_once(' ')).filter(|(name, _)| is_own(name));
        Ok(rows.filter_map(|(_, rest)| rest.split_whitespace().next()).map(Into::into).collect())
    }

    fn group(&self) -> &str {
        self.name.split(':').next().unwrap_or_default()
    }

    /// Runs `supervisorctl ACTION NAME`.
    fn control(&self, host: &HostMut, action: &str, name: &str) -> Result<(), FunctionError> {
        host.execute(&self.supervisorctl.clone().args([action, name]))
    }
}

/// Checks `supervisord.running`, which adds, updates, starts or restarts the service as needed.
fn running(host: &Host, args: &Args) -> CheckResult {
    let service = Service::read(host, args)?;
    let states = service.process_states(host)?;
    let subject = format!("Service {}", service.name);

    // `reread` lists the groups whose configuration has changed.
    let reread = if args.flag("update", false)? {
        host.output(&service.supervisorctl.clone().arg("reread"))?
    } else {
        String::new()
    };
    let is_outdated = reread.lines().any(|line| line.split(':').next() == Some(service.group()));
    let verb = if states.is_empty() {
        "added"
    } else if is_outdated {
        "updated"
    } else if states.iter().any(|state| !matches!(state.as_str(), "RUNNING" | "STARTING")) {
        "started"
    } else if args.flag("restart", false)? {
        "restarted"
    } else {
        return CheckOutcome::in_sync(format!("{subject} is already running"));
    };

    CheckOutcome::known_change(&subject, verb, json!({&service.name: verb}), move |host| {
        // `supervisorctl update` loads the group's new or changed configuration.
        if states.is_empty() || is_outdated {
            service.control(host, "update", service.group())?;
        }
        service.control(host, if verb == "restarted" { "restart" } else { "start" }, &service.name)
    })
}

fn dead(host: &Host, args: &Args) -> CheckResult {
    let service = Service::read(host, args)?;
    let subject = format!("Service {}", service.name);
    if !service
        .process_states(host)?
        .iter()
        .any(|state| matches!(state.as_str(), "RUNNING" | "STARTING" | "BACKOFF"))
    {
        return CheckOutcome::in_sync(format!("{subject} is not running"));
    }

    CheckOutcome::known_change(
        &subject,
        "stopped",
        json!({&service.name: "stopped"}),
        move |host| service.control(host, "stop", &service.name),
    )
}
