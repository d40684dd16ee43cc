//! Computes file hashes, and parses the notations that state trees use for them.

use sha2::Digest;
use std::io::{self, Read};

/// A hash function.
#[derive(Debug, Clone, Copy)]
pub struct Algorithm {
    /// The algorithm's name in Python's `hashlib`.
    pub name: &'static str,
    /// The length of a hash in hexadecimal digits.
    digits: usize,
    /// The function that hashes a stream and returns hexadecimal digits.
    pub digest: fn(&mut dyn Read) -> io::Result<String>,
}

const ALGORITHMS: [Algorithm; 6] = [
    Algorithm { name: "md5", digits: 32, digest: digest::<md5::Md5> },
    Algorithm { name: "sha1", digits: 40, digest: digest::<sha1::Sha1> },
    Algorithm { name: "sha224", digits: 56, digest: digest::<sha2::Sha224> },
    Algorithm { name: "sha256", digits: 64, digest: digest::<sha2::Sha256> },
    Algorithm { name: "sha384", digits: 96, digest: digest::<sha2::Sha384> },
    Algorithm { name: "sha512", digits: 128, digest: digest::<sha2::Sha512> },
];

impl Algorithm {
    /// SHA-256, which Salt uses if nothing names an algorithm.
    pub const SHA256: Self = ALGORITHMS[3];

    /// Returns the algorithm called `name`, ignoring case, or `None` if it is not supported.
    pub fn named(name: &str) -> Option<Self> {
        ALGORITHMS.into_iter().find(|algorithm| algorithm.name.eq_ignore_ascii_case(name))
    }
}

/// The hash that a file is expected to have.
#[derive(Debug, Clone)]
pub struct Checksum {
    /// The hash function.
    pub algorithm: Algorithm,
    /// The hash in lower-case hexadecimal.
    pub digits: String,
}

impl Checksum {
    /// Parses `sha256=DIGITS`, `sha256:DIGITS`, or bare digits, whose length determines the
    /// algorithm. Returns `None` if `text` is none of these.
    pub fn parse(text: &str) -> Option<Self> {
        let (name, digits) = text.trim().split_once(['=', ':']).unwrap_or(("", text.trim()));
        let algorithm =
            ALGORITHMS.into_iter().find(|algorithm| algorithm.digits == digits.len())?;
        let name_matches = name.is_empty() || algorithm.name.eq_ignore_ascii_case(name);
        (name_matches && hex::decode(digits).is_ok())
            .then(|| Self { algorithm, digits: digits.to_lowercase() })
    }

    /// Finds a file's hash in a list such as `SHA256SUMS`. Tries each of `names` in order, and
    /// falls back to the first hash in the list. Returns `None` if the list contains no hash.
    pub(super) fn find(list: &str, names: &[&str]) -> Option<Self> {
        let hash_in = |line: &str| {
            line.split(|character: char| !character.is_ascii_alphanumeric()).find_map(Self::parse)
        };

        let mentions = |line: &str, name: &str| {
            let mut words = line.split([' ', '\t', '*', '(', ')']);
            words.any(|word| {
                word.strip_suffix(name)
                    .is_some_and(|before| before.is_empty() || before.ends_with('/'))
            })
        };

        let mut names = names.iter().filter(|name| !name.is_empty());
        let named = names
            .find_map(|name| list.lines().filter(|line| mentions(line, name)).find_map(hash_in));
        named.or_else(|| list.lines().find_map(hash_in))
    }

    /// Returns whether `content` has this hash.
    ///
    /// Fails if `content` cannot be read.
    pub fn matches(&self, mut content: impl Read) -> io::Result<bool> {
        Ok((self.algorithm.digest)(&mut content)? == self.digits)
    }
}

fn digest<D: Digest>(content: &mut dyn Read) -> io::Result<String> {
    let mut hash = D::new();
    let mut buffer = vec![0; 64 * 1024];
    loop {
        match content.read(&mut buffer)? {
            0 => return Ok(hex::encode(hash.finalize())),
            len => hash.update(&buffer[..len]),
        }
    }
}
