//! Binds the arguments of a call to the parameters of its function, and converts them to Rust
//! types.
//!
//! Arguments arrive as JSON values, by position or by keyword. An invalid argument is rejected with
//! an error that is shown together with the function's usage, so that the operator can fix the
//! command from the error alone.

pub mod validate;

use crate::catalog::{self, Parameter, ParameterKind};
use crate::function::split_command_line;
use crate::{Map, Value};

/// The beginning of the keyword arguments with which Salt describes a job to its function.
pub const PUBLICATION_PREFIX: &str = "__pub_";

/// The arguments of one function call, bound to the function's parameters.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Args {
    /// The values of the declared single-valued parameters, by name.
    named: Map,
    /// The extra positional arguments (Python's `*args`).
    rest: Vec<Value>,
    /// The extra keyword arguments (Python's `**kwargs`).
    keywords: Map,
    /// Salt's internal keyword arguments, whose names start with `__`.
    internal: Map,
}

/// An invalid argument of a function call, described for the operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ArgumentError(pub String);

impl Args {
    /// Binds positional and keyword arguments to `parameters`, as Python does. Keywords that start
    /// with `__` are internal to Salt and are stored separately. As in Salt, `Test=True` in
    /// any capitalisation requests a dry run from a function that has the parameter `test`.
    ///
    /// Fails if there are too many positional arguments, or if an argument is unknown, given twice,
    /// [refused](Parameter::refuses), or required but missing.
    pub fn bind(
        parameters: &[Parameter],
        positional: &[Value],
        keywords: &Map,
    ) -> Result<Self, ArgumentError> {
        let internal = keywords.iter().filter(|(key, _)| key.starts_with("__"));
        let internal = internal.map(|(key, value)| (key.clone(), value.clone())).collect();
        let mut args = Self { internal, ..Self::default() };

        // Bind the positional arguments. Those beyond the declared parameters go to `*args`.
        for (position, value) in positional.iter().enumerate() {
            match catalog::by_position(parameters, position) {
                Some(parameter) if parameter.is_single() => {
                    args.named.insert(parameter.name.into(), value.clone());
                }
                Some(_) => args.rest.push(value.clone()),
                None => {
                    let max_count = parameters.len();
                    return Err(ArgumentError(format!(
                        "too many positional arguments: expected at most {max_count}, got {}",
                        positional.len()
                    )));
                }
            }
        }

        // Bind the keyword arguments. Undeclared names go to `**kwargs`, if the function has it.
        let mut requests_dry_run = false;
        for (key, value) in keywords.iter().filter(|(key, _)| !key.starts_with("__")) {
            if is_variant_of_test(parameters, key) {
                requests_dry_run |= Self::default().with(key, value.clone()).flag(key, false)?;
                continue;
            }

            let Some(parameter) = catalog::by_name(parameters, key) else {
                return Err(ArgumentError(format!("unknown argument {key:?}")));
            };
            let target = if parameter.is_single() { &mut args.named } else { &mut args.keywords };
            if target.insert(key.clone(), value.clone()).is_some() {
                return Err(ArgumentError(format!(
                    "argument {key} was passed twice; pass it either by position or by name"
                )));
            }
        }

        for parameter in parameters {
            if args.named.get(parameter.name).is_some_and(|value| parameter.refuses(value)) {
                return Err(ArgumentError(parameter.refusal()));
            }
        }

        for Parameter { name, form, .. } in parameters {
            if *form == ParameterKind::Required && !args.named.contains_key(*name) {
                return Err(ArgumentError(format!("missing required argument {name}")));
            }
        }

        Ok(if requests_dry_run { args.with_default("test", true) } else { args })
    }

