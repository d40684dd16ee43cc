//! Writes the records that state runs keep in the minion's data directory.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Replaces the file `name` in `data_dir` atomically with `content`, which only its owner may read.
///
/// The content is synced before the rename. The caller syncs the directory if the new record has
/// to survive a power loss. Fails if the disk does.
pub(super) fn replace(data_dir: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let temp_path = data_dir.join(format!("{name}.new"));
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(&temp_path)?;
    file.write_all(content)?;
    file.sync_data()?;
    std::fs::rename(temp_path, data_dir.join(name))
}
