//! The `mount.*` states and functions, which manage mounted file systems, swap space and their
//! entries in fstab.
//!
//! The states that mount change fstab last, so an entry that cannot be mounted never blocks the
//! next boot. `mount.fstab_present` is the exception, because the entry is its purpose. A mounted
//! file system is not unmounted in favour of a device that does not exist. A busy file system is
//! never detached.

mod active;
mod entries;
mod fstab;
mod functions;
mod swap;
mod undo;

pub(crate) use functions::FUNCTIONS;

use crate::file::{Ownership, absolute_path_arg};
use crate::validate::checked_line;
use crate::{
    Access, Args, CheckOutcome, CheckResult, FunctionError, Host, HostMut, Limit, Program,
    StateFunction, StateResult, parameters,
};
use active::ActiveMount;
use fstab::FstabEntry;
use serde_json::json;

/// The features of Salt's `mount` module that are not built in.
pub(crate) const LIMITS: &[Limit] =
    &[Limit::arguments(&["util"]).of_functions(&["mount.mount", "mount.umount"])];

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction::new(
        "mount.fstab_absent",
        parameters!("name, fs_file, mount_by=None, config='/etc/fstab'"),
        entries::absent,
    ),
    StateFunction::new(
        "mount.fstab_present",
        parameters!(
            "name, fs_file, fs_vfstype, fs_mntops='defaults', fs_freq=0, fs_passno=0, \
             mount_by=None, config='/etc/fstab', mount=True, match_on='auto', not_change=False, \
             fs_mount=True"
        ),
        entries::present,
    ),
    StateFunction::new(
        "mount.mounted",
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
    .on_watch(remount_on_watch),
    StateFunction::new(
        "mount.swap",
        parameters!("name, persist=True, config='/etc/fstab'"),
        swap::check,
    ),
    StateFunction::new(
        "mount.unmounted",
        parameters!("name, device=None, config='/etc/fstab', persist=False, user=None, **kwargs"),
        unmounted,
    )
    .on_watch(unmounted),
];

/// The actions that a `mount` state must perform, in the order of the fields.
#[derive(Default)]
struct MountSteps {
    /// The directory to create, and its owner.
    mount_point: Option<(String, Ownership)>,
    /// The `mount` and `umount` commands to run.
    programs: Vec<Program>,
    /// The path of the fstab file and its new text.
    fstab: Option<(String, String)>,
}

impl MountSteps {
    /// Performs the steps in order, and stops at the first that fails.
    fn apply(self, host: &HostMut) -> Result<(), FunctionError> {
        if let Some((path, owner)) = self.mount_point {
            host.create_dirs_with(path.as_ref(), owner.permissions(host)?)?;
        }
        self.programs.iter().try_for_each(|program| undo::execute(host, program))?;
        self.fstab.map_or(Ok(()), |(path, text)| host.write(path, text, 0o644))
    }
}

/// Checks the `mount.mounted` state. Compares the desired entry with the current mount, and then
/// with fstab.
fn mounted(host: &Host, args: &Args) -> CheckResult {
    let entry = desired_entry(host, args)?;
    let (fstab_path, fstab) = read_fstab(host, args)?;
    let name = &entry.mount_point;

    let persists = args.flag("persist", true)?;
    let mut steps = MountSteps::default();
    let mut changes = json!({});
    match ActiveMount::at(host, name)? {
        // Nothing is mounted there.
        None => {
            if args.flag("mkmnt", false)? && host.metadata(name)?.is_none() {
                steps.mount_point = Some((
                    name.clone(),
                    Ownership { user: args.non_empty_line("user")?, ..Ownership::default() },
                ));
                changes["mkmnt"] = json!(name);
            }

            if args.flag("mount", true)? {
                // The empty string adds no options to those of the entry.
                steps.programs = vec![mount(host, args, &entry, "")?];
                changes["mount"] = json!(true);
            }
        }
        Some(_) if !args.flag("mount", true)? => {}
        // Another device is mounted there. Replace it, but only if the new device exists.
        Some(active) if !active.matches_device(host, args, &entry.device, name)? => {
            if !may_exist(host, &entry.device)? {
                return CheckOutcome::missing_prerequisite(format!(
                    "Device {} not found, so the file system that is mounted at {name} was not \
                     replaced",
                    entry.device
                ));
            }

            steps.programs = vec![umount(host, args, name)?, mount(host, args, &entry, "")?];
            changes = json!({
                "umount": format!("Forced unmount because it was {}", active.source()),
                "mount": true
            });
        }
        // The right device is mounted. The old fstab entry shows which options were removed.
        Some(active) => {
            let is_former =
                |old: &FstabEntry| persists && old.is_at(name) && old.device == entry.device;
            let former_options =
                fstab.lines().filter_map(FstabEntry::parse).find(is_former).map(|old| old.options);
            let wrong_options =
                active.wrong_options(host, args, &entry, &former_options.unwrap_or_default())?;
            if !wrong_options.is_empty() {
                steps.programs = remount(host, args, &entry)?;
                changes["umount"] = json!(format!(
                    "Forced remount because options ({}) changed",
                    wrong_options.join(",")
                ));
            }
        }
    }

    if let Some((text, change_kind)) = entry.upsert_into(&fstab, args)?
        && persists
    {
        steps.fstab = Some((fstab_path, text));
        changes["persist"] = json!(change_kind);
    }
    if changes == json!({}) {
        return CheckOutcome::in_sync(format!("Mount point {name} is in the correct state"));
    }

    let verb = if steps.programs.is_empty() { "configured" } else { "mounted" };

    // An entry in fstab does not stand in for the remount that `watch` asks for.
    let still_reacts = steps.programs.is_empty() && args.flag("mount", true)?;
    let outcome = CheckOutcome::known_change(name, verb, changes, |host| steps.apply(host))?;
    Ok(outcome.map_result(move |result| StateResult { still_reacts, ..result }))
}

