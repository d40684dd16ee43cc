//! The `virt.*` states.
//!
//! **Invariant.** The check compares the arguments with the domain's definition. The definition is
//! therefore written after the images and after the changes to the running guest, so the next run
//! completes one that was killed.

use super::definition::{HYPERVISORS, is_same_device, items, retain_devices};
use super::disk::{self, Disk};
use super::{Domain, DomainState, Element, Hardware, Virsh, free_target, hypervisor, new_domain};
use crate::{
    Args, CheckOutcome, CheckResult, FunctionError, Host, HostMut, StateFunction, StateResult,
    parameters, server_state,
};
use saltern_wire::Value;
use saltern_wire::target::Glob;
use serde_json::json;

pub(crate) const STATES: &[StateFunction] = &[
    server_state!(
        "virt.defined",
        parameters!(
            "name, cpu=None, mem=None, vm_type=None, disk_profile=None, disks=None, \
             nic_profile=None, interfaces=None, graphics=None, seed=True, install=True, \
             pub_key=None, priv_key=None, connection=None, username=None, password=None, \
             os_type=None, arch=None, boot=None, numatune=None, boot_dev=None, \
             hypervisor_features=None, clock=None, serials=None, consoles=None, \
             stop_on_reboot=False, live=True, host_devices=None, autostart=False"
        ),
        defined,
    ),
    server_state!(
        "virt.powered_off",
        parameters!("name, connection=None, username=None, password=None"),
        powered_off,
    ),
    server_state!(
        "virt.running",
        parameters!(
            "name, cpu=None, mem=None, vm_type=None, disk_profile=None, disks=None, \
             nic_profile=None, interfaces=None, graphics=None, seed=True, install=True, \
             pub_key=None, priv_key=None, connection=None, username=None, password=None, \
             os_type=None, arch=None, boot=None, boot_dev=None, numatune=None, \
             hypervisor_features=None, clock=None, serials=None, consoles=None, \
             stop_on_reboot=False, host_devices=None, autostart=False"
        ),
        running,
    ),
    server_state!(
        "virt.stopped",
        parameters!("name, connection=None, username=None, password=None"),
        stopped,
    ),
];

/// The elements of the devices that the states manage.
const DEVICE_KINDS: [&str; 2] = ["disk", "interface"];

/// The steps that give a domain the wanted definition and power state.
struct Plan {
    virsh: Virsh,
    name: String,
    saltenv: String,
    state: DomainState,
    /// The present definition, or `None` if the domain does not exist.
    old: Option<Element>,
    new: Element,
    /// The disks that the new definition adds. The image of another disk is not created even if it
    /// is missing, because an empty disk would hide the loss.
    added_disks: Vec<Disk>,
    /// Whether to change the running guest as well as its definition.
    is_live: bool,
    /// The value of `autostart`, if it changes.
    autostart: Option<bool>,
    /// Whether to start the domain.
    starts: bool,
}

fn defined(host: &Host, args: &Args) -> CheckResult {
    Plan::new(host, args)?.into_outcome("unchanged")
}

fn running(host: &Host, args: &Args) -> CheckResult {
    let plan = Plan::new(host, args)?;
    Plan { starts: plan.state != DomainState::Running, ..plan }
        .into_outcome("exists and is running")
}

fn stopped(host: &Host, args: &Args) -> CheckResult {
    let domains = active_matches(host, args)?;
    let changes = domains.iter().map(|domain| json!({"domain": domain.name, "shutdown": true}));
    let changes = json!({"stopped": Value::from_iter(changes)});
    turn_off(domains, "shut down", changes, Domain::shut_down)
}

fn powered_off(host: &Host, args: &Args) -> CheckResult {
    let domains = active_matches(host, args)?;
    let changes = domains.iter().map(|domain| json!({"domain": domain.name, "stop": true}));
    let changes = json!({"unpowered": Value::from_iter(changes)});
    turn_off(domains, "powered off", changes, Domain::power_off)
}

