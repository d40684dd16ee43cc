//! Turns the fuzzer's bytes, a *script*, into a case. The script chooses scenes and mutates their
//! messages.
//!
//! A run costs as much as thousands of runs of a parser, so each has to try a lot. A case has many
//! messages, a mutation keeps a message well-formed, and one mutation tries hundreds of words of
//! the dictionary at once.

use crate::case::{Action, Case, Step};
use crate::seeds::{self, Entrance};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// The number of steps after which a case gets no further scene.
const STEPS_MAX: usize = 40;

/// The numbers of words that one mutation may try as keys. The larger fits into an event.
const KEYS_AT_ONCE: [usize; 2] = [300, 2000];

/// Numbers at the limits of types, and of usual fields.
const NUMBERS: [u64; 12] = [
    0,
    1,
    2,
    255,
    65_535,
    86_400_000,
    i32::MAX as u64,
    u32::MAX as u64,
    1 << 53,
    u64::MAX / 1000,
    i64::MAX as u64,
    u64::MAX,
];

/// Texts that have a meaning in paths, targets, templates, pages or terminals.
const TEXTS: [&str; 12] = [
    "",
    " ",
    "*",
    "../a",
    "/",
    "a\nb: c",
    "\0\u{1b}[2J",
    "{{ a }}",
    "<a href=\"",
    "é\u{202e}😀",
    "99999999999999999999",
    "G@os:* and not ( L@a,b or E@(a*)* )",
];

/// MessagePack that has no equal in JSON: NaN, infinity, a text that is not UTF-8, an extension,
/// a map whose key is a number, a map with a repeated key, and a list that claims to be huge.
const ODD_ENCODINGS: [&str; 7] = [
    "cb7ff8000000000000",
    "ca7f800000",
    "a2c328",
    "d40100",
    "810102",
    "82a16101a16102",
    "ddffffffff",
];

/// Depths around the usual limits of decoders, and one that overflows a stack without a limit.
const DEPTHS: [u64; 12] = [1, 8, 30, 60, 63, 95, 99, 118, 122, 125, 127, 60_000];

/// A source of cases for the fuzzer of one entrance.
pub struct Generator {
    written: Vec<Case>,
    derived: Vec<Step>,
    /// The written scenes of the other entrances. They are not mutated, but change the state.
    others: Vec<Case>,
    /// All values that occur in the messages of the written scenes.
    known_values: Vec<Value>,
    /// All keys and texts that occur there.
    known_words: Vec<String>,
    dictionary: Vec<String>,
}

/// A cursor over the bytes of a script. It yields zeros once they are used up.
struct Script<'a> {
    rest: &'a [u8],
    /// A hash of the whole script. It selects the words for keys, so that every change of a script
    /// tries new ones.
    hash: blake3::OutputReader,
}

impl Generator {
    /// Reads the seeds of `entrance`. `dictionary` holds the words that mutations use besides those
    /// of the seeds.
    ///
    /// Fails if a file of seeds is missing or malformed.
    pub fn new(entrance: Entrance, dictionary: Vec<String>) -> anyhow::Result<Self> {
        let written = seeds::written_scenes(entrance)?;
        let mut others = Vec::new();
        for other in Entrance::ALL.into_iter().filter(|other| *other != entrance) {
            // Starting the gateway takes long, because it validates its RSA key.
            if other != Entrance::Stock {
                others.extend(seeds::written_scenes(other)?);
            }
        }

        let mut known_values = Vec::new();
        for step in written.iter().flat_map(|scene| &scene.steps) {
            collect_values(&step.message, &mut known_values);
        }
        let texts = known_values.iter().filter_map(Value::as_str).map(String::from);
        let keys = known_values.iter().filter_map(Value::as_object).flat_map(Map::keys).cloned();
        let known_words = Vec::from_iter(texts.chain(keys).collect::<BTreeSet<_>>());

        let dictionary = if dictionary.is_empty() { known_words.clone() } else { dictionary };
        let derived = seeds::derived_steps(entrance)?;
        Ok(Self { written, derived, others, known_values, known_words, dictionary })
    }

