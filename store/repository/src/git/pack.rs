//! Converts a stream of objects into a pack without deltas (see gitformat-pack(5)). With a pack,
//! one git process and one sync can store any number of objects.

use crate::engine::{ObjectInfo, RepositoryError};
use crate::stream::{BUFFER_BYTES, malformed, read_header};
use flate2::Compression;
use flate2::write::ZlibEncoder;
use saltern_wire::files::ObjectKind;
use sha1::{Digest, Sha1};
use std::io::{self, BufReader, Read, Write};

/// The size of the largest object that is compressed, in bytes. Larger ones are mostly archives and
/// packages, which are compressed already.
const COMPRESSED_BYTES_MAX: u64 = 1 << 20;

/// Reads `count` objects from `stream` and writes them to `out` as a git pack.
pub(super) fn write(
    count: u32,
    stream: &mut dyn Read,
    out: &mut dyn Write,
) -> Result<(), RepositoryError> {
    let mut stream = BufReader::with_capacity(BUFFER_BYTES, stream);
    let mut pack = Checksummed { out, checksum: Sha1::new() };
    pack.write_all(&[*b"PACK", 2u32.to_be_bytes(), count.to_be_bytes()].concat())?;

    for _ in 0..count {
        let info = read_header(&mut stream)?;
        pack.write_all(&entry_header(info))?;
        let level = if info.size <= COMPRESSED_BYTES_MAX {
            Compression::fast()
        } else {
            Compression::none()
        };
        let mut encoder = ZlibEncoder::new(&mut pack, level);
        if io::copy(&mut stream.by_ref().take(info.size), &mut encoder)? != info.size {
            return Err(malformed());
        }
        encoder.finish()?;
    }

    Ok(pack.out.write_all(&pack.checksum.finalize())?)
}

/// Encodes the header of a pack entry. The first byte has three bits of type and four bits of size.
/// While a byte's top bit is set, another byte follows with seven more bits of size.
fn entry_header(info: ObjectInfo) -> Vec<u8> {
    let kind: u8 = match info.kind {
        ObjectKind::Commit => 1,
        ObjectKind::Tree => 2,
        ObjectKind::Blob => 3,
    };
    let mut byte = (kind << 4) | (info.size & 0x0f) as u8;
    let mut rest = info.size >> 4;
    let mut header = Vec::new();
    while rest > 0 {
        header.push(byte | 0x80);
        byte = (rest & 0x7f) as u8;
        rest >>= 7;
    }

    header.push(byte);
    header
}

/// A writer that computes the SHA-1 checksum with which a pack ends.
struct Checksummed<'a> {
    out: &'a mut dyn Write,
    checksum: Sha1,
}

impl Write for Checksummed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.out.write(bytes)?;
        self.checksum.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
