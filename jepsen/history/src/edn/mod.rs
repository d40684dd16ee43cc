//! Converts histories to and from Jepsen's EDN format. Each line is one map, and each operation has
//! two lines: an invocation and a completion.
//!
//! ```text
//!   {:index 0, :type :invoke, :process 0, :f :set_register, :value 7, :key "r", :time 5, …}
//!   {:index 1, :type :ok,     :process 0, :f :set_register, :value 7, :key "r", :time 9, …}
//! ```
//!
//! * `:type` is `:ok` for a success, `:fail` for a refusal (the operation did not happen), and
//!   `:info` for an outcome that the client never learned. Unknown outcomes complete at the end of
//!   the history, because they may take effect at any time until then.
//! * `:process` is a number. A client gets a new number after an unknown outcome and wherever its
//!   operations overlap, so that each process is sequential. Faults and phases belong to the
//!   process `:nemesis`.
//! * `:value` is the argument in an invocation and the observed result in a completion. Appends and
//!   list reads are transactions in Elle's form, so that Elle's list-append checker can read the
//!   file unchanged: `:f :txn, :value [[:append "1/a" 5] [:r "1/b" [1 2]]]`.
//! * The other fields of an operation are stored under extra keys (such as [`EXTRA_KEYS`]), so that
//!   [`read`] can restore the same history.

use crate::{NEVER, Op, Operation};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// EDN keys that Saltern adds to Jepsen's: the operation's line number in the JSON history, the
/// client's name, the operation in its JSON form, the revision and the start time.
pub const EXTRA_KEYS: [&str; 5] = ["line", "client", "deed", "ver", "begun"];

/// An error in converting a history to or from EDN.
#[derive(Debug, thiserror::Error)]
pub enum EdnError {
    /// The text is not valid EDN, or uses syntax that this parser does not support.
    #[error("byte {at} of the EDN text: {expected}; is it a history that saltern-jepsen wrote?")]
    Syntax {
        /// The byte offset of the error.
        at: usize,
        /// A description of the input that the parser expected.
        expected: &'static str,
    },
    /// A completion entry does not contain a valid Saltern operation.
    #[error(
        "completion {index} has no operation of Saltern in it ({reason}); \
         is it a history that saltern-jepsen wrote?"
    )]
    Foreign {
        /// The position of the entry in the EDN history, counted from 0.
        index: usize,
        /// A description of the missing or invalid field.
        reason: String,
    },
    /// An operation could not be serialized.
    #[error("an operation cannot be written: {0}")]
    Op(#[from] serde_json::Error),
}

/// The invocation or the completion of an operation. Each becomes one line of EDN.
struct EdnEvent<'a> {
    at_ns: u64,
    /// Whether the event is the completion rather than the invocation.
    is_completion: bool,
    /// The index of the operation in the history.
    line: usize,
    operation: &'a Operation,
}

/// Formats a history as Jepsen's EDN.
///
/// Fails with `Op` if an operation cannot be serialized.
pub fn write(operations: &[Operation]) -> Result<String, EdnError> {
    let latest_ns = operations
        .iter()
        .map(|operation| operation.begun_ns.max(operation.ended().unwrap_or(0)))
        .max();

    let last_ns = latest_ns.unwrap_or_default();

    // Split each operation into an invocation and a completion. An operation without a response
    // completes at the end of the history.
    let mut events = Vec::with_capacity(2 * operations.len());
    for (line, operation) in operations.iter().enumerate() {
        let at_ns = operation.begun_ns;
        events.push(EdnEvent { at_ns, is_completion: false, line, operation });
        let at_ns = operation.ended().map_or(last_ns, |end| end.max(at_ns));
        events.push(EdnEvent { at_ns, is_completion: true, line, operation });
    }

    // Sort by time, with unknown outcomes last. At equal times, invocations come first.
    events.sort_by_key(|event| {
        (
            event.operation.is_unknown() && event.is_completion,
            event.at_ns,
            event.is_completion,
            event.line,
        )
    });

    let mut text = String::new();
    let mut processes = ProcessNumbers::default();
    for (index, event) in events.iter().enumerate() {
        let map = event_to_map(index, event, processes.number(event))?;
        write_value(&Value::Object(map), &mut text);
        text.push('\n');
    }

    Ok(text)
}

