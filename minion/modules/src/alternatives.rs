//! The `alternatives.*` functions and states, which choose the program that a generic name such as
//! `editor` points to. Debian's and Red Hat's `update-alternatives` accept the same commands.

use crate::file::absolute_path_arg;
use crate::reversal::{self, Reversal};
use crate::{
    Access, Args, ArgumentError, CheckOutcome, CheckResult, Function, FunctionError,
    FunctionResult, Host, HostMut, Program, StateFunction, parameters,
};
use serde_json::json;

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction::new("alternatives.auto", parameters!("name"), auto),
    StateFunction::new("alternatives.install", parameters!("name, link, path, priority"), install),
    StateFunction::new("alternatives.remove", parameters!("name, path"), remove),
    StateFunction::new("alternatives.set", parameters!("name, path"), set),
];

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("alternatives.auto", |host, args| run(host, args, "auto")),
    Function::reads("alternatives.check_exists", |host, args| {
        Ok(json!(AlternativesGroup::read(host, args)?.has(&args.required_text("path")?)).into())
    }),
    Function::reads("alternatives.check_installed", |host, args| {
        Ok(json!(current_target(host, &name(args)?) == args.text("path")?).into())
    }),
    Function::reads("alternatives.display", |host, args| {
        Ok(json!(host.output(&command(host, args, "display")?)?).into())
    }),
    Function::writes("alternatives.install", |host, args| run(host, args, "install")),
    Function::writes("alternatives.remove", |host, args| run(host, args, "remove")),
    Function::writes("alternatives.set", |host, args| run(host, args, "set")),
    Function::reads("alternatives.show_current", |host, args| {
        Ok(current_target(host, &name(args)?).map_or(json!(false), Into::into).into())
    }),
    Function::reads("alternatives.show_link", |host, args| {
        let dir =
            if host.grain("os_family") == Some("Debian") { "/var/lib/dpkg" } else { "/var/lib" };
        let record = host.read_config(format!("{dir}/alternatives/{}", name(args)?))?;
        Ok(record.lines().nth(1).map_or(json!(false), Into::into).into())
    }),
];

/// The registered alternatives for one generic name.
struct AlternativesGroup {
    name: String,
    /// The output of `update-alternatives --display`. Empty if the name has no alternatives.
    display_output: String,
}

impl AlternativesGroup {
    /// Reads the alternatives for the argument `name`. Exit code 2 means that there are none.
    fn read(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let output = host.query(&command(host, args, "display")?)?;
        Ok(Self {
            name: name(args)?,
            display_output: if output.retcode == 2 { String::new() } else { output.checked()? },
        })
    }

    /// Returns whether `path` is registered as an alternative.
    fn has(&self, path: &str) -> bool {
        self.display_output
            .lines()
            .any(|line| line.strip_prefix(path).is_some_and(|rest| rest.starts_with(" - ")))
    }

    /// Returns whether the name follows the alternative with the highest priority.
    fn is_auto(&self) -> bool {
        let status = self.display_output.lines().next().unwrap_or_default();
        status.ends_with(" auto mode") || status.ends_with(" is auto.")
    }

    /// Returns the check result for a generic name that has no alternatives: a missing
    /// prerequisite, which an earlier state could still provide.
    fn missing(&self) -> CheckResult {
        CheckOutcome::missing_prerequisite(format!("Alternative for {} doesn't exist", self.name))
    }
}

fn name(args: &Args) -> Result<String, ArgumentError> {
    args.word("name", "._-+@")
}

/// Returns the path that the generic `name` currently points to, if any.
fn current_target(host: &Host, name: &str) -> Option<String> {
    host.link(format!("/etc/alternatives/{name}")).map(|path| path.display().to_string())
}

