//! Finds what a Jinja template reads and calls, and its branches, without rendering it.
//!
//! The search is textual. It follows `set` and `for`, but neither macros nor computed names.

use regex::Regex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;

/// The element of a [`Read::path`] that stands for any item of a list.
pub(crate) const ANY_ITEM: &str = "[]";

/// The element of a [`Read::path`] that stands for any key of a mapping, as in `data.items()`.
pub(crate) const ANY_KEY: &str = "any_key";

/// The variables whose parts [`reads`] reports.
const VARIABLES: [&str; 4] = ["data", "grains", "pillar", "opts"];

static TAG: LazyLock<Regex> = LazyLock::new(|| regex(r"(?s)\{#.*?#\}|\{\{.*?\}\}|\{%.*?%\}"));

/// A name that is neither an attribute nor the start of a string.
static NAME: LazyLock<Regex> = LazyLock::new(|| regex(r#"[^\w.'"](\w+)"#));

/// One lookup: `.get('key')`, `['key']`, `[0]` or `.key`. The key is captured, but a numeric index
/// is not. For a method call, the captured name ends with `(`.
static STEP: LazyLock<Regex> = LazyLock::new(|| {
    regex(r#"^(?:\.get\(\s*['"](.*?)['"][^()]*\)|\[\s*['"](.*?)['"]\s*\]|\[-?\d+\]|\.(\w+\(?))"#)
});

/// The start of a tag that binds a variable, such as `{% set x =` or `{% for k, v in`. It captures
/// the keyword and the last variable.
static BINDING: LazyLock<Regex> =
    LazyLock::new(|| regex(r"^\{%[-+]?\s*(set|for)\s+(?:\w+\s*,\s*)?(\w+)\s*(?:=|in)\s*$"));

static CALL: LazyLock<Regex> = LazyLock::new(|| {
    regex(r#"\bsalt(?:\[\s*['"]|\.)(\w+\.\w+)(?:['"]\s*\])?(?:\(\s*['"]([^'":]*))?"#)
});

static BLOCK: LazyLock<Regex> =
    LazyLock::new(|| regex(r"(?s)^\{%[-+]?\s*(if|elif|else|endif|for|endfor)\b(.*?)[-+]?%\}$"));

/// A part of a variable that a template reads.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Read {
    /// The name of the variable, followed by the keys that are looked up in it. For example,
    /// `data['post'].ref` gives `["data", "post", "ref"]`.
    pub path: Vec<String>,
    pub line: usize,
}

/// A template's call of an execution function.
pub(crate) struct Call<'a> {
    pub function: &'a str,
    /// The first argument up to its first colon, if it is a string literal. For example,
    /// `salt['config.get']('a:b')` gives `a`.
    pub key: Option<&'a str>,
    /// The rest of the tag after the function's name.
    pub rest: &'a str,
    pub line: usize,
}

/// The conditions of a template's `if` and `elif` tags, and the filters of its loops.
pub(crate) struct Branches<'a> {
    source: &'a str,
    conditions: Vec<Range<usize>>,
    /// One entry for the top level and one for each branch. An entry maps indexes into `conditions`
    /// to the results that they must have for the template to reach that branch.
    pub routes: Vec<BTreeMap<usize, bool>>,
}

/// Returns the parts of `data`, `grains`, `pillar` and `opts` that `source` reads.
pub(crate) fn reads(source: &str) -> Vec<Read> {
    let mut names = BTreeMap::from(VARIABLES.map(|name| (name.to_owned(), vec![name.to_owned()])));
    let mut reads = Vec::new();

    for (start, tag) in tags(source) {
        for name in NAME.captures_iter(tag).filter_map(|found| found.get(1)) {
            let Some(mut path) = names.get(name.as_str()).cloned() else { continue };
            let rest = &tag[name.end()..];
            let is_assigned = rest.trim_start().starts_with('=') && !rest.contains("==");
            if is_assigned {
                continue;
            }

            let is_value = follow(rest, &mut path);
            if let Some(binding) = BINDING.captures(&tag[..name.start()]).filter(|_| is_value) {
                if &binding[1] == "for" && path.last().is_some_and(|last| last != ANY_KEY) {
                    path.push(ANY_ITEM.into());
                }
                names.insert(binding[2].to_owned(), path.clone());
            }
            reads.push(Read { path, line: line_at(source, start + name.start()) });
        }
    }
    reads
}

/// Returns the calls in `source` that name their function literally, such as `salt['cmd.run']` or
/// `salt.cmd.run`.
pub(crate) fn calls(source: &str) -> Vec<Call<'_>> {
    let mut calls = Vec::new();
    for (start, tag) in tags(source) {
        for found in CALL.captures_iter(tag) {
            let Some(name) = found.get(1) else { continue };
            let key = found.get(2).map(|key| key.as_str());
            let line = line_at(source, start + name.start());
            calls.push(Call { function: name.as_str(), key, rest: &tag[name.end()..], line });
        }
    }
    calls
}

