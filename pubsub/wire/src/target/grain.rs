//! Matches `key:pattern` against a minion's grains or pillar, with Salt's rules for nested values.
//!
//! Any delimiter may be the one that separates the path from the pattern, so all are tried. For
//! example, `ip6:fe80::1` matches if `ip6` has the value `fe80::1`. What the pattern means depends
//! on the value at the end of the path:
//!
//! - A scalar is compared as Python prints it. Case is ignored, so `True` and `true` both match a
//!   boolean. The keys of a path are case-sensitive.
//! - A list matches if one of its items does.
//! - A mapping matches if one of its keys does, or if the pattern is itself a `key:pattern` that
//!   matches within it. A leading `*:` stands for any key. As in Salt, these two forms use a colon
//!   even if the target has another delimiter.
//!
//! Every pattern that a match can need is a suffix of the target, so all are compiled in advance.

use super::budget::{Budget, OverBudget};
use super::glob::Glob;
use super::python_regex::{PythonRegex, RegexError};
use super::regex_cost::Subject;
use super::{DEFAULT_DELIMITER, TargetError, truncate_for_message};
use crate::limits::SECRET_CHARS_MIN;
use crate::value::{MASK, repr};
use crate::{Map, Value};

/// The maximum number of delimiters in a grain or pillar target. Grains nest two or three levels
/// deep, and an IPv6 address adds seven colons. The limit also bounds the recursion of a match.
pub(super) const DELIMITERS_MAX: usize = 16;

/// The work charged to a request's [`Budget`] for looking up a short key in a map, in steps (about
/// one character comparison each).
const LOOKUP_STEPS: u64 = 8;

/// The work charged to a request's [`Budget`] for visiting one grain or pillar value, in steps
/// (about one character comparison each).
const VALUE_STEPS: u64 = 4;

/// The work charged to a request's [`Budget`] for printing a list or mapping, in steps per byte.
const PRINT_STEPS: u64 = 16;

/// The prefix of a pattern that stands for any key of a mapping.
const ANY_KEY: &str = "*:";

/// The result of matching a pattern against grains or pillar. `Ok(None)` means that the result is
/// unknown, because it depends on a secret that was replaced by a placeholder.
type MatchResult = Result<Option<bool>, OverBudget>;

/// The way in which a pattern is compared with a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Glob,
    Regex { may_backtrack: bool },
    Exact,
}

/// A compiled grain or pillar target such as `a:b:c`.
#[derive(Debug, Clone)]
pub(super) struct GrainPattern {
    text: String,
    delimiter: String,
    /// The compiled suffixes of `text`, each with the offset at which it begins.
    suffixes: Vec<(usize, Pattern)>,
}

/// The pattern that a lowercased grain or pillar value must match.
#[derive(Debug, Clone)]
enum Pattern {
    Glob(Glob),
    Regex(PythonRegex),
    Exact(String),
}

impl GrainPattern {
    /// Compiles the pattern `text`. `position` is the number of its first character in the whole
    /// target, counted from 1, and is used only in errors.
    ///
    /// Fails if it has too many delimiters, if it exceeds `budget`, or if its regular expression is
    /// invalid.
    pub(super) fn new(
        text: &str,
        delimiter: &str,
        position: usize,
        comparison: Comparison,
        budget: &mut Budget,
    ) -> Result<Self, TargetError> {
        let mut starts: Vec<usize> = [delimiter, DEFAULT_DELIMITER]
            .into_iter()
            .flat_map(|separator| text.match_indices(separator))
            .map(|(at, separator)| at + separator.len())
            .collect();
        starts.sort_unstable();
        starts.dedup();
        if starts.len() > DELIMITERS_MAX {
            let word = truncate_for_message(text);
            return Err(TargetError::TooManyDelimiters { word, position });
        }

        // With `*` as the whole path, the whole target is compared with the top-level keys.
        let is_any_key = |rest: &str| {
            rest.strip_prefix('*').is_some_and(|rest| rest.starts_with(delimiter))
                || rest.starts_with(ANY_KEY)
        };
        if is_any_key(text) {
            starts.insert(0, 0);
        }

        // The longest pattern is the one that the operator most likely means, so it has to be
        // valid. A shorter one may begin in the middle of a group, and then matches nothing.
        let intended = starts.iter().copied().find(|start| {
            let follows_delimiter = text[..*start].ends_with(delimiter);
            follows_delimiter && !is_any_key(&text[*start..])
        });

        budget.charge_memory(
            text.len() + delimiter.len() + starts.len() * size_of::<(usize, Pattern)>(),
        )?;
        let mut suffixes = Vec::with_capacity(starts.len());
        for start in starts {
            let suffix = text[start..].to_lowercase();
            let pattern = match comparison {
                Comparison::Glob => Pattern::Glob(Glob::new_within(&suffix, budget)?),
                Comparison::Exact => {
                    budget.charge_memory(suffix.capacity())?;
                    Pattern::Exact(suffix)
                }
                Comparison::Regex { may_backtrack } => {
                    match PythonRegex::new(&suffix, position, Subject::Value, may_backtrack, budget)
                    {
                        Ok(regex) => Pattern::Regex(regex),
                        Err(RegexError::Malformed(_)) if Some(start) != intended => continue,
                        Err(error) => return Err(error.into()),
                    }
                }
            };
            suffixes.push((start, pattern));
        }

        Ok(Self { text: text.to_owned(), delimiter: delimiter.to_owned(), suffixes })
    }

