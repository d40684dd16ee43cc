//! Handles the state arguments that specify where a file's content comes from, such as `source`,
//! `source_hash`, `signature` and `template`.
//!
//! **Invariant.** A download is only used if it has the hash that the state specifies, or if the
//! state explicitly opts out of verification.

mod asymmetric;
mod hash;

pub use hash::{Algorithm, Checksum};

use crate::host::{Fetched, Host, Source, Template, cannot, without_password};
use crate::process::{Access, Program};
use crate::{Args, ArgumentError, FunctionError, python};
use saltern_wire::{Map, Value};
use std::cell::{Cell, OnceCell};

/// The number of bytes from which Salt decides whether a template is a binary file.
const TEMPLATE_SAMPLE_BYTES: usize = 2048;

/// The source from which a state takes a file's content, with the arguments for verifying and
/// rendering it.
pub struct ContentSource {
    /// The URL or path as the state gives it. It may contain a password.
    pub url: String,
    args: Args,
    /// The expected hash, once it has been resolved from `source_hash`.
    checksum: OnceCell<Checksum>,
    /// The file that was downloaded to test whether the source exists. It is saved so that `fetch`
    /// need not download it again.
    downloaded: Cell<Option<Fetched>>,
}

impl ContentSource {
    /// Selects the source from the argument `source`. If that is a list, the first source that
    /// exists is selected. A list item may be a mapping from a source to its hash.
    ///
    /// Fails if `source` is missing or invalid, or if no source of a list exists.
    pub fn choose(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let Some(Value::Array(sources)) = args.get("source") else {
            return Self::new(args.required_text("source")?, args.clone());
        };

        let mut tried = Vec::new();
        for source in sources {
            let candidate = match source.as_object().and_then(|pair| pair.iter().next()) {
                Some((url, Value::Null)) => Self::new(url.clone(), args.clone())?,
                Some((url, hash)) => {
                    Self::new(url.clone(), args.clone().with("source_hash", hash.clone()))?
                }
                None => Self::new(python::text(source), args.clone())?,
            };

            if candidate.exists(host)? {
                return Ok(candidate);
            }
            tried.push(without_password(&candidate.url));
        }

        Err(FunctionError::Failed(format!(
            "none of the specified sources were found: {}",
            tried.join(", ")
        )))
    }

    /// Creates a source for `url`, which is verified with the hash and signature in `args`.
    ///
    /// Fails if `url` is not a supported URL or an absolute path.
    pub fn new(url: String, args: Args) -> Result<Self, FunctionError> {
        Source::parse(&url, "")?;
        Ok(Self { url, args, checksum: OnceCell::new(), downloaded: Cell::new(None) })
    }

    /// Returns whether the source has to be downloaded.
    pub fn is_remote(&self) -> bool {
        self.source() == Source::Remote
    }

    /// Returns whether the source is a `salt://` URL.
    pub fn is_from_tree(&self) -> bool {
        matches!(self.source(), Source::Tree { .. })
    }

    /// Returns the path of the source, or `None` if it is not a file on the host.
    pub fn local_path(&self) -> Option<&str> {
        if let Source::Local(path) = self.source() { Some(path) } else { None }
    }

    /// Returns an error message if the source is a local file that does not exist. An earlier state
    /// could still create it.
    pub fn missing_local_file(&self, host: &Host) -> Option<String> {
        let path = self.local_path()?;
        // A path with an unsafe link does not count as missing. Fetching the source reports the
        // link.
        (!host.is_file(path) && host.check_parents(path).is_ok())
            .then(|| format!("Local file source {path} does not exist"))
    }

    /// Returns the permission bits that the state tree records for a `salt://` source, or `None` if
    /// it records none or the source is of another kind.
    ///
    /// Fails if the tree cannot be read.
    pub fn mode(&self, host: &Host) -> Result<Option<u32>, FunctionError> {
        let Source::Tree { saltenv, path } = self.source() else { return Ok(None) };
        host.tree().mode(saltenv, path)
    }

    /// Returns the last component of the source's path, without a query string.
    pub fn file_name(&self) -> &str {
        let path = match self.source() {
            Source::Tree { path, .. } => path,
            Source::Local(_) | Source::Remote => self.url.split('?').next().unwrap_or_default(),
        };
        path.rsplit('/').next().unwrap_or_default()
    }

