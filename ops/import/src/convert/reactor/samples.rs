//! Makes up events of every type that the tag of a rule matches.

use crate::template::{ANY_ITEM, Read};
use saltern_model::event_types::{EVENT_TYPES, EventType, STAMP_FIELD, Source};
use saltern_wire::Value;
use saltern_wire::event::check_custom_tag;
use saltern_wire::target::Glob;
use serde_json::json;

/// The text that no guard refuses for its characters.
pub(super) const WORD: &str = "sample";

/// The text that is syntax wherever a template prints it without a filter.
pub(super) const FREE_TEXT: &str = "it's \"free\", $text";

/// The beginning of the tags of webhooks.
pub(super) const HOOK_PREFIX: &str = "salt/netapi/hook";

const MINION: &str = "web-1";
const JID: &str = "20261123000630290107";

/// The beginnings of tags that anyone may use here, but under which Salt itself sends events.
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
    /// The type, or `None` for a tag of the sender's own choice.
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

    /// Returns whether the type is the one that the table of events lists under `tag`.
    pub(super) fn is(&self, tag: &str) -> bool {
        self.kind.is_some_and(|kind| kind.tag == tag)
    }

    /// Returns whether Salt sends such an event under the same tag.
    pub(super) fn is_in_salt(&self) -> bool {
        self.kind.is_none_or(|kind| kind.salt_tag.is_some_and(|tag| tag.starts_with("salt/")))
    }

    /// Returns this sample with free text in the parts of its tag that the sender chooses.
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

    /// Returns the event's data with every part in `reads`, and with `text` wherever the sender
    /// chooses the value.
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

/// Gives `value` a part at `path`. Only a `text` makes way for a list or a map.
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

/// Returns a tag of the `form` from the table of events. Each variable segment comes from the same
/// place in the glob `pattern`, and a final one takes the rest of it.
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
