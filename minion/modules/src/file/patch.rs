//! The `file.patch` state and function, which apply a patch with GNU `patch`.
//!
//! The state keeps no record of what it has applied. A patch counts as applied if it does not apply
//! as it is, but would apply in reverse.
//!
//! A patch for a directory chooses the files that it changes. `patch` itself refuses the names and
//! symbolic links that lead outside that directory.

use super::absolute_path_arg;
use super::content::Content;
use crate::args::check_options;
use crate::host::cannot;
use crate::paths::private_directory;
use crate::reversal;
use crate::source::ContentSource;
use crate::{
    Access, Args, ArgumentError, Change, CheckOutcome, CheckResult, FunctionError, FunctionOutput,
    FunctionResult, Host, HostMut, Program, ProgramOutput, StateResult,
};
use serde_json::json;
use std::io;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// The beginnings of the options that the state passes to `patch` itself.
const RESERVED_OPTIONS: [&str; 6] = ["-N", "--forward", "-r", "--reject-file", "-o", "--output"];

/// The long options that the execution function accepts. None of them names a file or a program.
const FUNCTION_OPTIONS: [&str; 15] = [
    "backup",
    "batch",
    "binary",
    "dry-run",
    "force",
    "forward",
    "fuzz",
    "ignore-whitespace",
    "no-backup-if-mismatch",
    "quiet",
    "remove-empty-files",
    "reverse",
    "silent",
    "strip",
    "verbose",
];

/// A patch, and the file or directory that it applies to.
struct Patch {
    /// The file or directory to change, with symbolic links resolved.
    target: PathBuf,
    /// A private copy of the patch, so that every run of `patch` reads the same content.
    copy: NamedTempFile,
    /// The options for every run of `patch`.
    options: Vec<String>,
}

/// Checks the `file.patch` state with dry runs of `patch`.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let options = state_options(args)?;
    let reject_file = args
        .get("reject_file")
        .map(|_| absolute_path_arg(host, args, "reject_file"))
        .transpose()?;

    // An earlier state may still provide the program, the files or the patch.
    let origin = ContentSource::choose(host, args)?;
    if host.which("patch").is_none() {
        return CheckOutcome::missing_prerequisite("patch is not installed".into());
    }
    if host.metadata(&name)?.is_none() {
        return CheckOutcome::missing_prerequisite(format!("{name} does not exist"));
    }
    if let Some(problem) = origin.missing_local_file(host) {
        return CheckOutcome::missing_prerequisite(problem);
    }

    let content = Content::from_source(host, args, &origin, &name)?;
    let patch = Patch::new(host, &name, &content, options)?;

    let trial = host.query(&patch.command(host, &["--dry-run", "--reject-file=-"]))?;
    if trial.retcode == 0 {
        let predicted = StateResult::new("The patch would be applied", trial.to_value());
        return CheckOutcome::needs_change(predicted, move |host| patch.apply(host));
    }

    let reverse = ["--dry-run", "--reject-file=-", "--reverse", "--force"];
    if host.query(&patch.command(host, &reverse))?.retcode == 0 {
        return CheckOutcome::in_sync("Patch was already applied");
    }

    // The state fails. Only a real run saves the rejected hunks.
    let comment = conflict_comment(&trial);
    let Some(reject_file) = reject_file else { return Err(FunctionError::Failed(comment)) };
    Ok(CheckOutcome::NeedsChange(Change::new(StateResult::failure(comment), move |host| {
        patch.save_rejects(host, &reject_file)
    })))
}

/// Implements the execution function `file.patch`, which returns the output of `patch` in the form
/// of `cmd.run_all`.
pub(super) fn run(host: &HostMut, args: &Args) -> FunctionResult {
    let mut options = args.shell_words("options")?;
    check_options(&options, "bcEfFlnNpRstu0123456789", &FUNCTION_OPTIONS)?;
    options.extend(args.switches(&[("dry_run", "--dry-run")])?.into_iter().map(String::from));

    let content = Content::File(host.fetch(&absolute_path_arg(host, args, "patchfile")?, "")?);
    let target = absolute_path_arg(host, args, "originalfile")?;
    let patch = Patch::new(host, &target, &content, options)?;

    let output = patch.execute(host)?;
    Ok(FunctionOutput { value: output.to_value(), retcode: output.retcode })
}

