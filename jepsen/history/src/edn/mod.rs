//! Histories as Jepsen writes them: EDN, one map a line, an invocation and a completion for every
//! operation.
//!
//! ```text
//!   {:index 0, :type :invoke, :process 0, :f :set_register, :value 7, :key "r", :time 5, …}
//!   {:index 1, :type :ok,     :process 0, :f :set_register, :value 7, :key "r", :time 9, …}
//! ```
//!
//! * `:type` is `:ok`, `:fail` for a refusal (it did not happen) and `:info` for an outcome that
//!   the client never learned. Those stand
//! at the   end, where they may still happen.
//! * `:process` is a number. A client gets a new one after an unknown outcome and wherever its
//!   operations overlap, so that every process does one thing after another. Faults and phases are
//!   of the process `:nemesis`.
//! * `:value` is the argument at the begin and what was observed at the end. Appends and reads of
//!   lists are transactions in Elle's form, `:f :txn, :value [[:append "1/a" 5] [:r "1/b" [1 2]]]`,
//!   so that its list-append checker reads the file as it is.
//! * Whatever else Saltern's line has stands under keys of its own ([`OWN`]), so that [`read`]
//!   gives back the same history.

use crate::{NEVER, Op, Operation};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// Keys that Jepsen does not know: the line's number, the client's name, and the operation as it
/// stands in JSON lines.
pub const OWN: [&str; 5] = ["line", "client", "deed", "ver", "begun"];

/// Why a text is no history.
#[derive(Debug, thiserror::Error)]
pub enum EdnError {
    /// A character that cannot stand there.
    #[error("byte {at} of the EDN text: {expected}; is it a history that saltern-jepsen wrote?")]
    Syntax {
        /// Where.
        at: usize,
        /// What should have stood there.
        expected: &'static str,
    },
    /// A completion that is no operation of ours.
    #[error(
        "completion {index} has no operation of Saltern in it ({cause}); \
         is it a history that saltern-jepsen wrote?"
    )]
    Foreign {
        /// Its index.
        index: usize,
        /// What is missing.
        cause: String,
    },
    /// An operation that cannot be written.
    #[error("an operation cannot be written: {0}")]
    Op(#[from] serde_json::Error),
}

/// One begin or end, in the order of time. Begins come before ends of the same moment.
struct Moment<'a> {
    at_ns: u64,
    end: bool,
    line: usize,
    operation: &'a Operation,
}

/// Writes a history.
pub fn write(operations: &[Operation]) -> Result<String, EdnError> {
    let newest = operations
        .iter()
        .map(|operation| operation.begun_ns.max(operation.ended().unwrap_or(0)))
        .max();

    let last_ns = newest.unwrap_or_default();
    let mut moments = Vec::with_capacity(2 * operations.len());
    for (line, operation) in operations.iter().enumerate() {
        let at_ns = operation.begun_ns;
        moments.push(Moment { at_ns, end: false, line, operation });
        let at_ns = operation.ended().map_or(last_ns, |end| end.max(at_ns));
        moments.push(Moment { at_ns, end: true, line, operation });
    }

    moments.sort_by_key(|moment| {
        (moment.operation.is_unknown() && moment.end, moment.at_ns, moment.end, moment.line)
    });
    let mut text = String::new();
    let mut processes = Processes::default();
    for (index, moment) in moments.iter().enumerate() {
        let map = entry(index, moment, processes.number(moment))?;
        write_value(&Value::Object(map), &mut text);
        text.push('\n');
    }

    Ok(text)
}

/// Numbers for clients: each number does one thing at a time.
#[derive(Default)]
struct Processes<'a> {
    next: u64,
    /// Numbers of a client that are free.
    free: BTreeMap<&'a str, Vec<u64>>,
    /// The number of each operation that has begun.
    taken: BTreeMap<usize, u64>,
}