/// Returns the number of the line that has the byte `offset` of `source`.
pub(crate) fn line_at(source: &str, offset: usize) -> usize {
    source[..offset].matches('\n').count() + 1
}

impl<'a> Branches<'a> {
    pub(crate) fn of(source: &'a str) -> Self {
        let mut conditions = Vec::new();
        let mut routes = vec![BTreeMap::new()];

        // A loop counts as an open block too, because it can have an `else`.
        let mut open: Vec<BTreeMap<usize, bool>> = Vec::new();
        for (start, tag) in tags(source) {
            let Some(found) = BLOCK.captures(tag) else { continue };
            let keyword = &found[1];
            match keyword {
                "if" | "for" => open.push(BTreeMap::new()),
                "endif" | "endfor" => drop(open.pop()),
                _ => {}
            }

            let Some(rest) = found.get(2) else { continue };
            let condition_start = match (keyword, rest.as_str().rfind(" if ")) {
                ("if" | "elif", _) => Some(rest.start()),
                ("for", Some(filter)) if !rest.as_str()[filter..].contains(" else ") => {
                    Some(rest.start() + filter + " if ".len())
                }
                ("else", _) => None,
                _ => continue,
            };

            let Some(block) = open.last_mut() else { continue };
            block.values_mut().for_each(|result| *result = false);
            if let Some(offset) = condition_start {
                block.insert(conditions.len(), true);
                conditions.push(start + offset..start + rest.end());
            }
            routes.push(open.iter().flatten().map(|(index, holds)| (*index, *holds)).collect());
        }
        Self { source, conditions, routes }
    }

    /// Returns the source with each condition in `route` replaced by `true` or `false`, so that
    /// rendering takes that branch. The other conditions are replaced by `others`, or are unchanged
    /// if that is `None`. All lines keep their numbers.
    pub(crate) fn force(&self, route: &BTreeMap<usize, bool>, others: Option<bool>) -> String {
        let mut source = self.source.to_owned();
        for (index, range) in self.conditions.iter().enumerate().rev() {
            if let Some(result) = route.get(&index).copied().or(others) {
                let breaks: String = self.source[range.clone()].matches('\n').collect();
                source.replace_range(range.clone(), &format!(" {result}{breaks} "));
            }
        }
        source
    }
}

/// Appends the keys of the lookups at the start of `text`, such as `['a'].b`, to `path`. Returns
/// `false` if they end in a method such as `.split()`, whose result is not a part of the variable.
fn follow(mut text: &str, path: &mut Vec<String>) -> bool {
    while let Some(step) = STEP.captures(text) {
        let key = step.iter().skip(1).flatten().next().map_or(ANY_ITEM, |key| key.as_str());
        match key.strip_suffix('(') {
            Some("items" | "iteritems" | "keys" | "values") => path.push(ANY_KEY.into()),
            Some(_) => return false,
            None => path.push(key.into()),
        }
        text = &text[step[0].len()..];
    }
    true
}

/// Returns the offset and the text of each tag that is not a comment.
fn tags(source: &str) -> impl Iterator<Item = (usize, &str)> {
    let tags = TAG.find_iter(source).map(|tag| (tag.start(), tag.as_str()));
    tags.filter(|(_, text)| !text.starts_with("{#"))
}

pub(crate) fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the pattern is valid")
}
