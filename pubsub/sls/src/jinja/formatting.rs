//! Python's two ways to format a string: the operator `%` and the method `format`.
//!
//! Both describe each field with a [`Layout`]. A pattern that is marked as safe escapes its fields
//! for HTML. No error quotes the pattern or a value, which may be secret.

use super::filters::{escape_html, item_of};
use super::{require_defined, tracking};
use crate::data::python::{escape_non_ascii, format_number, repr};
use crate::data::values::{as_float, as_integer};
use crate::data::{Value, ValueKind, get, items, python_str, template_error};
use minijinja::{Error, State};

type Result<T = String> = std::result::Result<T, Error>;

/// The maximum width and precision of a field. Rust's own formatting panics above 65,535.
const WIDTH_MAX: usize = 60_000;

/// The format specification of one field, such as `>8.2f` in `{:>8.2f}`, or `05d` in `%05d`.
#[derive(Default)]
struct Layout {
    fill: Option<char>,
    /// One of `<`, `>` and `^`, or `=` to pad after the sign.
    align: Option<char>,
    /// The character before a number that is not negative.
    sign: Option<char>,
    /// Whether a number gets a prefix such as `0x`, or keeps its decimal point.
    is_alternate: bool,
    pads_with_zeros: bool,
    width: usize,
    /// The character between groups of digits.
    separator: Option<char>,
    precision: Option<usize>,
    /// The letter that selects the notation, such as `d` or `f`.
    notation: Option<char>,
}

/// The arguments of one call of `format`.
struct Fields<'a> {
    positional: &'a [Value],
    keywords: &'a Value,
    /// The number of fields so far that name no argument.
    unnamed: usize,
    has_numbered: bool,
    escapes: bool,
}

/// Returns `text` as a string that may be marked as safe for HTML.
pub(super) fn string(text: String, is_safe: bool) -> Value {
    if is_safe { Value::from_safe_string(text) } else { text.into() }
}

/// Returns `pattern % operand`. Fails if the operand does not fit the pattern.
pub(super) fn percent(
    state: &mut State<'_, '_>,
    pattern: &Value,
    operand: &Value,
) -> Result<Value> {
    let values = if operand.is_tuple() { items(operand) } else { vec![operand.clone()] };
    let mut values = values.into_iter();
    let mut next = || values.next().ok_or_else(|| invalid("it has more fields than values"));

    let mut out = String::new();
    let source = python_str(pattern);
    let mut rest = source.as_str();
    while let Some((text, field)) = rest.split_once('%') {
        out += text;
        rest = field;
        if take(&mut rest, "%").is_some() {
            out.push('%');
            continue;
        }

        let mut named = None;
        if let Some((key, after)) = rest.strip_prefix('(').and_then(|key| key.split_once(')')) {
            let found = get(operand, key).ok_or_else(|| invalid("it names a missing key"))?;
            named = Some(tracking::require_tracked(found, operand)?);
            rest = after;
        }
        let layout = Layout::from_percent(&mut rest, &mut next)?;
        let value = named.map_or_else(&mut next, Ok)?;
        require_defined(state, &value)?;
        let text = layout.write_percent(&value)?;
        out += &finish(state, text, pattern.is_safe() && !value.is_safe())?;
    }

    let has_keys = matches!(operand.kind(), ValueKind::Map | ValueKind::Seq) && !operand.is_tuple();
    if next().is_ok() && !has_keys {
        return Err(invalid("it has fewer fields than values"));
    }
    Ok(string(out + rest, pattern.is_safe()))
}

/// Implements `str.format`, with the map `keywords`. Fails if the arguments do not fit the pattern.
pub(super) fn format(
    state: &mut State<'_, '_>,
    pattern: &Value,
    positional: &[Value],
    keywords: &Value,
) -> Result<Value> {
    let escapes = pattern.is_safe();
    let mut fields = Fields { positional, keywords, unnamed: 0, has_numbered: false, escapes };
    Ok(string(fields.expand(state, &python_str(pattern))?, escapes))
}

