//! The `virt.*` execution functions.

use super::virsh::names;
use super::{Domain, Element, Virsh, hypervisor, info};
use crate::{
    Args, ArgumentError, Function, FunctionError, FunctionResult, Host, HostMut, timezone,
};
use saltern_wire::{Map, Value};
use serde_json::json;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("virt.define_xml_str", |host, args| {
        hypervisor(host, args)?.submit(host, &["define"], &args.required_text("xml")?)?;
        Ok(json!(true).into())
    }),
    Function::reads("virt.get_xml", |host, args| {
        Ok(json!(domain(host, args, "vm_")?.query(host, &["dumpxml"])? + "\n").into())
    }),
    Function::reads("virt.list_active_vms", |host, args| list(host, args, &[])),
    Function::reads("virt.list_domains", |host, args| list(host, args, &["--all"])),
    Function::reads("virt.node_info", |host, args| {
        Ok(info::node(host, &hypervisor(host, args)?)?.into())
    }),
    Function::writes("virt.pause", |host, args| control(host, args, "vm_", "suspend")),
    Function::writes("virt.purge", purge),
    Function::writes("virt.reboot", |host, args| control(host, args, "name", "reboot")),
    Function::writes("virt.resume", |host, args| control(host, args, "vm_", "resume")),
    Function::writes("virt.revert_snapshot", revert_snapshot),
    Function::writes("virt.shutdown", |host, args| control(host, args, "vm_", "shutdown")),
    Function::writes("virt.snapshot", snapshot),
    Function::writes("virt.start", |host, args| control(host, args, "name", "start")),
    Function::writes("virt.stop", |host, args| control(host, args, "name", "destroy")),
    Function::reads("virt.vm_info", |host, args| {
        let virsh = hypervisor(host, args)?;
        let volumes = virsh.all_volumes(host)?;
        describe_each(host, &virsh, args, |domain| info::domain(host, &virsh, domain, &volumes))
    }),
    Function::reads("virt.vm_state", |host, args| {
        let virsh = hypervisor(host, args)?;
        describe_each(host, &virsh, args, |domain| Ok(domain.state(host)?.name().into()))
    }),
];

/// Returns the domain that the argument `parameter` names.
fn domain(host: &Host, args: &Args, parameter: &str) -> Result<Domain, FunctionError> {
    hypervisor(host, args)?.domain(host, &args.required_text(parameter)?)
}

/// Returns the names of the domains that `virsh list` selects with `filters`.
fn list(host: &Host, args: &Args, filters: &[&str]) -> FunctionResult {
    let domains = hypervisor(host, args)?.list(host, filters)?;
    Ok(Value::from_iter(domains.into_iter().map(|domain| domain.name)).into())
}

/// Runs the `virsh` command `command` for the domain that the argument `parameter` names.
fn control(host: &HostMut, args: &Args, parameter: &str, command: &str) -> FunctionResult {
    domain(host, args, parameter)?.execute(host, &[command])?;
    Ok(json!(true).into())
}

/// Maps the name of the domain `vm_`, or of every domain, to the result of `describe`.
fn describe_each(
    host: &Host,
    virsh: &Virsh,
    args: &Args,
    describe: impl Fn(&Domain) -> Result<Value, FunctionError>,
) -> FunctionResult {
    let domains = match args.non_empty_text("vm_")? {
        Some(name) => vec![virsh.domain(host, &name)?],
        None => virsh.domains(host)?,
    };

    let mut described = Map::new();
    for domain in domains {
        described.insert(domain.name.clone(), describe(&domain)?);
    }
    Ok(Value::Object(described).into())
}

