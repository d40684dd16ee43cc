//! A stream of git objects, each in the form in which git hashes it: `blob 5\0hello`.

use crate::engine::{ObjectInfo, RepositoryError};
use saltern_wire::files::{FormatError, Object, ObjectHasher, ObjectId, ObjectKind};
use saltern_wire::limits::{FILE_BYTES_MAX, OBJECT_BYTES_MAX};
use std::io::{self, BufRead, Read, Write};

const HEADER_BYTES_MAX: u64 = 32;

/// The size of the buffer for copying an object's content, in bytes.
pub(crate) const BUFFER_BYTES: usize = 64 * 1024;

pub(crate) fn malformed() -> RepositoryError {
    FormatError::Malformed("stream of objects").into()
}

/// Parses an object's kind and size, such as `blob 5`, from an object header or from git's output.
pub(crate) fn parse_info(text: &str) -> Option<ObjectInfo> {
    let (kind, size) = text.split_once(' ')?;
    Some(ObjectInfo { kind: ObjectKind::from_name(kind)?, size: size.parse().ok()? })
}

/// Reads the header of the next object. Fails if it is malformed or announces an object that is too
/// large.
pub(crate) fn read_header(stream: &mut impl BufRead) -> Result<ObjectInfo, RepositoryError> {
    let mut header = Vec::new();
    stream.take(HEADER_BYTES_MAX).read_until(0, &mut header)?;
    let info =
        std::str::from_utf8(&header).ok().and_then(|text| parse_info(text.strip_suffix('\0')?));
    let fits = |info: &ObjectInfo| {
        info.size <= if info.kind == ObjectKind::Blob { FILE_BYTES_MAX } else { OBJECT_BYTES_MAX }
    };
    info.filter(fits).ok_or_else(malformed)
}

pub(crate) fn write_object(object: &Object, out: &mut dyn Write) -> io::Result<()> {
    out.write_all(object.kind.header(object.content.len() as u64).as_bytes())?;
    out.write_all(&object.content)
}

/// Copies the content of the object that `info` describes, and returns the object's id. Returns
/// `None` if `from` ends early.
pub(crate) fn copy_hashed(
    info: ObjectInfo,
    from: &mut dyn Read,
    out: &mut dyn Write,
) -> Result<Option<ObjectId>, RepositoryError> {
    let mut hasher = ObjectHasher::new(info.kind, info.size);
    let mut buffer = vec![0; info.size.min(BUFFER_BYTES as u64) as usize];
    let mut content = from.take(info.size);
    while content.limit() > 0 {
        let count = content.read(&mut buffer)?;
        if count == 0 {
            return Ok(None);
        }
        hasher.update(&buffer[..count]);
        out.write_all(&buffer[..count])?;
    }
    Ok(Some(hasher.finish()?))
}

/// Fails with `Refused` if an object of `size` bytes is too large to be read into memory.
pub(crate) fn check_readable(id: ObjectId, size: u64) -> Result<(), RepositoryError> {
    if size <= OBJECT_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "git object {id} has {size} bytes, which exceeds the limit of {OBJECT_BYTES_MAX}; split \
         the directory or file"
    );
    Err(RepositoryError::Refused(message))
}
