//! The filter `xml`, which writes a map as an XML document.
//!
//! The map's key names the root element. Below it, a map becomes a child element, and a list
//! becomes one element for each item. Any other value of a map becomes an attribute, and an item of
//! a list becomes the text of its element.

use super::{Result, add_filter, is_list};
use crate::data::{Value, ValueKind, iterate, pairs, python_str, template_error};
use minijinja::Environment;

/// The deepest nesting of maps and lists. It protects the stack from a map that contains itself.
const DEPTH_MAX: usize = 100;

/// Registers the filter `xml`.
pub(super) fn register(environment: &mut Environment<'_>) {
    add_filter(environment, &["xml"], |value, _| {
        // A document has one root. Like Salt, use the last entry that can be one.
        let entries = if value.kind() == ValueKind::Map { pairs(&value) } else { Vec::new() };
        let Some((name, content)) = entries.iter().rfind(|(_, content)| !is_list(content)) else {
            return Err(template_error(
                "Value is not a dict or list. Cannot render as XML; the filter xml needs a \
                 dictionary whose key names the root element",
            ));
        };

        let mut document = String::from("<?xml version=\"1.0\" ?>\n");
        write_elements(&mut document, &xml_name(name)?, content, 0, 0)?;
        Ok(Value::from_safe_string(document))
    });
}

/// Writes the elements called `name` that `content` stands for, indented by `indent` spaces.
/// `depth` counts the maps and lists around `content`.
fn write_elements(
    out: &mut String,
    name: &str,
    content: &Value,
    indent: usize,
    depth: usize,
) -> Result<()> {
    if depth > DEPTH_MAX {
        return Err(template_error(format!(
            "the filter xml cannot write data that is nested more than {DEPTH_MAX} levels deep"
        )));
    }
    if is_list(content) {
        return iterate(content)?
            .iter()
            .try_for_each(|item| write_elements(out, name, item, indent, depth + 1));
    }

    let margin = " ".repeat(indent);
    if content.kind() != ValueKind::Map {
        if !matches!(content.kind(), ValueKind::String | ValueKind::Number | ValueKind::Bool) {
            return Err(template_error(format!(
                "the element '{name}' of the filter xml needs a string, a number or a dictionary"
            )));
        }

        // An XML parser turns every line break in a text into a line feed.
        let text = escape(&python_str(content).replace("\r\n", "\n").replace('\r', "\n"))?;
        let end = if text.is_empty() { "/>".into() } else { format!(">{text}</{name}>") };
        out.push_str(&format!("{margin}<{name}{end}\n"));
        return Ok(());
    }

    let mut attributes = Vec::new();
    let mut children = String::new();
    for (key, value) in pairs(content) {
        let key = xml_name(&key)?;
        if is_list(&value) || value.kind() == ValueKind::Map {
            write_elements(&mut children, &key, &value, indent + 1, depth + 1)?;
        } else {
            attributes.push((key, escape(&python_str(&value))?));
        }
    }

    // Python writes the declarations of namespaces before the other attributes.
    attributes.sort_by_key(|(key, _)| key.split(':').next() != Some("xmlns"));
    out.push_str(&format!("{margin}<{name}"));
    for (key, value) in attributes {
        out.push_str(&format!(" {key}=\"{value}\""));
    }

    if children.is_empty() {
        out.push_str("/>\n");
    } else {
        out.push_str(&format!(">\n{children}{margin}</{name}>\n"));
    }
    Ok(())
}

/// Returns `key` as the name of an element or an attribute. Fails if XML does not allow it.
fn xml_name(key: &Value) -> Result<String> {
    let is_valid = |name: &&str| {
        name.starts_with(|c: char| c.is_alphabetic() || c == '_')
            && name.chars().all(|c| c.is_alphanumeric() || "_-.:".contains(c))
    };
    key.as_str().filter(is_valid).map(str::to_owned).ok_or_else(|| {
        template_error(format!("the key '{key}' is not a valid name for the filter xml"))
    })
}

/// Escapes `text` for an element or an attribute. Fails if XML cannot represent it.
fn escape(text: &str) -> Result<String> {
    if text.contains(|c: char| c < ' ' && !matches!(c, '\t' | '\n' | '\r')) {
        return Err(template_error("the filter xml cannot write a control character"));
    }
    Ok(text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;"))
}
