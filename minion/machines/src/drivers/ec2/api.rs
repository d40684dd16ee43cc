//! EC2's Query API: credentials, signed requests, and answers in XML.
//!
//! Parameters and answers are JSON values here. `curl` computes the signatures.

use crate::driver::DriverError;
use crate::drivers::remote::{self, Cache, Request, Trust, items, text};
use crate::settings::{ConfigError, Settings};
use saltern_modules::Host;
use saltern_modules::http::{Response, encode_form};
use saltern_wire::{Decoder, Map, Value};
use serde::Deserialize;

const API_VERSION: &str = "2016-11-15";

/// The value of `id` or `key` that selects the IAM role of the cloud minion's own instance.
const INSTANCE_ROLE: &str = "use-instance-role-credentials";

/// The error codes with which EC2 rejects a request that may succeed later. An instance that was
/// just listed is "not found" only while its id spreads through the region.
const TEMPORARY_CODES: &[&str] = &[
    "IncorrectInstanceState",
    "InsufficientInstanceCapacity",
    "InvalidInstanceID.NotFound",
    "RequestExpired",
    "RequestLimitExceeded",
    "RequestResourceCountExceeded",
    "Throttling",
    "ThrottlingException",
];

/// A client for one region of one account.
pub(super) struct Api {
    pub region: String,
    url: String,
    metadata_url: String,
    /// The provider's access key, or `None` if it uses the instance's role.
    access_key: Option<Credentials>,
    role_credentials: Cache<(), Credentials>,
    lookups: Cache<String, Vec<Value>>,
}

/// An access key, with the field names of the instance metadata service.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Credentials {
    access_key_id: String,
    secret_access_key: String,
    token: Option<String>,
}

/// A failed request.
#[derive(Debug)]
pub(super) struct Failure {
    /// EC2's error code, such as `AuthFailure`. It is empty if EC2 has sent none.
    pub code: String,
    pub error: DriverError,
}

impl From<DriverError> for Failure {
    fn from(error: DriverError) -> Self {
        Self { code: String::new(), error }
    }
}

impl Api {
    /// Creates a client from the settings of a provider.
    pub fn new(provider: &Settings) -> Result<Self, ConfigError> {
        let get = |key, default: &str| {
            provider.get::<String>(key).map(|value| value.unwrap_or_else(|| default.into()))
        };
        let region = get("location", "us-east-1")?;
        let domain = get("service_url", "amazonaws.com")?;
        let endpoint = get("endpoint", &format!("ec2.{region}.{domain}"))?;

        let access_key_id: String = provider.require("id")?;
        let secret_access_key: String = provider.require("key")?;
        let has_key = access_key_id != INSTANCE_ROLE && secret_access_key != INSTANCE_ROLE;

        Ok(Self {
            region,
            url: if endpoint.contains("://") { endpoint } else { format!("https://{endpoint}") },
            metadata_url: get("metadata_endpoint", "http://169.254.169.254")?,
            access_key: has_key.then_some(Credentials {
                access_key_id,
                secret_access_key,
                token: None,
            }),
            role_credentials: Cache::new(),
            lookups: Cache::new(),
        })
    }

    /// Sends a request that changes something, and repeats it a few times while EC2 throttles it.
    ///
    /// By default, EC2 starts two instances a second. Without these pauses, a large map would use
    /// up the attempts of its machines.
    pub fn change(&self, host: &Host, action: &str, parameters: &Value) -> Result<Value, Failure> {
        remote::retry(host, || match self.call(host, action, parameters) {
            Err(failure) if failure.code == "RequestLimitExceeded" => Err(failure.error),
            result => Ok(result),
        })?
    }

    /// Sends the request `action` once, and returns the answer.
    fn call(&self, host: &Host, action: &str, parameters: &Value) -> Result<Value, Failure> {
        let Credentials { access_key_id, secret_access_key, token } = self.credentials(host)?;

        let mut form = Map::new();
        form.insert("Action".into(), action.into());
        form.insert("Version".into(), API_VERSION.into());
        flatten("", parameters, &mut form);

        let mut request = Request::new("POST", &self.url)
            .option("aws-sigv4", format!("aws:amz:{}:ec2", self.region))
            .option("user", format!("{access_key_id}:{secret_access_key}"))
            .option("data-raw", encode_form(&form));
        if let Some(token) = &token {
            request = request.header("X-Amz-Security-Token", token);
        }
        let response = request.send(host, &Trust::default())?;

        // An error message can quote any part of the request.
        let token = token.unwrap_or_default();
        parse_answer(action, &response, &[&access_key_id, &token, text(&parameters["UserData"])])
    }