    /// Returns the first key of the path. This is `*` if any top-level key can match.
    pub(super) fn first_key(&self) -> &str {
        self.text.split(self.delimiter.as_str()).next().unwrap_or_default()
    }

    /// Returns whether the pattern matches the minion's `grains`. If an `id` is given, it replaces
    /// the grain `id`.
    pub(super) fn matches(
        &self,
        id: Option<&str>,
        grains: &Map,
        budget: &mut Budget,
    ) -> Result<bool, OverBudget> {
        let id = id.filter(|_| ["id", "*"].contains(&self.first_key())).map(Value::from);
        let grains = Mapping { map: grains, id: id.as_ref() };
        let mut search = Search { target: self, masked: false, budget };
        Ok(search.at_any_path(grains, 0, &self.delimiter)? == Some(true))
    }

    /// Returns whether the pattern matches `pillar`. If its secrets are `masked`, returns `None`
    /// for a result that depends on one.
    pub(super) fn matches_pillar(
        &self,
        pillar: &Map,
        masked: bool,
        budget: &mut Budget,
    ) -> MatchResult {
        Search { target: self, masked, budget }.at_any_path(pillar.into(), 0, &self.delimiter)
    }
}

/// A mapping in grains or pillar, optionally with another value for its key `id`.
#[derive(Clone, Copy)]
struct Mapping<'a> {
    map: &'a Map,
    id: Option<&'a Value>,
}

impl<'a> From<&'a Map> for Mapping<'a> {
    fn from(map: &'a Map) -> Self {
        Self { map, id: None }
    }
}

impl<'a> Mapping<'a> {
    fn get(self, key: &str) -> Option<&'a Value> {
        self.id.filter(|_| key == "id").or_else(|| self.map.get(key))
    }

    fn entries(self) -> impl Iterator<Item = (&'a str, &'a Value)> {
        let entries = self.map.iter().map(|(key, value)| (key.as_str(), value));
        let kept = entries.filter(move |(key, _)| self.id.is_none() || *key != "id");
        kept.chain(self.id.map(|id| ("id", id)))
    }
}

/// The result of following a path of keys.
enum Lookup<'a> {
    Found(&'a Value),
    Absent,
    /// A masked key may be the one that the path names.
    Unknown,
}

/// One match of a target against one minion's data. The argument `start` of its methods is the
/// offset of the part of the target that is still to be matched.
struct Search<'a> {
    target: &'a GrainPattern,
    /// Whether the secrets in the data were replaced by a placeholder.
    masked: bool,
    budget: &'a mut Budget,
}

