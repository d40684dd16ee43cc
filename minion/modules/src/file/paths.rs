//! The states that treat a path as a unit, regardless of its content: `file.absent`, `file.exists`,
//! `file.missing`, `file.touch`, `file.copy` and `file.rename`.

use super::{Ownership, absolute_path_arg, ensure_parent, ownership};
use crate::host::Permissions;
use crate::reversal;
use crate::{
    Access, Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, HostMut, Program,
    StateResult,
};
use rustix::fs::{FileType, Timespec, Timestamps, UTIME_NOW};
use serde_json::json;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

/// Checks the `file.absent` state. The root directory is never removed.
pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let Some(metadata) = host.symlink_metadata(&name)? else {
        return CheckOutcome::in_sync(format!("File {name} is not present"));
    };
    if metadata.is_dir() && host.resolve(&name) == Path::new("/") {
        return Err(FunctionError::Failed("Refusing to make \"/\" absent".into()));
    }

    let kind = if metadata.is_dir() { "Directory" } else { "File" };
    let changes = json!({"removed": name});
    CheckOutcome::needs_change(
        StateResult::new(format!("{kind} {name} is set for removal"), changes.clone()),
        move |host| {
            host.remove(&name)?;
            Ok(StateResult::new(format!("Removed {} {name}", kind.to_lowercase()), changes))
        },
    )
}

/// Checks the `file.exists` state, which fails if the path does not exist.
pub(super) fn exists(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    match host.file_type(&name)? {
        Some(_) => CheckOutcome::in_sync(format!("Path {name} exists")),
        None => Err(FunctionError::Failed(format!("Specified path {name} does not exist"))),
    }
}

/// Checks the `file.missing` state, which fails if the path exists.
pub(super) fn missing(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    match host.file_type(&name)? {
        Some(_) => Err(FunctionError::Failed(format!("Specified path {name} exists"))),
        None => CheckOutcome::in_sync(format!("Path {name} is missing")),
    }
}

/// Checks the `file.touch` state, which creates a missing file and sets its access and modification
/// times. A time that is not given is set to the current time.
pub(super) fn touch(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let args = args.clone();
    let metadata = host.metadata(&name)?;
    let times = [args.integer("atime")?, args.integer("mtime")?];
    let report = match &metadata {
        None => StateResult::new(format!("Created empty file {name}"), json!({"new": name})),
        Some(metadata) if times == [Some(metadata.atime()), Some(metadata.mtime())] => {
            return CheckOutcome::in_sync(format!("File {name} exists and has the correct times"));
        }
        Some(_) => {
            StateResult::new(format!("Updated times on file {name}"), json!({"touched": name}))
        }
    };

    CheckOutcome::needs_change(
        StateResult::new(format!("File {name} is set to be touched"), report.changes.clone()),
        move |host| {
            let path = host.follow(&name)?;
            if metadata.is_none() {
                ensure_parent(
                    host,
                    &args,
                    &path,
                    &Ownership::default(),
                    &missing_parent_message(&path),
                )?;
                host.replace(&path, &mut io::empty(), Permissions::default())?;
            } else {
                // An undo does not restore times.
                reversal::announce_unknown(host)?;
            }

            // `UTIME_NOW` tells the kernel to use the current time.
            let [last_access, last_modification] = times.map(|time| Timespec {
                tv_sec: time.unwrap_or(0),
                tv_nsec: time.map_or(UTIME_NOW, |_| 0),
            });
            let times = Timestamps { last_access, last_modification };
            host.change_attributes_at("touch", &path, |location| location.set_times(&times))?;
            Ok(report)
        },
    )
}

/// Checks the `file.copy` state, which copies a local file or directory to `name`. An existing
/// `name` is replaced only with `force`.
pub(super) fn copy(host: &Host, args: &Args) -> CheckResult {
    let mut name = absolute_path_arg(host, args, "name")?;
    let source = absolute_path_arg(host, args, "source")?;
    let args = args.clone();
    let Some(metadata) = host.metadata(&source)? else {
        return CheckOutcome::missing_prerequisite(format!(
            "Source file \"{source}\" is not present"
        ));
    };

    // With `subdir`, copy into the directory `name`, under the source's file name.
    if args.flag("subdir", false)? && host.is_dir(&name) {
        name += &source[source.rfind('/').unwrap_or(0)..];
    }
    if let Some(comment) = existing_target_comment(host, &args, &name)? {
        return CheckOutcome::in_sync(comment);
    }

    let from = host.follow(&source)?;
    check_not_nested(host, &from, name.as_ref())?;

    // With `preserve`, the copy gets the owner and mode of the source.
    let mode = Permissions::of(&metadata).mode;
    let owner = if args.flag("preserve", false)? {
        Ownership {
            user: Some(metadata.uid().to_string()),
            group: Some(metadata.gid().to_string()),
            mode,
        }
    } else {
        Ownership::read(&args)?.with_mode(ownership::mode(&args, "mode")?).with_defaults(host)
    };

    let changes = json!({&name: source});
    CheckOutcome::needs_change(
        StateResult::new(
            format!("File \"{source}\" is set to be copied to \"{name}\""),
            changes.clone(),
        ),
        move |host| {
            let to = Path::new(&name);
            let permissions = owner.permissions(host)?;

            ensure_parent(
                host,
                &args,
                to,
                &owner.with_mode(owner.mode.or(mode)).for_parent_dirs(&args)?,
                &missing_parent_message(to),
            )?;

            build_atomically(host, to, |unfinished| {
                copy_tree(host, &from, unfinished, permissions)
            })?;
            Ok(StateResult::new(format!("Copied \"{source}\" to \"{name}\""), changes))
        },
    )
}