impl Fields<'_> {
    /// Returns `pattern` with each field replaced.
    fn expand(&mut self, state: &mut State<'_, '_>, mut pattern: &str) -> Result {
        let mut out = String::new();
        while let Some(start) = pattern.find(['{', '}']) {
            let (text, rest) = pattern.split_at(start);
            out += text;
            if rest.starts_with("{{") || rest.starts_with("}}") {
                out += &rest[..1];
                pattern = &rest[2..];
                continue;
            }

            // Find the closing brace. Fields may nest one level deep, as in `{:{width}}`.
            let mut depth = 0;
            let end = rest.find(|c| {
                depth += i32::from(c == '{') - i32::from(c == '}');
                !(1..=2).contains(&depth)
            });
            let end =
                end.filter(|_| depth == 0).ok_or_else(|| invalid("its braces do not match"))?;
            out += &self.write_field(state, &rest[1..end])?;
            pattern = &rest[end + 1..];
        }
        Ok(out + pattern)
    }

    /// Writes a `field` of the form `path!conversion:layout`.
    fn write_field(&mut self, state: &mut State<'_, '_>, field: &str) -> Result {
        let (head, layout) = field.split_once(':').unwrap_or((field, ""));
        let (path, conversion) = head.split_once('!').unwrap_or((head, ""));
        let mut value = self.find(state, path)?;
        require_defined(state, &value)?;
        if let Some(conversion) = conversion.chars().next() {
            value = convert(&value, conversion)?.into();
        }

        let layout = self.expand(state, layout)?;
        let text = if layout.is_empty() {
            convert(&value, 's')?
        } else {
            Layout::from_format(&layout)?.write(&value)?
        };
        finish(state, text, self.escapes && !value.is_safe())
    }

    /// Returns the value at a `path` such as `0.name[1]`.
    fn find(&mut self, state: &mut State<'_, '_>, path: &str) -> Result<Value> {
        let (name, mut rest) = path.split_at(path.find(['.', '[']).unwrap_or(path.len()));
        let argument = if name.is_empty() {
            self.unnamed += 1;
            self.positional.get(self.unnamed - 1).cloned()
        } else if let Ok(index) = name.parse::<usize>() {
            self.has_numbered = true;
            self.positional.get(index).cloned()
        } else {
            get(self.keywords, name)
        };
        if self.has_numbered && self.unnamed > 0 {
            return Err(invalid("only some of its fields are numbered"));
        }

        let mut value = argument.ok_or_else(|| invalid("a field has no argument"))?;
        while let Some(sign) = take(&mut rest, ".[") {
            let key;
            (key, rest) = match sign {
                '[' => rest.split_once(']').ok_or_else(|| invalid("its brackets do not match"))?,
                _ => rest.split_at(rest.find(['.', '[']).unwrap_or(rest.len())),
            };
            super::loops::prepare_lookup(state, &value, key)?;
            value = tracking::require_tracked(item_of(&value, key), &value)?;
        }
        Ok(value)
    }
}

impl Layout {
    /// Parses the specification after a `%`, such as `-8.2f`, and advances `text` past it. `next`
    /// returns the next value to format, which a `*` takes as the width or precision.
    fn from_percent(text: &mut &str, next: &mut dyn FnMut() -> Result<Value>) -> Result<Self> {
        let flags: String = std::iter::from_fn(|| take(text, "-+ #0")).collect();
        let mut number = |text: &mut &str| match take(text, "*") {
            Some(_) => take_number(&mut python_str(&usize::try_from(next()?)?.into()).as_str()),
            None => take_number(text),
        };
        let width = number(text)?;
        let precision = take(text, ".").map(|_| number(text)).transpose()?;

        // Python ignores C's length modifiers.
        take(text, "hlL");
        let notation = take(text, "diuoxXeEfFgGcrsa")
            .ok_or_else(|| invalid("a field has no known type; write a percent sign as %%"))?;

        let is_left = flags.contains('-');
        let pads_with_zeros = flags.contains('0') && !is_left && !"crsa".contains(notation);
        Ok(Self {
            align: (!pads_with_zeros).then_some(if is_left { '<' } else { '>' }),
            sign: ['+', ' '].into_iter().find(|sign| flags.contains(*sign)),
            is_alternate: flags.contains('#'),
            pads_with_zeros,
            width,
            precision,
            notation: Some(notation),
            ..Self::default()
        })
    }

