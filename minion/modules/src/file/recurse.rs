//! The `file.recurse` state, which copies a directory from the state tree. Each entry is handled as
//! a `file.directory`, `file.managed` or `file.symlink` state.

use super::clean::{self, Patterns};
use super::{absolute_path_arg, directory, managed, paths, symlink};
use crate::host::Source;
use crate::{
    Args, ArgumentError, Change, CheckOutcome, CheckResult, FunctionError, Host, HostMut,
    StateResult, TreeEntry,
};
use saltern_wire::catalog::ANYTHING;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The directory, file or symlink that should exist at one path.
#[derive(PartialEq)]
enum DesiredEntry {
    Directory,
    File { source: String },
    Link { target: String },
}

/// The files, directories and links that a `file.recurse` state should create, by path. The order
/// of the map puts each directory before its contents.
type DesiredEntries = BTreeMap<PathBuf, DesiredEntry>;

impl DesiredEntry {
    /// Checks this entry at `path` with the state for its kind. The arguments of `file.recurse` are
    /// translated to those of that state.
    fn check(&self, host: &Host, args: &Args, path: &Path) -> CheckResult {
        let given = |argument: &str| json!(args.get(argument));
        let args = args.clone().with("name", path.to_string_lossy()).with("makedirs", true);
        match self {
            // Accept a symlink to a directory if it is safe to follow. Do not change its owner,
            // because the owner determines whether the link is trusted.
            Self::Directory if host.link(path).is_some() && host.is_dir(path) => {
                host.follow(path).and(CheckOutcome::in_sync(""))
            }
            Self::Directory => {
                let unset = ["clean", "file_mode", "recurse", "force"];
                directory::check(
                    host,
                    &unset.into_iter().fold(args, |args, key| args.with(key, Value::Null)),
                )
            }
            Self::File { source } => managed::check(host, &managed_file_args(args, source)),
            Self::Link { target } => {
                let args = args.with("target", target.as_str()).with("mode", given("sym_mode"));
                symlink::check(host, &args.with("force", given("force_symlinks")))
            }
        }
    }

    /// Returns the changes that this entry needs at `path`, or `None` if it needs none.
    fn predict(
        &self,
        host: &Host,
        args: &Args,
        path: &Path,
    ) -> Result<Option<Value>, FunctionError> {
        if self.must_remove_existing(host, args, path)? {
            return Ok(Some(
                json!({"diff": "Replaced, because the source has a different file type"}),
            ));
        }
        Ok(match self.check(host, args, path)? {
            CheckOutcome::InSync(_) => None,
            outcome @ (CheckOutcome::NeedsChange(_) | CheckOutcome::MayChange(_)) => {
                Some(outcome.into_prediction().changes)
            }
        })
    }

    /// Creates or updates this entry at `path`, and returns the changes.
    ///
    /// The entry is checked again here instead of reusing the first check, so that only one
    /// rendered file is in memory at a time.
    fn apply(&self, host: &HostMut, args: &Args, path: &Path) -> Result<Value, FunctionError> {
        if self.must_remove_existing(host, args, path)? {
            host.remove(path)?;
        }
        Ok(self.check(host, args, path)?.apply(host)?.changes)
    }

    /// Returns whether `path` holds a file of another type that `clean` must remove before this
    /// entry can be created.
    fn must_remove_existing(
        &self,
        host: &Host,
        args: &Args,
        path: &Path,
    ) -> Result<bool, FunctionError> {
        Ok(args.flag("clean", false)?
            && match self {
                Self::Directory => host.is_file(path),
                Self::File { .. } => host.is_dir(path) && args.flag("replace", true)?,
                Self::Link { .. } => false,
            })
    }
}

