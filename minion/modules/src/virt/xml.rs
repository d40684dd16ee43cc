//! An XML tree that can be edited and written. `roxmltree` does the parsing, but is read-only.
//!
//! **Invariant.** Parsing and writing a document keeps its elements, attributes, namespaces and
//! text, because a domain can hold the metadata of other programs. Comments are dropped.

use crate::FunctionError;
use roxmltree::{Document, Node};
use std::collections::BTreeMap;
use std::fmt;

/// An XML element with all that it contains. `to_string` returns its XML.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Element {
    /// The name, with its namespace prefix if it has one.
    pub name: String,
    /// The attributes, including the declarations of namespaces.
    pub attributes: BTreeMap<String, String>,
    /// The text before the first child.
    pub text: String,
    /// The elements directly inside this one.
    pub children: Vec<Element>,
    /// The text between this element and the next one.
    tail: String,
}

impl Element {
    /// Creates an empty element with `attributes`, which are pairs of a name and a value.
    pub fn new(name: &str, attributes: &[(&str, &str)]) -> Self {
        let attributes = attributes.iter().map(|&(key, value)| (key.into(), value.into()));
        Self { name: name.into(), attributes: attributes.collect(), ..Self::default() }
    }

    /// Parses a document that libvirt has written, and returns its root.
    ///
    /// Fails if `xml` is not well-formed.
    pub fn parse(xml: &str) -> Result<Self, FunctionError> {
        let document = Document::parse(xml).map_err(|error| {
            FunctionError::Failed(format!("virsh has printed invalid XML: {error}"))
        })?;
        Ok(Self::from_node(document.root_element()))
    }

    /// Sets the element's text.
    pub fn with_text(self, text: impl ToString) -> Self {
        Self { text: text.to_string(), ..self }
    }

    /// Appends `children`.
    pub fn with(mut self, children: impl IntoIterator<Item = Self>) -> Self {
        self.children.extend(children);
        self
    }

    /// Returns the elements at `path`, such as `devices/disk`. The empty path is this element.
    pub fn all(&self, path: &str) -> Vec<&Self> {
        let mut found = vec![self];
        for name in path.split_terminator('/') {
            let children = found.into_iter().flat_map(|parent| &parent.children);
            found = children.filter(|child| child.name == name).collect();
        }
        found
    }

    /// Returns the first element at `path`, if there is one.
    pub fn find(&self, path: &str) -> Option<&Self> {
        self.all(path).into_iter().next()
    }

    /// Returns the text at a path such as `os/type`, or the attribute at a path such as
    /// `source@file` or `@type`. Returns `None` if there is no such element or attribute.
    pub fn get(&self, path: &str) -> Option<&str> {
        match path.split_once('@') {
            Some((path, name)) => self.find(path)?.attributes.get(name).map(String::as_str),
            None => Some(&self.find(path)?.text),
        }
    }

    /// Returns the first child called `name`, after appending an empty one if there is none.
    pub fn child_mut(&mut self, name: &str) -> &mut Self {
        let found = self.children.iter().position(|child| child.name == name);
        let index = found.unwrap_or_else(|| {
            self.children.push(Self::new(name, &[]));
            self.children.len() - 1
        });
        &mut self.children[index]
    }

    /// Sets the attribute `name`.
    pub fn set(&mut self, name: &str, value: &str) {
        self.attributes.insert(name.into(), value.into());
    }

    /// Removes the children that have one of `names`.
    pub fn remove(&mut self, names: &[&str]) {
        self.children.retain(|child| !names.contains(&child.name.as_str()));
    }

    fn from_node(node: Node<'_, '_>) -> Self {
        let input = node.document().input_text();
        let name = input[node.range().start + 1..].split(['/', '>', ' ', '\t', '\r', '\n']).next();
        let mut element = Self::new(name.unwrap_or_default(), &[]);

        for attribute in node.attributes() {
            element.set(&input[attribute.range_qname()], attribute.value());
        }

        // A node also lists the namespaces that it inherits, which need no second declaration.
        for namespace in node.namespaces() {
            let parent = node.parent_element();
            if !parent.is_some_and(|parent| parent.namespaces().any(|other| other == namespace)) {
                let key = namespace.name().map_or("xmlns".into(), |name| format!("xmlns:{name}"));
                element.set(&key, namespace.uri());
            }
        }

        for child in node.children() {
            if child.is_element() {
                element.children.push(Self::from_node(child));
            } else if child.is_text() {
                let last = element.children.last_mut();
                let text = last.map_or(&mut element.text, |last| &mut last.tail);
                text.push_str(child.text().unwrap_or_default());
            }
        }
        element
    }
}

impl fmt::Display for Element {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "<{}", self.name)?;
        for (name, value) in &self.attributes {
            // A parser turns a literal line break or tab in an attribute into a space.
            let value = escape(value).replace('\n', "&#10;").replace('\t', "&#9;");
            write!(out, " {name}=\"{value}\"")?;
        }
        if self.text.is_empty() && self.children.is_empty() {
            return out.write_str("/>");
        }

        write!(out, ">{}", escape(&self.text))?;
        for child in &self.children {
            write!(out, "{child}{}", escape(&child.tail))?;
        }
        write!(out, "</{}>", self.name)
    }
}

pub(crate) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metadata_of_other_programs_survives() {
        let xml = r#"<a xmlns:q="urn:q"><q:b q:c="1"/><d xmlns="urn:d">one <e/> two</d></a>"#;
        assert_eq!(Element::parse(xml).expect("valid").to_string(), xml);
    }

    #[test]
    fn a_value_cannot_add_markup() {
        let value = "\"/><emulator>'&amp;\n]]>";
        let element = Element::new("a", &[("b", value)]).with_text(value);
        assert_eq!(Element::parse(&element.to_string()), Ok(element));
    }
}