    /// Returns the case for `script`. It ends with a restart and the reads.
    pub fn case(&self, script: &[u8]) -> Case {
        let hash = blake3::Hasher::new().update(script).finalize_xof();
        let mut script = Script { rest: script, hash };

        // What a master holds only in memory is gone after the restart, so some cases read before.
        let restart = Action::Restart { seconds: 1 };
        let ending = match script.below(8) {
            0 => vec![Action::Read, Action::Browse, restart, Action::Read],
            1 => vec![restart, Action::Read, Action::Browse],
            2 => vec![Action::Read, restart, Action::Read],
            _ => vec![restart, Action::Read],
        };

        let mut steps = Vec::new();
        while !script.rest.is_empty() && steps.len() < STEPS_MAX {
            steps.extend(self.scene(&mut script));
        }
        steps.extend(ending.into_iter().map(Step::from));
        Case { steps }
    }

    fn scene(&self, script: &mut Script<'_>) -> Vec<Step> {
        let mut steps = match script.below(8) {
            0 => return script.choose(&self.others).steps.clone(),
            1 | 2 if !self.derived.is_empty() => vec![script.choose(&self.derived).clone()],
            _ => script.choose(&self.written).steps.clone(),
        };

        let mut messages: Vec<&mut Value> = Vec::new();
        messages.extend(steps.iter_mut().map(|step| &mut step.message).filter(|it| it.is_object()));

        // Most fields have a fixed type, so keys are mainly tried where any value is accepted.
        if script.below(4) == 0
            && let Some(value) = messages.iter_mut().find_map(|message| free_form_value(message))
        {
            self.try_keys(value, script);
            return steps;
        }

        for _ in 0..*script.choose(&[0, 1, 1, 1, 1, 2, 2, 3]) {
            let at = script.below(messages.len());
            let Some(message) = messages.get_mut(at) else { break };

            // The message itself stays a map, which the text form requires.
            let mut skipped = 1 + script.below(count_values(message) - 1);
            if let Some(value) = nth_value(message, &mut skipped) {
                self.mutate(value, script);
            }
        }
        steps
    }

    fn mutate(&self, value: &mut Value, script: &mut Script<'_>) {
        match script.below(16) {
            0..=8 => self.mutate_within_type(value, script),
            9 | 10 => *value = script.choose(&self.known_values).clone(),
            11 => *value = script.choose(&[json!(null), json!(-1), json!([]), json!({})]).clone(),
            12 => *value = json!({"$raw": script.choose(&ODD_ENCODINGS)}),
            13 => *value = json!({"$nest": [script.choose(&DEPTHS), value.take()]}),
            14 => *value = json!({"$damage": [script.below(1 << 16), value.take()]}),
            _ => self.try_keys(value, script),
        }
    }

    /// Changes `value` so that a field of a fixed type may still accept it.
    fn mutate_within_type(&self, value: &mut Value, script: &mut Script<'_>) {
        match value {
            Value::Null => *value = script.choose(&self.known_values).clone(),
            Value::Bool(flag) => *flag = !*flag,
            Value::Number(_) => {
                *value = match script.below(8) {
                    0 => json!(script.choose(&[-1, i64::from(i32::MIN), i64::MIN])),
                    1 => json!(script.choose(&[-0.5, 1e-300, 1e19, f64::MAX])),
                    _ => json!(script.choose(&NUMBERS)),
                };
            }
            Value::String(text) => {
                *value = match script.below(5) {
                    0 => json!(script.choose(&TEXTS)),
                    1 => json!(format!("{text}{}", script.choose(&TEXTS))),
                    2 => json!({"$repeat": [script.choose(&[21, 85, 341, 21_845]), "aé"]}),
                    _ => json!(self.word(script)),
                };
            }
            Value::Array(items) => match (script.below(3), items.first().cloned()) {
                (0, Some(_)) => drop(items.remove(script.below(items.len()))),
                (1, Some(first)) => items.extend(vec![first; *script.choose(&[1, 2, 20])]),
                _ => items.push(script.choose(&self.known_values).clone()),
            },
            Value::Object(map) => {
                let old_key = map.keys().nth(script.below(map.len())).cloned().unwrap_or_default();
                let new_value = match script.below(3) {
                    0 => return drop(map.shift_remove(&old_key)),
                    1 => map.shift_remove(&old_key).unwrap_or_default(),
                    _ => script.choose(&self.known_values).clone(),
                };
                map.insert(self.word(script).to_owned(), new_value);
            }
        }
    }

