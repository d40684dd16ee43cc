//! Describes what is at a path, so that it can be compared and restored. Times are left out: with
//! its old time, systemd would not notice that a unit file is back.

use rustix::fs::{Mode, OFlags, XattrFlags};
use rustix::io::Errno;
use saltern_modules::Host;
use saltern_modules::host::{ACCESS_ACL, Permissions};
use saltern_modules::paths::{LastLink, ResolvedPath, UnsafePathError, none_if_missing};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The size in bytes of the largest file or directory that a run copies. An undo may copy as much
/// again, and both stay within the limit of the journal.
pub(super) const COPY_BYTES_MAX: u64 = 120 << 20;

/// Linux's maximum size, in bytes, of an extended attribute and of the list of their names.
const XATTR_BYTES_MAX: usize = 64 << 10;

/// The set-user-ID and set-group-ID bits of a mode.
pub(super) const SET_ID_BITS: u32 = 0o6000;

/// The name of the extended attribute that gives a program capabilities.
const CAPABILITIES: &[u8] = b"security.capability";

/// The file, link or directory at a path, or its absence.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub kind: Kind,
    pub attributes: Attributes,
}

/// The type of a file, with whatever else identifies its content.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    #[default]
    Absent,
    /// A directory of the path is a symbolic link, which it was not when the path was recorded.
    BehindLink,
    Directory,
    Link(#[serde(with = "path_bytes")] PathBuf),
    /// A regular file. Its content is `None` if only the attributes matter.
    File(Option<Content>),
    /// A device, a socket or a named pipe.
    Special,
}

/// The fingerprint of a file's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Content {
    pub bytes: u64,
    /// The BLAKE3 hash. For a file above [`COPY_BYTES_MAX`], it covers only the modification time.
    #[serde(with = "serde_bytes")]
    digest: [u8; 32],
}

/// The owner, mode and extended attributes of a file. ACLs and SELinux labels are among the last.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attributes {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    pub extended: BTreeMap<ByteBuf, ByteBuf>,
}

impl Snapshot {
    /// Describes what is now at `path`, which had no symbolic link in its directories when it was
    /// recorded. Reads the content of a file only `with_content`.
    pub(super) fn of_path(host: &Host, path: &Path, with_content: bool) -> io::Result<Self> {
        let behind_link = Self { kind: Kind::BehindLink, ..Self::default() };
        let location = match none_if_missing(host.resolver().locate(path, LastLink::Keep)) {
            Ok(Some(location)) if location.path() == path => location,
            Ok(Some(_)) => return Ok(behind_link),
            Ok(None) => return Ok(Self::default()),
            Err(error) if UnsafePathError::is_cause_of(&error) => return Ok(behind_link),
            Err(error) => return Err(error),
        };

        let mut snapshot = Self::without_content(&location)?;
        if with_content && snapshot.kind == Kind::File(None) {
            let file = location.open(OFlags::RDONLY)?;
            let metadata = file.metadata()?;
            snapshot.kind = Kind::File(Some(if metadata.len() > COPY_BYTES_MAX {
                let time = format!("{}.{}", metadata.mtime(), metadata.mtime_nsec());
                Content { bytes: metadata.len(), digest: blake3::hash(time.as_bytes()).into() }
            } else {
                Content::copy(file.take(metadata.len()), io::sink())?
            }));
        }
        Ok(snapshot)
    }

    /// Describes what is at `location`, without reading it.
    pub(super) fn without_content(location: &ResolvedPath<'_>) -> io::Result<Self> {
        // All attributes must come from the same file, whatever a user renames.
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let handle = rustix::fs::open(location.pinned_path(), flags, Mode::empty());
        let Some(handle) = none_if_missing(handle.map(File::from).map_err(io::Error::from))? else {
            return Ok(Self::default());
        };
        let metadata = handle.metadata()?;

        let kind = if metadata.is_dir() {
            Kind::Directory
        } else if metadata.is_symlink() {
            Kind::Link(location.read_link()?)
        } else if metadata.is_file() {
            Kind::File(None)
        } else {
            Kind::Special
        };
        Ok(Self { kind, attributes: Attributes::read(&handle, &metadata) })
    }

