//! The `file.mknod` state, which manages a device file or a named pipe.

use super::{Ownership, absolute_path_arg, ownership};
use crate::{Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, StateResult};
use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
use serde_json::json;
use std::os::unix::fs::MetadataExt;

/// Checks the `file.mknod` state. It never replaces a file of another type, or a device with other
/// numbers.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let (file_type, kind) = match args.choice("ntype", &["c", "b", "p"])? {
        Some("c") => (FileType::CharacterDevice, "Character device"),
        Some("b") => (FileType::BlockDevice, "Block device"),
        Some(_) => (FileType::Fifo, "Fifo pipe"),
        None => return Err(ArgumentError("missing required argument ntype".into()).into()),
    };
    let device = if file_type == FileType::Fifo {
        0
    } else {
        makedev(args.integer("major")?.unwrap_or(0), args.integer("minor")?.unwrap_or(0))
    };
    let owner = Ownership::read(args)?.with_mode(ownership::mode(args, "mode")?.or(Some(0o600)));

    let path = host.follow(&name)?;
    let Some(metadata) = host.symlink_metadata(&path)? else {
        let changes = json!({"new": format!("{kind} {name} created.")});
        let predicted =
            StateResult::new(format!("{kind} {name} is set to be created"), changes.clone());
        return CheckOutcome::needs_change(predicted, move |host| {
            let permissions = owner.permissions(host)?;
            let parent = path.parent().unwrap_or(&path);
            host.create_dirs_with(parent, owner.with_mode(None).permissions(host)?)?;

            // Only root can open the node until it has its owner and mode.
            host.change_at("create", &path, |location| {
                Ok(mknodat(CWD, location.pinned_path(), file_type, Mode::empty(), device)?)
            })?;
            host.set_permissions(&path, Some(file_type), permissions)?;
            Ok(StateResult::new("", changes))
        });
    };

    if FileType::from_raw_mode(metadata.mode()) != file_type || metadata.rdev() != device {
        return Err(FunctionError::Failed(format!(
            "{name} exists with another file type or other device numbers: remove it first"
        )));
    }

    let changes = owner.changes(host, &metadata);
    if changes.is_empty() {
        return CheckOutcome::in_sync(format!("{kind} {name} is in the correct state"));
    }
    CheckOutcome::known_change(&format!("{kind} {name}"), "updated", changes.into(), move |host| {
        host.set_permissions(&path, Some(file_type), owner.permissions(host)?)
    })
}
