//! The encrypted cookies of the web UI.
//!
//! Their key is derived from the cluster's state secret, so every master can read them and none
//! stores them. Rotating that secret invalidates them all. They are `HttpOnly` and, over TLS,
//! `Secure`. A client can keep a cookie beyond its lifetime, so each value has its own expiry.

use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use saltern_api::http::{Caller, HttpError};
use saltern_api::routes::Api;
use saltern_api_types::ApiErrorCode;
use saltern_wire::Decoder;
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::io::draw;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;
use zeroize::Zeroizing;

/// The largest cookie that is decrypted. Browsers store no larger one.
const COOKIE_BYTES_MAX: usize = 4096;

/// One kind of cookie.
pub(super) struct Cookie {
    /// The cookie's name, without the prefix that it has over TLS.
    pub name: &'static str,
    /// The encryption context. It keeps other sealed data from passing as this cookie.
    pub context: &'static str,
    /// The value of the attribute `SameSite`.
    pub same_site: &'static str,
    /// The time for which the browser keeps the cookie.
    pub lifetime: Duration,
}

impl Cookie {
    /// Returns the cookie's value in the request `headers`. Returns `None` if there is no such
    /// cookie, or if this cluster did not issue it.
    pub fn read<T: DeserializeOwned>(
        &self,
        api: &Api,
        caller: Option<Caller>,
        headers: &HeaderMap,
    ) -> Option<T> {
        let sealed = self.find(headers, is_tls(caller))?;
        self.open(&sealer(api)?, sealed)
    }

    /// Makes `response` store `value` in the browser.
    ///
    /// Fails with `NoQuorum` if this master does not yet have the cluster's state secret.
    pub fn set(
        &self,
        api: &Api,
        caller: Option<Caller>,
        value: &impl Serialize,
        response: &mut Response,
    ) -> Result<(), HttpError> {
        let nonce = draw(api.io.entropy.as_ref());
        let sealed = sealer(api).and_then(|sealer| self.seal(&sealer, value, nonce));
        let Some(line) = sealed.and_then(|text| self.line(&text, self.lifetime, is_tls(caller)))
        else {
            let message = "cannot sign in: this master has not caught up with the cluster yet; \
                           try again, or sign in on another master";
            return Err(HttpError::new(ApiErrorCode::NoQuorum, message));
        };

        response.headers_mut().append(header::SET_COOKIE, line);
        Ok(())
    }

    /// Makes `response` remove the cookie from the browser.
    pub fn remove(&self, caller: Option<Caller>, response: &mut Response) {
        if let Some(line) = self.line("", Duration::ZERO, is_tls(caller)) {
            response.headers_mut().append(header::SET_COOKIE, line);
        }
    }

    fn seal(&self, sealer: &Sealer, value: &impl Serialize, nonce: [u8; 12]) -> Option<String> {
        let plaintext = Zeroizing::new(serde_json::to_vec(value).ok()?);
        Some(URL_SAFE_NO_PAD.encode(sealer.seal(self.context, &plaintext, nonce)))
    }

    fn open<T: DeserializeOwned>(&self, sealer: &Sealer, sealed: &str) -> Option<T> {
        if sealed.len() > COOKIE_BYTES_MAX {
            return None;
        }

        let ciphertext = URL_SAFE_NO_PAD.decode(sealed).ok()?;
        let plaintext = sealer.open(self.context, &ciphertext).ok()?;
        Decoder::MESSAGE.json(&plaintext).ok()
    }

    /// Returns the value of the `Set-Cookie` header that stores `text`.
    fn line(&self, text: &str, max_age: Duration, is_tls: bool) -> Option<HeaderValue> {
        let secure = if is_tls { "; Secure" } else { "" };
        let line = format!(
            "{}={text}; Path=/; HttpOnly; SameSite={}{secure}; Max-Age={}",
            self.full_name(is_tls),
            self.same_site,
            max_age.as_secs()
        );
        HeaderValue::from_str(&line).ok()
    }

    /// Returns the cookie's text, if the request has it.
    fn find<'a>(&self, headers: &'a HeaderMap, is_tls: bool) -> Option<&'a str> {
        let wanted = self.full_name(is_tls);
        headers
            .get_all(header::COOKIE)
            .iter()
            .filter_map(|line| line.to_str().ok())
            .flat_map(|line| line.split(';'))
            .filter_map(|pair| pair.trim().split_once('='))
            .find(|(name, _)| *name == wanted)
            .map(|(_, value)| value)
    }

    /// Returns the name under which the browser stores the cookie.
    ///
    /// Browsers accept a cookie with the prefix `__Host-` only over TLS, for exactly this host and
    /// for all of its paths (RFC 6265bis, section 4.1.3.2).
    fn full_name(&self, is_tls: bool) -> String {
        let prefix = if is_tls { "__Host-" } else { "" };
        format!("{prefix}{}", self.name)
    }
}

/// Returns whether `caller` uses TLS. Remote callers always do, and local ones use the Unix socket.
fn is_tls(caller: Option<Caller>) -> bool {
    matches!(caller, Some(Caller::Remote { .. }))
}

/// Returns the cipher for cookies, or `None` if this master does not yet have the state secret.
fn sealer(api: &Api) -> Option<Sealer> {
    let secret = api.credentials.ring.current_secret(&api.consensus.tables().ca()?)?;
    Some(Sealer::new(blake3::derive_key("saltern 2026 page session", secret.as_slice())))
}

#[cfg(test)]
mod tests {
    use super::*;

    const COOKIE: Cookie =
        Cookie { name: "saltern", context: "one", same_site: "Strict", lifetime: Duration::ZERO };

    #[test]
    fn a_cookie_opens_only_in_its_cluster_and_as_its_own_kind() {
        let this_cluster = Sealer::new([7; 32]);
        let other_cluster = Sealer::new([8; 32]);
        let other_kind = Cookie { context: "another", ..COOKIE };

        let sealed = COOKIE.seal(&this_cluster, &"a-token", [3; 12]).expect("sealed");

        assert!(!sealed.contains("token"), "{sealed}");
        assert_eq!(COOKIE.open::<String>(&this_cluster, &sealed).as_deref(), Some("a-token"));
        assert_eq!(COOKIE.open::<String>(&other_cluster, &sealed), None);
        assert_eq!(other_kind.open::<String>(&this_cluster, &sealed), None);

        let mut tampered = sealed.into_bytes();
        tampered[20] ^= 1;
        assert_eq!(COOKIE.open::<String>(&this_cluster, &String::from_utf8_lossy(&tampered)), None);
        assert_eq!(COOKIE.open::<String>(&this_cluster, ""), None);
    }

    #[test]
    fn tls_and_plain_connections_use_different_cookies() {
        let request =
            |line| HeaderMap::from_iter([(header::COOKIE, HeaderValue::from_static(line))]);
        let both = request("a=1; saltern=plain; __Host-saltern=tls; b=2");
        assert_eq!(COOKIE.find(&both, true), Some("tls"));
        assert_eq!(COOKIE.find(&both, false), Some("plain"));
        assert_eq!(COOKIE.find(&request("xsaltern=1"), false), None);

        let line = |is_tls| COOKIE.line("a", Duration::ZERO, is_tls).expect("a header");
        assert_eq!(
            line(true),
            "__Host-saltern=a; Path=/; HttpOnly; SameSite=Strict; Secure; Max-Age=0"
        );
        assert_eq!(line(false), "saltern=a; Path=/; HttpOnly; SameSite=Strict; Max-Age=0");
    }
}