/// Checks the `file.rename` state, which moves `source` to `name`. Nothing is done if `source` is
/// gone, or if `name` exists and `force` is not set.
pub(super) fn rename(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let source = absolute_path_arg(host, args, "source")?;
    let args = args.clone();
    if host.symlink_metadata(&source)?.is_none() {
        return CheckOutcome::in_sync(format!(
            "Source file \"{source}\" has already been moved out of place"
        ));
    }
    if let Some(comment) = existing_target_comment(host, &args, &name)? {
        return CheckOutcome::in_sync(comment);
    }

    check_movable(host, source.as_ref(), name.as_ref())?;
    let changes = json!({&name: source});
    CheckOutcome::needs_change(
        StateResult::new(
            format!("File \"{source}\" is set to be moved to \"{name}\""),
            changes.clone(),
        ),
        move |host| {
            ensure_parent(
                host,
                &args,
                name.as_ref(),
                &Ownership::default(),
                &missing_parent_message(name.as_ref()),
            )?;

            move_over(host, &args, source.as_ref(), name.as_ref())?;
            Ok(StateResult::new(format!("Moved \"{source}\" to \"{name}\""), changes))
        },
    )
}

/// Returns the state's comment if the target `name` exists and must be left alone because `force`
/// is not set.
fn existing_target_comment(
    host: &Host,
    args: &Args,
    name: &str,
) -> Result<Option<String>, FunctionError> {
    let is_protected = !args.flag("force", false)? && host.symlink_metadata(name)?.is_some();
    Ok(is_protected
        .then(|| format!("The target file \"{name}\" exists and will not be overwritten")))
}

/// Returns the error message for a missing parent directory of `path`.
pub(super) fn missing_parent_message(path: &Path) -> String {
    format!(
        "The target directory {} is not present: set makedirs",
        path.parent().unwrap_or(path).display()
    )
}

/// Fails if `from` and `to` are the same path or one contains the other. Clearing the destination
/// would then destroy the source.
///
/// Symlinks in the parent directories are resolved for the comparison, but the last component is
/// not.
pub(super) fn check_not_nested(host: &Host, from: &Path, to: &Path) -> Result<(), FunctionError> {
    let [real_from, real_to] = [from, to].map(|path| match path.parent().zip(path.file_name()) {
        Some((parent, name)) => host.resolve(parent).join(name),
        None => host.resolve(path),
    });

    if real_from.starts_with(&real_to) || real_to.starts_with(&real_from) {
        return Err(FunctionError::Failed(format!(
            "Cannot copy or move {} to {}: the paths are the same, or one contains the other. \
             Choose another destination",
            from.display(),
            to.display()
        )));
    }
    Ok(())
}

/// Recursively copies a file, symlink or directory. Does nothing if `from` does not exist.
///
/// The owner in `permissions` applies to everything that is copied, and the mode only to `to`
/// itself. Unset values are taken from the original.
///
/// Fails if a path cannot be read or written.
pub(super) fn copy_tree(
    host: &HostMut,
    from: &Path,
    to: &Path,
    permissions: Permissions,
) -> Result<(), FunctionError> {
    let Some(metadata) = host.symlink_metadata(from)? else { return Ok(()) };
    let final_permissions = permissions.or(Permissions::of(&metadata));

    if let Some(target) = host.link(from) {
        host.symlink(to, &target)?;
    } else if metadata.is_dir() {
        // Keep the directory private until its contents are complete.
        host.create_dirs_with(to, Permissions::mode(0o700))?;
        for child in host.children(from)? {
            let to = to.join(child.file_name().unwrap_or_default());
            copy_tree(host, &child, &to, Permissions { mode: None, ..permissions })?;
        }
    } else {
        return host.replace(
            to,
            &mut host.open_existing(from)?,
            permissions.inherit_from(Permissions::of(&metadata)),
        );
    }

    // A directory can be copied into an existing link to a directory.
    let is_dir = metadata.is_dir() && host.link(to).is_none();
    let expected = if is_dir { FileType::Directory } else { FileType::Symlink };
    host.set_permissions(to, Some(expected), final_permissions)
}