impl<'a> Processes<'a> {
    fn number(&mut self, moment: &Moment<'a>) -> u64 {
        let client = moment.operation.process.as_str();
        if !moment.end {
            let number = self.free.entry(client).or_default().pop().unwrap_or_else(|| {
                self.next += 1;
                self.next - 1
            });
            self.taken.insert(moment.line, number);
            return number;
        }

        let number = self.taken.remove(&moment.line).unwrap_or_default();

        // Who never heard the end may still be at it.
        if !moment.operation.is_unknown() {
            self.free.entry(client).or_default().push(number);
        }

        number
    }
}

fn entry(index: usize, moment: &Moment<'_>, process: u64) -> Result<Map<String, Value>, EdnError> {
    let Moment { at_ns, end, line, operation } = moment;
    let nemesis = operation.process == "nemesis";
    let kind = match (nemesis, end, operation.ok, operation.is_unknown()) {
        (true, ..) | (_, true, false, true) => ":info",
        (_, false, ..) => ":invoke",
        (_, true, true, _) => ":ok",
        (_, true, false, false) => ":fail",
    };

    let process = if nemesis { json!(":nemesis") } else { json!(process) };
    let mut op = serde_json::to_value(&operation.op)?;
    let name = op.get("f").and_then(Value::as_str).unwrap_or_default().to_owned();
    let (f, value) = shown(&operation.op, &op, *end);
    let f = f.map_or(format!(":{}", name.replace('_', "-")), str::to_owned);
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

    if *end {
        map.insert("line".into(), json!(line));
        map.insert("ver".into(), json!(operation.revision));
        map.insert("begun".into(), json!(operation.begun_ns));
        map.insert("unheard".into(), json!(operation.ended_ns == NEVER));
        map.insert("done".into(), json!(operation.ok));
        map.insert("deed".into(), std::mem::take(&mut op));
    }

    Ok(map)
}

/// A function's name, if Jepsen has one for it, and the value that it looks for.
fn shown(op: &Op, json: &Value, end: bool) -> (Option<&'static str>, Value) {
    let list = |round: &u64, list: &String| json!(format!("{round}/{list}"));
    if let Op::Append { round, element, lists, .. } = op {
        let steps = lists.iter().map(|name| json!([":append", list(round, name), element]));
        return (Some(":txn"), steps.collect());
    }

    if let Op::ReadLists { round, lists } | Op::FinalLists { round, lists } = op {
        let steps = lists.iter().map(|(name, found)| {
            let found = if end { json!(found) } else { Value::Null };
            json!([":r", list(round, name), found])
        });
        return (Some(":txn"), steps.collect());
    }

    let observed = json.get("r").filter(|_| end);
    (None, observed.or_else(|| json.get("v")).cloned().unwrap_or_default())
}

/// A text that begins with a colon is a keyword; this form writes no other ones.
fn write_value(value: &Value, text: &mut String) {
    match value {
        Value::Null => text.push_str("nil"),
        Value::String(name) if is_keyword(name) => text.push_str(name),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => drop(write!(text, "{value}")),
        Value::Array(values) => {
            text.push('[');
            for (place, value) in values.iter().enumerate() {
                text.push_str(if place > 0 { " " } else { "" });
                write_value(value, text);
            }
            text.push(']');
        }
        Value::Object(map) => {
            text.push('{');
            for (place, (key, value)) in map.iter().enumerate() {
                text.push_str(if place > 0 { ", " } else { "" });
                match key.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit())
                    && !key.is_empty()
                {
                    true if !key.starts_with(|c: char| c.is_ascii_digit()) => {
                        drop(write!(text, ":{key}"))
                    }
                    _ => drop(write!(text, "{}", Value::String(key.clone()))),
                }

                text.push(' ');
                write_value(value, text);
            }

            text.push('}');
        }
    }
}

fn is_keyword(name: &str) -> bool {
    let known = [":invoke", ":ok", ":fail", ":info", ":nemesis", ":append", ":r"];
    known.contains(&name)
        || name.strip_prefix(':').is_some_and(|rest| {
            rest.chars().all(|c| c.is_ascii_lowercase() || c == '-') && !rest.is_empty()
        })
}

