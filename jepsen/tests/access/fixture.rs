//! A test cluster with access rules, and plain HTTP requests to it.

use crate::shell::Shell;
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{Endpoint, LogIn};
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SLOW_ELECTIONS, describe_output};
use saltern_wire::Value;
use serde_json::json;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

/// The number of lines from the end of each master's log that a test prints.
const LOG_LINES: usize = 30;

/// A cluster of real processes. Dropping it prints the end of the masters' logs, which the test
/// runner shows if the test has failed.
pub struct Fixture {
    /// The masters, and the minions `minion-1`, `minion-2` and so on.
    pub real: RealCluster,
    /// The shell of an admin on the masters' Unix sockets.
    pub shell: Shell,
}

impl Fixture {
    /// Starts a cluster, with the lines `master_extra` in every master's configuration.
    pub async fn start(masters: usize, minions: usize, master_extra: &str) -> anyhow::Result<Self> {
        let master_extra = format!("{SLOW_ELECTIONS}{master_extra}\n");
        let options = RealClusterOptions { masters, minions, master_extra, ..Default::default() };
        let real = RealCluster::start_with(options).await?;
        let shell = Shell::of(&real)?;
        Ok(Self { real, shell })
    }

    /// Returns the test's directory, which the shell knows as `$LAB`.
    pub fn dir(&self) -> &Path {
        self.real.dir.path()
    }

    /// Returns the address on which the master with this index listens.
    pub fn address(&self, master: usize) -> Ipv4Addr {
        self.real.cluster.fleet.masters[master].address
    }

    /// Returns the HTTPS URL of `path` on a master's API port.
    pub fn url(&self, master: usize, path: &str) -> String {
        format!("https://{}:{}{path}", self.address(master), self.real.cluster.fleet.ports().api)
    }

    /// Returns the log of a running master.
    pub fn log(&self, master: usize) -> String {
        let process = self.real.cluster.fleet.masters[master].process.as_ref();
        process.map(|process| process.read_log()).unwrap_or_default()
    }

    /// Replaces the access rules with those in `yaml`, and waits until every running master has
    /// them.
    pub fn push_rules(&self, yaml: &str) -> anyhow::Result<()> {
        std::fs::write(self.dir().join("access.yaml"), yaml)?;
        self.shell.run("saltern access push $LAB/access.yaml --yes")?;
        self.catch_up()
    }

    /// Waits until every running master has applied all committed changes.
    pub fn catch_up(&self) -> anyhow::Result<()> {
        let masters = &self.real.cluster.fleet.masters;
        for master in masters.iter().filter(|master| master.process.is_some()) {
            self.shell.retry(&format!(
                "curl -qsf --unix-socket {} 'http://master/v1/whoami?consistent=true'",
                master.socket().display()
            ))?;
        }
        Ok(())
    }

    /// Runs `saltern token create` with `arguments`, and returns the token.
    pub fn create_token(&self, arguments: &str) -> anyhow::Result<String> {
        self.shell.run(&format!("saltern token create {arguments}"))
    }

    /// Sends a password to a master, and returns its response.
    pub fn try_log_in(
        &self,
        master: usize,
        provider: &str,
        user: &str,
        password: &str,
    ) -> anyhow::Result<Response> {
        let body = json!({ "provider": provider, "user": user, "password": password });
        curl(&self.url(master, LogIn::PATH), &["--json", &body.to_string()])
    }

    /// Signs in on a master, and returns the login's secret.
    pub fn log_in(
        &self,
        master: usize,
        provider: &str,
        user: &str,
        password: &str,
    ) -> anyhow::Result<String> {
        let login = self.try_log_in(master, provider, user, password)?.value()?;
        Ok(login["token"].as_str().context("the response has no token")?.to_owned())
    }

    /// Sends a GET request with the bearer `token` to a master's API.
    pub fn get(&self, master: usize, token: &str, path: &str) -> anyhow::Result<Response> {
        curl(&self.url(master, path), &["--oauth2-bearer", token])
    }

    /// Sends a POST request with the bearer `token` to a master's API.
    pub fn post(
        &self,
        master: usize,
        token: &str,
        path: &str,
        body: &Value,
    ) -> anyhow::Result<Response> {
        curl(&self.url(master, path), &["--oauth2-bearer", token, "--json", &body.to_string()])
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        for master in 0..self.real.cluster.fleet.masters.len() {
            let log = self.log(master);
            let lines: Vec<&str> = log.lines().collect();
            let end = &lines[lines.len().saturating_sub(LOG_LINES)..];
            println!("--- master-{}\n{}", master + 1, end.join("\n"));
        }
    }
}

/// An HTTP response.
#[derive(Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    /// The body, as text.
    pub body: String,
}

impl Response {
    /// Returns the value of the first header called `name`, in any case.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(':'));
        headers.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }

    /// Returns the response, or fails if it has another status.
    pub fn expect_status(self, status: u16) -> anyhow::Result<Self> {
        ensure!(self.status == status, "expected status {status}, got {self:?}");
        Ok(self)
    }

    /// Parses the body as JSON.
    pub fn json(&self) -> anyhow::Result<Value> {
        serde_json::from_str(&self.body).with_context(|| format!("not JSON: {self:?}"))
    }

    /// Returns the value in the envelope of an API response, or fails unless the status is 200.
    pub fn value(self) -> anyhow::Result<Value> {
        Ok(self.expect_status(200)?.json()?["value"].take())
    }
}

/// Builds a curl command for `url` that prints the response's head and body. It accepts any
/// certificate.
pub fn curl_command(url: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new("curl");
    command.args(["--disable", "--silent", "--show-error", "--include", "--insecure", "--globoff"]);
    command.args(["--no-buffer", "--noproxy", "*", "--max-time", "120", "--header", "Expect:"]);
    command.args(arguments).arg(url);
    command
}

/// Requests `url` with curl and its further `arguments`. Fails only if there is no response.
pub fn curl(url: &str, arguments: &[&str]) -> anyhow::Result<Response> {
    let output = curl_command(url, arguments).output()?;
    ensure!(output.status.success(), "curl {url}: {}", describe_output(&output));

    let text = String::from_utf8_lossy(&output.stdout);
    let (head, body) = text.split_once("\r\n\r\n").context("the response has no head")?;
    let status = head.split(' ').nth(1).context("the response has no status")?.parse()?;
    Ok(Response { status, head: head.to_owned(), body: body.to_owned() })
}
