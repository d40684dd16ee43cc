//! The form in which lists of packages are sent and stored: a text with one line for each item,
//! under raw deflate.
//!
//! The fields of a line are separated by spaces, and the lines are sorted. Equal lists therefore
//! have equal texts, and a list is known by the hash of its text.

use super::{InstalledPackage, PackageUpdate};
use crate::limits::{
    PACKAGE_FIELD_BYTES_MAX, PACKAGE_LIST_BYTES_MAX, PACKAGE_LIST_PACKED_BYTES_MAX,
    PACKAGE_VERSIONS_MAX, PACKAGES_MAX,
};
use crate::text::truncate;
use crate::value::is_hidden;
use flate2::Compression;
use flate2::bufread::{DeflateDecoder, DeflateEncoder};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io::Read;

/// The number of fields of the longest item.
const FIELDS_MAX: usize = 6;

/// An item of a list.
pub trait ListItem: Sized {
    /// Returns the fields of the item's line. The first is the name of a package.
    fn fields(&self) -> Vec<&str>;

    /// Reverses [`Self::fields`]. Returns `None` if `fields` are not those of such an item.
    fn from_fields(fields: &[&str]) -> Option<Self>;

    /// Parses one line of a list. Returns `None` if it is malformed.
    fn from_line(line: &str) -> Option<Self> {
        Self::from_fields(&line.splitn(FIELDS_MAX + 1, ' ').collect::<Vec<_>>())
    }
}

/// The BLAKE3 hash of a list's text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ListHash(#[serde(with = "serde_bytes")] pub [u8; 32]);

/// The text of a list. A text from a minion is valid only after [`Self::items`] and [`Self::of`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListText(String);

/// A deflated [`ListText`], which the state machine treats as opaque bytes (ADR 109).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackedList(#[serde(with = "serde_bytes")] Vec<u8>);

/// The reason why a report of packages is not accepted. It is a stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum InvalidReport {
    /// A list has too many items.
    #[error("it lists {count} packages, which exceeds the limit of {PACKAGES_MAX}")]
    TooMany {
        /// The number of items.
        count: usize,
    },
    /// A list has too many items of one name.
    #[error("it lists one package more than {PACKAGE_VERSIONS_MAX} times")]
    TooManyVersions,
    /// A list has too many bytes.
    #[error(
        "a list exceeds the limit of {PACKAGE_LIST_BYTES_MAX} bytes, or of \
         {PACKAGE_LIST_PACKED_BYTES_MAX} when compressed"
    )]
    TooLarge,
    /// An item has an invalid field.
    #[error(
        "package {name:?} has a field with a space, a control character or more than \
         {PACKAGE_FIELD_BYTES_MAX} bytes"
    )]
    Field {
        /// The beginning of the package's name.
        name: String,
    },
    /// The texts beside the lists are invalid.
    #[error("its messages are too many or too long, or have a control character")]
    Messages,
    /// A list is not in the form that a minion writes.
    #[error("a list is malformed")]
    Malformed,
}

impl ListText {
    /// Writes the text of `items`, whose order and repetitions do not matter.
    ///
    /// Fails if an item is invalid, or if the list exceeds a limit.
    pub fn of<T: ListItem>(items: &[T]) -> Result<Self, InvalidReport> {
        check_count(items.len())?;

        let mut lines = Vec::with_capacity(items.len());
        for item in items {
            let fields = item.fields();
            if !fields.iter().all(|field| is_valid_field(field)) {
                return Err(InvalidReport::Field { name: truncate(fields[0], 80) });
            }
            lines.push(fields.join(" ") + "\n");
        }
        lines.sort_unstable();
        lines.dedup();

        let mut by_name = lines.chunk_by(|a, b| a.split(' ').next() == b.split(' ').next());
        if by_name.any(|versions| versions.len() > PACKAGE_VERSIONS_MAX) {
            return Err(InvalidReport::TooManyVersions);
        }

        let text = lines.concat();
        if text.len() > PACKAGE_LIST_BYTES_MAX {
            return Err(InvalidReport::TooLarge);
        }
        Ok(Self(text))
    }

    /// Parses the items. Fails if there are too many, or if a line is malformed.
    pub fn items<T: ListItem>(&self) -> Result<Vec<T>, InvalidReport> {
        check_count(self.0.lines().count())?;
        self.0.lines().map(|line| T::from_line(line).ok_or(InvalidReport::Malformed)).collect()
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the hash by which the list is known.
    pub fn hash(&self) -> ListHash {
        ListHash(*blake3::hash(self.0.as_bytes()).as_bytes())
    }

    /// Deflates the text. Fails if the result is too large.
    pub fn pack(&self) -> Result<PackedList, InvalidReport> {
        let encoder = DeflateEncoder::new(self.0.as_bytes(), Compression::default());
        read_at_most(encoder, PACKAGE_LIST_PACKED_BYTES_MAX).map(PackedList)
    }
}

impl PackedList {
    /// Returns the length of the deflated text, in bytes.
    pub fn size(&self) -> usize {
        self.0.len()
    }

