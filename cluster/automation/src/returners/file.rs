//! The destination `rawfile_json`, which appends one line of JSON for each event and each return.
//!
//! The file is opened again for each batch, so that it can be rotated. It is on the master that
//! leads, so each master's file has the records of its terms.

use super::{Batch, Destination, Record, Setup, WriteError};
use saltern_model::automation::returner::plain::FileOptions;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The mode of a new file. Returns can hold anything that a minion knows.
const MODE: u32 = 0o600;

/// A file that receives lines of JSON.
pub(super) struct JsonFile(PathBuf);

impl JsonFile {
    /// Reads the name of the file. Fails if the options are invalid.
    pub(super) fn new(setup: &Setup) -> Result<Self, String> {
        FileOptions::parse(&setup.options)
            .map(|options| Self(options.path))
            .map_err(|error| error.to_string())
    }
}

#[async_trait::async_trait]
impl Destination for JsonFile {
    async fn write(&mut self, batch: &Batch<'_>) -> Result<(), WriteError> {
        let mut lines = String::new();
        for document in batch.records.iter().flat_map(Record::documents) {
            lines += &document.to_string();
            lines.push('\n');
        }

        let path = self.0.clone();
        let appended = tokio::task::spawn_blocking(move || append(&path, &lines)).await;
        appended.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
            WriteError::Unavailable(format!(
                "cannot append to {}: {error}; on every master, give the master's user a writable \
                 directory for it",
                self.0.display()
            ))
        })
    }
}

/// Appends `lines` to the file `path`, and syncs them to the disk.
fn append(path: &Path, lines: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().read(true).append(true).create(true).mode(MODE).open(path)?;
    let metadata = file.metadata()?;
    let byte_at = |file: &File, offset: u64| {
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset).map(|()| byte[0])
    };

    // A mistake in the name must not damage a file of another kind.
    if !metadata.is_file() || (metadata.len() > 0 && byte_at(&file, 0)? != b'{') {
        return Err(io::Error::other("it exists and does not hold lines of JSON"));
    }

    // A crash or a full disk may have cut the last line short.
    if metadata.len() > 0 && byte_at(&file, metadata.len() - 1)? != b'\n' {
        file.write_all(b"\n")?;
    }
    file.write_all(lines.as_bytes())?;
    file.sync_data()?;

    match path.parent().filter(|_| metadata.len() == 0) {
        Some(directory) => File::open(directory)?.sync_all(),
        None => Ok(()),
    }
}