/// Moves `from` to `to`, replacing anything that is there.
///
/// Across file systems, the source is copied and then removed, unless the
/// `disallow_copy_and_unlink` argument is set.
///
/// Fails if one path contains the other, or if the move fails.
pub(super) fn move_over(
    host: &HostMut,
    args: &Args,
    from: &Path,
    to: &Path,
) -> Result<(), FunctionError> {
    check_movable(host, from, to)?;
    let may_copy = !args.flag("disallow_copy_and_unlink", false)?;

    // A rename cannot replace the destination if a directory is involved. Move the old destination
    // aside, and restore it if the rename fails. It is removed only after its replacement is in
    // place.
    let aside = to.with_added_extension("saltern-old~");
    let must_move_aside =
        (host.is_dir(from) || host.is_dir(to)) && host.symlink_metadata(to)?.is_some();
    let was_renamed = host.rename_at("move", from, to, |from, to| {
        let aside = to.sibling(aside.file_name().unwrap_or_default());
        if must_move_aside {
            to.rename(&aside)?;
        }
        let Err(error) = from.rename(to) else {
            return if must_move_aside { aside.remove_all().map(|()| true) } else { Ok(true) };
        };
        if must_move_aside {
            aside.rename(to)?;
        }
        if may_copy && error.kind() == ErrorKind::CrossesDevices { Ok(false) } else { Err(error) }
    })?;

    if was_renamed {
        return Ok(());
    }

    // The paths are on different file systems, so copy the source and then remove it.
    build_atomically(host, to, |unfinished| {
        let copy =
            // `-a` preserves all attributes, and `-T` copies to the path instead of into it.
            Program::new("cp").args(["-aT", "--"]).path_arg("", host.path(from), Access::Entry);
        let copy = copy.path_arg("", host.path(unfinished), Access::Entry);
        reversal::editing(host, &[unfinished.into()], || host.execute(&copy))
    })?;
    host.remove(from)
}

/// Calls `build` to create a file or directory at a temporary path, then renames the result to
/// `to`.
///
/// Without this, the next run would mistake a partly copied directory for a complete one.
fn build_atomically(
    host: &HostMut,
    to: &Path,
    build: impl FnOnce(&Path) -> Result<(), FunctionError>,
) -> Result<(), FunctionError> {
    let unfinished = to.with_added_extension("saltern~");
    host.remove(&unfinished)?;
    let by_rename = Args::default().with("disallow_copy_and_unlink", true);
    let built = build(&unfinished).and_then(|()| move_over(host, &by_rename, &unfinished, to));
    built.and(host.remove(&unfinished))
}

/// Fails if moving `from` to `to` would destroy the source. This is the case if one path contains
/// the other, or if `from` is a symlink whose target would be replaced.
fn check_movable(host: &Host, from: &Path, to: &Path) -> Result<(), FunctionError> {
    check_not_nested(host, from, to)?;
    let target = host.resolve(from);
    if target.starts_with(host.resolve(to)) { check_not_nested(host, &target, to) } else { Ok(()) }
}

/// Returns the path to which the `backupname` argument moves the existing file at `name`, or `None`
/// if the argument is not set.
///
/// Fails if `backupname` is neither an absolute path nor a plain file name, or if that path exists
/// and `force` is not set.
pub(super) fn backup_path(
    host: &Host,
    args: &Args,
    name: &str,
) -> Result<Option<PathBuf>, FunctionError> {
    let Some(given) = args.non_empty_text("backupname")? else { return Ok(None) };
    if given.contains('/') && !given.starts_with('/') {
        return Err(ArgumentError(format!(
            "backupname must be an absolute path or a file name, not {given}"
        ))
        .into());
    }

    let location = Path::new(name).with_file_name(&given);
    if host.symlink_metadata(&location)?.is_some() && !args.flag("force", false)? {
        return Err(FunctionError::Failed(format!(
            "File exists where the backup target {given} should go: set force"
        )));
    }

    Ok(Some(location))
}

/// Removes `.` and `..` components from `path` where possible, without accessing the file system.
pub(super) fn normalized(path: &Path) -> PathBuf {
    let mut parts = Vec::new();
    for part in path.components() {
        match (parts.last(), part) {
            (_, Component::CurDir) | (Some(Component::RootDir), Component::ParentDir) => {}
            (Some(Component::Normal(_)), Component::ParentDir) => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    if parts.is_empty() { ".".into() } else { parts.into_iter().collect() }
}
