//! `saltern backup save|show|verify`: saves and checks archives. An archive is a backup of the
//! whole replicated state in one file.
//!
//! `save` downloads an archive from a master and checks every section as it is written. `show`
//! and `verify` only read the file, so they work on any machine without a master.
//! `saltern-master restore` creates a cluster from an archive.
//!
//! An archive gets its final file name only after it is complete, verified and synced to disk.

use super::{CliError, GlobalOptions};
use crate::output::table::Table;
use crate::output::{Format, Printable, Screen, document, style};
use crate::termination::termination_signal;
use saltern_api_types::endpoints::DownloadBackup;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_client::connect::Reply;
use saltern_client::{AttemptError, ClientError};
use saltern_model::backup_format::{
    ArchiveError, ArchiveHead, ArchiveMember, ArchiveSection, Reader, VerifiedArchive,
};
use saltern_system::atomic_file::{AtomicFile, PRIVATE_MODE, ReplaceError};
use saltern_wire::crypto::Fingerprint;
use saltern_wire::io::Entropy;
use saltern_wire::text::plural;
use saltern_wire::{ClusterId, LogIndex, LogicalTime, Value};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The longest wait for the next chunk of a backup download. It is long because a master first
/// copies its replicated state, which may be large.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(120);

/// The size of the buffer for reading an archive file, in bytes.
const READ_BYTES: usize = 1024 * 1024;

/// The subcommands of `saltern backup`.
#[derive(Debug, clap::Subcommand)]
pub enum BackupCommand {
    /// Save a backup of the cluster state to a file
    ///
    /// The backup comes from a master that is up to date, and is verified before the command exits.
    #[command(after_help = "Example:\n  saltern backup save /backup/saltern.backup\n\n\
                            Restore a backup with `saltern-master restore`. This needs the root \
                            key that `saltern-master init` wrote.")]
    Save {
        /// The backup file to write
        file: PathBuf,
        /// Overwrite the file if it exists
        #[arg(long)]
        force: bool,
    },
    /// Show where and when a backup was made, and how much it contains
    ///
    /// The command only reads the file, and does not need a master.
    #[command(after_help = "Example:\n  saltern backup show /backup/saltern.backup")]
    Show {
        /// The backup file
        file: PathBuf,
    },
    /// Check that a backup is intact
    ///
    /// The command checks every byte and reports where the file is damaged. It does not need a
    /// master.
    #[command(after_help = "Example:\n  saltern backup verify /backup/saltern.backup\n\n\
                            Exits with 0 if the backup is intact, and with 65 if it is damaged.")]
    Verify {
        /// The backup file
        file: PathBuf,
    },
}

/// Runs a `saltern backup` subcommand.
///
/// Returns the exit code: 1 if `save` wrote an archive that lacks the files of some environments,
/// and otherwise 0.
///
/// Fails if `save` would overwrite a file without `--force`, the download breaks off, a file cannot
/// be read or written, or the archive is damaged.
pub async fn run(
    command: BackupCommand,
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    match command {
        BackupCommand::Save { file, force } => {
            let mut client = global.client(entropy)?;
            if file.exists() && !force {
                let message = format!(
                    "{} already exists; choose another file name, or pass --force to overwrite it",
                    file.display()
                );
                return Err(CliError::Usage(message));
            }

            let reply = client.download(DownloadBackup).await?;
            let server = client.server();
            let verified = save_archive(reply, &file, &server).await?;

            // The archive is valid but incomplete if the master has lost the files of an
            // environment.
            if let Some(count) = verified.end.counts.get("environments_lacking") {
                screen.note(&format!(
                    "The backup was saved without the files of {}, because they are lost or \
                     corrupt. Keep your older backups, and run `saltern doctor`.",
                    plural(*count, "environment")
                ))?;
                screen.show(&ArchiveOutput { file, verified })?;
                return Ok(1);
            }

            screen.show(&ArchiveOutput { file, verified })?;
            if screen.format() == Format::Text {
                screen.note(
                    "To restore this backup, you need the root key that `saltern-master init` \
                     wrote.\nBackup saved and verified.",
                )?;
            }
        }
        BackupCommand::Show { file } => {
            let verified = verify_archive(&file)?;
            screen.show(&ArchiveOutput { file, verified })?;
        }
        BackupCommand::Verify { file } => {
            let verified = verify_archive(&file)?;
            if screen.format() != Format::Text {
                screen.show(&ArchiveOutput { file, verified })?;
                return Ok(0);
            }

            let bytes = verified.bytes;
            let log_index = verified.head.revision;
            let written_by = &verified.written_by;
            screen.write_data(&format!(
                "{} is intact: log index {log_index}, {bytes} bytes, written by {written_by}\n",
                file.display()
            ))?;
        }
    }

    Ok(0)
}

