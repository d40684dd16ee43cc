//! The `attrs` and `selinux` arguments of file states.
//!
//! `attrs` sets the flags of `chattr`. `selinux` sets the label of the file itself, and adds a
//! rule to the SELinux policy so that the label survives `restorecon`.

use crate::host::cannot;
use crate::paths::LastLink;
use crate::reversal;
use crate::{Access, Args, ArgumentError, FunctionError, Host, HostMut, Program};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::Path;

/// The file flags that `chattr` can both set and clear.
const FLAGS: &str = "aAcCdDFijmPsStTux";

/// The name of the extended attribute that holds a file's SELinux label.
const SELINUX_XATTR: &str = "security.selinux";

/// Returns the `chattr` flags in the `attrs` argument, or `None` if the argument is absent. The
/// flag `e` is ignored, because the file system manages it.
///
/// Fails if a flag is unknown.
pub(super) fn desired_flags(args: &Args) -> Result<Option<BTreeSet<char>>, ArgumentError> {
    let Some(flags) = args.text("attrs")? else { return Ok(None) };
    if !flags.chars().all(|flag| flag == 'e' || FLAGS.contains(flag)) {
        return Err(ArgumentError(format!(
            "attrs {flags:?} contains an unknown flag; the supported chattr flags are {FLAGS}"
        )));
    }
    Ok(Some(flags.chars().filter(|flag| *flag != 'e').collect()))
}

/// Returns the `chattr` flags that `path` currently has.
fn current_flags(host: &Host, path: &Path) -> Result<BTreeSet<char>, FunctionError> {
    let line = host
        .query(&Program::new("lsattr").arg("-d").path_arg("", host.path(path), Access::Entry))?
        .checked()?;
    Ok(line.chars().take_while(|flag| *flag != ' ').filter(|flag| FLAGS.contains(*flag)).collect())
}

/// Returns the SELinux label of `path`, without following a symbolic link.
///
/// Fails if the file does not exist or has no label.
pub(super) fn label(host: &Host, path: &Path) -> Result<String, FunctionError> {
    let mut label = [0u8; 4096];
    let len = host
        .resolver()
        .locate(path, LastLink::Keep)
        .and_then(|location| {
            Ok(rustix::fs::lgetxattr(location.pinned_path(), SELINUX_XATTR, &mut label[..])?)
        })
        .map_err(cannot("read the SELinux label of", path))?;
    Ok(String::from_utf8_lossy(&label[..len]).trim_end_matches('\0').to_owned())
}

/// Returns the current and the desired SELinux label of `path`. Returns `None` if they are equal or
/// the state has no `selinux` argument.
fn label_change(
    host: &Host,
    args: &Args,
    path: &Path,
) -> Result<Option<(String, String)>, FunctionError> {
    let desired = args.mapping("selinux")?;
    if desired.is_empty() {
        return Ok(None);
    }

    let old = label(host, path)?;

    // A label is `user:role:type:range`. Keep the parts that the state does not specify.
    let parts = ["seuser", "serole", "setype", "serange"].into_iter().zip(old.splitn(4, ':'));
    let new = parts
        .map(|(key, old)| desired.get(key).and_then(Value::as_str).unwrap_or(old))
        .collect::<Vec<_>>()
        .join(":");
    Ok((old != new).then_some((old, new)))
}

/// Returns the changes to the flags and the SELinux label that the existing file `path` needs.
///
/// Fails if an argument is malformed or the current attributes cannot be read.
pub(super) fn changes(host: &Host, args: &Args, path: &Path) -> Result<Map, FunctionError> {
    let mut changes = Map::new();
    if let Some(desired) = desired_flags(args)?
        && desired != current_flags(host, path)?
    {
        changes.insert("attrs".into(), String::from_iter(desired).into());
    }
    if let Some((old, new)) = label_change(host, args, path)? {
        changes.insert("selinux".into(), json!({"old": old, "new": new}));
    }
    Ok(changes)
}

/// Runs `work`, which modifies the file `path`, and then sets the file's SELinux label and flags.
///
/// If the state has `attrs`, all flags are cleared first, so that even an immutable file can be
/// changed. The desired flags are set afterwards, even if `work` fails.
///
/// Fails if `work` fails or an attribute cannot be set.
pub(super) fn with_attributes(
    host: &HostMut,
    args: &Args,
    path: &Path,
    work: impl FnOnce() -> Result<(), FunctionError>,
) -> Result<(), FunctionError> {
    let desired = desired_flags(args)?;
    if desired.is_some() {
        set_flags(host, path, &BTreeSet::new())?;
    }

    let result = work().and_then(|()| {
        let Some((old, new)) = label_change(host, args, path)? else { return Ok(()) };

        // The rule comes first, because the next run does nothing if the label is right.
        add_policy_rule(host, path, &old, &new)?;
        let flags = rustix::fs::XattrFlags::empty();
        host.change_attributes_at("label", path, |location| {
            Ok(rustix::fs::lsetxattr(location.pinned_path(), SELINUX_XATTR, new.as_bytes(), flags)?)
        })
    });
    result.and(desired.map_or(Ok(()), |desired| set_flags(host, path, &desired)))
}

/// Records in the SELinux policy that the label of `path` changes from `old` to `new`. As in Salt,
/// the rule has the type, and has the user and the range only if they change.
fn add_policy_rule(host: &HostMut, path: &Path, old: &str, new: &str) -> Result<(), FunctionError> {
    // A rule cannot have a role, which is the second part of a label.
    let parts = old.splitn(4, ':').zip(new.splitn(4, ':'));
    let options: Vec<String> = [Some("seuser"), None, Some("type"), Some("range")]
        .into_iter()
        .zip(parts)
        .filter(|(option, (old, new))| old != new || *option == Some("type"))
        .filter_map(|(option, (_, new))| Some(format!("--{}={new}", option?)))
        .collect();
    let semanage = |action: &str| {
        let program = Program::new("semanage").args(["fcontext", action]).args(&options);
        host.run(&program.arg(path.display().to_string()))
    };

    // Older versions of `semanage` refuse to add a rule for a path that has one.
    let added = semanage("--add")?;
    if added.retcode != 0 && semanage("--modify")?.retcode != 0 {
        added.checked()?;
    }
    Ok(())
}

/// Runs `chattr` so that `path` has exactly the flags in `desired`. Does nothing if `path` is not a
/// regular file.
fn set_flags(host: &HostMut, path: &Path, desired: &BTreeSet<char>) -> Result<(), FunctionError> {
    if !host.is_file(path) {
        return Ok(());
    }

    let to_option =
        |flag: &char| format!("{}{flag}", if desired.contains(flag) { '+' } else { '-' });
    let current = current_flags(host, path)?;
    let options: Vec<String> = current.symmetric_difference(desired).map(to_option).collect();
    if options.is_empty() {
        return Ok(());
    }

    let name = path.to_string_lossy();
    let former = String::from_iter(current);
    let arguments = json!({"name": name, "attrs": former, "create": false, "replace": false});
    let restore = reversal::state(&format!("flags of {name}"), "file.managed", &arguments);

    let chattr = Program::new("chattr").args(options).path_arg("", host.path(path), Access::Entry);
    host.reversibly(&[restore], || host.execute(&chattr))
}
