//! The driver `lxc`, which creates containers on the cloud minion itself.
//!
//! The tag is in the container's label, which exists from the first step of its creation to the
//! last step of its destruction (see [`Container`]). A creation has three steps, and each attempt
//! performs the ones that are missing: make the container, start it, and install the minion.

use super::guest::split_addresses;
use crate::driver::{Configure, Driver, DriverError, NewMachine};
use crate::settings::{ConfigError, Key, Settings};
use saltern_modules::lxc::{Container, DEFAULT_PATH, Source, State};
use saltern_modules::validate::checked_line;
use saltern_modules::{Args, FunctionError, HostMut};
use saltern_wire::cloud::{Instance, Tag};
use saltern_wire::{ClusterId, Decoder, Map, MinionId, Value};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The keys that mean the same as the arguments of the state `lxc.present`.
const SOURCE_KEYS: &[&str] = &[
    "clone_from",
    "snapshot",
    "template",
    "options",
    "config",
    "backing",
    "size",
    "fstype",
    "vgname",
    "thinpool",
    "zfsroot",
];

/// The file in a container's directory that says that all steps of its creation are done.
const READY_FILE: &str = "saltern-ready";

/// The time limit for installing the minion. The script gives up its download after ten minutes.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(12 * 60);

/// The shell code that runs the script on standard input. If the container's init is systemd, the
/// code first waits until it takes commands, because the script would otherwise not use it.
const RUN_AFTER_BOOT: &str = r#"
read -r init < /proc/1/comm
case "$init $(readlink /sbin/init)" in
  systemd* | init*/systemd) until systemctl -q is-active basic.target 2> /dev/null; do sleep 1; done
esac
exec sh -s"#;

/// A provider of LXC containers.
pub(crate) struct Lxc {
    /// The directory of the containers.
    path: PathBuf,
}

/// The validated settings of one container.
pub(crate) struct Profile {
    source: Source,
    /// The lines to append to the container's configuration.
    extra_config: String,
}

/// The tag of a container, and the facts that are stored with it.
#[derive(Serialize, Deserialize)]
struct Label {
    tag: String,
    name: MinionId,
    profile: String,
    island: Option<String>,
}

impl Configure for Lxc {
    const KEYS: &'static [Key] = &[
        Key::provider("path"),
        Key::profile("clone_from"),
        Key::profile("snapshot"),
        Key::profile("template"),
        Key::profile("options"),
        Key::profile("config"),
        Key::profile("backing"),
        Key::map("size"),
        Key::profile("fstype"),
        Key::profile("vgname"),
        Key::profile("thinpool"),
        Key::profile("zfsroot"),
        Key::map("autostart"),
        Key::profile("bridge"),
        Key::map("ip"),
        Key::map("netmask"),
        Key::map("gateway"),
        Key::profile("lxc_conf"),
    ];
    const TAKES_USER_DATA: bool = false;

    // All copies are written to the same disk.
    const PARALLEL_MAX: usize = 4;

    fn configure(provider: &Settings, _state_dir: &Path) -> Result<Self, ConfigError> {
        let path: PathBuf = provider.get("path")?.unwrap_or_else(|| DEFAULT_PATH.into());
        if path.is_relative() {
            return Err(provider.error("path", "use an absolute path"));
        }
        Ok(Self { path })
    }

    fn profile(&self, machine: &Settings) -> Result<Profile, ConfigError> {
        let mut args = Args::default();
        for key in SOURCE_KEYS {
            args = args.with(key, machine.value(key).cloned());
        }

        let origin = if machine.value("clone_from").is_some() { "clone_from" } else { "template" };
        let source =
            Source::parse(&self.path, &args).map_err(|error| machine.error(origin, error.0))?;
        Ok(Profile { source, extra_config: extra_config(machine)? })
    }
}

impl Driver for Lxc {
    type Profile = Profile;

    fn create_is_idempotent(&self) -> bool {
        true
    }

    fn listing_can_lag(&self) -> bool {
        false
    }