/// Powers a domain off, and deletes its disks and its definition. The definition goes last, so a
/// call that was interrupted can be repeated.
fn purge(host: &HostMut, args: &Args) -> FunctionResult {
    let includes_removables = args.flag("removables", false)?;
    let virsh = hypervisor(host, args)?;
    let domain = virsh.domain(host, &args.required_text("vm_")?)?;
    let xml = domain.current_xml(host)?;
    let known_volumes = virsh.all_volumes(host)?;

    // Find a way to delete every disk before anything is changed.
    let mut volumes = Vec::new();
    let mut files = Vec::new();
    for disk in xml.all("devices/disk") {
        let is_removable = matches!(disk.get("@device"), Some("cdrom" | "floppy"));
        let is_empty = disk
            .find("source")
            .is_none_or(|source| source.attributes.keys().all(|key| key == "index"));
        let is_shared = disk.find("shareable").is_some();
        if is_empty || is_shared || is_removable && !includes_removables {
            continue;
        }

        if let Some(volume) = known_volumes.iter().find(|volume| volume.is_source_of(disk)) {
            volumes.push((volume.pool.as_str(), volume.name.as_str()));
        } else if let Some(volume) = disk.get("source@pool").zip(disk.get("source@volume")) {
            volumes.push(volume);
        } else if let Some(file) = disk.get("source@file")
            && !virsh.is_remote()
            && host.metadata(file)?.is_none_or(|metadata| metadata.is_file())
        {
            files.push(file);
        } else {
            return Err(FunctionError::Failed(format!(
                "the disk {} of {} is neither a volume of a storage pool nor a local file, so \
                 nothing was deleted; detach that disk first",
                disk.get("target@dev").unwrap_or_default(),
                domain.name
            )));
        }
    }

    domain.power_off(host)?;
    for (pool, name) in volumes {
        virsh.delete_volume(host, pool, name)?;
    }
    for file in files {
        host.remove(file)?;
    }
    domain.undefine(host)?;
    Ok(json!(true).into())
}

/// Takes a snapshot, which is named after the domain and the local time by default.
fn snapshot(host: &HostMut, args: &Args) -> FunctionResult {
    let domain = domain(host, args, "domain")?;
    let mut name = match args.non_empty_line("name")? {
        Some(name) if name.eq_ignore_ascii_case(&domain.name) => {
            let problem = format!("{name} is the name of the domain; choose another one");
            return Err(ArgumentError(problem).into());
        }
        Some(name) => name,
        None => format!("{}-{}", domain.name, timezone::now(host)?.strftime("%Y%m%d-%H%M%S")),
    };
    if let Some(suffix) = args.non_empty_line("suffix")? {
        name = format!("{name}-{suffix}");
    }

    domain.execute(host, &["snapshot-create-as", "--name", &name])?;
    Ok(json!({"name": name}).into())
}

/// Reverts a domain to the snapshot `vm_snapshot`, or to the one before its current snapshot.
fn revert_snapshot(host: &HostMut, args: &Args) -> FunctionResult {
    let deletes_newer = args.flag("cleanup", false)?;
    let domain = domain(host, args, "name")?;
    let snapshots = snapshots_by_age(host, &domain)?;
    let position = |name: &str| snapshots.iter().position(|snapshot| snapshot == name);

    let (index, wanted) = match args.non_empty_line("vm_snapshot")? {
        Some(name) => (position(&name), format!("\"{name}\"")),
        None => {
            let current = domain.query(host, &["snapshot-current", "--name"])?;
            (
                position(current.trim()).and_then(|index| index.checked_sub(1)),
                "before its current one".into(),
            )
        }
    };
    let index = index.ok_or_else(|| {
        FunctionError::Failed(format!(
            "the domain {} has no snapshot {wanted}; its snapshots are {snapshots:?}",
            domain.name
        ))
    })?;
    domain.execute(host, &["snapshot-revert", "--snapshotname", &snapshots[index]])?;

    let mut deleted = json!("N/A");
    if deletes_newer {
        let newer: Vec<&String> = snapshots[index + 1..].iter().rev().collect();
        for name in &newer {
            domain.execute(host, &["snapshot-delete", "--snapshotname", name])?;
        }
        deleted = json!(newer);
    }
    Ok(json!({"reverted": snapshots[index], "deleted": deleted}).into())
}

/// Returns the names of a domain's snapshots, with the oldest first.
fn snapshots_by_age(host: &Host, domain: &Domain) -> Result<Vec<String>, FunctionError> {
    // Times are in whole seconds. The topological order decides within one second.
    let mut snapshots = Vec::new();
    for name in names(&domain.query(host, &["snapshot-list", "--name", "--topological"])?) {
        let xml =
            Element::parse(&domain.query(host, &["snapshot-dumpxml", "--snapshotname", &name])?)?;
        snapshots.push((xml.get("creationTime").and_then(|time| time.parse::<i64>().ok()), name));
    }

    snapshots.sort_by_key(|(created, _)| *created);
    Ok(snapshots.into_iter().map(|(_, name)| name).collect())
}
