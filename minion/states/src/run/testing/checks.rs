//! The entries in the `check` section of a state test file.
//!
//! Each entry probes the host with `port.open`, `http.get` or any execution function. An entry with
//! `within` is retried until it passes or that time is up.

use saltern_modules::{self as modules, HostMut, Invocation, Program};
use saltern_sls::data::from_json;
use saltern_wire::catalog::{self, Flag};
use saltern_wire::{Map, Value};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::fmt;
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// The pause between two attempts of a check that has `within`.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The time that one attempt of a port or HTTP check waits for the server.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// One entry of a test file's `check` section: a condition that must hold on the host.
#[derive(Deserialize)]
#[serde(try_from = "Map")]
pub(super) struct Check {
    probe: Probe,
    /// The time for which a failing check is retried. Zero means a single attempt.
    within: Duration,
}

/// The way in which a check inspects the host.
enum Probe {
    Port(PortProbe),
    Http(HttpProbe),
    /// A call of the execution function with this name.
    Function(String, FunctionProbe),
}

/// The arguments of `port.open`, which passes if a TCP connection succeeds. The host defaults to
/// `localhost`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PortProbe {
    port: u16,
    host: Option<String>,
}

/// The arguments of `http.get`: the URL, the expected status (200 by default), and text that the
/// body must contain.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HttpProbe {
    url: String,
    status: Option<u16>,
    contains: Option<String>,
}

/// The arguments for an execution function, and the expectations about its return value.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct FunctionProbe {
    args: Vec<Value>,
    kwargs: Map,
    equals: Option<Value>,
    contains: Option<String>,
}

impl TryFrom<Map> for Check {
    type Error = String;

    /// Parses one entry of the `check` section, which maps a single probe name to its arguments.
    fn try_from(entry: Map) -> Result<Self, String> {
        let Ok([(name, value)]) = <[_; 1]>::try_from(Vec::from_iter(entry)) else {
            return Err("each check must be one name with its arguments; put a dash before each \
                        check"
                .into());
        };

        // Expand the short forms, such as `port.open: 80`, to named fields.
        let mut fields = match (name.as_str(), value) {
            (_, fields @ Value::Object(_)) => fields,
            ("port.open", port) => json!({"port": port}),
            ("http.get", url) => json!({"url": url}),
            (_, args @ Value::Array(_)) => json!({"args": args}),
            (_, Value::Null) => json!({}),
            (_, argument) => json!({"args": [argument]}),
        };

        // `within` applies to every kind of probe. The remaining fields belong to the probe.
        let within = fields
            .as_object_mut()
            .and_then(|fields| fields.shift_remove("within"))
            .unwrap_or(json!("0s"));
        let duration = within
            .as_str()
            .and_then(|text| text.parse::<jiff::SignedDuration>().ok()?.try_into().ok());

        let probe = match name.as_str() {
            "port.open" => Probe::Port(parse_fields(&name, fields)?),
            "http.get" => Probe::Http(parse_fields(&name, fields)?),
            _ => Probe::Function(name.clone(), parse_fields(&name, fields)?),
        };

        Ok(Self {
            probe,
            within: duration.ok_or_else(|| {
                format!("{name}: invalid duration {within} for `within`; use a form such as 5s")
            })?,
        })
    }
}

fn parse_fields<T: DeserializeOwned>(name: &str, fields: Value) -> Result<T, String> {
    serde_json::from_value(fields).map_err(|error| format!("{name}: {error}"))
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.probe {
            Probe::Port(PortProbe { port, .. }) => write!(f, "port.open {port}"),
            Probe::Http(HttpProbe { url, .. }) => {
                write!(f, "http.get {}", modules::host::without_password(url))
            }
            Probe::Function(name, FunctionProbe { args, .. }) => {
                f.write_str(name)?;
                args.iter().try_for_each(|argument| write!(f, " {}", text(argument)))
            }
        }
    }
}

