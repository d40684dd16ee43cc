//! The states `mount.*`: file systems, now and in fstab.
//!
//! **Invariants.** fstab changes last, so an entry that could not be mounted does not stop the next
//! boot. A file system does not make way for a device that is not there, and one that is busy is
//! not detached.

mod active;
mod fstab;

use crate::file::{Ownership, absolute};
use crate::words::{file_of, line};
use crate::{
    Access, Args, Found, FunctionError, Host, HostMut, Looked, Program, State, parameters,
};
use active::Active;
use fstab::{Entry, unescaped};
use serde_json::json;

pub(crate) const STATES: &[State] = &[
    State::new(
        "mount.mounted",
        "A file system is mounted with these options, and stands in fstab. \
         It is remounted when a watched state changes.",
        parameters!(
            "name, device, fstype, mkmnt=False, opts='defaults', dump=0, pass_num=0, \
             config='/etc/fstab', persist=True, mount=True, user=None, match_on='auto', \
             device_name_regex=None, extra_mount_invisible_options=None, \
             extra_mount_invisible_keys=None, extra_mount_ignore_fs_keys=None, \
             extra_mount_translate_options=None, hidden_opts=None, \
             bind_mount_copy_active_opts=True, **kwargs"
        ),
        mounted,
    )
    .on_watch(remounted),
    State::new(
        "mount.unmounted",
        "Nothing is mounted at a path; with persist, fstab has no entry for it.",
        parameters!("name, device=None, config='/etc/fstab', persist=False, user=None, **kwargs"),
        unmounted,
    )
    .on_watch(unmounted),
];

/// What a state has to do, in this order.
#[derive(Default)]
struct Steps {
    mount_point: Option<(String, Ownership)>,
    programs: Vec<Program>,
    /// Its path and its new text.
    fstab: Option<(String, String)>,
}

impl Steps {
    fn take(self, host: &HostMut) -> Result<(), FunctionError> {
        if let Some((path, owner)) = self.mount_point {
            host.create_dirs_with(path.as_ref(), owner.permissions(host)?)?;
        }
        self.programs.iter().try_for_each(|program| host.execute(program))?;
        self.fstab.map_or(Ok(()), |(path, text)| host.write(path, text, 0o644))
    }
}

fn mounted(host: &Host, args: &Args) -> Looked {
    let entry = wanted(host, args)?;
    let (config, fstab) = read_fstab(host, args)?;
    let name = &entry.name;

    let persists = args.flag("persist", true)?;
    let mut steps = Steps::default();
    let mut changes = json!({});
    match Active::at(host, name)? {
        None => {
            if args.flag("mkmnt", false)? && host.metadata(name)?.is_none() {
                steps.mount_point = Some((
                    name.clone(),
                    Ownership { user: args.filled_line("user")?, ..Ownership::default() },
                ));
                changes["mkmnt"] = json!(name);
            }

            if args.flag("mount", true)? {
                steps.programs = vec![mount(host, args, &entry, "")?];
                changes["mount"] = json!(true);
            }
        }
        Some(_) if !args.flag("mount", true)? => {}
        Some(active) if !active.is_of(host, args, &entry.device, name)? => {
            if !may_exist(host, &entry.device)? {
                return Found::lacking(format!(
                    "There is no device {}, so {name} keeps what it has",
                    entry.device
                ));
            }

            steps.programs = vec![umount(host, args, name)?, mount(host, args, &entry, "")?];
            changes = json!({"umount": format!("Forced unmount because it was {}", active.source()), "mount": true});
        }
        Some(active) => {
            let is_former = |old: &Entry| persists && old.is_at(name) && old.device == entry.device;
            let former =
                fstab.lines().filter_map(Entry::parse).find(is_former).map(|old| old.options);
            let wrong = active.wrong_options(host, args, &entry, &former.unwrap_or_default())?;
            if !wrong.is_empty() {
                steps.programs = remount(host, args, &entry)?;
                changes["umount"] =
                    json!(format!("Forced remount because options ({}) changed", wrong.join(",")));
            }
        }
    }

    if let Some((text, how)) = entry.kept_in(&fstab, args)?.filter(|_| persists) {
        steps.fstab = Some((config, text));
        changes["persist"] = json!(how);
    }
    if changes == json!({}) {
        return Found::as_wanted(format!("Mount point {name} is in the correct state"));
    }

    let verb = if steps.programs.is_empty() { "configured" } else { "mounted" };
    Found::to_be(name, verb, changes, |host| steps.take(host))
}

