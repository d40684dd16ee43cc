//! The state `xml.value_present`, which sets the text of one element in an XML file.
//!
//! **Invariant.** The rest of the file stays as it is, with its comments and its formatting.

use crate::host::cannot;
use crate::virt::xml::escape;
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, Host, Limit, StateFunction, parameters,
};
use roxmltree::{Document, Node, ParsingOptions};
use serde_json::json;

pub(crate) const STATES: &[StateFunction] = &[StateFunction::new(
    "xml.value_present",
    parameters!("name, xpath, value, **kwargs"),
    value_present,
)];

pub(crate) const LIMITS: &[Limit] = &[Limit::check(|query| {
    let xpath = query.text("xpath").filter(|xpath| parse_path(xpath).is_none())?;
    Some(format!("the xpath '{xpath}'"))
})
.of_states(&["xml.value_present"])];

/// One step of a path, such as `server[@id='a']`.
struct Step<'a> {
    /// Whether the step follows `//`, and so looks at all descendants and not only the children.
    is_recursive: bool,
    /// The name of the element, or `*`.
    name: &'a str,
    /// The name and the value of an attribute that the element must have.
    attribute: Option<(&'a str, &'a str)>,
}

impl Step<'_> {
    fn matches(&self, node: Node<'_, '_>) -> bool {
        let tag = node.tag_name();
        node.is_element()
            && (self.name == "*" || (tag.name() == self.name && tag.namespace().is_none()))
            && self.attribute.is_none_or(|(name, value)| node.attribute(name) == Some(value))
    }
}

fn value_present(host: &Host, args: &Args) -> CheckResult {
    let path = args.required_text("name")?;
    let xpath = args.required_text("xpath")?;
    let value = args.required_text("value")?;
    let steps =
        parse_path(&xpath).ok_or_else(|| ArgumentError(format!("unsupported xpath {xpath}")))?;

    if host.metadata(&path)?.is_none() {
        return CheckOutcome::missing_prerequisite(format!("{path} does not exist"));
    }
    let source = host.read_config(&path)?;
    let document = parse(&source).map_err(cannot("parse", &path))?;
    let Some(element) = find(document.root_element(), &steps) else {
        let problem = format!("xpath query {xpath} not found in {path}");
        return CheckOutcome::missing_prerequisite(problem);
    };

    let leading = element.children().take_while(|child| !child.is_element());
    let old: String = leading.filter(Node::is_text).filter_map(|child| child.text()).collect();
    if old == value {
        return CheckOutcome::in_sync(format!("{value} is already present"));
    }

    let edited = with_text(&source, element, &value).filter(|edited| parse(edited).is_ok());
    let edited = edited.ok_or("XML cannot hold this value").map_err(cannot("edit", &path))?;
    let changes = json!({path.as_str(): {"old": old, "new": args.get("value")}});
    let subject = path.clone();
    CheckOutcome::known_change(&subject, "updated", changes, move |host| {
        host.write(path, edited, 0o644)
    })
}

fn parse(source: &str) -> Result<Document<'_>, roxmltree::Error> {
    Document::parse_with_options(source, ParsingOptions { allow_dtd: true, ..Default::default() })
}

/// Parses a path that starts at the root element, even if it begins with a slash. Returns `None` if
/// it has more syntax than a [`Step`] can hold.
fn parse_path(xpath: &str) -> Option<Vec<Step<'_>>> {
    let is_name = |text: &str| {
        text.starts_with(|c: char| c.is_alphabetic() || c == '_')
            && text.chars().all(|c| c.is_alphanumeric() || "._-".contains(c))
    };

    let mut steps = Vec::new();
    let mut is_recursive = false;
    for part in xpath.strip_prefix('/').unwrap_or(xpath).split('/').filter(|part| *part != ".") {
        if part.is_empty() {
            is_recursive = true;
            continue;
        }

        let (name, attribute) = match part.split_once("[@") {
            Some((name, condition)) => (name, Some(parse_condition(condition)?)),
            None => (part, None),
        };
        if !(name == "*" || is_name(name)) || attribute.is_some_and(|(key, _)| !is_name(key)) {
            return None;
        }
        steps.push(Step { is_recursive, name, attribute });
        is_recursive = false;
    }
    (!is_recursive).then_some(steps)
}

/// Splits `key='value']` into the key and the value.
fn parse_condition(text: &str) -> Option<(&str, &str)> {
    const QUOTES: [char; 2] = ['\'', '"'];

    let (key, quoted) = text.strip_suffix(']')?.split_once('=')?;
    let value = quoted.strip_prefix(QUOTES)?.strip_suffix(QUOTES)?;
    (!value.contains(QUOTES)).then_some((key, value))
}

/// Returns the first element that `steps` lead to from `start`.
fn find<'a, 'input>(start: Node<'a, 'input>, steps: &[Step<'_>]) -> Option<Node<'a, 'input>> {
    let Some((step, rest)) = steps.split_first() else { return Some(start) };
    let below = start.descendants().skip(1);
    below
        .filter(|node| (step.is_recursive || node.parent() == Some(start)) && step.matches(*node))
        .find_map(|node| find(node, rest))
}

/// Returns `source` with `text` in place of the text before the first child element of `element`.
/// Comments and processing instructions there are kept, in front of `text`.
fn with_text(source: &str, element: Node<'_, '_>, text: &str) -> Option<String> {
    let range = element.range();
    let text = escape(text);

    // The value of an attribute may contain `>`.
    let ends = element.attributes().map(|attribute| attribute.range().end);
    let attributes_end = ends.max().unwrap_or(range.start);
    let (head, tail) = source.split_at(attributes_end + source[attributes_end..].find('>')? + 1);

    if let Some(open) = head.strip_suffix("/>") {
        let name = open[range.start + 1..].split_whitespace().next()?;
        return Some(format!("{open}>{text}</{name}>{tail}"));
    }

    let text_end = match element.first_element_child() {
        Some(child) => child.range().start,
        None => source[..range.end].rfind("</")?,
    };
    let leading = element.children().take_while(|child| !child.is_element());
    let kept: String =
        leading.filter(|child| !child.is_text()).map(|child| &source[child.range()]).collect();
    Some(format!("{head}{kept}{text}{}", &source[text_end..]))
}
