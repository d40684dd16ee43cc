//! `grain:glob` over a minion's grains or pillar, with Salt's nesting.
//!
//! Every colon may divide the grain's path from its value, so all of them are tried, from the left: `ip6:fe80::1` finds the
//! value `fe80::1` of `ip6`, and `disk:sda:*` finds that `disk` has `sda`. A list matches if one element does; an object
//! matches only `*`, which asks whether the grain exists. Upper and lower case are the same in values, as in Salt, so that
//! `True`, `true` and a boolean agree; in names of grains they are not.

use super::glob::Glob;
use super::value_text;
use crate::limits::SECRET_CHARS_MIN;
use crate::pillar::MASK;
use crate::{Map, Value};

/// A parsed grain target.
#[derive(Debug, Clone)]
pub struct GrainPattern(Vec<Split>);

/// One way to divide the text: this path, this value.
#[derive(Debug, Clone)]
struct Split {
    path: Vec<String>,
    value: Pattern,
    exists: bool,
}

/// What a value in lower case has to fit.
#[derive(Debug, Clone)]
enum Pattern {
    Glob(Glob),
    Regex(regex::Regex),
}

impl Pattern {
    fn matches(&self, text: &str) -> bool {
        match self {
            Self::Glob(glob) => glob.matches(text),
            Self::Regex(regex) => regex.find(text).is_some_and(|found| found.start() == 0),
        }
    }
}

/// Most colons that are tried as the dividing one: grains nest two or three deep, an IPv6 address adds seven.
const SPLITS_MAX: usize = 16;

impl GrainPattern {
    /// Parses `text`; `None` if it has no colon, no grain before it or nothing behind it.
    pub fn new(text: &str) -> Option<Self> {
        Self::split(text, |value| Some(Pattern::Glob(Glob::new(&value.to_lowercase()))))
    }

    /// The same with a regular expression for the value. A colon behind which none compiles does not divide.
    pub fn regex(text: &str) -> Option<Self> {
        Self::split(text, |value| super::compile(value, 1, true).ok().map(Pattern::Regex))
    }

    fn split(text: &str, parse: fn(&str) -> Option<Pattern>) -> Option<Self> {
        let (name, value) = text.split_once(':')?;
        if name.is_empty() || value.is_empty() {
            return None;
        }
        let mut splits = Vec::new();
        for (at, _) in text.match_indices(':').take(SPLITS_MAX) {
            let (path, value) = (&text[..at], &text[at + 1..]);
            let Some(pattern) = parse(value) else { continue };
            splits.push(Split {
                path: path.split(':').map(str::to_owned).collect(),
                value: pattern,
                exists: value == "*",
            });
        }
        Some(Self(splits))
    }

    /// Whether these grains fit.
    pub fn matches(&self, grains: &Map) -> bool {
        any(self.0.iter().map(|split| split.found_in(grains, &split.path, false))) == Some(true)
    }

    /// Whether a pillar fits whose secrets are masked; `None` if that depends on what a mask hides.
    pub fn decides(&self, pillar: &Map) -> Option<bool> {
        any(self.0.iter().map(|split| split.found_in(pillar, &split.path, true)))
    }
}

/// A disjunction in which `None` is unknown.
fn any(answers: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut joined = Some(false);
    for answer in answers {
        if answer == Some(true) {
            return answer;
        }
        joined = joined.and(answer);
    }
    joined
}

impl Split {
    /// Follows `path` into `map` and compares what is there. The path is at most [`SPLITS_MAX`] long, which bounds the
    /// recursion. In data that is `masked`, a key or value with a mask could be any.
    fn found_in(&self, map: &Map, path: &[String], masked: bool) -> Option<bool> {
        let Some((name, rest)) = path.split_first() else { return Some(self.exists) };
        if let Some(inner) = map.get(name) {
            return self.found(inner, rest, masked);
        }
        let could_be_hidden = masked && name.len() >= SECRET_CHARS_MIN && map.keys().any(|key| key.contains(MASK));
        (!could_be_hidden).then_some(false)
    }

    fn found(&self, value: &Value, path: &[String], masked: bool) -> Option<bool> {
        let Some((name, rest)) = path.split_first() else { return self.fits(value, masked) };
        match value {
            Value::Object(map) => self.found_in(map, path, masked),
            Value::Array(items) => {
                let numbered = name.parse::<usize>().ok().and_then(|index| items.get(index));
                let in_maps = items.iter().filter_map(Value::as_object).map(|map| self.found_in(map, path, masked));
                any(numbered.map(|item| self.found(item, rest, masked)).into_iter().chain(in_maps))
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Some(false),
        }
    }

    fn fits(&self, value: &Value, masked: bool) -> Option<bool> {
        match value {
            Value::Object(_) => Some(self.exists),
            Value::Array(items) => {
                any(items.iter().map(|item| if item.is_array() { Some(self.exists) } else { self.fits(item, masked) }))
            }
            Value::String(text) if masked && text.contains(MASK) => self.exists.then_some(true),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                Some(value_text(value).is_some_and(|text| self.value.matches(&text)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn grains_match_by_path_list_and_text() {
        let grains = json!({
            "os": "Debian", "osrelease": "12", "cpus": 8, "load": 1.5, "virtual": true, "none": null,
            "roles": ["web", "db"], "ip6": ["fe80::1", "fd00::2"], "empty": {},
            "disk": {"sda": {"size": 40, "tags": ["fast", "Boot"]}},
            "nets": [{"name": "eth0"}, {"name": "eth1"}],
        });
        let Value::Object(grains) = grains else { unreachable!("an object was written") };
        for (text, expect) in [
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
            ("disk:sda", false),
            ("disk:sdb:*", false),
            ("empty:*", true),
            ("nets:name:eth1", true),
            ("nets:name:eth2", false),
            ("nets:1:name:eth1", true),
            ("absent:*", false),
        ] {
            let pattern = GrainPattern::new(text).expect(text);
            assert_eq!(pattern.matches(&grains), expect, "{text}");
        }
        for bad in ["", "os", ":", "os:", ":Debian"] {
            assert!(GrainPattern::new(bad).is_none(), "{bad:?}");
        }
    }
}
