//! The `file.find` function, which searches for files.
//!
//! Salt's `delete` and `exec` actions are not supported, because permission to search must not
//! allow changing the host.

use super::queries::{self, file_type_names, return_value};
use crate::python::Regex;
use crate::{Args, ArgumentError, FunctionError, FunctionResult, Host};
use saltern_wire::Value;
use saltern_wire::target::Glob;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The unit suffixes of the `size` argument, with their values in bytes. The first is the default.
const SIZE_UNITS: [(char, i64); 5] =
    [('b', 1), ('k', 1 << 10), ('m', 1 << 20), ('g', 1 << 30), ('t', 1 << 40)];
/// The unit suffixes of the `mtime` argument, with their values in seconds. The first is the
/// default.
const TIME_UNITS: [(char, i64); 5] =
    [('d', 86_400), ('w', 604_800), ('h', 3_600), ('m', 60), ('s', 1)];

/// A search criterion, which returns whether a file matches.
type Criterion<'a> = Box<dyn Fn(&Path, &Metadata) -> Result<bool, FunctionError> + 'a>;

/// Implements `file.find`. Returns one row for each file below the paths matching `path` that meets
/// all criteria.
///
/// A row has the columns listed in `print`. A row with a single column is returned as a plain
/// value.
pub(super) fn find(host: &Host, args: &Args) -> FunctionResult {
    let mut criteria = Vec::new();
    for key in
        ["name", "iname", "regex", "iregex", "type", "owner", "group", "size", "mtime", "grep"]
    {
        if let Some(given) = args.text(key)? {
            criteria.push(build_criterion(host, key, given)?);
        }
    }

    let depth_min = args.integer("mindepth")?.unwrap_or(0);
    let depth_max = args.integer("maxdepth")?.unwrap_or(usize::MAX);
    let columns = args.text("print")?.unwrap_or_else(|| "path".into());
    let mut rows = Vec::new();
    for root in host.glob(&queries::path_arg(host, args)?)? {
        // Search `root` itself, and then everything below it.
        let root_entry = host.metadata(&root)?.map(|metadata| (root.clone(), metadata));
        for (path, metadata) in root_entry.into_iter().chain(host.walk(&root, depth_max)?) {
            let mut is_match = path.components().count() - root.components().count() >= depth_min;
            for criterion in &criteria {
                is_match = is_match && criterion(&path, &metadata)?;
            }
            if !is_match {
                continue;
            }

            let mut row: Vec<Value> = items(&columns)
                .map(|key| column(host, key, &path, &metadata))
                .collect::<Result<_, _>>()?;
            rows.push(if row.len() == 1 { row.remove(0) } else { row.into() });
        }
    }

    return_value(rows)
}

/// Splits a list that is separated by commas or spaces.
fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', ' ']).filter(|item| !item.is_empty())
}

fn file_name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Builds the search criterion for the `file.find` argument `key` with the value `given`.
///
/// Fails if the value is not a valid regular expression, size or age.
fn build_criterion<'a>(
    host: &'a Host,
    key: &str,
    given: String,
) -> Result<Criterion<'a>, ArgumentError> {
    Ok(match key {
        "name" | "iname" => {
            let fold = if key == "name" { str::to_owned } else { str::to_lowercase };
            let glob = Glob::new(&fold(&given));
            Box::new(move |path, _| Ok(glob.matches(&fold(&file_name_of(path)))))
        }
        "regex" | "iregex" => {
            let regex =
                // `I` is Python's flag for ignoring case.
                Regex::with_flags(&given, (key == "iregex").then(|| "I".into()).as_slice())?;
            Box::new(move |path, _| regex.matches_at_start(&file_name_of(path)))
        }

        // A symlink matches both as a link and as the type of its target. `given` holds type
        // letters, as in find(1).
        "type" => Box::new(move |path, metadata| {
            let target = host.metadata(path).ok().flatten();
            Ok(target
                .iter()
                .chain([metadata])
                .any(|metadata| given.contains(file_type_names(metadata).0)))
        }),
        "owner" => Box::new(move |_, metadata| {
            Ok(items(&given).any(|user| host.uid(user) == Some(metadata.uid())))
        }),
        "group" => Box::new(move |_, metadata| {
            Ok(items(&given).any(|group| host.gid(group) == Some(metadata.gid())))
        }),
        // `-N` means at most N, and `+N` at least N. A bare N is rounded down to its unit.
        "size" => {
            let (size, unit) = parse_amount(&given, &SIZE_UNITS)?;
            let sizes = match given.chars().next() {
                Some('-') => 0..=size,
                Some('+') => size..=i64::MAX,
                _ => size..=size.saturating_add(unit - 1),
            };
            Box::new(move |_, metadata| Ok(sizes.contains(&metadata.len().cast_signed())))
        }

        // `-N` means modified within the last N. Otherwise, the file must be at least that old.
        "mtime" => {
            let cutoff = (host.context.clock.wall_unix_micros() / 1_000_000).cast_signed()
                - parse_amount(&given, &TIME_UNITS)?.0;
            Box::new(move |_, metadata| {
                Ok(if given.starts_with('-') {
                    metadata.mtime() >= cutoff
                } else {
                    metadata.mtime() <= cutoff
                })
            })
        }

        // The remaining key is `grep`, which searches the content of regular files.
        _ => {
            let regex = Regex::multiline(&given)?;
            Box::new(move |path, metadata| {
                Ok(metadata.is_file()
                    && regex.is_match(&host.read_text(path)?.unwrap_or_default())?)
            })
        }
    })
}

/// Parses an amount such as `+10m` or `1w2d`, ignoring its sign. Returns the total in the base
/// unit, and the size of the last unit used. A number without a suffix has the first unit of
/// `units`.
fn parse_amount(given: &str, units: &[(char, i64)]) -> Result<(i64, i64), ArgumentError> {
    let add = |(sum, _): (i64, i64), part: &str| {
        let with_unit =
            units.iter().find_map(|(letter, unit)| Some((part.strip_suffix(*letter)?, *unit)));
        let (digits, unit) = with_unit.unwrap_or((part, units[0].1));
        Some((
            sum.checked_add(i64::from(digits.trim().parse::<u32>().ok()?).checked_mul(unit)?)?,
            unit,
        ))
    };

    let sum = given
        .trim_start_matches(['+', '-'])
        .to_lowercase()
        .split_inclusive(char::is_alphabetic)
        .try_fold((0, 1), add);
    sum.ok_or_else(|| {
        ArgumentError(format!(
            "invalid size or age {given:?}; use a value such as size=+10m or mtime=-2d"
        ))
    })
}

/// Returns the value of the output column `key` for one file. Fails if there is no such column.
fn column(
    host: &Host,
    key: &str,
    path: &Path,
    metadata: &Metadata,
) -> Result<Value, FunctionError> {
    Ok(match key {
        "path" => path.to_string_lossy().into(),
        "name" => file_name_of(path).into(),
        "size" => metadata.len().into(),
        "type" => file_type_names(metadata).0.to_string().into(),
        "mode" => (metadata.mode() & 0o777).into(),
        "mtime" => metadata.mtime().into(),
        "user" => host.user_name(metadata.uid()).into(),
        "group" => host.group_name(metadata.gid()).into(),
        "md5" if !metadata.is_file() => "".into(),
        "md5" => queries::hash(
            host,
            &Args::default().with("path", path.to_string_lossy()).with("form", key),
            "form",
        )?
        .into(),
        _ => {
            return Err(ArgumentError(format!(
                "invalid print column {key:?}; use path, name, size, type, mode, mtime, user, \
                 group or md5"
            ))
            .into());
        }
    })
}