/// Downloads the backup archive in `reply` to `FILE.part`, verifies it, and renames it to `file`.
///
/// Removes the partial file if the download fails or a signal interrupts it. `server` names the
/// master in error messages.
async fn save_archive(
    mut reply: Reply,
    file: &Path,
    server: &str,
) -> Result<VerifiedArchive, CliError> {
    let mut part_path = file.as_os_str().to_owned();
    part_path.push(".part");
    let part_path = PathBuf::from(part_path);
    let output_error = |error: ReplaceError| CliError::Output(error.with_path());

    // Install the signal handlers before creating the file, so that a signal cannot leave it
    // behind.
    let interrupt = termination_signal();

    let mut out = AtomicFile::named(&part_path, PRIVATE_MODE).map_err(output_error)?;
    let verified = tokio::select! {
        result = download_archive(&mut reply, out.file(), &part_path, server) => result?,
        code = interrupt => return Err(CliError::Interrupted(code)),
    };

    out.commit(file).map_err(output_error)?;
    Ok(verified)
}

/// Copies the archive from `reply` to `out` and verifies it on the way. `part_path` is the path of
/// `out`, and `server` the master's address, for error messages.
///
/// Fails with `Busy` if the download breaks off, stalls or is corrupt, and with `Output` if the
/// file cannot be written.
async fn download_archive(
    reply: &mut Reply,
    out: &mut File,
    part_path: &Path,
    server: &str,
) -> Result<VerifiedArchive, CliError> {
    let download_failed = |cause: String| {
        let message = format!(
            "the download of the backup from {server} was interrupted: {cause}; no file was \
             saved, so try again or use another master with --server"
        );
        CliError::Client(ClientError::Refused {
            failure: ApiError::new(ApiErrorCode::Busy, message),
        })
    };

    let mut reader = Reader::new();
    loop {
        let chunk = match tokio::time::timeout(CHUNK_TIMEOUT, reply.chunk()).await {
            Ok(Some(Ok(chunk))) => chunk,
            Ok(Some(Err(
                AttemptError::Unreachable { cause, .. } | AttemptError::Malformed(cause),
            ))) => {
                return Err(download_failed(cause));
            }
            Ok(Some(Err(AttemptError::Refused(failure)))) => {
                return Err(download_failed(failure.message));
            }
            Ok(None) => break,
            Err(_) => {
                return Err(download_failed(format!(
                    "no data received for {} s",
                    CHUNK_TIMEOUT.as_secs()
                )));
            }
        };

        reader.push(&chunk).map_err(|error| download_failed(error.to_string()))?;
        out.write_all(&chunk).map_err(|error| {
            CliError::Output(io::Error::new(
                error.kind(),
                format!("{}: {error}", part_path.display()),
            ))
        })?;
    }

    reader.finish().map_err(|error| download_failed(error.to_string()))
}

/// Reads the archive `file` in chunks and verifies all of it.
///
/// Fails with `Input` if the file cannot be read, and with `Archive` if it is damaged.
fn verify_archive(file: &Path) -> Result<VerifiedArchive, CliError> {
    let unreadable = |cause: String| CliError::Input { path: file.into(), cause };
    let damaged = |error: ArchiveError| CliError::Archive { path: file.into(), error };

    let mut input = File::open(file).map_err(|error| unreadable(error.to_string()))?;
    let mut reader = Reader::new();
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let len = input.read(&mut buffer).map_err(|error| unreadable(error.to_string()))?;
        if len == 0 {
            return reader.finish().map_err(damaged);
        }
        let _: Vec<ArchiveSection> = reader.push(&buffer[..len]).map_err(damaged)?;
    }
}

/// The printable description of a verified archive file.
struct ArchiveOutput {
    file: PathBuf,
    verified: VerifiedArchive,
}

