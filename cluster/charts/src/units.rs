//! Formats values with their units, such as `1.5 GiB` or `12 %`.

use saltern_api_types::statistics::Unit;

/// The prefixes of sizes, for the powers of 1024.
const BINARY_PREFIXES: [&str; 7] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];

/// The prefixes of other numbers, for the powers of 1000.
const DECIMAL_PREFIXES: [&str; 7] = ["", "k", "M", "G", "T", "P", "E"];

/// The multiples of a second in which durations are shown, with their symbols.
const DURATIONS: [(f64, &str); 6] =
    [(1e-6, " µs"), (1e-3, " ms"), (1.0, " s"), (60.0, " min"), (3600.0, " h"), (86_400.0, " d")];

/// A multiple of a unit, such as the mebibyte.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Multiple {
    /// The size of the multiple, in the unit.
    pub(crate) factor: f64,
    /// The text that follows a number, such as ` MiB`.
    suffix: String,
}

impl Multiple {
    /// Returns the multiple of `unit` in which `value` has the fewest digits before the point.
    pub(crate) fn for_value(value: f64, unit: Unit) -> Self {
        let size = value.abs();
        match unit {
            Unit::Percent => Self { factor: 1.0, suffix: " %".to_owned() },
            Unit::Number => Self::with_prefix(size, 1000.0, DECIMAL_PREFIXES, "", ""),
            Unit::PerSecond => Self::with_prefix(size, 1000.0, DECIMAL_PREFIXES, "", "/s"),
            Unit::Bytes => Self::with_prefix(size, 1024.0, BINARY_PREFIXES, " ", "B"),
            Unit::BytesPerSecond => Self::with_prefix(size, 1024.0, BINARY_PREFIXES, " ", "B/s"),
            Unit::Seconds => {
                let largest_fitting = DURATIONS.iter().rfind(|(factor, _)| size >= *factor);
                let (factor, symbol) = largest_fitting.copied().unwrap_or((1.0, " s"));
                Self { factor, suffix: symbol.to_owned() }
            }
        }
    }

    fn with_prefix(size: f64, base: f64, prefixes: [&str; 7], space: &str, symbol: &str) -> Self {
        let mut factor = 1.0;
        let mut prefix = prefixes[0];
        for larger in &prefixes[1..] {
            if size < factor * base {
                break;
            }
            factor *= base;
            prefix = larger;
        }
        Self { factor, suffix: format!("{space}{prefix}{symbol}") }
    }

    /// Formats `value`, which is in the unit, as a number of this multiple.
    pub(crate) fn format(&self, value: f64) -> String {
        format!("{}{}", three_digits(value / self.factor), self.suffix)
    }
}

/// Formats `value` with about three significant digits and its unit, such as `1.5 GiB`, `12.3 %`
/// or `40k/s`. A value that is not finite gives a dash.
pub fn format_value(value: f64, unit: Unit) -> String {
    if !value.is_finite() {
        return "–".to_owned();
    }
    Multiple::for_value(value, unit).format(value)
}

/// Formats `number` with about three significant digits, without trailing zeros after the point.
fn three_digits(number: f64) -> String {
    let size = number.abs();
    let decimals = match size {
        1e6.. => return format!("{number:.1e}"),
        100.0.. => 0,
        10.0.. => 1,
        0.1.. => 2,
        0.01.. => 3,
        0.000_05.. => 4,
        _ => return "0".to_owned(),
    };

    let text = format!("{number:.decimals$}");
    if decimals == 0 {
        return text;
    }
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(value: f64, unit: Unit, expect: &str) {
        assert_eq!(format_value(value, unit), expect);
    }

    #[test]
    fn values_have_three_digits_and_a_fitting_multiple() {
        check(0.0, Unit::Bytes, "0 B");
        check(1000.0, Unit::Bytes, "1000 B");
        check(1.5 * 1024.0 * 1024.0 * 1024.0, Unit::Bytes, "1.5 GiB");
        check(-2048.0, Unit::BytesPerSecond, "-2 KiB/s");
        check(12.345, Unit::Percent, "12.3 %");
        check(100.0, Unit::Percent, "100 %");
        check(40_000.0, Unit::PerSecond, "40k/s");
        check(0.0512, Unit::Number, "0.051");
        check(0.0025, Unit::Seconds, "2.5 ms");
        check(0.0, Unit::Seconds, "0 s");
        check(5400.0, Unit::Seconds, "1.5 h");
    }

    #[test]
    fn extreme_values_stay_short() {
        check(f64::NAN, Unit::Number, "–");
        check(f64::INFINITY, Unit::Bytes, "–");
        check(1e300, Unit::Percent, "1.0e300 %");
        check(-1e-300, Unit::Number, "0");
    }
}
