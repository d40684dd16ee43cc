//! The file `output/JID` in the data directory, which holds the beginning and the most recent part
//! of a job's live output.
//!
//! The job's supervisor writes the file and the agent reads it, so either may restart or exit
//! first. The file is a sequence of records:
//!
//! ```text
//!   offset: u64   kind: u8   length: u32   text        (big-endian)
//! ```
//!
//! The writer appends records, and replaces the file by renaming when it has grown too long. A
//! reader ignores an incomplete last record. The file is never synced, and an error in writing it
//! only delays or drops output.

use saltern_system::atomic_file::{AtomicFile, PRIVATE_MODE};
use saltern_wire::JobId;
use saltern_wire::cast;
use saltern_wire::live::{OutputChunk, OutputPage, OutputRequest, OutputSource, PAGE_BYTES_MAX};
use std::collections::VecDeque;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The name of the directory of output files in the data directory.
const DIR: &str = "output";

/// The longest text in one record, in bytes. Several records fit into a page.
const TEXT_BYTES_MAX: usize = 8 << 10;

/// The size of the first records, which are always kept, in bytes. A reader gets the first lines
/// even if the command prints a gigabyte before the reader connects.
const HEAD_BYTES: usize = 64 << 10;

/// The size of the most recent records that are kept, in bytes. For most commands this lasts far
/// longer than a failover.
const TAIL_BYTES: usize = 512 << 10;

/// The size at which the file is rewritten without its older records, in bytes.
const FILE_BYTES_MAX: usize = 1 << 20;

/// The time for which a file is kept after the job's last output, in seconds. It lets a reader
/// catch up after the job has ended.
const KEEP_SECONDS: u64 = 300;

/// The maximum number of files of ended jobs.
const ENDED_FILES_MAX: usize = 64;

/// The sources of text, by the `kind` of their records. Any other kind marks the end of the output.
const SOURCES: [OutputSource; 3] =
    [OutputSource::Stdout, OutputSource::Stderr, OutputSource::State];

/// The `kind` of the record that marks the end of the output.
const END: u8 = u8::MAX;

/// The writer of one job's output file.
pub(super) struct OutputFile {
    path: PathBuf,
    /// The open file, or `None` if it has to be written from the start.
    file: Option<File>,
    /// The size that the file has once `unwritten` is appended.
    file_bytes: usize,
    /// The encoded records that are not in the file yet.
    unwritten: Vec<u8>,
    /// The first encoded records.
    head: Vec<u8>,
    /// The most recent encoded records.
    tail: VecDeque<Vec<u8>>,
    tail_bytes: usize,
    /// The offset of the next byte of output.
    offset: u64,
}

impl OutputFile {
    /// Creates the writer for job `jid`. It continues after any output that the job already has.
    pub(super) fn open(data_dir: &Path, jid: JobId) -> Self {
        let mut output = Self {
            path: path(data_dir, jid),
            file: None,
            file_bytes: 0,
            unwritten: Vec::new(),
            head: Vec::new(),
            tail: VecDeque::new(),
            tail_bytes: 0,
            offset: 0,
        };

        let earlier = fs::read(&output.path).unwrap_or_default();
        for record in records(&earlier) {
            output.offset = record.offset;
            if record.source().is_some() {
                output.push(record.kind, record.text);
            }
        }
        output
    }

    /// Adds `text`, split into records at the ends of lines where that is possible.
    pub(super) fn append(&mut self, source: OutputSource, mut text: &str) {
        let kind = SOURCES.iter().position(|other| *other == source).unwrap_or_default();
        while !text.is_empty() {
            let mut length = text.floor_char_boundary(TEXT_BYTES_MAX);
            if length < text.len() {
                length = text[..length].rfind('\n').map_or(length, |offset| offset + 1);
            }

            let (first, rest) = text.split_at(length);
            self.push(cast::saturating::<u8>(kind), first.as_bytes());
            text = rest;
        }
    }

    /// Records that `bytes` bytes of output were dropped.
    pub(super) fn skip(&mut self, bytes: u64) {
        self.offset += bytes;
    }

    /// Marks the output as complete, and writes it.
    pub(super) fn finish(mut self) {
        self.push(END, &[]);
        self.flush();
    }

    /// Writes the new records to the file. After an error, the next call writes a new file.
    pub(super) fn flush(&mut self) {
        let unwritten = std::mem::take(&mut self.unwritten);
        let written = match self.file.take() {
            Some(mut file) if self.file_bytes <= FILE_BYTES_MAX => {
                file.write_all(&unwritten).map(|()| file)
            }
            Some(_) | None => self.rewrite(),
        };

        match written {
            Ok(file) => self.file = Some(file),
            Err(error) => tracing::debug!(%error, "cannot write a job's live output"),
        }
    }

    /// Adds one record at the current offset.
    fn push(&mut self, kind: u8, text: &[u8]) {
        let length = cast::saturating::<u32>(text.len()).to_be_bytes();
        let record = [&self.offset.to_be_bytes()[..], &[kind], &length, text].concat();
        self.offset += text.len() as u64;
        self.file_bytes += record.len();
        self.unwritten.extend(&record);

        if self.head.len() < HEAD_BYTES {
            self.head.extend(record);
            return;
        }
        self.tail_bytes += record.len();
        self.tail.push_back(record);
        while self.tail_bytes > TAIL_BYTES
            && let Some(oldest) = self.tail.pop_front()
        {
            self.tail_bytes -= oldest.len();
        }
    }