    fn list(&self, host: &HostMut, cluster: ClusterId) -> Result<Vec<Instance>, DriverError> {
        let mut instances = Vec::new();
        for container in Container::all(host, &self.path)? {
            let Some((tag, label)) = read_label(host, &container)? else { continue };
            if tag.cluster != cluster {
                continue;
            }

            let instance = Instance {
                id: container.name().into(),
                machine: tag.machine,
                name: label.name,
                profile: label.profile,
                island: label.island,
                state: "unknown".into(),
                image: None,
                size: None,
                private_ips: Vec::new(),
                public_ips: Vec::new(),
            };

            // One container whose configuration is broken, or which another job is just
            // destroying, must not hide the others.
            instances.push(observe(host, &container, &instance).unwrap_or(instance));
        }
        Ok(instances)
    }

    fn create(
        &self,
        host: &HostMut,
        machine: &NewMachine,
        profile: &Profile,
    ) -> Result<Instance, DriverError> {
        let container = self.container(machine.name.as_str())?;
        let is_ours = read_label(host, &container)?.is_some_and(|(tag, _)| tag == machine.tag);
        if !is_ours || container.is_incomplete(host)? {
            let label = json!(Label {
                tag: machine.tag.to_string(),
                name: machine.name.clone(),
                profile: machine.profile.clone(),
                island: machine.island.clone(),
            });
            let program = profile.source.program(host, &container)?;
            container.create(host, &program, Some(&label.to_string()), &profile.extra_config)?;
        }

        let ready_file = container.directory().join(READY_FILE);
        if !host.is_file(&ready_file) {
            container.change_state(host, State::Running)?;
            if let Some(script) = &machine.script {
                let shell = container.attach(host, &["sh", "-c", RUN_AFTER_BOOT]);
                host.execute(&shell.stdin(script).timeout(Some(INSTALL_TIMEOUT)))?;
            }
            host.write(&ready_file, "", 0o644)?;
        }

        Ok(observe(host, &container, &machine.instance(container.name(), "running"))?)
    }

    fn complete(
        &self,
        host: &HostMut,
        _instance: &Instance,
        machine: &NewMachine,
        profile: &Profile,
    ) -> Result<Instance, DriverError> {
        self.create(host, machine, profile)
    }

    fn destroy(&self, host: &HostMut, instance: &Instance) -> Result<(), DriverError> {
        if let Some(container) = self.find(host, instance)? {
            container.discard(host)?;
        }
        Ok(())
    }

    fn start(&self, host: &HostMut, instance: &Instance) -> Result<Instance, DriverError> {
        self.change_state(host, instance, State::Running)
    }

    fn stop(&self, host: &HostMut, instance: &Instance) -> Result<Instance, DriverError> {
        self.change_state(host, instance, State::Stopped)
    }
}

impl Lxc {
    fn container(&self, name: &str) -> Result<Container, FunctionError> {
        Ok(Container::new(&self.path, name)?)
    }

    /// Returns the container of a listed instance, or `None` if it has been removed or replaced
    /// since the listing.
    fn find(&self, host: &HostMut, instance: &Instance) -> Result<Option<Container>, DriverError> {
        let container = self.container(&instance.id)?;
        let label = read_label(host, &container)?;
        Ok(label.is_some_and(|(tag, _)| tag.machine == instance.machine).then_some(container))
    }

    fn change_state(
        &self,
        host: &HostMut,
        instance: &Instance,
        state: State,
    ) -> Result<Instance, DriverError> {
        let container = self.find(host, instance)?.ok_or_else(|| {
            DriverError::Unavailable(format!("container {} has just been removed", instance.id))
        })?;

        container.change_state(host, state)?;
        Ok(observe(host, &container, instance)?)
    }
}

