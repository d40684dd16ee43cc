//! The little of tar that an archive of small files needs: POSIX.1-1988 "ustar" headers, regular files, mode 0600.
//!
//! Source of the layout: IEEE Std 1003.1-2017, `pax`, "ustar Interchange Format".

/// Bytes of a block; headers and contents are padded to it.
const BLOCK: usize = 512;

/// Longest name that the header's own field holds.
const NAME_MAX: usize = 100;

/// An archive as it grows, in memory: bundles are small.
#[derive(Debug)]
pub struct Archive {
    bytes: Vec<u8>,
    /// Seconds since 1970 of every file.
    modified: u64,
}

impl Archive {
    /// An empty one.
    pub fn new(modified: u64) -> Self {
        Self { bytes: Vec::new(), modified }
    }

    /// Adds a file. A name that is too long loses its end.
    pub fn add(&mut self, name: &str, content: &[u8]) {
        let mut header = [0_u8; BLOCK];
        let name = &name.as_bytes()[..name.len().min(NAME_MAX)];
        header[..name.len()].copy_from_slice(name);
        let mut put = |at: usize, text: &str| header[at..at + text.len()].copy_from_slice(text.as_bytes());
        put(100, "0000600\0");
        put(108, "0000000\0");
        put(116, "0000000\0");
        put(124, &format!("{:011o}\0", content.len()));
        put(136, &format!("{:011o}\0", self.modified));
        put(148, "        ");
        put(156, "0");
        put(257, "ustar\0");
        put(263, "00");
        let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
        header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
        self.bytes.extend_from_slice(&header);
        self.bytes.extend_from_slice(content);
        self.bytes.resize(self.bytes.len().next_multiple_of(BLOCK), 0);
    }

    /// The whole archive.
    pub fn finish(mut self) -> Vec<u8> {
        self.bytes.resize(self.bytes.len() + 2 * BLOCK, 0);
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The system's own tar reads it back.
    #[test]
    fn the_systems_tar_reads_it() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut archive = Archive::new(1_795_392_390);
        archive.add("one.txt", b"first\n");
        archive.add("two.bin", &[7; 1_000]);
        archive.add("empty", b"");
        let path = folder.path().join("a.tar");
        std::fs::write(&path, archive.finish()).expect("written");
        let out = std::process::Command::new("tar").arg("xf").arg(&path).arg("-C").arg(folder.path()).output();
        let out = out.expect("tar is part of every Debian");
        assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
        let read = |name: &str| std::fs::read(folder.path().join(name)).expect(name);
        assert_eq!((read("one.txt"), read("two.bin"), read("empty")), (b"first\n".to_vec(), vec![7; 1_000], vec![]));
    }
}
