//! The `docker_container.*` states.
//!
//! An existing container is removed only after its replacement has been created and connected to
//! its networks. The replacement has a temporary name until then, and the next run deletes any
//! leftover with that name. The volumes of an existing container are never removed.

use super::daemon::{self, DockerDaemon, id};
use super::endpoints::Endpoints;
use super::{compare, settings};
use saltern_host::{
    Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, HostMut, Program,
    StateResult,
};
use serde_json::{Value, json};

/// The container that a `docker_container.running` state describes.
struct DesiredContainer {
    daemon: DockerDaemon,
    name: String,
    image: String,
    /// The body of the API request that creates the container.
    body: Value,
    endpoints: Endpoints,
    /// Whether the container must be running (the `start` argument).
    should_run: bool,
    /// The number of seconds that the container gets to stop before it is killed. `None` uses the
    /// daemon's default.
    shutdown_timeout_s: Option<u32>,
}

/// Checks the `docker_container.running` state.
///
/// A different image or different settings require a new container. Networks and the running status
/// are changed on the existing container.
pub(super) fn running(host: &Host, args: &Args) -> CheckResult {
    let desired = DesiredContainer::read(host, args)?;
    desired.check_bind_sources(host)?;
    let old = desired.daemon.container(host, &desired.name)?;
    let image = desired.daemon.image(host, &desired.image)?;
    let new_image = image.as_ref().map_or(desired.image.as_str(), id);

    // A missing container, a different image or `force` requires a new container.
    let mut changes = json!({});
    let mut needs_replacement = old.as_ref().is_none_or(|old| old["Image"] != new_image);
    if needs_replacement {
        changes["image"] = json!({"old": old.as_ref().map(|old| &old["Image"]), "new": new_image});
    } else if args.flag("force", false)? {
        needs_replacement = true;
        changes["forced_update"] = json!(true);
    }

    // Compare the settings, networks and status of an existing container.
    if let Some((old, image)) = old.as_ref().zip(image.as_ref()) {
        let settings = compare::differences(old, &compare::expected_config(&desired.body, image));
        if settings != json!({}) {
            needs_replacement = true;
            changes["container"] = settings;
        }

        for (network, change) in desired.endpoints.differences(old) {
            changes["networks"][network] = change;
        }
        if desired.should_run && status(old) != "running" {
            changes["state"] = json!({"old": status(old), "new": "running"});
        }
    }

    let subject = format!("Container '{}'", desired.name);
    if changes == json!({}) {
        return CheckOutcome::in_sync(format!("{subject} is already configured as specified"));
    }

    match old {
        Some(old) if !needs_replacement => {
            // A container that only changes its networks does not read the watched files again.
            let still_reacts = changes.get("state").is_none();
            let outcome = CheckOutcome::known_change(&subject, "updated", changes, move |host| {
                desired.update_in_place(host, &old)
            })?;
            Ok(outcome.map_result(move |result| StateResult { still_reacts, ..result }))
        }
        _ => {
            let verb = if old.is_some() { "replaced" } else { "created" };
            CheckOutcome::needs_change(
                StateResult::new(format!("{subject} is set to be {verb}"), changes.clone()),
                move |host| {
                    if image.is_none() {
                        host.execute(&desired.daemon.client(host).args(["pull", &desired.image]))?;
                    }

                    desired.replace(
                        host,
                        old.as_ref(),
                        StateResult::new(format!("{subject} has been {verb}"), changes),
                    )
                },
            )
        }
    }
}

/// Checks `docker_container.running` after a watched state has changed.
///
/// By default, the container is replaced. If `watch_action` names a signal, that signal is sent to
/// the container instead.
pub(super) fn on_watch(host: &Host, args: &Args) -> CheckResult {
    let signal = args.clone().with_default("watch_action", "force").word("watch_action", "")?;
    if signal == "force" {
        return running(host, &args.clone().with("force", true));
    }

    let DesiredContainer { daemon, name, .. } = DesiredContainer::read(host, args)?;
    CheckOutcome::known_change(
        &format!("Container '{name}'"),
        &format!("sent {signal}"),
        json!({"signal": signal}),
        move |host| {
            daemon
                .post(host, &format!("/containers/{name}/kill?signal={signal}"), &Value::Null)
                .map(drop)
        },
    )
}

