//! `salt-cp TARGET SOURCE… DEST`: copies files from this machine to minions, as a series of
//! `cp.recv_chunked` jobs with one chunk each.
//!
//! The target is resolved only for the first job. A minion that fails or misses a chunk gets no
//! later chunk. A file appears on a minion either complete or not at all.
//!
//! This command does not copy large files. As in Salt, the content travels inside the jobs, and the
//! masters store those.

use super::{CommonOptions, UnsupportedFlag};
use crate::cli::follow::TIMEOUT_SECONDS_MAX;
use crate::cli::tally::Tally;
use crate::cli::{CliError, Session, submission};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use saltern_api_types::SubmitJobRequest;
use saltern_fleet::jobs;
use saltern_repository::boundary::Boundary;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{MinionId, Value};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The number of file bytes that one `cp.recv_chunked` job carries. Encoded as base64, they stay
/// within the size limit of a job even with the longest possible target expression.
const CHUNK_BYTES: usize = 120 * 1024;

/// The maximum total number of bytes that one command copies.
const BYTES_MAX: u64 = 16 << 20;

/// The minimum number of bytes that each copied file or directory counts towards the total size
/// limit [`BYTES_MAX`], because even an empty one needs a job of its own.
const ENTRY_BYTES: u64 = 16 << 10;

/// The flags of `salt-cp` that Saltern does not support.
pub const REFUSED: &[UnsupportedFlag] = &[];

/// The arguments of `salt-cp`.
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "salt-cp",
    version,
    override_usage = "salt-cp [options] '<target>' SOURCE... DEST",
    about = "Salt-compatible command that copies small files to minions",
    after_help = "Example:\n  salt-cp 'web-*' motd /etc/motd\n\n\
                  Do not copy secrets: anyone who is allowed to read jobs can read the copied \
                  files."
)]
pub struct Arguments {
    /// The minions to target: a glob of minion ids, unless a target option selects another kind of
    /// expression
    #[arg(value_name = "target")]
    expression: String,
    /// The files or directories to copy from this machine
    #[arg(required = true, num_args = 1.., value_name = "SOURCE")]
    sources: Vec<PathBuf>,
    /// The destination file or directory on the minions
    dest: String,
    /// TARGET is a regular expression that matches minion ids
    #[arg(short = 'E', long = "pcre", group = "kind", help_heading = "Target Options")]
    regex: bool,
    /// TARGET is a list of ids, separated by commas
    #[arg(short = 'L', long, group = "kind", help_heading = "Target Options")]
    list: bool,
    /// TARGET is GRAIN:GLOB and matches a grain, for example os:Debian
    #[arg(short = 'G', long, group = "kind", help_heading = "Target Options")]
    grain: bool,
    /// TARGET is GRAIN:REGEX and matches a grain with a regular expression
    #[arg(short = 'P', long = "grain-pcre", group = "kind", help_heading = "Target Options")]
    grain_regex: bool,
    /// TARGET is the name of a node group
    #[arg(short = 'N', long, group = "kind", help_heading = "Target Options")]
    nodegroup: bool,
    /// The text that separates the keys and the pattern of a grain target [default: a colon]
    #[arg(long, value_name = "TEXT", help_heading = "Target Options")]
    delimiter: Option<String>,
    /// Preserve the file modes of the sources
    #[arg(short = 'C', long)]
    chunked: bool,
    /// Allow symbolic links to point to this file or directory outside the sources; may be repeated
    #[arg(long, value_name = "PATH")]
    link_target: Vec<PathBuf>,
    /// Accepted for compatibility with scripts; nothing is ever compressed
    #[arg(short, long)]
    no_compression: bool,
    /// The number of seconds to wait for a minion, for each chunk
    #[arg(
        short,
        long,
        default_value_t = 15,
        value_parser = clap::value_parser!(u64).range(1..=TIMEOUT_SECONDS_MAX)
    )]
    timeout: u64,
    #[command(flatten)]
    common: CommonOptions,
}

impl AsRef<CommonOptions> for Arguments {
    fn as_ref(&self) -> &CommonOptions {
        &self.common
    }
}

/// The `cp.recv_chunked` jobs that make up one copy: one for each directory and for each chunk of a
/// file.
#[derive(Default)]
struct CopyJobs {
    /// The keyword arguments of each job, in the order of sending.
    keywords: Vec<Value>,
    /// The total size so far, which is limited to [`BYTES_MAX`].
    bytes: u64,
    /// Whether the copies get the permission bits of their sources.
    with_modes: bool,
}

impl CopyJobs {
    /// Reads the files and directories to copy, and splits them into jobs. Fails with `Input` if
    /// one is unreadable or has a symbolic link that leads outside the allowed paths, or if the
    /// total is too large.
    fn from_arguments(arguments: &Arguments) -> Result<Self, CliError> {
        let mut jobs = Self { with_modes: arguments.chunked, ..Self::default() };
        let links = crate::cli::files::link_rules(
            arguments.sources.clone(),
            arguments.link_target.clone(),
        )?;
        for source in &arguments.sources {
            // As with `cp`, a source keeps its name if the destination is meant as a directory.
            let mut dest = PathBuf::from(&arguments.dest);
            if arguments.sources.len() > 1 || source.is_dir() || arguments.dest.ends_with('/') {
                dest.extend(source.file_name());
            }

            Boundary::new(source, &links, &[])
                .and_then(|boundary| jobs.add(&boundary, source, Path::new(""), &dest))
                .map_err(|error| CliError::Input {
                    path: source.clone(),
                    cause: error.to_string(),
                })?;
        }

        Ok(jobs)
    }

