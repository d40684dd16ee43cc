//! Reads the requests that other systems send to webhooks and to salt-api.

use super::{ApiError, ApiErrorCode};
use saltern_wire::{DecodeError, Decoder, Map, Value};

/// The media type of URL-encoded fields.
pub const FORM: &str = "application/x-www-form-urlencoded";

/// The endings of words that mark a header or a URL parameter as a possible credential.
const CREDENTIAL_WORDS: [&str; 8] =
    ["auth", "authorization", "cookie", "key", "password", "secret", "signature", "token"];

/// Returns the media type in a `Content-Type` header, in lower case and without parameters.
pub fn media_type(content_type: &str) -> String {
    content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// Builds the data of a webhook's event, with the fields that it has in Salt. The names of the
/// `headers` are in lower case.
///
/// Fails with `Invalid` if the body claims to be JSON but is not, or has too many values.
pub fn event_data<'a>(
    headers: impl Iterator<Item = (&'a str, &'a [u8])>,
    query: &str,
    body: &[u8],
) -> Result<Map, ApiError> {
    let too_large = |error: DecodeError| {
        ApiError::new(ApiErrorCode::Invalid, format!("{error}; send fewer fields"))
    };

    // Every viewer can read events, so they must not contain credentials.
    let mut get = Decoder::MESSAGE.form(query).map_err(too_large)?;
    get.retain(|name, _| !is_credential(name));
    let headers: Value = headers
        .filter(|(name, _)| !is_credential(name))
        .map(|(name, value)| (title_case(name), String::from_utf8_lossy(value)))
        .collect();

    let media_type = media_type(headers["Content-Type"].as_str().unwrap_or_default());
    let is_json = media_type == "application/json" || media_type.ends_with("+json");
    let text = String::from_utf8_lossy(body);
    let (post, unparsed) = if is_json && !body.is_empty() {
        let parsed = Decoder::MESSAGE.json::<Value>(body).map_err(|error| {
            let message =
                format!("the body is not valid JSON: {error}; correct it or its Content-Type");
            ApiError::new(ApiErrorCode::Invalid, message)
        })?;
        (parsed, "")
    } else if media_type == FORM {
        (Decoder::MESSAGE.form(&text).map_err(too_large)?.into(), "")
    } else {
        (Map::new().into(), &*text)
    };

    Ok(Map::from_iter([
        ("post".into(), post),
        ("get".into(), get.into()),
        ("headers".into(), headers),
        ("body".into(), unparsed.into()),
    ]))
}

/// Returns whether the header or URL parameter `name` may hold a credential, and must therefore be
/// kept out of events.
pub fn is_credential(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let mut words = name.split(['-', '_']);
    words.any(|word| CREDENTIAL_WORDS.iter().any(|ending| word.ends_with(ending)))
}

/// Spells the name of a header as salt-api does, such as `X-Github-Event`.
fn title_case(name: &str) -> String {
    let mut title = String::with_capacity(name.len());
    for character in name.chars() {
        let begins_word = title.is_empty() || title.ends_with('-');
        title.push(if begins_word { character.to_ascii_uppercase() } else { character });
    }
    title
}
