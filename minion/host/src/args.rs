//! Arguments of one call, bound to the parameters of its function.
//!
//! Values arrive as JSON, positional and by keyword. What does not fit is refused with the
//! function's usage, so that the operator can mend the command from the answer alone.

use saltern_wire::catalog::{self, Form, Parameter};
use saltern_wire::{Map, Value};

/// Bound arguments.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Args {
    named: Map,
    rest: Vec<Value>,
    keywords: Map,
    plumbing: Map,
}

/// What is wrong with the arguments, for people.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ArgumentError(pub String);

impl Args {
    /// Binds positional arguments and keywords to parameters. Keywords that start with `__` belong
    /// to Salt's own plumbing and are kept apart.
    pub fn bind(
        parameters: &[Parameter],
        positional: &[Value],
        keywords: &Map,
    ) -> Result<Self, ArgumentError> {
        let plumbing = keywords.iter().filter(|(key, _)| key.starts_with("__"));
        let plumbing = plumbing.map(|(key, value)| (key.clone(), value.clone())).collect();
        let mut args = Self { plumbing, ..Self::default() };
        for (position, value) in positional.iter().enumerate() {
            match catalog::by_position(parameters, position) {
                Some(parameter) if parameter.is_single() => {
                    drop(args.named.insert(parameter.name.into(), value.clone()))
                }
                Some(_) => args.rest.push(value.clone()),
                None => {
                    let most = parameters.len();
                    return Err(ArgumentError(format!(
                        "it takes at most {most} positional arguments, {} were given",
                        positional.len()
                    )));
                }
            }
        }

        for (key, value) in keywords.iter().filter(|(key, _)| !key.starts_with("__")) {
            let Some(parameter) = catalog::by_name(parameters, key) else {
                return Err(ArgumentError(format!("it has no parameter {key:?}")));
            };
            let bound = if parameter.is_single() { &mut args.named } else { &mut args.keywords };
            if bound.insert(key.clone(), value.clone()).is_some() {
                return Err(ArgumentError(format!("{key} was given twice")));
            }
        }

        for Parameter { name, form, .. } in parameters {
            if *form == Form::Required && !args.named.contains_key(*name) {
                return Err(ArgumentError(format!("{name} is missing")));
            }
        }

        Ok(args)
    }

