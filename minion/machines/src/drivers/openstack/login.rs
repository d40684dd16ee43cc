//! Reads the credentials of an OpenStack provider, and logs in at version 3 of Keystone.
//!
//! **Invariant.** No message quotes a password, or a line of `clouds.yaml`.

use super::session::{Session, parse_answer};
use crate::driver::DriverError;
use crate::drivers::remote::{self, Request, Trust, items, text};
use crate::settings::{ConfigError, Settings};
use saltern_modules::{Host, python};
use saltern_salt_config::cloud::first_word;
use saltern_wire::value::from_yaml;
use saltern_wire::{Map, Value};
use serde_json::json;

/// The files in which the key `cloud` is looked up. The first one that exists is used.
const CLOUDS_FILES: [&str; 2] = ["/etc/openstack/clouds.yaml", "/etc/openstack/clouds.yml"];

/// The keys that both a provider and an entry of `clouds.yaml` can have.
const LOGIN_KEYS: &[&str] =
    &["auth", "auth_type", "cacert", "identity_api_version", "interface", "region_name", "verify"];

/// The fields of `auth` for a login with a password.
const PASSWORD_FIELDS: &[&str] = &[
    "auth_url",
    "username",
    "user_id",
    "password",
    "project_name",
    "project_id",
    "user_domain_name",
    "user_domain_id",
    "project_domain_name",
    "project_domain_id",
];

/// The fields of `auth` for a login with an application credential.
const APPLICATION_FIELDS: &[&str] =
    &["auth_url", "application_credential_id", "application_credential_secret"];

/// The information that is needed to log in and to choose endpoints.
pub(super) struct Login {
    url: String,
    /// The body of the request for a token.
    request: Value,
    /// The password, or the secret of the application credential.
    secret: String,
    region: Option<String>,
    interface: String,
    trust: Trust,
}

impl Login {
    /// Validates the [`LOGIN_KEYS`] in `settings`.
    pub fn new(settings: &Settings) -> Result<Self, ConfigError> {
        let Some(auth) = settings.value("auth").and_then(Value::as_object) else {
            return Err(settings.error("auth", "this key is required, and must be a map"));
        };
        let field = |name: &str| auth.get(name).filter(|value| !value.is_null()).map(python::text);
        let require = |name: &str| {
            field(name).ok_or_else(|| settings.error("auth", format!("{name} is required")))
        };

        let is_application = match settings.get::<String>("auth_type")?.as_deref() {
            None => auth.contains_key("application_credential_secret"),
            Some("password" | "v3password") => false,
            Some("v3applicationcredential") => true,
            Some(other) => {
                let problem = remote::unsupported(other, &["password", "v3applicationcredential"]);
                return Err(settings.error("auth_type", problem));
            }
        };
        let known = if is_application { APPLICATION_FIELDS } else { PASSWORD_FIELDS };
        if let Some(name) = auth.keys().find(|name| !known.contains(&name.as_str())) {
            return Err(settings.error("auth", remote::unsupported(first_word(name), known)));
        }
        if settings.get::<String>("identity_api_version")?.is_some_and(|version| version != "3") {
            return Err(settings.error("identity_api_version", "only version 3 is supported"));
        }

        // A user or a project is identified by its id, or by its name within a domain.
        let identify = |kind: &str, name_field: &str| {
            if let Some(id) = field(&format!("{kind}_id")) {
                return Ok(json!({"id": id}));
            }
            let domain_id = field(&format!("{kind}_domain_id"));
            let domain = match (domain_id, field(&format!("{kind}_domain_name"))) {
                (Some(id), _) => json!({"id": id}),
                (None, Some(name)) => json!({"name": name}),
                (None, None) => json!({"id": "default"}),
            };
            require(name_field).map(|name| json!({"name": name, "domain": domain}))
        };

        let secret =
            require(if is_application { "application_credential_secret" } else { "password" })?;
        let request = if is_application {
            let credential = json!({"id": require("application_credential_id")?, "secret": secret});
            let method = "application_credential";
            json!({"identity": {"methods": [method], method: credential}})
        } else {
            let mut user = identify("user", "username")?;
            user["password"] = secret.as_str().into();
            json!({
                "identity": {"methods": ["password"], "password": {"user": user}},
                "scope": {"project": identify("project", "project_name")?},
            })
        };

        let url = require("auth_url")?;
        if !url.starts_with("https://") && !url.starts_with("http://") {
            return Err(settings.error("auth", "auth_url must begin with https:// or http://"));
        }
        Ok(Self {
            url: format!("{}/v3/auth/tokens", url.trim_end_matches('/').trim_end_matches("/v3")),
            request: json!({"auth": request}),
            secret,
            region: settings.get("region_name")?,
            interface: settings.get("interface")?.unwrap_or_else(|| "public".into()),
            trust: Trust {
                ca_file: settings.get("cacert")?,
                is_insecure: settings.get("verify")? == Some(false),
            },
        })
    }

    /// Reads the entry `cloud` of `clouds.yaml`. The keys of `provider` take precedence, and so
    /// does each field of its `auth`.
    pub fn from_file(host: &Host, cloud: &str, provider: &Settings) -> Result<Self, DriverError> {
        let path = CLOUDS_FILES.into_iter().find(|path| host.is_file(path));
        let path = path.unwrap_or(CLOUDS_FILES[0]);
        let error = |problem: &str| provider.error("cloud", format!("{path} {problem}"));

        let content = host.read_text(path)?.ok_or_else(|| error("does not exist"))?;
        let file = from_yaml(&content).map_err(|_| error("is not valid YAML"))?;
        let entry = file["clouds"][cloud].as_object().cloned();
        let mut entry: Map = entry.ok_or_else(|| error(&format!("has no cloud {cloud:?}")))?;

        let place = format!("cloud {cloud} in {path}");
        if let Some(key) = entry.keys().find(|key| !LOGIN_KEYS.contains(&key.as_str())) {
            return Err(ConfigError::new(place, remote::unsupported(key, LOGIN_KEYS)).into());
        }
        for &key in LOGIN_KEYS {
            let Some(value) = provider.value(key).cloned() else { continue };
            match (entry.entry(key).or_insert(Value::Null), value) {
                (Value::Object(fields), Value::Object(overrides)) => fields.extend(overrides),
                (slot, value) => *slot = value,
            }
        }
        Ok(Self::new(&Settings::new(place, entry))?)
    }

    /// Requests a token and the catalog of services.
    pub fn open(&self, host: &Host) -> Result<Session, DriverError> {
        let request = Request::new("POST", &self.url).json(&self.request);
        let (token, answer) = remote::retry(host, || {
            let response = request.send(host, &self.trust)?;
            let answer = parse_answer(&response, &[&self.secret])?;
            let token = response.headers.get("X-Subject-Token");
            let token = token.ok_or_else(|| remote::failure(&response, None, &[]))?;
            Ok((text(token).to_owned(), answer))
        })?;

        let mut endpoints = Vec::new();
        for service in items(&answer["token"]["catalog"]) {
            for endpoint in items(&service["endpoints"]) {
                let region = text(&endpoint["region_id"]);
                let is_in_region = self.region.as_ref().is_none_or(|wanted| wanted == region);
                if is_in_region && endpoint["interface"] == self.interface {
                    endpoints.push((text(&service["type"]).into(), text(&endpoint["url"]).into()));
                }
            }
        }
        Ok(Session { token, endpoints, trust: self.trust.clone() })
    }
}