    /// Returns the content, if this is a regular file that has been read.
    pub(super) fn content(&self) -> Option<Content> {
        if let Kind::File(content) = self.kind { content } else { None }
    }

    /// Returns whether this says all about its path, and not only the attributes of a file.
    pub(super) fn is_complete(&self) -> bool {
        self.kind != Kind::File(None)
    }

    /// Returns whether this is a program that runs with more privileges than its caller.
    ///
    /// Its attributes must only ever return together with its content, because the run may have let
    /// another user write to the file.
    pub(super) fn is_privileged(&self) -> bool {
        let Attributes { mode, extended, .. } = &self.attributes;
        let has_capabilities = extended.keys().any(|name| name.as_slice() == CAPABILITIES);
        matches!(self.kind, Kind::File(_)) && (mode & SET_ID_BITS != 0 || has_capabilities)
    }

    /// Gives the attributes of this snapshot to the file at `location`.
    ///
    /// Fails if that file has another type. If they are [privileged](Self::is_privileged), also
    /// fails if it has another owner, group or content.
    pub(super) fn apply_attributes(&self, location: &ResolvedPath<'_>) -> io::Result<()> {
        // The owner of the directory can swap the file at any time, so only a handle is used.
        if !self.is_privileged() {
            let handle = location.handle()?;
            let found = handle.metadata()?.file_type();
            let has_same_type = match self.kind {
                Kind::Directory => found.is_dir(),
                Kind::Link(_) => found.is_symlink(),
                Kind::File(_) => found.is_file(),
                Kind::Special => !(found.is_dir() || found.is_symlink() || found.is_file()),
                Kind::Absent | Kind::BehindLink => false,
            };
            if !has_same_type {
                return Err(io::Error::other("another file has taken its place"));
            }
            return self.attributes.apply(&handle);
        }

        let file = location.open(OFlags::RDONLY)?;
        let metadata = file.metadata()?;
        let is_same = metadata.is_file()
            && (metadata.uid(), metadata.gid()) == (self.attributes.uid, self.attributes.gid)
            && Some(Content::copy((&file).take(COPY_BYTES_MAX), io::sink())?) == self.content();
        if !is_same {
            return Err(io::Error::other("another file has taken its place"));
        }

        let extended = &self.attributes.extended;
        for name in read_extended(&file).keys() {
            if !extended.contains_key(name) {
                rustix::fs::fremovexattr(&file, name.as_slice())?;
            }
        }
        for (name, value) in extended {
            rustix::fs::fsetxattr(&file, name.as_slice(), value, XattrFlags::empty())?;
        }
        self.attributes.permissions().apply(&file)
    }

    /// Returns whether there is something at the path itself.
    pub(super) fn exists(&self) -> bool {
        !matches!(self.kind, Kind::Absent | Kind::BehindLink)
    }
}

impl Content {
    /// Copies all of `source` to `destination`, and returns its fingerprint.
    pub(super) fn copy(mut source: impl Read, mut destination: impl Write) -> io::Result<Self> {
        let mut hasher = blake3::Hasher::new();
        let mut buffer = vec![0; 64 << 10];
        while let count @ 1.. = source.read(&mut buffer)? {
            hasher.update(&buffer[..count]);
            destination.write_all(&buffer[..count])?;
        }
        Ok(Self { bytes: hasher.count(), digest: hasher.finalize().into() })
    }
}

impl Attributes {
    /// Returns the attributes of the open `file`, which has this `metadata`.
    pub(super) fn read(file: &File, metadata: &Metadata) -> Self {
        Self {
            uid: metadata.uid(),
            gid: metadata.gid(),
            mode: metadata.mode() & 0o7777,
            extended: read_extended(file),
        }
    }