    /// Returns the expected hash from `source_hash`, which is either a hash or the URL of a list of
    /// hashes. Returns `None` if `skip_verify` is set or no hash is given.
    ///
    /// Fails if a remote source has neither a hash nor `use_etag`, if the list cannot be fetched or
    /// verified, or if `source_hash` yields no hash.
    pub fn checksum(&self, host: &Host) -> Result<Option<&Checksum>, FunctionError> {
        if self.checksum.get().is_some() || self.args.flag("skip_verify", false)? {
            return Ok(self.checksum.get());
        }

        let Some(source_hash) = self.args.non_empty_text("source_hash")? else {
            if self.is_remote() && !self.args.flag("use_etag", false)? {
                let url = without_password(&self.url);
                return Err(FunctionError::Failed(format!(
                    "Unable to verify upstream hash of source file {url}, \
                     please set source_hash or set skip_verify to True"
                )));
            }
            return Ok(None);
        };

        // A value with a slash is the URL of a list. Look the file up in it by `source_hash_name`,
        // then by the destination's name, then by the source's name.
        let checksum = if source_hash.contains('/') {
            let list = self.fetch_unverified(host, &source_hash)?;
            self.check_signature(host, &list, "source_hash_sig")?;
            let hash_name = self.args.text("source_hash_name")?.unwrap_or_default();
            let name = self.args.text("name")?.unwrap_or_default();
            let names = [&hash_name, name.rsplit('/').next().unwrap_or_default(), self.file_name()];
            Checksum::find(&String::from_utf8_lossy(&list.bytes()?), &names)
        } else {
            Checksum::parse(&source_hash)
        };

        let checksum = checksum.ok_or_else(|| {
            ArgumentError(format!(
                "no hash found in source_hash {}; specify sha256=DIGITS, or the URL of a checksum \
                 file that lists the source",
                without_password(&source_hash)
            ))
        })?;

        Ok(Some(self.checksum.get_or_init(|| checksum)))
    }

    /// Fetches the source and verifies its signature, if the state specifies one. The hash is
    /// verified too, unless the source is in the state tree.
    ///
    /// Fails if the source cannot be fetched or does not pass verification.
    pub fn fetch(&self, host: &Host) -> Result<Fetched, FunctionError> {
        let fetched =
            self.downloaded.take().map_or_else(|| self.fetch_unverified(host, &self.url), Ok)?;
        if !self.is_from_tree() {
            self.check_hash(host, &fetched)?;
        }
        self.check_signature(host, &fetched, "signature")?;
        Ok(fetched)
    }

    /// Downloads the source for the next [`Self::fetch`], which verifies it.
    ///
    /// Fails if the source cannot be downloaded.
    pub fn download(&self, host: &Host) -> Result<(), FunctionError> {
        let fetched =
            self.downloaded.take().map_or_else(|| self.fetch_unverified(host, &self.url), Ok)?;
        drop(self.downloaded.replace(Some(fetched)));
        Ok(())
    }

    /// Checks that `fetched` has the hash that the state specifies, if any.
    ///
    /// Fails if the hash differs, the expected hash cannot be determined, or the file cannot be
    /// read.
    pub fn check_hash(&self, host: &Host, fetched: &Fetched) -> Result<(), FunctionError> {
        let Some(Checksum { algorithm, digits }) = self.checksum(host)? else { return Ok(()) };
        let name = algorithm.name;
        let url = without_password(&self.url);
        let actual = (algorithm.digest)(&mut fetched.open()?).map_err(cannot("read", &url))?;
        if actual != *digits {
            return Err(FunctionError::Failed(format!(
                "Specified {name} checksum for {url} ({digits}) does not match actual checksum \
                 ({actual})"
            )));
        }
        Ok(())
    }

    /// Fetches the source and renders it as a template with `variables`. The state's `defaults` and
    /// `context` override these variables. As in Salt, a binary file that is not UTF-8 is returned
    /// unchanged, so that a directory of templates can also hold images.
    ///
    /// Fails if the source cannot be fetched or verified, is text in another encoding than UTF-8,
    /// or does not render.
    pub fn render(&self, host: &Host, variables: Map) -> Result<Vec<u8>, FunctionError> {
        self.render_source(host, variables, /* is_run */ false)
    }