    /// Returns the items in the element `set` of all pages of the listing `action`.
    pub fn describe(
        &self,
        host: &Host,
        action: &str,
        set: &str,
        mut parameters: Value,
    ) -> Result<Vec<Value>, DriverError> {
        // Fetching credentials has repetitions of its own, which must not be multiplied.
        self.credentials(host)?;

        remote::all_pages(|marker| {
            parameters["NextToken"] = marker.into();
            let page = remote::retry(host, || {
                self.call(host, action, &parameters).map_err(|failure| failure.error)
            })?;
            Ok((items(&page[set]).to_vec(), page["nextToken"].as_str().map(Into::into)))
        })
    }

    /// Does the same as [`Api::describe`], but asks only once in each job.
    pub fn look_up(
        &self,
        host: &Host,
        action: &str,
        set: &str,
        parameters: Value,
    ) -> Result<Vec<Value>, DriverError> {
        let key = format!("{action} {parameters}");
        self.lookups.get(key, || self.describe(host, action, set, parameters))
    }

    /// Returns the credentials with which requests are signed.
    fn credentials(&self, host: &Host) -> Result<Credentials, DriverError> {
        match &self.access_key {
            Some(credentials) => Ok(credentials.clone()),
            None => self.role_credentials.get((), || remote::retry(host, || self.fetch_role(host))),
        }
    }

    /// Fetches temporary credentials from version 2 of the instance metadata service.
    fn fetch_role(&self, host: &Host) -> Result<Credentials, DriverError> {
        const NO_ROLE: &str = "the instance metadata service has no credentials; attach an IAM \
                               role to the cloud minion's instance";
        let base = self.metadata_url.trim_end_matches('/');
        let fetch = |method, path: &str, header, value: &str| {
            let response = Request::new(method, &format!("{base}/latest/{path}"))
                .option("max-time", "5")
                .header(header, value)
                .send(host, &Trust::default())?;
            if response.status != 200 {
                return Err(remote::failure(&response, Some(NO_ROLE), &[]));
            }
            Ok(String::from_utf8_lossy(&response.body).trim().to_owned())
        };

        let session = fetch("PUT", "api/token", "X-aws-ec2-metadata-token-ttl-seconds", "60")?;
        let get = |path: &str| fetch("GET", path, "X-aws-ec2-metadata-token", &session);
        let role = get("meta-data/iam/security-credentials/")?;
        let document = get(&format!("meta-data/iam/security-credentials/{role}"))?;
        Decoder::RETURN.json(&document).map_err(|_| DriverError::Refused(NO_ROLE.into()))
    }
}

/// Adds `value` to `form` in the notation of the Query API, as in `Filter.1.Name`. Null values are
/// left out.
pub(super) fn flatten(name: &str, value: &Value, form: &mut Map) {
    match value {
        Value::Null => {}
        Value::Object(fields) => {
            for (field, value) in fields {
                flatten(format!("{name}.{field}").trim_start_matches('.'), value, form);
            }
        }
        Value::Array(values) => {
            for (index, value) in values.iter().enumerate() {
                flatten(&format!("{name}.{}", index + 1), value, form);
            }
        }
        Value::String(_) => {
            form.insert(name.into(), value.clone());
        }
        Value::Bool(_) | Value::Number(_) => {
            form.insert(name.into(), value.to_string().into());
        }
    }
}

/// Returns the content of EC2's answer to `action`.
///
/// Fails for any other document, so that a proxy's page never counts as an empty listing.
pub(super) fn parse_answer(
    action: &str,
    response: &Response,
    secrets: &[&str],
) -> Result<Value, Failure> {
    let body = String::from_utf8_lossy(&response.body);
    let Ok(document) = roxmltree::Document::parse(body.trim()) else {
        return Err(remote::failure(response, None, &[]).into());
    };
    let root = document.root_element();
    if response.status == 200 && root.tag_name().name() == format!("{action}Response") {
        return Ok(to_value(root));
    }

    let field = |name| root.descendants().find(|node| node.tag_name().name() == name)?.text();
    let code = field("Code").unwrap_or_default();
    let explanation = field("Message").map(|message| format!("{code}: {message}"));
    let mut error = remote::failure(response, explanation.as_deref(), secrets);
    if TEMPORARY_CODES.contains(&code) {
        error = DriverError::Unavailable(error.to_string());
    }
    Err(Failure { code: code.into(), error })
}

/// Converts an element to a list if it consists of `item`s, and otherwise to a map or a string. An
/// empty element becomes null.
fn to_value(element: roxmltree::Node<'_, '_>) -> Value {
    let children = element.children().filter(roxmltree::Node::is_element);
    match element.first_element_child() {
        None => element.text().filter(|text| !text.trim().is_empty()).into(),
        Some(first) if first.tag_name().name() == "item" => children.map(to_value).collect(),
        Some(_) => children.map(|child| (child.tag_name().name(), to_value(child))).collect(),
    }
}