impl Search<'_> {
    /// Splits the rest of the target at each `delimiter` into a path and a pattern, and returns
    /// whether one of these readings matches in `mapping`.
    fn at_any_path(&mut self, mapping: Mapping<'_>, start: usize, delimiter: &str) -> MatchResult {
        let target = self.target;
        let rest = &target.text[start..];
        self.budget.spend(rest.len() as u64 / 8)?;

        self.any(rest.match_indices(delimiter), |search, (at, _)| {
            let path = &rest[..at];
            if path == "*" {
                return search.in_mapping(mapping, start);
            }

            let start = start + at + delimiter.len();
            match search.follow(mapping, path, delimiter)? {
                Lookup::Absent => Ok(Some(false)),
                Lookup::Unknown => Ok(None),
                Lookup::Found(Value::Object(map)) if map.is_empty() => Ok(Some(false)),
                Lookup::Found(Value::Object(map)) => search.in_mapping(map.into(), start),
                Lookup::Found(Value::Array(items)) => {
                    search.any(items, |search, item| search.in_list_item(item, start))
                }
                Lookup::Found(scalar) => search.compare(scalar, start),
            }
        })
    }

    /// Matches one item of a list. A mapping is both searched and compared as text.
    fn in_list_item(&mut self, item: &Value, start: usize) -> MatchResult {
        let inside = match item.as_object() {
            Some(map) => self.in_mapping(map.into(), start)?,
            None => Some(false),
        };
        or_else(inside, || self.compare(item, start))
    }

    /// Matches the rest of the target against the keys of `mapping`, and as a path within it. After
    /// a leading `*:`, it is also matched against each value.
    fn in_mapping(&mut self, mapping: Mapping<'_>, start: usize) -> MatchResult {
        let target = self.target;
        let has_any_key = target.text[start..].starts_with(ANY_KEY);
        let start = if has_any_key { start + ANY_KEY.len() } else { start };

        let rest = &target.text[start..];
        self.budget.spend(LOOKUP_STEPS + rest.len() as u64 / 8)?;
        if rest == "*" || (mapping.get(rest).is_some() && !(self.masked && rest.contains(MASK))) {
            return Ok(Some(true));
        }

        let found =
            self.any(mapping.entries(), |search, (key, _)| search.compare_key(key, start))?;
        let found = or_else(found, || self.at_any_path(mapping, start, DEFAULT_DELIMITER))?;
        if !has_any_key {
            return Ok(found);
        }

        or_else(found, || {
            self.any(mapping.entries(), |search, (_, value)| match value {
                Value::Object(map) => search.in_mapping(map.into(), start),
                Value::Array(items) => {
                    search.any(items, |search, item| search.compare(item, start))
                }
                Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                    search.compare(value, start)
                }
            })
        })
    }

    /// Follows the keys of `path`, starting at `mapping`.
    fn follow<'v>(
        &mut self,
        mapping: Mapping<'v>,
        path: &str,
        delimiter: &str,
    ) -> Result<Lookup<'v>, OverBudget> {
        let mut keys = path.split(delimiter);
        let mut found = self.look_up(mapping, keys.next().unwrap_or_default())?;
        for key in keys {
            found = match found {
                Lookup::Found(Value::Object(map)) => self.look_up(map.into(), key)?,
                Lookup::Found(Value::Array(items)) => self.look_up_in_list(items, key)?,
                Lookup::Found(_) | Lookup::Absent => return Ok(Lookup::Absent),
                Lookup::Unknown => break,
            };
        }
        Ok(found)
    }

    fn look_up<'v>(&mut self, mapping: Mapping<'v>, key: &str) -> Result<Lookup<'v>, OverBudget> {
        self.budget.spend(LOOKUP_STEPS + key.len() as u64 / 8)?;
        if let Some(value) = mapping.get(key) {
            return Ok(Lookup::Found(value));
        }

        // The key is absent. But if it is long enough to be a secret, a masked key may hide it.
        if self.masked && key.len() >= SECRET_CHARS_MIN {
            for other in mapping.map.keys() {
                self.budget.spend(VALUE_STEPS + other.len() as u64 / 4)?;
                if other.contains(MASK) {
                    return Ok(Lookup::Unknown);
                }
            }
        }
        Ok(Lookup::Absent)
    }

    /// Looks `key` up in the first mapping among `items` that has it, or else uses it as an index.
    /// A negative index counts from the end.
    fn look_up_in_list<'v>(
        &mut self,
        items: &'v [Value],
        key: &str,
    ) -> Result<Lookup<'v>, OverBudget> {
        self.budget.spend((key.len() + items.len()) as u64)?;
        for map in items.iter().filter_map(Value::as_object) {
            let found = self.look_up(map.into(), key)?;
            if !matches!(found, Lookup::Absent) {
                return Ok(found);
            }
        }

        let index = key.parse::<isize>().ok().and_then(|index| {
            usize::try_from(index).ok().or_else(|| items.len().checked_add_signed(index))
        });
        Ok(index.and_then(|index| items.get(index)).map_or(Lookup::Absent, Lookup::Found))
    }

    /// Compares `value`, as Python would print it, with the rest of the target.
    fn compare(&mut self, value: &Value, start: usize) -> MatchResult {
        if let Value::String(text) = value {
            return self.compare_text(text, start);
        }

        // A printed list or mapping begins with a bracket, so a pattern that must begin with a
        // letter or digit cannot match it.
        let rest = &self.target.text[start..];
        let mut chars = rest.chars();
        let begins_with_word = chars.next().is_some_and(char::is_alphanumeric)
            && !chars.as_str().starts_with(['*', '?', '{'])
            && !rest.contains('|');
        if begins_with_word && (value.is_array() || value.is_object()) {
            self.budget.spend(rest.len() as u64 / 8)?;
            return Ok(Some(false));
        }

        let text = repr(value);
        self.budget.spend(PRINT_STEPS * text.len() as u64)?;
        self.compare_text(&text, start)
    }

    /// Compares the `key` of a mapping with the rest of the target.
    fn compare_key(&mut self, key: &str, start: usize) -> MatchResult {
        // A key that contains a secret cannot equal a word that is shorter than any secret.
        let rest = &self.target.text[start..];
        let is_short_word = rest.len() < SECRET_CHARS_MIN && !rest.contains(['*', '?', '[']);
        let result = self.compare_text(key, start)?;
        let is_regex = matches!(self.target.suffixes.last(), Some((_, Pattern::Regex(_))));
        Ok(result.or((is_short_word && !is_regex).then_some(false)))
    }

    /// Compares `text` with the rest of the target, ignoring case.
    fn compare_text(&mut self, text: &str, start: usize) -> MatchResult {
        let target = self.target;
        let Some((_, pattern)) = target.suffixes.iter().find(|(at, _)| *at == start) else {
            return Ok(Some(false));
        };

        // Lowercasing non-ASCII text costs more, because it needs a table lookup per character.
        let steps = if text.is_ascii() { text.len() / 4 } else { text.len() * 2 };
        self.budget.spend(VALUE_STEPS + steps as u64)?;

        // A masked secret matches the glob `*`. For any other pattern the result is unknown.
        if self.masked && text.contains(MASK) {
            let matches_all = matches!(pattern, Pattern::Glob(_)) && &target.text[start..] == "*";
            return Ok(matches_all.then_some(true));
        }

        let text = text.to_lowercase();
        match pattern {
            Pattern::Glob(glob) => glob.matches_within(&text, self.budget).map(Some),
            Pattern::Regex(regex) => regex.matches(&text, self.budget).map(Some),
            Pattern::Exact(expected) => Ok(Some(text == *expected)),
        }
    }

    /// Combines the results of `matches` for all `items` with a three-valued `or`.
    fn any<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        mut matches: impl FnMut(&mut Self, T) -> MatchResult,
    ) -> MatchResult {
        let mut joined = Some(false);
        for item in items {
            self.budget.spend(1)?;
            joined = or_else(joined, || matches(self, item))?;
            if joined == Some(true) {
                break;
            }
        }
        Ok(joined)
    }
}

