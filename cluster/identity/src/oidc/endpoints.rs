//! Discovers the provider's endpoints, and sends requests to them with `curl`.
//!
//! Every request uses TLS and follows no redirect. Its duration and the size of its response are
//! limited. Secrets reach `curl` through its standard input.

use crate::LoginError;
use openidconnect::url::{Url, form_urlencoded};
use saltern_config::oidc::OidcConfig;
use saltern_system::lock::Mutex;
use saltern_system::panic;
use saltern_wire::Decoder;
use saltern_wire::io::{Io, read_secret};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The time limit for one request. A sign-in needs up to three within the API's own deadline.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum size of a response, in bytes.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The maximum number of concurrent requests. Each is a `curl` process.
const REQUESTS_MAX: usize = 8;

/// The maximum time that a request waits for its turn. It outlasts one client's burst, which would
/// otherwise fail the sign-ins of others after their codes have been used up.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(4);

/// The time for which a discovery document is reused. It saves one request in every poll.
const DISCOVERY_LIFETIME: Duration = Duration::from_secs(300);

/// The part of a discovery document that a master uses (OpenID Connect Discovery 1.0, section 3).
#[derive(Deserialize)]
pub(super) struct Endpoints {
    pub authorization_endpoint: Url,
    pub device_authorization_endpoint: Option<Url>,
    pub token_endpoint: Url,
    pub jwks_uri: Url,
    issuer: String,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
}

impl Endpoints {
    /// Fails with `Unavailable` unless the document is that of `issuer` and all endpoints use TLS.
    fn check(&self, issuer: &str) -> Result<(), LoginError> {
        if self.issuer != issuer {
            return Err(LoginError::Unavailable(format!(
                "the provider at {issuer} calls itself {:.200}; correct `issuer` in `auth_oidc`",
                self.issuer
            )));
        }

        let required = [&self.authorization_endpoint, &self.token_endpoint, &self.jwks_uri];
        let mut urls = required.into_iter().chain(&self.device_authorization_endpoint);
        match urls.find(|url| url.scheme() != "https") {
            None => Ok(()),
            Some(url) => Err(LoginError::Unavailable(format!(
                "the provider's endpoint {url} does not use TLS; correct the provider's public URL"
            ))),
        }
    }

    /// Returns whether the client secret has to be sent in the form instead of in a header.
    fn needs_secret_in_form(&self) -> bool {
        let methods = &self.token_endpoint_auth_methods_supported;
        let offers = |wanted: &str| methods.iter().any(|method| method == wanted);
        offers("client_secret_post") && !offers("client_secret_basic")
    }
}

/// An error response of the provider (RFC 6749, section 5.2).
#[derive(Deserialize)]
pub(super) struct Rejection {
    pub error: String,
    error_description: Option<String>,
}

impl From<Rejection> for LoginError {
    fn from(Rejection { error, error_description }: Rejection) -> Self {
        let description = error_description.as_deref().unwrap_or("no description");
        let reason = format!("the provider answered {error:.200} ({description:.200})");

        // The other errors are faults of the configuration or of the provider, and not the user's.
        match error.as_str() {
            "invalid_grant" | "access_denied" | "expired_token" => Self::Refused(reason),
            _ => Self::Unavailable(format!(
                "{reason}; compare `auth_oidc` with the client's registration at the provider"
            )),
        }
    }
}

/// The master's HTTP client for one provider. All its methods fail with `Unavailable`.
pub(super) struct ProviderClient {
    config: Arc<OidcConfig>,
    io: Io,
    /// The latest discovery document, with the monotonic time at which it expires.
    discovered: Mutex<Option<(Arc<Endpoints>, Duration)>>,
    request_permits: Semaphore,
}

impl ProviderClient {
    /// Creates a client that has not discovered the endpoints yet.
    pub fn new(config: Arc<OidcConfig>, io: Io) -> Self {
        let request_permits = Semaphore::new(REQUESTS_MAX);
        Self { config, io, discovered: Mutex::default(), request_permits }
    }

    /// Returns the provider's endpoints, and fetches them unless that was done recently.
    pub async fn discover(&self) -> Result<Arc<Endpoints>, LoginError> {
        let now = self.io.clock.monotonic();
        if let Some((endpoints, expires)) = &*self.discovered.lock()
            && now < *expires
        {
            return Ok(Arc::clone(endpoints));
        }

        let base = self.config.issuer.trim_end_matches('/');
        let url = format!("{base}/.well-known/openid-configuration");
        let endpoints = Arc::new(self.get::<Endpoints>(&url).await?);
        endpoints.check(&self.config.issuer)?;

        *self.discovered.lock() = Some((Arc::clone(&endpoints), now + DISCOVERY_LIFETIME));
        Ok(endpoints)
    }

