//! States about whole paths, whatever is in them: `file.absent`, `exists`, `missing`, `touch`,
//! `copy` and `rename`.

use super::{Ownership, absolute, ensure_parent, ownership};
use crate::host::Permissions;
use crate::paths::LastLink;
use crate::{
    Access, Args, ArgumentError, Found, FunctionError, Host, HostMut, Looked, Program, StateResult,
};
use rustix::fs::{Timespec, Timestamps, UTIME_NOW};
use serde_json::json;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

pub(super) fn absent(host: &Host, args: &Args) -> Looked {
    let name = absolute(host, args, "name")?;
    let Some(found) = host.symlink_metadata(&name)? else {
        return Found::as_wanted(format!("File {name} is not present"));
    };
    if found.is_dir() && host.resolve(&name) == Path::new("/") {
        return Err(FunctionError::Failed("Refusing to make \"/\" absent".into()));
    }

    let kind = if found.is_dir() { "Directory" } else { "File" };
    let changes = json!({"removed": name});
    Found::differs(
        StateResult::new(format!("{kind} {name} is set for removal"), changes.clone()),
        move |host| {
            host.remove(&name)?;
            Ok(StateResult::new(format!("Removed {} {name}", kind.to_lowercase()), changes))
        },
    )
}

pub(super) fn exists(host: &Host, args: &Args) -> Looked {
    let name = absolute(host, args, "name")?;
    match host.file_type(&name)? {
        Some(_) => Found::as_wanted(format!("Path {name} exists")),
        None => Err(FunctionError::Failed(format!("Specified path {name} does not exist"))),
    }
}

pub(super) fn missing(host: &Host, args: &Args) -> Looked {
    let name = absolute(host, args, "name")?;
    match host.file_type(&name)? {
        Some(_) => Err(FunctionError::Failed(format!("Specified path {name} exists"))),
        None => Found::as_wanted(format!("Path {name} is missing")),
    }
}

pub(super) fn touch(host: &Host, args: &Args) -> Looked {
    let name = absolute(host, args, "name")?;
    let args = args.clone();
    let found = host.metadata(&name)?;
    let times = [args.integer("atime")?, args.integer("mtime")?];
    let report = match &found {
        None => StateResult::new(format!("Created empty file {name}"), json!({"new": name})),
        Some(found) if times == [Some(found.atime()), Some(found.mtime())] => {
            return Found::as_wanted(format!("File {name} exists and has the correct times"));
        }
        Some(_) => {
            StateResult::new(format!("Updated times on file {name}"), json!({"touched": name}))
        }
    };

    Found::differs(
        StateResult::new(format!("File {name} is set to be touched"), report.changes.clone()),
        move |host| {
            let path = host.follow(&name)?;
            if found.is_none() {
                ensure_parent(host, &args, &path, &Ownership::default(), &no_parent(&path))?;
                host.replace(&path, &mut io::empty(), Permissions::default())?;
            }

            let [last_access, last_modification] = times.map(|time| Timespec {
                tv_sec: time.unwrap_or(0),
                tv_nsec: time.map_or(UTIME_NOW, |_| 0),
            });
            let times = Timestamps { last_access, last_modification };
            host.at("touch", &path, |place| place.set_times(&times))?;
            Ok(report)
        },
    )
}

pub(super) fn copy(host: &Host, args: &Args) -> Looked {
    let mut name = absolute(host, args, "name")?;
    let source = absolute(host, args, "source")?;
    let args = args.clone();
    let Some(found) = host.metadata(&source)? else {
        return Found::lacking(format!("Source file \"{source}\" is not present"));
    };
    if args.flag("subdir", false)? && host.is_dir(&name) {
        name += &source[source.rfind('/').unwrap_or(0)..];
    }
    if let Some(comment) = occupied(host, &args, &name)? {
        return Found::as_wanted(comment);
    }

    let from = host.follow(&source)?;
    check_apart(host, &from, name.as_ref())?;

    let mode = Permissions::of(&found).mode;
    let owner = if args.flag("preserve", false)? {
        Ownership {
            user: Some(found.uid().to_string()),
            group: Some(found.gid().to_string()),
            mode,
        }
    } else {
        Ownership::read(&args)?.with_mode(ownership::mode(&args, "mode")?).completed(host)
    };

    let changes = json!({&name: source});
    Found::differs(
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
                &owner.with_mode(owner.mode.or(mode)).of_parents(&args)?,
                &no_parent(to),
            )?;

            build_beside(host, to, |unfinished| copy_tree(host, &from, unfinished, permissions))?;
            Ok(StateResult::new(format!("Copied \"{source}\" to \"{name}\""), changes))
        },
    )
}

pub(super) fn rename(host: &Host, args: &Args) -> Looked {
    let name = absolute(host, args, "name")?;
    let source = absolute(host, args, "source")?;
    let args = args.clone();
    if host.symlink_metadata(&source)?.is_none() {
        return Found::as_wanted(format!(
            "Source file \"{source}\" has already been moved out of place"
        ));
    }
    if let Some(comment) = occupied(host, &args, &name)? {
        return Found::as_wanted(comment);
    }

    check_movable(host, source.as_ref(), name.as_ref())?;
    let changes = json!({&name: source});
    Found::differs(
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
                &no_parent(name.as_ref()),
            )?;

            move_over(host, &args, source.as_ref(), name.as_ref())?;
            Ok(StateResult::new(format!("Moved \"{source}\" to \"{name}\""), changes))
        },
    )
}