/// A description of an archive: its origin, its position in the log and the size of its contents.
#[derive(Serialize, JsonSchema)]
pub(super) struct ArchiveFacts<'a> {
    file: String,
    cluster: &'a ClusterId,
    generation: &'a u64,
    log_index: &'a LogIndex,
    time: &'a LogicalTime,
    written_by: &'a str,
    ca_fingerprint: Fingerprint,
    format: &'a u32,
    version: &'a str,
    bytes: &'a u64,
    sections: &'a u64,
    members: &'a [ArchiveMember],
    counts: &'a BTreeMap<String, u64>,
    rows: &'a BTreeMap<String, u64>,
}

impl ArchiveOutput {
    fn facts(&self) -> Value {
        let VerifiedArchive { head, end, bytes, sections, written_by } = &self.verified;
        let ArchiveHead {
            format, version, cluster, generation, ca, revision, time, members, ..
        } = head;
        document(&ArchiveFacts {
            file: self.file.display().to_string(),
            cluster,
            generation,
            log_index: revision,
            time,
            written_by,
            ca_fingerprint: ca.fingerprint(),
            format,
            version,
            bytes,
            sections,
            members,
            counts: &end.counts,
            rows: &end.rows,
        })
    }
}

impl Printable for ArchiveOutput {
    fn document(&self) -> Value {
        self.facts()
    }

    fn text(&self) -> String {
        let VerifiedArchive { head, end, bytes, written_by, .. } = &self.verified;
        let count = |name: &str| end.counts.get(name).copied().unwrap_or(0);
        let contents = format!(
            "accepted keys: {}, jobs: {}, returns: {}, mine values: {}",
            count("keys_accepted"),
            count("jobs"),
            count("returns"),
            count("mine_values")
        );
        let mut revisions =
            format!("files: {}, pillar: {}", count("files_revisions"), count("pillar_revisions"));
        let lacking = count("environments_lacking");
        if lacking > 0 {
            revisions += &format!(" (the files of {} are missing)", plural(lacking, "environment"));
        }
        let binaries = count("binaries_revisions");
        if binaries > 0 {
            revisions += &format!(", minion binaries: {binaries}");
        }

        let summary = [
            ("file", format!("{} ({bytes} bytes)", self.file.display())),
            ("time", head.time.to_the_second()),
            ("log index", head.revision.to_string()),
            ("cluster", format!("{} (generation {})", head.cluster, head.generation)),
            ("CA fingerprint", head.ca.fingerprint().to_string()),
            ("written by", format!("{written_by}, version {}", head.version)),
            ("contains", contents),
            ("revisions", revisions),
        ];
        let lines = summary.map(|(name, value)| format!("{name:<16}{}\n", style::sanitize(&value)));
        lines.concat()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&[
            "FILE",
            "CLUSTER",
            "GENERATION",
            "LOG INDEX",
            "TIME",
            "BYTES",
            "JOBS",
            "RETURNS",
        ]);

        let VerifiedArchive { head, end, bytes, .. } = &self.verified;
        let count = |name: &str| end.counts.get(name).copied().unwrap_or(0).to_string();
        table.row([
            self.file.display().to_string(),
            head.cluster.to_string(),
            head.generation.to_string(),
            head.revision.to_string(),
            head.time.to_the_second(),
            bytes.to_string(),
            count("jobs"),
            count("returns"),
        ]);

        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: &[u8] = include_bytes!("../../../../store/model/tests/corpus/archive/small");

    #[test]
    fn intact_archive_is_read_and_first_damage_is_reported() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("archive");
        std::fs::write(&file, SMALL).expect("written");
        let verified = verify_archive(&file).expect("the archive is intact");
        let page = ArchiveOutput { file: file.clone(), verified };
        let text = style::strip_colors(&crate::output::text(&page, Format::Text));
        assert!(
            text.contains("log index       77\n") && text.contains("written by      m2, "),
            "{text}"
        );

        assert!(text.contains(&page.verified.head.time.to_the_second()), "{text}");

        // A flipped bit is reported with its section.
        let mut corrupted = SMALL.to_vec();
        let at = SMALL.len() - 100;
        corrupted[at] ^= 1;
        std::fs::write(&file, corrupted).expect("written");
        let error = verify_archive(&file).expect_err("the archive is corrupted");
        assert_eq!(error.exit_code(), crate::cli::EXIT_DATA);
        assert!(error.to_string().contains("section 3"), "{error}");

        // A truncated file and a missing file have their own errors.
        std::fs::write(&file, &SMALL[..at]).expect("written");
        assert!(verify_archive(&file).expect_err("cut").to_string().contains("is truncated"));
        assert_eq!(verify_archive(&dir.path().join("absent")).expect_err("absent").exit_code(), 66);
    }
}
