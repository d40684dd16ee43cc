//! Directories as git writes them, and the modes that git does not keep.

use super::{FormatError, Object, ObjectId, ObjectKind, check_name};
use std::collections::BTreeMap;

/// What a name in a directory stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EntryKind {
    /// A file.
    File,
    /// A file that its owner may execute.
    Executable,
    /// A directory.
    Directory,
    /// A symbolic link. Only in commits that people made, never in a revision.
    Link,
    /// A commit of another repository. Only in commits that people made, never in a revision.
    Submodule,
}

impl EntryKind {
    /// Whether it is a file, executable or not.
    pub fn is_file(self) -> bool {
        matches!(self, Self::File | Self::Executable)
    }

    /// Its permission bits unless [`Modes`] names others.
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

/// A file or directory in a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Entry {
    /// What it is.
    pub kind: EntryKind,
    /// Its blob or tree.
    pub id: ObjectId,
}

/// One directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tree {
    /// What is in it, by name.
    pub entries: BTreeMap<String, Entry>,
}

impl Tree {
    /// Reads the content of a tree object. Refuses a name that occurs twice or fails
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

    /// As an object, in git's order: a directory sorts as if its name ended with a slash.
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

/// Takes `<mode> <name>\0<20 bytes>` off the front of `content`.
fn take_entry<'a>(content: &mut &'a [u8]) -> Option<(&'a [u8], Entry)> {
    let (head, rest) = content.split_at(content.iter().position(|byte| *byte == 0)?);
    let (mode, name) = head.split_at(head.iter().position(|byte| *byte == b' ')?);
    let (id, rest) = rest[1..].split_first_chunk()?;
    *content = rest;
    Some((&name[1..], Entry { kind: EntryKind::from_git_mode(mode)?, id: ObjectId(*id) }))
}

/// The tree of a revision's commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Root {
    /// The tree that `salt://` names.
    pub files: ObjectId,
    /// The blob of its [`Modes`], unless that list is empty.
    pub modes: Option<ObjectId>,
}

impl Root {
    /// Reads the content of a tree object.
    pub fn parse(content: &[u8]) -> Result<Self, FormatError> {
        let tree = Tree::parse(content)?;
        let id = |name: &str| tree.entries.get(name).map(|entry| entry.id);
        Ok(Self {
            files: id("files").ok_or(FormatError::Malformed("revision"))?,
            modes: id("modes"),
        })
    }

    /// As an object.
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

/// The permission bits of files whose mode is neither 644 nor 755, by path, for `mode: keep`. One
/// line each: `600 ssh/key`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Modes(pub BTreeMap<String, u32>);

impl Modes {
    /// Reads the content of the blob.
    pub fn parse(content: &[u8]) -> Result<Self, FormatError> {
        let row = |line: &str| {
            let (mode, path) = line.split_once(' ')?;
            Some((
                path.to_owned(),
                u32::from_str_radix(mode, 8).ok().filter(|mode| *mode <= 0o7777)?,
            ))
        };

        let rows = std::str::from_utf8(content)
            .ok()
            .and_then(|text| text.split_terminator('\n').map(row).collect());
        rows.map(Self).ok_or(FormatError::Malformed("list of modes"))
    }

    /// As an object.
    pub fn to_object(&self) -> Object {
        let text: String = self.0.iter().map(|(path, mode)| format!("{mode:o} {path}\n")).collect();
        Object { kind: ObjectKind::Blob, content: text.into_bytes() }
    }

    /// The permission bits of the entry of `kind` at `path`.
    pub fn of(&self, path: &str, kind: EntryKind) -> u32 {
        self.0.get(path).copied().unwrap_or(kind.default_mode())
    }
}