impl Patch {
    /// Prepares to apply `content` to the file or directory `target`.
    fn new(
        host: &Host,
        target: &str,
        content: &Content,
        options: Vec<String>,
    ) -> Result<Self, FunctionError> {
        let mut copy = NamedTempFile::with_prefix("saltern-")
            .map_err(cannot("write to", std::env::temp_dir()))?;
        io::copy(&mut content.open()?, &mut copy).map_err(cannot("write", copy.path()))?;
        Ok(Self { target: host.follow(target)?, copy, options })
    }

    /// Builds the `patch` command, with `extra_options` after the caller's options.
    fn command(&self, host: &Host, extra_options: &[&str]) -> Program {
        // The last `--strip` or `-p` counts, so the caller's options override this default.
        let patch = Program::new("patch")
            .args(["--forward", "--strip=0"])
            .args(&self.options)
            .args(extra_options.iter().copied())
            .arg(format!("--input={}", self.copy.path().display()));

        let target = host.path(&self.target);
        if host.is_dir(&self.target) {
            patch.path_arg("--directory=", target, Access::Open)
        } else {
            patch.path_arg("", target, Access::Entry)
        }
    }

    /// Runs `patch` on the target. Only the patch of a single file can be undone.
    fn execute(&self, host: &HostMut) -> Result<ProgramOutput, FunctionError> {
        let run = || host.run(&self.command(host, &["--reject-file=-"]));
        if host.is_dir(&self.target) {
            return run();
        }

        // `patch` leaves a backup if a hunk does not match exactly.
        let files = [self.target.clone(), self.target.with_added_extension("orig")];
        reversal::editing(host, &files, run)
    }

    /// Applies the patch, and returns the state's result.
    fn apply(&self, host: &HostMut) -> Result<StateResult, FunctionError> {
        let output = self.execute(host)?;
        let changes = output.to_value();
        Ok(match output.checked() {
            Ok(_) => StateResult::new("Patch successfully applied", changes),
            Err(error) => {
                StateResult::new(format!("Failed to apply patch: {error}"), changes).failed()
            }
        })
    }

    /// Writes the hunks that do not apply to `reject_file`, and returns the state's failed result.
    /// The target stays unchanged.
    fn save_rejects(
        &self,
        host: &HostMut,
        reject_file: &str,
    ) -> Result<StateResult, FunctionError> {
        let scratch = private_directory().map_err(cannot("write to", std::env::temp_dir()))?;
        let rejects = scratch.path().join("rejects");
        let reject_option = format!("--reject-file={}", rejects.display());
        let output_option = format!("--output={}/output", scratch.path().display());
        let output = host.run(&self.command(host, &[&reject_option, &output_option]))?;

        // `patch` writes no rejects if it cannot parse the patch.
        if let Ok(hunks) = std::fs::read(&rejects) {
            host.write(Path::new(reject_file), hunks, 0o600)?;
        }

        let comment = conflict_comment(&output).replace(&*rejects.to_string_lossy(), reject_file);
        Ok(StateResult::new(comment, json!({})).failed())
    }
}

/// Returns the options for `patch` from the state's arguments `strip` and `options`.
fn state_options(args: &Args) -> Result<Vec<String>, ArgumentError> {
    let options = args.shell_words("options")?;
    let is_reserved =
        |option: &&String| RESERVED_OPTIONS.iter().any(|reserved| option.starts_with(reserved));
    if let Some(option) = options.iter().find(is_reserved) {
        return Err(ArgumentError(format!(
            "the state sets the option {option} of patch itself; remove it from options"
        )));
    }

    let strip = args.integer::<u32>("strip")?.map(|count| format!("--strip={count}"));
    Ok(strip.into_iter().chain(options).collect())
}

/// Returns the state's comment for a patch that does not apply.
fn conflict_comment(output: &ProgramOutput) -> String {
    let details = format!("{}\n{}", output.stdout, output.stderr);
    format!("Patch would not apply cleanly, no changes made. patch reports:\n{}", details.trim())
}
