//! The `file.tidied` state, which removes the files below a directory by their name, age and size.

use super::absolute_path_arg;
use crate::python::Regex;
use crate::{Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, StateResult};
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use serde_json::json;
use std::collections::BTreeSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The conditions under which `file.tidied` removes an entry.
struct Criteria {
    /// The patterns of which a name must match one. `None` accepts every name.
    included: Option<Vec<Regex>>,
    excluded: Vec<Regex>,
    matches_full_path: bool,
    removes_dirs: bool,
    removes_links: bool,
    /// The function that reads the timestamp which `time_comparison` selects.
    timestamp: fn(&Metadata) -> i64,
    age_days_min: u32,
    size_bytes_min: u64,
    thresholds: Thresholds,
    zone: TimeZone,
    today: Date,
}

/// The thresholds that an entry must reach.
#[derive(Clone, Copy, PartialEq)]
enum Thresholds {
    Age,
    Size,
    Both,
    Either,
}

/// A path that was found by walking `root`, which is the state's directory or a link inside it.
struct Entry {
    root: PathBuf,
    path: PathBuf,
}

/// Checks the `file.tidied` state by listing the entries to remove.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let criteria = Criteria::read(host, args)?;
    if !host.metadata(&name)?.is_some_and(|metadata| metadata.is_dir()) {
        return CheckOutcome::missing_prerequisite(format!(
            "{name} does not exist or is not a directory"
        ));
    }

    let mut unwanted = Vec::new();
    for entry in entries(host, name.as_ref(), args.flag("followlinks", false)?)? {
        // Listing a directory can update its access time. Like Salt, judge it by the new time.
        let Some(metadata) = host.symlink_metadata(&entry.path)? else { continue };
        if criteria.selects(&entry.path, &metadata)? {
            unwanted.push(entry);
        }
    }
    if unwanted.is_empty() {
        return CheckOutcome::in_sync(format!("Nothing to remove from directory {name}"));
    }

    let paths = Vec::from_iter(unwanted.iter().map(|entry| entry.path.display().to_string()));
    let changes = json!({"removed": paths});
    let predicted = StateResult::new(format!("{name} is set for tidy"), changes.clone());
    let outcome = CheckOutcome::needs_change(predicted, move |host| {
        for (count, entry) in unwanted.iter().enumerate() {
            if let Err(failure) = host.remove_below(&entry.root, &entry.path) {
                let removed = &paths[..count];
                let changes = if count == 0 { json!({}) } else { json!({"removed": removed}) };
                return Ok(StateResult::new(failure.to_string(), changes).failed());
            }
        }
        let comment =
            format!("Removed {} files or directories from directory {name}", unwanted.len());
        Ok(StateResult::new(comment, changes))
    })?;

    let has_one_threshold = (criteria.age_days_min == 0) != (criteria.size_bytes_min == 0);
    if criteria.thresholds == Thresholds::Either && has_one_threshold {
        return Ok(outcome.with_warning(
            "Only one of age and size is set, and every file reaches the other's default of 0. Set \
             age_size_only to remove files by age or by size alone",
        ));
    }
    Ok(outcome)
}

/// Lists the entries below `dir`, each one before the directory that contains it. With
/// `follows_links`, also lists the directories that symbolic links lead to, once each.
fn entries(host: &Host, dir: &Path, follows_links: bool) -> Result<Vec<Entry>, FunctionError> {
    let mut entries = Vec::new();
    let mut visited = BTreeSet::from([host.resolve(dir)]);
    let mut roots = vec![dir.to_owned()];
    while let Some(root) = roots.pop() {
        for (path, metadata) in host.walk(&root, usize::MAX)? {
            if follows_links
                && metadata.is_symlink()
                && host.is_dir(&path)
                && visited.insert(host.resolve(&path))
            {
                roots.push(path.clone());
            }
            entries.push(Entry { root: root.clone(), path });
        }
    }

    entries.sort_by(|one, other| other.path.cmp(&one.path));
    Ok(entries)
}

