//! The minion binaries that admins upload for `saltern minion upgrade`.
//!
//! The masters store binaries in the tree [`TreeKind::Binaries`], and so replicate, repair, back up
//! and serve them like any other file. Each binary is one environment of that tree, whose name is
//! the binary's SHA-256 and whose revision has the single file [`FILE_NAME`].
//!
//! A job of [`UPGRADE`] has a [`BinaryChoice`] as its argument, and names the revisions of those
//! binaries. That keeps them on the masters while the job is open (ADR 92).

use crate::Value;
use crate::files::Environment;
use crate::function::Invocation;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::{fmt, io};

/// The execution function that makes a minion switch to an uploaded binary.
pub const UPGRADE: &str = "agent.upgrade";

/// The name of the only file in the revision of a binary.
pub const FILE_NAME: &str = "saltern-minion";

/// The number of binaries that the masters keep for each architecture. A further upload removes the
/// oldest. The limit is low because every master and every backup holds all of them.
pub const BINARIES_KEPT: usize = 8;

/// The maximum size of a binary, in bytes. It leaves room for a build with debug information.
pub const BINARY_BYTES_MAX: u64 = 512 << 20;

/// The size of the header of a 64-bit ELF file, in bytes.
pub const ELF_HEADER_BYTES: usize = 64;

/// The SHA-256 of a minion binary, as 64 hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, JsonSchema)]
#[schemars(with = "String", extend("pattern" = "^[0-9a-f]{64}$"))]
pub struct BinaryId(Environment);

/// A processor architecture for which a minion binary can be uploaded.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub enum Architecture {
    /// 64-bit x86.
    #[serde(rename = "x86_64")]
    X86_64,
    /// 64-bit Arm.
    #[serde(rename = "aarch64")]
    Aarch64,
}

/// The binaries of one upgrade. As an argument, this is a SHA-256, or a mapping from architectures
/// to SHA-256s.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum BinaryChoice {
    /// One binary for all hosts.
    One(BinaryId),
    /// A binary for each of several architectures.
    ByArchitecture(BTreeMap<Architecture, BinaryId>),
}

/// The reason why a text does not name a minion binary, or a file cannot be one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BinaryError {
    /// The text is not a SHA-256.
    #[error(
        "invalid SHA-256 {0:?}; use all 64 hexadecimal digits in lower case, as `saltern minion \
         binaries list` shows them"
    )]
    Id(String),
    /// The text is not the name of an architecture.
    #[error("unknown architecture {0:?}; use x86_64 or aarch64")]
    Architecture(String),
    /// The file does not begin like a 64-bit ELF executable.
    #[error(
        "the file is not a 64-bit Linux executable; use the program saltern-minion itself, not a \
         package, an archive or a script"
    )]
    NotExecutable,
    /// The executable is for another processor. The field is the number in its ELF header.
    #[error(
        "the executable is for an unsupported processor (ELF machine {0}); use a build for x86_64 \
         or aarch64"
    )]
    Machine(u16),
    /// The file has more than [`BINARY_BYTES_MAX`] bytes.
    #[error(
        "the file is larger than the limit of {} MiB for a minion binary; remove its debug \
         information with `strip`",
        BINARY_BYTES_MAX >> 20
    )]
    TooLarge,
    /// The masters do not store the binary.
    #[error("minion binary {0} not found; see `saltern minion binaries list`")]
    NotFound(BinaryId),
}

impl BinaryId {
    /// Computes the SHA-256 of everything that `content` yields.
    ///
    /// Fails if reading fails.
    pub fn of(mut content: impl io::Read) -> io::Result<Self> {
        let mut hasher = Sha256::new();
        let mut buffer = vec![0; 64 * 1024];
        loop {
            match content.read(&mut buffer)? {
                0 => return hex::encode(hasher.finalize()).parse().map_err(io::Error::other),
                count => hasher.update(&buffer[..count]),
            }
        }
    }

    /// Returns the 64 hexadecimal digits.
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    /// Returns the first 12 hexadecimal digits, for display.
    pub fn short(&self) -> &str {
        &self.as_str()[..12]
    }

    /// Returns the name of the environment that holds this binary.
    pub fn environment(&self) -> &Environment {
        &self.0
    }
}

impl BinaryChoice {
    /// Returns the binaries that `call` makes minions switch to, or `None` for any function but
    /// [`UPGRADE`].
    ///
    /// Fails like [`Self::parse`].
    pub fn needed_by(call: &Invocation) -> Result<Option<Self>, BinaryError> {
        if call.function != UPGRADE {
            return Ok(None);
        }
        Self::parse(call.arguments.first().or_else(|| call.keywords.get("sha256"))).map(Some)
    }

    /// Parses the `argument` of an upgrade.
    ///
    /// Fails if it is missing or empty, or has an invalid SHA-256 or an unknown architecture.
    pub fn parse(argument: Option<&Value>) -> Result<Self, BinaryError> {
        let id_in = |value: Option<&Value>| match value {
            Some(Value::String(text)) => text.parse(),
            other => {
                let text = other.map(Value::to_string).unwrap_or_default();
                Err(BinaryError::Id(text.chars().take(80).collect()))
            }
        };
        let Some(mapping) = argument.and_then(Value::as_object).filter(|all| !all.is_empty())
        else {
            return id_in(argument).map(Self::One);
        };

        let mut binaries = BTreeMap::new();
        for (name, value) in mapping {
            binaries.insert(name.parse()?, id_in(Some(value))?);
        }
        Ok(Self::ByArchitecture(binaries))
    }

    /// Returns every binary, with the architecture that it is named for.
    pub fn binaries(&self) -> Vec<(Option<Architecture>, &BinaryId)> {
        match self {
            Self::One(id) => vec![(None, id)],
            Self::ByArchitecture(binaries) => {
                binaries.iter().map(|(architecture, id)| (Some(*architecture), id)).collect()
            }
        }
    }

