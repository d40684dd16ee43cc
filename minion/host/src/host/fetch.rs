//! Fetches source files from `salt://` URLs, from local paths, and over `http`, `https` and `ftp`
//! with `curl`.
//!
//! **Invariants.** A download is stored in a private temporary file, which is deleted when its
//! [`Fetched`] is dropped. The password of a URL never appears on a command line or in a message.

use super::{Host, cannot, read};
use crate::paths::{LastLink, Resolver};
use crate::process::{self, Program};
use crate::{ArgumentError, FunctionError};
use saltern_system::curl;
use saltern_wire::files::SaltUrl;
use std::fs::File;
use std::path::{Path, PathBuf};
use tempfile::TempPath;

/// The options for every `curl` download. The download fails if the server sends nothing for a
/// minute, and redirects may only lead to `http`, `https` or `ftp`.
const CURL_OPTIONS: &str = "--disable --silent --show-error --fail --location --globoff \
                            --proto-redir =http,https,ftp --connect-timeout 30 --speed-limit 1 \
                            --speed-time 60 --config -";

/// The origin of a source file, parsed from its URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source<'a> {
    /// A `salt://` file from the state tree.
    Tree {
        /// The Salt environment.
        saltenv: &'a str,
        /// The path relative to the environment's file root.
        path: &'a str,
    },
    /// A file on the host, given by its absolute path.
    Local(&'a str),
    /// A file to download over `http`, `https` or `ftp`.
    Remote,
}

impl<'a> Source<'a> {
    /// Parses a URL or an absolute path. A `?saltenv=` in a `salt://` URL overrides `saltenv`.
    ///
    /// Fails if the scheme is unsupported, a local path is relative, a `salt://` path contains
    /// `..`, or a remote URL contains a control character.
    pub fn parse(url: &'a str, saltenv: &'a str) -> Result<Self, ArgumentError> {
        if let Some(SaltUrl { path, saltenv: named }) = SaltUrl::parse(url) {
            if path.split('/').any(|part| part == "..") {
                return Err(ArgumentError(format!(
                    "invalid source {url}: the path could lead outside the file root; write it \
                     without `..`"
                )));
            }
            return Ok(Self::Tree { saltenv: named.unwrap_or(saltenv), path });
        }

        match url.split_once("://").filter(|_| !url.starts_with('/')).unwrap_or(("file", url)) {
            ("file", path) if path.starts_with('/') => Ok(Self::Local(path)),
            ("http" | "https" | "ftp", rest) if !rest.contains(char::is_control) => {
                Ok(Self::Remote)
            }
            _ => Err(ArgumentError(format!(
                "invalid source {:?}; use salt://, https://, http://, ftp:// or an absolute path",
                without_password(url)
            ))),
        }
    }
}

/// A fetched source, whose content is available in a local file.
#[derive(Debug)]
pub struct Fetched {
    path: PathBuf,
    /// Whether the source is a local path chosen by the job. Every access to such a path must
    /// reject symbolic links by which another user could redirect it (see [`crate::paths`]).
    is_local: bool,
    /// The guard that deletes a downloaded file on drop.
    _download: Option<TempPath>,
}

impl Fetched {
    /// Returns the path of the local file. Use [`Program::path_arg`] to pass it to a program.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Opens the local file for reading.
    ///
    /// Fails if the file cannot be opened. A source on the host also fails if it is not a regular
    /// file, or if another user's symbolic link leads to a file that this user does not own.
    pub fn open(&self) -> Result<File, FunctionError> {
        let file = if self.is_local {
            Resolver::machine()
                .locate(&self.path, LastLink::Follow)
                .and_then(|location| read::open_regular(&location))
        } else {
            File::open(&self.path)
        };
        file.map_err(cannot("read", &self.path))
    }

    /// Reads the entire file.
    ///
    /// Fails if the file cannot be read or is larger than 256 MiB.
    pub fn bytes(&self) -> Result<Vec<u8>, FunctionError> {
        read::read_all(self.open()?).map_err(cannot("read", &self.path))
    }
}

impl Host {
    /// Makes the source at `url` available as a local file, downloading it if necessary.
    ///
    /// Fails if the URL is invalid, the source does not exist, or the download fails.
    pub fn fetch(&self, url: &str, saltenv: &str) -> Result<Fetched, FunctionError> {
        self.fetch_with(url, saltenv, true)
    }

    /// Makes the source at `url` available as a local file, downloading it if necessary. If
    /// `verify_ssl` is false, any TLS certificate is accepted.
    ///
    /// Fails if the URL is invalid, the source does not exist, or the download fails.
    pub fn fetch_with(
        &self,
        url: &str,
        saltenv: &str,
        verify_ssl: bool,
    ) -> Result<Fetched, FunctionError> {
        let source = Source::parse(url, saltenv)?;
        let path = match source {
            // A `salt://` URL names a file in the state tree.
            Source::Tree { saltenv, path } => {
                let missing = || {
                    FunctionError::Failed(format!(
                        "Source file {url} not found in saltenv '{saltenv}'"
                    ))
                };
                self.tree.file(saltenv, path)?.ok_or_else(missing)?
            }
            Source::Local(path)
                if self.metadata(path)?.is_some_and(|metadata| metadata.is_file()) =>
            {
                self.followed_path(Path::new(path))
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

    /// Downloads `url` to a temporary file with `curl`.
    fn download(&self, url: &str, verify_ssl: bool) -> Result<Fetched, FunctionError> {
        let file = tempfile::NamedTempFile::with_prefix("saltern-")
            .map_err(cannot("write to", std::env::temp_dir()))?;

        // Pass the URL on standard input, so that a password in it stays off the command line.
        let encoded = url.replace('\\', "%5C").replace('"', "%22").replace(' ', "%20");
        let curl = Program::new("curl")
            .args(CURL_OPTIONS.split(' '))
            .args((!verify_ssl).then_some("--insecure"))
            .args(["--output", &file.path().to_string_lossy()])
            .stdin(curl::config(&[("url", encoded)])?);

        // Run curl as the minion's user and not as the state's `runas`, because the minion owns the
        // temporary file.
        self.block_on(process::run(&self.context, &curl))?.checked()?;
        Ok(Fetched {
            path: file.path().to_owned(),
            is_local: false,
            _download: Some(file.into_temp_path()),
        })
    }
}

/// Returns `url` with its credentials redacted, for use in messages. A user name without a password
/// is redacted too, because it is often a token. `ssh://` and `salt://` URLs are returned
/// unchanged.
pub fn without_password(url: &str) -> String {
    let Some((scheme, rest)) =
        url.split_once("://").filter(|(scheme, _)| !matches!(*scheme, "ssh" | "salt"))
    else {
        return url.to_owned();
    };
    let end = rest.split('/').next().and_then(|authority| authority.rfind('@'));
    end.map_or_else(|| url.to_owned(), |end| format!("{scheme}://<redacted>{}", &rest[end..]))
}
