//! Creates sample events for a reactor rule: one for each type of event that its tag glob matches.

use crate::template::{ANY_ITEM, Read};
use saltern_model::event_types::{EVENT_TYPES, EventType, STAMP_FIELD, Source};
use saltern_wire::Value;
use saltern_wire::event::check_custom_tag;
use saltern_wire::target::Glob;
use serde_json::json;

/// A harmless value for the fields of an event. The guard of templates, which stops event data from
/// adding YAML or shell syntax, never refuses its characters.
pub(super) const WORD: &str = "sample";

/// A value with quotes, a comma and `$`. It would add YAML or shell syntax if a template printed it
/// without a filter such as `json` or `quote`.
pub(super) const FREE_TEXT: &str = "it's \"free\", $text";

/// The beginning of the tags of webhooks.
pub(super) const HOOK_PREFIX: &str = "salt/netapi/hook";

const MINION: &str = "web-1";
const JID: &str = "20261123000630290107";

/// The prefixes of events that Salt sends and Saltern does not. They are valid in custom tags, but
/// a rule for one of them is meant for Salt's event, so it gets no sample.
const SALT_ONLY_PREFIXES: [&str; 7] = [
    "minion/refresh/",
    "minion_ping",
    "salt/batch/",
    "salt/engines/",
    "salt/queue/",
    "salt/stats/",
    "syndic",
];

/// The tag and the type of a sample event.
pub(super) struct Sample {
    pub tag: String,
    /// The type, or `None` for a custom event, such as one from `event.send`.
    pub kind: Option<&'static EventType>,
}

impl Sample {
    /// Returns one sample for each type of event that a rule for the glob `pattern` gets.
    pub(super) fn matching(pattern: &str) -> Vec<Self> {
        let glob = Glob::new(pattern);
        let mut samples = Vec::new();

        for kind in EVENT_TYPES.iter() {
            let mut tags = vec![instantiate(kind.tag, pattern), instantiate(kind.tag, "")];
            match kind.tag {
                "salt/minion/<id>/start" => tags.push("minion_start".into()),
                "salt/netapi/hook/<name>" => tags.push(HOOK_PREFIX.into()),
                _ => {}
            }

            let reaches_rules = kind.source == Source::Log || kind.tag == "salt/presence/change";
            let tag = tags.into_iter().find(|tag| reaches_rules && glob.matches(tag));
            samples.extend(tag.map(|tag| Self { tag, kind: Some(kind) }));
        }

        let tag = fill(pattern, WORD);
        let is_salts = SALT_ONLY_PREFIXES.iter().any(|prefix| tag.starts_with(prefix));
        let is_explained = tag.starts_with("salt/") && !samples.is_empty();
        if check_custom_tag(&tag).is_ok() && !is_salts && !is_explained {
            samples.push(Self { tag, kind: None });
        }
        samples
    }

    /// Returns whether this sample's type has the tag form `tag` in [`EVENT_TYPES`], such as
    /// `salt/minion/<id>/start`.
    pub(super) fn is(&self, tag: &str) -> bool {
        self.kind.is_some_and(|kind| kind.tag == tag)
    }

    /// Returns whether Salt sends such an event under the same tag.
    pub(super) fn is_in_salt(&self) -> bool {
        self.kind.is_none_or(|kind| kind.salt_tag.is_some_and(|tag| tag.starts_with("salt/")))
    }

    /// Returns this sample with [`FREE_TEXT`] in the parts of its tag that the sender chooses, such
    /// as the name of a beacon.
    pub(super) fn with_free_tag(&self) -> Self {
        let is_chosen = ["salt/beacon/", "salt/state_result/", HOOK_PREFIX]
            .iter()
            .any(|prefix| self.tag.starts_with(prefix));
        let text = if is_chosen || self.kind.is_none() { FREE_TEXT } else { WORD };
        Self { tag: self.tag.replace(WORD, text), kind: self.kind }
    }

