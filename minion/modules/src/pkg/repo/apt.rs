//! Repositories of apt. One that is configured already is changed where it stands, whatever `file`
//! says, unless `clean_file` is set.

use super::Edit;
use super::keys::Key;
use super::sources::{Entry, SourceFile};
use crate::host::without_password;
use crate::words::{line, word};
use crate::{Args, ArgumentError, FunctionError, Host};
use saltern_wire::Value;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::PathBuf;

const MAIN_FILE: &str = "/etc/apt/sources.list";

pub(super) fn manage(host: &Host, args: &Args, enabled: bool) -> Result<Edit, FunctionError> {
    if let Some(ppa) = ppa(args)? {
        return manage_ppa(host, args, &ppa, enabled);
    }

    let mut wanted = Entry { enabled, ..entry(args)? };

    // apt reads none of its sources if one of them breaks this rule.
    if wanted.dist.ends_with('/') != wanted.comps.is_empty() {
        return Err(ArgumentError(format!(
            "the suite {} needs either components or a / at its end",
            wanted.dist
        ))
        .into());
    }

    let key = Key::read(host, args, wanted.options.get("signed-by"))?;
    let cleans = args.flag("clean_file", false)?;
    let path = if cleans {
        args.required_text("file")?
    } else {
        args.filled_line("file")?.unwrap_or(MAIN_FILE.into())
    };
    let own = SourceFile { text: host.read_config(&path)?, path: path.into() };
    let others: Vec<SourceFile> =
        files(host)?.into_iter().filter(|file| file.path != own.path).collect();

    let all = [&own]
        .into_iter()
        .chain(&others)
        .flat_map(|file| file.entries().map(move |entry| (file, entry)));
    let found: Vec<_> = all.filter(|(_, entry)| entry.overlaps(&wanted)).collect();

    // Of several, the closest is meant. One that is commented out counts only where there is no
    // other.
    let closest = found.iter().min_by_key(|(_, entry)| {
        (entry.architectures() != wanted.architectures(), !entry.enabled, !entry.satisfies(&wanted))
    });
    if let Some((_, stanza)) = closest.filter(|(file, _)| file.is_deb822() && !cleans) {
        wanted.options = stanza.options.clone().into_iter().chain(wanted.options).collect();
    }

    let closest = closest.map(|(_, entry)| entry);
    let consolidates = args.flag("consolidate", false)?;
    let is_cluttered = (cleans
        && own.entries().any(|entry| entry.enabled && !entry.satisfies(&wanted)))
        || (consolidates && found.iter().filter(|(_, entry)| entry.satisfies(&wanted)).count() > 1);
    if !is_cluttered && closest.is_some_and(|entry| entry.satisfies(&wanted)) {
        return Ok(Edit { key: key.filter(|key| key.is_missing(host)), ..Edit::default() });
    }

    let mut successor = (!cleans).then(|| wanted.clone());
    let mut edit = |entry: Entry| {
        if Some(&entry) == closest || (consolidates && entry.satisfies(&wanted)) {
            successor.take()
        } else {
            Some(entry)
        }
    };

    let mut text = if cleans { String::new() } else { own.edited(&mut edit) };
    let mut files = edited(&others, edit);
    if cleans || successor.is_some() {
        own.append(&mut text, &wanted);
    }

    files.extend((text != own.text).then_some((own.path, text)));
    Ok(Edit { key, files, program: None })
}

fn manage_ppa(host: &Host, args: &Args, ppa: &str, enabled: bool) -> Result<Edit, FunctionError> {
    args.refuse("ppa_auth", "a private PPA is named by its deb line")?;
    let is_active = files(host)?
        .iter()
        .flat_map(SourceFile::entries)
        .any(|entry| entry.enabled && is_of(ppa, &entry));
    let program =
        host.tool("add-apt-repository --yes --no-update").args((!enabled).then_some("--remove"));
    Ok(Edit {
        program: (is_active != enabled).then(|| program.arg(format!("ppa:{ppa}"))),
        ..Edit::default()
    })
}

