//! The parameters of a function, with Salt's names and in Salt's order.
//!
//! Masters use them to parse the arguments that a user typed, and minions use them to bind the
//! arguments.

use super::Accepts;
use crate::Value;
use crate::stock::MinionKind;
use std::fmt;

/// The parameters of a function that takes any arguments. They are also used for the unknown
/// parameters of a function that is not in the catalog.
pub const ANYTHING: &[Parameter] = &[value("args").rest(), value("kwargs").keywords()];

/// One parameter of a function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Parameter {
    /// The parameter's name, without the `*` or `**` of a variadic parameter.
    pub name: &'static str,
    /// The way in which a caller passes the argument.
    pub form: ParameterKind,
    /// Whether an argument that a user typed stays a string. Otherwise it may be parsed as a
    /// number, boolean, list or mapping.
    pub takes_text: bool,
    /// The effect that an argument has on the built-in function.
    pub support: Support,
    /// The values that a limited caller may pass on a native minion.
    pub(super) on_native: Accepts,
    /// The values that a limited caller may pass on a stock minion.
    pub(super) on_stock: Accepts,
}

/// The kind of a parameter, as in a Python signature: required, optional, `*args` or `**kwargs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParameterKind {
    /// The argument must be given, by position or by name.
    Required,
    /// The argument may be omitted. The string is the default that the usage text shows.
    Optional(&'static str),
    /// The parameter takes all remaining positional arguments, like `*args`.
    Rest,
    /// The parameter takes all remaining keyword arguments, like `**kwargs`.
    Keywords,
}

/// The effect of a parameter on a built-in function. A signature lists all of Salt's parameters,
/// even those without an effect, so that a positional argument means the same as in Salt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Support {
    /// The function does what the argument asks for.
    Obeyed,
    /// The function accepts any argument, and does not read it.
    Ignored,
    /// The function accepts only the default.
    Refused,
}

/// Creates a required parameter whose argument stays a string.
pub const fn text(name: &'static str) -> Parameter {
    Parameter {
        name,
        form: ParameterKind::Required,
        takes_text: true,
        support: Support::Obeyed,
        on_native: Accepts::Nothing,
        on_stock: Accepts::Nothing,
    }
}

/// Creates a required parameter that takes a value of any type.
pub const fn value(name: &'static str) -> Parameter {
    Parameter { takes_text: false, ..text(name) }
}

impl Parameter {
    /// Makes the parameter optional. The usage text shows `default` as its default value.
    pub const fn or(self, default: &'static str) -> Self {
        Self { form: ParameterKind::Optional(default), ..self }
    }

    /// Makes the parameter accept only its default.
    pub const fn refused(self) -> Self {
        Self { support: Support::Refused, ..self }
    }

    /// Makes the parameter accept any argument, without an effect.
    pub const fn ignored(self) -> Self {
        Self { support: Support::Ignored, ..self }
    }

    /// Returns whether the function does what the argument asks for.
    pub fn is_obeyed(&self) -> bool {
        self.support == Support::Obeyed
    }

    /// Returns whether passing `value` differs from omitting the argument. `null` never differs. If
    /// the default is false or empty, no false or empty value differs either.
    pub fn differs_from_default(&self, value: &Value) -> bool {
        let default = match self.form {
            ParameterKind::Optional("None" | "False" | "''" | "[]" | "{}" | "()")
            | ParameterKind::Required
            | ParameterKind::Rest
            | ParameterKind::Keywords => return !is_empty(value),
            ParameterKind::Optional(default) => default.trim_matches('\''),
        };

        match value {
            Value::Null => false,
            Value::Bool(true) => default != "True",
            Value::String(text) => text != default,
            Value::Number(number) => number.to_string() != default,
            Value::Bool(false) | Value::Array(_) | Value::Object(_) => true,
        }
    }

    /// Returns whether a call that passes `value` for this parameter must be refused.
    pub fn refuses(&self, value: &Value) -> bool {
        self.support == Support::Refused && self.differs_from_default(value)
    }

    /// Returns the message for a call that the parameter [refuses](Self::refuses). It omits the
    /// value, which may be a secret.
    pub fn refusal(&self) -> String {
        format!("argument {} is not supported; remove it", self.name)
    }

    /// Returns whether the parameter takes exactly one argument, unlike `*args` and `**kwargs`.
    pub fn is_single(&self) -> bool {
        matches!(self.form, ParameterKind::Required | ParameterKind::Optional(_))
    }

    /// Returns the values that a limited caller may pass on a minion of `kind`.
    pub fn accepts(&self, kind: MinionKind) -> Accepts {
        match kind {
            MinionKind::Native => self.on_native,
            MinionKind::Stock => self.on_stock,
        }
    }

    /// Makes the parameter take all further positional arguments.
    pub(super) const fn rest(self) -> Self {
        Self { form: ParameterKind::Rest, ..self }
    }

    /// Makes the parameter take all further keyword arguments.
    pub(super) const fn keywords(self) -> Self {
        Self { form: ParameterKind::Keywords, ..self }
    }
}

impl fmt::Display for Parameter {
    /// Formats the parameter as in a Python signature.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name;
        match self.form {
            ParameterKind::Required => f.write_str(name),
            ParameterKind::Optional(default) => write!(f, "{name}={default}"),
            ParameterKind::Rest => write!(f, "*{name}"),
            ParameterKind::Keywords => write!(f, "**{name}"),
        }
    }
}

/// Formats a function with its parameters as in Python, such as `file.read(path)`.
pub fn usage(function: &str, parameters: &[Parameter]) -> String {
    let parameters: Vec<String> = parameters.iter().map(ToString::to_string).collect();
    format!("{function}({})", parameters.join(", "))
}

/// Returns the parameter that takes the positional argument at the zero-based `position`, or `None`
/// if the function takes fewer arguments.
pub fn by_position(parameters: &[Parameter], position: usize) -> Option<&Parameter> {
    let single = parameters.iter().take_while(|parameter| parameter.is_single()).nth(position);
    single.or_else(|| parameters.iter().find(|parameter| parameter.form == ParameterKind::Rest))
}

/// Returns the parameter that takes the keyword argument `name`, falling back to `**kwargs`.
/// Returns `None` if there is neither.
pub fn by_name<'a>(parameters: &'a [Parameter], name: &str) -> Option<&'a Parameter> {
    let single =
        parameters.iter().find(|parameter| parameter.is_single() && parameter.name == name);
    single.or_else(|| parameters.iter().find(|parameter| parameter.form == ParameterKind::Keywords))
}

/// Returns whether `value` is `null`, false or empty. The number 0 is not empty.
pub(crate) fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Bool(true) | Value::Number(_) => false,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(map) => map.is_empty(),
    }
}
