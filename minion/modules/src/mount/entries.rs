//! The states `mount.fstab_present` and `mount.fstab_absent`, which manage an entry of fstab. They
//! use the field names of fstab(5), and `name` is the device.

use super::active::{ActiveMount, is_path};
use super::fstab::{self, FstabEntry, unescaped};
use super::{mount, read_fstab, undo};
use crate::validate::checked_line;
use crate::{Access, Args, CheckOutcome, CheckResult, FunctionError, Host, StateResult};
use serde_json::json;

/// Pairs of a parameter of `mount.fstab_present` and the name that other functions have for it.
const FIELD_NAMES: [(&str, &str); 4] = [
    ("fs_vfstype", "fstype"),
    ("fs_mntops", "opts"),
    ("fs_freq", "dump"),
    ("fs_passno", "pass_num"),
];

/// Checks the `mount.fstab_present` state. Only a new entry is mounted.
pub(super) fn present(host: &Host, args: &Args) -> CheckResult {
    let name = args.required_text("name")?;
    let fs_file = mount_point(args)?;
    let Some(device) = device(host, args)? else { return unknown_device(args) };

    let mut fields = Args::default().with("device", device);
    for (parameter, field) in FIELD_NAMES {
        fields = fields.with(field, args.get(parameter).cloned());
    }
    let entry = FstabEntry::from_args(&fields, fs_file.clone())?;

    let (path, text) = read_fstab(host, args)?;
    let Some((text, kind)) = entry.set_in(&text, args)? else {
        return CheckOutcome::in_sync(format!("{fs_file} entry was already in {path}."));
    };

    let mut program = None;
    if kind == "new" && args.flag("mount", true)? && ActiveMount::at(host, &fs_file)?.is_none() {
        program = Some(mount(host, args, &entry, "")?);
    }

    let (future, past) = if kind == "new" { ("written", "added") } else { ("updated", "updated") };
    let changes = json!({"persist": kind});
    let mut predicted = format!("{fs_file} entry will be {future} in {path}.");
    if program.is_some() {
        predicted += &format!("\nWill mount {name} on {fs_file}");
    }

    CheckOutcome::needs_change(StateResult::new(predicted, changes.clone()), move |host| {
        // Mount first, because a run that finds the entry mounts nothing. As in Salt, the entry is
        // written even if mounting fails.
        let mounted = program.map(|program| undo::execute(host, &program));
        host.write(&path, text, 0o644)?;

        let comment = format!("{fs_file} entry {past} in {path}.");
        Ok(match mounted {
            None => StateResult::new(comment, changes),
            Some(Ok(())) => {
                StateResult::new(format!("{comment}\nMounted {name} on {fs_file}"), changes)
            }
            Some(Err(error)) => StateResult::new(format!("{comment}\n{error}"), changes).failed(),
        })
    })
}

/// Checks the `mount.fstab_absent` state, which unmounts nothing.
pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    let fs_file = mount_point(args)?;
    let (path, text) = read_fstab(host, args)?;

    // As in Salt, a device that cannot be converted matches every entry of the mount point.
    let device = device(host, args)?.map(|device| unescaped(&device));
    let Some(text) = fstab::without(&text, &unescaped(&fs_file), device.as_deref()) else {
        return CheckOutcome::in_sync(format!("{fs_file} entry is already missing in {path}."));
    };

    let changes = json!({"persist": "removed"});
    let predicted = format!("{fs_file} entry will be removed from {path}.");
    CheckOutcome::needs_change(StateResult::new(predicted, changes.clone()), move |host| {
        host.write(&path, text, 0o644)?;
        Ok(StateResult::new(format!("{fs_file} entry removed from {path}."), changes))
    })
}

/// Returns the argument `fs_file` without a slash at its end. It is `none` for swap space.
fn mount_point(args: &Args) -> Result<String, FunctionError> {
    let fs_file = checked_line("fs_file", &args.required_text("fs_file")?)?;
    let trimmed = fs_file.trim_end_matches('/');
    Ok(if trimmed.is_empty() { "/" } else { trimmed }.to_owned())
}

/// Returns the device `name` in the form that `mount_by` requests, such as `UUID=…`. Returns `None`
/// unless exactly one device matches and has such a name.
fn device(host: &Host, args: &Args) -> Result<Option<String>, FunctionError> {
    let name = checked_line("name", &args.required_text("name")?)?;
    let forms = ["device", "label", "uuid", "partlabel", "partuuid"];
    let Some(form) = args.choice("mount_by", &forms)? else { return Ok(Some(name)) };

    let tag = form.to_uppercase();
    let prefix = if form == "device" { "/".to_owned() } else { format!("{tag}=") };
    if name.starts_with(&prefix) {
        return Ok(Some(name));
    }

    let blkid = if form == "device" {
        host.tool("blkid --output=device")
    } else {
        host.tool("blkid --output=value").arg(format!("--match-tag={tag}"))
    };
    let blkid = if is_path(&name) {
        blkid.path_arg("", &name, Access::ByName)
    } else {
        blkid.arg(format!("--match-token={name}"))
    };

    // Exit code 2 means that no device matched.
    let output = host.query(&blkid)?;
    let found = if output.retcode == 2 { String::new() } else { output.checked()? };
    if found.lines().count() != 1 {
        return Ok(None);
    }
    Ok(Some(if form == "device" { found } else { format!("{prefix}{found}") }))
}

/// Returns the check result for a device that `mount_by` cannot be applied to. An earlier state may
/// still create its file system.
fn unknown_device(args: &Args) -> CheckResult {
    CheckOutcome::missing_prerequisite(format!(
        "Device {} cannot be converted to {}",
        args.required_text("name")?,
        args.required_text("mount_by")?
    ))
}