/// Checks the `docker_container.run` state, which runs a new container every time.
pub(super) fn run(host: &Host, args: &Args) -> CheckResult {
    for name in ["follow", "shutdown_timeout", "start", "watch_action"] {
        args.reject_keyword(name, "remove it")?;
    }
    let is_background = args.flag("bg", false)?;
    let checks_exit_code = args.flag("failhard", true)?;
    let mut desired = DesiredContainer::read(host, &args.clone().with("start", false))?;
    desired.check_bind_sources(host)?;

    // The daemon would remove the container before its output has been read.
    let removes = !is_background && desired.body["HostConfig"]["AutoRemove"] == true;
    if removes {
        desired.body["HostConfig"]["AutoRemove"] = false.into();
    }

    let old = desired.daemon.container(host, &desired.name)?;
    if let Some(old) = &old {
        let name = &desired.name;
        if !args.flag("replace", false)? {
            let problem = format!("Container '{name}' exists; set `replace: True` to remove it");
            return Err(FunctionError::Failed(problem));
        }
        if status(old) != "stopped" && !args.flag("force", false)? {
            let problem = format!("Container '{name}' is running; set `force: True` to kill it");
            return Err(FunctionError::Failed(problem));
        }
    }

    CheckOutcome::may_change(StateResult::unchanged("Container would be run"), move |host| {
        let daemon = &desired.daemon;
        let new = desired.launch(host, old.as_ref())?;
        let mut changes = json!({"Id": id(&new), "Name": desired.name});
        if let Some(old) = &old {
            changes["Replaces"] = json!([id(old)]);
        }
        if is_background {
            return Ok(StateResult::new("Container was run in the background", changes));
        }

        let ended = daemon.post(host, &format!("/containers/{}/wait", id(&new)), &Value::Null)?;
        let code = &ended["StatusCode"];
        changes["ExitCode"] = code.clone();

        // Some logging drivers cannot be read. The output is then Docker's explanation.
        let logs = Program { merges_output: true, ..daemon.client(host).args(["logs", id(&new)]) };
        changes["Logs"] = host.query(&logs)?.stdout.into();
        if removes {
            remove(host, daemon, &new)?;
        }

        let comment = format!("Container ran and exited with a return code of {code}");
        let report = StateResult::new(comment, changes);
        Ok(if checks_exit_code && *code != 0 { report.failed() } else { report })
    })
}

impl DesiredContainer {
    fn read(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        Ok(Self {
            daemon: DockerDaemon::new(host, args)?,
            name: daemon::validate_name(&args.required_text("name")?)?,
            image: daemon::image_reference(&args.required_text("image")?)?,
            body: settings::create_request_body(args)?,
            endpoints: Endpoints::read(args)?,
            should_run: args.flag("start", true)?,
            shutdown_timeout_s: args.integer("shutdown_timeout")?,
        })
    }

    /// Fails if the source path of a bind mount leads through a symlink that another user could
    /// have redirected. The daemon itself would follow any link.
    fn check_bind_sources(&self, host: &Host) -> Result<(), FunctionError> {
        let binds = self.body["HostConfig"]["Binds"].as_array().into_iter().flatten();
        for source in binds
            .filter_map(|bind| bind.as_str()?.split(':').next())
            .filter(|source| source.starts_with('/'))
        {
            // Ignore permission errors, because the daemon can access paths that an unprivileged
            // minion cannot.
            if let Err(error) = host.resolver().follow(source.as_ref())
                && error.kind() != std::io::ErrorKind::PermissionDenied
            {
                return Err(FunctionError::Failed(format!(
                    "Cannot bind-mount {source} into the container: {error}"
                )));
            }
        }
        Ok(())
    }

    /// Updates the networks of an existing container, and starts it if it should be running.
    fn update_in_place(&self, host: &HostMut, container: &Value) -> Result<(), FunctionError> {
        self.check_networks(host)?;
        self.endpoints.apply(host, &self.daemon, container)?;
        if self.should_run { self.start(host, container) } else { Ok(()) }
    }