    /// Returns the argument `name`, or `None` if it is absent or `null`.
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.named.get(name).or_else(|| self.keywords.get(name)).filter(|value| !value.is_null())
    }

    /// Returns the argument `name` as a string, or `None` if it is absent. Numbers and booleans are
    /// converted to strings as in Python, except that `cmd` may be the program `true` or `false`.
    ///
    /// Fails if the argument is a list or a mapping.
    pub fn text(&self, name: &str) -> Result<Option<String>, ArgumentError> {
        let Some(value) = self.get(name) else { return Ok(None) };
        if name == "cmd" && value.is_boolean() {
            return Ok(Some(value.to_string()));
        }
        scalar_text(value)
            .map(Some)
            .ok_or_else(|| ArgumentError(format!("argument {name} must be a string, not {value}")))
    }

    /// Returns the argument `name` as a string.
    ///
    /// Fails if the argument is absent, a list or a mapping.
    pub fn required_text(&self, name: &str) -> Result<String, ArgumentError> {
        self.text(name)?.ok_or_else(|| ArgumentError(format!("missing required argument {name}")))
    }

    /// Returns the argument `name` as a boolean, or `default` if it is absent. Also accepts 0, 1,
    /// and the strings `true` and `false` in any case.
    ///
    /// Fails for any other value.
    pub fn flag(&self, name: &str, default: bool) -> Result<bool, ArgumentError> {
        match self.get(name) {
            None => Ok(default),
            Some(Value::Bool(flag)) => Ok(*flag),
            Some(number) if *number == 0 || *number == 1 => Ok(*number == 1),
            Some(Value::String(text)) if text.eq_ignore_ascii_case("true") => Ok(true),
            Some(Value::String(text)) if text.eq_ignore_ascii_case("false") => Ok(false),
            Some(other) => {
                Err(ArgumentError(format!("argument {name} must be true or false, not {other}")))
            }
        }
    }

    /// Returns the argument `name` as a boolean, or `None` if it is absent.
    ///
    /// Fails unless the value is a boolean, 0, 1, or the string `true` or `false`.
    pub fn optional_flag(&self, name: &str) -> Result<Option<bool>, ArgumentError> {
        self.get(name).map(|_| self.flag(name, false)).transpose()
    }

    /// Returns the argument `name` as an integer, or `None` if it is absent. The integer may be
    /// written as a string.
    ///
    /// Fails if the argument is not an integer in the range of `T`.
    pub fn integer<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, ArgumentError> {
        let invalid = |text: &str| {
            ArgumentError(format!(
                "argument {name} must be an integer in the supported range, not {text}"
            ))
        };
        self.text(name)?.map(|text| text.trim().parse().map_err(|_| invalid(&text))).transpose()
    }

    /// Returns the argument `name` as a list of strings. A single value gives one item, and an
    /// absent argument gives none.
    ///
    /// Fails if an item is not a string, number or boolean.
    pub fn texts(&self, name: &str) -> Result<Vec<String>, ArgumentError> {
        let text = |value: &Value| {
            scalar_text(value).ok_or_else(|| {
                ArgumentError(format!(
                    "argument {name} must be a list of strings, but contains {value}; put that \
                     item in quotes"
                ))
            })
        };
        self.list(name).iter().map(text).collect()
    }

    /// Returns the argument `name` as a list. A single value gives one item, and an absent argument
    /// gives none.
    pub fn list(&self, name: &str) -> &[Value] {
        self.get(name).map_or(&[], |value| {
            value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
        })
    }

    /// Returns the argument `name`, or `None` if it is absent, false or empty. SLS files use such
    /// values to switch an option off. The number 0 does not count as empty.
    pub fn non_empty(&self, name: &str) -> Option<&Value> {
        self.get(name).filter(|value| !catalog::is_empty(value))
    }

    /// Returns the argument `name` as a string, or `None` if it is absent, false or empty.
    ///
    /// Fails if the argument is a non-empty list or mapping.
    pub fn non_empty_text(&self, name: &str) -> Result<Option<String>, ArgumentError> {
        self.non_empty(name).map_or(Ok(None), |_| self.text(name))
    }

    /// Returns whether the call passed a value for the declared parameter `name`, even if that
    /// value is `null`.
    pub fn was_passed(&self, name: &str) -> bool {
        self.named.contains_key(name)
    }

    /// Returns the argument `name` as a mapping. A list of mappings is merged into one. The result
    /// is empty if the argument is absent, false or empty.
    ///
    /// Fails for any other value.
    pub fn mapping(&self, name: &str) -> Result<Map, ArgumentError> {
        let maps = self
            .non_empty(name)
            .map_or(Some(Vec::new()), |_| self.list(name).iter().map(Value::as_object).collect());
        let maps = maps.ok_or_else(|| ArgumentError(format!("{name} must be formed as a dict")))?;
        Ok(maps.into_iter().flat_map(Map::clone).collect())
    }

    /// Splits the argument `name` with [`split_command_line`]. A list is first joined with spaces.
    ///
    /// Fails if a quote is not closed, or if an item is not a string, number or boolean.
    pub fn shell_words(&self, name: &str) -> Result<Vec<String>, ArgumentError> {
        split_command_line(&self.texts(name)?.join(" "))
            .ok_or_else(|| ArgumentError(format!("argument {name} contains an unclosed quote")))
    }

    /// Returns the entry of `choices` that equals the argument `name`, ignoring case. Returns
    /// `None` if the argument is absent, false or empty.
    ///
    /// Fails if the argument is not one of `choices`.
    pub fn choice(
        &self,
        name: &str,
        choices: &[&'static str],
    ) -> Result<Option<&'static str>, ArgumentError> {
        let Some(given) = self.non_empty_text(name)? else { return Ok(None) };
        let matching =
            choices.iter().copied().find(|matching| matching.eq_ignore_ascii_case(&given));
        matching.map(Some).ok_or_else(|| {
            ArgumentError(format!(
                "unsupported value {given:?} for argument {name}; use {}",
                choices.join(" or ")
            ))
        })
    }

    /// Returns the name of the one argument among the mutually exclusive `names` that is
    /// [set](Self::non_empty), or `None` if none is.
    ///
    /// Fails if more than one is set.
    pub fn at_most_one(
        &self,
        names: &[&'static str],
    ) -> Result<Option<&'static str>, ArgumentError> {
        let mut given = names.iter().copied().filter(|name| self.non_empty(name).is_some());
        match (given.next(), given.next()) {
            (Some(one), Some(other)) => Err(ArgumentError(format!(
                "arguments {one} and {other} cannot be used together; remove one of them"
            ))),
            (one, _) => Ok(one),
        }
    }

    /// Rejects the keyword argument `name`, which `**kwargs` would otherwise accept silently.
    ///
    /// Fails if the call passed `name`. The error includes `remedy` as advice.
    pub fn reject_keyword(&self, name: &str, remedy: &str) -> Result<(), ArgumentError> {
        self.keywords.get(name).map_or(Ok(()), |_| {
            Err(ArgumentError(format!("argument {name} is not allowed here; {remedy}")))
        })
    }

    /// Sets the argument `name` to `value`. Useful for a function that delegates to another
    /// function.
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.named.insert(name.into(), value.into());
        self
    }

    /// Sets the argument `name` to `value` if it is absent or `null`.
    pub fn with_default(self, name: &str, value: impl Into<Value>) -> Self {
        if self.get(name).is_some() { self } else { self.with(name, value) }
    }

    /// Returns one of Salt's internal arguments, whose names start with `__`, such as `__id__`.
    pub fn internal(&self, name: &str) -> Option<&Value> {
        self.internal.get(name)
    }

    /// Returns the Salt environment for `salt://` files: the argument `saltenv`, else `__env__`,
    /// else `base`. As in Salt, an empty `saltenv` counts as none.
    pub fn saltenv(&self) -> &str {
        self.get("saltenv")
            .filter(|name| name.as_str() != Some(""))
            .or_else(|| self.internal("__env__"))
            .and_then(Value::as_str)
            .unwrap_or("base")
    }

    /// Returns the argument `name`, a possibly fractional number of seconds, as a duration. Returns
    /// `None` if the argument is absent.
    ///
    /// Fails unless the argument is a number between 0 and ten years.
    pub fn seconds(&self, name: &str) -> Result<Option<std::time::Duration>, ArgumentError> {
        let invalid = |value: &Value| {
            ArgumentError(format!("argument {name} must be a number of seconds, not {value}"))
        };
        let Some(value) = self.get(name) else { return Ok(None) };
        let seconds = match value {
            Value::Number(number) => number.as_f64(),
            Value::String(text) => text.trim().parse().ok(),
            Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
        };
        let seconds = seconds
            .filter(|seconds| (0.0..=315_360_000.0).contains(seconds))
            .ok_or_else(|| invalid(value))?;
        Ok(Some(std::time::Duration::from_secs_f64(seconds)))
    }

    /// Returns the mapping argument `name`, such as a set of environment variables, as (key, value)
    /// strings. A `null` value becomes an empty string, and an absent argument gives no pairs.
    ///
    /// Fails if the argument is not a mapping or a list of mappings, or if a value is a list or a
    /// mapping.
    pub fn texts_by_name(&self, name: &str) -> Result<Vec<(String, String)>, ArgumentError> {
        let invalid = |value: &Value| {
            ArgumentError(format!(
                "argument {name} must be a mapping of names to strings, not {value}"
            ))
        };

        let Some(value) = self.get(name) else { return Ok(Vec::new()) };
        let maps: Vec<&Map> = match value {
            Value::Object(map) => vec![map],
            // Salt also accepts a list of mappings with one key each.
            Value::Array(items) => items
                .iter()
                .map(Value::as_object)
                .collect::<Option<_>>()
                .ok_or_else(|| invalid(value))?,
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                return Err(invalid(value));
            }
        };

        let mut pairs = Vec::new();
        for (key, value) in maps.into_iter().flatten() {
            let text = if value.is_null() { Some(String::new()) } else { scalar_text(value) };
            pairs.push((key.clone(), text.ok_or_else(|| invalid(value))?));
        }

        Ok(pairs)
    }

    /// Returns the extra positional arguments (Python's `*args`).
    pub fn rest(&self) -> &[Value] {
        &self.rest
    }

    /// Returns the extra positional arguments (Python's `*args`) as strings.
    ///
    /// Fails if one of them is not a string, number or boolean.
    pub fn rest_texts(&self) -> Result<Vec<String>, ArgumentError> {
        let text = |value: &Value| {
            scalar_text(value)
                .ok_or_else(|| ArgumentError(format!("argument {value} must be a string")))
        };
        self.rest.iter().map(text).collect()
    }

    /// Returns the extra keyword arguments (Python's `**kwargs`).
    pub fn keywords(&self) -> &Map {
        &self.keywords
    }

    /// Returns the extra keyword arguments together with the `__pub_*` keywords of a peer's job.
    pub fn keywords_with_publication(&self) -> Map {
        let mut publication = self.internal.clone();
        publication.retain(|name, _| name.starts_with(PUBLICATION_PREFIX));
        self.keywords.clone().into_iter().chain(publication).collect()
    }
}

