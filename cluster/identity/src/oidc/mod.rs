//! Signing in with OpenID Connect: the code flow for browsers, and the device flow for terminals.
//!
//! In both flows the master exchanges a code for an ID token, over its own TLS connection to the
//! provider. It never accepts an ID token from a client, and it keeps none of the provider's
//! tokens. A flow has no state on the master, so one master can finish what another has begun.
//!
//! The provider is first contacted when a user signs in, so a master starts while it is down.
//!
//! The crate `openidconnect` verifies ID tokens and derives the PKCE challenge. Its `Client` is not
//! used, because that can only poll until a device flow ends, and a master relays single polls.

mod endpoints;
mod id_token;

use crate::LoginError;
use crate::ldap::read_certificates;
use endpoints::{ProviderClient, Rejection};
use openidconnect::core::CoreDeviceAuthorizationResponse;
use openidconnect::{PkceCodeChallenge, PkceCodeVerifier};
use saltern_api_types::DeviceLogin;
use saltern_config::oidc::OidcConfig;
use saltern_model::access::Identity;
use saltern_wire::cast;
use saltern_wire::io::{Disk, Io, draw, read_secret};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use subtle::ConstantTimeEq;

/// The grant type of the device flow (RFC 8628, section 3.4).
const DEVICE_GRANT: &str = "urn:ietf:params:oauth:grant-type:device_code";

/// The longest code that is relayed to the provider. Some providers issue codes of two kilobytes.
const CODE_BYTES_MAX: usize = 8192;

/// An OpenID Connect provider.
///
/// Every method fails with `Unavailable` if the provider cannot be reached, gives an invalid
/// response, or does not accept the configured client.
pub struct Oidc {
    config: Arc<OidcConfig>,
    client: ProviderClient,
    io: Io,
}

/// The secrets of one code flow. The caller keeps them, encrypted, in the browser that began it.
#[derive(Serialize, Deserialize)]
pub struct CodeFlow {
    /// The value that ties the provider's redirect to this browser.
    state: [u8; 16],
    /// The value that ties the ID token to this flow.
    nonce: [u8; 16],
    /// The PKCE verifier, without which a stolen code is useless (RFC 7636).
    verifier: [u8; 32],
    /// The URL to which the provider sends the browser back.
    redirect_uri: String,
}

/// The status of a device flow that has not failed.
#[derive(Debug)]
pub enum DeviceStatus {
    /// The user has not confirmed the sign-in yet.
    Pending,
    /// The provider asks for a longer interval between polls.
    SlowDown,
    /// The user has confirmed the sign-in.
    Confirmed(Identity),
}

/// The part of the token endpoint's response that a master uses.
#[derive(Deserialize)]
struct Tokens {
    id_token: String,
}

impl Oidc {
    /// Creates the provider without contacting it.
    pub fn new(config: OidcConfig, io: Io) -> Self {
        let config = Arc::new(config);
        Self { client: ProviderClient::new(Arc::clone(&config), io.clone()), config, io }
    }