pub(super) fn remove(host: &Host, args: &Args) -> Result<Edit, FunctionError> {
    args.refuse("keyid_ppa", "the key is named by keyid")?;
    let files = match ppa(args)? {
        Some(ppa) => edited(&files(host)?, |entry| (!is_of(&ppa, &entry)).then_some(entry)),
        None => {
            let unwanted = entry(args)?;
            edited(&files(host)?, |mut entry| {
                if !entry.overlaps(&unwanted) || entry.architectures() != unwanted.architectures() {
                    return Some(entry);
                }
                entry.comps.retain(|comp| !unwanted.comps.contains(comp));
                (!entry.comps.is_empty()).then_some(entry)
            })
        }
    };

    let keyid = args
        .filled_line("keyid")?
        .filter(|_| !files.is_empty())
        .map(|id| word("keyid", &id, ""))
        .transpose()?;
    Ok(Edit { key: None, files, program: keyid.map(|id| host.tool("apt-key del").arg(id)) })
}

pub(super) fn list(host: &Host) -> Result<Value, FunctionError> {
    let mut by_uri = BTreeMap::<String, Vec<Value>>::new();
    for file in files(host)? {
        for entry in
            file.entries().map(|entry| Entry { uri: without_password(&entry.uri), ..entry })
        {
            let option = |name: &str| entry.options.get(name).map_or("", String::as_str);
            by_uri.entry(entry.uri.clone()).or_default().push(json!({
                "file": file.path.to_string_lossy(), "type": entry.kind, "uri": entry.uri, "dist": entry.dist,
                "comps": entry.comps, "disabled": !entry.enabled, "enabled": entry.enabled, "line": entry.line(),
                "architectures": Vec::from_iter(option("arch").split_terminator(',')), "signedby": option("signed-by"),
            }));
        }
    }

    Ok(json!(by_uri))
}

fn files(host: &Host) -> Result<Vec<SourceFile>, FunctionError> {
    let mut paths = host.children("/etc/apt/sources.list.d")?;
    paths.retain(|path| {
        path.extension().is_some_and(|extension| extension == "list" || extension == "sources")
    });
    paths.insert(0, MAIN_FILE.into());
    paths.into_iter().map(|path| Ok(SourceFile { text: host.read_config(&path)?, path })).collect()
}

/// The new texts of the files that `edit` changes.
fn edited(
    files: &[SourceFile],
    mut edit: impl FnMut(Entry) -> Option<Entry>,
) -> Vec<(PathBuf, String)> {
    let texts = files.iter().map(|file| (file, file.edited(&mut edit)));
    texts
        .filter(|(file, text)| *text != file.text)
        .map(|(file, text)| (file.path.clone(), text))
        .collect()
}

/// The line in `name`, with what further arguments say about it.
fn entry(args: &Args) -> Result<Entry, ArgumentError> {
    let name = line("name", args.required_text("name")?.trim())?;
    let refuse = || {
        ArgumentError(format!(
            "{name:?} is no line of sources.list: write `deb URI SUITE COMPONENT`"
        ))
    };
    let mut entry = Entry::parse(&name).ok_or_else(refuse)?;
    entry.dist = args.filled_line("dist")?.unwrap_or(entry.dist);
    if args.get("comps").is_some() {
        entry.comps = args.items("comps")?.join(" ").split_whitespace().map(Into::into).collect();
    }
    if args.get("comments").is_some() {
        entry.comment = args.texts("comments")?.join(" ").trim().into();
    }

    for (option, parameter) in [("arch", "architectures"), ("signed-by", "signedby")] {
        let values = args.items(parameter)?;
        entry.options.extend((!values.is_empty()).then(|| (option.into(), values.join(","))));
    }

    entry.options.extend(args.flag("trusted", false)?.then(|| ("trusted".into(), "yes".into())));
    line("a repository", &entry.line()).map(|_| entry)
}

/// `owner/archive`.
fn ppa(args: &Args) -> Result<Option<String>, ArgumentError> {
    let ppa =
        args.filled_line("ppa")?.or(args.text("name")?.filter(|name| name.starts_with("ppa:")));
    ppa.map(|ppa| word("ppa", ppa.trim_start_matches("ppa:"), "/.+-_")).transpose()
}

fn is_of(ppa: &str, entry: &Entry) -> bool {
    entry.uri.contains("://ppa.") && entry.uri.contains(&format!("/{ppa}/"))
}