/// Returns the active domains that match the glob `name`. Fails if no domain at all matches.
fn active_matches(host: &Host, args: &Args) -> Result<Vec<Domain>, FunctionError> {
    let name = args.required_text("name")?;
    let glob = Glob::new(&name);
    let virsh = hypervisor(host, args)?;

    if !virsh.domains(host)?.iter().any(|domain| glob.matches(&domain.name)) {
        return Err(FunctionError::Failed(format!("No domain matches {name}")));
    }
    Ok(virsh.list(host, &[])?.into_iter().filter(|domain| glob.matches(&domain.name)).collect())
}

/// Returns the change that calls `stop` for each of `domains`, even after it has failed for one.
fn turn_off(
    domains: Vec<Domain>,
    verb: &str,
    changes: Value,
    stop: fn(&Domain, &HostMut) -> Result<(), FunctionError>,
) -> CheckResult {
    if domains.is_empty() {
        return CheckOutcome::in_sync("No changes had happened");
    }

    CheckOutcome::known_change("Machine", verb, changes, move |host| {
        let mut result = Ok(());
        for domain in &domains {
            result = result.and(stop(domain, host));
        }
        result
    })
}

impl Plan {
    /// Compares the domain with the arguments. The plan does not start the domain.
    fn new(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let name = args.word("name", "._-+:@ ")?;
        let hardware = Hardware::read(args)?;
        let kind = args.choice("vm_type", HYPERVISORS)?;
        let disks = items(args, "disks", disk::KEYS)?;
        let wants_autostart = args.flag("autostart", false)?;
        let virsh = hypervisor(host, args)?;

        let (old, state, has_autostart) = match virsh.find(host, &name)? {
            Some(domain) => (
                Some(domain.definition(host)?),
                domain.state(host)?,
                domain.is_listed(host, &["--all", "--autostart"])?,
            ),
            None if hardware.memory_kib.is_some() => (None, DomainState::Off, false),
            None => {
                return Err(FunctionError::Failed(format!(
                    "The domain {name} does not exist, and cannot be defined without mem"
                )));
            }
        };

        let mut new = old.clone().map_or_else(|| new_domain(host, &virsh, &name, kind), Ok)?;
        hardware.apply(&mut new);

        let mut added_disks = Vec::new();
        if let Some(items) = disks {
            let disks = items.iter().map(|item| Disk::read(host, &virsh, &name, item));
            added_disks = set_disks(&mut new, &disks.collect::<Result<Vec<_>, _>>()?)?;
        }

        Ok(Self {
            virsh,
            name,
            saltenv: args.saltenv().into(),
            state,
            old,
            new,
            added_disks,
            is_live: args.flag("live", true)? && state != DomainState::Off,
            autostart: (wants_autostart != has_autostart).then_some(wants_autostart),
            starts: false,
        })
    }

    /// Returns the state's outcome. `in_sync` ends the comment if there is nothing to do.
    fn into_outcome(self, in_sync: &str) -> CheckResult {
        let is_updated = self.redefines() || self.autostart.is_some();
        let first_verb = if self.old.is_some() { "updated" } else { "defined" };
        let verbs = match (is_updated, self.starts) {
            (true, true) => format!("{first_verb} and started"),
            (true, false) => first_verb.into(),
            (false, true) => "started".into(),
            (false, false) => {
                return CheckOutcome::in_sync(format!("Domain {} {in_sync}", self.name));
            }
        };

        let changes = json!({&self.name: self.changes()});
        let predicted = format!("Domain {} is set to be {verbs}", self.name);
        CheckOutcome::needs_change(StateResult::new(predicted, changes.clone()), move |host| {
            let errors = self.apply(host)?;
            let mut result = StateResult::new(format!("Domain {} {verbs}", self.name), changes);
            if !errors.is_empty() {
                result.changes[&self.name]["errors"] = errors.into();
                result.warnings.push(format!(
                    "Some changes take effect only after {} is shut down and started again",
                    self.name
                ));
            }
            Ok(result)
        })
    }

