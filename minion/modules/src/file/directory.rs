//! The `file.directory` state. It creates a directory, sets the owner and mode of the directory and
//! of its contents, and can remove contents that no state manages.

use super::{Ownership, absolute_path_arg, clean, ensure_parent, ownership, paths, recurse};
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, HostMut, StateResult,
    python,
};
use rustix::fs::FileType;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The values that the `recurse` argument accepts.
const RECURSE_OPTIONS: [&str; 6] =
    ["user", "group", "mode", "ignore_files", "ignore_dirs", "silent"];

/// The desired owners and modes of a directory and of its contents.
struct DesiredDirectory {
    /// The owner and mode of the directory itself.
    root: Ownership,
    /// The owner and mode of the files below the directory. `None` if `recurse` does not cover
    /// files.
    files: Option<Ownership>,
    /// The owner and mode of the subdirectories. `None` if `recurse` does not cover directories.
    dirs: Option<Ownership>,
    /// Whether the individual changes are left out of the state's result.
    is_silent: bool,
}

/// A pending change to the owner or mode of one path.
struct OwnershipFix {
    path: PathBuf,
    /// The target to change instead of `path`, if `path` is a symlink and `follow_symlinks` is set.
    link_target: Option<PathBuf>,
    /// The type for which `ownership` was chosen.
    file_type: FileType,
    ownership: Ownership,
    /// The differences, in the form that the state reports.
    changes: Map,
}

impl DesiredDirectory {
    /// Reads the desired owners and modes from the arguments. Fails if a mode or an item of
    /// `recurse` is invalid.
    fn read(args: &Args) -> Result<Self, ArgumentError> {
        let root = Ownership::read(args)?
            .with_mode(ownership::mode(args, "dir_mode")?.or(ownership::mode(args, "mode")?));

        let options =
            args.non_empty("recurse").map_or(Ok(Vec::new()), |_| args.texts("recurse"))?;
        if let Some(option) =
            options.iter().find(|option| !RECURSE_OPTIONS.contains(&option.as_str()))
        {
            return Err(ArgumentError(format!(
                "invalid recurse option {option:?}; the valid options are {}",
                RECURSE_OPTIONS.join(", ")
            )));
        }

        // The contents get only those attributes that `recurse` lists.
        let is_listed = |option: &str| options.iter().any(|given| given == option);
        let for_contents = |ignore_option: &str, mode: Option<u32>| {
            (!options.is_empty() && !is_listed(ignore_option)).then(|| Ownership {
                user: root.user.clone().filter(|_| is_listed("user")),
                group: root.group.clone().filter(|_| is_listed("group")),
                mode: mode.filter(|_| is_listed("mode")),
            })
        };

        let files = for_contents("ignore_files", ownership::mode(args, "file_mode")?.or(root.mode));
        Ok(Self {
            files,
            dirs: for_contents("ignore_dirs", root.mode),
            is_silent: is_listed("silent"),
            root,
        })
    }

    /// Returns the ownership and mode changes that `dir` and the paths below it need.
    fn find_fixes(
        &self,
        host: &Host,
        args: &Args,
        dir: &Path,
    ) -> Result<Vec<OwnershipFix>, FunctionError> {
        let depth = args.integer::<usize>("max_depth")?.unwrap_or(usize::MAX);
        let mut entries =
            host.walk(dir, if self.files.is_some() || self.dirs.is_some() { depth } else { 0 })?;
        if !args.flag("children_only", false)? {
            entries.extend(host.symlink_metadata(dir)?.map(|metadata| (dir.to_owned(), metadata)));
        }

        let follow_symlinks = args.flag("follow_symlinks", false)?;
        let mut fixes = Vec::new();
        for (path, metadata) in entries {
            let is_dir = metadata.is_dir() || metadata.is_symlink() && host.is_dir(&path);

            // Choose the desired ownership: that of `dir` itself, of a subdirectory, or of a file.
            // `None` means that the path is not managed.
            let ownership = match is_dir {
                true if path == dir => Some(&self.root),
                true => self.dirs.as_ref(),
                false => self.files.as_ref(),
            };

            // With `follow_symlinks`, compare the link's target, and skip dangling links.
            let link_target = (follow_symlinks && metadata.is_symlink())
                .then(|| host.follow(&path))
                .transpose()?;

            let metadata =
                if link_target.is_some() { host.metadata(&path)? } else { Some(metadata) };
            let Some((ownership, metadata)) = ownership.zip(metadata) else { continue };
            let mut ownership = ownership.clone();
            if path == dir && metadata.is_symlink() {
                // Never give the directory's symlink to a user who does not own its target. The
                // minion would refuse to follow such a link from then on.
                let target_owner = host.metadata(dir)?.map(|target| target.uid());
                ownership.user.take_if(|user| host.uid(user) != target_owner);
            }

            let changes = ownership.changes(host, &metadata);
            if !changes.is_empty() {
                let file_type = FileType::from_raw_mode(metadata.mode());
                fixes.push(OwnershipFix { path, link_target, file_type, ownership, changes });
            }
        }

        Ok(fixes)
    }
}