fn remounted(host: &Host, args: &Args) -> Looked {
    if !args.flag("mount", true)? {
        return mounted(host, args);
    }
    let entry = wanted(host, args)?;
    let steps = Steps { programs: remount(host, args, &entry)?, ..Steps::default() };
    Found::to_be(&entry.name, "remounted", json!({"remount": true}), |host| steps.take(host))
}

fn unmounted(host: &Host, args: &Args) -> Looked {
    let name = absolute(host, args, "name")?;
    let device = args.filled_line("device")?;
    let mut steps = Steps::default();
    let mut changes = json!({});
    if let Some(active) = Active::at(host, &name)?
        && device.as_ref().map_or(Ok(true), |device| active.is_of(host, args, device, &name))?
    {
        steps.programs = vec![umount(host, args, &name)?];
        changes["umount"] = json!(true);
    }

    let (config, fstab) = read_fstab(host, args)?;
    let is_meant = |entry: Entry| {
        entry.is_at(&name) && device.as_ref().is_none_or(|device| *device == entry.device)
    };
    let goes = |line: &str| Entry::parse(line).is_some_and(is_meant);
    if args.flag("persist", false)? && fstab.lines().any(goes) {
        steps.fstab = Some((config, file_of(fstab.lines().filter(|line| !goes(line)))));
        changes["persist"] = json!("purged");
    }
    if changes == json!({}) {
        return Found::as_wanted("Target was already unmounted");
    }

    Found::to_be(&name, "unmounted", changes, |host| steps.take(host))
}

fn wanted(host: &Host, args: &Args) -> Result<Entry, FunctionError> {
    let options = line("opts", &args.items("opts")?.join(","))?;
    let device = args
        .filled_line("device")?
        .ok_or_else(|| crate::ArgumentError("device is missing".into()))?;
    Ok(Entry {
        device: unescaped(&device),
        name: line("name", &absolute(host, args, "name")?)?,
        fstype: args.word("fstype", "._-,")?,
        options: if options.is_empty() { "defaults" } else { &options }
            .split(',')
            .map(unescaped)
            .collect(),
        dump: args.integer("dump")?.unwrap_or(0),
        pass_num: args.integer("pass_num")?.unwrap_or(0),
    })
}

/// Its path and its text.
fn read_fstab(host: &Host, args: &Args) -> Result<(String, String), FunctionError> {
    let config = args.filled_line("config")?.unwrap_or("/etc/fstab".into());
    host.read_config(&config).map(|text| (config, text))
}

/// Of a server, only mounting can tell.
fn may_exist(host: &Host, device: &str) -> Result<bool, FunctionError> {
    if active::tag(device).is_some() {
        return Ok(host.query(&host.tool("findfs").arg(device))?.retcode == 0);
    }
    Ok(!active::is_path(device) || host.metadata(device)?.is_some())
}

fn mount(
    host: &Host,
    args: &Args,
    entry: &Entry,
    more_options: &str,
) -> Result<Program, FunctionError> {
    let options = entry.options.join(",") + more_options;
    let mount = host.tool("mount").args([
        "-o",
        &options,
        "-t",
        &entry.fstype,
        "--",
        &entry.device,
        &entry.name,
    ]);

    let mount =
        mount.uses(Some(&entry.device).filter(|device| active::is_path(device)), Access::ByName);
    Ok(mount.uses([&entry.name], Access::ByName).runas(args.filled_line("user")?))
}

fn umount(host: &Host, args: &Args, name: &str) -> Result<Program, FunctionError> {
    Ok(host.tool("umount").path_arg("", name, Access::ByName).runas(args.filled_line("user")?))
}

/// NFS and FUSE take new options only with a new mount.
fn remount(host: &Host, args: &Args, entry: &Entry) -> Result<Vec<Program>, FunctionError> {
    if matches!(entry.fstype.as_str(), "nfs" | "cvfs") || entry.fstype.starts_with("fuse") {
        return Ok(vec![umount(host, args, &entry.name)?, mount(host, args, entry, "")?]);
    }
    Ok(vec![mount(host, args, entry, ",remount")?])
}
