//! The rules for the URLs and headers of the HTTP requests that a master sends.

/// Returns whether `url` is an HTTP or HTTPS URL that a master can request exactly as it is.
pub fn is_http_url(url: &str) -> bool {
    let has_scheme = url.starts_with("https://") || url.starts_with("http://");
    has_scheme && url.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#')
}

/// Returns whether `url` passes [`is_http_url`], names a host, and has no user name or password.
pub fn is_http_url_without_login(url: &str) -> bool {
    let host = url.split('/').nth(2).unwrap_or_default();
    is_http_url(url) && !host.is_empty() && !host.contains('@')
}

/// Returns whether a master may send the HTTP header `name` with `value`.
///
/// Some headers could make a request reach another site than its URL names. `curl` would read a
/// header that begins with `@` from a file on the master.
pub fn is_sendable_header(name: &str, value: &str) -> bool {
    const ROUTING_HEADERS: [&str; 3] = ["host", "content-length", "transfer-encoding"];

    !name.is_empty()
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        && !ROUTING_HEADERS.contains(&name.to_ascii_lowercase().as_str())
        && !value.contains(char::is_control)
}
