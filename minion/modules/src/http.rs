//! The function `http.query`, which sends one HTTP request with `curl`. The drivers of cloud
//! providers send their requests through [`send`] too.
//!
//! **Invariant.** The URL, the headers, the credentials and the body never appear on a command
//! line.

use crate::host::cannot;
use crate::limit::{Layer, Limit, Query};
use crate::python::{self, Encoding};
use crate::{
    Access, Args, ArgumentError, Function, FunctionError, FunctionResult, Host, Program,
    ProgramOutput,
};
use saltern_system::curl;
use saltern_wire::value::from_yaml;
use saltern_wire::{Decoder, Map, Value};
use serde_json::json;
use std::fs::File;
use std::io::Read;
use std::path::Path;

pub(crate) const FUNCTIONS: &[Function] =
    &[Function::writes("http.query", |host, args| query(host, args))];

pub(crate) const LIMITS: &[Limit] = &[
    Limit::arguments(&[
        "auth",
        "backend",
        "cert",
        "cookie_format",
        "cookie_jar",
        "cookies",
        "data_file",
        "data_render",
        "data_renderer",
        "decode_out",
        "formdata",
        "formdata_fieldname",
        "formdata_filename",
        "header_file",
        "header_render",
        "header_renderer",
        "headers_out",
        "opts",
        "persist_session",
        "session_cookie_jar",
        "template_dict",
        "test_url",
        "text_out",
    ])
    .of_functions(&["http.query"]),
    Limit::config(&["ca_bundle", "cert", "proxy_host"]).of_functions(&["http.query"]),
    Limit::check(changed_option).of_functions(&["http.query"]),
];

/// The options of every request. The timeouts and the number of redirects are Salt's. Like Salt,
/// `curl` ignores the proxies of the environment.
const CURL_OPTIONS: &str = "--disable --silent --show-error --globoff --noproxy * --proto \
                            =http,https --connect-timeout 20 --max-time 3600 --max-redirs 5 \
                            --config -";

/// The size of the largest body, which bounds the memory of the job.
const BODY_BYTES_MAX: u64 = 64 << 20;

/// The final response to a request, after any redirects.
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The text that follows the status code, such as `Not Found`.
    pub reason: String,
    /// The headers, with names such as `Content-Type`. Repeated values are joined with commas.
    pub headers: Map,
    /// The body, which may be empty.
    pub body: Vec<u8>,
}

impl Response {
    /// Reads the files that `curl` has written. Fails if they are missing or the body is too large.
    fn read(headers_path: &Path, body_path: &Path) -> Result<Self, FunctionError> {
        let dump = std::fs::read(headers_path).map_err(cannot("read", headers_path))?;
        let mut response =
            Self { status: 0, reason: String::new(), headers: Map::new(), body: Vec::new() };
        for line in String::from_utf8_lossy(&dump).lines() {
            if line.starts_with("HTTP/") {
                // Each status line begins another response.
                let mut words = line.splitn(3, ' ').skip(1);
                response.status = words.next().and_then(|code| code.parse().ok()).unwrap_or(0);
                response.reason = words.next().unwrap_or_default().trim().into();
                response.headers.clear();
            } else if let Some((name, value)) = line.split_once(':') {
                let name = capitalize_header(name);
                let value = match response.headers.get(&name).and_then(Value::as_str) {
                    Some(earlier) => format!("{earlier},{}", value.trim()),
                    None => value.trim().to_owned(),
                };
                response.headers.insert(name, value.into());
            }
        }

        // `curl` creates no file for some responses without a body.
        if let Ok(file) = File::open(body_path) {
            let mut limited = file.take(BODY_BYTES_MAX + 1);
            limited.read_to_end(&mut response.body).map_err(cannot("read", body_path))?;
        }
        if response.body.len() as u64 > BODY_BYTES_MAX {
            return Err(FunctionError::Failed(format!(
                "the response is larger than {BODY_BYTES_MAX} bytes; download it with file.managed"
            )));
        }
        Ok(response)
    }

    /// Returns the value of the header `Content-Type`. Salt takes a response without it for JSON.
    fn content_type(&self) -> &str {
        self.headers.get("Content-Type").and_then(Value::as_str).unwrap_or("application/json")
    }

