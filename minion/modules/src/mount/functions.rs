//! The `mount.*` execution functions.
//!
//! The functions that report mounts and fstab entries keep the kernel's escapes, such as `\040` for
//! a space in a mount point, as Salt does.

use super::fstab::{self, FstabEntry, unescaped};
use super::{MountSteps, desired_entry, mount, read_fstab, swap, undo};
use crate::file::{Ownership, absolute_path_arg};
use crate::validate::checked_line;
use crate::{Access, Args, Function, FunctionError, FunctionResult, Host, HostMut};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("mount.active", active),
    Function::reads("mount.fstab", list_fstab),
    Function::reads("mount.get_device_from_path", |host, args| {
        let mount_point = mount_point_of(host, args)?;
        let mount = mounts(host)?.shift_remove(&*mount_point.to_string_lossy()).unwrap_or_default();
        Ok(mount["device"].clone().into())
    }),
    Function::reads("mount.get_mount_from_path", |host, args| {
        Ok(json!(mount_point_of(host, args)?.to_string_lossy()).into())
    }),
    Function::reads("mount.is_mounted", |host, args| Ok(json!(is_mounted(host, args)?).into())),
    Function::writes("mount.mount", |host, args| run_mount(host, args, "")),
    Function::writes("mount.remount", |host, args| {
        run_mount(host, args, if is_mounted(host, args)? { ",remount" } else { "" })
    }),
    Function::writes("mount.rm_fstab", rm_fstab),
    Function::writes("mount.set_fstab", set_fstab),
    Function::writes("mount.swapoff", swap::swapoff),
    Function::writes("mount.swapon", swap::swapon),
    Function::reads("mount.swaps", |host, _| Ok(Value::Object(swap::active(host)?).into())),
    Function::writes("mount.umount", umount),
];

/// Returns the device, type and options of the topmost file system at each mount point.
fn mounts(host: &Host) -> Result<Map, FunctionError> {
    let mut mounts = Map::new();
    for line in host.read_text("/proc/self/mounts")?.unwrap_or_default().lines() {
        if let [device, name, fstype, options, ..] = line.split(' ').collect::<Vec<_>>()[..] {
            let mount = json!({"device": device, "fstype": fstype, "opts": split(options)});
            mounts.insert(name.into(), mount);
        }
    }
    Ok(mounts)
}

/// Returns the mounts with the details of proc_pid_mountinfo(5), and the UUID and label of each
/// device.
fn extended_mounts(host: &Host) -> Result<Map, FunctionError> {
    // blkid fails if it finds no device.
    let devices = host.query(&host.tool("blkid"))?.stdout;
    let tag = |device: &str, name: &str| {
        let tags =
            devices.lines().find_map(|line| line.strip_prefix(device)?.strip_prefix(": "))?;
        shlex::split(tags)?.iter().find_map(|tag| tag.strip_prefix(name).map(str::to_owned))
    };

    let mut mounts = Map::new();
    for line in host.read_text("/proc/self/mountinfo")?.unwrap_or_default().lines() {
        // A hyphen separates the fields of the mount from those of its file system.
        let Some((mount, system)) = line.split_once(" - ") else { continue };
        let [id, parent, numbers, root, name, options, ..] =
            mount.split(' ').collect::<Vec<_>>()[..]
        else {
            continue;
        };
        let [fstype, device, super_options] = system.split(' ').collect::<Vec<_>>()[..] else {
            continue;
        };

        let (major, minor) = numbers.split_once(':').unwrap_or_default();
        let details = json!({
            "mountid": id,
            "parentid": parent,
            "major": major,
            "minor": minor,
            "root": root,
            "opts": split(options),
            "fstype": fstype,
            "device": device.replace(r"\040", r"\ "),
            "superopts": split(super_options),
            "device_uuid": tag(device, "UUID=").map(|uuid| uuid.to_lowercase()),
            "device_label": tag(device, "LABEL="),
        });
        mounts.insert(name.into(), details);
    }
    Ok(mounts)
}

/// Splits the options of an active mount.
fn split(options: &str) -> Vec<String> {
    options.split(',').map(|option| option.replace(r"\040", r"\ ")).collect()
}

/// Implements `mount.active`.
fn active(host: &Host, args: &Args) -> FunctionResult {
    let mut listed =
        if args.flag("extended", false)? { extended_mounts(host)? } else { mounts(host)? };

    // mount(8) prints `DEVICE on PATH type …`, and names the image file behind a loop device.
    let printed = host.query(&host.tool("mount -l"))?.stdout;
    for (name, mount) in &mut listed {
        let line = printed.lines().rfind(|line| line.split(' ').nth(2) == Some(name.as_str()));
        mount["alt_device"] = json!(line.and_then(|line| line.split(' ').next()));
    }
    Ok(Value::Object(listed).into())
}