    /// The value of `name`; `null` counts as not given.
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.named.get(name).or_else(|| self.keywords.get(name)).filter(|value| !value.is_null())
    }

    /// A text; numbers and booleans are read as they would be typed.
    pub fn text(&self, name: &str) -> Result<Option<String>, ArgumentError> {
        match self.get(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text.clone())),
            Some(value @ (Value::Number(_) | Value::Bool(_))) => Ok(Some(value.to_string())),
            Some(other @ (Value::Null | Value::Array(_) | Value::Object(_))) => {
                Err(ArgumentError(format!("{name} has to be a text, not {other}")))
            }
        }
    }

    /// A text that has to be there.
    pub fn required_text(&self, name: &str) -> Result<String, ArgumentError> {
        self.text(name)?.ok_or_else(|| ArgumentError(format!("{name} is missing")))
    }

    /// A truth value, `default` when not given.
    pub fn flag(&self, name: &str, default: bool) -> Result<bool, ArgumentError> {
        match self.get(name) {
            None => Ok(default),
            Some(Value::Bool(flag)) => Ok(*flag),
            Some(number) if *number == 0 || *number == 1 => Ok(*number == 1),
            Some(Value::String(text)) if text.eq_ignore_ascii_case("true") => Ok(true),
            Some(Value::String(text)) if text.eq_ignore_ascii_case("false") => Ok(false),
            Some(other) => {
                Err(ArgumentError(format!("{name} has to be true or false, not {other}")))
            }
        }
    }

    /// A truth value that may be left open.
    pub fn optional_flag(&self, name: &str) -> Result<Option<bool>, ArgumentError> {
        self.get(name).map(|_| self.flag(name, false)).transpose()
    }

    /// A whole number that fits `T`, also if it is written as text.
    pub fn integer<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, ArgumentError> {
        let refuse = |text: &str| {
            ArgumentError(format!("{name} has to be a whole number in its range, not {text}"))
        };
        self.text(name)?.map(|text| text.trim().parse().map_err(|_| refuse(&text))).transpose()
    }

    /// One text or a list of texts; none when not given.
    pub fn texts(&self, name: &str) -> Result<Vec<String>, ArgumentError> {
        let text = |value: &Value| match value {
            Value::String(text) => Ok(text.clone()),
            Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
            Value::Null | Value::Array(_) | Value::Object(_) => Err(ArgumentError(format!(
                "{name} has to be a list of texts, and {value} is none: put it in quotes"
            ))),
        };
        self.list(name).iter().map(text).collect()
    }

    /// One value or a list of values; none when not given.
    pub fn list(&self, name: &str) -> &[Value] {
        self.get(name).map_or(&[], |value| {
            value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
        })
    }

    /// The value of `name`, unless it is false or empty, which is how trees switch an option off.
    /// The number 0 counts as a value.
    pub fn filled(&self, name: &str) -> Option<&Value> {
        self.get(name).filter(|value| match value {
            Value::Null | Value::Bool(false) => false,
            Value::Bool(true) | Value::Number(_) => true,
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            Value::Object(map) => !map.is_empty(),
        })
    }

    /// The same as a text.
    pub fn filled_text(&self, name: &str) -> Result<Option<String>, ArgumentError> {
        self.filled(name).map_or(Ok(None), |_| self.text(name))
    }

    /// Whether the call names this parameter, even with `null`.
    pub fn is_named(&self, name: &str) -> bool {
        self.named.contains_key(name)
    }

    /// A mapping, or a list of mappings as one.
    pub fn mapping(&self, name: &str) -> Result<Map, ArgumentError> {
        let maps = self
            .filled(name)
            .map_or(Some(Vec::new()), |_| self.list(name).iter().map(Value::as_object).collect());
        let maps = maps.ok_or_else(|| ArgumentError(format!("{name} must be formed as a dict")))?;
        Ok(maps.into_iter().cloned().flatten().collect())
    }

    /// A line of options, split as a shell would.
    pub fn words(&self, name: &str) -> Result<Vec<String>, ArgumentError> {
        shlex::split(&self.texts(name)?.join(" "))
            .ok_or_else(|| ArgumentError(format!("{name} has a quote that is not closed")))
    }

    /// One of a few words, in any case.
    pub fn choice(
        &self,
        name: &str,
        words: &[&'static str],
    ) -> Result<Option<&'static str>, ArgumentError> {
        let Some(given) = self.filled_text(name)? else { return Ok(None) };
        let word = words.iter().copied().find(|word| word.eq_ignore_ascii_case(&given));
        word.map(Some).ok_or_else(|| {
            ArgumentError(format!("{name} {given:?} is not supported: use {}", words.join(" or ")))
        })
    }

    /// Which of some arguments that exclude each other is [filled](Self::filled).
    pub fn at_most_one(
        &self,
        names: &[&'static str],
    ) -> Result<Option<&'static str>, ArgumentError> {
        let mut given = names.iter().copied().filter(|name| self.filled(name).is_some());
        match (given.next(), given.next()) {
            (Some(one), Some(other)) => {
                Err(ArgumentError(format!("{one} and {other} exclude each other: leave one out")))
            }
            (one, _) => Ok(one),
        }
    }

    /// Refuses an argument that `**kwargs` would swallow.
    pub fn refuse(&self, name: &str, remedy: &str) -> Result<(), ArgumentError> {
        self.keywords
            .get(name)
            .map_or(Ok(()), |_| Err(ArgumentError(format!("{name} is not allowed here: {remedy}"))))
    }

    /// The same arguments with another value for `name`, for a function that hands work to another.
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.named.insert(name.into(), value.into());
        self
    }

    /// The same, unless `name` has a value.
    pub fn or(self, name: &str, value: impl Into<Value>) -> Self {
        if self.get(name).is_some() { self } else { self.with(name, value) }
    }

    /// What the caller added under a name that starts with `__`, such as `__id__`.
    pub fn plumbing(&self, name: &str) -> Option<&Value> {
        self.plumbing.get(name)
    }

    /// The environment in which `salt://` files are looked for.
    pub fn saltenv(&self) -> &str {
        self.get("saltenv")
            .or_else(|| self.plumbing("__env__"))
            .and_then(Value::as_str)
            .unwrap_or("base")
    }

    /// Seconds, whole or broken, from 0 to ten years.
    pub fn seconds(&self, name: &str) -> Result<Option<std::time::Duration>, ArgumentError> {
        let refuse = |value: &Value| {
            ArgumentError(format!("{name} has to be a number of seconds, not {value}"))
        };
        let Some(value) = self.get(name) else { return Ok(None) };
        let seconds = match value {
            Value::Number(number) => number.as_f64(),
            Value::String(text) => text.trim().parse().ok(),
            Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
        };
        let seconds = seconds
            .filter(|seconds| (0.0..=315_360_000.0).contains(seconds))
            .ok_or_else(|| refuse(value))?;
        Ok(Some(std::time::Duration::from_secs_f64(seconds)))
    }

    /// An object of texts, such as an environment.
    pub fn texts_by_name(&self, name: &str) -> Result<Vec<(String, String)>, ArgumentError> {
        let refuse = |value: &Value| {
            ArgumentError(format!("{name} has to be a mapping of names to texts, not {value}"))
        };
        let Some(value) = self.get(name) else { return Ok(Vec::new()) };
        let maps: Vec<&Map> = match value {
            Value::Object(map) => vec![map],
            // Salt takes a list of one-key mappings as well.
            Value::Array(items) => items
                .iter()
                .map(Value::as_object)
                .collect::<Option<_>>()
                .ok_or_else(|| refuse(value))?,
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                return Err(refuse(value));
            }
        };

        let mut pairs = Vec::new();
        for (key, value) in maps.into_iter().flatten() {
            match value {
                Value::String(text) => pairs.push((key.clone(), text.clone())),
                Value::Number(_) | Value::Bool(_) => pairs.push((key.clone(), value.to_string())),
                Value::Null => pairs.push((key.clone(), String::new())),
                Value::Array(_) | Value::Object(_) => return Err(refuse(value)),
            }
        }

        Ok(pairs)
    }

    /// Positional arguments beyond the named ones.
    pub fn rest(&self) -> &[Value] {
        &self.rest
    }

    /// The further positional arguments as texts.
    pub fn rest_texts(&self) -> Result<Vec<String>, ArgumentError> {
        let text = |value: &Value| match value {
            Value::String(text) => Ok(text.clone()),
            Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
            Value::Null | Value::Array(_) | Value::Object(_) => {
                Err(ArgumentError(format!("{value} has to be a text")))
            }
        };
        self.rest.iter().map(text).collect()
    }

    /// Keyword arguments beyond the named ones.
    pub fn keywords(&self) -> &Map {
        &self.keywords
    }
}

