//! The states for physical volumes, and for the volume groups that consist of them.

use super::{
    NAME_CHARS, PVCREATE_OPTIONS, VGCREATE_OPTIONS, creation, creation_options, display,
    extent_bytes_of, find_row,
};
use crate::blockdev::{content_of, device_path, occupied};
use crate::{Access, Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, Program};
use serde_json::json;

/// Checks `lvm.pv_present`.
pub(super) fn volume_present(host: &Host, args: &Args) -> CheckResult {
    let device = device_path(&args.required_text("name")?)?;
    let subject = format!("Physical Volume {device}");
    if group_of(host, &device)?.is_some() {
        return CheckOutcome::in_sync(format!("{subject} already present"));
    }
    if host.metadata(&device)?.is_none() {
        return CheckOutcome::missing_prerequisite(format!("{device} does not exist"));
    }
    require_unused(host, &device, args)?;

    let create = host
        .tool("lvm pvcreate")
        .args(creation_options(args, PVCREATE_OPTIONS)?)
        .uses(args.non_empty_line("restorefile")?, Access::ByName)
        .path_arg("", &device, Access::ByName);
    CheckOutcome::known_change(&subject, "created", json!({"created": true}), move |host| {
        host.execute(&create)
    })
}

/// Checks `lvm.pv_absent`.
pub(super) fn volume_absent(host: &Host, args: &Args) -> CheckResult {
    let device = device_path(&args.required_text("name")?)?;
    let subject = format!("Physical Volume {device}");
    if group_of(host, &device)?.is_none() {
        return CheckOutcome::in_sync(format!("{subject} does not exist"));
    }

    // Without `--force`, LVM refuses a volume that belongs to a group.
    let remove = host.tool("lvm pvremove --yes").path_arg("", &device, Access::ByName);
    CheckOutcome::known_change(&subject, "removed", json!({"removed": true}), move |host| {
        host.execute(&remove)
    })
}

/// Checks `lvm.vg_present`.
pub(super) fn group_present(host: &Host, args: &Args) -> CheckResult {
    let name = args.word("name", NAME_CHARS)?;
    let subject = format!("Volume Group {name}");
    let exists = extent_bytes_of(host, &name)?.is_some();

    let mut added = Vec::new();
    for device in args.items("devices")? {
        let device = device_path(&device)?;
        match group_of(host, &device)? {
            Some(group) if group == name => continue,
            Some(group) if group.is_empty() => {}
            Some(group) => {
                return Err(FunctionError::Failed(format!(
                    "{device} is part of {group}; remove it from that group first"
                )));
            }
            None if exists || host.metadata(&device)?.is_none() => {
                return CheckOutcome::missing_prerequisite(format!("pv {device} is not present"));
            }
            // `vgcreate` turns the device into a physical volume. An earlier `lvm.pv_present` with
            // `force` may still clear it.
            None => {
                if let Err(problem) = require_unused(host, &device, args) {
                    return CheckOutcome::or_missing_prerequisite(Err(problem));
                }
            }
        }
        added.push(device);
    }

    let with_operands =
        |program: Program| program.arg(&name).args(&added).uses(&added, Access::ByName);
    match (exists, added.is_empty()) {
        (true, true) => CheckOutcome::in_sync(format!("{subject} already present")),
        (true, false) => {
            let extend = with_operands(host.tool("lvm vgextend"));
            let changes = added.iter().map(|device| (device, format!("added to {name}"))).collect();
            CheckOutcome::known_change(&subject, "extended", changes, move |host| {
                host.execute(&extend)
            })
        }
        (false, true) => Err(ArgumentError("a new volume group needs devices".into()).into()),
        (false, false) => {
            let options = creation_options(args, VGCREATE_OPTIONS)?;
            let create = with_operands(host.tool("lvm vgcreate").args(options));
            creation(subject, create, &display::GROUPS, name)
        }
    }
}

/// Checks `lvm.vg_absent`.
pub(super) fn group_absent(host: &Host, args: &Args) -> CheckResult {
    let name = args.word("name", NAME_CHARS)?;
    let subject = format!("Volume Group {name}");
    if extent_bytes_of(host, &name)?.is_none() {
        return CheckOutcome::in_sync(format!("{subject} already absent"));
    }

    let remove = host.tool("lvm vgremove --yes").arg(&name);
    let changes = json!({"removed": format!("Volume group \"{name}\" successfully removed")});
    CheckOutcome::known_change(&subject, "removed", changes, move |host| host.execute(&remove))
}

/// Returns the group of the physical volume `device`, which is empty if it has none. Returns `None`
/// if LVM does not know the device as a physical volume.
fn group_of(host: &Host, device: &str) -> Result<Option<String>, FunctionError> {
    let real = host.follow(device)?;
    let is_device = |row: &[String; 2]| host.resolve(&row[0]) == real;
    let row = find_row(host, "pvs", ["pv_name", "vg_name"], device, is_device)?;
    Ok(row.map(|[_, group]| group))
}

/// Fails unless `device`, which LVM does not list, may become a new physical volume.
fn require_unused(host: &Host, device: &str, args: &Args) -> Result<(), FunctionError> {
    match content_of(host, device)?.as_deref() {
        Some("LVM2_member") => Err(FunctionError::Failed(format!(
            "{device} is a physical volume that pvs does not list; check LVM's filter, its devices \
             file and the system ID of the group"
        ))),
        Some(content) if !args.flag("force", false)? => Err(occupied(device, content)),
        _ => Ok(()),
    }
}
