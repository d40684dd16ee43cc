//! Parses the two outputs of a Munin plugin.
//!
//! ```text
//!   with `config`                 without an argument
//!   graph_title Load average      load.value 0.42
//!   load.label load
//! ```
//!
//! A line `multigraph NAME` begins another graph. Until then, the graph has the plugin's name.

use crate::sample::quote;
use std::collections::BTreeMap;

/// The attributes of a graph or of a field, such as `graph_title` or `label`.
#[derive(Debug, Default)]
pub(super) struct Attributes(BTreeMap<String, String>);

impl Attributes {
    /// Returns the value of an attribute, or `None` if it is missing or empty.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns whether an attribute is set to `no`.
    pub fn is_off(&self, name: &str) -> bool {
        let words = ["no", "false", "off", "0"];
        self.get(name).is_some_and(|value| words.contains(&value.to_ascii_lowercase().as_str()))
    }
}

/// The description of one graph.
#[derive(Debug, Default)]
pub(super) struct Graph {
    pub attributes: Attributes,
    /// The attributes of each field, by the field's name.
    pub fields: BTreeMap<String, Attributes>,
}

/// The output of `config`.
#[derive(Debug, Default)]
pub(super) struct Description {
    /// The graphs by name.
    pub graphs: BTreeMap<String, Graph>,
    /// The other host that the plugin measures, if any.
    pub host_name: Option<String>,
    /// The message about the first malformed line, or about the lack of any field.
    pub problem: Option<String>,
}

impl Description {
    /// Parses the description of `plugin`. `host_name` overrides the host that it names.
    pub fn parse(plugin: &str, text: &str, host_name: Option<&str>) -> Self {
        let mut description = Self::default();
        for line in lines(plugin, text) {
            let graph = description.graphs.entry(line.graph.into()).or_default();
            if let Some((field, attribute)) = line.key.rsplit_once('.') {
                let attributes = graph.fields.entry(field.into()).or_default();
                attributes.0.insert(attribute.into(), line.value.into());
            } else if line.key == "host_name" {
                description.host_name = Some(line.value.into());
            } else if line.key.starts_with("graph") || line.key.starts_with("update") {
                graph.attributes.0.insert(line.key.into(), line.value.into());
            } else {
                description.problem.get_or_insert_with(|| {
                    format!("`config` printed {}; expected graph_NAME or FIELD.NAME", line.quote())
                });
            }
        }

        if let Some(host_name) = host_name {
            description.host_name = Some(host_name.into());
        }
        description.graphs.retain(|_, graph| !graph.fields.is_empty());
        if description.graphs.is_empty() {
            description.problem.get_or_insert_with(|| {
                "`config` printed no fields; check that the plugin applies to this host".into()
            });
        }
        description
    }

    /// Returns whether each of `values` belongs to a described field.
    pub fn covers(&self, values: &Values) -> bool {
        values.graphs.iter().all(|(name, fields)| {
            let graph = self.graphs.get(name);
            graph.is_some_and(|graph| fields.keys().all(|field| graph.fields.contains_key(field)))
        })
    }
}

/// The values that a plugin has printed.
#[derive(Debug, Default)]
pub(super) struct Values {
    /// The values by graph and field.
    graphs: BTreeMap<String, BTreeMap<String, f64>>,
    /// The message about the first malformed line.
    pub problem: Option<String>,
}

impl Values {
    /// Parses the values of `plugin`.
    pub fn parse(plugin: &str, text: &str) -> Self {
        let mut values = Self::default();
        for line in lines(plugin, text) {
            match (line.key.rsplit_once('.'), parse_value(line.value)) {
                (Some((field, "value")), Some(value)) => {
                    values.graphs.entry(line.graph.into()).or_default().insert(field.into(), value);
                }
                // Other attributes, such as `extinfo`, are remarks for Munin's web pages.
                (Some((_, attribute)), _) if attribute != "value" && !attribute.is_empty() => {}
                _ => {
                    values.problem.get_or_insert_with(|| {
                        format!("it printed {}; expected FIELD.value NUMBER", line.quote())
                    });
                }
            }
        }
        values
    }

    /// Returns the value of a field, or NaN if it has none.
    pub fn get(&self, graph: &str, field: &str) -> f64 {
        let value = self.graphs.get(graph).and_then(|fields| fields.get(field));
        value.copied().unwrap_or(f64::NAN)
    }
}

/// A line of a plugin's output, with the graph to which it belongs.
struct Line<'a> {
    graph: &'a str,
    key: &'a str,
    value: &'a str,
}

impl Line<'_> {
    fn quote(&self) -> String {
        quote(format!("{} {}", self.key, self.value).trim_end())
    }
}

/// Splits `text` into lines, without comments, empty lines and the lines `multigraph`.
fn lines<'a>(plugin: &'a str, text: &'a str) -> Vec<Line<'a>> {
    let mut graph = plugin;
    let mut lines = Vec::new();
    for line in text.lines().map(str::trim) {
        let (key, value) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        let value = value.trim_start();
        if key == "multigraph" && !value.is_empty() {
            graph = value;
        } else if !line.is_empty() && !line.starts_with('#') {
            lines.push(Line { graph, key, value });
        }
    }
    lines
}

/// Parses a number, or `U` for an unknown value. A time may precede it, as in `1700000000:42`, but
/// all values of a sample get the sample's time.
fn parse_value(text: &str) -> Option<f64> {
    let word = text.split_whitespace().next()?;
    match word.rsplit(':').next()? {
        "U" => Some(f64::NAN),
        number => number.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_belong_to_the_graph_that_was_named_last() {
        let text = "a.value 1\n# remark\nmultigraph io.sda\na.value 1700000000:2\n\
                    a.extinfo busy\nb.value U\n";

        let values = Values::parse("disk", text);

        assert_eq!(values.problem, None);
        assert_eq!(values.get("disk", "a"), 1.0);
        assert_eq!(values.get("io.sda", "a"), 2.0);
        assert!(values.get("io.sda", "b").is_nan());
    }

    #[test]
    fn nonsense_is_reported_and_the_rest_is_kept() {
        for nonsense in ["Segmentation fault", "b.value many", "b.value", "Sorry."] {
            let values = Values::parse("p", &format!("{nonsense}\na.value 1\n"));

            assert_eq!(values.get("p", "a"), 1.0);
            assert!(values.problem.unwrap().contains(nonsense));
        }
        assert!(Description::parse("p", "usage: p\na.label a\n", None).problem.is_some());
        assert!(Description::parse("p", "graph_title Empty\n", None).problem.is_some());
    }

    #[test]
    fn a_new_field_is_not_covered_by_the_old_description() {
        let description = Description::parse("p", "a.label a\n", None);

        assert!(description.covers(&Values::parse("p", "a.value 1\n")));
        assert!(!description.covers(&Values::parse("p", "a.value 1\nb.value 2\n")));
    }
}
