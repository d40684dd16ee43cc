//! Whether a target of a top file means this minion.
//!
//! The targets of jobs (`saltern_wire::target`) come from the network and know ids and grains only. These come from a trusted
//! tree, and have all of Salt's kinds: pillar, subnets, node groups, and regular expressions with look-around.

use crate::data::{Value, ValueKind, find, fits, get, items, pairs, text};
use fancy_regex::Regex;
use ipnet::IpNet;
use std::iter::Peekable;
use std::net::IpAddr;
use std::str::SplitWhitespace;

/// How deep brackets and node groups nest: a node group may name itself.
const DEPTH_MAX: usize = 32;

/// The kinds of targets, each with its letter in a compound one.
const LETTERS: [(char, &str); 8] = [
    ('G', "grain"),
    ('P', "grain_pcre"),
    ('I', "pillar"),
    ('J', "pillar_pcre"),
    ('L', "list"),
    ('S', "ipcidr"),
    ('E', "pcre"),
    ('N', "nodegroup"),
];

type Words<'a> = Peekable<SplitWhitespace<'a>>;

/// What targets are matched against.
pub(crate) struct Matcher<'a> {
    pub id: String,
    pub grains: &'a Value,
    pub pillar: &'a Value,
    pub nodegroups: Value,
}

impl Matcher<'_> {
    /// `delimiter` divides the path of a grain or pillar key.
    pub(crate) fn matches(&self, kind: &str, target: &str, delimiter: &str) -> Result<bool, String> {
        self.nested(kind, target, delimiter, 0)
    }

    fn nested(&self, kind: &str, target: &str, delimiter: &str, depth: usize) -> Result<bool, String> {
        let regex = |pattern: &str, text: &str| begins_with(pattern, text).unwrap_or(false);
        Ok(match kind {
            "glob" => fits(target, &self.id),
            "pcre" => begins_with(target, &self.id)?,
            "list" => target.split(',').any(|id| id == self.id),
            "grain" => holds(self.grains, target, delimiter, fits),
            "grain_pcre" => holds(self.grains, target, delimiter, regex),
            "pillar" => holds(self.pillar, target, delimiter, fits),
            "pillar_pcre" => holds(self.pillar, target, delimiter, regex),
            "pillar_exact" => holds(self.pillar, target, delimiter, |pattern, text| pattern == text),
            "ipcidr" => {
                let network = network(target).ok_or_else(|| format!("'{target}' is no address and no network"))?;
                let own = ["ipv4", "ipv6"].into_iter().filter_map(|grain| get(self.grains, grain));
                let mut own = own.flat_map(|list| items(&list)).filter_map(|address| text(&address).parse().ok());
                own.any(|address: IpAddr| network.contains(&address))
            }
            "nodegroup" => {
                let Some(group) = get(&self.nodegroups, target) else { return Ok(false) };
                let words: Vec<String> = items(&group).iter().map(text).collect();
                let is_id =
                    |word: &String| !word.contains(['@', ' ']) && !["and", "or", "not"].contains(&word.as_str());
                self.nested(
                    "compound",
                    &words.join(if words.iter().all(is_id) { " or " } else { " " }),
                    ":",
                    depth + 1,
                )?
            }
            "compound" => {
                let mut words = target.split_whitespace().peekable();
                let found = self.any(&mut words, depth)?;
                words.next().map_or(Ok(found), |word| Err(format!("expected 'and' or 'or' before '{word}'")))?
            }
            _ => return Err(format!("the matcher '{kind}' is not built in")),
        })
    }

    fn any(&self, words: &mut Words<'_>, depth: usize) -> Result<bool, String> {
        let mut any = false;
        loop {
            let mut all = self.word(words, depth)?;
            while words.next_if_eq(&"and").is_some() || words.peek() == Some(&"not") {
                all &= self.word(words, depth)?;
            }
            any |= all;
            if words.next_if_eq(&"or").is_none() {
                return Ok(any);
            }
        }
    }

    fn word(&self, words: &mut Words<'_>, depth: usize) -> Result<bool, String> {
        if depth > DEPTH_MAX {
            return Err(format!("brackets and node groups nest deeper than {DEPTH_MAX}"));
        }
        match words.next() {
            None | Some("and" | "or" | ")") => Err("an operator lacks its target".into()),
            Some("not") => Ok(!self.word(words, depth + 1)?),
            Some("(") => {
                let found = self.any(words, depth + 1)?;
                words.next_if_eq(&")").map(|_| found).ok_or_else(|| "a bracket is not closed".into())
            }
            Some(word) => {
                let (prefix, target) = word.split_once('@').filter(|(prefix, _)| prefix.len() <= 2).unwrap_or_default();
                match LETTERS.iter().find_map(|(letter, kind)| Some((kind, prefix.strip_prefix(*letter)?))) {
                    Some((kind, "")) => self.nested(kind, target, ":", depth),
                    Some((kind, delimiter)) => self.nested(kind, target, delimiter, depth),
                    None => Ok(fits(word, &self.id)),
                }
            }
        }
    }
}

/// An address, alone or with the length or mask of its network.
pub(crate) fn network(text: &str) -> Option<IpNet> {
    let Some((address, mask)) = text.split_once('/') else { return text.parse::<IpAddr>().ok().map(IpNet::from) };
    text.parse().ok().or_else(|| IpNet::with_netmask(address.parse().ok()?, mask.parse().ok()?).ok())
}

fn begins_with(pattern: &str, text: &str) -> Result<bool, String> {
    Regex::new(&format!(r"\A(?:{pattern})")).and_then(|regex| regex.is_match(text)).map_err(|error| error.to_string())
}

/// Whether `path:pattern` is found in `data`. Each delimiter may be the one between the two.
fn holds(data: &Value, target: &str, delimiter: &str, compare: fn(&str, &str) -> bool) -> bool {
    target.match_indices(delimiter).any(|(at, _)| {
        let (path, pattern) = (&target[..at], &target[at + delimiter.len()..]);
        let same = |value: &Value| compare(&pattern.to_lowercase(), &text(value).to_lowercase());
        let found: Vec<Value> = match path {
            "*" => pairs(data).into_iter().map(|(_, value)| value).collect(),
            path => find(data, &path.into(), delimiter).into_iter().collect(),
        };
        found.iter().flat_map(items).any(|value| {
            if value.kind() != ValueKind::Map {
                return same(&value);
            }
            pairs(&value).iter().any(|(key, _)| same(key)) || holds(&value, pattern, delimiter, compare)
        })
    })
}