/// Reads a history that [`write()`] wrote.
pub fn read(text: &str) -> Result<Vec<Operation>, EdnError> {
    let mut parser = Parser { bytes: text.as_bytes(), at: 0 };
    let mut operations: BTreeMap<u64, Operation> = BTreeMap::new();
    let mut index = 0;
    while parser.skip_space() {
        let entry = parser.value()?;
        if entry.get("deed").is_some() {
            let foreign = |cause: String| EdnError::Foreign { index, cause };
            let line = entry
                .get("line")
                .and_then(Value::as_u64)
                .ok_or_else(|| foreign("no :line".into()))?;
            operations.insert(line, operation(&entry).map_err(foreign)?);
        }
        index += 1;
    }

    Ok(operations.into_values().collect())
}

fn operation(entry: &Value) -> Result<Operation, String> {
    let field = |name: &str| entry.get(name).ok_or_else(|| format!("no :{name}"));
    let unheard = field("unheard")?.as_bool().unwrap_or_default();
    let mut line = Map::new();
    if let Value::Object(op) = field("deed")? {
        line.extend(op.clone());
    }

    line.insert("p".into(), field("client")?.clone());
    line.insert("ok".into(), field("done")?.clone());
    line.insert("ver".into(), field("ver")?.clone());
    line.insert("t0".into(), field("begun")?.clone());
    line.insert("t1".into(), if unheard { json!(NEVER) } else { field("time")?.clone() });
    serde_json::from_value(Value::Object(line)).map_err(|error| error.to_string())
}

/// As much of EDN as [`write()`] writes.
struct Parser<'a> {
    bytes: &'a [u8],
    at: usize,
}

/// Values within values: deeper than any operation, and far from the end of the stack.
const DEPTH_MAX: usize = 32;

impl Parser<'_> {
    /// Whether something is left after spaces and commas.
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

    fn wrong<T>(&self, expected: &'static str) -> Result<T, EdnError> {
        Err(EdnError::Syntax { at: self.at, expected })
    }

    fn value(&mut self) -> Result<Value, EdnError> {
        self.value_within(DEPTH_MAX)
    }

    fn value_within(&mut self, depth: usize) -> Result<Value, EdnError> {
        let Some(depth) = depth.checked_sub(1) else { return self.wrong("values end sooner") };
        if !self.skip_space() {
            return self.wrong("there is a value");
        }

        match self.bytes[self.at] {
            b'{' => self.map(depth),
            b'[' => self.vector(depth),
            b'"' => self.text(),
            _ => self.word(),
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
        self.wrong("the vector ends")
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
                return self.wrong("a key is a word or a text");
            };

            let key = if is_keyword { key[1..].to_owned() } else { key };
            map.insert(key, self.value_within(depth)?);
        }

        self.wrong("the map ends")
    }

    /// A text is written as JSON writes it.
    fn text(&mut self) -> Result<Value, EdnError> {
        let mut end = self.at + 1;
        while end < self.bytes.len() && self.bytes[end] != b'"' {
            end += if self.bytes[end] == b'\\' { 2 } else { 1 };
        }

        let Some(text) = self.bytes.get(self.at..=end) else { return self.wrong("the text ends") };
        match serde_json::from_slice(text) {
            Ok(value) => {
                self.at = end + 1;
                Ok(value)
            }
            Err(_) => self.wrong("a text has no control characters and known escapes only"),
        }
    }

    /// A number, a keyword, `nil`, `true` or `false`.
    fn word(&mut self) -> Result<Value, EdnError> {
        let rest = &self.bytes[self.at..];
        let ends = |byte: &u8| byte.is_ascii_whitespace() || b",[]{}\"".contains(byte);
        let length = rest.iter().position(ends).unwrap_or(rest.len());
        let word = std::str::from_utf8(&rest[..length]).unwrap_or_default();
        let value = match word {
            "nil" => Some(Value::Null),
            _ if word.starts_with(':') => Some(json!(word)),
            _ => serde_json::from_str(word)
                .ok()
                .filter(|value: &Value| value.is_number() || value.is_boolean()),
        };

        let Some(value) = value else {
            return self.wrong("a number, a keyword, nil, true or false");
        };

        self.at += length;
        Ok(value)
    }
}

#[cfg(test)]
mod tests;
