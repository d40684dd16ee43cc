//! A long-lived `git cat-file` process that serves many reads. Starting a process costs as much as
//! reading a hundred objects.

use super::program::{Channel, Git, Limits, Process};
use crate::engine::{ObjectInfo, RepositoryError};
use crate::stream::{BUFFER_BYTES, copy_hashed, parse_info};
use saltern_wire::files::ObjectId;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;

/// The maximum number of requests that are sent before their responses are read. That many fit into
/// the smallest pipe buffer, so neither side can block the other.
const PIPELINED_REQUESTS_MAX: usize = 80;

/// A running `git cat-file --batch-command` process. It must be dropped after an error, because
/// requests and responses may then be out of step.
pub(super) struct Reader {
    process: Process,
    input: Channel,
    output: BufReader<Channel>,
}

impl Reader {
    pub(super) fn start(repository: &Path) -> Result<Self, RepositoryError> {
        let format = "--batch-command=%(objecttype) %(objectsize)";
        let git = Git::new(repository, &["cat-file", format, "--buffer"], Limits::READER);
        let (process, input, output) = Process::start(git)?;
        Ok(Self { process, input, output: BufReader::with_capacity(BUFFER_BYTES, output) })
    }

    pub(super) fn is_running(&mut self) -> bool {
        self.process.is_running()
    }

    pub(super) fn infos(
        &mut self,
        ids: &[ObjectId],
    ) -> Result<Vec<Option<ObjectInfo>>, RepositoryError> {
        let mut infos = Vec::with_capacity(ids.len());
        for ids in ids.chunks(PIPELINED_REQUESTS_MAX) {
            self.send(ids.iter().map(|id| format!("info {id}\n")).collect())?;
            for _ in ids {
                infos.push(self.header()?);
            }
        }
        Ok(infos)
    }

    /// Requests the object `id`, and returns its kind and size. The caller must then call
    /// [`Reader::content`].
    pub(super) fn open(&mut self, id: ObjectId) -> Result<ObjectInfo, RepositoryError> {
        self.send(format!("contents {id}\n"))?;
        self.header()?.ok_or(RepositoryError::Missing(id))
    }

    /// Copies the content of the object that [`Reader::open`] requested to `out`, and verifies it
    /// against `id`.
    pub(super) fn content(
        &mut self,
        id: ObjectId,
        info: ObjectInfo,
        out: &mut dyn Write,
    ) -> Result<(), RepositoryError> {
        let actual_id =
            copy_hashed(info, &mut self.output, out)?.ok_or_else(|| self.exit_error())?;
        if actual_id != id {
            return Err(RepositoryError::Corrupt(format!(
                "the content of git object {id} does not match its id"
            )));
        }

        // Git ends each object with a line break.
        self.output.read_exact(&mut [0]).map_err(|error| self.io_failure(error))
    }

    fn send(&mut self, requests: String) -> Result<(), RepositoryError> {
        self.input
            .write_all((requests + "flush\n").as_bytes())
            .map_err(|error| self.io_failure(error))
    }

    /// Reads the header line of the next response. Returns `None` if git does not have the object.
    fn header(&mut self) -> Result<Option<ObjectInfo>, RepositoryError> {
        let mut line = String::new();
        if self.output.read_line(&mut line)? == 0 {
            return Err(self.exit_error());
        }
        Ok(parse_info(line.trim_end()))
    }

    /// Converts an I/O error from talking to git into a repository error. After a timeout git is
    /// still running, so this does not wait for its exit status.
    fn io_failure(&mut self, error: io::Error) -> RepositoryError {
        if error.kind() == io::ErrorKind::TimedOut { error.into() } else { self.exit_error() }
    }

    /// Waits for the git process, which has closed its connection, and returns the reason for its
    /// exit.
    fn exit_error(&mut self) -> RepositoryError {
        let failure = self.process.finish(RepositoryError::Corrupt).err();
        failure.unwrap_or_else(|| {
            RepositoryError::Io("git cat-file exited unexpectedly on this master; try again".into())
        })
    }
}
