//! The execution functions `service.*`.

use super::{Action, Selection, Status, name, perform, provider, status, systemd};
use crate::{Args, Function, Host, HostMut, Outcomes};
use saltern_wire::Value;
use saltern_wire::target::Glob;
use serde_json::json;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("service.available", "Returns whether a service exists.", |host, args| {
        is(host, args, |status| status.available)
    }),
    Function::writes("service.disable", "Keeps a service from starting at boot.", |host, args| {
        act(host, args, Action::Disable)
    }),
    Function::reads("service.disabled", "Returns whether a service stays off at boot.", |host, args| {
        is(host, args, |status| status.enabled == Some(false))
    }),
    Function::writes("service.enable", "Has a service start at boot.", |host, args| act(host, args, Action::Enable)),
    Function::reads("service.enabled", "Returns whether a service starts at boot.", |host, args| {
        is(host, args, |status| status.enabled != Some(false))
    }),
    Function::writes("service.force_reload", "Reloads a service, or restarts one that cannot.", |host, args| {
        act(host, args, Action::ForceReload)
    }),
    Function::reads("service.get_all", "Returns all services.", |host, _| list(host, Selection::All)),
    Function::reads("service.get_disabled", "Returns the disabled services.", |host, _| {
        list(host, Selection::Disabled)
    }),
    Function::reads("service.get_enabled", "Returns the enabled services.", |host, _| list(host, Selection::Enabled)),
    Function::reads("service.get_running", "Returns the running services.", |host, _| list(host, Selection::Running)),
    Function::writes("service.mask", "Makes a systemd unit impossible to start.", |host, args| mask(host, args, true)),
    Function::reads("service.masked", "Returns whether a systemd unit is masked.", masked),
    Function::reads("service.missing", "Returns whether there is no such service.", |host, args| {
        is(host, args, |status| !status.available)
    }),
    Function::writes("service.reload", "Reloads a service.", |host, args| act(host, args, Action::Reload)),
    Function::writes("service.restart", "Restarts a service.", |host, args| act(host, args, Action::Restart)),
    Function::reads("service.show", "Returns the properties of a systemd unit, but for its secrets.", show),
    Function::writes("service.start", "Starts a service.", |host, args| act(host, args, Action::Start)),
    Function::reads("service.status", "Returns whether a service runs; for a glob, that of each.", running),
    Function::writes("service.stop", "Stops a service.", |host, args| act(host, args, Action::Stop)),
    Function::writes("service.systemctl_reload", "Has systemd read its unit files again.", systemctl_reload),
    Function::writes("service.unmask", "Lifts the mask of a systemd unit.", |host, args| mask(host, args, false)),
];

fn is(host: &Host, args: &Args, holds: fn(Status) -> bool) -> Outcomes {
    Ok(json!(holds(status(host, args)?)).into())
}

fn act(host: &HostMut, args: &Args, action: Action) -> Outcomes {
    perform(host, args, action).map(|()| json!(true).into())
}

fn list(host: &Host, selection: Selection) -> Outcomes {
    Ok(json!(provider(host)?.list(host, selection)?).into())
}

fn running(host: &Host, args: &Args) -> Outcomes {
    let pattern = args.required_text("name")?;
    if !pattern.contains(['*', '?', '[']) {
        return is(host, args, |status| status.running);
    }
    let (provider, glob) = (provider(host)?, Glob::new(&pattern));
    let is_instance = |name: &str| !(name.ends_with('@') || name.contains("@.") || name.starts_with('-'));
    let names = provider.list(host, Selection::All)?.into_iter().filter(|name| glob.matches(name) && is_instance(name));
    let each = names.map(|name| provider.status(host, &name, args).map(|status| (name, status.running)));
    Ok(each.collect::<Result<Value, _>>()?.into())
}

fn mask(host: &HostMut, args: &Args, masked: bool) -> Outcomes {
    systemd::set_masked(host, &name(args)?, masked, args.flag("runtime", false)?).map(|()| json!(true).into())
}

fn masked(host: &Host, args: &Args) -> Outcomes {
    Ok(json!(systemd::is_masked(host, &name(args)?, args.flag("runtime", false)?)).into())
}

fn show(host: &Host, args: &Args) -> Outcomes {
    let mut properties = systemd::show(host, &name(args)?, None)?;
    properties.retain(|name, _| name != "Environment" && !name.starts_with("SetCredential"));
    Ok(json!(properties).into())
}

fn systemctl_reload(host: &HostMut, _: &Args) -> Outcomes {
    systemd::reload_units(host).map(|()| json!(true).into())
}
