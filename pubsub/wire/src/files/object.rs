//! Git's objects and their ids.

use super::{FormatError, shown};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha1_checked::{Digest, Sha1};
use std::fmt;
use std::str::FromStr;

/// The id of a git object: 40 hexadecimal digits. That of a commit names a revision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
#[schemars(with = "String", extend("pattern" = "^[0-9a-f]{40}$"))]
pub struct ObjectId(pub [u8; 20]);

impl ObjectId {
    /// The id of the object of `kind` with `content`.
    pub fn of(kind: ObjectKind, content: &[u8]) -> Result<Self, FormatError> {
        let mut hasher = ObjectHasher::new(kind, content.len() as u64);
        hasher.update(content);
        hasher.finish()
    }

    /// The first 12 digits, for people.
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
        hex::decode_to_slice(text, &mut bytes).map_err(|_| FormatError::Id(shown(text)))?;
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

/// What an object is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ObjectKind {
    /// A tree with its parents.
    Commit,
    /// A directory.
    Tree,
    /// The content of a file.
    Blob,
}

impl ObjectKind {
    /// Git's word for it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Commit => "commit",
            Self::Tree => "tree",
            Self::Blob => "blob",
        }
    }

    /// The kind that git calls `word`.
    pub fn named(word: &str) -> Option<Self> {
        [Self::Commit, Self::Tree, Self::Blob].into_iter().find(|kind| kind.as_str() == word)
    }

    /// What git puts before `size` bytes of content to compute their id.
    pub fn header(self, size: u64) -> String {
        format!("{} {size}\0", self.as_str())
    }
}

/// An object in memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// What it is.
    pub kind: ObjectKind,
    /// Its content, without git's header.
    #[serde(with = "serde_bytes")]
    pub content: Vec<u8>,
}

impl Object {
    /// Computes its id.
    pub fn id(&self) -> Result<ObjectId, FormatError> {
        ObjectId::of(self.kind, &self.content)
    }
}

/// Computes the id of an object that comes in parts.
#[derive(Clone)]
pub struct ObjectHasher(Sha1);

impl ObjectHasher {
    /// For an object of `kind` with `size` bytes of content.
    pub fn new(kind: ObjectKind, size: u64) -> Self {
        let mut hasher = Self(Sha1::default());
        hasher.update(kind.header(size).as_bytes());
        hasher
    }

    /// Takes the next part.
    pub fn update(&mut self, part: &[u8]) {
        Digest::update(&mut self.0, part);
    }

    /// The id.
    pub fn finish(self) -> Result<ObjectId, FormatError> {
        let result = self.0.try_finalize();
        if result.has_collision() {
            Err(FormatError::Collision)
        } else {
            Ok(ObjectId((*result.hash()).into()))
        }
    }
}

/// What a commit points to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// Its tree.
    pub tree: ObjectId,
    /// Its parents.
    pub parents: Vec<ObjectId>,
    /// The beginning of the first line of its message.
    pub subject: String,
}

impl Commit {
    /// Reads the content of a commit object.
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
        let subject =
            shown(message.lines().next().unwrap_or_default()).replace(char::is_control, " ");
        Ok(Self { tree: tree.parse()?, parents, subject })
    }

    /// As an object. Author and time are constant, so the same files give the same revision on
    /// every master.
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
