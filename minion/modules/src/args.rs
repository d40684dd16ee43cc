//! Arguments of one call, bound to the parameters of its function.
//!
//! Values arrive as JSON, positional and by keyword. What does not fit is refused with the function's usage, so that the
//! operator can mend the command from the answer alone.

use saltern_wire::function::signature::{self, Form, Parameter};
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
    /// Binds positional arguments and keywords to parameters. Keywords that start with `__` belong to Salt's own plumbing
    /// and are kept apart.
    pub fn bind(parameters: &[Parameter], positional: &[Value], keywords: &Map) -> Result<Self, ArgumentError> {
        let plumbing = keywords.iter().filter(|(key, _)| key.starts_with("__"));
        let plumbing = plumbing.map(|(key, value)| (key.clone(), value.clone())).collect();
        let mut args = Self { plumbing, ..Self::default() };
        for (position, value) in positional.iter().enumerate() {
            match signature::by_position(parameters, position) {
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
            let Some(parameter) = signature::by_name(parameters, key) else {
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
            Some(other) => Err(ArgumentError(format!("{name} has to be true or false, not {other}"))),
        }
    }

    /// A truth value that may be left open.
    pub fn optional_flag(&self, name: &str) -> Result<Option<bool>, ArgumentError> {
        self.get(name).map(|_| self.flag(name, false)).transpose()
    }

    /// A whole number that fits `T`, also if it is written as text.
    pub fn integer<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, ArgumentError> {
        let refuse = |text: &str| ArgumentError(format!("{name} has to be a whole number in its range, not {text}"));
        self.text(name)?.map(|text| text.trim().parse().map_err(|_| refuse(&text))).transpose()
    }

    /// One text or a list of texts; none when not given.
    pub fn texts(&self, name: &str) -> Result<Vec<String>, ArgumentError> {
        let text = |value: &Value| match value {
            Value::String(text) => Ok(text.clone()),
            Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
            Value::Null | Value::Array(_) | Value::Object(_) => {
                Err(ArgumentError(format!("{name} has to be a list of texts, and {value} is none: put it in quotes")))
            }
        };
        self.list(name).iter().map(text).collect()
    }

    /// One value or a list of values; none when not given.
    pub fn list(&self, name: &str) -> &[Value] {
        self.get(name).map_or(&[], |value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice))
    }

    /// What the caller added under a name that starts with `__`, such as `__id__`.
    pub fn plumbing(&self, name: &str) -> Option<&Value> {
        self.plumbing.get(name)
    }

    /// The environment in which `salt://` files are looked for.
    pub fn saltenv(&self) -> &str {
        self.get("saltenv").or_else(|| self.plumbing("__env__")).and_then(Value::as_str).unwrap_or("base")
    }

    /// Seconds, whole or broken, from 0 to ten years.
    pub fn seconds(&self, name: &str) -> Result<Option<std::time::Duration>, ArgumentError> {
        let refuse = |value: &Value| ArgumentError(format!("{name} has to be a number of seconds, not {value}"));
        let Some(value) = self.get(name) else { return Ok(None) };
        let seconds = match value {
            Value::Number(number) => number.as_f64(),
            Value::String(text) => text.trim().parse().ok(),
            Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
        };
        let seconds = seconds.filter(|seconds| (0.0..=315_360_000.0).contains(seconds)).ok_or_else(|| refuse(value))?;
        Ok(Some(std::time::Duration::from_secs_f64(seconds)))
    }

    /// An object of texts, such as an environment.
    pub fn texts_by_name(&self, name: &str) -> Result<Vec<(String, String)>, ArgumentError> {
        let refuse =
            |value: &Value| ArgumentError(format!("{name} has to be a mapping of names to texts, not {value}"));
        let Some(value) = self.get(name) else { return Ok(Vec::new()) };
        let maps: Vec<&Map> = match value {
            Value::Object(map) => vec![map],
            // Salt takes a list of one-key mappings as well.
            Value::Array(items) => {
                items.iter().map(Value::as_object).collect::<Option<_>>().ok_or_else(|| refuse(value))?
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => return Err(refuse(value)),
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
            Value::Null | Value::Array(_) | Value::Object(_) => Err(ArgumentError(format!("{value} has to be a text"))),
        };
        self.rest.iter().map(text).collect()
    }

    /// Keyword arguments beyond the named ones.
    pub fn keywords(&self) -> &Map {
        &self.keywords
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use signature::{text, value};

    const PARAMETERS: &[Parameter] = &[text("cmd"), text("cwd").or("None"), value("timeout").or("None")];

    fn bound(positional: Value, keywords: Value) -> Result<Args, String> {
        let positional = positional.as_array().expect("a list").clone();
        let keywords = keywords.as_object().expect("a mapping").clone();
        Args::bind(PARAMETERS, &positional, &keywords).map_err(|error| error.to_string())
    }

    #[test]
    fn positions_and_names_meet() {
        let args = bound(json!(["ls", "/"]), json!({"timeout": "1.5", "__pub_jid": "x"})).expect("fits");
        assert_eq!(args.required_text("cmd").expect("given"), "ls");
        assert_eq!(args.seconds("timeout").expect("a number"), Some(std::time::Duration::from_millis(1500)));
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
