//! The rules for what determines a state's desired result: its arguments, and the templates that it
//! renders. Plans, assessments and previews share them.

use super::low::State;
use super::requisite::is_requisite;
use crate::BASE;
use crate::data::{Value, deep_copy, map_of, pairs, python_str};

/// Returns whether the entry `name` of a low chunk affects the state's desired result. Requisites,
/// `order` and metadata such as `__sls__` do not.
pub fn affects_result(name: &str) -> bool {
    !name.starts_with("__") && name != "order" && !is_requisite(name)
}

impl State {
    /// Returns the environment of the state's `salt://` URLs that name none.
    pub fn environment(&self) -> &str {
        let argument = |name: &str| self.chunk.get(name).and_then(Value::as_str);
        argument("saltenv").or(argument("__env__")).unwrap_or(BASE)
    }

    /// Returns whether the state concatenates all its sources, instead of using the first that
    /// exists.
    pub fn uses_all_sources(&self) -> bool {
        self.module == "file" && ["append", "prepend", "blockreplace"].contains(&&*self.function)
    }

    /// Returns whether the state renders its sources with Jinja. Without a `template` argument,
    /// only the states that concatenate their sources do.
    pub fn renders_jinja(&self) -> bool {
        let engine = self.chunk.get("template");
        engine.map_or(self.uses_all_sources(), |engine| engine.as_str() == Some("jinja"))
    }

    /// Returns a copy of the variables that the state gives to a template: its arguments, then the
    /// variables `of_file` such as `source`, then `defaults` and `context`. A later one wins.
    pub fn template_variables(&self, of_file: &[(&str, &str)]) -> Value {
        let unset =
            ["user", "group", "mode", "attrs"].map(|name| (name.to_owned(), Value::from(())));
        let of_file = of_file.iter().map(|(name, text)| ((*name).to_owned(), Value::from(*text)));
        let given = ["defaults", "context"]
            .into_iter()
            .filter_map(|name| self.chunk.get(name))
            .flat_map(pairs)
            .map(|(name, value)| (python_str(&name), value));

        deep_copy(&map_of(unset.into_iter().chain(self.chunk.clone()).chain(of_file).chain(given)))
    }
}
