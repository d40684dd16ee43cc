//! Recognises requests that a page of another site has made a browser send.
//!
//! Browsers add an `Origin` header to every POST, and scripts cannot forge it (Fetch standard,
//! section 3.2). Other clients send none.

use super::error::HttpError;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use saltern_api_types::ApiErrorCode;

/// The header in which a browser says how the page of a request relates to its target (Fetch
/// Metadata, section 2.3).
const FETCH_SITE: &str = "sec-fetch-site";

/// An extractor that refuses cross-site requests. Routes without a token need it, or any web page
/// could use its visitors' browsers to reach them from inside a private network.
pub struct SameSite;

impl<S: Send + Sync> FromRequestParts<S> for SameSite {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpError> {
        if is_cross_site(&parts.headers) {
            let message = "a page of another site sent this request; sign in on this master's own \
                           web UI, or use a client that sends no Origin header";
            return Err(HttpError::new(ApiErrorCode::Forbidden, message));
        }
        Ok(Self)
    }
}

/// Returns whether a request has an `Origin` header that names anything but the host and port to
/// which the request was sent, or that the browser itself calls foreign.
pub fn is_cross_site(headers: &HeaderMap) -> bool {
    let Some(origin) = headers.get(header::ORIGIN) else { return false };

    // An attacker on the network can serve a page at `http://` with this host and port. Behind a
    // proxy, only the browser knows whether the scheme of its request was another one.
    if headers.get(FETCH_SITE).is_some_and(|site| site == "cross-site" || site == "same-site") {
        return true;
    }

    let origin = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    let (Some((_scheme, origin)), Some(host)) = (origin, headers.get(header::HOST)) else {
        return true;
    };
    !origin.as_bytes().eq_ignore_ascii_case(host.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;

    #[test]
    fn a_page_with_this_host_but_another_scheme_is_another_site() {
        for (site, expected) in [("same-origin", false), ("same-site", true), ("cross-site", true)]
        {
            let mut headers = HeaderMap::new();
            headers.insert(header::HOST, HeaderValue::from_static("m1:4511"));
            headers.insert(header::ORIGIN, HeaderValue::from_static("http://m1:4511"));
            headers.insert(FETCH_SITE, HeaderValue::from_static(site));

            assert_eq!(is_cross_site(&headers), expected, "{site}");
        }
    }
}
