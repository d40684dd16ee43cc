//! Slots: `__slot__:salt:module.function(a, b=c).path ~ text` stands for what the function returns
//! when the state runs.

use super::Call;
use super::visit::{Halt, Visit};
use crate::data::{find, from_json, to_json};
use saltern_wire::Value;
use saltern_wire::function::Invocation;

pub(super) struct Slot {
    pub call: Invocation,
    /// The part of the return that is meant.
    path: Option<String>,
    /// Text to append.
    suffix: String,
}

impl Visit<'_> {
    pub(super) fn fill_slots(&mut self, value: &mut Value) -> Result<(), Halt> {
        for (Slot { call, path, suffix }, place) in within(value) {
            self.commands.push(call.function.clone());
            *place = self.value(Call::Function(call))?.clone();
            if let Some(path) = path {
                *place =
                    to_json(&find(&from_json(place, false), &path.into(), ".").unwrap_or_default());
            }
            if let Value::String(text) = place {
                text.push_str(&suffix);
            }
        }
        Ok(())
    }
}

/// The slots in a value, each with its place.
pub(super) fn within(value: &mut Value) -> Vec<(Slot, &mut Value)> {
    match value {
        Value::Array(items) => items.iter_mut().flat_map(within).collect(),
        Value::Object(map) => map.values_mut().flat_map(within).collect(),
        Value::String(text) => parse(text).map(|slot| (slot, value)).into_iter().collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
    }
}

/// `None` for other text. As in Salt, all arguments are text.
fn parse(text: &str) -> Option<Slot> {
    let (function, rest) = text.strip_prefix("__slot__:salt:")?.split_once('(')?;
    let mut call = Invocation { function: function.trim().into(), ..Invocation::default() };
    let mut letters = rest.chars();

    let mut name = None;
    let mut word = String::new();
    let mut depth = 0;
    while depth >= 0 {
        match letters.next()? {
            quote @ ('\'' | '"') => {
                word.extend(letters.by_ref().take_while(|letter| *letter != quote))
            }
            '=' if depth == 0 && name.is_none() => name = Some(std::mem::take(&mut word)),
            end @ (',' | ')') if depth == 0 => {
                match (name.take(), std::mem::take(&mut word)) {
                    (Some(name), word) => drop(call.keywords.insert(name, word.into())),
                    (None, word) => call.arguments.extend((!word.is_empty()).then(|| word.into())),
                }
                depth -= i32::from(end == ')');
            }
            letter if letter.is_whitespace() => {}
            letter => {
                depth += i32::from("([{".contains(letter)) - i32::from(")]}".contains(letter));
                word.push(letter);
            }
        }
    }

    let (path, suffix) = letters.as_str().split_once('~').unwrap_or((letters.as_str(), ""));
    Some(Slot {
        call,
        path: path.trim().strip_prefix('.').map(str::to_owned),
        suffix: suffix.trim().trim_matches(['\'', '"']).into(),
    })
}