    /// Returns the body as text. Fails if it is not valid in its character set, or in UTF-8 if the
    /// response names none.
    fn text(&self) -> Result<String, FunctionError> {
        let content_type = self.content_type().to_ascii_lowercase();
        let charset = content_type
            .split(';')
            .find_map(|parameter| parameter.trim().strip_prefix("charset="))
            .map(|charset| charset.trim_matches('"'))
            .filter(|charset| content_type.starts_with("text/") && *charset != "utf-8");

        let text = match charset {
            Some(_) => Encoding::named(charset).and_then(|encoding| encoding.decode(&self.body)),
            None => String::from_utf8(self.body.clone()).ok(),
        };
        text.ok_or_else(|| {
            FunctionError::Failed("the response is not text; download it with file.managed".into())
        })
    }
}

/// Returns an option of Salt's HTTP client to which the configuration gives another value than its
/// default.
fn changed_option(query: &Query<'_>) -> Option<String> {
    let defaults = [
        ("backend", "tornado"),
        ("http_connect_timeout", "20"),
        ("http_max_body", "107374182400"),
        ("http_request_timeout", "3600"),
        ("verify_ssl", "True"),
    ];
    let (name, _) = defaults.into_iter().find(|(name, default)| {
        let value = (query.lookup)(Layer::Config, name);
        value.is_some_and(|value| python::text(&value).trim_end_matches(".0") != *default)
    })?;
    Some(format!("http.query with the option '{name}' from the configuration"))
}

/// Implements `http.query`. As in Salt, a failed request returns a map with the key `error`.
fn query(host: &Host, args: &Args) -> FunctionResult {
    if args.flag("test", false)? {
        return Ok(json!({}).into());
    }

    let method = args.text("method")?.unwrap_or_else(|| "GET".into());
    let config = |directory: &Path| curl_config(args, &method, &directory.join("request"));
    let mut response = match send(host, args.text("ca_bundle")?.as_deref(), config)? {
        Ok(response) => response,
        Err(output) => {
            let mut failure = json!({"error": output.stderr});
            if args.flag("status", false)? {
                failure["status"] = 0.into();
            }
            return Ok(failure.into());
        }
    };

    if method == "HEAD" {
        // `curl` has written the headers in place of a body.
        response.body.clear();
    }
    Ok(to_value(&response, args)?.into())
}

/// Sends one request with `curl`. Returns the response, or the output of `curl` if there was none.
///
/// `config` returns the request as a configuration of `curl`. It gets a private directory for any
/// files that it needs. `ca_bundle` is a file of certificates to trust in place of the system's.
///
/// Fails if `config` fails, `curl` cannot be started, or the response cannot be read.
pub fn send(
    host: &Host,
    ca_bundle: Option<&str>,
    config: impl FnOnce(&Path) -> Result<String, FunctionError>,
) -> Result<Result<Response, ProgramOutput>, FunctionError> {
    // The directory is private, because the bodies may contain secrets.
    let directory = tempfile::Builder::new()
        .prefix("saltern-")
        .permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700))
        .tempdir()
        .map_err(cannot("write to", std::env::temp_dir()))?;
    let headers_path = directory.path().join("headers");
    let body_path = directory.path().join("body");

    let mut curl = Program::new("curl")
        .args(CURL_OPTIONS.split(' '))
        .args(["--max-filesize", &BODY_BYTES_MAX.to_string()])
        .args(["--dump-header", &headers_path.to_string_lossy()])
        .args(["--output", &body_path.to_string_lossy()])
        .stdin(config(directory.path())?);
    if let Some(ca_bundle) = ca_bundle {
        curl = curl.arg("--cacert").path_arg("", ca_bundle, Access::Open);
    }
    let output = host.query(&curl)?;

    // The exit codes 126 and 127 mean that `curl` could not be started.
    if matches!(output.retcode, 1..=125) {
        return Ok(Err(output));
    }
    output.checked()?;

    Response::read(&headers_path, &body_path).map(Ok)
}

