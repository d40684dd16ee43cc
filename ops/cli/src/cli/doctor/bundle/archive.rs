//! The tar archive of a debug bundle. It is built in memory, because bundles are small.

use std::io;
use tar::{Builder, EntryType, Header};

/// Returns a tar archive of `files`, each given as its name and its content.
///
/// Every file gets mode 0600 and the time `modified`, in seconds since 1970. Fails if a name is
/// absolute or contains `..`.
pub fn pack(files: &[(String, Vec<u8>)], modified: u64) -> io::Result<Vec<u8>> {
    let mut builder = Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = Header::new_ustar();
        header.set_entry_type(EntryType::Regular);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(modified);
        header.set_size(content.len() as u64);
        builder.append_data(&mut header, name, content.as_slice())?;
    }
    builder.into_inner()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn system_tar_extracts_the_archive() {
        let files = [
            ("one.txt".to_owned(), b"first\n".to_vec()),
            ("two.bin".to_owned(), vec![7; 1_000]),
            ("empty".to_owned(), Vec::new()),
        ];
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("a.tar");
        std::fs::write(&path, pack(&files, 1_795_392_390).expect("packed")).expect("written");

        let output = Command::new("tar").arg("xf").arg(&path).arg("-C").arg(dir.path()).output();
        let output = output.expect("tar is part of every Debian");

        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        for (name, content) in files {
            assert_eq!(
                std::fs::read(dir.path().join(&name)).expect("extracted"),
                content,
                "{name}"
            );
        }
    }
}