    /// Parses the layout of a field for `format`.
    fn from_format(mut text: &str) -> Result<Self> {
        let mut characters = text.chars();
        let first = characters.next();
        let fill = first.filter(|_| characters.as_str().starts_with(['<', '>', '^', '=']));
        if fill.is_some() {
            text = characters.as_str();
        }

        let text = &mut text;
        let layout = Self {
            fill,
            align: take(text, "<>^="),
            sign: take(text, "+- ").filter(|sign| *sign != '-'),
            is_alternate: take(text, "#").is_some(),
            pads_with_zeros: take(text, "0").is_some(),
            width: take_number(text)?,
            separator: take(text, ",_"),
            precision: take(text, ".").map(|_| take_number(text)).transpose()?,
            notation: take(text, "bcdeEfFgGnosxX%"),
        };
        if text.is_empty() { Ok(layout) } else { Err(invalid("a field has an unknown option")) }
    }

    /// Writes `value` for `%`, which converts more values than `format` does.
    fn write_percent(mut self, value: &Value) -> Result {
        let (notation, value) = match self.notation.unwrap_or('s') {
            conversion @ ('s' | 'r' | 'a') => ('s', convert(value, conversion)?.into()),
            'c' if value.as_str().is_some() && value.len() == Some(1) => ('s', value.clone()),
            'd' | 'i' | 'u' => {
                let float =
                    as_float(value).filter(|float| !value.is_integer() && float.abs() < 1e38);
                ('d', float.map_or_else(|| value.clone(), |float| (float as i128).into()))
            }
            notation => (notation, value.clone()),
        };
        self.notation = Some(notation);
        self.write(&value)
    }

    /// Writes a string or a number. Fails if the notation does not suit its type.
    fn write(&self, value: &Value) -> Result {
        let mismatch =
            || invalid(&format!("a field does not suit a value of type {}", value.kind()));
        if let (Some(text), None | Some('s')) = (value.as_str(), self.notation) {
            let text: String = text.chars().take(self.precision.unwrap_or(usize::MAX)).collect();
            return Ok(self.pad("", &text, '<'));
        }

        let float = as_float(value).ok_or_else(mismatch)?;
        let large = || u128::try_from(value.clone()).ok().filter(|_| value.is_integer());
        let magnitude = as_integer(value).map(i128::unsigned_abs).or_else(large);
        let length = self.precision.unwrap_or(0);
        let (prefix, digits) = match (magnitude, self.notation.map(|c| c.to_ascii_lowercase())) {
            (Some(number), None | Some('d' | 'n')) => ("", format!("{number:0length$}")),
            (Some(number), Some('b')) => ("0b", format!("{number:0length$b}")),
            (Some(number), Some('o')) => ("0o", format!("{number:0length$o}")),
            (Some(number), Some('x')) => ("0x", format!("{number:0length$x}")),
            (Some(_), Some('c')) => {
                let character =
                    char::from_u32(u32::try_from(value.clone())?).ok_or_else(mismatch)?;
                return Ok(self.pad("", &character.to_string(), '>'));
            }
            (_, Some('%')) => ("", self.float_digits(float.abs() * 100.0, Some('f')) + "%"),
            (_, notation @ (None | Some('e' | 'f' | 'g' | 'n'))) => {
                ("", self.float_digits(float.abs(), notation))
            }
            _ => return Err(mismatch()),
        };

        let mut head =
            String::from_iter(if float.is_sign_negative() { Some('-') } else { self.sign });
        head.extend(self.is_alternate.then_some(prefix));
        let mut digits = self.group(digits, head.len(), /* is_decimal */ prefix.is_empty());
        if self.notation.is_some_and(char::is_uppercase) {
            head.make_ascii_uppercase();
            digits.make_ascii_uppercase();
        }
        Ok(self.pad(&head, &digits, if self.pads_with_zeros { '=' } else { '>' }))
    }