/// Returns the configuration that makes `curl` send the request, and writes the request's body to
/// `data_path`.
fn curl_config(args: &Args, method: &str, data_path: &Path) -> Result<String, FunctionError> {
    let mut options = vec![("url", full_url(args)?)];
    let mut switches = Vec::new();

    let data = match args.get("data") {
        Some(Value::Object(fields)) => Some(encode_form(fields)),
        Some(_) | None => args.text("data")?,
    };
    let has_body = data.is_some() || method == "POST";
    if has_body {
        std::fs::write(data_path, data.unwrap_or_default()).map_err(cannot("write", data_path))?;
        options.push(("data-binary", format!("@{}", data_path.display())));
        if method != "POST" {
            // An empty value removes the type of forms, which Salt sets only for POST.
            options.push(("header", "Content-Type:".into()));
        }
    }

    // With `--request`, curl would repeat the method after a redirect that asks for GET. Such a
    // request therefore follows no redirects.
    match (method, has_body) {
        ("", _) => {
            return Err(ArgumentError("the method is empty; name one, such as GET".into()).into());
        }
        ("GET", false) | ("POST", _) => switches.push("location"),
        ("HEAD", false) => switches.extend(["location", "head"]),
        _ => options.push(("request", method.to_owned())),
    }

    let mut headers = args.mapping("header_dict")?;
    for header in args.texts("header_list")? {
        // Like Salt, cut the value at its first colon.
        if let [name, value, ..] = header.split(':').collect::<Vec<_>>()[..] {
            headers.insert(name.trim().into(), value.trim().into());
        }
    }
    let agent = args.text("agent")?.unwrap_or_else(|| "Saltern http.query()".into());
    headers.retain(|name, _| !name.eq_ignore_ascii_case("User-Agent"));
    headers.insert("User-Agent".into(), agent.into());
    options.extend(headers.iter().map(|(name, value)| curl::header(name, &python::text(value))));

    if let Some(username) = args.text("username")? {
        let password = args.text("password")?.unwrap_or_default();
        options.push(("user", format!("{username}:{password}")));
    }
    if !args.flag("verify_ssl", true)? {
        switches.push("insecure");
    }

    options.extend(switches.into_iter().map(|switch| (switch, String::new())));
    Ok(curl::config(&options)?)
}

/// Returns the argument `url`, with the argument `params` appended to its query.
fn full_url(args: &Args) -> Result<String, ArgumentError> {
    let url = args.required_text("url")?;
    if !url.starts_with("http://") && !url.starts_with("https://") {
        return Err(ArgumentError("the url must begin with http:// or https://".into()));
    }

    // A fragment is never sent to the server.
    let url = url.split('#').next().unwrap_or_default();
    let query = encode_form(&args.mapping("params")?);
    Ok(match (query.is_empty(), url.contains('?')) {
        (true, _) => url.to_owned(),
        (false, true) => format!("{url}&{query}"),
        (false, false) => format!("{url}?{query}"),
    })
}

/// Encodes `fields` as `application/x-www-form-urlencoded`.
pub fn encode_form(fields: &Map) -> String {
    let encode_byte = |byte: u8| match byte {
        b' ' => "+".to_owned(),
        _ if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => char::from(byte).into(),
        _ => format!("%{byte:02X}"),
    };
    let encode = |text: &str| text.bytes().map(encode_byte).collect::<String>();

    let pairs = fields
        .iter()
        .map(|(name, value)| format!("{}={}", encode(name), encode(&python::text(value))));
    pairs.collect::<Vec<_>>().join("&")
}

/// Returns the name of a header with a capital letter at the start of each word.
fn capitalize_header(name: &str) -> String {
    let mut capitalized = String::new();
    for character in name.chars() {
        let starts_word = capitalized.is_empty() || capitalized.ends_with('-');
        capitalized.push(if starts_word {
            character.to_ascii_uppercase()
        } else {
            character.to_ascii_lowercase()
        });
    }
    capitalized
}

/// Returns the parts of `response` that the arguments ask for. Fails if the body cannot be decoded.
fn to_value(response: &Response, args: &Args) -> Result<Value, FunctionError> {
    let body = response.text()?;
    if !(200..300).contains(&response.status) && args.flag("raise_error", true)? {
        let error = format!("HTTP {}: {}", response.status, response.reason);
        return Ok(json!({"status": response.status, "error": error, "body": body}));
    }

    let mut value = json!({"body": body});
    if args.flag("status", false)? {
        value["status"] = response.status.into();
    }
    if args.flag("headers", false)? {
        value["headers"] = Value::Object(response.headers.clone());
    }

    let mut returns_text = args.flag("text", false)?;
    if args.flag("decode", false)? {
        let detected = ["xml", "json", "yaml"]
            .into_iter()
            .find(|format| response.content_type().contains(format));
        let requested = args.text("decode_type")?.filter(|format| format != "auto");
        let invalid = |cause: String| {
            FunctionError::Failed(format!("cannot decode the body of the response: {cause}"))
        };

        match requested.as_deref().or(detected).unwrap_or("plain") {
            "plain" => returns_text = true,
            "json" => {
                let data = Decoder::RETURN.json::<Value>(&body);
                value["dict"] = data.map_err(|cause| invalid(cause.to_string()))?;
            }
            "yaml" => {
                value["dict"] = from_yaml(&body).map_err(|cause| invalid(cause.to_string()))?
            }
            other => return Err(invalid(format!("'{other}' is not one of json, yaml and plain"))),
        }
    }

    if returns_text {
        value["text"] = body.into();
    }
    Ok(value)
}