/// Returns the tag and the label of `container`, or `None` if no cluster has created it. A copy of
/// a container's directory under another name belongs to the operator who made the copy.
fn read_label(
    host: &HostMut,
    container: &Container,
) -> Result<Option<(Tag, Label)>, FunctionError> {
    let Some(text) = container.label(host)? else { return Ok(None) };

    let label: Option<Label> = Decoder::RECORD.json(&text).ok();
    let parsed = label.and_then(|label| Some((Tag::parse(&label.tag)?, label)));
    let (tag, label) = parsed
        .ok_or_else(|| container.error("has a damaged file saltern-label; restore or remove it"))?;
    Ok((label.name.as_str() == container.name()).then_some((tag, label)))
}

/// Returns `instance` with the current state and addresses of its container.
fn observe(
    host: &HostMut,
    container: &Container,
    instance: &Instance,
) -> Result<Instance, FunctionError> {
    let state = container.state(host)?;
    let is_running = state == Some(State::Running);
    let addresses = if is_running { container.addresses(host)? } else { Vec::new() };
    let [private_ips, public_ips] = split_addresses(&addresses);

    Ok(Instance {
        state: state.map_or("incomplete", State::name).into(),
        private_ips,
        public_ips,
        ..instance.clone()
    })
}

/// Returns the lines of LXC's configuration that the settings of `machine` ask for.
fn extra_config(machine: &Settings) -> Result<String, ConfigError> {
    let one_line = |key: &str, line: String| {
        checked_line("the value", &line).map_err(|error| machine.error(key, error.0))
    };

    let starts_at_boot: bool = machine.get("autostart")?.unwrap_or(true);
    let mut lines = vec![format!("lxc.start.auto = {}", u8::from(starts_at_boot))];

    if let Some(bridge) = machine.get::<String>("bridge")? {
        lines.push(one_line("bridge", format!("lxc.net.0.link = {bridge}"))?);
    }

    match (machine.get::<Ipv4Addr>("ip")?, machine.get::<u8>("netmask")?) {
        (_, Some(33..)) => return Err(machine.error("netmask", "use a number from 0 to 32")),
        (None, Some(_)) => return Err(machine.error("netmask", "set ip too, or remove this key")),
        (None, None) => {}
        (Some(ip), prefix) => {
            // The empty value removes the addresses that a clone inherits.
            lines.push("lxc.net.0.ipv4.address =".into());
            lines.push(format!("lxc.net.0.ipv4.address = {ip}/{}", prefix.unwrap_or(24)));
        }
    }
    if let Some(gateway) = machine.get::<Ipv4Addr>("gateway")? {
        lines.push(format!("lxc.net.0.ipv4.gateway = {gateway}"));
    }

    for (key, value) in machine.get::<Vec<Map>>("lxc_conf")?.into_iter().flatten().flatten() {
        // LXC silently skips a line that does not begin with `lxc.`.
        if !key.starts_with("lxc.") || !matches!(value, Value::String(_) | Value::Number(_)) {
            let problem = format!("{key} must begin with `lxc.` and have a string or a number");
            return Err(machine.error("lxc_conf", problem));
        }
        let value = saltern_modules::python::text(&value);
        lines.push(one_line("lxc_conf", format!("{key} = {value}"))?);
    }

    Ok(lines.join("\n") + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::settings;

    #[test]
    fn settings_become_lines_of_the_configuration() {
        let machine = settings(json!({
            "autostart": false,
            "bridge": "br1",
            "ip": "10.1.2.3",
            "netmask": 16,
            "lxc_conf": [{"lxc.cgroup2.pids.max": 100}],
        }));

        assert_eq!(
            extra_config(&machine).expect("valid settings"),
            "lxc.start.auto = 0\nlxc.net.0.link = br1\nlxc.net.0.ipv4.address =\n\
             lxc.net.0.ipv4.address = 10.1.2.3/16\nlxc.cgroup2.pids.max = 100\n"
        );
    }

    #[test]
    fn no_value_can_add_a_line_to_the_configuration() {
        for key in ["autostart", "bridge", "ip", "netmask", "gateway"] {
            let machine = settings(json!({key: "10.1.2.3\nlxc.hook.pre-start = /tmp/x"}));
            let error = extra_config(&machine).expect_err(key);
            assert!(error.problem.starts_with(key), "{error}");
        }
    }
}
