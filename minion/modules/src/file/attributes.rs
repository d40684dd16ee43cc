//! The arguments `attrs` (the flags of `chattr`) and `selinux` (the file's label; no rule is added
//! to the policy).

use crate::host::cannot;
use crate::paths::LastLink;
use crate::{Access, Args, ArgumentError, FunctionError, Host, HostMut, Program};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::Path;

/// The flags that `chattr` can both set and take away.
const FLAGS: &str = "aAcCdDFijmPsStTux";

const LABEL: &str = "security.selinux";

/// The flags that are asked for. `e` is the file system's own business.
pub(super) fn wanted_flags(args: &Args) -> Result<Option<BTreeSet<char>>, ArgumentError> {
    let Some(flags) = args.text("attrs")? else { return Ok(None) };
    if !flags.chars().all(|flag| flag == 'e' || FLAGS.contains(flag)) {
        return Err(ArgumentError(format!(
            "attrs {flags:?} has an unknown flag: use letters of {FLAGS}"
        )));
    }
    Ok(Some(flags.chars().filter(|flag| *flag != 'e').collect()))
}

fn flags(host: &Host, path: &Path) -> Result<BTreeSet<char>, FunctionError> {
    let line = host
        .query(&Program::new("lsattr").arg("-d").path_arg("", host.path(path), Access::Entry))?
        .checked()?;
    Ok(line.chars().take_while(|flag| *flag != ' ').filter(|flag| FLAGS.contains(*flag)).collect())
}

/// The label that the file has and the one that it should have, if they differ.
fn relabelled(
    host: &Host,
    args: &Args,
    path: &Path,
) -> Result<Option<(String, String)>, FunctionError> {
    let wanted = args.mapping("selinux")?;
    if wanted.is_empty() {
        return Ok(None);
    }

    let mut label = [0u8; 4096];
    let len = host
        .resolver()
        .locate(path, LastLink::Keep)
        .and_then(|place| Ok(rustix::fs::lgetxattr(place.pinned_path(), LABEL, &mut label[..])?))
        .map_err(cannot("read the SELinux label of", path))?;
    let old = String::from_utf8_lossy(&label[..len]).trim_end_matches('\0').to_owned();
    let parts = ["seuser", "serole", "setype", "serange"].into_iter().zip(old.splitn(4, ':'));
    let new = parts
        .map(|(key, old)| wanted.get(key).and_then(Value::as_str).unwrap_or(old))
        .collect::<Vec<_>>()
        .join(":");
    Ok((old != new).then_some((old, new)))
}

/// What has to change on an existing file.
pub(super) fn changes(host: &Host, args: &Args, path: &Path) -> Result<Map, FunctionError> {
    let mut changes = Map::new();
    if let Some(wanted) = wanted_flags(args)?
        && wanted != flags(host, path)?
    {
        changes.insert("attrs".into(), String::from_iter(wanted).into());
    }
    if let Some((old, new)) = relabelled(host, args, path)? {
        changes.insert("selinux".into(), json!({"old": old, "new": new}));
    }
    Ok(changes)
}

/// Does `work` on the file and gives it its attributes. A state that manages the flags may change a
/// file that they lock.
pub(super) fn around(
    host: &HostMut,
    args: &Args,
    path: &Path,
    work: impl FnOnce() -> Result<(), FunctionError>,
) -> Result<(), FunctionError> {
    let wanted = wanted_flags(args)?;
    if wanted.is_some() {
        set_flags(host, path, &BTreeSet::new())?;
    }

    let done = work().and_then(|()| {
        let Some((_, new)) = relabelled(host, args, path)? else { return Ok(()) };
        let flags = rustix::fs::XattrFlags::empty();
        host.at("label", path, |place| {
            Ok(rustix::fs::lsetxattr(place.pinned_path(), LABEL, new.as_bytes(), flags)?)
        })
    });
    done.and(wanted.map_or(Ok(()), |wanted| set_flags(host, path, &wanted)))
}

fn set_flags(host: &HostMut, path: &Path, wanted: &BTreeSet<char>) -> Result<(), FunctionError> {
    if !host.is_file(path) {
        return Ok(());
    }

    let word = |flag: &char| format!("{}{flag}", if wanted.contains(flag) { '+' } else { '-' });
    let words: Vec<String> = flags(host, path)?.symmetric_difference(wanted).map(word).collect();
    if !words.is_empty() {
        host.run(&Program::new("chattr").args(words).path_arg("", host.path(path), Access::Entry))?
            .checked()?;
    }
    Ok(())
}
