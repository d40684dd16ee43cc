//! The filters `pprint` and `python`, which write a value as `pprint.pformat` does in Python 3.11.
//!
//! A value is written on one line if it fits. Otherwise each of its items gets a line of its own,
//! and a string is split into adjacent literals.

use super::{Result, add_filter};
use crate::data::python::repr;
use crate::data::values::listed_pairs;
use crate::data::{List, Map, Value, ValueKind, items, list_of, template_error, tuple};
use crate::jinja::methods::split_lines;
use crate::jinja::secrets::track_derived;
use minijinja::Environment;
use saltern_wire::value::quoted;

/// The number of characters that a line should not exceed.
const WIDTH: usize = 80;

/// The maximum column at which a value can start. Each line of a value is indented by the length
/// of its key, so a grain with a long key and many items could otherwise exhaust a master's memory.
const INDENT_MAX: usize = 500;

/// The text before the list of an ordered map's entries.
const ORDERED_OPEN: &str = "OrderedDict(";

/// The space that other text takes on the lines of a value.
#[derive(Clone, Copy)]
struct Margins {
    /// The column at which the value starts. It is 0 only for the outermost value.
    left: usize,
    /// The number of characters that follow the value on its last line.
    right: usize,
}

impl Margins {
    /// Returns whether `text` fits on one line between the margins.
    fn fit(self, text: &str) -> bool {
        self.left + text.chars().count() + self.right <= WIDTH
    }

    /// Returns the margins within the brackets `open` and `close`.
    fn within(self, open: &str, close: &str) -> Self {
        Self { left: self.left + open.len(), right: self.right + close.len() }
    }
}

/// A list, tuple or plain map that is being written.
struct Collection {
    open: &'static str,
    close: &'static str,
    /// The items, each with the text before it: a key and a colon in a map, and otherwise nothing.
    entries: Vec<(String, Value)>,
}

impl Collection {
    /// Returns the parts of `value`, or `None` if it is not a list, tuple or map.
    fn new(value: &Value, sort_keys: bool) -> Option<Self> {
        if value.kind() == ValueKind::Map {
            // Python orders keys of different types by the names of the types, which gives the
            // same order as minijinja for none, numbers and strings.
            let mut entries = listed_pairs(value);
            if sort_keys {
                entries.sort_by(|(a, _), (b, _)| a.cmp(b));
            }
            let entries = entries
                .into_iter()
                .map(|(key, item)| (format!("{}: ", repr(&key)), item))
                .collect();
            return Some(Self { open: "{", close: "}", entries });
        }

        let is_view = value.downcast_object_ref::<List>().is_some_and(List::is_view);
        if is_view || !matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable) {
            return None;
        }

        let entries: Vec<_> = items(value).into_iter().map(|item| (String::new(), item)).collect();
        let (open, close) = match (value.is_tuple(), entries.len()) {
            (true, 1) => ("(", ",)"),
            (true, _) => ("(", ")"),
            (false, _) => ("[", "]"),
        };
        Some(Self { open, close, entries })
    }

    /// Writes each entry on a line of its own. Fails if an entry cannot be written.
    fn lay_out(&self, margins: Margins) -> Result<String> {
        let inner = margins.within(self.open, self.close);
        let mut lines = Vec::new();
        for (index, (label, item)) in self.entries.iter().enumerate() {
            let right = if index + 1 == self.entries.len() { inner.right } else { ",".len() };
            let item = lay_out(item, Margins { left: inner.left + label.chars().count(), right })?;
            lines.push(format!("{label}{item}"));
        }

        let separator = format!(",\n{}", " ".repeat(inner.left));
        Ok(format!("{}{}{}", self.open, lines.join(&separator), self.close))
    }
}