    /// Creates the desired container, replaces the container `old` with it if there is one, and
    /// starts it.
    ///
    /// Returns `report` with the removed and added container ids. If the new container does not
    /// start, the returned result is marked as failed.
    fn replace(
        &self,
        host: &HostMut,
        old: Option<&Value>,
        mut report: StateResult,
    ) -> Result<StateResult, FunctionError> {
        let daemon = &self.daemon;
        let new = self.create_replacement(host)?;
        if let Some(old) = old {
            // The daemon silently drops settings that the kernel does not support. If only such
            // settings differ, keep the old container, or it would be replaced on every run.
            if is_pointless_replacement(&report.changes, old, &new) {
                daemon.delete(host, &format!("/containers/{}?v=true", id(&new)))?;
                self.update_in_place(host, old)?;
                let settings = report
                    .changes
                    .as_object_mut()
                    .and_then(|changes| changes.shift_remove("container"));
                let comment = format!(
                    "Container '{}' was not replaced, because the Docker daemon ignores these \
                     settings: {}",
                    self.name,
                    settings.unwrap_or_default()
                );
                return Ok(StateResult { comment, ..report });
            }

            stop(host, daemon, old, self.shutdown_timeout_s)?;
            remove(host, daemon, old)?;
            report.changes["container_id"]["removed"] = json!([id(old)]);
        }

        // The name is free now, so give it to the new container.
        self.give_name(host, &new)?;
        report.changes["container_id"]["added"] = id(&new).into();

        // As in Salt, a container is started once when it is first created, even with
        // `start: False`.
        let should_start = self.should_run || old.is_none();
        if should_start && let Err(failure) = self.start(host, &new) {
            let comment = format!("{}. {failure}", report.comment);
            return Ok(StateResult { comment, ..report }.failed());
        }
        Ok(report)
    }

    /// Starts a new container in place of `old`, which is killed, and returns its inspected data.
    fn launch(&self, host: &HostMut, old: Option<&Value>) -> Result<Value, FunctionError> {
        if self.daemon.image(host, &self.image)?.is_none() {
            host.execute(&self.daemon.client(host).args(["pull", &self.image]))?;
        }

        let new = self.create_replacement(host)?;
        if let Some(old) = old {
            remove(host, &self.daemon, old)?;
        }
        self.give_name(host, &new)?;
        self.start(host, &new).map(|()| new)
    }

    /// Replaces the temporary name of the container `new` with the desired one.
    fn give_name(&self, host: &HostMut, new: &Value) -> Result<(), FunctionError> {
        let path = format!("/containers/{}/rename?name={}", id(new), self.name);
        self.daemon.post(host, &path, &Value::Null).map(drop)
    }

    /// Creates the new container under a temporary name, connects its networks, and returns its
    /// inspected data. A leftover from an interrupted run is deleted first.
    fn create_replacement(&self, host: &HostMut) -> Result<Value, FunctionError> {
        let daemon = &self.daemon;
        let name = format!("{}.saltern-new", self.name);
        self.check_networks(host)?;
        daemon.delete(host, &format!("/containers/{name}"))?;
        daemon.post(host, &format!("/containers/create?name={name}"), &self.body)?;
        let new = daemon.container(host, &name)?.unwrap_or_default();
        self.endpoints.apply(host, daemon, &new).map(|()| new)
    }

    /// Fails if one of the container's networks does not exist. The daemon would report that only
    /// when the container starts.
    fn check_networks(&self, host: &Host) -> Result<(), FunctionError> {
        for network in self.endpoints.networks() {
            let missing = || {
                FunctionError::Failed(format!(
                    "Docker network '{network}' not found; create it first with a \
                     docker_network.present state"
                ))
            };
            self.daemon.network(host, network)?.ok_or_else(missing)?;
        }
        Ok(())
    }

    /// Starts or unpauses `container`. Fails if it should be running but has already exited.
    fn start(&self, host: &HostMut, container: &Value) -> Result<(), FunctionError> {
        let action = if status(container) == "paused" { "unpause" } else { "start" };
        self.daemon.post(host, &format!("/containers/{}/{action}", id(container)), &Value::Null)?;

        if self.should_run
            && self.daemon.container(host, &self.name)?.is_none_or(|now| status(&now) != "running")
        {
            return Err(FunctionError::Failed(format!(
                "The container exited right after it was started; run `docker logs {}` to see why",
                self.name
            )));
        }
        Ok(())
    }
}

