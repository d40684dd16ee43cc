//! Git's objects and their ids.

use super::{FormatError, truncate_for_message};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha1_checked::{Digest, Sha1};
use std::fmt;
use std::str::FromStr;

/// The id of a git object, written as 40 hexadecimal digits. The id of a commit identifies a
/// revision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
#[schemars(with = "String", extend("pattern" = "^[0-9a-f]{40}$"))]
pub struct ObjectId(pub [u8; 20]);

impl ObjectId {
    /// Computes the id of the git object with this `kind` and `content`.
    ///
    /// Fails with `Collision` if the content was crafted for a SHA-1 collision.
    pub fn of(kind: ObjectKind, content: &[u8]) -> Result<Self, FormatError> {
        let mut hasher = ObjectHasher::new(kind, content.len() as u64);
        hasher.update(content);
        hasher.finish()
    }

    /// Returns the first 12 hexadecimal digits, for display.
    pub fn short(&self) -> String {
        hex::encode(&self.0[..6])
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&hex::encode(self.0))
    }
}

impl fmt::Debug for ObjectId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

impl FromStr for ObjectId {
    type Err = FormatError;

    fn from_str(text: &str) -> Result<Self, FormatError> {
        let mut bytes = [0; 20];
        hex::decode_to_slice(text, &mut bytes)
            .map_err(|_| FormatError::Id(truncate_for_message(text)))?;
        Ok(Self(bytes))
    }
}

impl Serialize for ObjectId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ObjectId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// The type of a git object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ObjectKind {
    /// A commit, which points to a tree and to its parent commits.
    Commit,
    /// A directory.
    Tree,
    /// The content of a file.
    Blob,
}

impl ObjectKind {
    /// Returns git's name for this object type.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Commit => "commit",
            Self::Tree => "tree",
            Self::Blob => "blob",
        }
    }

    /// Parses git's name of an object type. Returns `None` unless it is `commit`, `tree` or `blob`.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Commit, Self::Tree, Self::Blob].into_iter().find(|kind| kind.as_str() == name)
    }

    /// Returns the header that git hashes before `size` bytes of content to compute an object's id.
    pub fn header(self, size: u64) -> String {
        format!("{} {size}\0", self.as_str())
    }
}

/// A git object held in memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// The object's type.
    pub kind: ObjectKind,
    /// The object's content, without git's header.
    #[serde(with = "serde_bytes")]
    pub content: Vec<u8>,
}

impl Object {
    /// Computes the object's id.
    ///
    /// Fails with `Collision` if the content was crafted for a SHA-1 collision.
    pub fn id(&self) -> Result<ObjectId, FormatError> {
        ObjectId::of(self.kind, &self.content)
    }
}

/// An incremental hasher that computes the id of a git object whose content arrives in chunks.
#[derive(Clone)]
pub struct ObjectHasher(Sha1);

impl ObjectHasher {
    /// Starts hashing an object of `kind` that has `size` bytes of content in total.
    pub fn new(kind: ObjectKind, size: u64) -> Self {
        let mut hasher = Self(Sha1::default());
        hasher.update(kind.header(size).as_bytes());
        hasher
    }

    /// Hashes the next chunk of the content.
    pub fn update(&mut self, part: &[u8]) {
        Digest::update(&mut self.0, part);
    }

    /// Returns the object's id.
    ///
    /// Fails with `Collision` if the content was crafted for a SHA-1 collision.
    pub fn finish(self) -> Result<ObjectId, FormatError> {
        let result = self.0.try_finalize();
        if result.has_collision() {
            Err(FormatError::Collision)
        } else {
            Ok(ObjectId((*result.hash()).into()))
        }
    }
}

/// The parts of a git commit that Saltern uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// The id of the commit's root tree.
    pub tree: ObjectId,
    /// The ids of the parent commits.
    pub parents: Vec<ObjectId>,
    /// The first line of the commit message. Parsing truncates it to 200 characters.
    pub subject: String,
}

impl Commit {
    /// Parses the content of a commit object.
    ///
    /// Fails if the first line does not name a tree, or if a tree or parent id is malformed.
    pub fn parse(content: &[u8]) -> Result<Self, FormatError> {
        let text = String::from_utf8_lossy(content);
        let (head, message) = text.split_once("\n\n").unwrap_or((&text, ""));

        let mut lines = head.split('\n');
        let tree = lines
            .next()
            .and_then(|line| line.strip_prefix("tree "))
            .ok_or(FormatError::Malformed("commit"))?;
        let parents = lines
            .map_while(|line| line.strip_prefix("parent "))
            .map(str::parse)
            .collect::<Result<_, _>>()?;

        let subject = truncate_for_message(message.lines().next().unwrap_or_default())
            .replace(char::is_control, " ");
        Ok(Self { tree: tree.parse()?, parents, subject })
    }

    /// Encodes the commit as a git object. The author and the time are constant, so the same files
    /// give the same revision id on every master.
    pub fn to_object(&self) -> Object {
        const AUTHOR: &str = "Saltern <saltern@localhost> 0 +0000";
        let parents: String =
            self.parents.iter().map(|parent| format!("parent {parent}\n")).collect();
        let text = format!(
            "tree {}\n{parents}author {AUTHOR}\ncommitter {AUTHOR}\n\n{}\n",
            self.tree, self.subject
        );
        Object { kind: ObjectKind::Commit, content: text.into_bytes() }
    }
}
