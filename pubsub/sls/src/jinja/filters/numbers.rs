//! Filters that parse, convert and round numbers.

use super::{Result, add_filter};
use crate::data::values::{self, as_float, as_integer};
use crate::data::{Value, iterate, python_str, template_error};
use minijinja::Environment;
use saltern_wire::args::validate::human_to_bytes;

/// Registers the filters that parse, convert and round numbers. A filter looks up each of its
/// `arguments` by position or by keyword.
pub(super) fn register(environment: &mut Environment<'_>) {
    // `int` returns its `default` argument for anything that it cannot convert.
    add_filter(environment, &["int"], |value, arguments| {
        let default = arguments.get(0, "default").unwrap_or_else(|| 0.into());
        let base = arguments.number(1, "base", 10);
        if value.is_integer() {
            return Ok(value);
        }

        // Parse a string as an integer, or else as a float that is then truncated.
        match value.as_str().and_then(|text| integer_digits(text, base)) {
            Some((digits, radix)) => integer(&digits, radix),
            None => {
                to_float(&value).filter(|number| number.is_finite()).map_or(Ok(default), truncate)
            }
        }
    });

    add_filter(environment, &["float"], |value, arguments| {
        let default = arguments.get(0, "default").unwrap_or_else(|| 0.0.into());
        Ok(to_float(&value).map_or(default, Value::from))
    });

    add_filter(environment, &["round"], |value, arguments| {
        let method = arguments
            .get(1, "method")
            .map_or_else(|| "common".into(), |method| python_str(&method));

        let precision = arguments.get(0, "precision").map_or(Ok(0), i8::try_from)?;
        let number = f64::try_from(value.clone())?;
        let scale = 10f64.powi(precision.into());
        Ok(match method.as_str() {
            "ceil" => ((number * scale).ceil() / scale).into(),
            "floor" => ((number * scale).floor() / scale).into(),
            other if other != "common" => {
                return Err(template_error("the method of round must be common, ceil or floor"));
            }
            _ if precision < 0 => {
                let unit = 10f64.powi(-i32::from(precision));
                let rounded = (number / unit).round_ties_even() * unit;
                if value.is_integer() { truncate(rounded)? } else { rounded.into() }
            }
            _ if value.is_integer() => value,
            // Round the exact decimal digits, as Python does. Multiplying by the scale would add a
            // rounding error first.
            _ => format!("{number:.0$}", precision as usize).parse().unwrap_or(number).into(),
        })
    });

    add_filter(environment, &["abs"], |value, _| {
        minijinja::filters::abs(as_integer(&value).map_or(value, values::integer))
    });
    add_filter(environment, &["filesizeformat"], |value, arguments| {
        let bytes =
            to_float(&value).ok_or_else(|| template_error("filesizeformat needs a number"))?;
        Ok(file_size(bytes, arguments.flag(0, "binary", false)).into())
    });

    add_filter(environment, &["to_num", "str_to_num"], |value, _| to_number(value));
    add_filter(environment, &["is_hex"], |value, _| {
        Ok(value.as_str().and_then(|text| integer_digits(text, 16)).is_some().into())
    });

    add_filter(environment, &["avg"], |value, _| {
        let items = if value.as_object().is_some() { iterate(&value)? } else { vec![value] };
        let numbers: Option<Vec<f64>> = items.iter().map(to_float).collect();
        let numbers = numbers
            .filter(|numbers| !numbers.is_empty())
            .ok_or_else(|| template_error("the filter avg needs one or more numbers"))?;
        Ok((numbers.iter().sum::<f64>() / numbers.len() as f64).into())
    });

    add_filter(environment, &["human_to_bytes"], |value, arguments| {
        let default_unit = arguments.text_or(0, "default_unit", "B");
        let is_metric = arguments.flag(1, "handle_metric", false);

        // As in Salt, an invalid size counts as 0.
        let size = human_to_bytes(&python_str(&value), &default_unit, is_metric);
        truncate(size.unwrap_or(0.0))
    });
}

