//! The `docker_volume.*` states. The daemon refuses to remove a volume that a container uses.

use super::daemon::{DockerDaemon, validate_name};
use saltern_host::{Args, CheckOutcome, CheckResult, FunctionError, Host, StateResult};
use serde_json::{Value, json};

/// Checks the `docker_volume.present` state. As in Salt, only the driver is compared.
pub(super) fn present(host: &Host, args: &Args) -> CheckResult {
    let daemon = DockerDaemon::new(host, args)?;
    let name = validate_name(&args.required_text("name")?)?;
    let driver = args.non_empty_text("driver")?;
    let options = Value::from_iter(args.texts_by_name("driver_opts")?);
    let body = json!({"Name": name, "Driver": driver, "DriverOpts": options});

    let path = format!("/volumes/{name}");
    let old = daemon.get(host, &path)?;
    let mut changes = json!({"created": name});
    if let Some(old) = &old {
        if driver.is_none_or(|driver| old["Driver"] == driver) {
            return CheckOutcome::in_sync(format!("Volume '{name}' already exists."));
        }
        if !args.flag("force", false)? {
            return Err(FunctionError::Failed(format!(
                "Volume '{name}' has the driver {}; set `force: True` to replace it, which deletes \
                 its data",
                old["Driver"]
            )));
        }
        changes["removed"] = true.into();
    }

    let comment = format!("Volume '{name}' is set to be created");
    CheckOutcome::needs_change(StateResult::new(comment, changes.clone()), move |host| {
        if old.is_some() {
            daemon.delete(host, &path)?;
        }
        changes["created"] = daemon.post(host, "/volumes/create", &body)?;
        Ok(StateResult::new(format!("Volume '{name}' has been created"), changes))
    })
}

/// Checks the `docker_volume.absent` state.
pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    let daemon = DockerDaemon::new(host, args)?;
    let name = validate_name(&args.required_text("name")?)?;
    let path = format!("/volumes/{name}");
    if daemon.get(host, &path)?.is_none() {
        return CheckOutcome::in_sync(format!("Volume '{name}' already absent"));
    }

    let changes = json!({"removed": true});
    CheckOutcome::known_change(&format!("Volume '{name}'"), "removed", changes, move |host| {
        daemon.delete(host, &path)
    })
}