    /// Adds the jobs that copy the file or directory `source` to `dest`, recursively.
    ///
    /// `boundary` limits where symbolic links may lead, and `relative_path` is the path of `source`
    /// below the boundary's root. Fails if the source is unreadable or is a special file, or if the
    /// total size exceeds the limit.
    fn add(
        &mut self,
        boundary: &Boundary<'_>,
        source: &Path,
        relative_path: &Path,
        dest: &Path,
    ) -> io::Result<()> {
        let file = boundary.open(relative_path)?;
        let metadata = file.metadata()?;
        self.bytes += metadata.len().max(ENTRY_BYTES);

        if self.bytes > BYTES_MAX {
            let remedy = "add the files to the state tree, and run cp.get_file or cp.get_dir";
            return Err(io::Error::other(format!(
                "the sources exceed salt-cp's limit of 16 MiB or 1,024 files; {remedy}"
            )));
        }

        if metadata.is_dir() {
            self.keywords.push(json!({ "dest": dest.to_string_lossy() }));
            for name in boundary.names(relative_path)? {
                self.add(
                    boundary,
                    &source.join(&name),
                    &relative_path.join(&name),
                    &dest.join(&name),
                )?;
            }
            return Ok(());
        }

        if !metadata.is_file() {
            return Err(io::Error::other(format!(
                "cannot copy {}: not a regular file or directory",
                source.display()
            )));
        }

        let mut content = Vec::new();
        file.take(BYTES_MAX).read_to_end(&mut content)?;

        // An empty file still gets one chunk. The last chunk carries the checksum of the whole
        // file.
        for start in (0..content.len().max(1)).step_by(CHUNK_BYTES) {
            let end = content.len().min(start + CHUNK_BYTES);
            self.keywords.push(json!({
                "dest": dest.to_string_lossy(),
                "name": source.file_name().unwrap_or_default().to_string_lossy(),
                "chunk": BASE64_STANDARD.encode(&content[start..end]),
                "append": start > 0,
                "mode": self.with_modes.then_some(metadata.mode() & 0o777),
                "sha256": (end == content.len()).then(|| hex::encode(Sha256::digest(&content))),
            }));
        }

        Ok(())
    }
}

/// Runs `salt-cp`: sends the chunks one job at a time, and prints each minion's combined result.
/// Returns the highest exit code of the jobs, or that of an interrupting signal. Returns 42, as
/// Salt does, if a source cannot be read.
///
/// Fails if a request fails, or output cannot be written.
pub async fn run(arguments: Arguments, session: &mut Session) -> Result<u8, CliError> {
    let kinds = [
        (arguments.regex, TargetKind::Regex),
        (arguments.list, TargetKind::List),
        (arguments.grain, TargetKind::Grain),
        (arguments.grain_regex, TargetKind::GrainRegex),
        (arguments.nodegroup, TargetKind::NodeGroup),
    ];
    let mut target = crate::cli::target::build(
        &kinds,
        arguments.expression.clone(),
        arguments.delimiter.clone(),
    )?;

    let copy_jobs = match CopyJobs::from_arguments(&arguments) {
        Err(error @ CliError::Input { .. }) => {
            session.screen.error(&error.to_string())?;
            return Ok(super::EXIT_INCOMPLETE);
        }
        result => result?,
    };

    let mut results = BTreeMap::<MinionId, Value>::new();
    let mut code = 0;
    for keywords in copy_jobs.keywords {
        // The inner `Err` holds the exit code of a signal that interrupted the wait.
        let tally = match send_chunk(&target, &keywords, arguments.timeout, session).await? {
            Ok(tally) => tally,
            Err(interrupted) => return Ok(interrupted),
        };

        // Merge the results of this chunk into each minion's overall result.
        for (minion, view) in tally.returns() {
            match (results.entry(minion.clone()).or_default(), &view.value) {
                (Value::Object(copied), Value::Object(more)) => copied.extend(more.clone()),
                (result, value) => *result = value.clone(),
            }
        }

        for missing in tally.missing() {
            results.insert(
                missing.minion,
                format!("Minion did not return. [{}]", missing.reason).into(),
            );
        }

        code = code.max(super::salt_code(tally.exit_code()));

        // Only the minions that received this chunk get the next one.
        let succeeded: Vec<&str> = tally
            .returns()
            .iter()
            .filter(|(_, view)| view.is_complete_success())
            .map(|(id, _)| id.as_str())
            .collect();
        if succeeded.is_empty() {
            break;
        }

        target = Target::new(TargetKind::List, succeeded.join(","));
    }

    session.screen.write_data(&arguments.common.form().value(&json!(results)))?;
    Ok(code)
}

/// Submits the `cp.recv_chunked` job for one chunk of a file, waits for it and returns its results.
/// `keywords` are the job's keyword arguments, which contain the chunk. Returns
/// `Ok(Err(exit_code))` if a signal interrupts the wait.
async fn send_chunk(
    target: &Target,
    keywords: &Value,
    timeout_s: u64,
    session: &mut Session,
) -> Result<Result<Tally, u8>, CliError> {
    let submit = SubmitJobRequest {
        keywords: keywords.as_object().cloned().unwrap_or_default(),
        ttl_ms: Some(timeout_s * 1000),
        ..jobs::job(target.kind, &target.expression, "cp.recv_chunked", &[])
    };

    submission::submit_and_wait(&submit, Duration::from_secs(timeout_s), session).await
}
