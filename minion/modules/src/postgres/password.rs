//! Password hashes in the two formats that PostgreSQL stores: MD5 salted with the role's name, and
//! SCRAM-SHA-256 (RFC 5802, RFC 7677).
//!
//! Passwords are hashed on the minion, so neither the server nor its log ever sees the clear text.

use base64::prelude::{BASE64_STANDARD, Engine};
use hmac::{Hmac, KeyInit, Mac};
use saltern_host::{Args, ArgumentError, Host};
use sha2::{Digest, Sha256};

/// The prefix of a stored SCRAM hash.
const SCRAM_PREFIX: &str = "SCRAM-SHA-256$";

/// The number of PBKDF2 iterations for a new SCRAM hash. This is PostgreSQL's default.
const ITERATIONS: u32 = 4096;

/// The highest iteration count that is accepted in a stored SCRAM hash. A role can store a hash
/// that it computed itself, and a huge count would keep the minion busy while it verifies the
/// password.
const ITERATIONS_MAX: u32 = 1_000_000;

/// The password that a state specifies for a role.
pub(super) struct Password<'a> {
    role: &'a str,
    /// The password as written in the state, either in clear text or already hashed.
    given: String,
    /// Whether the hash must be SCRAM (`true`) or MD5 (`false`). `None` means that the state names
    /// no method. Then either format is accepted, and a new hash uses MD5, as in Salt.
    is_scram: Option<bool>,
}

impl<'a> Password<'a> {
    /// Reads the password of `role` from the state argument named `argument`, and the hash method
    /// from the `encrypted` argument. Returns `None` if no password is given.
    ///
    /// Fails if the method is unknown or the password is not a single line.
    pub(super) fn read(
        args: &Args,
        argument: &str,
        role: &'a str,
    ) -> Result<Option<Self>, ArgumentError> {
        let is_scram = args
            .choice("encrypted", &["scram-sha-256", "md5", "true"])?
            .map(|method| method == "scram-sha-256");
        Ok(args.non_empty_line(argument)?.map(|given| Self { role, given, is_scram }))
    }

    /// Returns whether the `stored` hash matches this password and uses an acceptable method.
    pub(super) fn matches_stored_hash(&self, stored: &str) -> bool {
        if self.is_hash() {
            return stored == self.given;
        }

        match scram_parameters(stored) {
            Some((iterations, salt)) => {
                self.is_scram != Some(false) && self.scram(iterations, &salt) == stored
            }
            None => self.is_scram != Some(true) && self.md5() == stored,
        }
    }

    /// Returns the hash to store on the server. A password that is already a hash is returned
    /// unchanged.
    pub(super) fn hash(&self, host: &Host) -> String {
        if self.is_hash() {
            return self.given.clone();
        }

        // A salt has to be unique, not secret.
        let salt = Sha256::digest(format!(
            "{} {} {}",
            host.context.id,
            host.context.clock.wall_unix_micros(),
            self.role
        ));
        if self.is_scram == Some(true) { self.scram(ITERATIONS, &salt[..16]) } else { self.md5() }
    }

    /// Returns whether the state gave an MD5 or SCRAM hash instead of clear text.
    fn is_hash(&self) -> bool {
        let digest = self.given.strip_prefix("md5").and_then(|digits| hex::decode(digits).ok());
        self.given.starts_with(SCRAM_PREFIX) || digest.is_some_and(|digest| digest.len() == 16)
    }

    fn md5(&self) -> String {
        format!("md5{}", hex::encode(md5::Md5::digest(format!("{}{}", self.given, self.role))))
    }

    /// Returns the SCRAM-SHA-256 hash of the password in PostgreSQL's storage format.
    fn scram(&self, iterations: u32, salt: &[u8]) -> String {
        // Like the server, use the password unchanged if SASLprep cannot normalise it.
        let password = stringprep::saslprep(&self.given).unwrap_or(self.given.as_str().into());
        let salted = pbkdf2::pbkdf2_hmac_array::<Sha256, 32>(password.as_bytes(), salt, iterations);
        let mac = Hmac::<Sha256>::new_from_slice(&salted).expect("HMAC takes any length");
        let key = |name: &str| mac.clone().chain_update(name).finalize().into_bytes();
        let [stored, server] = [Sha256::digest(key("Client Key")), key("Server Key")]
            .map(|key| BASE64_STANDARD.encode(key));
        format!("{SCRAM_PREFIX}{iterations}:{}${stored}:{server}", BASE64_STANDARD.encode(salt))
    }
}

/// Extracts the iteration count and the salt from a stored SCRAM hash. Returns `None` if `stored`
/// is not such a hash, or if its count exceeds [`ITERATIONS_MAX`].
fn scram_parameters(stored: &str) -> Option<(u32, Vec<u8>)> {
    let (iterations, salt) =
        stored.strip_prefix(SCRAM_PREFIX)?.split('$').next()?.split_once(':')?;
    iterations
        .parse()
        .ok()
        .filter(|count| *count <= ITERATIONS_MAX)
        .zip(BASE64_STANDARD.decode(salt).ok())
}
