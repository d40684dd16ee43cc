//! Builds the query formats with which dpkg and rpm describe packages, and parses their output.

use jiff::Timestamp;
use saltern_wire::{Map, Value};

/// The ASCII control characters that delimit the output. Unlike line breaks, they do not occur in
/// the description of a package.
const RECORD_START: char = '\x02';
const FIELD_END: char = '\x1f';

/// Returns the format that prints `fields` for each package. A field is a key and the package
/// manager's placeholder for its value.
pub(super) fn query_format(fields: &[(&str, &str)]) -> String {
    let mut format = String::from(RECORD_START);
    for (_, placeholder) in fields {
        format.push_str(placeholder);
        format.push(FIELD_END);
    }
    format
}

/// Parses the output of [`query_format`] into one mapping for each package. Empty values are left
/// out. A key that ends in `_date` gets a time in ISO 8601, and one that ends in `_time_t` a number
/// of seconds.
pub(super) fn parse_records(output: &str, fields: &[(&str, &str)]) -> Vec<Map> {
    let mut records = Vec::new();
    for text in output.split(RECORD_START).skip(1) {
        let mut record = Map::new();
        for ((key, _), value) in fields.iter().zip(text.split(FIELD_END).map(str::trim)) {
            let time = value.parse().ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
            let value: Value = match time {
                _ if value.is_empty() => continue,
                Some(time) if key.ends_with("_date") => time.to_string().into(),
                Some(time) if key.ends_with("_time_t") => time.as_second().into(),
                Some(_) | None => value.into(),
            };
            record.insert((*key).to_owned(), value);
        }
        records.push(record);
    }
    records
}