/// An allocator of Jepsen process numbers. Each number has at most one operation in flight.
#[derive(Default)]
struct ProcessNumbers<'a> {
    /// The lowest number that has never been used.
    next: u64,
    /// The numbers that each client has used before and may use again.
    free: BTreeMap<&'a str, Vec<u64>>,
    /// The number of each operation in flight, by the operation's index in the history.
    taken: BTreeMap<usize, u64>,
}

impl<'a> ProcessNumbers<'a> {
    /// Returns the process number for an event. An invocation takes a number, and its completion
    /// releases that number.
    fn number(&mut self, event: &EdnEvent<'a>) -> u64 {
        let client = event.operation.process.as_str();
        if !event.is_completion {
            let number = self.free.entry(client).or_default().pop().unwrap_or_else(|| {
                self.next += 1;
                self.next - 1
            });
            self.taken.insert(event.line, number);
            return number;
        }

        let number = self.taken.remove(&event.line).unwrap_or_default();

        // An operation with an unknown outcome may still be running, so its number is never reused.
        if !event.operation.is_unknown() {
            self.free.entry(client).or_default().push(number);
        }

        number
    }
}

/// Builds the EDN map for one invocation or completion. `index` is the event's position in the EDN
/// history, and `process` is its Jepsen process number. `event.operation.process` is different: it
/// is the name of the client, and is written under the key `client`.
fn event_to_map(
    index: usize,
    event: &EdnEvent<'_>,
    process: u64,
) -> Result<Map<String, Value>, EdnError> {
    let EdnEvent { at_ns, is_completion, line, operation } = event;

    // The nemesis is the process that injects faults. Jepsen uses `:info` for its events, and for a
    // completion whose outcome is unknown.
    let is_nemesis = operation.process == "nemesis";
    let kind = match (is_nemesis, is_completion, operation.ok, operation.is_unknown()) {
        // Any event of the nemesis, or a completion whose outcome is unknown.
        (true, ..) | (_, true, false, true) => ":info",
        // A client's invocation.
        (_, false, ..) => ":invoke",
        // The completion of an operation that succeeded.
        (_, true, true, _) => ":ok",
        // The completion of an operation that is known to have failed.
        (_, true, false, false) => ":fail",
    };

    // Jepsen identifies a client by its process number, and the nemesis by a keyword.
    let process = if is_nemesis { json!(":nemesis") } else { json!(process) };
    // `operation` is the whole record, with its client, times and outcome. `op` is the JSON form of
    // its action alone, in which `f` names the action and `k` is the key that it concerns.
    let mut op = serde_json::to_value(&operation.op)?;
    let name = op.get("f").and_then(Value::as_str).unwrap_or_default().to_owned();
    let (f, value) = function_and_value(&operation.op, &op, *is_completion);

    // `f` is Jepsen's name for the function. It defaults to the operation's own name as a keyword.
    let f = f.map_or(format!(":{}", name.replace('_', "-")), str::to_owned);

    // Fill in the keys that Jepsen's tools read, and the client's name.
    let mut map = Map::new();
    map.insert("index".into(), json!(index));
    map.insert("type".into(), json!(kind));
    map.insert("process".into(), process);
    map.insert("f".into(), json!(f));
    map.insert("value".into(), value);
    if let Some(key) = op.get("k") {
        map.insert("key".into(), key.clone());
    }

    map.insert("time".into(), json!(at_ns));
    map.insert("client".into(), json!(operation.process));

    // A completion also carries the whole operation (`deed`), so that `read` can restore it. `ver`
    // is its log index, `unheard` means that no response arrived, and `done` that it succeeded.
    if *is_completion {
        // `line` is the operation's index in the JSON history, from which `read` restores the
        // order. The invocation and the completion share a `line`, but each has its own `index`.
        map.insert("line".into(), json!(line));
        map.insert("ver".into(), json!(operation.revision));
        map.insert("begun".into(), json!(operation.begun_ns));
        map.insert("unheard".into(), json!(operation.ended_ns == NEVER));
        map.insert("done".into(), json!(operation.ok));
        map.insert("deed".into(), std::mem::take(&mut op));
    }

    Ok(map)
}

