//! Git's tree objects, which are directories, and the file modes that git does not record.

use super::{FormatError, LeftOut, Object, ObjectId, ObjectKind, check_name, split_path};
use crate::limits::PATH_BYTES_MAX;
use std::collections::BTreeMap;

/// The word that takes the place of the mode in the line of a path that was left out.
const LEFT_OUT_MODE: &str = "-";

/// The type of an entry in a git tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EntryKind {
    /// A file.
    File,
    /// A file that its owner may execute.
    Executable,
    /// A directory.
    Directory,
    /// A symbolic link. Such entries occur only in commits that users pushed. A revision that
    /// Saltern built from them lists its links in [`Modes`].
    Link,
    /// A git submodule. Submodules occur only in commits that users pushed, never in a revision
    /// that Saltern built from them.
    Submodule,
}

impl EntryKind {
    /// Returns whether the entry is a regular file, executable or not.
    pub fn is_file(self) -> bool {
        matches!(self, Self::File | Self::Executable)
    }

    /// Returns the permission bits that an entry of this type has unless [`Modes`] overrides them.
    pub fn default_mode(self) -> u32 {
        if self == Self::File { 0o644 } else { 0o755 }
    }

    fn git_mode(self) -> &'static str {
        match self {
            Self::File => "100644",
            Self::Executable => "100755",
            Self::Directory => "40000",
            Self::Link => "120000",
            Self::Submodule => "160000",
        }
    }

    fn from_git_mode(mode: &[u8]) -> Option<Self> {
        match mode {
            b"100644" | b"100664" => Some(Self::File),
            b"100755" => Some(Self::Executable),
            b"40000" | b"040000" => Some(Self::Directory),
            b"120000" => Some(Self::Link),
            b"160000" => Some(Self::Submodule),
            _ => None,
        }
    }
}

/// An entry of a git tree, such as a file or a subdirectory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Entry {
    /// The entry's type.
    pub kind: EntryKind,
    /// The id of the entry's blob or tree.
    pub id: ObjectId,
}

/// A git tree object, which lists one directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tree {
    /// The directory's entries, by name.
    pub entries: BTreeMap<String, Entry>,
}

impl Tree {
    /// Parses the content of a tree object.
    ///
    /// Fails if the content is malformed, or if a name occurs twice or is rejected by
    /// [`check_name`].
    pub fn parse(content: &[u8]) -> Result<Self, FormatError> {
        Self::parse_with(content, |_, error| Err(error))
    }

    /// Parses a tree like [`Self::parse`], but calls `on_invalid` for each entry with an invalid
    /// name. The entry is skipped if that returns `Ok`, and otherwise parsing fails with its error.
    pub fn parse_with(
        mut content: &[u8],
        mut on_invalid: impl FnMut(&[u8], FormatError) -> Result<(), FormatError>,
    ) -> Result<Self, FormatError> {
        let mut entries = BTreeMap::new();
        while !content.is_empty() {
            let (name, entry) = take_entry(&mut content).ok_or(FormatError::Malformed("tree"))?;
            let name = match check_name(name) {
                Ok(name) => name,
                Err(error) => {
                    on_invalid(name, error)?;
                    continue;
                }
            };
            if entries.insert(name.to_owned(), entry).is_some() {
                return Err(FormatError::Malformed("tree"));
            }
        }
        Ok(Self { entries })
    }

    /// Encodes the tree as a git object. Entries are in git's order, in which a directory sorts as
    /// if its name ended with a slash.
    pub fn to_object(&self) -> Object {
        let mut entries: Vec<_> = self.entries.iter().collect();
        entries.sort_by_cached_key(|(name, entry)| {
            [name.as_str(), if entry.kind == EntryKind::Directory { "/" } else { "" }].concat()
        });

        let mut content = Vec::new();
        for (name, entry) in entries {
            for part in
                [entry.kind.git_mode().as_bytes(), b" ", name.as_bytes(), b"\0", &entry.id.0]
            {
                content.extend_from_slice(part);
            }
        }
        Object { kind: ObjectKind::Tree, content }
    }
}

/// Removes one entry, `<mode> <name>\0<20-byte id>`, from the front of `content`. Returns its name
/// and the entry, or `None` if it is malformed.
fn take_entry<'a>(content: &mut &'a [u8]) -> Option<(&'a [u8], Entry)> {
    let (head, rest) = content.split_at(content.iter().position(|byte| *byte == 0)?);
    let (mode, name) = head.split_at(head.iter().position(|byte| *byte == b' ')?);
    let (id, rest) = rest[1..].split_first_chunk()?;
    *content = rest;
    Some((&name[1..], Entry { kind: EntryKind::from_git_mode(mode)?, id: ObjectId(*id) }))
}

/// The top-level tree of a revision's commit, which points to the files and to their modes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Root {
    /// The id of the tree that holds the files under `salt://`.
    pub files: ObjectId,
    /// The id of the blob that holds the [`Modes`], or `None` if they are empty.
    pub modes: Option<ObjectId>,
}