/// Returns whether replacing the container `old` with `new` would achieve nothing.
///
/// This is the case if the image is the same, the update is not forced, and the two containers
/// agree on every setting listed in `changes`.
fn is_pointless_replacement(changes: &Value, old: &Value, new: &Value) -> bool {
    let actual_differences = compare::differences(old, new);
    let is_same = |(section, fields): (&String, &Value)| {
        fields
            .as_object()
            .into_iter()
            .flatten()
            .all(|(field, _)| actual_differences[section][field].is_null())
    };
    old["Image"] == new["Image"]
        && changes["forced_update"].is_null()
        && changes["container"].as_object().into_iter().flatten().all(is_same)
}

/// Checks the `docker_container.stopped` state for the container `name`, or for all of
/// `containers`.
pub(super) fn stopped(host: &Host, args: &Args) -> CheckResult {
    let daemon = DockerDaemon::new(host, args)?;
    let timeout_s = args.integer("shutdown_timeout")?;

    let names = args.texts(if args.get("containers").is_some() { "containers" } else { "name" })?;
    let mut changes = json!({});
    let mut running = Vec::new();
    for name in &names {
        match daemon.container(host, &daemon::validate_name(name)?)? {
            None if args.flag("error_on_absent", true)? => {
                return CheckOutcome::missing_prerequisite(format!(
                    "Container '{name}' does not exist"
                ));
            }
            Some(container)
                if status(&container) == "paused" && !args.flag("unpause", false)? =>
            {
                return Err(ArgumentError(format!(
                    "container '{name}' is paused; set `unpause: True` to stop it"
                ))
                .into());
            }
            Some(container) if status(&container) != "stopped" => {
                changes[name]["state"] = json!({"old": status(&container), "new": "stopped"});
                running.push(container);
            }
            Some(_) | None => {}
        }
    }

    let subject = format!("Container '{}'", names.join("', '"));
    if running.is_empty() {
        return CheckOutcome::in_sync(format!("{subject} is not running"));
    }

    CheckOutcome::known_change(&subject, "stopped", changes, move |host| {
        running.iter().try_for_each(|container| stop(host, &daemon, container, timeout_s))
    })
}

/// Checks the `docker_container.absent` state. A container that is not stopped is removed only with
/// `force`.
pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    let daemon = DockerDaemon::new(host, args)?;
    let name = daemon::validate_name(&args.required_text("name")?)?;
    let Some(container) = daemon.container(host, &name)? else {
        return CheckOutcome::in_sync(format!("Container '{name}' does not exist"));
    };
    if status(&container) != "stopped" && !args.flag("force", false)? {
        return CheckOutcome::missing_prerequisite(format!(
            "Container '{name}' must be stopped before it can be removed; stop it first, or set \
             `force: True`"
        ));
    }

    CheckOutcome::known_change(
        &format!("Container '{name}'"),
        "removed",
        json!({"removed": [id(&container)]}),
        move |host| remove(host, &daemon, &container),
    )
}

/// Returns the status of an inspected container: "running", "paused" or "restarting", and "stopped"
/// for anything else.
fn status(container: &Value) -> &str {
    let status = container["State"]["Status"].as_str();
    status
        .filter(|status| matches!(*status, "running" | "paused" | "restarting"))
        .unwrap_or("stopped")
}

fn stop(
    host: &HostMut,
    daemon: &DockerDaemon,
    container: &Value,
    timeout_s: Option<u32>,
) -> Result<(), FunctionError> {
    let query = timeout_s.map(|seconds| format!("?t={seconds}")).unwrap_or_default();
    daemon.post(host, &format!("/containers/{}/stop{query}", id(container)), &Value::Null).map(drop)
}

/// Removes a container, even if it is running. Its volumes are kept.
fn remove(host: &HostMut, daemon: &DockerDaemon, container: &Value) -> Result<(), FunctionError> {
    let path = format!("/containers/{}", id(container));
    match daemon.delete(host, &format!("{path}?force=true")) {
        // With `auto_remove`, the daemon is already removing the container. Wait for that, and
        // ignore the error that the wait returns if the removal has already finished.
        Err(failure) if failure.to_string().contains("already in progress") => {
            let _ = daemon.post(host, &format!("{path}/wait?condition=removed"), &Value::Null);
            daemon.delete(host, &path)
        }
        other => other,
    }
}
