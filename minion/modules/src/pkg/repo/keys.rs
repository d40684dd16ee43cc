//! Imports the signing key of an apt repository.
//!
//! If the repository has a `signed-by` file, the key is written to that file, so that it is not
//! trusted for any other repository.

use crate::host::cannot;
use crate::paths::private_directory;
use crate::validate::checked_word;
use crate::{Args, ArgumentError, FunctionError, Host, HostMut};
use base64::prelude::{BASE64_STANDARD, Engine};
use std::path::PathBuf;

/// The signing key of an apt repository: its source and its destination.
pub(super) struct SigningKey {
    origin: KeySource,
    /// The file to write the key to. If `None`, the key is added with `apt-key`.
    keyring: Option<PathBuf>,
}

/// The source of a signing key: a URL, the state's `key_text`, or a key server.
enum KeySource {
    Url { url: String, saltenv: String },
    Text(String),
    Server { server: String, ids: Vec<String> },
}

impl SigningKey {
    /// Reads the key's source from `keyid`, `key_url` or `key_text`. Returns `None` if the state
    /// gives no key. `signed_by` is the repository's `signed-by` option.
    ///
    /// Fails if the arguments conflict or are malformed, if `key_url` is plain HTTP and that is not
    /// allowed, or if there is neither a keyring file nor a usable `apt-key`.
    pub(super) fn read(
        host: &Host,
        args: &Args,
        signed_by: Option<&String>,
    ) -> Result<Option<Self>, ArgumentError> {
        args.at_most_one(&["key_url", "key_text"])?;
        let origin = if args.get("keyid").is_some() {
            let ids = args
                .items("keyid")?
                .iter()
                .map(|id| checked_word("keyid", id, " "))
                .collect::<Result<_, _>>()?;
            KeySource::Server { server: args.required_text("keyserver")?, ids }
        } else if let Some(url) = args.non_empty_line("key_url")? {
            if url.starts_with("http:") && !args.flag("allow_insecure_key", true)? {
                return Err(ArgumentError(
                    "key_url uses unencrypted http; use https, or set allow_insecure_key to True"
                        .into(),
                ));
            }
            KeySource::Url { url, saltenv: args.saltenv().into() }
        } else if let Some(text) = args.text("key_text")? {
            KeySource::Text(text)
        } else {
            return Ok(None);
        };

        let keyring = signed_by.map(PathBuf::from).filter(|path| path.is_absolute());
        if keyring.is_none() && !(args.flag("aptkey", true)? && host.has_tool("apt-key")) {
            return Err(ArgumentError(
                "cannot import the repository's key: apt-key is missing or disabled, and there is \
                 no keyring file; add [signed-by=/etc/apt/keyrings/NAME.gpg] to the deb line"
                    .into(),
            ));
        }

        Ok(Some(Self { origin, keyring }))
    }

    /// Returns whether the key belongs in a keyring file that does not exist. Keys that `apt-key`
    /// manages are never reported as missing.
    pub(super) fn is_missing(&self, host: &Host) -> bool {
        self.keyring.as_ref().is_some_and(|keyring| !host.is_file(keyring))
    }

    /// Fetches the key, and writes it to its keyring file or adds it with `apt-key`.
    ///
    /// Fails if the key cannot be fetched or stored, or is not an OpenPGP key.
    pub(super) fn import(self, host: &HostMut) -> Result<(), FunctionError> {
        let dir = private_directory().map_err(cannot("write to", std::env::temp_dir()))?;
        let key = match self.origin {
            KeySource::Url { url, saltenv } => host.fetch(&url, &saltenv)?.bytes()?,
            KeySource::Text(text) => text.into_bytes(),
            KeySource::Server { server, ids } => {
                // Download the keys into a temporary keyring, and export them from there.
                let gpg = host.tool("gpg --batch --homedir").arg(dir.path().to_string_lossy());
                host.output(&gpg.clone().args(["--keyserver", &server, "--recv-keys"]).args(&ids))?;
                host.output(&gpg.args(["--armor", "--export"]).args(&ids))?.into_bytes()
            }
        };

        let no_key = || {
            FunctionError::Failed(
                "the repository's signing key is not a valid OpenPGP public key; check key_url, \
                 key_text or keyid"
                    .into(),
            )
        };

        let packets = dearmor(&key).ok_or_else(no_key)?;

        // Without a keyring file, add the key to apt's global keyring.
        let Some(keyring) = self.keyring else {
            let file = dir.path().join("key.gpg");
            std::fs::write(&file, packets).map_err(cannot("write", &file))?;
            return host
                .run(&host.tool("apt-key add").arg(file.to_string_lossy()))?
                .checked()
                .map(drop);
        };

        if let Some(parent) = keyring.parent() {
            host.create_dirs(parent)?;
        }

        // apt expects ASCII armor in a `.asc` file, and binary packets in any other.
        let is_armored = keyring.extension().is_some_and(|extension| extension == "asc");
        host.write(keyring, if is_armored { key } else { packets }, 0o644)
    }
}

/// Returns the binary form of an OpenPGP key by decoding its ASCII armor (RFC 4880, section 6.2),
/// so that the host does not need gpg. A binary key is returned unchanged.
///
/// Returns `None` if the key is empty or its armor is missing or malformed. The packets themselves
/// are left for apt to validate.
fn dearmor(key: &[u8]) -> Option<Vec<u8>> {
    if !key.first()?.is_ascii() {
        return Some(key.to_vec());
    }

    let mut packets = Vec::new();
    for block in String::from_utf8_lossy(key).split("-----BEGIN PGP PUBLIC KEY BLOCK-----").skip(1)
    {
        let lines = block.split_once("-----END")?.0.lines().map(str::trim);
        let body: String =
            lines.filter(|line| !line.contains(':') && !line.starts_with('=')).collect();
        packets.extend(BASE64_STANDARD.decode(body).ok()?);
    }
    (!packets.is_empty()).then_some(packets)
}