    /// Inflates the text. Fails if it is malformed or too large.
    pub fn decode_opaque(&self) -> Result<ListText, InvalidReport> {
        let bytes = read_at_most(DeflateDecoder::new(self.0.as_slice()), PACKAGE_LIST_BYTES_MAX)?;
        String::from_utf8(bytes).map(ListText).map_err(|_| InvalidReport::Malformed)
    }
}

impl fmt::Debug for PackedList {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "PackedList({} bytes)", self.0.len())
    }
}

impl ListItem for InstalledPackage {
    fn fields(&self) -> Vec<&str> {
        let Self { name, architecture, version, source, source_version, is_held } = self;
        let hold = if *is_held { "held" } else { "-" };
        vec![name, architecture, version, source, source_version, hold]
    }

    fn from_fields(fields: &[&str]) -> Option<Self> {
        let &[name, architecture, version, source, source_version, hold @ ("held" | "-")] = fields
        else {
            return None;
        };
        Some(Self {
            name: name.into(),
            architecture: architecture.into(),
            version: version.into(),
            source: source.into(),
            source_version: source_version.into(),
            is_held: hold == "held",
        })
    }
}

impl ListItem for PackageUpdate {
    fn fields(&self) -> Vec<&str> {
        let class = match self.is_security {
            Some(true) => "security",
            Some(false) => "-",
            None => "?",
        };
        let mut fields: Vec<&str> = vec![&self.name, &self.architecture, &self.version, class];
        fields.extend(self.successor.as_deref());
        fields
    }

    fn from_fields(fields: &[&str]) -> Option<Self> {
        let (fields, successor) = match fields {
            [others @ .., successor] if others.len() == 4 => (others, Some(*successor)),
            _ => (fields, None),
        };
        let &[name, architecture, version, class @ ("security" | "-" | "?")] = fields else {
            return None;
        };
        Some(Self {
            name: name.into(),
            architecture: architecture.into(),
            version: version.into(),
            is_security: (class != "?").then_some(class == "security"),
            successor: successor.map(String::from),
        })
    }
}

fn check_count(count: usize) -> Result<(), InvalidReport> {
    if count > PACKAGES_MAX { Err(InvalidReport::TooMany { count }) } else { Ok(()) }
}

fn is_valid_field(field: &str) -> bool {
    field.len() <= PACKAGE_FIELD_BYTES_MAX
        && !field.contains(|character: char| character.is_whitespace() || is_hidden(character))
}

/// Reads all of `reader`. Fails as soon as that is more than `bytes_max`.
fn read_at_most(reader: impl Read, bytes_max: usize) -> Result<Vec<u8>, InvalidReport> {
    let mut bytes = Vec::new();
    let mut limited = reader.take(bytes_max as u64 + 1);
    limited.read_to_end(&mut bytes).map_err(|_| InvalidReport::Malformed)?;
    if bytes.len() > bytes_max { Err(InvalidReport::TooLarge) } else { Ok(bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn package(name: &str) -> InstalledPackage {
        let line = "a amd64 1:9.2p1-2+b1 openssh 1:9.2p1-2 held";
        InstalledPackage { name: name.into(), ..InstalledPackage::from_line(line).unwrap() }
    }

    #[test]
    fn a_list_comes_back_sorted_and_without_repetitions() {
        let text = ListText::of(&["ssh-1", "ssh", "ssh+", "ssh"].map(package)).unwrap();

        let items = text.pack().unwrap().decode_opaque().unwrap().items();

        assert_eq!(items, Ok(["ssh", "ssh+", "ssh-1"].map(package).to_vec()));
    }

    #[test]
    fn the_most_packages_fit_and_one_more_does_not() {
        let name = |number: usize| format!("lib{}", blake3::hash(&number.to_be_bytes()));
        let items: Vec<_> = (0..=PACKAGES_MAX).map(|number| package(&name(number)[..15])).collect();

        assert!(ListText::of(&items[1..]).unwrap().pack().is_ok());
        assert_eq!(ListText::of(&items), Err(InvalidReport::TooMany { count: PACKAGES_MAX + 1 }));
    }

    #[test]
    fn a_field_cannot_forge_a_line_or_control_a_terminal() {
        for name in ["a b", "a\nb", "\u{1b}[2J", "a\u{202e}", &"a".repeat(256)] {
            let refusal = ListText::of(&[package(name)]);
            assert!(matches!(refusal, Err(InvalidReport::Field { .. })), "{name:?}");
        }
    }

    #[test]
    fn a_small_message_cannot_inflate_beyond_the_limit() {
        let bomb = ListText("a".repeat(PACKAGE_LIST_BYTES_MAX + 1)).pack().unwrap();

        assert_eq!(bomb.decode_opaque(), Err(InvalidReport::TooLarge));
    }
}
