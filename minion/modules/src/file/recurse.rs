//! `file.recurse`: a directory of the state tree, as one `file.directory`, `file.managed` or
//! `file.symlink` for each thing in it.

use super::clean::{self, Patterns};
use super::{absolute, directory, managed, symlink};
use crate::host::Source;
use crate::{
    Args, ArgumentError, Found, FunctionError, Host, HostMut, Looked, StateResult, TreeEntry,
};
use saltern_wire::catalog::ANYTHING;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// What should be at a path.
#[derive(PartialEq)]
enum Item {
    Directory,
    File { source: String },
    Link { target: String },
}

/// By path, so each directory stands before its content.
type Items = BTreeMap<PathBuf, Item>;

impl Item {
    fn look(&self, host: &Host, args: &Args, path: &Path) -> Looked {
        let given = |argument: &str| json!(args.get(argument));
        let args = args.clone().with("name", path.to_string_lossy()).with("makedirs", true);
        match self {
            // The link keeps its owner, by which it is trusted.
            Self::Directory if host.link(path).is_some() && host.is_dir(path) => {
                host.follow(path).and(Found::as_wanted(""))
            }
            Self::Directory => {
                let unset = ["clean", "file_mode", "recurse", "force"];
                directory::look(
                    host,
                    &unset.into_iter().fold(args, |args, key| args.with(key, Value::Null)),
                )
            }
            Self::File { source } => managed::look(host, &of_file(args, source)),
            Self::Link { target } => {
                let args = args.with("target", target.as_str()).with("mode", given("sym_mode"));
                symlink::look(host, &args.with("force", given("force_symlinks")))
            }
        }
    }

    /// Whether `clean` removes something of another kind first.
    fn displaces(&self, host: &Host, args: &Args, path: &Path) -> Result<bool, FunctionError> {
        Ok(args.flag("clean", false)?
            && match self {
                Self::Directory => host.is_file(path),
                Self::File { .. } => host.is_dir(path) && args.flag("replace", true)?,
                Self::Link { .. } => false,
            })
    }
}

pub(super) fn look(host: &Host, args: &Args) -> Looked {
    args.refuse("mode", "use file_mode and dir_mode")?;
    let name = absolute(host, args, "name")?;
    let dir = PathBuf::from(&name);
    let mut items = items(host, args, &dir)?;
    if !host.is_dir(&dir) {
        if host.metadata(&dir)?.is_some() {
            return Err(FunctionError::Failed(format!(
                "The path {name} exists and is not a directory"
            )));
        }
        items.insert(dir.clone(), Item::Directory);
    }

    let mut strays = Vec::new();
    if args.flag("clean", false)? {
        let kept = items.keys().cloned().chain(required(host, args, &dir)?).collect();
        strays = clean::strays(host, args, &dir, kept)?;
    }

    let mut changes = Map::new();
    let mut differing = Items::new();
    for (path, item) in items {
        let foretold = if item.displaces(host, args, &path)? {
            json!({"diff": "Replaced by what the source has"})
        } else {
            match item.look(host, args, &path)? {
                Found::AsWanted(_) => continue,
                found @ (Found::Differs(_) | Found::Unknown(_)) => found.foretell().changes,
            }
        };

        changes.insert(path.display().to_string(), foretold);
        differing.insert(path, item);
    }

    if !strays.is_empty() {
        changes
            .insert("removed".into(), strays.iter().map(|path| path.to_string_lossy()).collect());
    }
    if changes.is_empty() {
        return Found::as_wanted(format!("The directory {name} is in the correct state"));
    }

    let args = args.clone();
    Found::differs(
        StateResult::new(format!("The directory {name} is set to be updated"), changes),
        move |host| {
            let mut changes = Map::new();
            Ok(match act(host, &args, &dir, &differing, &strays, &mut changes) {
                Ok(()) => StateResult::new(format!("Recursively updated {name}"), changes),
                Err(failure) => StateResult::new(failure.to_string(), changes).failed(),
            })
        },
    )
}

/// Looks at each item again, so that only one rendered file is in memory at a time.
fn act(
    host: &HostMut,
    args: &Args,
    dir: &Path,
    items: &Items,
    strays: &[PathBuf],
    changes: &mut Map,
) -> Result<(), FunctionError> {
    for (path, item) in items {
        if item.displaces(host, args, path)? {
            host.remove(path)?;
        }
        changes.insert(path.display().to_string(), item.look(host, args, path)?.act(host)?.changes);
    }

    if !strays.is_empty() {
        strays.iter().try_for_each(|path| host.remove_below(dir, path))?;
        changes
            .insert("removed".into(), strays.iter().map(|path| path.to_string_lossy()).collect());
    }
    Ok(())
}

