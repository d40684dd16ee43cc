//! Generates `ops/docs/reference/events.md` from the descriptions of the event types, and compares
//! those with the tags in the code that builds events.

use crate::markdown::{anchor, begin_page, sentence, table};
use crate::page;
use regex::Regex;
use saltern_model::event_types::{EVENT_TYPES, EventType, Source, tag_matches};

/// The source code that builds events.
const EMITTERS: [&str; 14] = [
    include_str!("../../../store/src/machine/automation/cloud/rows.rs"),
    include_str!("../../../cluster/delivery/src/watch/events.rs"),
    include_str!("../../../cluster/delivery/src/watch/presence.rs"),
    include_str!("../../../cluster/consensus/src/admission/rejections.rs"),
    include_str!("../../../cluster/automation/src/kinds/phases/mod.rs"),
    include_str!("../../../minion/src/agent/definitions.rs"),
    include_str!("../../../minion/states/src/run/events.rs"),
    include_str!("../../../pubsub/wire/src/minion_event.rs"),
    include_str!("../../../store/model/src/webhook.rs"),
    include_str!("../../../store/src/machine/automation/rollout/mod.rs"),
    include_str!("../../../store/src/machine/automation/runner.rs"),
    include_str!("../../../store/src/machine/event.rs"),
    include_str!("../../../store/src/machine/packages.rs"),
    include_str!("../../../store/src/view/events.rs"),
];

const INTRODUCTION: &str = r#"
The masters publish an event when something happens in the cluster. You can follow the events with
[`saltern event follow`](commands/saltern/event.md), with `salt-run state.event`, or with
[`GET /v1/events`](api.md#get-v1events). This example waits for a new minion to submit its key:

```console
$ saltern event follow --tag salt/auth --count 1 -o json
{
    "tag": "salt/auth",
    "log_index": 7,
    "position": 0,
    "time": 1798281368311276,
    "data": {
        "id": "web-1",
        "act": "pend",
        "result": true,
        "pub": "5b0c7e3f9a1d48c6b2e7f0a4d93c1856e7a2b4f09d6c3e815a7f2d0b94c6e138",
        "finger": "d7838687d19e93fd7581a3f37964dd0b1e8bf7af39ee31886afe254fa06a10db",
        "user": null,
        "_stamp": "2026-12-26T10:36:08.311276+00:00"
    },
    "origin": {
        "minion": "web-1"
    }
}
```

`tag` is the type of the event, and `data` holds the fields that this page lists. `time` is in
microseconds since 1970. `data` repeats it as text in `_stamp`. `origin` names the minion, user,
webhook or rule that sent the event, and `cause` names the reaction that led to it. The cluster sets
both, so a sender cannot forge them.

An event has one of two sources:

- **The Raft log.** Every master sends these events in the same order. `log_index` is the entry,
  and `position` counts the events of that log entry. Together they are the id of the event, such as
  `7.0`. Pass an id to `--after` to resume after that event, on any master. The cluster
  [keeps these events](../how-to/events.md#keep-events-for-longer) for a day.
- **The master** that you are connected to. These events are not stored, so you miss those that
  happen while you are disconnected.

If your token is restricted to some minions, you do not receive events about other minions.
"#;

fn source(event: &EventType) -> &'static str {
    match event.source {
        Source::Log => "Raft log",
        Source::Master => "master",
    }
}

fn salt_tag(event: &EventType) -> String {
    match event.salt_tag {
        Some(tag) if tag == event.tag => "the same".into(),
        Some(tag) => format!("`{tag}`"),
        None => "none".into(),
    }
}

#[test]
fn the_event_reference_is_up_to_date() {
    let overview = EVENT_TYPES.iter().map(|event| {
        let link = format!("[`{}`]({})", event.tag, anchor(event.tag));
        [link, source(event).to_owned(), salt_tag(event)]
    });
    let mut text = begin_page("Events", INTRODUCTION.trim_start());
    text += &table(["Tag", "Source", "Tag in Salt"], overview);

    for event in EVENT_TYPES {
        let fields = event.fields.iter().map(|(name, text)| [format!("`{name}`"), sentence(text)]);
        text += &format!("\n## `{}`\n\n{}\n", event.tag, sentence(event.description));
        text += &table(["Field", "Description"], fields);
    }

    page::assert_up_to_date("reference/events.md", &text);
}

#[test]
fn every_event_and_field_has_a_description() {
    for event in EVENT_TYPES {
        assert!(event.description.ends_with('.'), "describe {}", event.tag);
        for (name, description) in event.fields {
            assert!(description.ends_with('.'), "describe `{name}` of {}", event.tag);
        }
    }
}

#[test]
fn the_documented_tags_are_those_in_the_code() {
    // Turn a format string such as `salt/job/{jid}/new` into the pattern `salt/job/<jid>/new`.
    // Globs and prefixes are not tags.
    let literal = Regex::new(r#""(salt(?:ern)?/[^"*]*[^"*/])""#).expect("a valid pattern");
    let mut patterns = Vec::new();
    for source in EMITTERS {
        let product_code = source.split("#[cfg(test)]\nmod tests").next().unwrap_or(source);
        for found in literal.captures_iter(product_code) {
            patterns.push(found[1].replace('{', "<").replace('}', ">"));
        }
    }

    for pattern in &patterns {
        let is_documented = EVENT_TYPES.iter().any(|event| tag_matches(pattern, event.tag));
        assert!(is_documented, "add {pattern} to EVENT_TYPES");
    }
    for event in EVENT_TYPES {
        let is_sent = patterns.iter().any(|pattern| tag_matches(pattern, event.tag));
        assert!(is_sent, "no code sends {}", event.tag);
    }
}
