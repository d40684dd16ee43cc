//! Manages apt repositories.
//!
//! A repository that is already configured is edited in the file where it is, regardless of the
//! `file` argument, unless `clean_file` is set.

use super::keys::SigningKey;
use super::sources::{SourceEntry, SourceFile};
use super::{RepoChange, differences};
use crate::host::without_password;
use crate::validate::{checked_line, checked_word};
use crate::{Args, ArgumentError, FunctionError, Host};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeMap;
use std::path::PathBuf;

const MAIN_FILE: &str = "/etc/apt/sources.list";

/// The arguments that replace the type, URI and suite in `name` with lists. Only a deb822 stanza
/// can hold such lists.
const STANZA_LISTS: [&str; 3] = ["types", "uris", "suites"];

/// Computes the changes that configure the apt repository in `args`, as enabled or disabled. The
/// result is empty if nothing must change.
///
/// Fails if an argument is malformed or a sources file cannot be read.
pub(super) fn manage(host: &Host, args: &Args, enabled: bool) -> Result<RepoChange, FunctionError> {
    if let Some(ppa) = ppa(args)? {
        return manage_ppa(host, &ppa, enabled);
    }

    let desired = SourceEntry { enabled, ..entry_from_args(args)? };

    // A suite needs components, unless it ends in `/`, in which case it must have none. Check this
    // early, because one invalid entry makes apt reject all its sources.
    if desired.dist.ends_with('/') != desired.comps.is_empty() {
        return Err(ArgumentError(format!(
            "invalid apt repository: suite {} must either have components (such as main) or end \
             in /, but not both",
            desired.dist
        ))
        .into());
    }

    let signing_key = SigningKey::read(host, args, desired.options.get("signed-by"))?;

    // Read the file that the state names, and all other sources files.
    let clean_file = args.flag("clean_file", false)?;
    let path = if clean_file {
        args.required_text("file")?
    } else {
        args.non_empty_line("file")?.unwrap_or(MAIN_FILE.into())
    };
    let target_file = SourceFile { text: host.read_config(&path)?, path: path.into() };
    let other_files: Vec<SourceFile> =
        read_source_files(host)?.into_iter().filter(|file| file.path != target_file.path).collect();

    // Find the existing entries for the same repository.
    let all_entries = [&target_file]
        .into_iter()
        .chain(&other_files)
        .flat_map(|file| file.entries().map(move |entry| (file, entry)));
    let overlapping: Vec<_> = all_entries.filter(|(_, entry)| entry.overlaps(&desired)).collect();

    // Choose the entry to update. Prefer the same architectures, then an enabled entry, then an
    // exact match.
    let closest = overlapping.iter().min_by_key(|(_, entry)| {
        (
            entry.architectures() != desired.architectures(),
            !entry.enabled,
            !entry.satisfies(&desired),
        )
    });

    // In apt's multi-line deb822 format, the whole stanza is edited.
    let is_in_stanza = !clean_file && closest.is_some_and(|(file, _)| file.is_deb822());
    let closest = closest.map(|(_, entry)| entry);
    if is_in_stanza || STANZA_LISTS.iter().any(|list| args.non_empty(list).is_some()) {
        let change = manage_stanza(args, &desired, closest, &target_file, &other_files)?;
        let key = signing_key.filter(|key| !change.files.is_empty() || key.is_missing(host));
        return Ok(RepoChange { key, ..change });
    }

    // If that entry is already right and nothing must be cleaned up, only the key can be missing.
    let consolidate = args.flag("consolidate", false)?;
    let has_extra_entries = (clean_file
        && target_file.entries().any(|entry| entry.enabled && !entry.satisfies(&desired)))
        || (consolidate
            && overlapping.iter().filter(|(_, entry)| entry.satisfies(&desired)).count() > 1);
    if !has_extra_entries && closest.is_some_and(|entry| entry.is_exactly(&desired)) {
        return Ok(RepoChange {
            key: signing_key.filter(|signing_key| signing_key.is_missing(host)),
            ..RepoChange::default()
        });
    }

    // Replace the closest entry. With `consolidate`, also drop its duplicates: `replacement` can be
    // taken only once, and `None` deletes an entry.
    let mut replacement = (!clean_file).then(|| desired.clone());
    let mut edit = |entry: SourceEntry| {
        if Some(&entry) == closest || (consolidate && entry.satisfies(&desired)) {
            replacement.take()
        } else {
            Some(entry)
        }
    };

    let mut text = if clean_file { String::new() } else { target_file.edited(&mut edit) };
    let mut files = edit_files(&other_files, edit);

    // If no entry was replaced, or `clean_file` emptied the file, append the entry to the file that
    // the state names.
    if clean_file || replacement.is_some() {
        target_file.append(&mut text, &desired);
    }

    if text != target_file.text {
        files.push((target_file.path.clone(), text));
    }
    let differences = entry_differences(closest, &desired);
    Ok(RepoChange { key: signing_key, files, program: None, differences })
}

