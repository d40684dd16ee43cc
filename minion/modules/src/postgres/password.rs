//! Passwords as PostgreSQL stores them: MD5 with the role's name, or SCRAM-SHA-256 (RFC 5802, RFC
//! 7677).
//!
//! **Invariant.** They are hashed here, so neither the server nor its log sees one in clear.

use base64::prelude::{BASE64_STANDARD, Engine};
use hmac::{Hmac, KeyInit, Mac};
use saltern_host::{Args, ArgumentError, Host};
use sha2::{Digest, Sha256};

const SCRAM: &str = "SCRAM-SHA-256$";

/// PostgreSQL's default.
const ITERATIONS: u32 = 4096;

/// A role can store a hash of its own making, and must not keep the minion busy with it.
const ITERATIONS_MAX: u32 = 1_000_000;

pub(super) struct Password<'a> {
    role: &'a str,
    given: String,
    /// `None` if the state leaves the method open: then either will do, and a new hash is MD5, as
    /// in Salt.
    is_scram: Option<bool>,
}

impl<'a> Password<'a> {
    pub(super) fn read(
        args: &Args,
        argument: &str,
        role: &'a str,
    ) -> Result<Option<Self>, ArgumentError> {
        let is_scram = args
            .choice("encrypted", &["scram-sha-256", "md5", "true"])?
            .map(|method| method == "scram-sha-256");
        Ok(args.filled_line(argument)?.map(|given| Self { role, given, is_scram }))
    }

    pub(super) fn is_stored_as(&self, stored: &str) -> bool {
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

    fn is_hash(&self) -> bool {
        let digest = self.given.strip_prefix("md5").and_then(|digits| hex::decode(digits).ok());
        self.given.starts_with(SCRAM) || digest.is_some_and(|digest| digest.len() == 16)
    }

    fn md5(&self) -> String {
        format!("md5{}", hex::encode(md5::Md5::digest(format!("{}{}", self.given, self.role))))
    }

    fn scram(&self, iterations: u32, salt: &[u8]) -> String {
        // As the server does, a password that cannot be normalised is taken as it is.
        let password = stringprep::saslprep(&self.given).unwrap_or(self.given.as_str().into());
        let salted = pbkdf2::pbkdf2_hmac_array::<Sha256, 32>(password.as_bytes(), salt, iterations);
        let mac = Hmac::<Sha256>::new_from_slice(&salted).expect("HMAC takes any length");
        let key = |name: &str| mac.clone().chain_update(name).finalize().into_bytes();
        let [stored, server] = [Sha256::digest(key("Client Key")), key("Server Key")]
            .map(|key| BASE64_STANDARD.encode(key));
        format!("{SCRAM}{iterations}:{}${stored}:{server}", BASE64_STANDARD.encode(salt))
    }
}

fn scram_parameters(stored: &str) -> Option<(u32, Vec<u8>)> {
    let (iterations, salt) = stored.strip_prefix(SCRAM)?.split('$').next()?.split_once(':')?;
    iterations
        .parse()
        .ok()
        .filter(|count| *count <= ITERATIONS_MAX)
        .zip(BASE64_STANDARD.decode(salt).ok())
}
