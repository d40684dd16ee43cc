//! A client for the Docker daemon's API, which sends requests to its Unix socket with `curl`.
//!
//! Request bodies contain the environment variables of containers, which may be secret. They are
//! therefore passed on stdin and never appear on a command line.

use saltern_host::host::cannot;
use saltern_host::validate::checked_word;
use saltern_host::{Args, ArgumentError, FunctionError, Host, HostMut, Program, python};
use saltern_system::curl;
use serde_json::Value;
use std::time::Duration;

/// The `curl` command line. It reads more options from stdin, and prints the HTTP status on a last
/// line after the body.
const CURL: &str = r"curl --disable --silent --show-error --globoff --noproxy * --write-out \n%{http_code} --config -";

/// The default timeout of a GET request. Requests that change something have no timeout, because a
/// container may take a long time to stop.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A client for one Docker daemon.
pub(super) struct DockerDaemon {
    socket: String,
    timeout: Duration,
}

impl DockerDaemon {
    /// Creates a client for the socket in the `docker.url` setting, else in the environment
    /// variable `DOCKER_HOST`, or else for Docker's default socket.
    ///
    /// Fails if the URL does not begin with `unix://`, or if `client_timeout` is malformed.
    pub(super) fn new(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let variable = crate::environ::variables(host).shift_remove("DOCKER_HOST");
        let socket = socket_path(host.tree().option("docker.url")?, variable)?;
        Ok(Self { socket, timeout: args.seconds("client_timeout")?.unwrap_or(TIMEOUT) })
    }

    /// Inspects the container with this name or id. Returns `None` if there is no such container.
    ///
    /// The daemon treats an unknown name as an id prefix, so `db` could match an unrelated
    /// container. Such matches are discarded.
    ///
    /// Fails if the daemon is unreachable or returns an error.
    pub(super) fn container(
        &self,
        host: &Host,
        name: &str,
    ) -> Result<Option<Value>, FunctionError> {
        Ok(self
            .get(host, &format!("/containers/{name}/json"))?
            .filter(|object| is_named(object, name)))
    }

    /// Inspects the network with this name or id. Returns `None` if there is no such network.
    ///
    /// Fails if the daemon is unreachable or returns an error.
    pub(super) fn network(&self, host: &Host, name: &str) -> Result<Option<Value>, FunctionError> {
        Ok(self.get(host, &format!("/networks/{name}"))?.filter(|object| is_named(object, name)))
    }

    /// Inspects an image. Returns `None` if the daemon does not have it.
    ///
    /// Fails if the daemon is unreachable or returns an error.
    pub(super) fn image(
        &self,
        host: &Host,
        reference: &str,
    ) -> Result<Option<Value>, FunctionError> {
        self.get(host, &format!("/images/{reference}/json"))
    }

    /// Sends a GET request and returns the response body, or `None` if the status is 404.
    ///
    /// Fails if the daemon is unreachable or returns any other error.
    pub(super) fn get(&self, host: &Host, path: &str) -> Result<Option<Value>, FunctionError> {
        let (status, body) = self.request(host, "GET", path, &Value::Null)?;
        (status != 404).then(|| check_status(status, body)).transpose()
    }

    /// Sends a POST request and returns the response body. A `null` body is not sent.
    ///
    /// Fails if the daemon is unreachable or returns an error.
    pub(super) fn post(
        &self,
        host: &HostMut,
        path: &str,
        body: &Value,
    ) -> Result<Value, FunctionError> {
        self.request(host, "POST", path, body).and_then(|(status, body)| check_status(status, body))
    }

    /// Sends a DELETE request. An object that does not exist counts as deleted.
    ///
    /// Fails if the daemon is unreachable or returns any other error.
    pub(super) fn delete(&self, host: &HostMut, path: &str) -> Result<(), FunctionError> {
        let (status, body) = self.request(host, "DELETE", path, &Value::Null)?;
        if status == 404 { Ok(()) } else { check_status(status, body).map(drop) }
    }

    /// Builds a `docker` command for this daemon.
    ///
    /// Callers use it for work that Docker does on the client side, such as finding registry
    /// credentials and sending a build context.
    pub(super) fn client(&self, host: &Host) -> Program {
        host.tool("docker").arg(format!("--host=unix://{}", self.socket))
    }