impl Check {
    /// Repeats the check until it passes or its `within` time is up.
    ///
    /// Fails with the error of the last attempt.
    pub(super) fn run(&self, host: &HostMut) -> Result<(), String> {
        let clock = &host.context.clock;
        let deadline = clock.monotonic().saturating_add(self.within);
        loop {
            let result = match &self.probe {
                Probe::Port(port) => port.connect().map_err(|error| error.to_string()),
                Probe::Http(http) => http.get(host),
                Probe::Function(name, function) => function.call(name, host),
            };

            // Sleep inside `change`, which makes the next attempt read the host again instead of
            // using cached results.
            if result.is_ok()
                || clock.monotonic() >= deadline
                || host.change(|| host.sleep(RETRY_PAUSE)).is_err()
            {
                return result;
            }
        }
    }
}

impl PortProbe {
    /// Tries each address of the host until a TCP connection succeeds.
    fn connect(&self) -> std::io::Result<()> {
        let mut result = Err(std::io::ErrorKind::AddrNotAvailable.into());
        for address in (self.host.as_deref().unwrap_or("localhost"), self.port).to_socket_addrs()? {
            result =
                result.or_else(|_| TcpStream::connect_timeout(&address, ATTEMPT_TIMEOUT).map(drop));
        }
        result
    }
}

impl HttpProbe {
    /// Fetches the URL with `curl`, and checks the response's status and body.
    fn get(&self, host: &HostMut) -> Result<(), String> {
        // `-q` ignores `.curlrc`, `-g` turns off URL globbing, and `-sS` prints errors but no
        // progress. Only HTTP and HTTPS are allowed, and local addresses bypass any proxy.
        let curl = Program::new("curl").args([
            "-q",
            "-gsS",
            "--proto",
            "=http,https",
            "--noproxy",
            "localhost,127.0.0.1,::1",
        ]);

        // `-m` limits the time. `-w` appends the status code to the body, on a line of its own.
        let curl = curl.args([
            "-m",
            &ATTEMPT_TIMEOUT.as_secs().to_string(),
            "-w",
            "\n%{http_code}",
            "--url",
            &self.url,
        ]);

        let stdout = host
            .query(&curl)
            .and_then(|output| output.checked())
            .map_err(|failure| failure.to_string())?;
        let (body, status) = stdout.rsplit_once('\n').unwrap_or(("", &stdout));
        if status.parse() != Ok(self.status.unwrap_or(200)) {
            return Err(format!(
                "unexpected HTTP status {status} from the URL that this check requests"
            ));
        }

        require_substring(body, self.contains.as_deref())
    }
}

impl FunctionProbe {
    /// Calls the execution function `name` and checks its result against `equals` and `contains`.
    ///
    /// Without `equals`, a command must exit with 0, and any other function must succeed and return
    /// a truthy value.
    fn call(&self, name: &str, host: &HostMut) -> Result<(), String> {
        let mut call = Invocation {
            function: name.into(),
            arguments: self.args.clone(),
            keywords: self.kwargs.clone(),
        };

        // A check is not a template, so its commands get a shell as on the command line.
        if catalog::has(name, Flag::NoShellWhenIndirect) {
            call.keywords.entry("python_shell").or_insert(true.into());
        }

        let returned = modules::call(host, &call).map_err(|failure| failure.to_string())?;
        let passed = match &self.equals {
            // Compare as text too, because a command returns text where the YAML has a number.
            Some(expected) => returned.value == *expected || returned.value == text(expected),
            None if name == "cmd.retcode" => returned.value == 0,
            None if name.starts_with("cmd.run") || name == "cmd.shell" => returned.retcode == 0,
            None => returned.retcode == 0 && from_json(&returned.value, false).is_true(),
        };

        if !passed {
            return Err(format!(
                "the check failed: the function returned '{}' with retcode {}, which is not the \
                 expected result",
                text(&returned.value),
                returned.retcode
            ));
        }

        require_substring(&text(&returned.value), self.contains.as_deref())
    }
}

/// Fails if `expected` is given and `text` does not contain it.
fn require_substring(text: &str, expected: Option<&str>) -> Result<(), String> {
    expected.filter(|expected| !text.contains(expected)).map_or(Ok(()), |expected| {
        Err(format!("the output does not contain {expected:?}, which this check expects"))
    })
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