/// Checks the `file.recurse` state by checking each entry of the source directory.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    args.reject_keyword("mode", "use file_mode and dir_mode")?;
    let name = absolute_path_arg(host, args, "name")?;
    let dir = PathBuf::from(&name);
    let mut items = desired_entries(host, args, &dir)?;
    if !host.is_dir(&dir) {
        if host.metadata(&dir)?.is_some() {
            return Err(FunctionError::Failed(format!(
                "The path {name} exists and is not a directory"
            )));
        }
        items.insert(dir.clone(), DesiredEntry::Directory);
    }

    // With `clean`, remove what belongs neither to the source nor to a required state.
    let mut unmanaged = Vec::new();
    if args.flag("clean", false)? {
        let keep = items.keys().cloned().chain(required_paths(host, args, &dir)?).collect();
        unmanaged = clean::unmanaged_paths(host, args, &dir, keep)?;
    }

    // Check each entry, and remember those that need a change. As in Salt, an entry that fails does
    // not stop the others. It is remembered too, so that the apply phase reports its failure.
    let mut changes = Map::new();
    let mut failures = BTreeSet::new();
    let mut differing = DesiredEntries::new();
    for (path, item) in items {
        match item.predict(host, args, &path) {
            Ok(None) => continue,
            Ok(Some(predicted)) => {
                changes.insert(path.display().to_string(), predicted);
            }
            Err(FunctionError::Failed(failure)) if !host.is_stopped() => {
                failures.insert(failure);
            }
            Err(error) => return Err(error),
        }
        differing.insert(path, item);
    }

    if !unmanaged.is_empty() {
        changes.insert(
            "removed".into(),
            unmanaged.iter().map(|path| path.to_string_lossy()).collect(),
        );
    }
    if changes.is_empty() {
        return match join_failures(failures) {
            None => CheckOutcome::in_sync(format!("The directory {name} is in the correct state")),
            Some(comment) => Err(FunctionError::Failed(comment)),
        };
    }

    let predicted = match join_failures(failures) {
        None => StateResult {
            result: None,
            ..StateResult::new(format!("The directory {name} is set to be updated"), changes)
        },
        Some(comment) => StateResult::new(comment, changes).failed(),
    };
    let args = args.clone();
    Ok(CheckOutcome::NeedsChange(Change::new(predicted, move |host| {
        Ok(apply_entries(host, &args, &dir, &differing, &unmanaged))
    })))
}

/// Creates or updates `items`, removes the `unmanaged` paths below `dir`, and returns the state's
/// result. If an entry fails, the others are still applied and their changes are reported.
fn apply_entries(
    host: &HostMut,
    args: &Args,
    dir: &Path,
    items: &DesiredEntries,
    unmanaged: &[PathBuf],
) -> StateResult {
    let mut changes = Map::new();
    let mut failures = BTreeSet::new();
    for (path, item) in items {
        match item.apply(host, args, path) {
            Ok(applied) => {
                changes.insert(path.display().to_string(), applied);
            }
            Err(failure) => {
                failures.insert(failure.to_string());
                if host.is_stopped() {
                    break;
                }
            }
        }
    }

    if let Err(failure) = unmanaged.iter().try_for_each(|path| host.remove_below(dir, path)) {
        failures.insert(failure.to_string());
    } else if !unmanaged.is_empty() {
        changes.insert(
            "removed".into(),
            unmanaged.iter().map(|path| path.to_string_lossy()).collect(),
        );
    }

    match join_failures(failures) {
        None => StateResult::new(format!("Recursively updated {}", dir.display()), changes),
        Some(comment) => StateResult::new(comment, changes).failed(),
    }
}

/// Returns a comment with one line for each failure, or `None` if there are none.
fn join_failures(failures: BTreeSet<String>) -> Option<String> {
    (!failures.is_empty()).then(|| Vec::from_iter(failures).join("\n"))
}

/// Returns the arguments of an equivalent `file.managed` state for each file that a `file.recurse`
/// state with `args` manages.
///
/// Fails if an argument is malformed or none of the source directories exists.
pub fn managed_files(
    host: &Host,
    args: &Args,
) -> Result<impl Iterator<Item = Args> + use<>, FunctionError> {
    let items = desired_entries(host, args, Path::new(&args.required_text("name")?))?;
    let args = args.clone();
    Ok(items.into_iter().filter_map(move |(path, item)| match item {
        DesiredEntry::File { source } => {
            Some(managed_file_args(args.clone().with("name", path.to_string_lossy()), &source))
        }
        DesiredEntry::Directory | DesiredEntry::Link { .. } => None,
    }))
}

/// Converts the arguments of `file.recurse` to those of `file.managed` for the file with the URL
/// `source`.
fn managed_file_args(args: Args, source: &str) -> Args {
    let mode = json!(args.get("file_mode"));
    args.with("source", source).with("mode", mode)
}

/// Returns the entries that should exist in `dir`, from the first source directory that exists.
/// With `merge`, all sources are combined, and the earlier source wins a conflict.
///
/// Fails if a source is not a `salt://` URL, or if no source exists.
fn desired_entries(host: &Host, args: &Args, dir: &Path) -> Result<DesiredEntries, FunctionError> {
    let sources = args.texts("source")?;
    let mut items = None;
    for url in &sources {
        let Source::Tree { saltenv, path: root } = Source::parse(url, args.saltenv())? else {
            return Err(
                ArgumentError("the source of a directory must be a salt:// URL".into()).into()
            );
        };
        let Some(entries) = host.tree().list(saltenv, root)? else { continue };
        let source = |path: &str| format!("salt://{root}/{path}?saltenv={saltenv}");
        add_entries(items.get_or_insert_default(), args, dir, entries, source)?;
        if !args.flag("merge", false)? {
            break;
        }
    }

    items.ok_or_else(|| {
        FunctionError::Failed(format!(
            "Recurse failed: directory {} not found in the state tree",
            sources.join(", ")
        ))
    })
}

