//! `docker_container.*`.
//!
//! **Invariants.** A container makes way only once its successor has been created and connected,
//! under a name of its own which the next run clears. Volumes are never removed.

use super::daemon::{self, Daemon, id};
use super::endpoints::Endpoints;
use super::{compare, settings};
use saltern_host::{Args, ArgumentError, Found, FunctionError, Host, HostMut, Looked, StateResult};
use serde_json::{Value, json};

/// What a state asks of a container.
struct Wanted {
    daemon: Daemon,
    name: String,
    image: String,
    /// The request that creates it.
    body: Value,
    endpoints: Endpoints,
    starts: bool,
    shutdown_timeout_s: Option<u32>,
}

pub(super) fn running(host: &Host, args: &Args) -> Looked {
    let wanted = Wanted::read(host, args)?;
    wanted.check_bind_sources(host)?;
    let old = wanted.daemon.container(host, &wanted.name)?;
    let image = wanted.daemon.image(host, &wanted.image)?;
    let new_image = image.as_ref().map_or(wanted.image.as_str(), id);
    let mut changes = json!({});
    let mut replaces = old.as_ref().is_none_or(|old| old["Image"] != new_image);
    if replaces {
        changes["image"] = json!({"old": old.as_ref().map(|old| &old["Image"]), "new": new_image});
    } else if args.flag("force", false)? {
        (replaces, changes["forced_update"]) = (true, json!(true));
    }

    if let Some((old, image)) = old.as_ref().zip(image.as_ref()) {
        let settings = compare::differences(old, &compare::expected(&wanted.body, image));
        if settings != json!({}) {
            (replaces, changes["container"]) = (true, settings);
        }

        wanted
            .endpoints
            .differences(old)
            .into_iter()
            .for_each(|(network, change)| changes["networks"][network] = change);
        if wanted.starts && status(old) != "running" {
            changes["state"] = json!({"old": status(old), "new": "running"});
        }
    }

    let subject = format!("Container '{}'", wanted.name);
    if changes == json!({}) {
        return Found::as_wanted(format!("{subject} is already configured as specified"));
    }

    match old {
        Some(old) if !replaces => {
            Found::to_be(&subject, "updated", changes, move |host| wanted.keep(host, &old))
        }
        _ => {
            let verb = if old.is_some() { "replaced" } else { "created" };
            Found::differs(
                StateResult::new(format!("{subject} is set to be {verb}"), changes.clone()),
                move |host| {
                    if image.is_none() {
                        host.execute(&wanted.daemon.client(host).args(["pull", &wanted.image]))?;
                    }

                    wanted.replace(
                        host,
                        old.as_ref(),
                        StateResult::new(format!("{subject} has been {verb}"), changes),
                    )
                },
            )
        }
    }
}