    /// Begins a code flow that ends at `redirect_uri`. Returns the provider's URL to which the
    /// browser has to go, and the secrets for [`Self::finish_code_flow`].
    pub async fn begin_code_flow(
        &self,
        redirect_uri: String,
    ) -> Result<(String, CodeFlow), LoginError> {
        let mut url = self.client.discover().await?.authorization_endpoint.clone();

        let entropy = self.io.entropy.as_ref();
        let flow = CodeFlow {
            state: draw(entropy),
            nonce: draw(entropy),
            verifier: draw(entropy),
            redirect_uri,
        };
        let verifier = PkceCodeVerifier::new(hex::encode(flow.verifier));
        let challenge = PkceCodeChallenge::from_code_verifier_sha256(&verifier);

        url.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.config.client_id)
            .append_pair("scope", &self.config.scopes.join(" "))
            .append_pair("redirect_uri", &flow.redirect_uri)
            .append_pair("state", &hex::encode(flow.state))
            .append_pair("nonce", &hex::encode(flow.nonce))
            .append_pair("code_challenge", challenge.as_str())
            .append_pair("code_challenge_method", challenge.method());
        Ok((url.into(), flow))
    }

    /// Returns the user who has signed in during `flow`. `state` is the parameter of that name in
    /// the provider's redirect, and `outcome` is its `code` or else its `error`.
    ///
    /// Fails with `Refused` if the redirect belongs to another flow or reports an error, or if the
    /// code or the ID token is invalid.
    pub async fn finish_code_flow(
        &self,
        flow: &CodeFlow,
        state: &str,
        outcome: Result<&str, &str>,
    ) -> Result<Identity, LoginError> {
        if !bool::from(state.as_bytes().ct_eq(hex::encode(flow.state).as_bytes())) {
            return Err(LoginError::Refused("the state belongs to another sign-in".into()));
        }
        let code = outcome.map_err(|error| {
            LoginError::Refused(format!("the provider's redirect has the error {error:.200}"))
        })?;

        let verifier = hex::encode(flow.verifier);
        let form = [
            ("grant_type", "authorization_code"),
            ("code", checked_code(code)?),
            ("code_verifier", &verifier),
            ("redirect_uri", &flow.redirect_uri),
        ];
        let tokens = self.request_tokens(&form).await??;
        self.identify(&tokens, Some(&hex::encode(flow.nonce))).await
    }

    /// Begins a device flow. Also fails with `Unavailable` if the provider does not offer it.
    pub async fn begin_device_flow(&self) -> Result<DeviceLogin, LoginError> {
        let endpoints = self.client.discover().await?;
        let Some(url) = &endpoints.device_authorization_endpoint else {
            return Err(LoginError::Unavailable(format!(
                "{} does not offer the device flow; enable it there",
                self.config.issuer
            )));
        };

        let scope = self.config.scopes.join(" ");
        let response: CoreDeviceAuthorizationResponse =
            self.client.post(url, &[("scope", &scope)]).await??;
        let complete_uri = response.verification_uri_complete();
        Ok(DeviceLogin {
            device_code: response.device_code().secret().clone(),
            user_code: response.user_code().secret().clone(),
            verification_uri: response.verification_uri().url().to_string(),
            verification_uri_complete: complete_uri.map(|uri| uri.secret().clone()),
            expires_in_ms: cast::millis(response.expires_in()),
            interval_ms: cast::millis(response.interval()),
        })
    }

    /// Asks the provider once for the status of a device flow.
    ///
    /// Fails with `Refused` if the user has declined, if the code is unknown, used or expired, or
    /// if the ID token is invalid.
    pub async fn poll_device_flow(&self, device_code: &str) -> Result<DeviceStatus, LoginError> {
        let form = [("grant_type", DEVICE_GRANT), ("device_code", checked_code(device_code)?)];
        match self.request_tokens(&form).await? {
            Ok(tokens) => self.identify(&tokens, None).await.map(DeviceStatus::Confirmed),
            Err(rejection) => match rejection.error.as_str() {
                "authorization_pending" => Ok(DeviceStatus::Pending),
                "slow_down" => Ok(DeviceStatus::SlowDown),
                _ => Err(rejection.into()),
            },
        }
    }

    /// Posts `form` to the token endpoint. The inner error is the provider's rejection.
    async fn request_tokens(
        &self,
        form: &[(&str, &str)],
    ) -> Result<Result<Tokens, Rejection>, LoginError> {
        let endpoints = self.client.discover().await?;
        self.client.post(&endpoints.token_endpoint, form).await
    }

    /// Verifies the ID token in `tokens`, and returns its user. The device flow has no `nonce`.
    async fn identify(&self, tokens: &Tokens, nonce: Option<&str>) -> Result<Identity, LoginError> {
        // Sign-ins are rare, so each one fetches the signing keys. A key that the provider adds or
        // withdraws then takes effect at once.
        let endpoints = self.client.discover().await?;
        let keys = self.client.get(endpoints.jwks_uri.as_str()).await?;

        let now = UNIX_EPOCH + Duration::from_micros(self.io.clock.wall_unix_micros());
        id_token::verified_claims(&self.config, &tokens.id_token, keys, nonce, now)
            .and_then(|claims| id_token::identity(&self.config, &claims))
            .map_err(|reason| LoginError::Refused(format!("invalid ID token: {reason}")))
    }
}

/// Returns a message for each file of `config` that cannot be used.
pub(crate) fn problems(config: &OidcConfig, disk: &dyn Disk) -> Vec<String> {
    let mut problems = Vec::new();
    if let Some(file) = &config.client_secret_file
        && let Err(error) = read_secret(disk, file)
    {
        problems.push(format!("{error}; check `client_secret_file`"));
    }
    if let Some(file) = &config.ca_file
        && !read_certificates(disk, file).is_ok_and(|certificates| !certificates.is_empty())
    {
        problems
            .push(format!("cannot read a certificate from {}; check `ca_file`", file.display()));
    }
    problems
}

/// Returns `code`, which a client has sent. Fails with `Refused` if it is empty or too long.
fn checked_code(code: &str) -> Result<&str, LoginError> {
    if code.is_empty() || code.len() > CODE_BYTES_MAX {
        return Err(LoginError::Refused(format!("the code has {} bytes", code.len())));
    }
    Ok(code)
}