/// Checks the `file.directory` state: the directory exists with the desired owners and modes and,
/// with `clean`, holds no unmanaged files.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    args.at_most_one(&["max_depth", "clean"])?;
    let name = absolute_path_arg(host, args, "name")?;
    let desired = DesiredDirectory::read(args)?;
    let accepts_symlink = args.flag("allow_symlink", true)? && !args.flag("force", false)?;
    if !host.is_dir(&name) || !accepts_symlink && host.link(&name).is_some() {
        return plan_creation(host, args.clone(), name, desired);
    }

    // The directory exists. Verify that no other user's link redirects its path, then find what
    // must change inside.
    let dir = PathBuf::from(&name);
    host.follow(&dir)?;
    let fixes = desired.find_fixes(host, args, &dir)?;
    let mut unmanaged = Vec::new();
    if args.flag("clean", false)? {
        unmanaged =
            clean::unmanaged_paths(host, args, &dir, recurse::required_paths(host, args, &dir)?)?;
    }

    // Describe the changes by path.
    let mut changes: Map = fixes
        .iter()
        .map(|fix| (fix.path.display().to_string(), fix.changes.clone().into()))
        .collect();
    changes.extend(
        unmanaged
            .iter()
            .map(|path| (path.display().to_string(), json!({"removed": "Removed due to clean"}))),
    );
    if changes.is_empty() {
        return CheckOutcome::in_sync(format!("The directory {name} is in the correct state"));
    }

    let mut changes =
        if desired.is_silent { json!({"recursion": "Changes silenced"}) } else { changes.into() };
    CheckOutcome::needs_change(predicted_result(changes.clone()), move |host| {
        apply_fixes(host, &dir, &fixes)?;
        if unmanaged.is_empty() {
            return Ok(StateResult::new(format!("Directory {name} updated"), changes));
        }
        unmanaged.iter().try_for_each(|path| host.remove_below(&dir, path))?;
        changes["removed"] = unmanaged.iter().map(|path| path.to_string_lossy()).collect();
        Ok(StateResult::new(format!("Files cleaned from directory {name}"), changes))
    })
}

/// Applies the ownership fixes for `dir`. All user and group names are resolved first, so an
/// unknown name fails before anything changes.
fn apply_fixes(host: &HostMut, dir: &Path, fixes: &[OwnershipFix]) -> Result<(), FunctionError> {
    let permissions: Vec<_> =
        fixes.iter().map(|fix| fix.ownership.permissions(host)).collect::<Result<_, _>>()?;
    fixes.iter().zip(permissions).try_for_each(|(fix, permissions)| match &fix.link_target {
        Some(target) => host.set_permissions(target, Some(fix.file_type), permissions),
        None => host.set_permissions_below(dir, &fix.path, Some(fix.file_type), permissions),
    })
}

/// Returns the change that creates the directory `name` with the given owner and mode.
///
/// A file or symlink at that path is moved to `backupname`, or removed with `force`. Fails if
/// neither is set.
fn plan_creation(host: &Host, args: Args, name: String, desired: DesiredDirectory) -> CheckResult {
    let mut changes = json!({&name: {"directory": "new"}});
    let mut predicted = predicted_result(changes.clone());
    let mut backup = None;
    let existing_kind =
        host.symlink_metadata(&name)?.map(|_| if host.is_file(&name) { "File" } else { "Symlink" });
    if let Some(kind) = existing_kind {
        backup = paths::backup_path(host, &args, &name)?;
        match &backup {
            Some(backup) => {
                let shown = backup.display();
                predicted.comment =
                    format!("{name} would be backed up and replaced with a new directory");
                predicted.changes["backup"] = format!("{name} would be renamed to {shown}").into();
                if host.symlink_metadata(backup)?.is_some() {
                    predicted.changes["forced"] =
                        format!("Existing file at backup path {shown} would be removed").into();
                }
            }
            None if args.flag("force", false)? => {
                predicted.changes["forced"] = format!("{kind} would be forcibly replaced").into();
                changes["forced"] = format!("{kind} was forcibly replaced").into();
            }
            None => {
                return Err(FunctionError::Failed(format!(
                    "Specified location {name} exists and is a {}: set force or backupname",
                    kind.to_lowercase()
                )));
            }
        }
    }

    CheckOutcome::needs_change(predicted, move |host| {
        let path = Path::new(&name);
        let permissions = desired.root.permissions(host)?;

        match backup {
            Some(backup) => paths::move_over(host, &args, path, &backup)?,
            None if existing_kind.is_some() => host.remove(path)?,
            None => ensure_parent(
                host,
                &args,
                path,
                &desired.root,
                &format!("No directory to create {name} in"),
            )?,
        }

        host.create_dirs_with(path, permissions)?;

        // Another run or program may have created the directory since the check.
        apply_fixes(host, path, &desired.find_fixes(host, &args, path)?)?;
        Ok(StateResult::new("", changes))
    })
}

/// Returns the dry run's result for `changes`, with a comment that lists each change on its own
/// line.
fn predicted_result(changes: Value) -> StateResult {
    let mut comment = String::from("The following files will be changed:\n");
    for (path, changes) in changes.as_object().into_iter().flatten() {
        let changes = changes.as_object().into_iter().flatten();
        comment.extend(
            changes.map(|(key, value)| format!("{path}: {key} - {}\n", python::text(value))),
        );
    }
    StateResult::new(comment, changes)
}