/// Builds the command `update-alternatives --ACTION`. Its operands are the arguments `link`,
/// `name`, `path` and `priority`, in that order, omitting those that the calling function does not
/// have.
fn command(host: &Host, args: &Args, action: &str) -> Result<Program, ArgumentError> {
    let program = host.tool("update-alternatives").arg(format!("--{action}"));
    if action == "display" {
        return Ok(program.arg(name(args)?));
    }

    let path = |argument| {
        args.line(argument)?.map(|_| absolute_path_arg(host, args, argument)).transpose()
    };
    let priority = args.integer::<i32>("priority")?.map(|priority| priority.to_string());
    Ok(program
        .uses(path("link")?, Access::Entry)
        .args(path("link")?)
        .arg(name(args)?)
        .args(path("path")?)
        .args(priority))
}

fn run(host: &HostMut, args: &Args, action: &str) -> FunctionResult {
    let program = command(host, args, action)?;
    let reversals = || Some(vec![reverse(host, args, action)?]);
    let output = reversal::announce(host, reversals, || host.run(&program))?;
    Ok(json!(output.checked()?).into())
}

/// Returns the call that reverses `action`, or `None` if there is none.
fn reverse(host: &Host, args: &Args, action: &str) -> Option<Reversal> {
    let group = AlternativesGroup::read(host, args).ok()?;
    let name = &group.name;
    let (function, arguments) = match action {
        "install" if !group.has(&args.required_text("path").ok()?) => {
            ("alternatives.remove", reversal::inherit(args, "name path"))
        }
        "auto" | "set" if group.is_auto() => ("alternatives.auto", json!({"name": name})),
        "auto" | "set" => {
            ("alternatives.set", json!({"name": name, "path": current_target(host, name)?}))
        }
        _ => return None,
    };
    Some(reversal::function(&format!("alternatives for {name}"), function, &arguments))
}

/// Validates `args`, and returns the apply phase of a state that performs `action`.
fn prepare(
    host: &Host,
    args: &Args,
    action: &'static str,
) -> Result<impl FnOnce(&HostMut) -> Result<(), FunctionError> + use<>, ArgumentError> {
    command(host, args, action)?;
    let args = args.clone();
    Ok(move |host: &HostMut| run(host, &args, action).map(drop))
}

fn install(host: &Host, args: &Args) -> CheckResult {
    let apply = prepare(host, args, "install")?;
    let group = AlternativesGroup::read(host, args)?;
    let path = absolute_path_arg(host, args, "path")?;
    let subject = format!("Alternative {path} for {}", group.name);
    if group.has(&path) {
        return CheckOutcome::in_sync(format!("{subject} is already registered"));
    }

    let changes = json!({
        "name": group.name,
        "link": args.get("link"),
        "path": path,
        "priority": args.get("priority"),
    });
    CheckOutcome::known_change(&subject, "registered", changes, apply)
}

fn remove(host: &Host, args: &Args) -> CheckResult {
    let apply = prepare(host, args, "remove")?;
    let group = AlternativesGroup::read(host, args)?;
    let path = absolute_path_arg(host, args, "path")?;
    let subject = format!("Alternative {path} for {}", group.name);

    // `--display` omits an alternative whose file is gone, although the name may still point to it.
    if !group.has(&path) && current_target(host, &group.name).as_ref() != Some(&path) {
        return CheckOutcome::in_sync(format!("{subject} is not registered"));
    }
    CheckOutcome::known_change(&subject, "removed", json!({"removed": path}), apply)
}

fn set(host: &Host, args: &Args) -> CheckResult {
    let apply = prepare(host, args, "set")?;
    let name = name(args)?;
    let path = absolute_path_arg(host, args, "path")?;
    if current_target(host, &name).as_ref() == Some(&path) {
        return CheckOutcome::in_sync(format!("Alternative for {name} already set to {path}"));
    }

    let subject = format!("Alternative {path} for {name}");
    CheckOutcome::known_change(&subject, "chosen", json!({"path": path}), apply)
}

fn auto(host: &Host, args: &Args) -> CheckResult {
    let apply = prepare(host, args, "auto")?;
    let group = AlternativesGroup::read(host, args)?;
    if group.display_output.is_empty() {
        return group.missing();
    }
    if group.is_auto() {
        return CheckOutcome::in_sync(format!("{} already in auto mode", group.name));
    }

    CheckOutcome::known_change(&group.name, "put in auto mode", json!({"mode": "auto"}), apply)
}
