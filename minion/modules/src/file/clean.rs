//! The `clean`, `include_pat` and `exclude_pat` arguments, which determine the files in a directory
//! that no state manages.

use crate::python::Regex;
use crate::{Args, ArgumentError, FunctionError, Host};
use saltern_wire::target::Glob;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The patterns of an `include_pat` or `exclude_pat` argument. A pattern is a glob, or a regular
/// expression if it has the prefix `E@`.
#[derive(Default)]
pub(crate) struct Patterns {
    globs: Vec<Glob>,
    regexes: Vec<Regex>,
}

impl Patterns {
    /// Parses the patterns in the argument called `argument`.
    ///
    /// Fails if a regular expression is invalid.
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

    /// Returns whether any of the patterns matches `path`.
    ///
    /// Fails if a regular expression cannot be evaluated.
    pub(crate) fn matches(&self, path: &str) -> Result<bool, FunctionError> {
        let by_glob = self.globs.iter().any(|glob| glob.matches(path));
        self.regexes.iter().try_fold(by_glob, |found, regex| Ok(found || regex.is_match(path)?))
    }
}

/// Returns the paths below `dir` that the `clean` argument removes.
///
/// The paths in `keep`, those that match `exclude_pat`, and their parent directories are spared. A
/// directory to remove is listed without its contents.
///
/// Fails if `dir` is the root directory or cannot be read.
pub(super) fn unmanaged_paths(
    host: &Host,
    args: &Args,
    dir: &Path,
    mut keep: Vec<PathBuf>,
) -> Result<Vec<PathBuf>, FunctionError> {
    if host.resolve(dir) == Path::new("/") {
        return Err(FunctionError::Failed(
            "Refusing to clean the root directory, because that would delete files across the \
             whole host: correct the state's name, or remove `clean`"
                .into(),
        ));
    }

    let excluded = Patterns::read(args, "exclude_pat")?;
    let all: Vec<PathBuf> = host.walk(dir, usize::MAX)?.into_iter().map(|(path, _)| path).collect();
    for path in &all {
        if excluded.matches(&path.strip_prefix(dir).unwrap_or(path).to_string_lossy())? {
            keep.push(path.clone());
        }
    }

    let keep: BTreeSet<&Path> =
        keep.iter().flat_map(|path| path.ancestors()).chain([dir]).collect();
    let is_unmanaged = |path: &PathBuf| {
        !keep.contains(path.as_path()) && path.parent().is_some_and(|parent| keep.contains(parent))
    };
    Ok(all.into_iter().filter(is_unmanaged).collect())
}