    /// Replaces the file with one that has only the first and the most recent records.
    fn rewrite(&mut self) -> io::Result<File> {
        // The directory usually exists. Any other error recurs when the file is opened.
        let _ = DirBuilder::new().mode(0o700).create(self.path.with_file_name(""));
        let mut new = AtomicFile::named(&self.path.with_extension("new"), PRIVATE_MODE)?;

        let mut bytes = self.head.clone();
        for record in &self.tail {
            bytes.extend(record);
        }
        new.write_all(&bytes)?;
        let file = new.commit_unsynced(&self.path)?;
        self.file_bytes = bytes.len();
        Ok(file)
    }
}

/// One record of an output file.
struct Record<'a> {
    offset: u64,
    kind: u8,
    text: &'a [u8],
}

impl Record<'_> {
    /// Returns the source of the text, or `None` if this record marks the end of the output.
    fn source(&self) -> Option<OutputSource> {
        SOURCES.get(usize::from(self.kind)).copied()
    }
}

/// Parses the complete records in `bytes`. Stops at the zeros that a power failure can leave.
fn records(mut bytes: &[u8]) -> impl Iterator<Item = Record<'_>> {
    std::iter::from_fn(move || {
        let (offset, rest) = bytes.split_first_chunk::<8>()?;
        let (kind, rest) = rest.split_first()?;
        let (length, rest) = rest.split_first_chunk::<4>()?;
        let (text, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        bytes = rest;

        let record = Record { offset: u64::from_be_bytes(*offset), kind: *kind, text };
        (*kind == END || !text.is_empty()).then_some(record)
    })
}

/// Returns the page of live output that `request` asks for. The page is empty if `data_dir` has no
/// such output.
pub fn read_page(data_dir: &Path, request: OutputRequest) -> OutputPage {
    let bytes = fs::read(path(data_dir, request.jid)).unwrap_or_default();
    let mut page = OutputPage::default();
    let mut weight = 0;
    for record in records(&bytes).filter(|record| record.offset >= request.offset) {
        let Some(source) = record.source() else {
            page.end = Some(record.offset);
            break;
        };

        let text = String::from_utf8_lossy(record.text).into_owned();
        let chunk = OutputChunk { offset: record.offset, source, text };
        weight += chunk.weight();
        if weight > PAGE_BYTES_MAX {
            break;
        }
        page.chunks.push(chunk);
    }
    page
}

/// Deletes the output files of ended jobs that are too old or too many. `is_running` returns
/// whether a job has not ended, and `now_unix_seconds` is the wall-clock time.
pub fn prune(data_dir: &Path, is_running: &dyn Fn(JobId) -> bool, now_unix_seconds: u64) {
    let Ok(entries) = fs::read_dir(data_dir.join(DIR)) else { return };
    let mut ended = Vec::new();
    for path in entries.flatten().map(|entry| entry.path()) {
        let jid = path.file_stem().and_then(|stem| stem.to_str()?.parse::<JobId>().ok());
        if !jid.is_some_and(is_running) {
            let modified = fs::metadata(&path).map_or(0, |metadata| metadata.mtime());
            ended.push((u64::try_from(modified).unwrap_or(0), path));
        }
    }

    ended.sort();
    for (newer_files, (modified, path)) in ended.iter().rev().enumerate() {
        if newer_files >= ENDED_FILES_MAX || now_unix_seconds.abs_diff(*modified) > KEEP_SECONDS {
            // The next call tries again.
            let _ = fs::remove_file(path);
        }
    }
}

fn path(data_dir: &Path, jid: JobId) -> PathBuf {
    data_dir.join(DIR).join(jid.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;

    fn jid() -> JobId {
        JobId::mint(LogicalTime::from_unix_micros(1_795_392_390_000_000), 0)
    }

    /// Reads all pages. Returns their text and the final offset.
    fn read_all(data_dir: &Path) -> (String, Option<u64>) {
        let mut text = String::new();
        let mut offset = 0;
        loop {
            let page = read_page(data_dir, OutputRequest { jid: jid(), offset });
            assert!(page.is_valid_from(offset));
            let Some(last) = page.chunks.last() else { return (text, page.end) };
            offset = last.end();
            text.extend(page.chunks.into_iter().map(|chunk| chunk.text));
        }
    }

    #[test]
    fn a_long_output_keeps_its_first_and_last_lines_in_a_short_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut file = OutputFile::open(dir.path(), jid());
        file.append(OutputSource::Stdout, "first\n");
        for _ in 0..100 {
            file.append(OutputSource::Stdout, &"x".repeat(100_000));
            file.flush();
            let size = fs::metadata(path(dir.path(), jid())).expect("a file").len();
            assert!(size <= FILE_BYTES_MAX as u64);
        }
        file.append(OutputSource::Stderr, "last\n");
        file.skip(9);
        file.finish();

        let (text, end) = read_all(dir.path());
        assert!(text.starts_with("first\n") && text.ends_with("last\n"));
        assert_eq!(end, Some(10_000_020));
    }

    #[test]
    fn a_continued_job_adds_to_its_earlier_output() {
        let dir = tempfile::tempdir().expect("a directory");
        for line in ["before\n", "after\n"] {
            let mut file = OutputFile::open(dir.path(), jid());
            file.append(OutputSource::State, line);
            file.finish();
        }
        assert_eq!(read_all(dir.path()), ("before\nafter\n".into(), Some(13)));
    }

    #[test]
    fn only_the_old_output_of_an_ended_job_is_deleted() {
        let dir = tempfile::tempdir().expect("a directory");
        OutputFile::open(dir.path(), jid()).finish();
        let file = path(dir.path(), jid());
        let written = fs::metadata(&file).expect("a file").mtime().unsigned_abs();

        prune(dir.path(), &|_| false, written + KEEP_SECONDS);
        prune(dir.path(), &|_| true, written + KEEP_SECONDS + 1);
        assert!(file.exists());
        prune(dir.path(), &|_| false, written + KEEP_SECONDS + 1);
        assert!(!file.exists());
    }
}