impl Root {
    /// Parses the content of a revision's top-level tree object.
    ///
    /// Fails if the tree is malformed or has no entry called `files`.
    pub fn parse(content: &[u8]) -> Result<Self, FormatError> {
        let tree = Tree::parse(content)?;
        let id = |name: &str| tree.entries.get(name).map(|entry| entry.id);
        Ok(Self {
            files: id("files").ok_or(FormatError::Malformed("revision"))?,
            modes: id("modes"),
        })
    }

    /// Encodes the root as a git tree object.
    pub fn to_object(&self) -> Object {
        let mut entries = BTreeMap::from([(
            "files".to_owned(),
            Entry { kind: EntryKind::Directory, id: self.files },
        )]);
        entries
            .extend(self.modes.map(|id| ("modes".to_owned(), Entry { kind: EntryKind::File, id })));
        Tree { entries }.to_object()
    }
}

/// What a revision's tree of files does not record: unusual permissions, and which entries were
/// symbolic links. `mode: keep` and `keep_symlinks` need them.
///
/// They are stored as a blob with one line per path. A line of permissions looks like
/// `600 ssh/key`. The line of a link has git's mode for links, the path, a tab and the target.
/// The line of a path that was left out has `-`, the path, a tab and the message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Modes {
    /// The permission bits of the files whose mode is neither 644 nor 755, by path.
    pub permissions: BTreeMap<String, u32>,
    /// The target of each symbolic link, as it was written, by the link's path. The tree has a copy
    /// of the target at that path, or nothing if the link is broken.
    pub links: BTreeMap<String, String>,
    /// The paths that could not be published.
    pub left_out: LeftOut,
}

impl Modes {
    /// Parses the content of the blob that lists the modes.
    ///
    /// Fails unless the content is UTF-8 and every line is either an octal mode of at most 7777
    /// with a path, a link with a normalised path and a valid target, or a path that was left out.
    pub fn parse(content: &[u8]) -> Result<Self, FormatError> {
        let malformed = || FormatError::Malformed("list of file modes");
        let mut modes = Self::default();
        for line in std::str::from_utf8(content).map_err(|_| malformed())?.split_terminator('\n') {
            modes.parse_line(line).ok_or_else(malformed)?;
        }
        Ok(modes)
    }

    /// Encodes the modes as a git blob.
    pub fn to_object(&self) -> Object {
        let link_mode = EntryKind::Link.git_mode();
        let permissions = self.permissions.iter().map(|(path, mode)| format!("{mode:o} {path}\n"));
        let links =
            self.links.iter().map(|(path, target)| format!("{link_mode} {path}\t{target}\n"));
        let left_out =
            self.left_out.0.iter().map(|(path, text)| format!("{LEFT_OUT_MODE} {path}\t{text}\n"));
        let text: String = permissions.chain(links).chain(left_out).collect();
        Object { kind: ObjectKind::Blob, content: text.into_bytes() }
    }

    /// Returns whether there is nothing to record, so that a revision needs no such blob.
    pub fn is_empty(&self) -> bool {
        self.permissions.is_empty() && self.links.is_empty() && self.left_out.0.is_empty()
    }

    /// Returns the permission bits of the entry at `path`, or the default for `kind` if the path is
    /// not listed.
    pub fn mode_of(&self, path: &str, kind: EntryKind) -> u32 {
        self.permissions.get(path).copied().unwrap_or(kind.default_mode())
    }

    /// Returns the target of a symbolic link as text. Returns `None` if it cannot be recorded,
    /// because it is empty, too long or not UTF-8, or contains a control character.
    pub fn link_target(target: &[u8]) -> Option<&str> {
        std::str::from_utf8(target).ok().filter(|target| {
            (1..=PATH_BYTES_MAX).contains(&target.len()) && !target.contains(char::is_control)
        })
    }

    /// Adds the content of one line of the blob. Returns `None` if the line is malformed.
    fn parse_line(&mut self, line: &str) -> Option<()> {
        let (mode, rest) = line.split_once(' ')?;
        if mode == LEFT_OUT_MODE {
            let (path, message) = rest.split_once('\t')?;
            self.left_out.0.insert(path.to_owned(), message.to_owned());
            return Some(());
        }
        if mode != EntryKind::Link.git_mode() {
            let mode = u32::from_str_radix(mode, 8).ok().filter(|mode| *mode <= 0o7777)?;
            self.permissions.insert(rest.to_owned(), mode);
            return Some(());
        }

        // A minion may create a link at this path, so the path must stay inside the tree.
        let (path, target) = rest.split_once('\t')?;
        let is_normalised = !path.is_empty() && split_path(path).ok()?.join("/") == path;
        let target = Self::link_target(target.as_bytes()).filter(|_| is_normalised)?;
        self.links.insert(path.to_owned(), target.to_owned());
        Some(())
    }
}