/// The arguments of `file.managed` for each file that `file.recurse` keeps.
pub fn managed_files(
    host: &Host,
    args: &Args,
) -> Result<impl Iterator<Item = Args> + use<>, FunctionError> {
    let items = items(host, args, Path::new(&args.required_text("name")?))?;
    let args = args.clone();
    Ok(items.into_iter().filter_map(move |(path, item)| match item {
        Item::File { source } => {
            Some(of_file(args.clone().with("name", path.to_string_lossy()), &source))
        }
        Item::Directory | Item::Link { .. } => None,
    }))
}

fn of_file(args: Args, source: &str) -> Args {
    let mode = json!(args.get("file_mode"));
    args.with("source", source).with("mode", mode)
}

/// What the first source that exists has for `dir`; with `merge`, what all have, and the earlier
/// one wins.
fn items(host: &Host, args: &Args, dir: &Path) -> Result<Items, FunctionError> {
    let sources = args.texts("source")?;
    let mut items = None;
    for url in &sources {
        let Source::Tree { saltenv, path: root } = Source::parse(url, args.saltenv())? else {
            return Err(ArgumentError("a directory can only come from salt://".into()).into());
        };
        let Some(entries) = host.tree().list(saltenv, root)? else { continue };
        let source = |path: &str| format!("salt://{root}/{path}?saltenv={saltenv}");
        add(items.get_or_insert_default(), args, dir, entries, source)?;
        if !args.flag("merge", false)? {
            break;
        }
    }

    items.ok_or_else(|| {
        FunctionError::Failed(format!(
            "Recurse failed: the tree has no directory {}",
            sources.join(", ")
        ))
    })
}

fn add(
    items: &mut Items,
    args: &Args,
    dir: &Path,
    mut entries: Vec<TreeEntry>,
    source: impl Fn(&str) -> String,
) -> Result<(), FunctionError> {
    let included = Patterns::read(args, "include_pat")?;
    let excluded = Patterns::read(args, "exclude_pat")?;
    let depth_max = args.integer("maxdepth")?.unwrap_or(usize::MAX);
    let keeps_links = args.flag("keep_symlinks", false)?;
    let keeps_empty = args.flag("include_empty", false)?;
    entries.sort();

    for entry in entries {
        let path = dir.join(&entry.path);
        let is_chosen = entry.path.matches('/').count() <= depth_max
            && (args.filled("include_pat").is_none() || included.matches(&entry.path)?)
            && !excluded.matches(&entry.path)?;
        let is_taken = path
            .ancestors()
            .any(|above| items.get(above).is_some_and(|item| *item != Item::Directory))
            || items.range(path.clone()..).next().is_some_and(|(next, _)| next.starts_with(&path));
        if !is_chosen || is_taken {
            continue;
        }

        match entry.link.filter(|_| keeps_links) {
            Some(target) => items.extend([(path, Item::Link { target })]),
            None if entry.is_dir => items.extend(keeps_empty.then_some((path, Item::Directory))),
            None => {
                items.extend(path.parent().map(|parent| (parent.to_owned(), Item::Directory)));
                items.insert(path, Item::File { source: source(&entry.path) });
            }
        }
    }

    Ok(())
}

/// The paths within `dir` that belong to the `file` states that this state requires.
pub(super) fn required(
    host: &Host,
    args: &Args,
    dir: &Path,
) -> Result<Vec<PathBuf>, FunctionError> {
    let mut kept = Vec::new();
    let states = args.plumbing("__required__").and_then(Value::as_array).into_iter().flatten();
    for state in states.filter_map(Value::as_object) {
        let state = Args::bind(ANYTHING, &[], state)?;
        let path = absolute(host, &state, "name").ok().map(PathBuf::from);
        let Some(path) = path.filter(|path| path.starts_with(dir)) else { continue };
        if state.get("fun").is_some_and(|function| function == "recurse") {
            kept.extend(items(host, &state, &path)?.into_keys());
        } else {
            kept.extend(host.walk(&path, usize::MAX)?.into_iter().map(|(path, _)| path));
        }
        kept.push(path);
    }

    Ok(kept)
}
