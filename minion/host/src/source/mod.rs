//! The arguments that say where content comes from: `source`, `source_hash`, `signature`,
//! `template` and their kin.
//!
//! **Invariant.** A download is used only if it has the hash that the tree names, or the tree says
//! that it names none.

mod hash;

pub use hash::{Algorithm, Checksum};

use crate::host::{Fetched, Host, Source, Template, cannot, without_password};
use crate::process::{Access, Program};
use crate::{Args, ArgumentError, FunctionError, python};
use saltern_wire::{Map, Value};
use std::cell::{Cell, OnceCell};

/// The one source that a state takes its content from.
pub struct Origin {
    /// As the state names it, with its password.
    pub url: String,
    args: Args,
    checksum: OnceCell<Checksum>,
    /// What was downloaded to see whether it is there.
    downloaded: Cell<Option<Fetched>>,
}

impl Origin {
    /// The argument `source`; of a list, the first that exists. An item may be a mapping of a
    /// source to its hash.
    pub fn choose(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let Some(Value::Array(sources)) = args.get("source") else {
            return Self::new(args.required_text("source")?, args.clone());
        };

        let mut tried = Vec::new();
        for source in sources {
            let origin = match source.as_object().and_then(|pair| pair.iter().next()) {
                Some((url, Value::Null)) => Self::new(url.clone(), args.clone())?,
                Some((url, hash)) => {
                    Self::new(url.clone(), args.clone().with("source_hash", hash.clone()))?
                }
                None => Self::new(python::text(source), args.clone())?,
            };

            if origin.exists(host)? {
                return Ok(origin);
            }
            tried.push(without_password(&origin.url));
        }

        Err(FunctionError::Failed(format!(
            "none of the specified sources were found: {}",
            tried.join(", ")
        )))
    }

    /// This one source, with the hash and signature that `args` name.
    pub fn new(url: String, args: Args) -> Result<Self, FunctionError> {
        Source::parse(&url, "")?;
        Ok(Self { url, args, checksum: OnceCell::new(), downloaded: Cell::new(None) })
    }

    /// Whether it has to be downloaded.
    pub fn is_remote(&self) -> bool {
        self.source() == Source::Remote
    }

    /// A complaint if it is a file of the host that is not there, or not yet.
    pub fn lacking(&self, host: &Host) -> Option<String> {
        let Source::Local(path) = self.source() else { return None };
        // Fetching it reports a refused link.
        (!host.is_file(path) && host.check_parents(path).is_ok())
            .then(|| format!("Local file source {path} does not exist"))
    }

    /// The permission bits that the tree has noted for it.
    pub fn mode(&self, host: &Host) -> Result<Option<u32>, FunctionError> {
        let Source::Tree { saltenv, path } = self.source() else { return Ok(None) };
        host.tree().mode(saltenv, path)
    }

    /// The last part of its path.
    pub fn file_name(&self) -> &str {
        self.url.split('?').next().and_then(|path| path.rsplit('/').next()).unwrap_or_default()
    }

    /// The hash that `source_hash` gives or points to.
    pub fn checksum(&self, host: &Host) -> Result<Option<&Checksum>, FunctionError> {
        if self.checksum.get().is_some() || self.args.flag("skip_verify", false)? {
            return Ok(self.checksum.get());
        }

        let Some(given) = self.args.filled_text("source_hash")? else {
            if self.is_remote() && !self.args.flag("use_etag", false)? {
                let url = without_password(&self.url);
                return Err(FunctionError::Failed(format!(
                    "Unable to verify upstream hash of source file {url}, \
                     please set source_hash or set skip_verify to True"
                )));
            }
            return Ok(None);
        };

        let checksum = if given.contains('/') {
            let list = self.get(host, &given)?;
            self.check_signature(host, &list, "source_hash_sig")?;
            let named = self.args.text("source_hash_name")?.unwrap_or_default();
            let name = self.args.text("name")?.unwrap_or_default();
            let names = [&named, name.rsplit('/').next().unwrap_or_default(), self.file_name()];
            Checksum::find(&String::from_utf8_lossy(&list.bytes()?), &names)
        } else {
            Checksum::parse(&given)
        };

        let checksum = checksum.ok_or_else(|| {
            ArgumentError(format!(
                "source_hash {} gives no hash: write sha256=DIGITS, or the URL of a list of hashes",
                without_password(&given)
            ))
        })?;

        Ok(Some(self.checksum.get_or_init(|| checksum)))
    }

