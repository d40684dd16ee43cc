//! The limits of built-in functions: arguments, options and systems that Salt supports, and that
//! the built-in function of the same name does not.
//!
//! A module declares its limits as data, beside its functions. They are evaluated before a function
//! runs, and for states before the first state of the run. A call that reaches a limit goes to
//! stock Salt if the bridge is enabled, and is refused otherwise. `saltern migrate assess`
//! evaluates the same limits (ADR 62).
//!
//! **Invariant.** A limit depends only on the arguments, the grains, the pillar and the
//! configuration. It cannot read the host, so it can be evaluated for another minion, and an
//! earlier state of the run cannot change the answer.

use crate::{Args, python};
use saltern_wire::Value;
use saltern_wire::catalog::{self, Parameter};

/// The arguments of `cmd.run_all` that change how a program runs. Some functions of Salt pass their
/// `**kwargs` on to it.
pub const COMMAND_ARGUMENTS: &[&str] = &[
    "bg",
    "clean_env",
    "cwd",
    "group",
    "prepend_path",
    "stdin",
    "success_retcodes",
    "success_stderr",
    "success_stdout",
];

/// A feature of Salt that some built-in functions lack.
#[derive(Clone, Copy)]
pub struct Limit {
    /// The state functions that have this limit. `module.*` stands for all functions of a module.
    pub states: &'static [&'static str],
    /// The execution functions that have this limit, in the same notation.
    pub functions: &'static [&'static str],
    rule: Rule,
    /// The advice for the operator, if the call must not go to stock Salt.
    remedy: Option<&'static str>,
}

/// The condition under which a call reaches a [`Limit`].
#[derive(Clone, Copy)]
enum Rule {
    Arguments(&'static [&'static str]),
    Settings(&'static [Layer], &'static [&'static str]),
    Check(fn(&Query<'_>) -> Option<String>),
}

/// A place in which Salt looks for a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layer {
    /// The minion's configuration, which Salt calls `__opts__`.
    Config,
    /// The minion's grains.
    Grains,
    /// The minion's pillar.
    Pillar,
}

/// A function that returns the value of a key in one [`Layer`], or `None` if the key is missing. A
/// colon separates the levels of a nested key.
pub type Lookup<'a> = &'a dyn Fn(Layer, &str) -> Option<Value>;

/// A call whose limits are being evaluated.
pub struct Query<'a> {
    /// The name of the function, as `module.function`.
    pub function: &'a str,
    /// The parameters of the function.
    pub parameters: &'a [Parameter],
    /// The arguments of the call. They are not validated yet, and may include names that the
    /// function does not declare.
    pub args: &'a Args,
    /// The number of arguments that the call passes by position.
    pub positional: usize,
    /// The source of the minion's configuration, grains and pillar.
    pub lookup: Lookup<'a>,
}

/// A feature that a call requests, and that the built-in function lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unsupported {
    /// A noun phrase that names the feature, such as "the template engine 'mako'".
    pub feature: String,
    /// The advice for the operator if the call must be refused, or `None` if stock Salt may run it.
    pub remedy: Option<&'static str>,
}

impl Limit {
    /// Creates a limit that is reached if one of the arguments `names` has another value than its
    /// default. An argument without a declared default counts if it is not false or empty.
    pub const fn arguments(names: &'static [&'static str]) -> Self {
        Self::new(Rule::Arguments(names))
    }

    /// Creates a limit that is reached if one of the options `names` has a true value in the
    /// configuration, the grains or the pillar. Use it where Salt calls `config.option` or
    /// `config.get`.
    pub const fn options(names: &'static [&'static str]) -> Self {
        Self::new(Rule::Settings(&Layer::ALL, names))
    }

    /// Creates a limit that is reached if one of the keys `names` has a true value in the
    /// configuration. Use it where Salt reads `__opts__`. Unlike [`Limit::options`], it does not
    /// need the pillar.
    pub const fn config(names: &'static [&'static str]) -> Self {
        Self::new(Rule::Settings(&[Layer::Config], names))
    }

    /// Creates a limit that is reached if `check` returns a feature. The feature is a noun phrase
    /// that fits into "… is not built in".
    pub const fn check(check: fn(&Query<'_>) -> Option<String>) -> Self {
        Self::new(Rule::Check(check))
    }

    const fn new(rule: Rule) -> Self {
        Self { states: &[], functions: &[], rule, remedy: None }
    }

    /// Sets the state functions that have this limit.
    pub const fn of_states(self, states: &'static [&'static str]) -> Self {
        Self { states, ..self }
    }

    /// Sets the execution functions that have this limit.
    pub const fn of_functions(self, functions: &'static [&'static str]) -> Self {
        Self { functions, ..self }
    }

    /// Refuses the call even if the bridge is enabled. `remedy` tells the operator what to do
    /// instead.
    pub const fn never_bridged(self, remedy: &'static str) -> Self {
        Self { remedy: Some(remedy), ..self }
    }

    /// Returns the features that the call `query` requests beyond this limit.
    pub fn evaluate(&self, query: &Query<'_>) -> Vec<Unsupported> {
        let function = query.function;
        let features: Vec<String> = match self.rule {
            Rule::Arguments(names) => {
                let requested = names.iter().filter(|name| query.differs_from_default(name));
                requested.map(|name| query.describe_argument(name)).collect()
            }
            Rule::Settings(layers, names) => {
                let describe = |name: &&str| {
                    let (layer, value) = query.find_setting(layers, name)?;
                    python::is_true(&value).then(|| {
                        format!("{function} with the option '{name}' from {}", layer.name())
                    })
                };
                names.iter().filter_map(describe).collect()
            }
            Rule::Check(check) => check(query).into_iter().collect(),
        };

        features.into_iter().map(|feature| Unsupported { feature, remedy: self.remedy }).collect()
    }
}

