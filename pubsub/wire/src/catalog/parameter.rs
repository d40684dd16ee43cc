//! The parameters of a function, in Salt's names and order.
//!
//! Masters use them to split typed words into arguments, and minions to bind the arguments.

use std::fmt;

/// The parameters of a function that takes any arguments. They also stand in for the unknown
/// parameters of a function that is not in the catalog.
pub const ANYTHING: &[Parameter] = &[value("args").rest(), value("kwargs").keywords()];

/// The parameters of a function that takes any arguments and keeps every word as text.
pub const ANY_TEXT: &[Parameter] = &[text("args").rest(), text("kwargs").keywords()];

/// One parameter of a function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Parameter {
    /// Its name.
    pub name: &'static str,
    /// How it is given.
    pub form: Form,
    /// Whether a typed word is passed as it is; if not, it may be read as a number, truth value,
    /// list or mapping.
    pub takes_text: bool,
}

/// How a parameter is given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// It has to be, by position or by name.
    Required,
    /// It may be; the text is what the usage shows as its default.
    Optional(&'static str),
    /// It takes all further positional arguments.
    Rest,
    /// It takes all further keyword arguments.
    Keywords,
}

/// A required parameter that takes text.
pub const fn text(name: &'static str) -> Parameter {
    Parameter { name, form: Form::Required, takes_text: true }
}

/// A required parameter that takes any value.
pub const fn value(name: &'static str) -> Parameter {
    Parameter { takes_text: false, ..text(name) }
}

impl Parameter {
    /// Makes it optional.
    pub const fn or(self, default: &'static str) -> Self {
        Self { form: Form::Optional(default), ..self }
    }

    /// Whether it takes one argument, by position or by its name.
    pub fn is_single(&self) -> bool {
        matches!(self.form, Form::Required | Form::Optional(_))
    }

    /// Makes the parameter take all further positional arguments.
    pub(super) const fn rest(self) -> Self {
        Self { form: Form::Rest, ..self }
    }

    /// Makes the parameter take all further keyword arguments.
    pub(super) const fn keywords(self) -> Self {
        Self { form: Form::Keywords, ..self }
    }
}

impl fmt::Display for Parameter {
    /// As in a Python signature.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name;
        match self.form {
            Form::Required => f.write_str(name),
            Form::Optional(default) => write!(f, "{name}={default}"),
            Form::Rest => write!(f, "*{name}"),
            Form::Keywords => write!(f, "**{name}"),
        }
    }
}

/// Formats a function with its parameters as in Python, such as `file.read(path)`.
pub fn usage(function: &str, parameters: &[Parameter]) -> String {
    let parameters: Vec<String> = parameters.iter().map(ToString::to_string).collect();
    format!("{function}({})", parameters.join(", "))
}

/// The parameter that takes the positional argument number `position`, from 0.
pub fn by_position(parameters: &[Parameter], position: usize) -> Option<&Parameter> {
    let single = parameters.iter().take_while(|parameter| parameter.is_single()).nth(position);
    single.or_else(|| parameters.iter().find(|parameter| parameter.form == Form::Rest))
}

/// The parameter that takes the keyword argument `name`.
pub fn by_name<'a>(parameters: &'a [Parameter], name: &str) -> Option<&'a Parameter> {
    let single =
        parameters.iter().find(|parameter| parameter.is_single() && parameter.name == name);
    single.or_else(|| parameters.iter().find(|parameter| parameter.form == Form::Keywords))
}
