//! The entries of `check` in a test file: `port.open`, `http.get`, or any execution function.

use saltern_modules::{self as modules, HostMut, Invocation, Program};
use saltern_sls::data::from_json;
use saltern_wire::{Map, Value};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::fmt;
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// Time between two tries of a check that has `within`.
const PAUSE: Duration = Duration::from_millis(200);

/// How long one try waits for a server.
const PATIENCE: Duration = Duration::from_secs(10);

/// One thing that has to hold on a host.
#[derive(Deserialize)]
#[serde(try_from = "Map")]
pub(super) struct Check {
    probe: Probe,
    /// How long it may take until it holds.
    within: Duration,
}

enum Probe {
    Port(Port),
    Http(Http),
    Function(String, Function),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Port {
    port: u16,
    host: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Http {
    url: String,
    status: Option<u16>,
    contains: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Function {
    args: Vec<Value>,
    kwargs: Map,
    equals: Option<Value>,
    contains: Option<String>,
}

impl TryFrom<Map> for Check {
    type Error = String;

    fn try_from(entry: Map) -> Result<Self, String> {
        let Ok([(name, value)]) = <[_; 1]>::try_from(Vec::from_iter(entry)) else {
            return Err("a check is one name with its arguments: put a dash before each".into());
        };

        let mut fields = match (name.as_str(), value) {
            (_, fields @ Value::Object(_)) => fields,
            ("port.open", port) => json!({"port": port}),
            ("http.get", url) => json!({"url": url}),
            (_, args @ Value::Array(_)) => json!({"args": args}),
            (_, Value::Null) => json!({}),
            (_, argument) => json!({"args": [argument]}),
        };

        let within = fields
            .as_object_mut()
            .and_then(|fields| fields.shift_remove("within"))
            .unwrap_or(json!("0s"));
        let span = within
            .as_str()
            .and_then(|text| text.parse::<jiff::SignedDuration>().ok()?.try_into().ok());
        let probe = match name.as_str() {
            "port.open" => Probe::Port(read(&name, fields)?),
            "http.get" => Probe::Http(read(&name, fields)?),
            _ => Probe::Function(name.clone(), read(&name, fields)?),
        };
        Ok(Self {
            probe,
            within: span
                .ok_or_else(|| format!("{name}: within {within} is no span of time, such as 5s"))?,
        })
    }
}

fn read<T: DeserializeOwned>(name: &str, fields: Value) -> Result<T, String> {
    serde_json::from_value(fields).map_err(|error| format!("{name}: {error}"))
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.probe {
            Probe::Port(Port { port, .. }) => write!(f, "port.open {port}"),
            Probe::Http(Http { url, .. }) => {
                write!(f, "http.get {}", modules::host::without_password(url))
            }
            Probe::Function(name, Function { args, .. }) => {
                f.write_str(name)?;
                args.iter().try_for_each(|argument| write!(f, " {}", text(argument)))
            }
        }
    }
}

impl Check {
    /// Tries until it holds or its time is over. The error is what the last try found.
    pub(super) fn run(&self, host: &HostMut) -> Result<(), String> {
        let clock = &host.context.clock;
        let deadline = clock.monotonic().saturating_add(self.within);
        loop {
            let result = match &self.probe {
                Probe::Port(port) => port.connect().map_err(|error| error.to_string()),
                Probe::Http(http) => http.get(host),
                Probe::Function(name, function) => function.call(name, host),
            };

            // As a change, so that the next try reads the host anew.
            if result.is_ok()
                || clock.monotonic() >= deadline
                || host.change(|| host.sleep(PAUSE)).is_err()
            {
                return result;
            }
        }
    }
}

impl Port {
    fn connect(&self) -> std::io::Result<()> {
        let mut result = Err(std::io::ErrorKind::AddrNotAvailable.into());
        for address in (self.host.as_deref().unwrap_or("localhost"), self.port).to_socket_addrs()? {
            result = result.or_else(|_| TcpStream::connect_timeout(&address, PATIENCE).map(drop));
        }
        result
    }
}

impl Http {
    fn get(&self, host: &HostMut) -> Result<(), String> {
        let curl = Program::new("curl").args([
            "-q",
            "-gsS",
            "--proto",
            "=http,https",
            "--noproxy",
            "localhost,127.0.0.1,::1",
        ]);

        let curl = curl.args([
            "-m",
            &PATIENCE.as_secs().to_string(),
            "-w",
            "\n%{http_code}",
            "--url",
            &self.url,
        ]);

        let printed = host
            .query(&curl)
            .and_then(|ran| ran.checked())
            .map_err(|failure| failure.to_string())?;
        let (body, status) = printed.rsplit_once('\n').unwrap_or(("", &printed));
        if status.parse() != Ok(self.status.unwrap_or(200)) {
            return Err(format!("the status is {status}"));
        }

        contains(body, self.contains.as_deref())
    }
}

impl Function {
    /// Without `equals` and `contains`, a command has to succeed, and any other function to return
    /// something true.
    fn call(&self, name: &str, host: &HostMut) -> Result<(), String> {
        let call = Invocation {
            function: name.into(),
            arguments: self.args.clone(),
            keywords: self.kwargs.clone(),
        };

        let returned = modules::call(host, &call).map_err(|failure| failure.to_string())?;
        let holds = match &self.equals {
            // A command prints text, where YAML reads a number.
            Some(wanted) => returned.value == *wanted || returned.value == text(wanted),
            None if name == "cmd.retcode" => returned.value == 0,
            None if name.starts_with("cmd.run") || name == "cmd.shell" => returned.retcode == 0,
            None => returned.retcode == 0 && from_json(&returned.value, false).is_true(),
        };

        if !holds {
            return Err(format!(
                "it returned '{}' with retcode {}",
                text(&returned.value),
                returned.retcode
            ));
        }

        contains(&text(&returned.value), self.contains.as_deref())
    }
}

fn contains(text: &str, wanted: Option<&str>) -> Result<(), String> {
    wanted
        .filter(|wanted| !text.contains(wanted))
        .map_or(Ok(()), |wanted| Err(format!("the answer lacks {wanted:?}")))
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
