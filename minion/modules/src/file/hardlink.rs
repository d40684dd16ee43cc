//! The `file.hardlink` state. An existing file is replaced atomically, so the name is never
//! missing.

use super::{Ownership, absolute_path_arg, ensure_parent, paths};
use crate::paths::LastLink;
use crate::{Args, CheckOutcome, CheckResult, FunctionError, Host, HostMut, StateResult};
use serde_json::json;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Checks the `file.hardlink` state, which makes `name` another name of the file `target`.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let target = absolute_path_arg(host, args, "target")?;
    let parents = Ownership::read(args)?.for_parent_dirs(args)?;

    let existing = host.symlink_metadata(&name)?;
    let Some(original) = host.symlink_metadata(&target)? else {
        return CheckOutcome::missing_prerequisite(format!(
            "Target {target} for hard link does not exist"
        ));
    };
    for (direction, path) in [("to", &name), ("from", &target)] {
        if host.is_dir(path) {
            return Err(FunctionError::Failed(format!(
                "Unable to hard link {direction} directory {path}"
            )));
        }
    }

    let mut predicted = StateResult::new(
        format!("Hard link {name} to {target} is set for creation"),
        json!({"new": name}),
    );
    let mut report =
        StateResult::new(format!("Created new hard link {name} -> {target}"), json!({"new": name}));
    match existing {
        None => {}
        Some(file) if (file.dev(), file.ino()) == (original.dev(), original.ino()) => {
            return CheckOutcome::in_sync(format!(
                "Target of hard link {name} is already pointing to {target}"
            ));
        }
        // The content stays available under its other names, so no `force` is needed.
        Some(file) if file.nlink() > 1 => {
            predicted = StateResult::new(
                format!("Link {name} target is set to be changed to {target}"),
                json!({"change": name}),
            );
            report.comment = format!("Set target of hard link {name} -> {target}");
        }
        Some(_) if args.flag("force", false)? => {
            report.changes["forced"] = "File for hard link was forcibly replaced".into();
        }
        Some(_) => {
            return Err(FunctionError::Failed(format!(
                "File exists where the hard link {name} should be: set force"
            )));
        }
    }

    let args = args.clone();
    CheckOutcome::needs_change(predicted, move |host| {
        let path = Path::new(&name);
        let parents = parents.with_defaults(host);
        parents.permissions(host)?;
        ensure_parent(host, &args, path, &parents, &paths::missing_parent_message(path))?;
        link(host, path, target.as_ref()).map(|()| report)
    })
}

/// Links `target` under a temporary name, and renames that to `path`.
fn link(host: &HostMut, path: &Path, target: &Path) -> Result<(), FunctionError> {
    let unfinished = path.with_added_extension("saltern~");
    host.remove(&unfinished)?;

    host.change_at("create the link", path, |location| {
        let temporary = location.sibling(unfinished.file_name().unwrap_or_default());
        temporary.create_hard_link(&host.resolver().locate(target, LastLink::Keep)?)?;
        let renamed = temporary.rename(location);

        // The temporary name normally is gone. It must not outlast this change, or the undo journal
        // would take it for an older file.
        let _ = temporary.remove_file();
        renamed
    })
}
