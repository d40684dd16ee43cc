//! Typed access to the arguments of a built-in function.

use super::invalid;
use saltern_api_types::ApiError;
use saltern_wire::config::list_items;
use saltern_wire::limits::TARGET_GLOB_BYTES_MAX;
use saltern_wire::runner::catalog::Runner;
use saltern_wire::target::{Budget, Glob, OverBudget, Target, TargetKind};
use saltern_wire::{Map, Value};
use std::fmt::Display;
use std::str::FromStr;

/// The arguments of one call, by parameter name. Every getter fails if its argument has the wrong
/// type.
pub(super) struct Arguments {
    function: &'static str,
    values: Map,
}

/// A caller's globs, with one budget for matching all the names of a list.
pub(super) struct Globs {
    globs: Vec<Glob>,
    budget: Budget,
}

impl Arguments {
    pub(super) fn new(runner: &Runner, values: Map) -> Self {
        Self { function: runner.name, values }
    }

    /// Returns the name of the called function.
    pub(super) fn function(&self) -> &'static str {
        self.function
    }

    /// Returns the argument `name` as it was passed, or `None` if it is absent.
    pub(super) fn value(&self, name: &str) -> Option<&Value> {
        self.values.get(name)
    }

    /// Returns the arguments other than those that `names` lists.
    pub(super) fn others(&self, names: &[&str]) -> Map {
        let mut others = self.values.clone();
        others.retain(|name, _| !names.contains(&name.as_str()));
        others
    }

    /// Returns the map `name`, so that its entries can be read like arguments.
    pub(super) fn nested(&self, name: &str) -> Result<Self, ApiError> {
        Ok(Self { function: self.function, values: self.map(name)? })
    }

    /// Returns all arguments as one map.
    pub(super) fn all(&self) -> Value {
        self.values.clone().into()
    }

    /// Returns the name of the one argument that the call has of `first` and `second`. Fails if it
    /// has both or neither.
    pub(super) fn either<'a>(&self, first: &'a str, second: &'a str) -> Result<&'a str, ApiError> {
        let has_first = self.values.contains_key(first);
        if has_first == self.values.contains_key(second) {
            return Err(invalid(format!(
                "{} needs either {first} or {second}; pass exactly one of them",
                self.function
            )));
        }
        Ok(if has_first { first } else { second })
    }

    /// Returns the argument `name` as text. A number counts as text, because YAML reads an id such
    /// as `42` as one.
    pub(super) fn text(&self, name: &str) -> Result<Option<String>, ApiError> {
        let convert =
            |value| scalar_text(value).ok_or_else(|| self.wrong(name, "specify a string"));
        self.values.get(name).map(convert).transpose()
    }

    pub(super) fn text_or(&self, name: &str, default: &str) -> Result<String, ApiError> {
        Ok(self.text(name)?.unwrap_or_else(|| default.into()))
    }

    pub(super) fn parsed<T: FromStr<Err: Display>>(
        &self,
        name: &str,
    ) -> Result<Option<T>, ApiError> {
        self.text(name)?
            .map(|text| text.parse::<T>().map_err(|error| invalid(error.to_string())))
            .transpose()
    }

    /// Returns the argument `name` as `parse` reads its text. An error names the argument.
    pub(super) fn parsed_with<T, E: Display>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>, ApiError> {
        let parsed = self.text(name)?.map(|text| parse(&text)).transpose();
        parsed.map_err(|error| self.wrong(name, &error.to_string()))
    }

    pub(super) fn number(&self, name: &str) -> Result<Option<u64>, ApiError> {
        let convert = |value| {
            let number = scalar_text(value).and_then(|text| text.parse::<u64>().ok());
            number.ok_or_else(|| self.wrong(name, "specify a whole number"))
        };
        self.values.get(name).map(convert).transpose()
    }

    pub(super) fn flag(&self, name: &str, default: bool) -> Result<bool, ApiError> {
        let Some(value) = self.values.get(name) else { return Ok(default) };
        value.as_bool().ok_or_else(|| self.wrong(name, "specify True or False"))
    }

    /// Returns the map `name`, which is empty if the argument is absent.
    pub(super) fn map(&self, name: &str) -> Result<Map, ApiError> {
        let Some(value) = self.values.get(name) else { return Ok(Map::new()) };
        value.as_object().cloned().ok_or_else(|| self.wrong(name, "specify a map"))
    }

    /// Returns the keys and values of the argument `name`, with each value converted to a string.
    ///
    /// Fails if the argument is not a map of scalars.
    pub(super) fn pairs(&self, name: &str) -> Result<Vec<(String, String)>, ApiError> {
        let wrong = || self.wrong(name, "specify a map of strings");
        let pair = |(key, value): (String, Value)| scalar_text(&value).map(|text| (key, text));
        self.map(name)?.into_iter().map(|entry| pair(entry).ok_or_else(wrong)).collect()
    }

    /// Returns the list of texts `name`. A single text is a list of one.
    pub(super) fn list(&self, name: &str) -> Result<Vec<String>, ApiError> {
        let Some(Value::Array(items)) = self.values.get(name) else {
            return Ok(self.text(name)?.into_iter().collect());
        };
        let texts: Option<Vec<String>> = items.iter().map(scalar_text).collect();
        texts.ok_or_else(|| self.wrong(name, "specify a list of strings"))
    }

    /// Returns the items of `name`, which is a list or a text with commas. An item of a list is
    /// never split, so that one value from an event stays one item.
    pub(super) fn items(&self, name: &str) -> Result<Vec<String>, ApiError> {
        let Some(Value::String(text)) = self.values.get(name) else { return self.list(name) };
        Ok(list_items(text).map(str::to_owned).collect())
    }

    /// Returns the target in `tgt` and `tgt_type`. The default is all minions.
    pub(super) fn target(&self) -> Result<Target, ApiError> {
        let kind = TargetKind::parse(&self.text_or("tgt_type", "glob")?).map_err(invalid)?;
        if !self.values.contains_key("tgt") {
            return Ok(Target::glob("*"));
        }
        Ok(Target::new(kind, self.list("tgt")?.join(",")))
    }

    /// Returns the globs in `name`, which is a list or a text with commas. If the argument is
    /// absent, everything matches. All later matching shares `budget`.
    pub(super) fn globs(&self, name: &str, mut budget: Budget) -> Result<Globs, ApiError> {
        let joined =
            if self.values.contains_key(name) { self.list(name)?.join(",") } else { "*".into() };
        if joined.len() > TARGET_GLOB_BYTES_MAX {
            return Err(self.wrong(name, "specify fewer or shorter globs"));
        }

        let mut globs = Vec::new();
        for pattern in list_items(&joined) {
            globs.push(Glob::new_within(pattern, &mut budget).map_err(too_expensive)?);
        }
        Ok(Globs { globs, budget })
    }

    /// Returns the error for the argument `name`, with `advice` as its remedy.
    pub(super) fn wrong(&self, name: &str, advice: &str) -> ApiError {
        // A map or a list may hold a password, and errors are stored.
        let shown = self.values.get(name).and_then(scalar_text).filter(|text| text.len() <= 80);
        let shown = shown.unwrap_or_else(|| "…".into());
        invalid(format!("{}: invalid argument {name}={shown}; {advice}", self.function))
    }
}

