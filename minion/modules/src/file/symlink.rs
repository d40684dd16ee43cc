//! The `file.symlink` state. A link's target is changed atomically, so the link is never missing.

use super::{Ownership, absolute_path_arg, ensure_parent, ownership, paths};
use crate::{Args, CheckOutcome, CheckResult, FunctionError, Host, StateResult};
use rustix::fs::FileType;
use serde_json::json;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Checks the `file.symlink` state, which makes `name` a symlink to `target` with the desired
/// owner.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let target = args.required_text("target")?;

    let metadata = host.symlink_metadata(&name)?;
    let link = metadata.as_ref().filter(|metadata| metadata.is_symlink());

    // Determine the owner: from the arguments, the existing link, or the minion's own user.
    let mut owner = Ownership::read(args)?.with_mode(ownership::mode(args, "mode")?);
    if args.flag("inherit_user_and_group", false)?
        && let Some(link) = link
    {
        owner.user.get_or_insert_with(|| host.user_name(link.uid()));
        owner.group.get_or_insert_with(|| host.group_name(link.gid()));
    }

    let owner = owner.with_defaults(host);

    // If the link already has the right target, only its owner can need a change.
    let has_right_target = host
        .link(&name)
        .is_some_and(|current| paths::normalized(&current) == paths::normalized(target.as_ref()));
    if has_right_target && let Some(link) = link {
        let owner_label =
            [&owner.user, &owner.group].map(|name| name.as_deref().unwrap_or_default()).join(":");
        if owner.changes(host, link).is_empty() {
            return CheckOutcome::in_sync(format!(
                "Symlink {name} is present and owned by {owner_label}"
            ));
        }

        let changes = json!({"ownership": owner_label});
        let predicted = StateResult::new(
            format!("The ownership of symlink {name} would be changed to {owner_label}"),
            changes.clone(),
        );
        return CheckOutcome::needs_change(predicted, move |host| {
            host.set_permissions(name.as_ref(), Some(FileType::Symlink), owner.permissions(host)?)?;
            Ok(StateResult::new(
                format!("Set ownership of symlink {name} to {owner_label}"),
                changes,
            ))
        });
    }

    // Anything else at the path must be moved to `backupname`. A file may instead be overwritten
    // with `force` or `atomic`.
    let is_dir = metadata.as_ref().is_some_and(|metadata| metadata.is_dir());
    let mut backup = None;
    if metadata.is_some() && link.is_none() {
        backup = paths::backup_path(host, args, &name)?;
        if backup.is_none()
            && (is_dir || !(args.flag("force", false)? || args.flag("atomic", false)?))
        {
            let (kind, remedy) =
                if is_dir { ("Directory", "backupname") } else { ("File", "force or backupname") };
            return Err(FunctionError::Failed(format!(
                "{kind} exists where the symlink {name} should be: set {remedy}"
            )));
        }
    }

    // Create the link, or change its target.
    let predicted = match link {
        Some(_) => StateResult::new(
            format!("Link {name} target is set to be changed to {target}"),
            json!({"change": name}),
        ),
        None => StateResult::new(
            format!("Symlink {name} to {target} is set for creation"),
            json!({"new": name}),
        ),
    };

    let args = args.clone();
    CheckOutcome::needs_change(predicted, move |host| {
        let path = Path::new(&name);
        let permissions = owner.permissions(host)?;
        match backup {
            Some(backup) => paths::move_over(host, &args, path, &backup)?,
            None => ensure_parent(host, &args, path, &owner, &paths::missing_parent_message(path))?,
        }

        host.symlink(path, target.as_ref())?;
        host.set_permissions(path, Some(FileType::Symlink), permissions)?;
        Ok(StateResult::new(
            format!("Created new symlink {name} -> {target}"),
            json!({"new": name}),
        ))
    })
}
