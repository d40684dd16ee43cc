//! Filters that need the [`Host`] for the time, for random numbers or to read the machine.
//!
//! A filter reads the machine only through an execution function. It is therefore subject to the
//! same rules as a call of that function in a template.

use super::{Arguments, Result, add_filter};
use crate::data::{Value, from_json, iterate, python_str, template_error};
use crate::error::Error;
use crate::jinja::{Host, current_host, current_renderer, foreign};
use jiff::civil::DateTime;
use jiff::fmt::strtime::{BrokenDownTime, Config, PosixCustom};
use jiff::{Timestamp, ZonedDateTime};
use minijinja::Environment;
use minijinja::value::{Kwargs, Rest};
use saltern_wire::function::Invocation;

/// The filters that pass their value and their arguments to an execution function, with that
/// function.
const FUNCTION_FILTERS: [(&str, &str); 6] = [
    ("file_hashsum", "file.get_hash"),
    ("http_query", "http.query"),
    ("is_bin_file", "file.is_bin_file"),
    ("is_empty", "file.is_empty"),
    ("is_text_file", "file.is_text_file"),
    ("list_files", "file.list_files"),
];

/// Registers the filters that depend on the rendering machine: its time, its files and its users.
pub(super) fn register(environment: &mut Environment<'_>) {
    // Registers a filter that gets the host of the current rendering as its first argument.
    let mut add_host_filter =
        |names: &[&'static str], apply: fn(&dyn Host, Value, &Arguments) -> Result| {
            add_filter(environment, names, move |value, arguments| {
                apply(&*current_host()?, value, arguments)
            });
        };

    add_host_filter(&["strftime", "date_format"], |host, value, arguments| {
        let time = parse_time(host.now(), &value)
            .map_err(|cause| template_error(format!("invalid date '{value}': {cause}")))?;
        strftime(&time, &arguments.text_or(0, "format", "%Y-%m-%d"))
    });

    add_host_filter(&["random"], |host, value, _| {
        Ok(pick_random(host, &iterate(&value)?).unwrap_or_default())
    });
    add_host_filter(&["random_str"], |host, value, _| {
        // Unlike `random.get_str`, the filter uses only the characters of Base64.
        let characters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
        random_string(host, &Arguments::from_values(&[value, Value::from(characters)]))
    });

    add_host_filter(&["which"], |host, value, _| {
        let call = Invocation {
            function: "cmd.which".into(),
            arguments: vec![python_str(&value).into()],
            ..Invocation::default()
        };
        let ordered = false;
        Ok(from_json(&host.call(call).map_err(Error::into_jinja)?, ordered))
    });

    add_filter(environment, &["get_uid"], |value, _| {
        let uid = call_function("get_uid", "file.user_to_uid", &[value])?;
        // The function returns an empty string for an unknown user.
        Ok(if uid.is_integer() { uid } else { Value::from(()) })
    });

    for (filter, function) in FUNCTION_FILTERS {
        environment.add_filter(filter, move |mut values: Rest<Value>, named: Kwargs| {
            values.push(named.into());
            call_function(filter, function, &values)
        });
    }
}

/// Runs the execution function that implements `filter`. `values` are the filtered value and the
/// filter's arguments.
///
/// A master has none of these functions. It passes the filter to stock Salt if the bridge is
/// enabled, and fails otherwise.
fn call_function(filter: &str, function: &str, values: &[Value]) -> Result {
    let Some(text) = values.first().and_then(Value::as_str) else {
        return Err(template_error(format!("the filter {filter} needs a string")));
    };

    let host = current_host()?;
    if !host.has_function(function) {
        return foreign::call_filter(filter, values);
    }

    let mut call = foreign::invocation(function.into(), values);
    // Unlike the filter, `file.get_hash` would take a leading `~` for a home directory.
    if function == "file.get_hash" && text.starts_with('~') {
        call.arguments[0] = format!("./{text}").into();
    }
    if let Some(renderer) = current_renderer() {
        host.needs_salt(&renderer.0.minion, function, &|| call.clone())
            .map_err(Error::into_jinja)?;
    }

    let returned =
        host.call(call).map_err(|cause| cause.with_context(&format!("{filter}: ")).into_jinja())?;
    Ok(from_json(&returned, /* ordered */ false))
}

/// Formats `time` as Python's `strftime` does. Fails if `format` is invalid.
pub(in crate::jinja) fn strftime(time: &ZonedDateTime, format: &str) -> Result {
    let config = Config::new().custom(PosixCustom::new()).lenient(true);
    // Python's `%f` always has six digits.
    let text =
        BrokenDownTime::from(time).to_string_with_config(&config, format.replace("%f", "%6f"));
    text.map(Value::from).map_err(|cause| template_error(cause.to_string()))
}

/// Implements `random.get_str`, which returns a random string. The arguments give its length and
/// the characters that it may contain.
pub(in crate::jinja) fn random_string(host: &dyn Host, arguments: &Arguments) -> Result {
    let is_printable = arguments.flag(7, "printable", false);
    let allowed = |c: &char| match c {
        'a'..='z' => arguments.flag(2, "lowercase", true),
        'A'..='Z' => arguments.flag(3, "uppercase", true),
        '0'..='9' => arguments.flag(4, "digits", true),
        '\t'..='\r' | ' ' => arguments.flag(6, "whitespace", false),
        _ => arguments.flag(5, "punctuation", true),
    };

    let ascii = ('\t'..='\r').chain(' '..='~');
    let default_chars: String = ascii.filter(|c| allowed(c) || is_printable).collect();
    let chars = arguments.truthy(1, "chars").filter(|_| !is_printable);
    let alphabet: Vec<char> =
        chars.map_or(default_chars, |chars| python_str(&chars)).chars().collect();
    let drawn: Option<String> =
        (0..arguments.number(0, "length", 20)).map(|_| pick_random(host, &alphabet)).collect();
    drawn.map(Value::from).ok_or_else(|| {
        template_error("cannot generate a random string: the set of allowed characters is empty")
    })
}

/// Returns a random element of `items`, or `None` if there are none.
fn pick_random<T: Clone>(host: &dyn Host, items: &[T]) -> Option<T> {
    items.get(host.random().checked_rem(items.len() as u64)? as usize).cloned()
}

/// Converts `value` to a time in the zone of `now`. The value may be none or `"now"`, a number of
/// seconds since 1970, or a date as a string.
fn parse_time(
    now: ZonedDateTime,
    value: &Value,
) -> std::result::Result<ZonedDateTime, jiff::Error> {
    let written = python_str(value);
    let zone = now.time_zone().clone();
    match written.parse::<f64>() {
        Ok(seconds) => {
            Ok(Timestamp::from_microsecond((seconds * 1e6) as i64)?.to_zoned_datetime(zone))
        }
        Err(_) if value.is_none() || written == "now" => Ok(now),
        Err(_) => written.replace('/', "-").parse::<DateTime>()?.to_zoned_datetime(zone),
    }
}
