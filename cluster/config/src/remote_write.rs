//! The receiver to which a master sends the statistics of hosts by Prometheus remote write.
//!
//! Credentials are files, so that they appear neither in the configuration nor in its errors.

use saltern_model::http_request::{is_http_url_without_login, is_sendable_header};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The headers that the master writes itself, in lower case.
const RESERVED_HEADERS: [&str; 5] = [
    "authorization",
    "content-encoding",
    "content-type",
    "user-agent",
    "x-prometheus-remote-write-version",
];

/// The value of the key `statistics_remote_write`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoteWrite {
    /// The URL to which rows are posted.
    pub url: String,
    /// The value of the label `job`.
    #[serde(default = "default_job")]
    pub job: String,
    /// The file with a bearer token.
    pub token_file: Option<PathBuf>,
    /// The user name for basic authentication.
    pub username: Option<String>,
    /// The file with the password for basic authentication.
    pub password_file: Option<PathBuf>,
    /// Further headers of each request, by name.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// The PEM file of the trusted authorities, or `None` for those of the system.
    pub ca_file: Option<PathBuf>,
    /// The PEM file of the master's client certificate.
    pub cert_file: Option<PathBuf>,
    /// The PEM file of that certificate's key.
    pub key_file: Option<PathBuf>,
}

impl RemoteWrite {
    /// Returns the files that hold credentials.
    pub fn secret_files(&self) -> impl Iterator<Item = &Path> {
        let files = [&self.token_file, &self.password_file, &self.key_file];
        files.into_iter().filter_map(|file| file.as_deref())
    }

    /// Returns the first problem with the options and its remedy, or `None` if they are valid.
    pub(crate) fn problem(&self) -> Option<String> {
        if !is_http_url_without_login(&self.url) {
            return Some(
                "`url` must begin with https:// or http:// and a host; put a login into \
                 `username` and `password_file`"
                    .into(),
            );
        }
        if self.job.is_empty() {
            return Some("`job` is empty; name the job, or remove the option".into());
        }

        // The ways to log in.
        if self.username.is_some() != self.password_file.is_some() {
            return Some("`username` and `password_file` belong together; set both".into());
        }
        if self.username.is_some() && self.token_file.is_some() {
            return Some("`username` and `token_file` exclude each other; remove one".into());
        }

        // The files.
        if self.cert_file.is_some() != self.key_file.is_some() {
            return Some("`cert_file` and `key_file` belong together; set both".into());
        }
        let tls_files: Vec<&Path> =
            [self.ca_file.as_deref(), self.cert_file.as_deref()].into_iter().flatten().collect();
        if !tls_files.is_empty() && !self.url.starts_with("https://") {
            return Some("`ca_file` and `cert_file` need TLS; begin `url` with https://".into());
        }
        if let Some(file) = self.secret_files().chain(tls_files).find(|file| file.is_relative()) {
            return Some(format!("the path {} is relative; begin it with /", file.display()));
        }

        let (name, _) = self.headers.iter().find(|(name, value)| {
            let is_reserved = RESERVED_HEADERS.contains(&name.to_ascii_lowercase().as_str());
            is_reserved || !is_sendable_header(name, value)
        })?;
        Some(format!(
            "the header {name:?} is invalid or is set by the master; remove it, and log in with \
             `token_file` or `username`"
        ))
    }
}

/// Returns the name under which most dashboards and rules expect node_exporter's series.
fn default_job() -> String {
    "node".into()
}