/// Returns the properties in which the entry or stanza `new` differs from `old`, as Salt reports
/// them. The result is empty if there is no old entry.
fn entry_differences(old: Option<&SourceEntry>, new: &SourceEntry) -> Map {
    old.map(|old| differences(&describe(old), &describe(new))).unwrap_or_default()
}

/// Returns the properties of an entry or a stanza under Salt's names, without passwords. For a
/// stanza, `type`, `uri`, `dist` and `line` describe its first entry.
fn describe(entry: &SourceEntry) -> Map {
    let uris: Vec<String> = entry.uri.split(' ').map(without_password).collect();
    let first_of = |list: &str| list.split(' ').next().unwrap_or_default().to_owned();
    let first = SourceEntry {
        kind: first_of(&entry.kind),
        uri: without_password(&first_of(&entry.uri)),
        dist: first_of(&entry.dist),
        ..entry.clone()
    };

    let option = |name: &str| entry.options.get(name).map_or("", String::as_str);
    let properties = [
        ("type", json!(first.kind)),
        ("types", entry.kind.split(' ').collect()),
        ("uri", json!(first.uri)),
        ("uris", json!(uris)),
        ("dist", json!(first.dist)),
        ("suites", entry.dist.split(' ').collect()),
        ("comps", json!(entry.comps)),
        ("disabled", json!(!entry.enabled)),
        ("line", json!(first.line())),
        ("architectures", option("arch").split_terminator(',').collect()),
        ("signedby", json!(option("signed-by"))),
    ];
    properties.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Computes the change for a repository that is, or will be, a stanza of a `.sources` file. `named`
/// is the entry that the arguments other than [`STANZA_LISTS`] describe, and `closest` is the
/// existing entry for it.
///
/// A list in the arguments replaces that of the stanza, so that a suite disappears when the state
/// no longer lists it. Fails if the repository is in a file with the one-line format, or would be
/// added to one.
fn manage_stanza(
    args: &Args,
    named: &SourceEntry,
    closest: Option<&SourceEntry>,
    target_file: &SourceFile,
    other_files: &[SourceFile],
) -> Result<RepoChange, ArgumentError> {
    let listed = stanza_from_args(args, named, None)?.expanded();
    let is_listed = |entry: &SourceEntry| listed.iter().any(|other| entry.overlaps(other));
    let is_same_repository =
        |entry: &SourceEntry| closest.map_or_else(|| is_listed(entry), |closest| entry == closest);

    let clean_file = args.flag("clean_file", false)?;
    let all_files = || [target_file].into_iter().chain(other_files);
    let file = all_files()
        .find(|file| clean_file || file.entries().any(|entry| is_same_repository(&entry)))
        .unwrap_or(target_file);
    if !file.is_deb822() {
        return Err(ArgumentError(format!(
            "types, uris and suites need a .sources file, but this repository belongs in {}; move \
             it to a .sources file, or use one state for each entry",
            file.path.display()
        )));
    }

    // The stanza keeps the options and the comment that the state does not mention.
    let old = file.find_stanza(is_same_repository);
    let kept = old.as_ref().filter(|_| !clean_file);
    let mut stanza = stanza_from_args(args, named, kept)?;
    if let Some(kept) = kept {
        stanza.options = kept.options.clone().into_iter().chain(stanza.options).collect();
        if stanza.comment.is_empty() {
            stanza.comment.clone_from(&kept.comment);
        }
    }

    let text = if clean_file {
        file.with_only_stanza(&stanza)
    } else {
        file.with_stanza(&stanza, is_same_repository)
    };
    let mut files = Vec::from_iter((text != file.text).then(|| (file.path.clone(), text)));

    if clean_file || args.flag("consolidate", false)? {
        let others = all_files().filter(|other| other.path != file.path);
        files.extend(edit_files(others, |entry| (!is_listed(&entry)).then_some(entry)));
    }
    let differences = entry_differences(old.as_ref(), &stanza);
    Ok(RepoChange { files, differences, ..RepoChange::default() })
}

/// Returns `named` with the lists from [`STANZA_LISTS`] in place of its type, URI and suite. The
/// items of a list are separated by spaces. Without such an argument, the list of the `old` stanza
/// is kept if it has the item of `named`.
///
/// Fails if an item would make apt reject the stanza.
fn stanza_from_args(
    args: &Args,
    named: &SourceEntry,
    old: Option<&SourceEntry>,
) -> Result<SourceEntry, ArgumentError> {
    let old = old.unwrap_or(named);
    let list = |name: &str, item: &str, old_list: &str, is_valid: &dyn Fn(&str) -> bool| {
        let default = if old_list.split(' ').any(|old| old == item) { old_list } else { item };
        let text = args.items(name)?.join(" ");
        let words = Vec::from_iter(text.split_whitespace());
        if let Some(word) = words.iter().find(|word| !is_valid(word)) {
            return Err(ArgumentError(format!(
                "invalid item {:?} in {name}; apt would reject the repository",
                without_password(word)
            )));
        }
        Ok(if words.is_empty() { default.to_owned() } else { words.join(" ") })
    };

    Ok(SourceEntry {
        kind: list("types", &named.kind, &old.kind, &|kind| matches!(kind, "deb" | "deb-src"))?,
        uri: list("uris", &named.uri, &old.uri, &|uri| uri.contains(':'))?,
        dist: list("suites", &named.dist, &old.dist, &|suite| {
            suite.ends_with('/') == named.comps.is_empty()
        })?,
        ..named.clone()
    })
}

/// Returns the `add-apt-repository` command that adds or removes `ppa`, unless the PPA is already
/// enabled or disabled as requested.
fn manage_ppa(host: &Host, ppa: &str, enabled: bool) -> Result<RepoChange, FunctionError> {
    let is_active = read_source_files(host)?
        .iter()
        .flat_map(SourceFile::entries)
        .any(|entry| entry.enabled && is_ppa_entry(ppa, &entry));
    let program =
        host.tool("add-apt-repository --yes --no-update").args((!enabled).then_some("--remove"));
    Ok(RepoChange {
        program: (is_active != enabled).then(|| program.arg(format!("ppa:{ppa}"))),
        ..RepoChange::default()
    })
}

/// Computes the changes that remove the apt repository in `args`.
///
/// Only the listed components are removed from an entry that has others. If anything is removed and
/// `keyid` is given, that key is deleted too.
///
/// Fails if an argument is malformed or a sources file cannot be read.
pub(super) fn remove(host: &Host, args: &Args) -> Result<RepoChange, FunctionError> {
    let files = match ppa(args)? {
        Some(ppa) => edit_files(&read_source_files(host)?, |entry| {
            (!is_ppa_entry(&ppa, &entry)).then_some(entry)
        }),
        None => {
            let unwanted = entry_from_args(args)?;
            let mut files = Vec::new();
            for file in read_source_files(host)? {
                let text = file.without(&unwanted);
                if text != file.text {
                    files.push((file.path, text));
                }
            }
            files
        }
    };

    let keyid = args
        .non_empty_line("keyid")?
        .filter(|_| !files.is_empty())
        .map(|id| checked_word("keyid", &id, ""))
        .transpose()?;
    let program = keyid.map(|id| host.tool("apt-key del").arg(id));
    Ok(RepoChange { files, program, ..RepoChange::default() })
}

/// Returns all apt repositories grouped by URI, for `pkg.list_repos`. Passwords are removed from
/// the URIs.
///
/// Fails if a sources file cannot be read.
pub(super) fn list(host: &Host) -> Result<Value, FunctionError> {
    let mut by_uri = BTreeMap::<String, Vec<Value>>::new();
    for file in read_source_files(host)? {
        for entry in file.entries() {
            let mut properties = describe(&entry);
            properties.insert("file".into(), file.path.to_string_lossy().into());
            properties.insert("enabled".into(), entry.enabled.into());
            by_uri.entry(without_password(&entry.uri)).or_default().push(properties.into());
        }
    }

    Ok(json!(by_uri))
}

/// Reads `sources.list` and the `.list` and `.sources` files in `sources.list.d`.
fn read_source_files(host: &Host) -> Result<Vec<SourceFile>, FunctionError> {
    let mut paths = host.children("/etc/apt/sources.list.d")?;
    paths.retain(|path| {
        path.extension().is_some_and(|extension| extension == "list" || extension == "sources")
    });
    paths.insert(0, MAIN_FILE.into());
    paths.into_iter().map(|path| Ok(SourceFile { text: host.read_config(&path)?, path })).collect()
}

/// Applies `edit` to every entry in `files`, and returns the path and new text of each file that
/// changes. `edit` returns `None` to remove an entry.
fn edit_files<'a>(
    files: impl IntoIterator<Item = &'a SourceFile>,
    mut edit: impl FnMut(SourceEntry) -> Option<SourceEntry>,
) -> Vec<(PathBuf, String)> {
    let texts = files.into_iter().map(|file| (file, file.edited(&mut edit)));
    texts
        .filter(|(file, text)| *text != file.text)
        .map(|(file, text)| (file.path.clone(), text))
        .collect()
}

