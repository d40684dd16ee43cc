//! The objects of a template that look like maps or lists, but are not data.
//!
//! minijinja's own types are private, so no value can be downcast to one. They are recognised by
//! comparison with the type of a sample, which does not depend on what minijinja calls them.

use super::template_error;
use minijinja::value::{Enumerator, Object};
use minijinja::{Environment, Error, State, Value};
use std::fmt;
use std::sync::{Arc, LazyLock};

/// A template that prints the type of a sample for each [`BuiltIn`], in the order of the variants.
const SAMPLES: &str = "\
    {% macro sample() %}{% endmacro %}{% import 'empty' as module %}{% for item in [0] %}\
    {{ type_of(loop) }};{{ type_of(sample) }};{{ type_of(module) }};{{ type_of(namespace()) }}\
    {% endfor %}";

/// The names of the types of [`SAMPLES`].
static TYPE_NAMES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let mut jinja = Environment::new();
    jinja.add_function("type_of", |value: Value| type_of(&value).map(str::to_owned));
    let added = jinja.add_template("empty", "");
    let names = added.and_then(|()| jinja.render_str(SAMPLES, Value::UNDEFINED));
    names.iter().flat_map(|names| names.split(';')).map(str::to_owned).collect()
});

/// An imported template, such as `lib` in `{% import 'lib.jinja' as lib %}`. Printing it gives the
/// template's output.
#[derive(Debug)]
pub(crate) struct Module(pub Value);

/// One of minijinja's private types.
#[derive(Clone, Copy)]
enum BuiltIn {
    Loop,
    Macro,
    Module,
    Namespace,
}

impl Module {
    /// The variable in which a loaded template lists its variables that cannot be imported.
    pub(crate) const PRIVATE: &str = "private__";
}

impl Object for Module {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let is_private =
            self.0.get_attr(Self::PRIVATE).ok()?.try_iter().ok()?.any(|name| name == *key);
        self.0.get_item(key).ok().filter(|value| !is_private && !value.is_undefined())
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::NonEnumerable
    }

    fn call_method(
        self: &Arc<Self>,
        state: &mut State<'_, '_>,
        name: &str,
        values: &[Value],
    ) -> Result<Value, Error> {
        let missing = || template_error(format!("the imported template has no macro named {name}"));
        self.get_value(&name.into()).ok_or_else(missing)?.call(state, values)
    }

    fn render(self: &Arc<Self>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl BuiltIn {
    fn is_type_of(self, value: &Value) -> bool {
        type_of(value)
            .is_some_and(|name| TYPE_NAMES.get(self as usize).is_some_and(|own| own == name))
    }
}

/// Returns whether `value` is an imported template, which prints as its output.
pub(crate) fn is_module(value: &Value) -> bool {
    value.downcast_object_ref::<Module>().is_some() || BuiltIn::Module.is_type_of(value)
}

/// Returns whether `value` is a result of `namespace()`.
pub(crate) fn is_namespace(value: &Value) -> bool {
    BuiltIn::Namespace.is_type_of(value)
}

/// Returns whether `value` is an imported template, or one of minijinja's macros or loops.
pub(crate) fn is_part_of_template(value: &Value) -> bool {
    is_module(value) || BuiltIn::Macro.is_type_of(value) || BuiltIn::Loop.is_type_of(value)
}

/// Returns whether `value` would lose its behaviour if it were copied into a list or map. That holds
/// for every type of this crate, and for minijinja's modules and namespaces.
pub(super) fn has_own_behaviour(value: &Value) -> bool {
    let own_prefix = concat!(env!("CARGO_CRATE_NAME"), "::");
    type_of(value).is_some_and(|name| name.starts_with(own_prefix))
        || BuiltIn::Module.is_type_of(value)
        || BuiltIn::Namespace.is_type_of(value)
}

fn type_of(value: &Value) -> Option<&'static str> {
    Some(value.as_object()?.type_name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_private_type_of_minijinja_has_its_sample() {
        let names: Vec<&str> =
            TYPE_NAMES.iter().filter_map(|name| name.rsplit("::").next()).collect();
        assert_eq!(names, ["Loop", "Macro", "Module", "Namespace"]);
    }
}
