//! `saltern minion binaries`: uploads, lists and removes the minion binaries on the masters.

use crate::cli::files::push::is_retryable;
use crate::cli::{CliError, Session};
use crate::output::List;
use crate::output::table::Table;
use saltern_api_types::endpoints::{
    Endpoint, ListBinaries, RemoveBinary, ShowCaller, UploadBinary,
};
use saltern_api_types::query::BinaryQuery;
use saltern_api_types::{Answer, ApiError, ApiErrorCode, WhoAmI};
use saltern_client::ClientError;
use saltern_model::access::Role;
use saltern_model::audit::truncate_audit_text;
use saltern_model::binary::BinaryView;
use saltern_wire::binary::{
    Architecture, BINARY_BYTES_MAX, BinaryError, BinaryId, ELF_HEADER_BYTES,
};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The subcommands of `saltern minion binaries`.
#[derive(Debug, clap::Subcommand)]
pub enum BinariesCommand {
    /// List the minion binaries on the masters, newest first
    #[command(after_help = "Example:\n  saltern minion binaries list")]
    List,
    /// Upload minion binaries without upgrading any minion
    ///
    /// Only admins can upload. The masters keep the newest eight binaries of each architecture.
    #[command(after_help = "Example:\n  saltern minion binaries upload saltern-minion-x86_64 \
                            --message 'version 0.2.0'")]
    Upload {
        /// The program saltern-minion, preferably its static build; one file for each architecture
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        /// A description of the binary, such as its version [default: the name of the file]
        #[arg(short, long, value_name = "TEXT")]
        message: Option<String>,
    },
    /// Remove a minion binary from the masters
    ///
    /// Minions that run the binary keep it, and an upgrade that has already started continues.
    #[command(after_help = "Example:\n  saltern minion binaries remove \
                            ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad")]
    Remove {
        /// The SHA-256 of the binary
        sha256: BinaryId,
    },
}

/// A local file that has passed the checks for a minion binary.
#[derive(Debug)]
pub(super) struct LocalBinary {
    pub(super) id: BinaryId,
    pub(super) architecture: Architecture,
    path: PathBuf,
    size: u64,
    description: String,
}

/// Runs a subcommand of `saltern minion binaries`.
///
/// Fails if a file cannot be a minion binary, the operator declines a removal, a request fails, or
/// output cannot be written.
pub(super) async fn run(command: BinariesCommand, session: &mut Session) -> Result<(), CliError> {
    match command {
        BinariesCommand::List => {
            let binaries = list(session).await?;
            let if_empty = "No minion binaries found. `saltern minion upgrade` uploads one.";
            session.screen.show_list(&output(&binaries), if_empty)?;
        }
        BinariesCommand::Upload { files, message } => {
            let read = |path: &PathBuf| LocalBinary::read(path, message.clone());
            let files: Vec<LocalBinary> = files.iter().map(read).collect::<Result<_, _>>()?;
            for file in &files {
                file.upload(session).await?;
            }

            let mut binaries = list(session).await?;
            binaries.retain(|view| files.iter().any(|file| file.id == view.binary.sha256));
            session.screen.show(&output(&binaries))?;
        }
        BinariesCommand::Remove { sha256 } => {
            session.confirm(&format!("This removes the minion binary {}.", sha256.short()))?;
            let response = session.client.send(RemoveBinary { sha256 }).await?;
            let removed: BinaryId = session.unwrap_response(response)?;
            session.screen.note(&format!("Removed minion binary {}.", removed.short()))?;
        }
    }

    Ok(())
}

/// Returns the binaries on the masters, newest first.
pub(super) async fn list(session: &mut Session) -> Result<Vec<BinaryView>, CliError> {
    let response = session.client.send(ListBinaries).await?;
    session.unwrap_response(response)
}

