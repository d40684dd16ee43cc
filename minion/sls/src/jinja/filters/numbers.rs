//! Filters that parse, convert and round numbers.

use super::{Result, add_filter};
use crate::data::{Value, ValueKind, items, python_str, template_error};
use minijinja::Environment;

/// Registers the filters that parse, convert and round numbers. A filter looks up each of its
/// `arguments` by position or by keyword.
pub(super) fn register(environment: &mut Environment<'_>) {
    // `int` returns its `default` argument for anything that it cannot convert.
    add_filter(environment, &["int"], |value, arguments| {
        let default = arguments.get(0, "default").unwrap_or_else(|| 0.into());
        let radix = arguments.number(1, "base", 10) as u32;
        if !(2..=36).contains(&radix) {
            return Ok(default);
        }

        let Some(text) = value.as_str().map(|text| text.trim().replace('_', "")) else {
            // The value is not a string. Truncate a float, and turn a boolean into 0 or 1.
            return Ok(match f64::try_from(value.clone()) {
                Ok(_) if value.is_integer() => value.clone(),
                Ok(number) => (number as i64).into(),
                Err(_) if value.kind() == ValueKind::Bool => i64::from(value.is_true()).into(),
                Err(_) => default,
            });
        };

        // Parse a string as an integer, or else as a float that is then truncated.
        let digits = if radix == 16 { text.trim_start_matches("0x") } else { &text };
        let integer = i64::from_str_radix(digits, radix).ok();
        Ok(integer
            .or_else(|| text.parse::<f64>().ok().map(|number| number as i64))
            .map_or(default, Value::from))
    });

    add_filter(environment, &["float"], |value, arguments| {
        let default = arguments.get(0, "default").unwrap_or_else(|| 0.0.into());
        let number = value
            .as_str()
            .map_or_else(|| f64::try_from(value.clone()).ok(), |text| text.trim().parse().ok());
        Ok(number.map_or(default, Value::from))
    });

    add_filter(environment, &["round"], |value, arguments| {
        let method = arguments
            .get(1, "method")
            .map_or_else(|| "common".into(), |method| python_str(&method));

        let precision = arguments.get(0, "precision").map_or(Ok(0), u8::try_from)?;
        let number = f64::try_from(value.clone())?;
        let scale = 10f64.powi(precision.into());
        Ok(match method.as_str() {
            "ceil" => ((number * scale).ceil() / scale).into(),
            "floor" => ((number * scale).floor() / scale).into(),
            _ if value.is_integer() => value,
            // Round the exact decimal digits, as Python does. Multiplying by the scale would add a
            // rounding error first.
            _ => format!("{number:.0$}", precision.into()).parse().unwrap_or(number).into(),
        })
    });

    // `to_num` leaves a value unchanged if it is not a number.
    add_filter(environment, &["to_num", "str_to_num"], |value, _| {
        let text = python_str(&value);
        Ok(text
            .parse::<i64>()
            .map(Value::from)
            .or(text.parse::<f64>().map(Value::from))
            .unwrap_or(value))
    });

    add_filter(environment, &["is_hex"], |value, _| {
        let text = python_str(&value);
        Ok((!text.is_empty()
            && text.trim_start_matches("0x").bytes().all(|c| c.is_ascii_hexdigit()))
        .into())
    });

    add_filter(environment, &["avg"], |value, _| {
        let numbers = items(&value).into_iter().map(f64::try_from).collect::<Result<Vec<_>>>()?;
        Ok((numbers.iter().sum::<f64>() / numbers.len() as f64).into())
    });

    add_filter(environment, &["human_to_bytes"], |value, _| {
        parse_size(&python_str(&value).to_uppercase()).map(Value::from).ok_or_else(|| {
            template_error(format!(
                "invalid size '{value}' for human_to_bytes; use a form such as 2M"
            ))
        })
    });
}

/// Parses an upper-case size such as `2M` or `1.5 GB` into bytes, with units that are powers
/// of 1024. Returns `None` if the number or the unit is invalid.
fn parse_size(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let power = "BKMGTPE".find(unit.chars().next().unwrap_or('B'))?;
    Some((number.trim().parse::<f64>().ok()? * 1024_f64.powi(power as i32)) as u64)
}