/// Writes a number of `bytes` with the largest unit that fits, such as `kB` or `KiB`.
fn file_size(bytes: f64, is_binary: bool) -> String {
    let (base, prefixes, suffix) =
        if is_binary { (1024_f64, "KMGTPEZY", "iB") } else { (1000_f64, "kMGTPEZY", "B") };
    let units = prefixes.chars().zip((1..).map(|power| base.powi(power)));
    match units.take_while(|(_, size)| *size <= bytes).last() {
        Some((prefix, size)) => format!("{:.1} {prefix}{suffix}", bytes / size),
        None if bytes == 1.0 => "1 Byte".into(),
        None => format!("{} Bytes", bytes as i64),
    }
}

/// Implements `to_num`, which converts a string to an integer or else to a float, and truncates a
/// float. Any other string is returned unchanged. Fails for none, lists and maps.
pub(super) fn to_number(value: Value) -> Result {
    if let Some((digits, radix)) = value.as_str().and_then(|text| integer_digits(text, 10)) {
        return integer(&digits, radix);
    }

    match (value.as_str().is_some(), to_float(&value)) {
        _ if value.is_integer() => Ok(value),
        (false, Some(number)) if number.is_finite() => truncate(number),
        (_, Some(number)) => Ok(number.into()),
        (true, None) => Ok(value),
        (false, None) => Err(template_error(format!(
            "the filter to_num needs a string or a number, not {}",
            value.kind()
        ))),
    }
}

/// Converts `value` as Python's `float()` does. Returns `None` where that raises an error.
fn to_float(value: &Value) -> Option<f64> {
    match value.as_str() {
        Some(text) => without_underscores(text.trim(), 10)?.parse().ok(),
        None => as_float(value),
    }
}

/// Reads `text` as Python's `int(text, base)` does, where a base of 0 is taken from a prefix such
/// as `0x`. Returns the digits with their sign, and their radix. Returns `None` if `text` is not an
/// integer in that base.
fn integer_digits(text: &str, base: usize) -> Option<(String, u32)> {
    let text = text.trim().to_ascii_lowercase();
    let (sign, unsigned) = text.split_at(usize::from(text.starts_with(['+', '-'])));
    let prefixed = [("0b", 2), ("0o", 8), ("0x", 16)].into_iter().find_map(|(prefix, radix)| {
        let rest = unsigned.strip_prefix(prefix).filter(|_| base == 0 || base == radix)?;
        Some((rest.strip_prefix('_').unwrap_or(rest), radix))
    });
    let (digits, radix) = prefixed.unwrap_or((unsigned, if base == 0 { 10 } else { base }));

    let radix = u32::try_from(radix).ok().filter(|radix| (2..=36).contains(radix))?;
    let digits = without_underscores(digits, radix)?;
    let is_valid = !digits.is_empty() && digits.chars().all(|c| c.is_digit(radix));
    is_valid.then(|| (format!("{sign}{digits}"), radix))
}

/// Removes the underscores that group the digits of a number. Returns `None` if an underscore is
/// not between two digits.
fn without_underscores(text: &str, radix: u32) -> Option<String> {
    let is_digit = |c: char| c.is_digit(radix);
    text.match_indices('_')
        .all(|(at, _)| text[..at].ends_with(is_digit) && text[at + 1..].starts_with(is_digit))
        .then(|| text.replace('_', ""))
}

/// Converts valid `digits` to an integer. Fails if it needs more than 128 bits.
fn integer(digits: &str, radix: u32) -> Result {
    i64::from_str_radix(digits, radix)
        .map(Value::from)
        .or_else(|_| i128::from_str_radix(digits, radix).map(Value::from))
        .or_else(|_| u128::from_str_radix(digits, radix).map(Value::from))
        .map_err(|_| template_error("integers of more than 128 bits are not supported"))
}

/// Returns the integer part of `number`. Fails if it needs more than 128 bits.
fn truncate(number: f64) -> Result {
    integer(&format!("{:.0}", number.trunc()), 10)
}