    /// Its content, with the signature checked, and the hash if it is a download.
    pub fn fetch(&self, host: &Host) -> Result<Fetched, FunctionError> {
        let fetched = self.downloaded.take().map_or_else(|| self.get(host, &self.url), Ok)?;
        if self.is_remote() {
            self.check_hash(host, &fetched)?;
        }
        self.check_signature(host, &fetched, "signature")?;
        Ok(fetched)
    }

    /// Fails unless `fetched` has the hash that the state names, if it names one.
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

    /// Its content as a rendered template, which gets `variables` beneath `defaults` and `context`.
    pub fn render(&self, host: &Host, variables: Map) -> Result<String, FunctionError> {
        let text = String::from_utf8(self.fetch(host)?.bytes()?)
            .map_err(cannot("render", without_password(&self.url)))?;
        let path = if let Source::Tree { path, .. } = self.source() { Some(path) } else { None };
        render(host, &self.args, &text, path, variables)
    }

    fn source(&self) -> Source<'_> {
        Source::parse(&self.url, self.args.saltenv()).unwrap_or(Source::Remote)
    }

    fn get(&self, host: &Host, url: &str) -> Result<Fetched, FunctionError> {
        host.fetch_with(url, self.args.saltenv(), self.args.flag("verify_ssl", true)?)
    }

    fn exists(&self, host: &Host) -> Result<bool, FunctionError> {
        Ok(match self.source() {
            Source::Tree { saltenv, path } => host.tree().file(saltenv, path)?.is_some(),
            Source::Local(path) => host.check_parents(path).map(|()| host.is_file(path))?,
            Source::Remote => {
                self.get(host, &self.url).map(|fetched| self.downloaded.set(Some(fetched))).is_ok()
            }
        })
    }

    /// Has `gpg` check the signature that `argument` names, or the one within the file if it is
    /// `True`.
    fn check_signature(
        &self,
        host: &Host,
        signed: &Fetched,
        argument: &str,
    ) -> Result<(), FunctionError> {
        let Some(signature) = self.args.filled(argument) else { return Ok(()) };
        self.args.choice("sig_backend", &["gpg"])?;
        let detached = signature.as_str().map(|url| self.get(host, url)).transpose()?;
        let keyring = self
            .args
            .text("keyring")?
            .map(|file| ["--no-default-keyring".into(), format!("--keyring={file}")]);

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
        let ran = host.query(&gpg)?;

        // VALIDSIG names the key and its primary key, but stands behind expired and revoked ones
        // too.
        let good = ran
            .stdout
            .split("\n[GNUPG:] NEWSIG")
            .filter(|signature| signature.contains("\n[GNUPG:] GOODSIG "));
        let valid =
            good.flat_map(str::lines).filter_map(|line| line.strip_prefix("[GNUPG:] VALIDSIG "));
        let signers: Vec<&str> = valid
            .flat_map(|line| [line.split(' ').next(), line.rsplit(' ').next()])
            .flatten()
            .collect();
        let has_signed =
            |key: &String| signers.iter().any(|signer| signer.eq_ignore_ascii_case(key));
        let any = self.args.texts("signed_by_any")?;
        let all = self.args.texts("signed_by_all")?;
        let holds = if any.is_empty() && all.is_empty() {
            ran.retcode == 0 && !signers.is_empty()
        } else {
            (any.is_empty() || any.iter().any(has_signed)) && all.iter().all(has_signed)
        };

        if !holds {
            let url = without_password(&self.url);
            return Err(FunctionError::Failed(format!(
                "The {argument} of {url} is no good signature by the keys that are asked for: {}",
                ran.stderr
            )));
        }

        Ok(())
    }
}

/// Renders `text` with the engine that `template` names. It gets `variables` beneath `defaults` and
/// `context`.
pub fn render(
    host: &Host,
    args: &Args,
    text: &str,
    path: Option<&str>,
    mut variables: Map,
) -> Result<String, FunctionError> {
    args.choice("template", &["jinja"])?;
    variables.extend(args.mapping("defaults")?);
    variables.extend(args.mapping("context")?);
    host.tree().render(&Template { text, path, saltenv: args.saltenv(), context: &variables })
}