fn occupied(host: &Host, args: &Args, name: &str) -> Result<Option<String>, FunctionError> {
    let stays = !args.flag("force", false)? && host.symlink_metadata(name)?.is_some();
    Ok(stays.then(|| format!("The target file \"{name}\" exists and will not be overwritten")))
}

pub(super) fn no_parent(path: &Path) -> String {
    format!(
        "The target directory {} is not present: set makedirs",
        path.parent().unwrap_or(path).display()
    )
}

/// Refuses two paths of which one holds the other: making room for one would destroy the other.
pub(super) fn check_apart(host: &Host, from: &Path, to: &Path) -> Result<(), FunctionError> {
    let [a, b] = [from, to].map(|path| match path.parent().zip(path.file_name()) {
        Some((parent, name)) => host.resolve(parent).join(name),
        None => host.resolve(path),
    });

    if a.starts_with(&b) || b.starts_with(&a) {
        return Err(FunctionError::Failed(format!(
            "{} and {} lie within each other: choose another place",
            from.display(),
            to.display()
        )));
    }
    Ok(())
}

/// Copies a file, a link or a directory. All of it gets the owner of `permissions`, and its top the
/// mode; the rest is as in the original.
pub(super) fn copy_tree(
    host: &HostMut,
    from: &Path,
    to: &Path,
    permissions: Permissions,
) -> Result<(), FunctionError> {
    let Some(found) = host.symlink_metadata(from)? else { return Ok(()) };
    let own = permissions.or(Permissions::of(&found));

    if let Some(target) = host.link(from) {
        host.symlink(to, &target)?;
    } else if found.is_dir() {
        host.create_dirs_with(to, Permissions::mode(0o700))?;
        for child in host.children(from)? {
            let to = to.join(child.file_name().unwrap_or_default());
            copy_tree(host, &child, &to, Permissions { mode: None, ..permissions })?;
        }
    } else {
        return host.replace(
            to,
            &mut host.open_existing(from)?,
            permissions.over(Permissions::of(&found)),
        );
    }

    host.set_permissions(to, own)
}

/// Moves `from` into the place of whatever is at `to`; to another file system too, unless
/// `disallow_copy_and_unlink` is set.
pub(super) fn move_over(
    host: &HostMut,
    args: &Args,
    from: &Path,
    to: &Path,
) -> Result<(), FunctionError> {
    check_movable(host, from, to)?;
    let may_copy = !args.flag("disallow_copy_and_unlink", false)?;

    // What a rename cannot replace steps aside, and is removed only when its successor is in place.
    let aside = to.with_added_extension("saltern-old~");
    let is_in_the_way =
        (host.is_dir(from) || host.is_dir(to)) && host.symlink_metadata(to)?.is_some();
    let is_moved = host.at("move", from, |from| {
        let to = host.resolver().locate(to, LastLink::Keep)?;
        let aside = to.sibling(aside.file_name().unwrap_or_default());
        if is_in_the_way {
            to.rename(&aside)?;
        }
        let Err(error) = from.rename(&to) else { return Ok(true) };
        if is_in_the_way {
            aside.rename(&to)?;
        }
        if may_copy && error.kind() == ErrorKind::CrossesDevices { Ok(false) } else { Err(error) }
    })?;

    if is_moved {
        return if is_in_the_way { host.remove(aside) } else { Ok(()) };
    }

    build_beside(host, to, |unfinished| {
        let copy =
            Program::new("cp").args(["-aT", "--"]).path_arg("", host.path(from), Access::Entry);
        host.execute(&copy.path_arg("", host.path(unfinished), Access::Entry))
    })?;
    host.remove(from)
}

/// Has `build` make what goes to `to` under another name first: half a directory under the right
/// one would pass for whole in the next run.
fn build_beside(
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

/// Also refuses to move a link over what it leads to.
fn check_movable(host: &Host, from: &Path, to: &Path) -> Result<(), FunctionError> {
    check_apart(host, from, to)?;
    let behind = host.resolve(from);
    if behind.starts_with(host.resolve(to)) { check_apart(host, &behind, to) } else { Ok(()) }
}

/// Where `backupname` puts what is in the way at `name`.
pub(super) fn backup_place(
    host: &Host,
    args: &Args,
    name: &str,
) -> Result<Option<PathBuf>, FunctionError> {
    let Some(given) = args.filled_text("backupname")? else { return Ok(None) };
    if given.contains('/') && !given.starts_with('/') {
        return Err(ArgumentError(format!(
            "backupname must be an absolute path or a file name, not {given}"
        ))
        .into());
    }

    let place = Path::new(name).with_file_name(&given);
    if host.symlink_metadata(&place)?.is_some() && !args.flag("force", false)? {
        return Err(FunctionError::Failed(format!(
            "File exists where the backup target {given} should go: set force"
        )));
    }

    Ok(Some(place))
}

/// A path without `.` and `..`, by its text alone.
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
