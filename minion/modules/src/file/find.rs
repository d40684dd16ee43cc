//! `file.find`. **It refuses** Salt's `delete` and `exec`: the right to search is no right to
//! change.

use super::queries::{self, answer, kind};
use crate::python::Regex;
use crate::{Args, ArgumentError, FunctionError, Host, Outcomes};
use saltern_wire::Value;
use saltern_wire::target::Glob;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const BYTES: [(char, i64); 5] =
    [('b', 1), ('k', 1 << 10), ('m', 1 << 20), ('g', 1 << 30), ('t', 1 << 40)];
const SECONDS: [(char, i64); 5] =
    [('d', 86_400), ('w', 604_800), ('h', 3_600), ('m', 60), ('s', 1)];

type Test<'a> = Box<dyn Fn(&Path, &Metadata) -> Result<bool, FunctionError> + 'a>;

pub(super) fn find(host: &Host, args: &Args) -> Outcomes {
    let mut tests = Vec::new();
    for key in
        ["name", "iname", "regex", "iregex", "type", "owner", "group", "size", "mtime", "grep"]
    {
        tests.extend(args.text(key)?.map(|given| test(host, key, given)).transpose()?);
    }

    let depth_min = args.integer("mindepth")?.unwrap_or(0);
    let depth_max = args.integer("maxdepth")?.unwrap_or(usize::MAX);
    let columns = args.text("print")?.unwrap_or_else(|| "path".into());
    let mut rows = Vec::new();
    for top in host.glob(&queries::path(host, args)?)? {
        let itself = host.metadata(&top)?.map(|found| (top.clone(), found));
        for (path, found) in itself.into_iter().chain(host.walk(&top, depth_max)?) {
            let is_deep_enough = path.components().count() - top.components().count() >= depth_min;
            if tests.iter().try_fold(is_deep_enough, |passed, test| {
                if passed { test(&path, &found) } else { Ok(false) }
            })? {
                let mut row: Vec<Value> = items(&columns)
                    .map(|key| column(host, key, &path, &found))
                    .collect::<Result<_, _>>()?;
                rows.push(if row.len() == 1 { row.remove(0) } else { row.into() });
            }
        }
    }

    answer(rows)
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', ' ']).filter(|item| !item.is_empty())
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn test<'a>(host: &'a Host, key: &str, given: String) -> Result<Test<'a>, ArgumentError> {
    Ok(match key {
        "name" | "iname" => {
            let fold = if key == "name" { str::to_owned } else { str::to_lowercase };
            let glob = Glob::new(&fold(&given));
            Box::new(move |path, _| Ok(glob.matches(&fold(&name(path)))))
        }
        "regex" | "iregex" => {
            let regex =
                Regex::with_flags(&given, (key == "iregex").then(|| "I".into()).as_slice())?;
            Box::new(move |path, _| regex.begins(&name(path)))
        }
        "type" => Box::new(move |path, found| {
            let behind = host.metadata(path).ok().flatten();
            Ok(behind.iter().chain([found]).any(|found| given.contains(kind(found).0)))
        }),
        "owner" => Box::new(move |_, found| {
            Ok(items(&given).any(|user| host.uid(user) == Some(found.uid())))
        }),
        "group" => Box::new(move |_, found| {
            Ok(items(&given).any(|group| host.gid(group) == Some(found.gid())))
        }),
        "size" => {
            let (size, unit) = amount(&given, &BYTES)?;
            let sizes = match given.chars().next() {
                Some('-') => 0..=size,
                Some('+') => size..=i64::MAX,
                _ => size..=size.saturating_add(unit - 1),
            };
            Box::new(move |_, found| Ok(sizes.contains(&found.len().cast_signed())))
        }
        "mtime" => {
            let then = (host.context.clock.wall_unix_micros() / 1_000_000).cast_signed()
                - amount(&given, &SECONDS)?.0;
            Box::new(move |_, found| {
                Ok(if given.starts_with('-') {
                    found.mtime() >= then
                } else {
                    found.mtime() <= then
                })
            })
        }
        _ => {
            let regex = Regex::multiline(&given)?;
            Box::new(move |path, found| {
                Ok(found.is_file() && regex.is_in(&host.read_text(path)?.unwrap_or_default())?)
            })
        }
    })
}

/// Reads `+10m` or `1w2d`: the sum, and the last unit. A bare number has the first of `units`.
fn amount(given: &str, units: &[(char, i64)]) -> Result<(i64, i64), ArgumentError> {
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
        ArgumentError(format!("{given:?} is no amount such as size=+10m or mtime=-2d"))
    })
}

fn column(host: &Host, key: &str, path: &Path, found: &Metadata) -> Result<Value, FunctionError> {
    Ok(match key {
        "path" => path.to_string_lossy().into(),
        "name" => name(path).into(),
        "size" => found.len().into(),
        "type" => kind(found).0.to_string().into(),
        "mode" => (found.mode() & 0o777).into(),
        "mtime" => found.mtime().into(),
        "user" => host.user_name(found.uid()).into(),
        "group" => host.group_name(found.gid()).into(),
        "md5" if !found.is_file() => "".into(),
        "md5" => queries::hash(
            host,
            &Args::default().with("path", path.to_string_lossy()).with("form", key),
            "form",
        )?
        .into(),
        _ => {
            return Err(ArgumentError(format!(
                "print has no column {key:?}: use path, name, size, type, mode, mtime, user, \
                 group or md5"
            ))
            .into());
        }
    })
}