    pub(super) fn permissions(&self) -> Permissions {
        Permissions { uid: Some(self.uid), gid: Some(self.gid), mode: Some(self.mode) }
    }

    /// Gives the new and still private `file` its former ACL, in place of one that it has inherited
    /// from its directory. No other ACL may ever apply to the former content.
    pub(super) fn restore_acl(&self, file: &File) -> io::Result<()> {
        let acl = self.extended.iter().find(|(name, _)| name.as_slice() == ACCESS_ACL.as_bytes());
        let restored = match acl {
            Some((_, acl)) => rustix::fs::fsetxattr(file, ACCESS_ACL, acl, XattrFlags::empty()),
            None => rustix::fs::fremovexattr(file, ACCESS_ACL),
        };
        match restored {
            Ok(()) | Err(Errno::NODATA | Errno::NOTSUP) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Gives these attributes to the file that is open as `handle`.
    fn apply(&self, handle: &File) -> io::Result<()> {
        // An ACL changes the mode, so the permissions are set before and after it.
        self.permissions().apply(handle)?;

        let path = path_of(handle);
        let current = read_extended(handle);
        for name in current.keys().filter(|name| !self.extended.contains_key(*name)) {
            rustix::fs::removexattr(&path, name.as_slice())?;
        }
        for (name, value) in &self.extended {
            if current.get(name) != Some(value) {
                rustix::fs::setxattr(&path, name.as_slice(), value, XattrFlags::empty())?;
            }
        }
        self.permissions().apply(handle)
    }
}

/// Returns a path that leads to the open `file` itself, even if that is a link. The system calls
/// for extended attributes do not accept an `O_PATH` descriptor.
fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Returns the extended attributes of `file`. A file system that does not support them has none.
/// Those that the kernel computes from the file itself are left out.
fn read_extended(file: &File) -> BTreeMap<ByteBuf, ByteBuf> {
    let path = path_of(file);
    let mut names = vec![0u8; XATTR_BYTES_MAX];
    let length = rustix::fs::listxattr(&path, &mut names[..]).unwrap_or(0);

    let mut extended = BTreeMap::new();
    for name in names[..length].split(|byte| *byte == 0) {
        if matches!(name, b"" | b"security.ima" | b"security.evm") {
            continue;
        }
        let mut value = vec![0u8; XATTR_BYTES_MAX];
        if let Ok(length) = rustix::fs::getxattr(&path, name, &mut value[..]) {
            extended.insert(ByteBuf::from(name), ByteBuf::from(&value[..length]));
        }
    }
    extended
}

/// Serializes a path as bytes, because it need not be UTF-8.
pub(super) mod path_bytes {
    use serde::{Deserializer, Serializer};
    use std::ffi::OsString;
    use std::os::unix::ffi::{OsStrExt, OsStringExt};
    use std::path::{Path, PathBuf};

    pub fn serialize<S: Serializer>(path: &Path, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(path.as_os_str().as_bytes())
    }

    pub fn deserialize<'a, D: Deserializer<'a>>(deserializer: D) -> Result<PathBuf, D::Error> {
        serde_bytes::deserialize(deserializer).map(|bytes| OsString::from_vec(bytes).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_modules::paths::Resolver;

    #[test]
    fn a_file_in_the_place_of_a_directory_does_not_get_its_attributes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("shared");
        let location = Resolver::below(dir.path()).locate(Path::new("/shared"), LastLink::Keep);
        let location = location.unwrap();
        location.create_directory().unwrap();
        let mut snapshot = Snapshot::without_content(&location).unwrap();
        snapshot.attributes.mode = 0o2775;
        snapshot.apply_attributes(&location).unwrap();

        location.remove_directory().unwrap();
        std::fs::write(&path, "program").unwrap();

        assert!(snapshot.apply_attributes(&location).is_err());
        assert_eq!(path.metadata().unwrap().mode() & SET_ID_BITS, 0);
    }
}