    /// Formats `number`, which is not negative, without padding. `notation` is the field's type in
    /// lower case, such as `e`, `f` or `g`.
    fn float_digits(&self, number: f64, notation: Option<char>) -> String {
        if !number.is_finite() || (notation.is_none() && self.precision.is_none()) {
            return format_number(&number.into());
        }

        // The general notation counts significant digits, and uses an exponent only if needed.
        let precision = self.precision.unwrap_or(6);
        let is_general = !matches!(notation, Some('e' | 'f'));
        let decimals = precision.saturating_sub(usize::from(is_general));
        let scientific = format!("{number:.decimals$e}");
        let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
        let exponent: isize = exponent.parse().unwrap_or(0);
        let exponent_max = decimals as isize - isize::from(notation.is_none());
        let (mut digits, suffix) = if notation == Some('f') {
            (format!("{number:.decimals$}"), String::new())
        } else if is_general && (-4..=exponent_max).contains(&exponent) {
            (format!("{number:.0$}", decimals.saturating_add_signed(-exponent)), String::new())
        } else {
            (mantissa.into(), format!("e{exponent:+03}"))
        };

        if is_general && !self.is_alternate && digits.contains('.') {
            digits.truncate(digits.trim_end_matches('0').trim_end_matches('.').len());
        }
        if !digits.contains('.') && notation.is_none() && suffix.is_empty() {
            digits += ".0";
        } else if !digits.contains('.') && self.is_alternate {
            digits.push('.');
        }
        digits + &suffix
    }

    /// Inserts the separator into the integer part of `digits`, as in `1,234.5`. `head_length` is
    /// the length of the sign and prefix, which count towards the width when padding with zeros.
    fn group(&self, digits: String, head_length: usize, is_decimal: bool) -> String {
        let Some(separator) = self.separator else { return digits };
        let end = digits.find(|c: char| is_decimal && !c.is_ascii_digit()).unwrap_or(digits.len());
        let (whole, rest) = digits.split_at(end);
        let size = if is_decimal { 3 } else { 4 };

        // Leading zeros are grouped too.
        let width = if self.pads_with_zeros { self.width } else { 0 };
        let mut reversed = Vec::new();
        for (index, digit) in whole.chars().rev().chain(std::iter::repeat('0')).enumerate() {
            if index >= whole.len() && head_length + reversed.len() + rest.len() >= width {
                break;
            }
            reversed.extend((index > 0 && index % size == 0).then_some(separator));
            reversed.push(digit);
        }
        reversed.into_iter().rev().chain(rest.chars()).collect()
    }

    /// Joins `head`, which is a sign or a prefix such as `0x`, and `body`, and pads them to the
    /// field's width.
    fn pad(&self, head: &str, body: &str, default_align: char) -> String {
        let margin = self.width.saturating_sub(head.len() + body.chars().count());
        let fill = self.fill.unwrap_or(if self.pads_with_zeros { '0' } else { ' ' }).to_string();
        let left = match self.align.unwrap_or(default_align) {
            '=' => return format!("{head}{}{body}", fill.repeat(margin)),
            '<' => 0,
            '^' => margin / 2,
            _ => margin,
        };
        format!("{}{head}{body}{}", fill.repeat(left), fill.repeat(margin - left))
    }
}

/// Applies Python's `str`, `repr` or `ascii` to `value`, given the function's first letter.
fn convert(value: &Value, conversion: char) -> Result {
    match conversion {
        's' if value.is_undefined() => Ok(String::new()),
        's' => Ok(python_str(value)),
        'r' => Ok(repr(value)),
        'a' => Ok(escape_non_ascii(&repr(value))),
        _ => Err(invalid("a field has an unknown conversion")),
    }
}

/// Counts the `text` of a field towards the limit on steps, and escapes it if `escapes` is set.
fn finish(state: &State<'_, '_>, text: String, escapes: bool) -> Result {
    state.consume_fuel(1 + text.len() as u64 / 8)?;
    Ok(if escapes { python_str(&escape_html(&text.into())) } else { text })
}

/// Removes the first character of `text` and returns it, if it is among the ASCII `choices`.
fn take(text: &mut &str, choices: &str) -> Option<char> {
    let first = text.chars().next().filter(|first| choices.contains(*first))?;
    *text = &text[1..];
    Some(first)
}

/// Removes the digits at the start of `text`, and returns their value or else 0.
fn take_number(text: &mut &str) -> Result<usize> {
    let digits: String = std::iter::from_fn(|| take(text, "0123456789")).collect();
    let number = format!("0{digits}").parse().ok().filter(|number| *number <= WIDTH_MAX);
    number.ok_or_else(|| invalid(&format!("a width or precision exceeds {WIDTH_MAX}")))
}

fn invalid(reason: &str) -> Error {
    template_error(format!("cannot format the string: {reason}"))
}
