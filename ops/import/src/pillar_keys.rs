//! Finds the pillar keys by which the templates of the state tree target, and proposes them for the
//! setting `pillar_target_keys`.
//!
//! The import never changes that setting, because every minion can test guesses of the values below
//! a listed key. The search is textual, so it misses a target that another Jinja tag computes.

use crate::convert::text_files;
use crate::template::{self, Call, regex};
use regex::Regex;
use saltern_salt_config::convert::{Class, Conversion, Finding, to_mapping, to_text};
use saltern_salt_config::items;
use saltern_wire::target::{NodeGroups, PillarKeys, Target, TargetKind};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::LazyLock;

/// The name of the setting.
const SETTING: &str = "pillar_target_keys";

/// The functions with which a minion sends a target to the masters.
const FUNCTIONS: [&str; 3] = ["mine.get", "publish.publish", "publish.full_data"];

/// The start of a call's target, if that is a string literal. It captures the text.
static TARGET: LazyLock<Regex> =
    LazyLock::new(|| regex(r#"(?:^[^(]*\(|\btgt\s*=)\s*['"]([^'"]*)"#));

/// A target type whose whole target is a pillar term.
static PILLAR_TYPE: LazyLock<Regex> =
    LazyLock::new(|| regex(r#"[,=]\s*['"]pillar(?:_exact|_pcre)?['"]"#));

/// The target type of a node group.
static GROUP_TYPE: LazyLock<Regex> = LazyLock::new(|| regex(r#"[,=]\s*['"]nodegroup['"]"#));

/// A pillar term of a compound target. It captures the text after the `@`.
static PILLAR_TERM: LazyLock<Regex> = LazyLock::new(|| regex(r#"\b[IJ]@([^\s'"]*)"#));

/// A node group in a compound target. It captures the name.
static GROUP_TERM: LazyLock<Regex> = LazyLock::new(|| regex(r"\bN@([\w.-]+)"));

/// Adds a finding to `conversion` for each target by pillar in its `file_roots`. Returns the step
/// that lists their keys, or `None` if no key was found.
pub(crate) fn propose(conversion: &mut Conversion) -> Option<String> {
    let mapping = |key: &str| conversion.keys.get(key).map(to_mapping).unwrap_or_default();
    let groups = NodeGroups::from(mapping("nodegroups"));
    let mut dirs = Vec::new();
    for list in mapping("file_roots").values() {
        dirs.extend(items(list).iter().map(|dir| PathBuf::from(to_text(dir))));
    }

    let mut keys = BTreeSet::new();
    for (path, source) in text_files(&dirs) {
        for Call { function, rest, line, .. } in template::calls(&source) {
            if !FUNCTIONS.contains(&function) {
                continue;
            }

            for key in keys_in(rest, &groups) {
                let consequence = match &key {
                    Some(key) => format!("{function} fails here until `{key}` is listed"),
                    None => format!("{function} fails here until its computed key is listed"),
                };
                conversion.findings.push(Finding {
                    key: SETTING.into(),
                    class: Class::Differs,
                    consequence,
                    file: Some(path.clone()),
                    line: Some(line),
                });
                keys.extend(key);
            }
        }
    }

    (!keys.is_empty()).then(|| {
        format!(
            "If every minion may find out the values below these pillar keys, let minions target \
             by them: saltern config set {SETTING} '{}'",
            serde_json::json!(keys)
        )
    })
}

/// Returns the keys of the pillar terms in `rest`, which follows the name of a function in its tag.
/// `None` stands for a key that is not spelt out.
fn keys_in(rest: &str, groups: &NodeGroups) -> BTreeSet<Option<String>> {
    let target = TARGET.captures(rest).and_then(|found| found.get(1)).map(|text| text.as_str());
    if PILLAR_TYPE.is_match(rest) {
        return BTreeSet::from([target.and_then(key_of)]);
    }

    let mut names = captured(&GROUP_TERM, rest);
    names.extend(target.filter(|_| GROUP_TYPE.is_match(rest)));
    let mut texts = vec![rest.to_owned()];
    for name in names {
        texts.push(groups.recorded(Target::new(TargetKind::NodeGroup, name)).expression);
    }
    texts.iter().flat_map(|text| captured(&PILLAR_TERM, text)).map(key_of).collect()
}

/// Returns the narrowest key that allows the pillar `term`: the term without its final value.
fn key_of(term: &str) -> Option<String> {
    let (key, _) = term.rsplit_once(':')?;
    let is_plain = key.chars().all(|each| each.is_alphanumeric() || "_-.:".contains(each));
    (is_plain && PillarKeys::is_valid_key(key)).then(|| key.to_owned())
}

/// Returns the first group of each match of `pattern` in `text`.
fn captured<'a>(pattern: &Regex, text: &'a str) -> Vec<&'a str> {
    pattern.captures_iter(text).filter_map(|found| Some(found.get(1)?.as_str())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::directory;
    use serde_json::json;

    #[test]
    fn the_keys_of_pillar_targets_are_proposed_and_not_set() {
        let template = "{{ salt['mine.get']('role:' ~ name, 'ip', 'pillar') }}
{{ salt.mine.get('web* and not I@app:tier:db', 'ip', tgt_type='compound') }}
{{ salt['publish.publish']('eu', 'test.ping', tgt_type='nodegroup') }}
{{ salt['mine.get'](pillar.get('a:b'), 'ip', 'pillar') }}
{{ salt['mine.get']('os:Debian', 'ip', 'grain') }} {{ salt['pillar.get']('c:d', 'pillar') }}";
        let dir = directory(&[("a.sls", template)]);
        let mut conversion = Conversion::default();
        conversion.keys.insert("file_roots".into(), json!({"base": [dir.path()]}));
        conversion.keys.insert("nodegroups".into(), json!({"eu": "I@site:eu", "x": "I@y:z"}));

        let step = propose(&mut conversion).unwrap();

        assert!(step.ends_with(r#"set pillar_target_keys '["app:tier","role","site"]'"#), "{step}");
        assert!(!conversion.keys.contains_key(SETTING));
        let lines: Vec<_> = conversion.findings.iter().filter_map(|found| found.line).collect();
        assert_eq!(lines, [1, 2, 3, 4]);
        assert!(conversion.findings[3].consequence.contains("its computed key"));
    }
}