    /// Sends one HTTP request to the daemon, and returns the status code and the response body. A
    /// body that is not JSON is returned as a string.
    fn request(
        &self,
        host: &Host,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<(u16, Value), FunctionError> {
        let mut curl = host.tool(CURL).args([
            "--unix-socket",
            &self.socket,
            "--request",
            method,
            &format!("http://docker{path}"),
        ]);

        if !body.is_null() {
            let content_type = curl::header("Content-Type", "application/json");
            curl = curl.stdin(curl::config(&[content_type, ("data-raw", body.to_string())])?);
        }

        // Only reads have a timeout. `CURL` prints the status code on a last line, after the body.
        let response = host.output(&curl.timeout((method == "GET").then_some(self.timeout)));
        let response = response.map_err(cannot("reach the Docker daemon at", &self.socket))?;
        let (body, status) = response.rsplit_once('\n').unwrap_or(("", &response));
        Ok((
            status.parse().map_err(cannot("parse the output of", "curl"))?,
            body.parse().unwrap_or_else(|_| body.trim().into()),
        ))
    }
}

/// Returns `body` if the HTTP status is 2xx or 304 (nothing to change), and otherwise fails with
/// the daemon's message.
fn check_status(status: u16, body: Value) -> Result<Value, FunctionError> {
    if matches!(status, 200..300 | 304) {
        return Ok(body);
    }
    Err(FunctionError::Failed(format!(
        "The Docker daemon rejected the request with HTTP status {status}: {}",
        python::text(body.get("message").unwrap_or(&body))
    )))
}

/// The number of hex digits in an abbreviated Docker id.
pub(super) const SHORT_ID_LEN: usize = 12;

/// Returns whether `name` is the name of the inspected container or network, or a prefix of its id
/// with at least [`SHORT_ID_LEN`] digits.
fn is_named(object: &Value, name: &str) -> bool {
    python::text(&object["Name"]).trim_start_matches('/') == name
        || name.len() >= SHORT_ID_LEN && id(object).starts_with(name)
}

/// Returns the id of an inspected container, image or network.
pub(super) fn id(object: &Value) -> &str {
    object["Id"].as_str().unwrap_or_default()
}

/// Validates the name of a container, network or volume, so that it is safe to use in a URL.
///
/// Fails if the name has characters that Docker does not allow.
pub(super) fn validate_name(given: &str) -> Result<String, ArgumentError> {
    checked_word(
        "a container, network or volume name",
        given,
        if given.starts_with('.') { "_-" } else { "._-" },
    )
}

/// Validates an image reference or id, so that it is safe to use in a URL. Appends `:latest` to a
/// name that has no tag or digest.
///
/// Fails if the reference is malformed.
pub(super) fn image_reference(given: &str) -> Result<String, ArgumentError> {
    let reference = checked_word("an image name", given, "._-/:@")?;
    if reference.split('/').any(|part| part.is_empty() || part.starts_with('.')) {
        return Err(ArgumentError(format!(
            "invalid image name {given}; use a name such as library/debian:12"
        )));
    }

    let is_id =
        reference.len() >= SHORT_ID_LEN && reference.chars().all(|digit| digit.is_ascii_hexdigit());
    let has_tag = reference.rsplit('/').next().is_some_and(|last| last.contains(':'));
    Ok(if is_id || has_tag { reference } else { reference + ":latest" })
}

/// Returns the path of the daemon's socket, given the values of the setting `docker.url` and of the
/// variable `DOCKER_HOST`.
fn socket_path(setting: Option<Value>, variable: Option<Value>) -> Result<String, FunctionError> {
    let url = setting.or(variable).filter(python::is_true);
    let url = url.as_ref().map_or("unix:///var/run/docker.sock".into(), python::text);
    let socket = url
        .strip_prefix("unix://")
        .ok_or("only Unix sockets are supported; set docker.url or DOCKER_HOST to a unix:// URL")
        .map_err(cannot("use", &url))?;
    Ok(format!("/{}", socket.trim_start_matches('/')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_takes_precedence_over_docker_host() {
        let path = |setting: Option<&str>, variable: Option<&str>| {
            socket_path(setting.map(Value::from), variable.map(Value::from))
                .unwrap_or_else(|error| error.to_string())
        };
        assert_eq!(path(None, None), "/var/run/docker.sock");
        assert_eq!(path(None, Some("unix:///a")), "/a");
        assert_eq!(path(Some("unix://b"), Some("tcp://a")), "/b");
        assert!(path(None, Some("tcp://a")).contains("set docker.url or DOCKER_HOST to a unix://"));
    }
}