    /// Puts many maps into `value`, each of which has one word of the dictionary as its only key. A
    /// key with a hidden meaning may have that meaning only in the first place of a map.
    fn try_keys(&self, value: &mut Value, script: &mut Script<'_>) {
        let content = script.choose(&[json!(1), json!("[1]"), json!([]), json!(null)]).clone();
        let words = self.dictionary.iter().cycle().skip(script.random(self.dictionary.len()));
        let to_map = |word: &String| Value::from_iter([(word.clone(), content.clone())]);
        let maps: Value = words.take(*script.choose(&KEYS_AT_ONCE)).map(to_map).collect();

        match value {
            Value::Object(map) => drop(map.insert("keys".into(), maps)),
            Value::Array(items) => items.push(maps),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => *value = maps,
        }
    }

    fn word(&self, script: &mut Script<'_>) -> &str {
        let words = if script.below(3) == 0 { &self.dictionary } else { &self.known_words };
        script.choose(words).as_str()
    }
}

impl Script<'_> {
    /// Returns a number below `end`, or 0 if `end` is 0. A choice takes one or two bytes.
    fn below(&mut self, end: usize) -> usize {
        let width = if end <= 64 { 1 } else { 2 };
        let (taken, rest) = self.rest.split_at(width.min(self.rest.len()));
        self.rest = rest;
        taken.iter().fold(0, |number, byte| (number << 8) | usize::from(*byte)) % end.max(1)
    }

    /// Returns a number below `end` that depends on the whole script.
    fn random(&mut self, end: usize) -> usize {
        let mut bytes = [0; size_of::<usize>()];
        self.hash.fill(&mut bytes);
        usize::from_le_bytes(bytes) % end.max(1)
    }

    /// Returns one of `items`, which must not be empty.
    fn choose<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len())]
    }
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let items = value.as_array().into_iter().flatten();
    items.chain(value.as_object().into_iter().flat_map(Map::values))
}

fn collect_values(value: &Value, values: &mut Vec<Value>) {
    values.push(value.clone());
    children(value).for_each(|child| collect_values(child, values));
}

fn count_values(value: &Value) -> usize {
    1 + children(value).map(count_values).sum::<usize>()
}

/// Returns the first field `a` inside of `value`. Seeds have that field only in free-form values.
fn free_form_value(value: &mut Value) -> Option<&mut Value> {
    match value {
        Value::Array(items) => items.iter_mut().find_map(free_form_value),
        Value::Object(map) => map
            .iter_mut()
            .find_map(|(key, item)| if key == "a" { Some(item) } else { free_form_value(item) }),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => None,
    }
}

/// Returns the value inside of `value` that follows `skipped` others, counting parents first.
fn nth_value<'a>(value: &'a mut Value, skipped: &mut usize) -> Option<&'a mut Value> {
    if *skipped == 0 {
        return Some(value);
    }
    *skipped -= 1;

    match value {
        Value::Array(items) => items.iter_mut().find_map(|item| nth_value(item, skipped)),
        Value::Object(map) => map.values_mut().find_map(|item| nth_value(item, skipped)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => None,
    }
}