pub(super) fn watched(host: &Host, args: &Args) -> Looked {
    let signal = args.clone().or("watch_action", "force").word("watch_action", "")?;
    if signal == "force" {
        return running(host, &args.clone().with("force", true));
    }

    let Wanted { daemon, name, .. } = Wanted::read(host, args)?;
    Found::to_be(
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

impl Wanted {
    fn read(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        Ok(Self {
            daemon: Daemon::new(host, args)?,
            name: daemon::name(&args.required_text("name")?)?,
            image: daemon::reference(&args.required_text("image")?)?,
            body: settings::container(args)?,
            endpoints: Endpoints::read(args)?,
            starts: args.flag("start", true)?,
            shutdown_timeout_s: args.integer("shutdown_timeout")?,
        })
    }

    /// Refuses a bind mount whose source another user has redirected. The daemon would follow any
    /// link.
    fn check_bind_sources(&self, host: &Host) -> Result<(), FunctionError> {
        let binds = self.body["HostConfig"]["Binds"].as_array().into_iter().flatten();
        for source in binds
            .filter_map(|bind| bind.as_str()?.split(':').next())
            .filter(|source| source.starts_with('/'))
        {
            // The daemon may reach what a minion that is not root cannot.
            if let Err(error) = host.resolver().follow(source.as_ref())
                && error.kind() != std::io::ErrorKind::PermissionDenied
            {
                return Err(FunctionError::Failed(format!("Cannot bind {source}: {error}")));
            }
        }
        Ok(())
    }

    fn keep(&self, host: &HostMut, container: &Value) -> Result<(), FunctionError> {
        self.check_networks(host)?;
        self.endpoints.apply(host, &self.daemon, container)?;
        if self.starts { self.start(host, container) } else { Ok(()) }
    }

    fn replace(
        &self,
        host: &HostMut,
        old: Option<&Value>,
        mut report: StateResult,
    ) -> Result<StateResult, FunctionError> {
        let daemon = &self.daemon;
        let new = self.create_successor(host)?;
        if let Some(old) = old {
            // The daemon drops settings that the kernel lacks. For these a container would be
            // replaced at every run.
            if is_in_vain(&report.changes, old, &new) {
                daemon.delete(host, &format!("/containers/{}?v=true", id(&new)))?;
                self.keep(host, old)?;
                let settings = report
                    .changes
                    .as_object_mut()
                    .and_then(|changes| changes.shift_remove("container"));
                let comment = format!(
                    "Container '{}' stays: the daemon ignores {}",
                    self.name,
                    settings.unwrap_or_default()
                );
                return Ok(StateResult { comment, ..report });
            }

            stop(host, daemon, old, self.shutdown_timeout_s)?;
            remove(host, daemon, old)?;
            report.changes["container_id"]["removed"] = json!([id(old)]);
        }

        daemon.post(
            host,
            &format!("/containers/{}/rename?name={}", id(&new), self.name),
            &Value::Null,
        )?;
        report.changes["container_id"]["added"] = id(&new).into();

        // As in Salt, `start: False` still lets a container run once.
        match (self.starts || old.is_none()).then(|| self.start(host, &new)) {
            Some(Err(failure)) => {
                Ok(StateResult { comment: format!("{}. {failure}", report.comment), ..report }
                    .failed())
            }
            Some(Ok(())) | None => Ok(report),
        }
    }

    fn create_successor(&self, host: &HostMut) -> Result<Value, FunctionError> {
        let daemon = &self.daemon;
        let name = format!("{}.saltern-new", self.name);
        self.check_networks(host)?;
        daemon.delete(host, &format!("/containers/{name}"))?;
        daemon.post(host, &format!("/containers/create?name={name}"), &self.body)?;
        let new = daemon.container(host, &name)?.unwrap_or_default();
        self.endpoints.apply(host, daemon, &new).map(|()| new)
    }

    /// The daemon would notice only when the container starts.
    fn check_networks(&self, host: &Host) -> Result<(), FunctionError> {
        for network in self.endpoints.networks() {
            let missing = || {
                FunctionError::Failed(format!(
                    "Network '{network}' is not there: add a docker_network.present"
                ))
            };
            self.daemon.network(host, network)?.ok_or_else(missing)?;
        }
        Ok(())
    }

    fn start(&self, host: &HostMut, container: &Value) -> Result<(), FunctionError> {
        let action = if status(container) == "paused" { "unpause" } else { "start" };
        self.daemon.post(host, &format!("/containers/{}/{action}", id(container)), &Value::Null)?;

        if self.starts
            && self.daemon.container(host, &self.name)?.is_none_or(|now| status(&now) != "running")
        {
            return Err(FunctionError::Failed(format!(
                "It does not keep running: see `docker logs {}`",
                self.name
            )));
        }
        Ok(())
    }
}

/// Whether only settings were to change, and the successor has the same as the old container in all
/// of them.
fn is_in_vain(changes: &Value, old: &Value, new: &Value) -> bool {
    let real = compare::differences(old, new);
    let is_same = |(section, fields): (&String, &Value)| {
        fields.as_object().into_iter().flatten().all(|(field, _)| real[section][field].is_null())
    };
    old["Image"] == new["Image"]
        && changes["forced_update"].is_null()
        && changes["container"].as_object().into_iter().flatten().all(is_same)
}

pub(super) fn stopped(host: &Host, args: &Args) -> Looked {
    let daemon = Daemon::new(host, args)?;
    let timeout_s = args.integer("shutdown_timeout")?;

    let names = args.texts(if args.get("containers").is_some() { "containers" } else { "name" })?;
    let mut changes = json!({});
    let mut running = Vec::new();
    for name in &names {
        match daemon.container(host, &daemon::name(name)?)? {
            None if args.flag("error_on_absent", true)? => {
                return Found::lacking(format!("Container '{name}' does not exist"));
            }
            Some(found) if status(&found) == "paused" && !args.flag("unpause", false)? => {
                return Err(
                    ArgumentError(format!("'{name}' is paused: set unpause to stop it")).into()
                );
            }
            Some(found) if status(&found) != "stopped" => {
                changes[name]["state"] = json!({"old": status(&found), "new": "stopped"});
                running.push(found);
            }
            Some(_) | None => {}
        }
    }

    let subject = format!("Container '{}'", names.join("', '"));
    if running.is_empty() {
        return Found::as_wanted(format!("{subject} is not running"));
    }

    Found::to_be(&subject, "stopped", changes, move |host| {
        running.iter().try_for_each(|found| stop(host, &daemon, found, timeout_s))
    })
}

pub(super) fn absent(host: &Host, args: &Args) -> Looked {
    let (daemon, name) = (Daemon::new(host, args)?, daemon::name(&args.required_text("name")?)?);
    let Some(found) = daemon.container(host, &name)? else {
        return Found::as_wanted(format!("Container '{name}' does not exist"));
    };
    if status(&found) != "stopped" && !args.flag("force", false)? {
        return Found::lacking(format!(
            "Container '{name}' has to be stopped first, or removed with force"
        ));
    }

    Found::to_be(
        &format!("Container '{name}'"),
        "removed",
        json!({"removed": [id(&found)]}),
        move |host| remove(host, &daemon, &found),
    )
}

fn status(container: &Value) -> &str {
    let status = container["State"]["Status"].as_str();
    status
        .filter(|status| matches!(*status, "running" | "paused" | "restarting"))
        .unwrap_or("stopped")
}

fn stop(
    host: &HostMut,
    daemon: &Daemon,
    container: &Value,
    timeout_s: Option<u32>,
) -> Result<(), FunctionError> {
    let query = timeout_s.map(|seconds| format!("?t={seconds}")).unwrap_or_default();
    daemon.post(host, &format!("/containers/{}/stop{query}", id(container)), &Value::Null).map(drop)
}

fn remove(host: &HostMut, daemon: &Daemon, container: &Value) -> Result<(), FunctionError> {
    let path = format!("/containers/{}", id(container));
    match daemon.delete(host, &format!("{path}?force=true")) {
        // With `auto_remove` the daemon is at it already. The wait fails if it has finished.
        Err(failure) if failure.to_string().contains("already in progress") => {
            let _ = daemon.post(host, &format!("{path}/wait?condition=removed"), &Value::Null);
            daemon.delete(host, &path)
        }
        other => other,
    }
}
