//! Verifies detached signatures against plain public keys, for `sig_backend: asymmetric`.
//!
//! The program `openssl` does the verification. The algorithm follows from the key, as in Salt:
//! RSA-PSS or ECDSA with SHA-256, or Ed25519 or Ed448.

use crate::host::{Fetched, Host, cannot};
use crate::process::{self, Access, Program, ProgramOutput};
use crate::{Args, ArgumentError, FunctionError};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use tempfile::NamedTempFile;

/// The signatures of one file.
struct Signatures<'a> {
    host: &'a Host,
    args: &'a Args,
    signed: &'a Fetched,
    /// Private copies of the signatures, in binary form.
    files: Vec<NamedTempFile>,
}

/// Returns whether the signatures in the argument called `argument` prove that the keys in
/// `signed_by_any` and `signed_by_all` have signed the file `signed`.
///
/// Fails if no key or no detached signature is given, if one of them cannot be read, or if
/// `openssl` cannot be run.
pub(super) fn verify(
    host: &Host,
    args: &Args,
    signed: &Fetched,
    argument: &str,
) -> Result<bool, FunctionError> {
    let any_of = args.texts("signed_by_any")?;
    let all_of = args.texts("signed_by_all")?;
    let is_inline = args.get(argument).is_some_and(|value| value.is_boolean());
    if is_inline || any_of.is_empty() && all_of.is_empty() {
        return Err(ArgumentError(format!(
            "the asymmetric backend needs a detached signature in {argument}, and public keys in \
             signed_by_any or signed_by_all"
        ))
        .into());
    }

    let mut signatures = Signatures { host, args, signed, files: Vec::new() };
    for signature in args.texts(argument)? {
        signatures.files.push(signatures.load(&signature)?);
    }

    for key in &all_of {
        if !signatures.has_one_by(key)? {
            return Ok(false);
        }
    }
    for key in &any_of {
        if signatures.has_one_by(key)? {
            return Ok(true);
        }
    }
    Ok(any_of.is_empty())
}

impl Signatures<'_> {
    /// Returns whether one of the signatures is valid and was made with `key`.
    fn has_one_by(&self, key: &str) -> Result<bool, FunctionError> {
        let key = self.load(key)?;
        let key = key.path().to_string_lossy();
        let describe = ["pkey", "-pubin", "-noout", "-text_pub", "-in", &key];
        let description = self.run(&Program::new("openssl").args(describe))?.checked()?;

        for signature in &self.files {
            let signature = signature.path().to_string_lossy();
            let openssl = Program::new("openssl");
            let openssl = if description.starts_with("ED") {
                openssl
                    .args(["pkeyutl", "-verify", "-pubin", "-rawin", "-inkey", &key])
                    .args(["-sigfile", &signature, "-in"])
            } else {
                // The salt length -2 accepts any length.
                let pss = ["-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:-2"];
                openssl
                    .args(["dgst", "-sha256", "-verify", &key, "-signature", &signature])
                    .args(pss.into_iter().filter(|_| description.contains("Modulus")))
            };

            if self.run(&openssl.path_arg("", self.signed.path(), Access::Open))?.retcode == 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes a key or a signature to a temporary file. `given` is a URL, a path, or the key or
    /// signature itself. Content in base64 is decoded.
    fn load(&self, given: &str) -> Result<NamedTempFile, FunctionError> {
        // Base64 can begin with a slash too, so such text is a path only if it is not base64, or if
        // the file exists.
        let is_path = given.starts_with('/')
            && (self.host.is_file(given) || decode_base64(given.as_bytes()).is_none());
        let content = if is_path || given.contains("://") {
            let verify_ssl = self.args.flag("verify_ssl", true)?;
            self.host.fetch_with(given, self.args.saltenv(), verify_ssl)?.bytes()?
        } else {
            given.as_bytes().to_vec()
        };

        let file = NamedTempFile::with_prefix("saltern-")
            .map_err(cannot("write to", std::env::temp_dir()))?;
        std::fs::write(&file, decode_base64(&content).unwrap_or(content))
            .map_err(cannot("write", file.path()))?;
        Ok(file)
    }

    /// Runs `openssl` as the minion's user and not as the state's `runas`, because the minion owns
    /// the temporary files.
    fn run(&self, openssl: &Program) -> Result<ProgramOutput, FunctionError> {
        self.host.block_on(process::run(&self.host.context, openssl))
    }
}

/// Decodes base64 that may be broken into lines. Returns `None` if `text` is not base64.
fn decode_base64(text: &[u8]) -> Option<Vec<u8>> {
    let joined: Vec<u8> = text.iter().copied().filter(|byte| !b"\r\n".contains(byte)).collect();
    BASE64_STANDARD.decode(joined).ok()
}
