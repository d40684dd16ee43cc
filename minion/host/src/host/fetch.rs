//! Sources of files: `salt://`, the host's own files, and `http`, `https` and `ftp` by the program
//! `curl`.
//!
//! **Invariants.** A download lies in a private temporary file, which ends with its [`Fetched`].
//! The password of a URL stands on no command line and in no message.

use super::{Host, cannot, read};
use crate::paths::{LastLink, Resolver};
use crate::process::{self, Program};
use crate::{ArgumentError, FunctionError};
use std::fs::File;
use std::path::{Path, PathBuf};
use tempfile::TempPath;

/// A server that sends nothing for a minute has failed, and a redirection leads to no other kind of
/// source.
const CURL_OPTIONS: &str = "--disable --silent --show-error --fail --location --globoff \
                            --proto-redir =http,https,ftp --connect-timeout 30 --speed-limit 1 \
                            --speed-time 60 --config -";

/// Where a file comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source<'a> {
    /// `salt://`.
    Tree {
        /// The environment.
        saltenv: &'a str,
        /// From its file root.
        path: &'a str,
    },
    /// An absolute path of the host.
    Local(&'a str),
    /// A download.
    Remote,
}

impl<'a> Source<'a> {
    /// Reads a URL or an absolute path. `?saltenv=` wins over `saltenv`.
    pub fn parse(url: &'a str, saltenv: &'a str) -> Result<Self, ArgumentError> {
        match url.split_once("://").filter(|_| !url.starts_with('/')).unwrap_or(("file", url)) {
            ("salt", rest) => {
                let (path, saltenv) = rest.split_once("?saltenv=").unwrap_or((rest, saltenv));
                if path.split('/').any(|part| part == "..") {
                    return Err(ArgumentError(format!(
                        "{url} may lead out of the file root: write it without `..`"
                    )));
                }
                Ok(Self::Tree { saltenv, path: path.trim_matches('/') })
            }
            ("file", path) if path.starts_with('/') => Ok(Self::Local(path)),
            ("http" | "https" | "ftp", rest) if !rest.contains(char::is_control) => {
                Ok(Self::Remote)
            }
            _ => Err(ArgumentError(format!(
                "{:?} is no source: use salt://, https://, http://, ftp:// or an absolute path",
                without_password(url)
            ))),
        }
    }
}

/// The content of a source, in a file of this machine.
#[derive(Debug)]
pub struct Fetched {
    path: PathBuf,
    /// Whether a job named the path, so that every use has to apply the rule for links.
    is_local: bool,
    _download: Option<TempPath>,
}

impl Fetched {
    /// Where it lies. Give it to a program with [`Program::path_arg`].
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Opens it for reading.
    pub fn open(&self) -> Result<File, FunctionError> {
        let file = if self.is_local {
            Resolver::machine()
                .locate(&self.path, LastLink::Follow)
                .and_then(|place| read::open_regular(&place))
        } else {
            File::open(&self.path)
        };
        file.map_err(cannot("read", &self.path))
    }

    /// All of it.
    pub fn bytes(&self) -> Result<Vec<u8>, FunctionError> {
        read::whole(self.open()?).map_err(cannot("read", &self.path))
    }
}

impl Host {
    /// The content of a source that has to be there.
    pub fn fetch(&self, url: &str, saltenv: &str) -> Result<Fetched, FunctionError> {
        self.fetch_with(url, saltenv, true)
    }

    /// The same; without `verify_ssl` any certificate is accepted.
    pub fn fetch_with(
        &self,
        url: &str,
        saltenv: &str,
        verify_ssl: bool,
    ) -> Result<Fetched, FunctionError> {
        let source = Source::parse(url, saltenv)?;
        let path = match source {
            Source::Tree { saltenv, path } => {
                let missing = || {
                    FunctionError::Failed(format!(
                        "Source file {url} not found in saltenv '{saltenv}'"
                    ))
                };
                self.tree.file(saltenv, path)?.ok_or_else(missing)?
            }
            Source::Local(path) if self.metadata(path)?.is_some_and(|found| found.is_file()) => {
                self.followed(Path::new(path))
            }
            Source::Local(path) => {
                return Err(FunctionError::Failed(format!(
                    "Local file source {path} does not exist"
                )));
            }
            Source::Remote => {
                return self
                    .download(url, verify_ssl)
                    .map_err(cannot("download", without_password(url)));
            }
        };

        Ok(Fetched { path, is_local: matches!(source, Source::Local(_)), _download: None })
    }

    fn download(&self, url: &str, verify_ssl: bool) -> Result<Fetched, FunctionError> {
        let file = tempfile::NamedTempFile::with_prefix("saltern-")
            .map_err(cannot("write to", std::env::temp_dir()))?;
        let quoted = url.replace('\\', "%5C").replace('"', "%22").replace(' ', "%20");
        let curl = Program::new("curl")
            .args(CURL_OPTIONS.split(' '))
            .args((!verify_ssl).then_some("--insecure"))
            .args(["--output", &file.path().to_string_lossy()])
            .stdin(format!("url = \"{quoted}\"\n"));

        // Not as the state's `runas`: the file is the minion's.
        self.wait(process::run(&self.context, &curl))?.checked()?;
        Ok(Fetched {
            path: file.path().to_owned(),
            is_local: false,
            _download: Some(file.into_temp_path()),
        })
    }
}

/// A URL as messages show it. A user without a password goes too: it is often a token.
pub fn without_password(url: &str) -> String {
    let Some((scheme, rest)) =
        url.split_once("://").filter(|(scheme, _)| !matches!(*scheme, "ssh" | "salt"))
    else {
        return url.to_owned();
    };
    let end = rest.split('/').next().and_then(|authority| authority.rfind('@'));
    end.map_or_else(|| url.to_owned(), |end| format!("{scheme}://<redacted>{}", &rest[end..]))
}