/// Returns a string, number or boolean as Python's `str` does, or `None` for any other `value`.
fn scalar_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(crate::value::repr(value)),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Returns whether `keyword` is the name of the parameter `test` with capital letters in it.
fn is_variant_of_test(parameters: &[Parameter], keyword: &str) -> bool {
    keyword != "test"
        && keyword.eq_ignore_ascii_case("test")
        && parameters.iter().any(|parameter| parameter.name == "test")
}

/// Checks command-line `options` for an external program against an allowlist.
///
/// Many programs have an option that runs a command. Permission to call one function must not
/// become permission to run anything.
///
/// Fails unless each option is `-` followed by characters from `letters`, or is `--name` or
/// `--name=value` with a name from `names`.
pub fn check_options(
    options: &[String],
    letters: &str,
    names: &[&str],
) -> Result<(), ArgumentError> {
    let is_allowed = |option: &str| match option.strip_prefix("--") {
        Some(long) => names.contains(&long.split('=').next().unwrap_or(long)),
        None => option
            .strip_prefix('-')
            .is_some_and(|short| short.chars().all(|letter| letters.contains(letter))),
    };

    let Some(option) = options.iter().find(|option| !is_allowed(option)) else { return Ok(()) };
    let names: String = names.iter().flat_map(|name| [" --", name]).collect();
    Err(ArgumentError(format!(
        "unsupported option {option:?} (supported: -{letters}{names}); use cmd.run for other \
         options"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use catalog::{text, value};
    use serde_json::json;

    const PARAMETERS: &[Parameter] =
        &[text("cmd"), text("cwd").or("None"), value("timeout").or("None")];

    /// Binds a JSON list and a JSON object to `PARAMETERS`.
    fn bind_json(positional: Value, keywords: Value) -> Result<Args, String> {
        let positional = positional.as_array().expect("a list").clone();
        let keywords = keywords.as_object().expect("a mapping").clone();
        Args::bind(PARAMETERS, &positional, &keywords).map_err(|error| error.to_string())
    }

    #[test]
    fn positional_and_keyword_arguments_are_bound() {
        let args = bind_json(json!(["ls", "/"]), json!({"timeout": "1.5", "__pub_jid": "x"}))
            .expect("valid arguments");
        assert_eq!(args.required_text("cmd").expect("given"), "ls");
        assert_eq!(
            args.seconds("timeout").expect("a number"),
            Some(std::time::Duration::from_millis(1500))
        );
        assert_eq!(
            bind_json(json!([5]), json!({})).expect("valid arguments").text("cmd"),
            Ok(Some("5".into()))
        );
    }

    #[test]
    fn a_refused_parameter_accepts_only_its_default() {
        let parameters: &[Parameter] = crate::parameters!("!root=None, ~log=None, !safe=True");
        let bind = |positional: &[Value], keywords: Value| {
            Args::bind(parameters, positional, keywords.as_object().expect("a mapping"))
        };

        assert!(bind(&[Value::Null, json!("x"), json!(true)], json!({})).is_ok());
        assert!(bind(&[], json!({"root": "", "safe": null})).is_ok());

        let refusal = Err(ArgumentError("argument root is not supported; remove it".into()));
        assert_eq!(bind(&[json!("/mnt")], json!({})), refusal);
        assert_eq!(bind(&[], json!({"root": "/mnt"})), refusal);
        assert!(bind(&[], json!({"safe": false})).is_err());
    }

    #[test]
    fn a_boolean_is_spelled_as_in_python_unless_it_is_a_command() {
        let args = bind_json(json!([true, true]), json!({})).expect("valid arguments");

        assert_eq!(args.text("cmd"), Ok(Some("true".into())));
        assert_eq!(args.text("cwd"), Ok(Some("True".into())));
    }

    #[test]
    fn errors_describe_the_invalid_argument() {
        for (positional, keywords, expected) in [
            (json!([]), json!({}), "missing required argument cmd"),
            (json!(["a", "b", 1, 2]), json!({}), "at most 3"),
            (json!(["a"]), json!({"cmd": "b"}), "cmd was passed twice"),
            (json!(["a"]), json!({"cdw": "b"}), "unknown argument \"cdw\""),
        ] {
            let error = bind_json(positional, keywords).expect_err(expected);
            assert!(error.contains(expected), "{error}");
        }

        let args = bind_json(json!([["a"]]), json!({"timeout": "soon"})).expect("bound");
        assert!(args.text("cmd").is_err() && args.seconds("timeout").is_err());
        let error =
            args.flag("timeout", false).expect_err("the string is not a boolean").to_string();
        assert!(error.contains("must be true or false, not \"soon\""), "{error}");
    }
}