/// Returns the `:f` and `:value` of an EDN entry for `op`, whose JSON form is `json`.
///
/// The `:f` is `:txn` for list operations, and `None` for operations that keep their own name. The
/// value includes the observed result only in a completion.
fn function_and_value(op: &Op, json: &Value, is_completion: bool) -> (Option<&'static str>, Value) {
    let list_key = |round: &u64, list_key: &String| json!(format!("{round}/{list_key}"));
    if let Op::Append { round, element, lists, .. } = op {
        let steps = lists.iter().map(|name| json!([":append", list_key(round, name), element]));
        return (Some(":txn"), steps.collect());
    }

    if let Op::ReadLists { round, lists } | Op::FinalLists { round, lists } = op {
        let steps = lists.iter().map(|(name, elements)| {
            let elements = if is_completion { json!(elements) } else { Value::Null };
            json!([":r", list_key(round, name), elements])
        });
        return (Some(":txn"), steps.collect());
    }

    let observed = if is_completion { json.get("r") } else { None };
    (None, observed.or_else(|| json.get("v")).cloned().unwrap_or_default())
}

/// Appends `value` to `text` as EDN. A string is written as a keyword if it consists of a colon and
/// a lowercase name.
fn write_value(value: &Value, text: &mut String) {
    match value {
        Value::Null => text.push_str("nil"),
        Value::String(name) if is_keyword(name) => text.push_str(name),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            let _ = write!(text, "{value}");
        }
        Value::Array(values) => {
            text.push('[');
            for (index, value) in values.iter().enumerate() {
                text.push_str(if index > 0 { " " } else { "" });
                write_value(value, text);
            }
            text.push(']');
        }
        Value::Object(map) => {
            text.push('{');
            for (index, (key, value)) in map.iter().enumerate() {
                text.push_str(if index > 0 { ", " } else { "" });

                // A simple key becomes a keyword. Any other key is written as a quoted string.
                let is_simple = key.starts_with(|c: char| c.is_ascii_lowercase())
                    && key.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit());
                if is_simple {
                    let _ = write!(text, ":{key}");
                } else {
                    let _ = write!(text, "{}", Value::String(key.clone()));
                }

                text.push(' ');
                write_value(value, text);
            }

            text.push('}');
        }
    }
}

/// Returns whether `name` is a colon followed by lowercase letters and dashes.
fn is_keyword(name: &str) -> bool {
    let known = [":invoke", ":ok", ":fail", ":info", ":nemesis", ":append", ":r"];
    known.contains(&name)
        || name.strip_prefix(':').is_some_and(|rest| {
            rest.chars().all(|c| c.is_ascii_lowercase() || c == '-') && !rest.is_empty()
        })
}

/// Parses an EDN history that [`write()`] produced, and returns the operations in their original
/// order.
///
/// Fails with `Syntax` if the text is malformed, and with `Foreign` if a completion holds no valid
/// operation.
pub fn read(text: &str) -> Result<Vec<Operation>, EdnError> {
    let mut parser = Parser { bytes: text.as_bytes(), at: 0 };
    let mut operations: BTreeMap<u64, Operation> = BTreeMap::new();
    let mut index = 0;
    while parser.skip_space() {
        let entry = parser.value()?;

        // Only completions have a `:deed`. They hold the whole operation.
        if entry.get("deed").is_some() {
            let foreign = |cause: String| EdnError::Foreign { index, reason: cause };
            let line = entry
                .get("line")
                .and_then(Value::as_u64)
                .ok_or_else(|| foreign("no :line".into()))?;
            operations.insert(line, operation_from_completion(&entry).map_err(foreign)?);
        }
        index += 1;
    }

    Ok(operations.into_values().collect())
}

/// Rebuilds an operation from the EDN map of its completion. The error names the missing or invalid
/// field.
fn operation_from_completion(entry: &Value) -> Result<Operation, String> {
    let field = |name: &str| entry.get(name).ok_or_else(|| format!("no :{name}"));
    let no_response = field("unheard")?.as_bool().unwrap_or_default();
    let mut line = Map::new();
    if let Value::Object(op) = field("deed")? {
        line.extend(op.clone());
    }

    line.insert("p".into(), field("client")?.clone());
    line.insert("ok".into(), field("done")?.clone());
    line.insert("ver".into(), field("ver")?.clone());
    line.insert("t0".into(), field("begun")?.clone());
    line.insert("t1".into(), if no_response { json!(NEVER) } else { field("time")?.clone() });
    serde_json::from_value(Value::Object(line)).map_err(|error| error.to_string())
}