    /// Returns whether such an event can have the field `name`.
    pub(super) fn can_have(&self, name: &str) -> bool {
        name == STAMP_FIELD
            || self.tag.starts_with("salt/beacon/")
            || self.kind.is_none_or(|kind| kind.fields.iter().any(|(field, _)| *field == name))
    }

    /// Returns the `data` of the sample event. It has the fields of its type, and every nested key
    /// that the template `reads`. Values that a sender can choose freely are set to `text`.
    pub(super) fn data(&self, reads: &[Read], text: &str) -> Value {
        let names = match self.kind {
            Some(kind) => kind.fields.iter().map(|(name, _)| *name).collect(),
            None => vec!["id", "cmd", "pretag", "tag", "data"],
        };

        // A start event has grains only on request, so they are added if the file reads them.
        let names = names.into_iter().filter(|name| *name != "grains").chain([STAMP_FIELD]);
        let mut data: Value = names.map(|name| (name, self.field(name, text))).collect();

        for read in reads.iter().filter(|read| read.path[0] == "data") {
            add_part(&mut data, &read.path[1..], text);
        }
        data
    }

    fn field(&self, name: &str, text: &str) -> Value {
        match name {
            "data" if self.is("salt/minion/<id>/start") => {
                format!("Minion {MINION} started at 2026-11-23T00:06:30Z").into()
            }
            "data" | "return" | "metadata" | "body" | "error" | "reason" => text.into(),
            "arg" | "fun_args" => json!([text]),
            "kwarg" | "post" | "get" | "headers" => json!({ WORD: text }),
            "id" | "name" | "tgt" => MINION.into(),
            "minions" | "missing" | "new" | "lost" => json!([MINION]),
            "jid" => JID.into(),
            "tag" => self.tag.as_str().into(),
            "fun" => "test.ping".into(),
            "tgt_type" => "glob".into(),
            "act" => "accept".into(),
            "result" | "success" => true.into(),
            "retcode" => 0.into(),
            STAMP_FIELD => "2026-11-23T00:06:30.290107".into(),
            _ => WORD.into(),
        }
    }
}

/// Creates the nested keys `path` in `value`, with `text` as the innermost value. For example, the
/// path `["a", "b"]` turns `{}` into `{"a": {"b": text}}`. An existing value is replaced by a list
/// or a map only if it equals `text`.
fn add_part(value: &mut Value, path: &[String], text: &str) {
    let Some((step, rest)) = path.split_first() else { return };
    if *value == text {
        *value = if step == ANY_ITEM { json!([text]) } else { json!({}) };
    }

    if let Some(item) = value.get_mut(0) {
        add_part(item, rest, text);
    } else if let Some(map) = value.as_object_mut().filter(|_| step != ANY_ITEM) {
        add_part(map.entry(step).or_insert_with(|| text.into()), rest, text);
    }
}

/// Returns a tag of the given `form`, with each placeholder filled from the same segment of the
/// glob `pattern`. For example, `salt/minion/<id>/start` and `salt/*/db?/*` give
/// `salt/minion/dbx/start`. A placeholder at the end takes the whole rest of `pattern`.
fn instantiate(form: &str, pattern: &str) -> String {
    let mut wanted = pattern.splitn(form.split('/').count(), '/');
    let mut segments = Vec::new();
    for segment in form.split('/') {
        let glob = wanted.next().unwrap_or("*");
        segments.push(match segment {
            "<tree>" => "files".into(),
            "<jid>" => JID.into(),
            "<id>" => fill(glob, MINION),
            _ if segment.starts_with('<') => fill(glob, WORD),
            _ => segment.into(),
        });
    }
    segments.join("/")
}

/// Returns a text that `glob` matches, with `word` for each `*`.
fn fill(glob: &str, word: &str) -> String {
    let mut text = String::new();
    let mut characters = glob.chars();
    while let Some(character) = characters.next() {
        match character {
            '*' => text += word,
            '?' => text.push('x'),
            '[' => {
                let class: String = characters.by_ref().take_while(|each| *each != ']').collect();
                text.push(class.chars().next().filter(|first| *first != '!').unwrap_or('_'));
            }
            _ => text.push(character),
        }
    }
    text
}
