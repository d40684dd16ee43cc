//! Git's tree objects, which are directories, and the file modes that git does not record.

use super::{FormatError, Object, ObjectId, ObjectKind, check_name};
use std::collections::BTreeMap;

/// The type of an entry in a git tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EntryKind {
    /// A file.
    File,
    /// A file that its owner may execute.
    Executable,
    /// A directory.
    Directory,
    /// A symbolic link. Links occur only in commits that users pushed, never in a revision that
    /// Saltern built from them.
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
    pub fn parse(mut content: &[u8]) -> Result<Self, FormatError> {
        let mut entries = BTreeMap::new();
        while !content.is_empty() {
            let (name, entry) = take_entry(&mut content).ok_or(FormatError::Malformed("tree"))?;
            if entries.insert(check_name(name)?.to_owned(), entry).is_some() {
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
    /// The id of the blob that holds the [`Modes`], or `None` if all files have default modes.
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

/// The permission bits of the files whose mode is neither 644 nor 755, by path. Git does not record
/// these, but `mode: keep` needs them. They are stored as a blob with one line per file, such as
/// `600 ssh/key`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Modes(pub BTreeMap<String, u32>);

impl Modes {
    /// Parses the content of the blob that lists the modes.
    ///
    /// Fails unless the content is UTF-8 and every line is an octal mode of at most 7777, a space
    /// and a path.
    pub fn parse(content: &[u8]) -> Result<Self, FormatError> {
        let parse_line = |line: &str| {
            let (mode, path) = line.split_once(' ')?;
            Some((
                path.to_owned(),
                u32::from_str_radix(mode, 8).ok().filter(|mode| *mode <= 0o7777)?,
            ))
        };

        let rows = std::str::from_utf8(content)
            .ok()
            .and_then(|text| text.split_terminator('\n').map(parse_line).collect());
        rows.map(Self).ok_or(FormatError::Malformed("list of file modes"))
    }

    /// Encodes the modes as a git blob.
    pub fn to_object(&self) -> Object {
        let text: String = self.0.iter().map(|(path, mode)| format!("{mode:o} {path}\n")).collect();
        Object { kind: ObjectKind::Blob, content: text.into_bytes() }
    }

    /// Returns the permission bits of the entry at `path`, or the default for `kind` if the path is
    /// not listed.
    pub fn mode_of(&self, path: &str, kind: EntryKind) -> u32 {
        self.0.get(path).copied().unwrap_or(kind.default_mode())
    }
}