    /// Returns the binary for the architecture with this `name`, or `None` if there is none.
    pub fn for_host(&self, name: &str) -> Option<&BinaryId> {
        match self {
            Self::One(id) => Some(id),
            Self::ByArchitecture(binaries) => binaries.get(&name.parse().ok()?),
        }
    }
}

impl std::str::FromStr for BinaryId {
    type Err = BinaryError;

    fn from_str(text: &str) -> Result<Self, BinaryError> {
        let is_digest =
            text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        match Environment::new(text) {
            Ok(name) if is_digest => Ok(Self(name)),
            Ok(_) | Err(_) => Err(BinaryError::Id(text.chars().take(80).collect())),
        }
    }
}

impl Serialize for BinaryId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for BinaryId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

impl fmt::Display for BinaryId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.as_str())
    }
}

impl Architecture {
    /// Every architecture.
    pub const ALL: [Self; 2] = [Self::X86_64, Self::Aarch64];

    /// Reads the architecture of an executable from its first [`ELF_HEADER_BYTES`] bytes.
    ///
    /// Fails unless they describe a little-endian 64-bit executable for a supported processor.
    pub fn of_executable(header: &[u8]) -> Result<Self, BinaryError> {
        // The offsets and numbers are those of elf(5).
        const ET_EXEC: u16 = 2;
        const ET_DYN: u16 = 3;
        const EM_X86_64: u16 = 62;
        const EM_AARCH64: u16 = 183;

        if header.len() < ELF_HEADER_BYTES || !header.starts_with(b"\x7fELF\x02\x01") {
            return Err(BinaryError::NotExecutable);
        }

        let file_type = u16::from_le_bytes([header[16], header[17]]);
        if !matches!(file_type, ET_EXEC | ET_DYN) {
            return Err(BinaryError::NotExecutable);
        }

        match u16::from_le_bytes([header[18], header[19]]) {
            EM_X86_64 => Ok(Self::X86_64),
            EM_AARCH64 => Ok(Self::Aarch64),
            machine => Err(BinaryError::Machine(machine)),
        }
    }

    /// Returns the name that `uname -m` prints, which is also the value of the grain `cpuarch`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64",
            Self::Aarch64 => "aarch64",
        }
    }
}

impl std::str::FromStr for Architecture {
    type Err = BinaryError;

    fn from_str(name: &str) -> Result<Self, BinaryError> {
        let known = Self::ALL.into_iter().find(|architecture| architecture.as_str() == name);
        known.ok_or_else(|| BinaryError::Architecture(name.chars().take(80).collect()))
    }
}

impl fmt::Display for Architecture {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The SHA-256 of `abc`, from FIPS 180-2.
    const ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    fn header(file_type: u8, machine: u8) -> Vec<u8> {
        let mut header = b"\x7fELF\x02\x01".to_vec();
        header.resize(ELF_HEADER_BYTES, 0);
        header[16] = file_type;
        header[18] = machine;
        header
    }

    #[test]
    fn a_binary_is_named_by_all_digits_of_its_sha256() {
        assert_eq!(BinaryId::of(&b"abc"[..]).unwrap().as_str(), ABC);

        for text in [&ABC[1..], &ABC.to_uppercase(), "base", ""] {
            let error = text.parse::<BinaryId>().unwrap_err();
            assert!(error.to_string().starts_with("invalid SHA-256"), "{error}");
        }
    }

    #[test]
    fn only_an_upgrade_needs_a_binary() {
        let needed_by = |function: &str, words: &[String]| {
            BinaryChoice::needed_by(&Invocation::from_words(function, words).unwrap())
        };
        let id = BinaryChoice::One(ABC.parse().unwrap());

        assert_eq!(needed_by(UPGRADE, &[ABC.into()]), Ok(Some(id.clone())));
        assert_eq!(needed_by(UPGRADE, &[format!("sha256={ABC}")]), Ok(Some(id)));
        assert_eq!(needed_by(UPGRADE, &[]), Err(BinaryError::Id(String::new())));
        assert_eq!(needed_by("test.echo", &[ABC.into()]), Ok(None));
    }

    #[test]
    fn a_host_gets_the_binary_that_is_named_for_its_architecture() {
        let parse = |json: Value| BinaryChoice::parse(Some(&json));

        let for_arm = parse(serde_json::json!({"aarch64": ABC})).unwrap();
        assert_eq!(for_arm.for_host("aarch64").map(BinaryId::as_str), Some(ABC));
        assert_eq!(for_arm.for_host("x86_64"), None);
        assert_eq!(for_arm.for_host("riscv64"), None);

        let unknown = parse(serde_json::json!({"arm64": ABC}));
        assert_eq!(unknown, Err(BinaryError::Architecture("arm64".into())));
        assert_eq!(parse(serde_json::json!({})), Err(BinaryError::Id("{}".into())));
    }

    #[test]
    fn only_executables_for_a_supported_processor_have_an_architecture() {
        let of = Architecture::of_executable;

        assert_eq!(of(&header(2, 62)), Ok(Architecture::X86_64));
        assert_eq!(of(&header(3, 183)), Ok(Architecture::Aarch64));
        assert_eq!(of(&header(3, 243)), Err(BinaryError::Machine(243)));

        // An object file, a truncated header and a script.
        assert_eq!(of(&header(1, 62)), Err(BinaryError::NotExecutable));
        assert_eq!(of(&header(2, 62)[..20]), Err(BinaryError::NotExecutable));
        assert_eq!(of(&b"#!/bin/sh\n".repeat(9)), Err(BinaryError::NotExecutable));
    }
}
