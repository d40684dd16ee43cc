//! Python's methods `str.encode` and `bytes.decode`, for the common encodings.

use super::arguments::Arguments;
use crate::data::{Value, template_error};
use minijinja::Error;

enum Encoding {
    Utf8,
    Utf16LittleEndian,
    /// An encoding with one byte per character, and its highest code: 127 for ASCII, or 255 for
    /// Latin-1.
    SingleByte(u8),
}

/// Implements `encode`. Fails for an unknown encoding, or for a character that it lacks.
pub(super) fn encode(text: &str, arguments: &Arguments) -> Result<Value, Error> {
    let mut bytes = Vec::new();
    match encoding(arguments)? {
        Encoding::Utf8 => bytes.extend(text.bytes()),
        Encoding::Utf16LittleEndian => bytes.extend(text.encode_utf16().flat_map(u16::to_le_bytes)),
        Encoding::SingleByte(code_max) => {
            for character in text.chars() {
                let byte = u8::try_from(character).ok().filter(|byte| *byte <= code_max);
                bytes.extend(or_substitute(byte, b'?', arguments)?);
            }
        }
    }
    Ok(Value::from_bytes(bytes))
}

/// Implements `decode`. Fails for an unknown encoding, or for bytes that are invalid in it.
pub(super) fn decode(bytes: &[u8], arguments: &Arguments) -> Result<Value, Error> {
    let mut characters: Vec<Option<char>> = Vec::new();
    match encoding(arguments)? {
        Encoding::Utf8 => {
            for chunk in bytes.utf8_chunks() {
                characters.extend(chunk.valid().chars().map(Some));
                characters.extend(chunk.invalid().first().map(|_| None));
            }
        }
        Encoding::Utf16LittleEndian => {
            let (pairs, rest) = bytes.as_chunks::<2>();
            let units = pairs.iter().copied().map(u16::from_le_bytes);
            characters.extend(char::decode_utf16(units).map(Result::ok));
            characters.extend(rest.first().map(|_| None));
        }
        Encoding::SingleByte(code_max) => {
            characters
                .extend(bytes.iter().map(|byte| (*byte <= code_max).then_some(char::from(*byte))));
        }
    }

    let mut text = String::new();
    for character in characters {
        text.extend(or_substitute(character, char::REPLACEMENT_CHARACTER, arguments)?);
    }
    Ok(text.into())
}

fn encoding(arguments: &Arguments) -> Result<Encoding, Error> {
    let name = arguments.text_or(0, "encoding", "utf-8");
    match name.to_lowercase().replace(['-', '_'], "").as_str() {
        "utf8" => Ok(Encoding::Utf8),
        "utf16le" => Ok(Encoding::Utf16LittleEndian),
        "ascii" | "usascii" => Ok(Encoding::SingleByte(0x7f)),
        "latin1" | "iso88591" => Ok(Encoding::SingleByte(0xff)),
        _ => Err(template_error(format!(
            "unsupported encoding '{name}'; use utf-8, utf-16-le, ascii or latin-1"
        ))),
    }
}

/// Returns `converted` if the character could be converted. Otherwise obeys Python's argument
/// `errors`: `ignore` gives `None`, `replace` gives `substitute`, and any other value fails.
fn or_substitute<T>(
    converted: Option<T>,
    substitute: T,
    arguments: &Arguments,
) -> Result<Option<T>, Error> {
    if converted.is_some() {
        return Ok(converted);
    }
    match arguments.text_or(1, "errors", "strict").as_str() {
        "ignore" => Ok(None),
        "replace" => Ok(Some(substitute)),
        _ => Err(template_error(
            "the text is not valid in this encoding; pass errors='ignore' or errors='replace'",
        )),
    }
}