impl LocalBinary {
    /// Checks and hashes the file at `path`. The `description` defaults to the file's name.
    ///
    /// Fails with `Input` if the file is unreadable, too large or not an executable.
    pub(super) fn read(path: &Path, description: Option<String>) -> Result<Self, CliError> {
        let unreadable = |error: io::Error| input_error(path, &error);
        let file = File::open(path).map_err(unreadable)?;
        let size = file.metadata().map_err(unreadable)?.len();
        if size > BINARY_BYTES_MAX {
            return Err(input_error(path, &BinaryError::TooLarge));
        }

        let mut header = Vec::new();
        (&file).take(ELF_HEADER_BYTES as u64).read_to_end(&mut header).map_err(unreadable)?;
        let architecture =
            Architecture::of_executable(&header).map_err(|error| input_error(path, &error))?;
        let id = BinaryId::of(header.as_slice().chain(&file)).map_err(unreadable)?;

        let file_name = || path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let description = truncate_audit_text(&description.unwrap_or_else(file_name));
        Ok(Self { id, architecture, path: path.into(), size, description })
    }

    /// Uploads the binary, and returns when a majority of the masters has it. After a transient
    /// failure, retries at each of the other masters.
    ///
    /// Fails if the caller is not an admin, or if no master accepts the binary.
    pub(super) async fn upload(&self, session: &mut Session) -> Result<(), CliError> {
        let mut attempts_left = session.client.server_count();
        loop {
            match self.upload_once(session).await {
                Err(error) if is_retryable(&error) && attempts_left > 0 => {
                    attempts_left -= 1;
                    session.client.skip_current_server();
                }
                outcome => return outcome,
            }
        }
    }

    async fn upload_once(&self, session: &mut Session) -> Result<(), CliError> {
        // This request finds a master that responds. It also spares an operator a long upload that
        // the master would cut off before the reason can be read.
        let response: Answer<WhoAmI> = session.client.send(ShowCaller).await?;
        let caller = response.value;
        if caller.grant.role != Role::Admin {
            let message = format!(
                "{} is not allowed to upload minion binary {}; ask an admin to upload it, or \
                 choose one from `saltern minion binaries list`",
                caller.name,
                self.id.short()
            );
            let failure = ApiError::new(ApiErrorCode::Forbidden, message);
            return Err(ClientError::Refused { failure }.into());
        }

        let file = tokio::fs::File::open(&self.path).await;
        let file = file.map_err(|error| input_error(&self.path, &error))?;
        session.screen.progress(&format!(
            "uploading {} MiB to {} and replicating it to a majority of the masters",
            self.size.div_ceil(1 << 20),
            session.client.server()
        ))?;

        let query = BinaryQuery { description: self.description.clone() };
        let call = UploadBinary { sha256: self.id.clone() }.query(&query);
        let response = session.client.upload(call, file).await;
        session.screen.progress("")?;
        session.unwrap_response(response?).map(drop)
    }
}

fn input_error(path: &Path, cause: &dyn std::error::Error) -> CliError {
    CliError::Input { path: path.into(), cause: cause.to_string() }
}

/// Returns the list that shows `binaries`.
fn output(binaries: &[BinaryView]) -> List {
    let mut table =
        Table::new(&["SHA-256", "ARCHITECTURE", "DESCRIPTION", "BY", "UPLOADED", "MASTERS"]);
    for BinaryView { binary, masters } in binaries {
        table.row([
            binary.sha256.to_string(),
            binary.architecture.to_string(),
            binary.description.clone(),
            binary.by.clone(),
            binary.uploaded.to_the_second(),
            if masters.is_empty() { "no reachable master".to_owned() } else { masters.join(",") },
        ]);
    }
    List::new(binaries, table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::NamedTempFile;

    #[test]
    fn an_executable_is_hashed_with_its_header_and_described_by_its_name() {
        let path = Path::new("/bin/sh");

        let binary = LocalBinary::read(path, None).unwrap();

        assert_eq!(binary.id, BinaryId::of(File::open(path).unwrap()).unwrap());
        assert_eq!(binary.description, "sh");
    }

    #[test]
    fn a_script_or_a_huge_file_is_refused_before_any_upload() {
        let file = NamedTempFile::new().unwrap();
        let refusal = || LocalBinary::read(file.path(), None).unwrap_err().to_string();

        std::fs::write(file.path(), "#!/bin/sh\n".repeat(9)).unwrap();
        assert!(refusal().contains("the file is not a 64-bit Linux executable"));

        file.as_file().set_len(BINARY_BYTES_MAX + 1).unwrap();
        assert!(refusal().contains("the file is larger than the limit of 512 MiB"));
    }
}
