//! Encodings of text files, selected by their Python names.
//!
//! **Invariant.** Arbitrary bytes survive being decoded and encoded as UTF-8, so an edit never
//! damages the lines that it does not touch.

/// The first of the 256 code points that represent invalid UTF-8 bytes. Such a byte is decoded as
/// this value plus the byte. The range is at the end of the last private-use plane.
const ESCAPE_BASE: u32 = 0x10_ff00;

/// A character encoding for reading and writing text files.
#[derive(Debug, Clone, Copy)]
pub enum Encoding {
    /// UTF-8.
    Utf8 {
        /// Whether the text starts with a byte order mark.
        bom: bool,
    },
    /// UTF-16.
    Utf16 {
        /// Whether the text starts with a byte order mark.
        bom: bool,
        /// Whether the high byte comes first.
        big_endian: bool,
    },
    /// UTF-32.
    Utf32 {
        /// Whether the text starts with a byte order mark.
        bom: bool,
        /// Whether the high byte comes first.
        big_endian: bool,
    },
    /// An encoding in which each byte is its own code point, up to the given maximum: ASCII or
    /// Latin-1.
    SingleByte(u8),
    /// Another encoding from the WHATWG Encoding Standard.
    Other(&'static encoding_rs::Encoding),
}

impl Encoding {
    /// Returns the encoding called `name`, or UTF-8 if `name` is `None`. Returns `None` if the
    /// encoding is not supported.
    pub fn named(name: Option<&str>) -> Option<Self> {
        let name = name.unwrap_or("utf-8");
        Some(match name.to_lowercase().replace(['-', '_'], "").as_str() {
            "utf8" => Self::Utf8 { bom: false },
            "utf8sig" => Self::Utf8 { bom: true },
            "utf16" => Self::Utf16 { bom: true, big_endian: false },
            "utf16le" => Self::Utf16 { bom: false, big_endian: false },
            "utf16be" => Self::Utf16 { bom: false, big_endian: true },
            "utf32" => Self::Utf32 { bom: true, big_endian: false },
            "utf32le" => Self::Utf32 { bom: false, big_endian: false },
            "utf32be" => Self::Utf32 { bom: false, big_endian: true },
            "ascii" | "usascii" => Self::SingleByte(0x7f),
            "latin1" | "iso88591" => Self::SingleByte(0xff),
            _ => Self::Other(
                encoding_rs::Encoding::for_label(name.as_bytes())
                    .filter(|it| it.is_ascii_compatible())?,
            ),
        })
    }

    /// Decodes `bytes` and removes the byte order mark, if the encoding has one. Returns `None` if
    /// the bytes are invalid in this encoding, which never happens for UTF-8.
    pub fn decode(self, bytes: &[u8]) -> Option<String> {
        let strict = |encoding: &'static encoding_rs::Encoding| {
            encoding.decode_without_bom_handling_and_without_replacement(bytes).map(String::from)
        };
        let text = match self {
            Self::Utf8 { .. } => decode_utf8_lossless(bytes),
            Self::Utf16 { big_endian, .. } if big_endian || bytes.starts_with(b"\xfe\xff") => {
                strict(encoding_rs::UTF_16BE)?
            }
            Self::Utf16 { .. } => strict(encoding_rs::UTF_16LE)?,
            Self::Utf32 { big_endian, .. } => {
                decode_utf32(bytes, big_endian || bytes.starts_with(b"\0\0\xfe\xff"))?
            }
            Self::SingleByte(last) => bytes
                .iter()
                .map(|byte| (*byte <= last).then_some(char::from(*byte)))
                .collect::<Option<_>>()?,
            Self::Other(encoding) => strict(encoding)?,
        };
        Some(text.strip_prefix(self.bom()).unwrap_or(&text).to_owned())
    }

    /// Encodes `text`. `errors` names the Python error handler for characters that the encoding
    /// cannot represent, such as `ignore` or `replace`.
    ///
    /// Fails with the first such character if the handler is `strict` or unknown.
    pub fn encode(self, text: &str, errors: &str) -> Result<Vec<u8>, char> {
        let mut bytes = Vec::with_capacity(text.len());
        for character in self.bom().chars().chain(text.chars()) {
            if self.encode_char(character, &mut bytes).is_none() {
                let substitute = match (errors, u32::from(character)) {
                    ("ignore", _) => String::new(),
                    ("replace", _) => "?".into(),
                    ("xmlcharrefreplace", code) => format!("&#{code};"),
                    ("backslashreplace", code @ ..=0xff) => format!("\\x{code:02x}"),
                    ("backslashreplace", code @ ..=0xffff) => format!("\\u{code:04x}"),
                    ("backslashreplace", code) => format!("\\U{code:08x}"),
                    _ => return Err(character),
                };
                bytes.extend(substitute.bytes());
            }
        }

        Ok(bytes)
    }

    fn bom(self) -> &'static str {
        if matches!(
            self,
            Self::Utf8 { bom: true }
                | Self::Utf16 { bom: true, .. }
                | Self::Utf32 { bom: true, .. }
        ) {
            "\u{feff}"
        } else {
            ""
        }
    }

    /// Appends the encoding of `character` to `bytes`. Returns `None` if the encoding cannot
    /// represent it.
    fn encode_char(self, character: char, bytes: &mut Vec<u8>) -> Option<()> {
        let mut buffer = [0; 4];
        let utf8 = character.encode_utf8(&mut buffer);
        match self {
            Self::Utf8 { .. } if u32::from(character) >= ESCAPE_BASE => {
                bytes.push(u32::from(character).to_le_bytes()[0])
            }
            Self::Utf8 { .. } => bytes.extend(utf8.bytes()),
            Self::Utf16 { big_endian: true, .. } => {
                bytes.extend(utf8.encode_utf16().flat_map(u16::to_be_bytes))
            }
            Self::Utf16 { .. } => bytes.extend(utf8.encode_utf16().flat_map(u16::to_le_bytes)),
            Self::Utf32 { big_endian: true, .. } => {
                bytes.extend(u32::from(character).to_be_bytes())
            }
            Self::Utf32 { .. } => bytes.extend(u32::from(character).to_le_bytes()),
            Self::SingleByte(last) => {
                bytes.push(u8::try_from(character).ok().filter(|byte| *byte <= last)?)
            }
            Self::Other(encoding) => match encoding.encode(utf8) {
                // `encode` returns the bytes, the encoding that it used, and an error flag.
                (encoded, _, false) => bytes.extend(encoded.iter()),
                // The encoding has no bytes for this character.
                (_, _, true) => return None,
            },
        }

        Some(())
    }
}

/// Decodes UTF-32. Returns `None` if `bytes` is not a sequence of complete, valid code points.
fn decode_utf32(bytes: &[u8], big_endian: bool) -> Option<String> {
    let to_number = if big_endian { u32::from_be_bytes } else { u32::from_le_bytes };
    bytes.chunks(4).map(|unit| char::from_u32(to_number(unit.try_into().ok()?))).collect()
}

/// Decodes UTF-8 losslessly. Each invalid byte becomes a code point from [`ESCAPE_BASE`] upwards.
/// Valid characters in that range are escaped byte by byte too, so that they survive encoding.
fn decode_utf8_lossless(bytes: &[u8]) -> String {
    let escaped = |byte: &u8| char::from_u32(ESCAPE_BASE + u32::from(*byte));
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match u32::from(character) {
                ..ESCAPE_BASE => text.push(character),
                _ => text.extend(character.to_string().as_bytes().iter().filter_map(escaped)),
            }
        }
        text.extend(chunk.invalid().iter().filter_map(escaped));
    }
    text
}