/// A parser for the subset of EDN that [`write()`] produces.
struct Parser<'a> {
    bytes: &'a [u8],
    /// The offset of the next byte to parse.
    at: usize,
}

/// The maximum nesting depth of EDN values. It exceeds the depth of any operation and is far too
/// small to overflow the stack.
const DEPTH_MAX: usize = 32;

impl Parser<'_> {
    /// Skips whitespace and commas. Returns whether any input is left.
    fn skip_space(&mut self) -> bool {
        while self
            .bytes
            .get(self.at)
            .is_some_and(|byte| byte.is_ascii_whitespace() || *byte == b',')
        {
            self.at += 1;
        }
        self.at < self.bytes.len()
    }

    /// Returns a syntax error at the current offset.
    fn syntax_error<T>(&self, expected: &'static str) -> Result<T, EdnError> {
        Err(EdnError::Syntax { at: self.at, expected })
    }

    fn value(&mut self) -> Result<Value, EdnError> {
        self.value_within(DEPTH_MAX)
    }

    /// Parses the next value, which may be nested at most `depth` levels deep.
    fn value_within(&mut self, depth: usize) -> Result<Value, EdnError> {
        let Some(depth) = depth.checked_sub(1) else {
            return self.syntax_error("values end sooner");
        };
        if !self.skip_space() {
            return self.syntax_error("there is a value");
        }

        match self.bytes[self.at] {
            b'{' => self.map(depth),
            b'[' => self.vector(depth),
            b'"' => self.string(),
            _ => self.atom(),
        }
    }

    fn vector(&mut self, depth: usize) -> Result<Value, EdnError> {
        self.at += 1;
        let mut values = Vec::new();
        while self.skip_space() {
            if self.bytes[self.at] == b']' {
                self.at += 1;
                return Ok(Value::Array(values));
            }
            values.push(self.value_within(depth)?);
        }
        self.syntax_error("the vector ends")
    }

    fn map(&mut self, depth: usize) -> Result<Value, EdnError> {
        self.at += 1;
        let mut map = Map::new();
        while self.skip_space() {
            if self.bytes[self.at] == b'}' {
                self.at += 1;
                return Ok(Value::Object(map));
            }

            let is_keyword = self.bytes[self.at] == b':';
            let Value::String(key) = self.value_within(depth)? else {
                return self.syntax_error("a key is a word or a text");
            };

            let key = if is_keyword { key[1..].to_owned() } else { key };
            map.insert(key, self.value_within(depth)?);
        }

        self.syntax_error("the map ends")
    }

    /// Parses a quoted string, which uses JSON's escapes.
    fn string(&mut self) -> Result<Value, EdnError> {
        let mut end = self.at + 1;
        while end < self.bytes.len() && self.bytes[end] != b'"' {
            end += if self.bytes[end] == b'\\' { 2 } else { 1 };
        }

        let Some(text) = self.bytes.get(self.at..=end) else {
            return self.syntax_error("the text ends");
        };
        match serde_json::from_slice(text) {
            Ok(value) => {
                self.at = end + 1;
                Ok(value)
            }
            Err(_) => self.syntax_error("a text has no control characters and known escapes only"),
        }
    }

    /// Parses a number, a keyword, `nil`, `true` or `false`.
    fn atom(&mut self) -> Result<Value, EdnError> {
        let rest = &self.bytes[self.at..];
        let is_delimiter = |byte: &u8| byte.is_ascii_whitespace() || b",[]{}\"".contains(byte);
        let length = rest.iter().position(is_delimiter).unwrap_or(rest.len());
        let word = std::str::from_utf8(&rest[..length]).unwrap_or_default();
        let value = match word {
            "nil" => Some(Value::Null),
            _ if word.starts_with(':') => Some(json!(word)),
            _ => serde_json::from_str(word)
                .ok()
                .filter(|value: &Value| value.is_number() || value.is_boolean()),
        };

        let Some(value) = value else {
            return self.syntax_error("a number, a keyword, nil, true or false");
        };

        self.at += length;
        Ok(value)
    }
}

#[cfg(test)]
mod tests;
