//! The execution functions `service.*`.

use super::{Action, Selection, Status, is_available, name, perform, provider, status, systemd};
use crate::{Args, Function, FunctionResult, Host, HostMut};
use saltern_wire::Value;
use saltern_wire::target::Glob;
use serde_json::json;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("service.available", |host, args| Ok(json!(is_available(host, args)?).into())),
    Function::writes("service.disable", |host, args| run_action(host, args, Action::Disable)),
    Function::reads("service.disabled", |host, args| {
        test_status(host, args, |status| status.enabled == Some(false))
    }),
    Function::writes("service.enable", |host, args| run_action(host, args, Action::Enable)),
    Function::reads("service.enabled", |host, args| {
        test_status(host, args, |status| status.enabled != Some(false))
    }),
    Function::writes("service.force_reload", |host, args| {
        run_action(host, args, Action::ForceReload)
    }),
    Function::reads("service.get_all", |host, _| list(host, Selection::All)),
    Function::reads("service.get_disabled", |host, _| list(host, Selection::Disabled)),
    Function::reads("service.get_enabled", |host, _| list(host, Selection::Enabled)),
    Function::reads("service.get_running", |host, _| list(host, Selection::Running)),
    Function::writes("service.mask", |host, args| mask(host, args, true)),
    Function::reads("service.masked", masked),
    Function::reads("service.missing", |host, args| Ok(json!(!is_available(host, args)?).into())),
    Function::writes("service.reload", |host, args| run_action(host, args, Action::Reload)),
    Function::writes("service.restart", |host, args| run_action(host, args, Action::Restart)),
    Function::reads("service.show", show),
    Function::writes("service.start", |host, args| run_action(host, args, Action::Start)),
    Function::reads("service.status", running),
    Function::writes("service.stop", |host, args| run_action(host, args, Action::Stop)),
    Function::writes("service.systemctl_reload", systemctl_reload),
    Function::writes("service.unmask", |host, args| mask(host, args, false)),
];

/// Returns, as the function's result, whether the named service's status satisfies `predicate`.
fn test_status(host: &Host, args: &Args, predicate: fn(Status) -> bool) -> FunctionResult {
    Ok(json!(predicate(status(host, args)?)).into())
}

/// Performs `action` on the named service and returns `true`, as Salt does.
fn run_action(host: &HostMut, args: &Args, action: Action) -> FunctionResult {
    perform(host, args, action).map(|()| json!(true).into())
}

fn list(host: &Host, selection: Selection) -> FunctionResult {
    Ok(json!(provider(host)?.list(host, selection)?).into())
}

/// Implements `service.status`. Returns whether the service is running or, if the name is a glob, a
/// mapping with that answer for each matching service.
fn running(host: &Host, args: &Args) -> FunctionResult {
    let pattern = args.required_text("name")?;
    if !pattern.contains(['*', '?', '[']) {
        return test_status(host, args, |status| status.running);
    }

    let provider = provider(host)?;
    let glob = Glob::new(&pattern);

    // Skip templates such as `getty@`, and names such as `-.mount` that would be taken for options.
    let is_instance =
        |name: &str| !(name.ends_with('@') || name.contains("@.") || name.starts_with('-'));
    let names = provider
        .list(host, Selection::All)?
        .into_iter()
        .filter(|name| glob.matches(name) && is_instance(name));
    let statuses =
        names.map(|name| provider.status(host, &name, args).map(|status| (name, status.running)));
    Ok(statuses.collect::<Result<Value, _>>()?.into())
}

fn mask(host: &HostMut, args: &Args, masked: bool) -> FunctionResult {
    systemd::set_masked(host, &name(args)?, masked, args.flag("runtime", false)?)
        .map(|()| json!(true).into())
}

fn masked(host: &Host, args: &Args) -> FunctionResult {
    Ok(json!(systemd::is_masked(host, &name(args)?, args.flag("runtime", false)?)).into())
}

/// Implements `service.show`. Returns the unit's properties, except those that may contain secrets.
fn show(host: &Host, args: &Args) -> FunctionResult {
    let mut properties = systemd::show(host, &name(args)?, None)?;
    properties.retain(|name, _| name != "Environment" && !name.starts_with("SetCredential"));
    Ok(json!(properties).into())
}

fn systemctl_reload(host: &HostMut, _: &Args) -> FunctionResult {
    systemd::reload_units(host).map(|()| json!(true).into())
}