/// Registers the filters `pprint` and `python`.
pub(super) fn register(environment: &mut Environment<'_>) {
    const NONE: Margins = Margins { left: 0, right: 0 };
    add_filter(environment, &["pprint"], |value, _| lay_out(&value, NONE).map(Value::from));
    add_filter(environment, &["python"], |value, _| {
        lay_out(&value, NONE).map(Value::from_safe_string)
    });
}

/// Writes `value` on as many lines as it needs. Fails for bytes that do not fit on one line, and
/// if the indentation exceeds [`INDENT_MAX`].
fn lay_out(value: &Value, margins: Margins) -> Result<String> {
    let line = one_line(value, /* sort_keys */ true);
    if margins.fit(&line) || !value.is_true() {
        return Ok(line);
    }
    if margins.left > INDENT_MAX {
        return Err(template_error(format!(
            "pprint cannot indent by more than {INDENT_MAX} columns; use shorter keys, or `| json`"
        )));
    }

    if is_ordered(value) {
        let entries = lay_out(&entry_list(value), margins.within(ORDERED_OPEN, ")"))?;
        Ok(format!("{ORDERED_OPEN}{entries})"))
    } else if let Some(collection) = Collection::new(value, /* sort_keys */ true) {
        collection.lay_out(margins)
    } else if value.kind() == ValueKind::Bytes {
        Err(template_error("pprint cannot wrap long bytes; convert them to a string first"))
    } else if let Some(literals) = value.as_str().and_then(|text| split_string(text, margins)) {
        // Track each string that is split, even if the result also has an intact copy of it.
        track_derived(Some(value), &[], &literals.as_str().into());
        Ok(literals)
    } else {
        Ok(line)
    }
}

/// Writes `value` on one line.
fn one_line(value: &Value, sort_keys: bool) -> String {
    if is_ordered(value) {
        // Python does not sort the plain maps within an ordered one.
        let entries =
            value.is_true().then(|| one_line(&entry_list(value), /* sort_keys */ false));
        return format!("{ORDERED_OPEN}{})", entries.unwrap_or_default());
    }

    let Some(Collection { open, close, entries }) = Collection::new(value, sort_keys) else {
        return repr(value);
    };
    let entries: Vec<String> =
        entries.into_iter().map(|(label, item)| label + &one_line(&item, sort_keys)).collect();
    format!("{open}{}{close}", entries.join(", "))
}

/// Returns whether `value` would be an `OrderedDict` in Salt.
fn is_ordered(value: &Value) -> bool {
    value.downcast_object_ref::<Map>().is_some_and(Map::is_ordered)
}

/// Returns the entries of `map` as a list of tuples.
fn entry_list(map: &Value) -> Value {
    list_of(listed_pairs(map).into_iter().map(|(key, value)| tuple([key, value])))
}

/// Writes `text` as adjacent string literals, one on each line. It is split after line breaks, and
/// after spaces where necessary. Returns `None` if it cannot be split.
fn split_string(text: &str, margins: Margins) -> Option<String> {
    let (open, close) = if margins.left == 0 { ("(", ")") } else { ("", "") };
    let margins = margins.within(open, close);

    let lines = split_lines(text, /* keep_ends */ true);
    let mut literals = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        // The current literal is `line[start..end]`, and grows by a word with its trailing spaces.
        let mut start = 0;
        let mut end = 0;
        while end < line.len() {
            let rest = line[end..].trim_start_matches(|c: char| !c.is_whitespace()).trim_start();
            let next = line.len() - rest.len();
            let is_last = rest.is_empty() && index + 1 == lines.len();
            let room = Margins { right: if is_last { margins.right } else { 0 }, ..margins };
            if start < end && !room.fit(&quoted(&line[start..next])) {
                literals.push(quoted(&line[start..end]));
                start = end;
            }
            end = next;
        }
        literals.push(quoted(&line[start..]));
    }

    let separator = format!("\n{}", " ".repeat(margins.left));
    (literals.len() > 1).then(|| format!("{open}{}{close}", literals.join(&separator)))
}