    /// Returns the changes that the state reports for the domain.
    fn changes(&self) -> Value {
        let mut changes = json!({});
        if self.redefines() {
            changes["definition"] = true.into();
        }

        if let Some(old) = self.old.as_ref().filter(|_| self.redefines()) {
            for (key, element) in [("cpu", "vcpu"), ("mem", "currentMemory")] {
                if old.find(element) != self.new.find(element) {
                    changes[key] = true.into();
                }
            }
            for kind in DEVICE_KINDS {
                let xml = |own, other| {
                    Value::from_iter(only_in(own, other, kind).into_iter().map(Element::to_string))
                };
                let attached = xml(&self.new, old);
                changes[kind] = json!({"attached": attached, "detached": xml(old, &self.new)});
            }
        }

        if let Some(autostart) = self.autostart {
            changes["autostart"] = autostart.into();
        }
        if self.starts {
            changes["started"] = true.into();
        }
        changes
    }

    /// Carries out the plan, and returns libvirt's errors for the changes that the running guest
    /// could not take.
    fn apply(&self, host: &HostMut) -> Result<Vec<String>, FunctionError> {
        for disk in &self.added_disks {
            disk.provide(host, &self.virsh, &self.saltenv)?;
        }

        let mut errors = Vec::new();
        if self.redefines() {
            if let Some(old) = self.old.as_ref().filter(|_| self.is_live) {
                errors = self.update_guest(host, old)?;
            }
            self.virsh.submit(host, &["define"], &self.new)?;
        }

        let domain = self.virsh.domain(host, &self.name)?;
        if let Some(autostart) = self.autostart {
            domain.set_autostart(host, autostart)?;
        }
        if self.starts {
            domain.ensure_running(host)?;
        }
        Ok(errors)
    }

    /// Applies the differences between the definitions to the running guest, except those that it
    /// already has. Returns libvirt's errors.
    fn update_guest(&self, host: &HostMut, old: &Element) -> Result<Vec<String>, FunctionError> {
        let domain = self.virsh.domain(host, &self.name)?;
        let guest = domain.current_xml(host)?;
        let mut results = Vec::new();

        for (element, command, option) in
            [("vcpu", "setvcpus", "--count"), ("currentMemory", "setmem", "--size")]
        {
            if let Some(new) = self.new.find(element).filter(|new| Some(*new) != old.find(element))
            {
                results.push(domain.execute(host, &[command, "--live", option, &new.text]));
            }
        }

        let plug = |command, device: &Element| {
            self.virsh.submit(host, &[command, "--live", "--domain", &domain.uuid], device)
        };
        for kind in DEVICE_KINDS {
            let devices = guest.all(&format!("devices/{kind}"));
            let in_guest =
                |wanted: &Element| devices.iter().copied().find(|own| is_same_device(own, wanted));

            for device in only_in(old, &self.new, kind).into_iter().filter_map(in_guest) {
                results.push(plug("detach-device", device));
            }
            for device in only_in(&self.new, old, kind) {
                if in_guest(device).is_none() {
                    results.push(plug("attach-device", device));
                }
            }
        }

        Ok(results.into_iter().filter_map(Result::err).map(|error| error.to_string()).collect())
    }

    fn redefines(&self) -> bool {
        self.old.as_ref() != Some(&self.new)
    }
}

/// Edits the definition `domain` so that it has exactly `disks`, and returns those that it lacked.
fn set_disks(domain: &mut Element, disks: &[Disk]) -> Result<Vec<Disk>, FunctionError> {
    let wanted: Vec<Element> = disks.iter().map(|disk| disk.element.clone()).collect();

    let mut added = Vec::new();
    for index in retain_devices(domain, "disk", &wanted) {
        let mut element = wanted[index].clone();
        let target = free_target(domain, element.get("target@bus").unwrap_or_default())?;
        element.child_mut("target").set("dev", &target);
        domain.child_mut("devices").children.push(element);
        added.push(disks[index].clone());
    }
    Ok(added)
}

/// Returns the devices of `kind` that the definition `own` has, and `other` has not.
fn only_in<'a>(own: &'a Element, other: &Element, kind: &str) -> Vec<&'a Element> {
    let path = format!("devices/{kind}");
    let others = other.all(&path);
    own.all(&path).into_iter().filter(|device| !others.contains(device)).collect()
}