/// Parses the `name` argument as a line of `sources.list`, and overrides its parts with arguments
/// such as `dist`, `comps` and `signedby`. Fails if the result is not one valid line.
fn entry_from_args(args: &Args) -> Result<SourceEntry, ArgumentError> {
    let name = checked_line("name", args.required_text("name")?.trim())?;
    let invalid = || {
        ArgumentError(format!(
            "invalid apt repository {name:?}; use the form `deb URI SUITE COMPONENT`"
        ))
    };
    let mut entry = SourceEntry::parse(&name).ok_or_else(invalid)?;
    entry.dist = args.non_empty_line("dist")?.unwrap_or(entry.dist);
    if args.get("comps").is_some() {
        entry.comps = args.items("comps")?.join(" ").split_whitespace().map(Into::into).collect();
    }
    if args.get("comments").is_some() {
        entry.comment = args.texts("comments")?.join(" ").trim().into();
    }

    for (option, parameter) in [("arch", "architectures"), ("signed-by", "signedby")] {
        let values = args.items(parameter)?;
        if !values.is_empty() {
            entry.options.insert(option.into(), values.join(","));
        }
    }
    if args.flag("trusted", false)? {
        entry.options.insert("trusted".into(), "yes".into());
    }

    // The other arguments must not have added a line break either.
    checked_line("a repository", &entry.line())?;
    Ok(entry)
}

/// Returns the PPA, as `owner/archive`, from the `ppa` argument or from a `name` that begins with
/// `ppa:`. Returns `None` for an ordinary repository.
fn ppa(args: &Args) -> Result<Option<String>, ArgumentError> {
    let ppa =
        args.non_empty_line("ppa")?.or(args.text("name")?.filter(|name| name.starts_with("ppa:")));
    ppa.map(|ppa| checked_word("ppa", ppa.trim_start_matches("ppa:"), "/.+-_")).transpose()
}

/// Returns whether the argument `name` is a single word such as `epel`, as for dnf or zypper,
/// instead of an apt source line or a PPA.
pub(super) fn is_foreign_name(args: &Args) -> Result<bool, ArgumentError> {
    Ok(ppa(args)?.is_none() && !args.required_text("name")?.contains(char::is_whitespace))
}

/// Returns whether `entry` belongs to the PPA `ppa`.
fn is_ppa_entry(ppa: &str, entry: &SourceEntry) -> bool {
    entry.uri.contains("://ppa.") && entry.uri.contains(&format!("/{ppa}/"))
}
