//! A real OpenID Connect provider, and a visitor who fills in its forms without a browser.
//!
//! `oidc_provider.mjs` describes the provider's users.

use crate::fixture::{Response, curl};
use crate::shell::check_command_output;
use anyhow::{Context, bail, ensure};
use regex::Regex;
use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use tempfile::{NamedTempFile, TempDir};

/// The client secret. It has characters that must be encoded for basic authentication.
pub const CLIENT_SECRET: &str = "test-secret:+%";

/// The maximum number of pages and redirects in one visit to the provider.
const STEPS_MAX: usize = 16;

/// A process of oidc-provider. It is killed when dropped.
pub struct OidcProvider {
    issuer: String,
    dir: TempDir,
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl OidcProvider {
    /// Starts the process. It drops every connection until [`Self::serve`] is called.
    pub fn start() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join("client.secret"), CLIENT_SECRET)?;
        let arguments = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj \
                         /CN=localhost -addext subjectAltName=DNS:localhost -keyout key.pem -out \
                         certificate.pem";
        let made = Command::new("openssl").args(arguments.split(' ')).current_dir(&dir).output()?;
        check_command_output("openssl req", &made, 0, &[])?;

        let missing = "cannot start oidc-provider; run ops/setup --services";
        let cache = saltern_lab::ssh::cache_dir()?;
        let mut process = Command::new(cache.join("node-tools/node"))
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/access/oidc_provider.mjs"))
            .arg(cache.join("oidc-provider"))
            .arg(dir.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context(missing)?;
        let mut output = BufReader::new(process.stdout.take().context("no output")?).lines();
        let issuer = output.next().context(missing)??;
        Ok(Self { issuer, dir, process, output })
    }

    /// Returns the line of a master's configuration that names this provider.
    pub fn master_yaml(&self) -> String {
        let dir = self.dir.path().display();
        format!(
            "auth_oidc: {{issuer: '{}', client_id: saltern, client_secret_file: \
             {dir}/client.secret, ca_file: {dir}/certificate.pem, user_claim: email, scopes: \
             [openid, email, groups]}}\n",
            self.issuer
        )
    }

    /// Begins to serve a client with this `redirect_uri`, under a new signing key.
    pub fn serve(&mut self, redirect_uri: &str) -> anyhow::Result<()> {
        writeln!(self.process.stdin.as_mut().context("no input")?, "{redirect_uri}")?;
        let answer = self.output.next().context("the provider has exited")??;
        ensure!(answer == "ready", "{answer}");
        Ok(())
    }

    /// Kills the process. The files that masters read stay in place.
    pub fn kill(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    /// Opens `url`, and submits every form as `user`. Returns the redirect that leaves the
    /// provider, or else the first page without a form.
    pub fn confirm(&self, url: &str, user: &str) -> anyhow::Result<Response> {
        let visitor = Visitor::new()?;
        let form = Regex::new(r#"<form[^>]* action="([^"]+)""#)?;
        let hidden_field = Regex::new(r#"type="hidden" name="([^"]+)" value="([^"]*)""#)?;

        let mut page = visitor.request(url, &[])?;
        for _ in 0..STEPS_MAX {
            if let Some(location) = page.header("location") {
                let path = location.trim_start_matches(&self.issuer);
                if !path.starts_with('/') {
                    return Ok(page);
                }
                page = visitor.request(&format!("{}{path}", self.issuer), &[])?;
            } else if let Some(action) = form.captures(&page.body) {
                let mut fields = format!("login={user}&password=any");
                for field in hidden_field.captures_iter(&page.body) {
                    fields += &format!("&{}={}", &field[1], &field[2]);
                }
                page = visitor.request(&action[1], &["--data", &fields])?;
            } else {
                return page.expect_status(200);
            }
        }
        bail!("the provider's forms do not end: {page:?}")
    }
}

impl Drop for OidcProvider {
    fn drop(&mut self) {
        self.kill();
    }
}

/// An HTTP client that keeps cookies.
pub struct Visitor(NamedTempFile);

impl Visitor {
    /// Creates a visitor without cookies.
    pub fn new() -> anyhow::Result<Self> {
        Ok(Self(NamedTempFile::new()?))
    }

    /// Creates another visitor with copies of this one's cookies.
    pub fn copy(&self) -> anyhow::Result<Self> {
        let copy = Self::new()?;
        std::fs::copy(&self.0, &copy.0)?;
        Ok(copy)
    }

    /// Requests `url` with further `arguments` of curl. It follows no redirect.
    pub fn request(&self, url: &str, arguments: &[&str]) -> anyhow::Result<Response> {
        let jar = self.0.path().to_string_lossy();
        curl(url, &[&["--cookie", &*jar, "--cookie-jar", &*jar][..], arguments].concat())
    }
}