impl Globs {
    /// Returns whether any glob matches `text`. Fails once the budget is used up.
    pub(super) fn matches(&mut self, text: &str) -> Result<bool, ApiError> {
        for glob in &self.globs {
            if glob.matches_within(text, &mut self.budget).map_err(too_expensive)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn scalar_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(flag) => Some(if *flag { "True" } else { "False" }.into()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

fn too_expensive(over: OverBudget) -> ApiError {
    invalid(format!("the glob is too expensive to match: it needs {over}; use simpler globs"))
}

#[cfg(test)]
impl Arguments {
    /// Binds the arguments in `keywords` for the built-in function `function`.
    pub(super) fn of(function: &str, keywords: Value) -> Self {
        let runner = Runner::find(function).expect("a built-in function");
        Self::new(runner, keywords.as_object().cloned().expect("a map"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_argument_of_the_wrong_type_is_named() {
        let values = json!({"word": "many", "map": {"a": []}, "list": [[]]});
        let arguments = Arguments::of("test.arg", values);

        for (error, message) in [
            (arguments.number("word").err(), "invalid argument word=many; specify a whole number"),
            (arguments.flag("word", true).err(), "specify True or False"),
            (arguments.text("map").err(), "specify a string"),
            (arguments.map("word").err(), "specify a map"),
            (arguments.pairs("map").err(), "specify a map of strings"),
            (arguments.list("list").err(), "specify a list of strings"),
        ] {
            assert!(error.expect(message).message.contains(message), "{message}");
        }
    }

    #[test]
    fn globs_are_limited_in_length_and_cost() {
        let costly = format!("*{}b*", "?".repeat(100));
        let arguments =
            Arguments::of("test.arg", json!({"long": "a".repeat(5000), "costly": costly}));

        let long = arguments.globs("long", Budget::small()).err().expect("it is too long");
        assert!(long.message.contains("specify fewer or shorter globs"), "{long}");

        let mut globs = arguments.globs("costly", Budget::small()).expect("it compiles");
        let id = "a".repeat(253);
        let error = (0..20_000).find_map(|_| globs.matches(&id).err()).expect("it is too slow");
        assert!(error.message.ends_with("use simpler globs"), "{error}");
    }
}
