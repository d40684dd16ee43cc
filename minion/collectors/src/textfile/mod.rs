//! Reads the `*.prom` files of a directory, as node_exporter's textfile collector does.
//!
//! Other programs, such as backup scripts, write these files in Prometheus's text format. A file
//! with an error is left out as a whole, because it may be half written.

mod parse;

use crate::blocking::BlockingCall;
use crate::sample::Reading;
use saltern_wire::limits::SERIES_MAX;
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The maximum number of files that are read. Each one takes at least two series of a sample.
const FILES_MAX: usize = 100;

/// The maximum size of a file, in bytes. It is far more than the series of a sample need.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The reader of the directory.
pub(crate) struct Textfiles {
    dir: PathBuf,
    call: BlockingCall<Vec<Reading>>,
}

impl Textfiles {
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, call: BlockingCall::default() }
    }

    /// Reads all files, in the order of their names.
    pub async fn read(&mut self) -> Vec<Reading> {
        // The directory may be on a network file system.
        let dir = self.dir.clone();
        let result = self.call.run(move || read_dir(&dir)).await;
        let mut readings =
            result.unwrap_or_else(|error| vec![Reading::failed(dir_source(&self.dir), error)]);

        let has_failed = readings.iter().any(|reading| reading.problem.is_some());
        let mut status = Reading::new(dir_source(&self.dir));
        status.gauge("node_textfile_scrape_error", &[], f64::from(has_failed));
        readings.insert(0, status);
        readings
    }
}

fn dir_source(dir: &Path) -> String {
    format!("text file directory {dir:?}")
}

fn read_dir(dir: &Path) -> Vec<Reading> {
    let entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) => {
            let problem =
                format!("cannot list it: {error}; create it, or change statistics_textfile_dir");
            return vec![Reading::failed(dir_source(dir), problem)];
        }
    };
    let mut paths: Vec<PathBuf> = entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "prom"))
        .collect();
    paths.sort();

    let mut readings = Vec::new();
    let mut room = SERIES_MAX;
    for path in paths.iter().take(FILES_MAX) {
        let source = format!("text file {:?}", path.file_name().unwrap_or_default());
        let mut reading = Reading::new(source.as_str());
        if let Err(problem) = read_file(path, &mut reading) {
            reading = Reading::failed(source, problem);
        }

        // Do not hold more series in memory than a sample can take.
        reading.dropped += reading.values.len().saturating_sub(room);
        reading.values.truncate(room);
        room -= reading.values.len();
        readings.push(reading);
    }

    if paths.len() > FILES_MAX {
        let problem = format!(
            "it has {} files, but only the first {FILES_MAX} are read; merge or remove files",
            paths.len()
        );
        readings.push(Reading::failed(dir_source(dir), problem));
    }
    readings
}

/// Adds the series of one file to `reading`. Fails with a message for the operator.
fn read_file(path: &Path, reading: &mut Reading) -> Result<(), String> {
    let unreadable = |error: io::Error| format!("cannot read it: {error}");

    // Less privileged users write to the directory. A link could make the minion quote a secret
    // file in a message, and a named pipe could block it.
    let flags = rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::NONBLOCK;
    let opened = std::fs::File::options().read(true).custom_flags(flags.bits() as i32).open(path);
    let not_regular = "it is not a regular file; replace it with one";
    let file = match opened {
        Err(_) if path.is_symlink() => return Err(not_regular.into()),
        other => other.map_err(unreadable)?,
    };
    let metadata = file.metadata().map_err(unreadable)?;
    if !metadata.is_file() {
        return Err(not_regular.into());
    }

    let mut text = String::new();
    file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text).map_err(unreadable)?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("it is larger than {FILE_BYTES_MAX} bytes; write fewer series"));
    }

    let name = path.to_string_lossy();
    let labels = [("file", &*name)];
    reading.gauge("node_textfile_mtime_seconds", &labels, metadata.mtime() as f64);
    parse::parse(&text, reading).map_err(|error| error.to_string())
}