    /// Does the same as [`Self::render`] for a script, in which foreign values must add no command.
    pub fn render_script(&self, host: &Host, variables: Map) -> Result<Vec<u8>, FunctionError> {
        self.render_source(host, variables, /* is_run */ true)
    }

    fn render_source(
        &self,
        host: &Host,
        variables: Map,
        is_run: bool,
    ) -> Result<Vec<u8>, FunctionError> {
        let text = match String::from_utf8(self.fetch(host)?.bytes()?) {
            Ok(text) => text,
            Err(error) if is_binary(error.as_bytes(), TEMPLATE_SAMPLE_BYTES) => {
                return Ok(error.into_bytes());
            }
            Err(error) => return Err(cannot("render", without_password(&self.url))(error)),
        };
        let path = if let Source::Tree { path, .. } = self.source() { Some(path) } else { None };
        render_text(host, &self.args, &text, path, variables, is_run).map(String::into_bytes)
    }

    fn source(&self) -> Source<'_> {
        Source::parse(&self.url, self.args.saltenv()).unwrap_or(Source::Remote)
    }

    /// Fetches `url` with the state's `saltenv` and `verify_ssl`, without verifying it.
    fn fetch_unverified(&self, host: &Host, url: &str) -> Result<Fetched, FunctionError> {
        host.fetch_with(url, self.args.saltenv(), self.args.flag("verify_ssl", true)?)
    }

    /// Returns whether the source exists. A remote source is downloaded to find out, and the
    /// download is saved for `fetch`.
    ///
    /// Fails if the state tree cannot be read, or if a local path has an unsafe link.
    pub fn exists(&self, host: &Host) -> Result<bool, FunctionError> {
        Ok(match self.source() {
            Source::Tree { saltenv, path } => host.tree().file(saltenv, path)?.is_some(),
            Source::Local(path) => host.check_parents(path).map(|()| host.is_file(path))?,
            Source::Remote => self
                .fetch_unverified(host, &self.url)
                .map(|fetched| self.downloaded.set(Some(fetched)))
                .is_ok(),
        })
    }

    /// Verifies the file `signed` with `gpg` or `openssl`. The state argument called `argument`
    /// holds the URL of a detached signature, or `True` for a signature inside the file. Does
    /// nothing if that argument is not set.
    fn check_signature(
        &self,
        host: &Host,
        signed: &Fetched,
        argument: &str,
    ) -> Result<(), FunctionError> {
        let Some(signature) = self.args.non_empty(argument) else { return Ok(()) };

        if self.args.choice("sig_backend", &["gpg", "asymmetric"])? == Some("asymmetric") {
            if asymmetric::verify(host, &self.args, signed, argument)? {
                return Ok(());
            }
            return Err(FunctionError::Failed(format!(
                "The signature could not be verified: the {argument} of {} was not made with the \
                 required keys",
                without_password(&self.url)
            )));
        }

        let url = if signature.is_boolean() { None } else { self.args.text(argument)? };
        let detached = url.map(|url| self.fetch_unverified(host, &url)).transpose()?;
        let keyring = self
            .args
            .text("keyring")?
            .map(|file| ["--no-default-keyring".into(), format!("--keyring={file}")]);

        // Run `gpg --verify [SIGNATURE] FILE`, with machine-readable status lines on stdout.
        let gpg = Program::new("gpg")
            .args([
                "--batch",
                "--no-autostart",
                "--no-auto-key-retrieve",
                "--trust-model=always",
                "--status-fd=1",
            ])
            .args(self.args.text("gnupghome")?.map(|dir| format!("--homedir={dir}")))
            .args(keyring.into_iter().flatten())
            .uses(
                self.args.text("gnupghome")?.into_iter().chain(self.args.text("keyring")?),
                Access::ByName,
            )
            .args(["--verify", "--"]);
        let gpg = detached
            .iter()
            .chain([signed])
            .fold(gpg, |gpg, file| gpg.path_arg("", file.path(), Access::Open));
        let output = host.query(&gpg)?;

        // Collect the fingerprints of the signers. A VALIDSIG line names the signing key first and
        // its primary key last. It also appears for expired and revoked keys, so only count
        // signatures that have a GOODSIG line.
        let good = output
            .stdout
            .split("\n[GNUPG:] NEWSIG")
            .filter(|signature| signature.contains("\n[GNUPG:] GOODSIG "));
        let valid =
            good.flat_map(str::lines).filter_map(|line| line.strip_prefix("[GNUPG:] VALIDSIG "));
        let signers: Vec<&str> = valid
            .flat_map(|line| [line.split(' ').next(), line.rsplit(' ').next()])
            .flatten()
            .collect();

        // If the state names no keys, any good signature is enough.
        let has_signed =
            |key: &String| signers.iter().any(|signer| signer.eq_ignore_ascii_case(key));
        let any_of = self.args.texts("signed_by_any")?;
        let all_of = self.args.texts("signed_by_all")?;
        let is_verified = if any_of.is_empty() && all_of.is_empty() {
            output.retcode == 0 && !signers.is_empty()
        } else {
            (any_of.is_empty() || any_of.iter().any(has_signed)) && all_of.iter().all(has_signed)
        };

        if !is_verified {
            let url = without_password(&self.url);
            return Err(FunctionError::Failed(format!(
                "Cannot verify the {argument} of {url}: it is not a valid signature by the \
                 required keys: {}",
                output.stderr
            )));
        }

        Ok(())
    }
}

