//! Requests to the daemon's socket, by the program `curl`. Their bodies hold the environments of
//! containers, and stand on no command line.

use saltern_host::host::cannot;
use saltern_host::words::word;
use saltern_host::{Args, ArgumentError, FunctionError, Host, HostMut, Program, python};
use serde_json::Value;
use std::time::Duration;

const CURL: &str = r"curl --disable --silent --show-error --globoff --noproxy * --write-out \n%{http_code} --config -";

/// How long a question may take. A change takes as long as a container may need to stop.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Daemon {
    socket: String,
    timeout: Duration,
}

impl Daemon {
    /// The one that the setting `docker.url` names, or the host's own.
    pub(super) fn new(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let url = host
            .tree()
            .option("docker.url")?
            .as_ref()
            .map_or("unix:///var/run/docker.sock".into(), python::text);
        let socket = url
            .strip_prefix("unix://")
            .ok_or("docker.url has to begin with unix://")
            .map_err(cannot("use", &url))?;
        let timeout = args.seconds("client_timeout")?.unwrap_or(TIMEOUT);
        Ok(Self { socket: format!("/{}", socket.trim_start_matches('/')), timeout })
    }

    /// The daemon takes a name that it does not know for the beginning of an id: `db` would find
    /// another container.
    pub(super) fn container(
        &self,
        host: &Host,
        name: &str,
    ) -> Result<Option<Value>, FunctionError> {
        Ok(self
            .get(host, &format!("/containers/{name}/json"))?
            .filter(|found| is_named(found, name)))
    }

    pub(super) fn network(&self, host: &Host, name: &str) -> Result<Option<Value>, FunctionError> {
        Ok(self.get(host, &format!("/networks/{name}"))?.filter(|found| is_named(found, name)))
    }

    pub(super) fn image(
        &self,
        host: &Host,
        reference: &str,
    ) -> Result<Option<Value>, FunctionError> {
        self.get(host, &format!("/images/{reference}/json"))
    }

    /// `None` if the daemon has no such thing.
    pub(super) fn get(&self, host: &Host, path: &str) -> Result<Option<Value>, FunctionError> {
        let (status, body) = self.request(host, "GET", path, &Value::Null)?;
        (status != 404).then(|| checked(status, body)).transpose()
    }

    pub(super) fn post(
        &self,
        host: &HostMut,
        path: &str,
        body: &Value,
    ) -> Result<Value, FunctionError> {
        self.request(host, "POST", path, body).and_then(|(status, body)| checked(status, body))
    }

    /// What is not there counts as deleted.
    pub(super) fn delete(&self, host: &HostMut, path: &str) -> Result<(), FunctionError> {
        let (status, body) = self.request(host, "DELETE", path, &Value::Null)?;
        if status == 404 { Ok(()) } else { checked(status, body).map(drop) }
    }

    /// Docker's own client, for what is the client's work: the credentials of registries, and the
    /// context of a build.
    pub(super) fn client(&self, host: &Host) -> Program {
        host.tool("docker").arg(format!("--host=unix://{}", self.socket))
    }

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
            // Within quotes, curl reads the escapes that JSON has for a text of JSON.
            curl = curl.stdin(format!(
                "header = \"Content-Type: application/json\"\ndata-raw = {}\n",
                Value::from(body.to_string())
            ));
        }

        let answer = host.output(&curl.timeout((method == "GET").then_some(self.timeout)));
        let answer = answer.map_err(cannot("reach the Docker daemon at", &self.socket))?;
        let (body, status) = answer.rsplit_once('\n').unwrap_or(("", &answer));
        Ok((
            status.parse().map_err(cannot("understand", "curl"))?,
            body.parse().unwrap_or_else(|_| body.trim().into()),
        ))
    }
}

fn checked(status: u16, body: Value) -> Result<Value, FunctionError> {
    if matches!(status, 200..300 | 304) {
        return Ok(body);
    }
    Err(FunctionError::Failed(format!(
        "Docker answers {status}: {}",
        python::text(body.get("message").unwrap_or(&body))
    )))
}

/// Digits of an id as Docker abbreviates it.
pub(super) const SHORT_ID_LEN: usize = 12;

fn is_named(found: &Value, name: &str) -> bool {
    python::text(&found["Name"]).trim_start_matches('/') == name
        || name.len() >= SHORT_ID_LEN && id(found).starts_with(name)
}

pub(super) fn id(found: &Value) -> &str {
    found["Id"].as_str().unwrap_or_default()
}

/// The name of a container or network, fit for a URL.
pub(super) fn name(given: &str) -> Result<String, ArgumentError> {
    word("a name in Docker", given, if given.starts_with('.') { "_-" } else { "._-" })
}

/// An image with its tag or digest, or its id, fit for a URL.
pub(super) fn reference(given: &str) -> Result<String, ArgumentError> {
    let reference = word("an image", given, "._-/:@")?;
    if reference.split('/').any(|part| part.is_empty() || part.starts_with('.')) {
        return Err(ArgumentError(format!(
            "{given} is no reference to an image, as library/debian:12 is"
        )));
    }

    let is_id =
        reference.len() >= SHORT_ID_LEN && reference.chars().all(|digit| digit.is_ascii_hexdigit());
    let has_tag = reference.rsplit('/').next().is_some_and(|last| last.contains(':'));
    Ok(if is_id || has_tag { reference } else { reference + ":latest" })
}