/// Checks `mount.mounted` after a watched state has changed. The file system is always remounted,
/// unless `mount` is false.
fn remount_on_watch(host: &Host, args: &Args) -> CheckResult {
    if !args.flag("mount", true)? {
        return mounted(host, args);
    }
    let entry = desired_entry(host, args)?;
    let steps = MountSteps { programs: remount(host, args, &entry)?, ..MountSteps::default() };
    CheckOutcome::known_change(&entry.mount_point, "remounted", json!({"remount": true}), |host| {
        steps.apply(host)
    })
}

/// Checks the `mount.unmounted` state. If `device` is given, only a mount or fstab entry of that
/// device is removed.
fn unmounted(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let device = args.non_empty_line("device")?;
    let mut steps = MountSteps::default();
    let mut changes = json!({});
    if let Some(active) = ActiveMount::at(host, &name)?
        && device
            .as_ref()
            .map_or(Ok(true), |device| active.matches_device(host, args, device, &name))?
    {
        steps.programs = vec![umount(host, args, &name)?];
        changes["umount"] = json!(true);
    }

    let (fstab_path, fstab) = read_fstab(host, args)?;
    if args.flag("persist", false)?
        && let Some(text) = fstab::without(&fstab, &name, device.as_deref())
    {
        steps.fstab = Some((fstab_path, text));
        changes["persist"] = json!("purged");
    }
    if changes == json!({}) {
        return CheckOutcome::in_sync("Target was already unmounted");
    }

    CheckOutcome::known_change(&name, "unmounted", changes, |host| steps.apply(host))
}

/// Builds the desired fstab entry from the state's arguments.
fn desired_entry(host: &Host, args: &Args) -> Result<FstabEntry, FunctionError> {
    let mount_point = checked_line("name", &absolute_path_arg(host, args, "name")?)?;
    Ok(FstabEntry::from_args(args, mount_point)?)
}

/// Returns the path and the text of the fstab file. The path is the `config` argument, which
/// defaults to `/etc/fstab`.
fn read_fstab(host: &Host, args: &Args) -> Result<(String, String), FunctionError> {
    let fstab_path = args.non_empty_line("config")?.unwrap_or("/etc/fstab".into());
    host.read_config(&fstab_path).map(|text| (fstab_path, text))
}

/// Returns whether `device` exists, as far as that can be checked. A network source is assumed to
/// exist, because only mounting it would show otherwise.
fn may_exist(host: &Host, device: &str) -> Result<bool, FunctionError> {
    if active::parse_device_tag(device).is_some() {
        return Ok(host.query(&host.tool("findfs").arg(device))?.retcode == 0);
    }
    Ok(!active::is_path(device) || host.metadata(device)?.is_some())
}

/// Builds the `mount` command for `entry`. `more_options` is appended to its options, and must be
/// empty or begin with a comma.
fn mount(
    host: &Host,
    args: &Args,
    entry: &FstabEntry,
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
        &entry.mount_point,
    ]);

    let mount =
        mount.uses(Some(&entry.device).filter(|device| active::is_path(device)), Access::ByName);
    Ok(mount.uses([&entry.mount_point], Access::ByName).runas(args.non_empty_line("user")?))
}

fn umount(host: &Host, args: &Args, name: &str) -> Result<Program, FunctionError> {
    Ok(host.tool("umount").path_arg("", name, Access::ByName).runas(args.non_empty_line("user")?))
}

/// Returns the commands that apply the options of `entry` to the existing mount. NFS and FUSE
/// accept new options only on a fresh mount, so they are unmounted first.
fn remount(host: &Host, args: &Args, entry: &FstabEntry) -> Result<Vec<Program>, FunctionError> {
    if matches!(entry.fstype.as_str(), "nfs" | "cvfs") || entry.fstype.starts_with("fuse") {
        return Ok(vec![umount(host, args, &entry.mount_point)?, mount(host, args, entry, "")?]);
    }
    Ok(vec![mount(host, args, entry, ",remount")?])
}
