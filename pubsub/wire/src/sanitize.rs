//! Hides the grains that identify a host, for the argument `sanitize` of `grains.item` and
//! `grains.items`.

/// Returns the text that replaces `value` as the grain `name`, or `None` if that grain stays as it
/// is.
pub fn grain(name: &str, value: &str) -> Option<String> {
    Some(match name {
        "host" | "localhost" | "nodename" => "MINION".into(),
        "domain" => "DOMAINNAME".into(),
        "fqdn" | "id" => "MINION.DOMAINNAME".into(),
        "serialnumber" => {
            let shown = value.chars().count() * 3 / 4;
            value.chars().enumerate().map(|(at, c)| if at < shown { c } else { 'X' }).collect()
        }
        _ => return None,
    })
}