/// Returns true if either result is true, otherwise `None` (unknown) if either is unknown, and
/// otherwise false. `second` is not called if `first` is true.
fn or_else(first: Option<bool>, second: impl FnOnce() -> MatchResult) -> MatchResult {
    if first == Some(true) {
        return Ok(first);
    }
    let second = second()?;
    Ok(if second == Some(true) { second } else { first.and(second) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Checks Salt's grain targets of the form `path:glob`, where colons also separate the steps of
    /// the path. Keys are case-sensitive, and values are not.
    #[test]
    fn grains_match_by_path_list_and_text() {
        let grains = json!({
            "os": "Debian", "osrelease": "12", "cpus": 8, "load": 1.5, "virtual": true,
            "none": null, "roles": ["web", "db"], "ip6": ["fe80::1", "fd00::2"], "empty": {},
            "disk": {"sda": {"size": 40, "tags": ["fast", "Boot"]}},
            "nets": [{"name": "eth0"}, {"name": "eth1"}],
        });

        let Value::Object(grains) = grains else { unreachable!("an object was written") };
        for (text, expected) in [
            ("os:Debian", true),
            ("os:debian", true),
            ("os:Deb*", true),
            ("os:Ubuntu", false),
            ("OS:Debian", false),
            ("osrelease:12", true),
            ("cpus:8", true),
            ("cpus:[0-9]", true),
            ("cpus:80", false),
            ("load:1.5", true),
            ("virtual:True", true),
            ("virtual:true", true),
            ("virtual:False", false),
            ("none:None", true),
            ("roles:db", true),
            ("roles:d?", true),
            ("roles:mail", false),
            ("roles:0:web", true),
            ("roles:9:web", false),
            ("ip6:fe80::1", true),
            ("ip6:fe80::*", true),
            ("disk:sda:size:40", true),
            ("disk:sda:size:4", false),
            ("disk:sda:tags:boot", true),
            ("disk:sda:*", true),
            ("disk:*", true),
            ("disk:sda", true),
            ("disk:sdb:*", false),
            ("empty:*", false),
            ("nets:name:eth1", true),
            ("nets:name:eth2", false),
            ("nets:*:eth1", true),
            ("nets:*eth1*", true),
            ("roles:-1:db", true),
            ("disk:SD?", true),
            ("disk:*:size:40", true),
            ("disk:*:*:fast", true),
            ("disk:*:fast", false),
            ("*:debian", true),
            ("*:web-1", true),
            ("nets:1:name:eth1", true),
            ("absent:*", false),
        ] {
            let pattern =
                GrainPattern::new(text, ":", 1, Comparison::Glob, &mut Budget::full()).expect(text);
            assert_eq!(
                pattern.matches(Some("web-1"), &grains, &mut Budget::full()),
                Ok(expected),
                "{text}"
            );
        }
    }
}