/// Returns whether the path in the argument `name` is a mount point.
fn is_mounted(host: &Host, args: &Args) -> Result<bool, FunctionError> {
    let name = unescaped(&args.required_text("name")?);
    Ok(mounts(host)?.keys().any(|mount_point| unescaped(mount_point) == name))
}

/// Returns the directory at which the file system that holds the argument `path` begins.
fn mount_point_of(host: &Host, args: &Args) -> Result<PathBuf, FunctionError> {
    let mut path = host.follow(args.required_text("path")?)?;
    while let Some(parent) = path.parent() {
        let both = host.metadata(&path)?.zip(host.metadata(parent)?);
        if both.is_some_and(|(own, above)| own.dev() != above.dev()) {
            break;
        }
        path.pop();
    }
    Ok(path)
}

/// Implements `mount.fstab`. A mount point that occurs again gets one more `_` at its end.
fn list_fstab(host: &Host, args: &Args) -> FunctionResult {
    let (_, text) = read_fstab(host, args)?;
    let mut entries = Map::new();
    for line in text.lines().filter(|line| FstabEntry::parse(line).is_some()) {
        let mut fields = line.split_whitespace().take_while(|field| !field.starts_with('#'));
        let [device, name, fstype, options, dump, pass] =
            ["", "", "", "defaults", "0", "0"].map(|default| fields.next().unwrap_or(default));

        let mut name = name.to_owned();
        while entries.contains_key(&name) {
            name.push('_');
        }

        let options: Vec<&str> = options.split(',').collect();
        let entry = json!({
            "device": device, "fstype": fstype, "opts": options, "dump": dump, "pass": pass,
        });
        entries.insert(name, entry);
    }
    Ok(Value::Object(entries).into())
}

/// Implements `mount.set_fstab`, which returns `new`, `change` or `present`.
fn set_fstab(host: &HostMut, args: &Args) -> FunctionResult {
    let entry = FstabEntry::from_args(args, checked_line("name", &args.required_text("name")?)?)?;
    let (path, text) = read_fstab(host, args)?;
    let Some((text, kind)) = entry.set_in(&text, args)? else { return Ok(json!("present").into()) };

    if !args.flag("test", false)? {
        host.write(path, text, 0o644)?;
    }
    Ok(json!(kind).into())
}

/// Implements `mount.rm_fstab`, which returns `true` whether or not the entry existed.
fn rm_fstab(host: &HostMut, args: &Args) -> FunctionResult {
    let name = args.required_text("name")?;
    let device = args.required_text("device")?;
    let (path, text) = read_fstab(host, args)?;
    if let Some(text) = fstab::without(&text, &unescaped(&name), Some(&unescaped(&device))) {
        host.write(path, text, 0o644)?;
    }
    Ok(json!(true).into())
}

/// Implements `mount.mount` and `mount.remount`. `more_options` is empty or begins with a comma.
fn run_mount(host: &HostMut, args: &Args, more_options: &str) -> FunctionResult {
    let name = absolute_path_arg(host, args, "name")?;
    let user = args.non_empty_line("user")?;

    // Without a device, mount(8) takes the device, the type and the options from fstab.
    let program = if args.non_empty("device").is_some() {
        let fstype = args.non_empty_line("fstype")?.unwrap_or("auto".into());
        let entry = desired_entry(host, &args.clone().with("fstype", fstype))?;
        mount(host, args, &entry, more_options)?
    } else {
        let options = more_options.strip_prefix(',').map(|options| format!("-o{options}"));
        host.tool("mount").args(options).path_arg("", &name, Access::ByName).runas(user.clone())
    };

    let mut steps = MountSteps { programs: vec![program], ..MountSteps::default() };
    if args.flag("mkmnt", false)? && host.metadata(&name)?.is_none() {
        steps.mount_point = Some((name, Ownership { user, ..Ownership::default() }));
    }
    steps.apply(host).map(|()| json!(true).into())
}

/// Implements `mount.umount`. As in Salt, it returns a message if nothing is mounted at the path.
fn umount(host: &HostMut, args: &Args) -> FunctionResult {
    let name = args.required_text("name")?;
    let target = args.non_empty_line("device")?.unwrap_or(name.clone());
    host.follow(&target)?;
    if !is_mounted(host, args)? {
        return Ok(json!(format!("{name} does not have anything mounted")).into());
    }

    let umount = host.tool("umount").args(args.switches(&[("lazy", "--lazy")])?).arg("--");
    let umount = umount.path_arg("", target, Access::ByName).runas(args.non_empty_line("user")?);
    undo::execute(host, &umount).map(|()| json!(true).into())
}