impl Criteria {
    fn read(host: &Host, args: &Args) -> Result<Self, ArgumentError> {
        let patterns = |argument: &str| -> Result<Vec<Regex>, ArgumentError> {
            // An empty string is an empty list, and not a pattern that matches every name.
            if args.non_empty(argument).is_none() {
                return Ok(Vec::new());
            }
            args.texts(argument)?.iter().map(|pattern| Regex::new(pattern)).collect()
        };

        // A template that prints nothing must not turn a threshold into 0.
        let is_blank = |name: &&str| args.was_passed(name) && args.get(name).is_none();
        if let Some(name) = ["age", "size"].into_iter().find(is_blank) {
            return Err(ArgumentError(format!(
                "argument {name} has no value; give a number, or remove the argument"
            )));
        }

        let timestamp: fn(&Metadata) -> i64 =
            match args.choice("time_comparison", &["atime", "ctime", "mtime"])? {
                Some("ctime") => Metadata::ctime,
                Some("mtime") => Metadata::mtime,
                _ => Metadata::atime,
            };

        let operator = args.choice("age_size_logical_operator", &["AND", "OR"])?;
        let thresholds = match args.choice("age_size_only", &["age", "size"])? {
            Some("age") => Thresholds::Age,
            Some(_) => Thresholds::Size,
            None if operator == Some("AND") => Thresholds::Both,
            None => Thresholds::Either,
        };

        let size = args.text("size")?.unwrap_or_else(|| "0".into());
        let bytes = crate::validate::human_to_bytes(&size, "b", true);
        let size_bytes_min = bytes.map(|bytes| bytes as u64).ok_or_else(|| {
            ArgumentError(format!("invalid size {size:?}; use a value such as 500, 10M or 1.5GB"))
        })?;

        let zone = TimeZone::system();
        let now = (host.context.clock.wall_unix_micros() / 1_000_000).cast_signed();
        Ok(Self {
            included: args.get("matches").map(|_| patterns("matches")).transpose()?,
            excluded: patterns("exclude")?,
            matches_full_path: args.flag("full_path_match", false)?,
            removes_dirs: args.flag("rmdirs", false)?,
            removes_links: args.flag("rmlinks", true)?,
            timestamp,
            age_days_min: args.integer("age")?.unwrap_or(0),
            size_bytes_min,
            thresholds,
            today: local_date(&zone, now),
            zone,
        })
    }

    /// Returns whether the entry at `path` is to be removed.
    fn selects(&self, path: &Path, metadata: &Metadata) -> Result<bool, FunctionError> {
        if metadata.is_dir() && !self.removes_dirs || metadata.is_symlink() && !self.removes_links {
            return Ok(false);
        }

        // The age is a difference of calendar days. Directories and links have the size 0.
        let date = local_date(&self.zone, (self.timestamp)(metadata));
        let is_old = (self.today - date).get_days().unsigned_abs() >= self.age_days_min;
        let size = if metadata.is_file() { metadata.len() } else { 0 };
        let is_large = size >= self.size_bytes_min;
        let reaches_thresholds = match self.thresholds {
            Thresholds::Age => is_old,
            Thresholds::Size => is_large,
            Thresholds::Both => is_old && is_large,
            Thresholds::Either => is_old || is_large,
        };

        let file_name = path.file_name().unwrap_or_default();
        let name =
            if self.matches_full_path { path.as_os_str() } else { file_name }.to_string_lossy();
        let any_matches = |patterns: &[Regex]| -> Result<bool, FunctionError> {
            patterns
                .iter()
                .try_fold(false, |found, regex| Ok(found || regex.matches_at_start(&name)?))
        };
        Ok(reaches_thresholds
            && self.included.as_deref().map_or(Ok(true), any_matches)?
            && !any_matches(&self.excluded)?)
    }
}

/// Returns the date in `zone` at the Unix time `seconds`.
fn local_date(zone: &TimeZone, seconds: i64) -> Date {
    zone.to_datetime(Timestamp::from_second(seconds).unwrap_or_default()).date()
}