impl Layer {
    /// All layers, in the order in which Salt searches them.
    pub const ALL: [Self; 3] = [Self::Config, Self::Grains, Self::Pillar];

    fn name(self) -> &'static str {
        match self {
            Self::Config => "the configuration",
            Self::Grains => "the grains",
            Self::Pillar => "the pillar",
        }
    }
}

impl Query<'_> {
    /// Returns the grain `name`, or `None` if it is missing or is not a string.
    pub fn grain(&self, name: &str) -> Option<String> {
        (self.lookup)(Layer::Grains, name)?.as_str().map(str::to_owned)
    }

    /// Returns the option `name` from the configuration, the grains or the pillar, or `None` if
    /// none of them has it.
    pub fn option(&self, name: &str) -> Option<Value> {
        self.find_setting(&Layer::ALL, name).map(|(_, value)| value)
    }

    /// Returns the argument `name` as Python would print it, or `None` if it is absent, false or
    /// empty.
    pub fn text(&self, name: &str) -> Option<String> {
        self.args.non_empty(name).map(python::text)
    }

    /// Returns the arguments that the function's own signature [refuses](Parameter::refuses).
    pub fn refused_arguments(&self) -> Vec<Unsupported> {
        let refused = self.parameters.iter().filter(|parameter| {
            self.args.get(parameter.name).is_some_and(|value| parameter.refuses(value))
        });
        let features = refused.map(|parameter| self.describe_argument(parameter.name));
        features.map(|feature| Unsupported { feature, remedy: None }).collect()
    }

    /// Returns the first of `layers` that has the key `name`, with its value.
    fn find_setting(&self, layers: &[Layer], name: &str) -> Option<(Layer, Value)> {
        layers.iter().find_map(|layer| Some((*layer, (self.lookup)(*layer, name)?)))
    }

    /// Returns whether the argument `name` asks for something else than omitting it would.
    fn differs_from_default(&self, name: &str) -> bool {
        let Some(value) = self.args.get(name) else { return false };
        match catalog::by_name(self.parameters, name) {
            Some(parameter) => parameter.differs_from_default(value),
            None => self.args.non_empty(name).is_some(),
        }
    }

    /// Returns the argument `name` as the noun phrase of an [`Unsupported`].
    fn describe_argument(&self, name: &str) -> String {
        format!("the argument '{name}' of {}", self.function)
    }
}

/// Returns the template engine that the argument `template` names, unless it is Jinja. Use it with
/// [`Limit::check`].
pub fn other_template_engine(query: &Query<'_>) -> Option<String> {
    let takes_template = query.parameters.iter().any(|parameter| parameter.name == "template");
    let engine = query.text("template").filter(|engine| takes_template && engine != "jinja")?;
    Some(format!("the template engine '{engine}'"))
}

/// Returns the kind of object store, such as S3, that a source of the call is in. Use it with
/// [`Limit::check`].
pub fn source_in_object_store(query: &Query<'_>) -> Option<String> {
    // Each of these arguments holds a URL, a list of URLs, or a list of mappings with one entry.
    let mut urls = Vec::new();
    for name in ["source", "sources", "source_hash", "source_hashes"] {
        for source in query.args.list(name) {
            urls.extend(source.as_str());
            for (key, value) in source.as_object().into_iter().flatten() {
                urls.push(key.as_str());
                urls.extend(value.as_str());
            }
        }
    }

    let is_used = |scheme: &&str| urls.iter().any(|url| url.starts_with(*scheme));
    ["s3://", "swift://"].into_iter().find(is_used).map(|scheme| format!("a source in {scheme}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parameters;
    use serde_json::json;

    /// Evaluates `limit` for a call with `arguments`, on a minion with a fixed pillar.
    fn features(limit: Limit, arguments: &Value) -> Vec<String> {
        let parameters: &[Parameter] = parameters!("a=None, b=True, c='strict', **kwargs");
        let keywords = arguments.as_object().expect("a mapping");
        let args = Args::bind(parameters, &[], keywords).expect("valid arguments");
        let pillar = json!({"on": true, "off": false});
        let lookup = |layer, key: &str| pillar.get(key).filter(|_| layer == Layer::Pillar).cloned();

        let query =
            Query { function: "m.f", parameters, args: &args, positional: 0, lookup: &lookup };
        limit.evaluate(&query).into_iter().map(|unsupported| unsupported.feature).collect()
    }

    #[test]
    fn an_argument_reaches_a_limit_unless_it_has_its_default() {
        let limit = Limit::arguments(&["a", "b", "c", "d"]);
        let defaults = json!({"a": false, "b": true, "c": "strict", "d": ""});
        assert!(features(limit, &defaults).is_empty());

        for (name, value) in
            [("a", json!(0)), ("b", json!(false)), ("c", json!("x")), ("d", json!(true))]
        {
            assert_eq!(
                features(limit, &json!({name: value})),
                [format!("the argument '{name}' of m.f")]
            );
        }
    }

    #[test]
    fn an_option_reaches_a_limit_if_it_is_true_where_salt_reads_it() {
        assert_eq!(
            features(Limit::options(&["on", "off", "unset"]), &json!({})),
            ["m.f with the option 'on' from the pillar"]
        );
        assert!(features(Limit::config(&["on"]), &json!({})).is_empty());
    }
}
