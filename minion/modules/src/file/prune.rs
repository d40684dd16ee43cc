//! The `file.pruned` state and the `file.rmdir` function, which remove directories only if they are
//! empty.

use super::absolute_path_arg;
use crate::paths::ResolvedPath;
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, FunctionOutput, FunctionResult,
    Host, HostMut, StateResult,
};
use serde_json::json;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const SECONDS_PER_DAY: i64 = 86_400;

/// A request to remove an empty directory, and optionally the empty directories below it.
struct Pruning {
    dir: String,
    is_recursive: bool,
    /// The Unix time before which a directory must have been modified in order to be removed.
    modified_before: Option<i64>,
}

/// The outcome of a [`Pruning`].
#[derive(Default)]
struct Pruned {
    deleted: Vec<String>,
    /// The path and the error message for each directory that could not be removed.
    errors: Vec<[String; 2]>,
    succeeded: bool,
}

/// Checks the `file.pruned` state. As in Salt, a dry run predicts the removal of any directory that
/// exists.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    let ignores_errors = args.flag("ignore_errors", false)?;
    let mut pruning = Pruning::read(host, args, "name")?;
    pruning.is_recursive |= ignores_errors;

    let name = pruning.dir.clone();
    if !host.is_dir(&name) {
        return CheckOutcome::in_sync(format!("Directory {name} is not present"));
    }

    let predicted =
        StateResult::new(format!("Directory {name} is set for removal"), json!({"deleted": name}));
    CheckOutcome::needs_change(predicted, move |host| {
        let Pruned { mut deleted, errors, succeeded } = pruning.run(host)?;
        if !(succeeded || ignores_errors && !deleted.is_empty()) {
            let changes = json!({"deleted": deleted, "errors": errors});
            let comment = format!("Failed to remove directory {name}");
            return Ok(StateResult::new(comment, changes).failed());
        }

        deleted.sort();
        Ok(if !pruning.is_recursive {
            StateResult::new(format!("Removed directory {name}"), json!({"deleted": name}))
        } else if deleted.is_empty() {
            StateResult::unchanged("")
        } else {
            let comment = format!("Recursively removed empty directories under {name}");
            StateResult::new(comment, json!({"deleted": deleted}))
        })
    })
}

/// Implements `file.rmdir`. A directory that cannot be removed gives `False` with return code 1.
pub(super) fn rmdir(host: &HostMut, args: &Args) -> FunctionResult {
    let pruning = Pruning::read(host, args, "path")?;
    let is_verbose = args.flag("verbose", false)?;
    if !host.is_dir(&pruning.dir) {
        return Err(ArgumentError(format!("{} is not a directory", pruning.dir)).into());
    }

    let Pruned { deleted, errors, succeeded } = pruning.run(host)?;
    let value = if is_verbose {
        json!({"deleted": deleted, "errors": errors, "result": succeeded})
    } else {
        succeeded.into()
    };
    Ok(FunctionOutput { value, retcode: i32::from(!succeeded) })
}

impl Pruning {
    /// Reads the arguments `recurse` and `older_than`, and the directory from the argument called
    /// `argument`.
    fn read(host: &Host, args: &Args, argument: &str) -> Result<Self, FunctionError> {
        let dir = absolute_path_arg(host, args, argument)?;
        host.check_parents(&dir)?;

        let now = (host.context.clock.wall_unix_micros() / 1_000_000).cast_signed();
        let days = args.integer::<u32>("older_than")?.filter(|days| *days > 0);
        Ok(Self {
            dir,
            is_recursive: args.flag("recurse", false)?,
            modified_before: days.map(|days| now - i64::from(days) * SECONDS_PER_DAY),
        })
    }

    /// Removes the directories, each one after those inside it.
    fn run(&self, host: &HostMut) -> Result<Pruned, FunctionError> {
        let below = host.walk(&self.dir, if self.is_recursive { usize::MAX } else { 0 })?;
        let below = below.into_iter().rev().map(|(path, _)| path).filter(|path| host.is_dir(path));
        let dirs: Vec<PathBuf> = below.chain([PathBuf::from(&self.dir)]).collect();

        let mut pruned = Pruned::default();
        for dir in dirs {
            if !self.is_old_enough(host, &dir)? {
                continue;
            }

            let name = dir.display().to_string();
            match host.change_at("remove", &dir, ResolvedPath::remove_directory) {
                Ok(()) => pruned.deleted.push(name),
                Err(error) => pruned.errors.push([name, error.to_string()]),
            }
        }

        pruned.succeeded =
            pruned.errors.is_empty() && (self.is_recursive || !pruned.deleted.is_empty());
        Ok(pruned)
    }

    /// Returns whether `older_than` allows the removal of `dir`. Removing an entry modifies a
    /// directory, so its parent is then too young, as in Salt.
    fn is_old_enough(&self, host: &Host, dir: &Path) -> Result<bool, FunctionError> {
        let Some(cutoff) = self.modified_before else { return Ok(true) };
        Ok(host.symlink_metadata(dir)?.is_some_and(|metadata| metadata.mtime() < cutoff))
    }
}