/// Refuses all options for a program but `-LETTERS`, `--name` and `--name=value`. Many programs
/// have an option that runs a command, and the right to call one function must not be the right to
/// run anything.
pub fn check_options(
    options: &[String],
    letters: &str,
    names: &[&str],
) -> Result<(), ArgumentError> {
    let is_known = |option: &str| match option.strip_prefix("--") {
        Some(long) => names.contains(&long.split('=').next().unwrap_or(long)),
        None => option
            .strip_prefix('-')
            .is_some_and(|short| short.chars().all(|letter| letters.contains(letter))),
    };

    let Some(option) = options.iter().find(|option| !is_known(option)) else { return Ok(()) };
    let names: String = names.iter().flat_map(|name| [" --", name]).collect();
    Err(ArgumentError(format!(
        "the option {option:?} is not among -{letters}{names}: use cmd.run for others"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use catalog::{text, value};
    use serde_json::json;

    const PARAMETERS: &[Parameter] =
        &[text("cmd"), text("cwd").or("None"), value("timeout").or("None")];

    fn bound(positional: Value, keywords: Value) -> Result<Args, String> {
        let positional = positional.as_array().expect("a list").clone();
        let keywords = keywords.as_object().expect("a mapping").clone();
        Args::bind(PARAMETERS, &positional, &keywords).map_err(|error| error.to_string())
    }

    #[test]
    fn positions_and_names_meet() {
        let args =
            bound(json!(["ls", "/"]), json!({"timeout": "1.5", "__pub_jid": "x"})).expect("fits");
        assert_eq!(args.required_text("cmd").expect("given"), "ls");
        assert_eq!(
            args.seconds("timeout").expect("a number"),
            Some(std::time::Duration::from_millis(1500))
        );
        assert_eq!(bound(json!([5]), json!({})).expect("fits").text("cmd"), Ok(Some("5".into())));
    }

    #[test]
    fn what_does_not_fit_is_named() {
        for (positional, keywords, expect) in [
            (json!([]), json!({}), "cmd is missing"),
            (json!(["a", "b", 1, 2]), json!({}), "at most 3"),
            (json!(["a"]), json!({"cmd": "b"}), "cmd was given twice"),
            (json!(["a"]), json!({"cdw": "b"}), "it has no parameter \"cdw\""),
        ] {
            let error = bound(positional, keywords).expect_err(expect);
            assert!(error.contains(expect), "{error}");
        }

        let args = bound(json!([["a"]]), json!({"timeout": "soon"})).expect("bound");
        assert!(args.text("cmd").is_err() && args.seconds("timeout").is_err());
        let error = args.flag("timeout", false).expect_err("a text is no truth").to_string();
        assert!(error.contains("has to be true or false, not \"soon\""), "{error}");
    }
}
