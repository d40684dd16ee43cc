//! `file.symlink`. A link that changes its target is never missing in between.

use super::{Ownership, absolute, ensure_parent, ownership, paths};
use crate::{Args, Found, FunctionError, Host, Looked, StateResult};
use serde_json::json;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

pub(super) fn look(host: &Host, args: &Args) -> Looked {
    let name = absolute(host, args, "name")?;
    let target = args.required_text("target")?;

    let found = host.symlink_metadata(&name)?;
    let link = found.as_ref().filter(|found| found.is_symlink());
    let mut owner = Ownership::read(args)?.with_mode(ownership::mode(args, "mode")?);
    if args.flag("inherit_user_and_group", false)?
        && let Some(link) = link
    {
        owner.user.get_or_insert_with(|| host.user_name(link.uid()));
        owner.group.get_or_insert_with(|| host.group_name(link.gid()));
    }

    let owner = owner.completed(host);
    let is_right = host
        .link(&name)
        .is_some_and(|has| paths::normalized(&has) == paths::normalized(target.as_ref()));
    if let Some(link) = link.filter(|_| is_right) {
        let shown =
            [&owner.user, &owner.group].map(|name| name.as_deref().unwrap_or_default()).join(":");
        if owner.changes(host, link).is_empty() {
            return Found::as_wanted(format!("Symlink {name} is present and owned by {shown}"));
        }

        let changes = json!({"ownership": shown});
        let foretold = StateResult::new(
            format!("The ownership of symlink {name} would be changed to {shown}"),
            changes.clone(),
        );
        return Found::differs(foretold, move |host| {
            host.set_permissions(name.as_ref(), owner.permissions(host)?)?;
            Ok(StateResult::new(format!("Set ownership of symlink {name} to {shown}"), changes))
        });
    }

    let is_dir = found.as_ref().is_some_and(|found| found.is_dir());
    let mut backup = None;
    if found.is_some() && link.is_none() {
        backup = paths::backup_place(host, args, &name)?;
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

    let foretold = match link {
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
    Found::differs(foretold, move |host| {
        let path = Path::new(&name);
        let permissions = owner.permissions(host)?;
        match backup {
            Some(backup) => paths::move_over(host, &args, path, &backup)?,
            None => ensure_parent(host, &args, path, &owner, &paths::no_parent(path))?,
        }

        host.symlink(path, target.as_ref())?;
        host.set_permissions(path, permissions)?;
        Ok(StateResult::new(
            format!("Created new symlink {name} -> {target}"),
            json!({"new": name}),
        ))
    })
}