/// Adds the `entries` of one source directory to `items`, as paths below `dir`. `source` returns
/// the URL of a file from its relative path.
///
/// Entries are skipped if `maxdepth`, `include_pat` or `exclude_pat` rules them out, or if they
/// conflict with an earlier item.
fn add_entries(
    items: &mut DesiredEntries,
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
    let source_dirs: BTreeSet<PathBuf> =
        entries.iter().filter(|entry| entry.is_dir).map(|entry| dir.join(&entry.path)).collect();

    // The listing follows links. With `keep_symlinks`, what it found behind a link is never copied,
    // even if the link itself is skipped.
    let links = entries.iter().filter(|entry| keeps_links && entry.link.is_some());
    let links: BTreeSet<PathBuf> = links.map(|entry| PathBuf::from(&entry.path)).collect();
    entries.retain(|entry| {
        !Path::new(&entry.path).ancestors().skip(1).any(|ancestor| links.contains(ancestor))
    });

    for entry in entries {
        let path = dir.join(&entry.path);
        let is_selected = entry.path.matches('/').count() <= depth_max
            && (args.non_empty("include_pat").is_none() || included.matches(&entry.path)?)
            && !excluded.matches(&entry.path)?;

        // An entry conflicts if an earlier item is a file or link above it, or is at or below its
        // path. `items` is sorted, so only the first item from `path` onwards can be at or below
        // it.
        let conflicts = path.ancestors().any(|ancestor| {
            items.get(ancestor).is_some_and(|item| *item != DesiredEntry::Directory)
        }) || items
            .range(path.clone()..)
            .next()
            .is_some_and(|(next, _)| next.starts_with(&path));
        if !is_selected || conflicts {
            continue;
        }

        match entry.link.filter(|_| keeps_links) {
            Some(target) => {
                // Leave the link out if an earlier source has given its target another type.
                let leads_to = paths::normalized(&path.parent().unwrap_or(dir).join(&target));
                let has_other_type = match items.get(&leads_to) {
                    Some(DesiredEntry::File { .. }) => entry.is_dir,
                    Some(DesiredEntry::Directory) => !entry.is_dir,
                    Some(DesiredEntry::Link { .. }) | None => false,
                };
                if !has_other_type {
                    items.insert(path, DesiredEntry::Link { target });
                }
            }
            None if entry.is_dir => {
                items.extend(keeps_empty.then_some((path, DesiredEntry::Directory)))
            }
            None => {
                items.extend(
                    path.parent().map(|parent| (parent.to_owned(), DesiredEntry::Directory)),
                );
                items.insert(path, DesiredEntry::File { source: source(&entry.path) });
            }
        }
    }

    // Removing one link can leave another without a target.
    while !keeps_empty && let Some(link) = link_to_omitted_dir(items, dir, &source_dirs) {
        items.remove(&link);
    }
    Ok(())
}

/// Returns the path of a link in `items` that leads to one of `source_dirs` from which nothing is
/// copied. As in Salt, the target is read relative to `dir`, wherever the link is.
fn link_to_omitted_dir(
    items: &DesiredEntries,
    dir: &Path,
    source_dirs: &BTreeSet<PathBuf>,
) -> Option<PathBuf> {
    items.iter().find_map(|(path, item)| {
        let DesiredEntry::Link { target } = item else { return None };
        let leads_to = paths::normalized(&dir.join(target));
        let first_below = items.range(leads_to.clone()..).next();
        let is_copied = first_below.is_some_and(|(next, _)| next.starts_with(&leads_to));
        let is_omitted = !target.starts_with('/') && source_dirs.contains(&leads_to) && !is_copied;
        is_omitted.then(|| path.clone())
    })
}

/// Returns the paths inside `dir` that belong to the `file` states which this state requires.
/// `clean` must not remove them.
///
/// Fails if the source or the directory of such a state cannot be listed.
pub(super) fn required_paths(
    host: &Host,
    args: &Args,
    dir: &Path,
) -> Result<Vec<PathBuf>, FunctionError> {
    let mut paths = Vec::new();
    let states = args.internal("__required__").and_then(Value::as_array).into_iter().flatten();
    for state in states.filter_map(Value::as_object) {
        let state = Args::bind(ANYTHING, &[], state)?;
        let path = absolute_path_arg(host, &state, "name").ok().map(PathBuf::from);
        let Some(path) = path.filter(|path| path.starts_with(dir)) else { continue };
        if state.get("fun").is_some_and(|function| function == "recurse") {
            paths.extend(desired_entries(host, &state, &path)?.into_keys());
        } else {
            paths.extend(host.walk(&path, usize::MAX)?.into_iter().map(|(path, _)| path));
        }
        paths.push(path);
    }

    Ok(paths)
}