/// Returns whether the tree or the host has the file `url`. A remote URL is assumed to exist.
///
/// Fails if `url` is invalid, or if the tree or the host cannot be read.
pub fn exists(host: &Host, args: &Args, url: &str) -> Result<bool, FunctionError> {
    Ok(match Source::parse(url, args.saltenv())? {
        Source::Tree { saltenv, path } => host.tree().file(saltenv, path)?.is_some(),
        Source::Local(path) => host.metadata(path)?.is_some_and(|metadata| metadata.is_file()),
        Source::Remote => true,
    })
}

/// Renders `text` with the engine in the argument `template`. `path` is the template's path in the
/// state tree, if any. The state's `defaults` and `context` override `variables`.
///
/// Fails if the engine is not `jinja`, `defaults` or `context` is not a mapping, or rendering
/// fails.
pub fn render(
    host: &Host,
    args: &Args,
    text: &str,
    path: Option<&str>,
    variables: Map,
) -> Result<String, FunctionError> {
    render_text(host, args, text, path, variables, /* is_run */ false)
}

/// Does the same as [`render`] for a command `line`, to which foreign values must add nothing.
pub fn render_command(host: &Host, args: &Args, line: &str) -> Result<String, FunctionError> {
    render_text(host, args, line, None, Map::new(), /* is_run */ true)
}

fn render_text(
    host: &Host,
    args: &Args,
    text: &str,
    path: Option<&str>,
    mut variables: Map,
    is_run: bool,
) -> Result<String, FunctionError> {
    args.choice("template", &["jinja"])?;
    variables.extend(args.mapping("defaults")?);
    variables.extend(args.mapping("context")?);
    host.tree().render(&Template {
        text,
        path,
        saltenv: args.saltenv(),
        context: &variables,
        is_run,
    })
}

/// Returns whether Salt takes `content` for binary, judging by its first `sample_bytes` bytes. That
/// is the case if they contain a NUL, or if more than 30% of them are not text. Bytes outside ASCII
/// count as text only if the sample is UTF-8.
pub fn is_binary(content: &[u8], sample_bytes: usize) -> bool {
    let sample = &content[..content.len().min(sample_bytes)];

    // The sample may end in the middle of a character, which gives an error without a length.
    let is_utf8 = str::from_utf8(sample).err().is_none_or(|error| error.error_len().is_none());
    let is_text = |byte: u8| match byte {
        b' '..=b'~' | b'\n' | b'\r' | b'\t' | b'\x08' | b'\x0c' => true,
        _ => is_utf8 && !byte.is_ascii(),
    };

    let other_count = sample.iter().filter(|byte| !is_text(**byte)).count();
    sample.contains(&0) || other_count * 10 > sample.len() * 3
}
