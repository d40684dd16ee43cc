//! The arguments `clean`, `include_pat` and `exclude_pat`: what in a directory belongs to no state.

use crate::python::Regex;
use crate::{Args, ArgumentError, FunctionError, Host};
use saltern_wire::target::Glob;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Globs, and regular expressions behind `E@`.
#[derive(Default)]
pub(crate) struct Patterns {
    globs: Vec<Glob>,
    regexes: Vec<Regex>,
}

impl Patterns {
    pub(crate) fn read(args: &Args, argument: &str) -> Result<Self, ArgumentError> {
        let mut patterns = Self::default();
        for pattern in args.texts(argument)? {
            match pattern.strip_prefix("E@") {
                Some(regex) => patterns.regexes.push(Regex::new(regex)?),
                None => patterns.globs.push(Glob::new(&pattern)),
            }
        }
        Ok(patterns)
    }

    pub(crate) fn matches(&self, path: &str) -> Result<bool, FunctionError> {
        let by_glob = self.globs.iter().any(|glob| glob.matches(path));
        self.regexes.iter().try_fold(by_glob, |found, regex| Ok(found || regex.is_in(path)?))
    }
}

/// What `clean` removes from `dir`: all but `kept`, what `exclude_pat` matches, and the directories
/// that these lie in.
pub(super) fn strays(
    host: &Host,
    args: &Args,
    dir: &Path,
    mut kept: Vec<PathBuf>,
) -> Result<Vec<PathBuf>, FunctionError> {
    if host.resolve(dir) == Path::new("/") {
        return Err(FunctionError::Failed("Refusing to clean the root directory".into()));
    }

    let excluded = Patterns::read(args, "exclude_pat")?;
    let all: Vec<PathBuf> = host.walk(dir, usize::MAX)?.into_iter().map(|(path, _)| path).collect();
    for path in &all {
        if excluded.matches(&path.strip_prefix(dir).unwrap_or(path).to_string_lossy())? {
            kept.push(path.clone());
        }
    }

    let kept: BTreeSet<&Path> =
        kept.iter().flat_map(|path| path.ancestors()).chain([dir]).collect();
    let is_stray = |path: &PathBuf| {
        !kept.contains(path.as_path()) && path.parent().is_some_and(|it| kept.contains(it))
    };
    Ok(all.into_iter().filter(is_stray).collect())
}