    /// Fetches the JSON document at `url`.
    pub async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<T, LoginError> {
        let (status, body) = self.send(url, Vec::new()).await?;
        parse_success(url, status, &body)
    }

    /// Posts `form` with the client's credentials to `url`, and returns the JSON response. The
    /// inner error is the provider's rejection.
    pub async fn post<T: DeserializeOwned>(
        &self,
        url: &Url,
        form: &[(&str, &str)],
    ) -> Result<Result<T, Rejection>, LoginError> {
        let client_id = self.config.client_id.as_str();
        let secret = self.client_secret().await?;
        let mut form = form.to_vec();
        let mut options = Vec::new();

        form.push(("client_id", client_id));
        if let Some(secret) = &secret {
            if self.discover().await?.needs_secret_in_form() {
                form.push(("client_secret", secret));
            } else {
                // RFC 6749, section 2.3.1, encodes both parts before they are joined.
                options.push(("user", format!("{}:{}", encode(client_id), encode(secret))));
            }
        }
        let encoded = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
        options.push(("data-raw", encoded));

        let (status, body) = self.send(url.as_str(), options).await?;
        match Decoder::MESSAGE.json::<Rejection>(&body) {
            Ok(rejection) => Ok(Err(rejection)),
            Err(_) => parse_success(url.as_str(), status, &body).map(Ok),
        }
    }

    /// Reads the client secret, which can therefore change without a restart. Returns `None` for a
    /// public client.
    async fn client_secret(&self) -> Result<Option<String>, LoginError> {
        let Some(file) = self.config.client_secret_file.clone() else { return Ok(None) };
        let disk = Arc::clone(&self.io.disk);

        let reading = panic::spawn_blocking(move || read_secret(disk.as_ref(), &file));
        let secret = reading.await.map_err(|error| LoginError::Unavailable(error.to_string()))?;
        secret.map(Some).map_err(|error| LoginError::Unavailable(error.to_string()))
    }

    /// Sends one request with further `options` of `curl`, and returns the status and the body.
    async fn send(
        &self,
        url: &str,
        mut options: Vec<(&'static str, String)>,
    ) -> Result<(u16, Vec<u8>), LoginError> {
        let waiting = tokio::time::timeout(QUEUE_TIMEOUT, self.request_permits.acquire());
        let Ok(Ok(_permit)) = waiting.await else {
            return Err(LoginError::Unavailable(format!(
                "{REQUESTS_MAX} requests to {} are unanswered; try again",
                self.config.issuer
            )));
        };

        options.push(("url", url.to_owned()));
        options.push(("header", "Accept: application/json".to_owned()));
        if let Some(file) = &self.config.ca_file {
            // Without `capath`, `curl` would also trust the system's directory of authorities.
            options.push(("cacert", file.display().to_string()));
            options.push(("capath", "/dev/null".to_owned()));
        }

        let sent = saltern_http::send(&options, REQUEST_TIMEOUT, RESPONSE_BYTES_MAX).await;
        let response =
            sent.map_err(|error| LoginError::Unavailable(format!("cannot reach {url}: {error}")))?;
        Ok((response.status, response.body))
    }
}

/// Parses the JSON response from `url`. Fails unless its `status` is 200.
fn parse_success<T: DeserializeOwned>(
    url: &str,
    status: u16,
    body: &[u8],
) -> Result<T, LoginError> {
    let parsed = match status {
        200 => Decoder::MESSAGE.json(body).map_err(|error| error.to_string()),
        _ => Err(format!("status {status}")),
    };
    parsed.map_err(|problem| {
        LoginError::Unavailable(format!(
            "unexpected response from {url}: {problem:.200}; check the provider and `auth_oidc`"
        ))
    })
}

/// Encodes `text` as a value in a form.
fn encode(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_discovery_document_must_name_the_issuer_and_use_tls_everywhere() {
        let issuer = "https://sso.example.org";
        let valid = json!({
            "issuer": issuer,
            "authorization_endpoint": "https://sso.example.org/auth",
            "device_authorization_endpoint": "https://sso.example.org/device",
            "token_endpoint": "https://sso.example.org/token",
            "jwks_uri": "https://keys.example.org/",
        });
        let check = |document| Endpoints::deserialize(document).expect("a document").check(issuer);
        assert!(check(valid.clone()).is_ok());

        for field in valid.as_object().expect("an object").keys() {
            let mut document = valid.clone();
            document[field] = json!("http://sso.example.org");
            assert!(check(document).is_err(), "{field}");
        }
    }
}
