//! Mine data: values that minions publish for each other.

use crate::id::MinionId;
use crate::target::{Target, TargetKind};
use crate::{Map, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What marks a value in the mine that only some minions may read, and where the value itself
/// stands in it. Salt's minions write the same from version 3000 on.
const RESTRICTED: &str = "__saltmine_acl__";
const DATA: &str = "__data__";

/// The argument of `mine.send`, and the key of `mine_functions`, that says who may read a value;
/// and how that is to be read.
pub const ALLOW: &str = "allow_tgt";
/// How [`ALLOW`] is read: a `tgt_type`.
pub const ALLOW_KIND: &str = "allow_tgt_type";

/// `value` as it goes into the mine if only `readers` may read it.
pub fn restrict(value: Value, readers: &Target) -> Value {
    let fields = [
        (RESTRICTED, Value::from(1)),
        (DATA, value),
        (ALLOW, readers.expression.clone().into()),
        (ALLOW_KIND, readers.kind.as_str().into()),
    ];
    Value::Object(fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

/// What is in the mine, and which minions may read it: all, if it does not say.
pub fn open(held: Value) -> (Value, Option<Target>) {
    match held {
        Value::Object(mut map) if map.contains_key(RESTRICTED) => {
            let readers = readers(&map);
            (map.shift_remove(DATA).unwrap_or_default(), readers)
        }
        held => (held, None),
    }
}

/// Returns which minions may read the mine value `held`, if it restricts them.
pub fn readers_of(held: &Value) -> Option<Target> {
    held.as_object().filter(|map| map.contains_key(RESTRICTED)).and_then(readers)
}

/// The minions that [`ALLOW`] names. If that is malformed, none: the expression is empty, which is
/// not a valid target.
fn readers(map: &Map) -> Option<Target> {
    let kind = match map.get(ALLOW_KIND) {
        None | Some(Value::Null) => Some(TargetKind::Glob),
        Some(name) => name.as_str().and_then(TargetKind::named),
    };

    let expression = match map.get(ALLOW) {
        None | Some(Value::Null) => return None,
        Some(Value::Array(ids)) => {
            ids.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(",")
        }
        Some(expression) => expression.as_str().unwrap_or_default().to_owned(),
    };

    let no_minions = Target { kind: TargetKind::List, expression: String::new() };
    Some(kind.map_or(no_minions, |kind| Target { kind, expression }))
}

/// Orders the reports of one minion: whichever master carries it, a lower stamp never replaces a
/// higher one.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct MineStamp {
    /// The minion's incarnation: rises with every start of a minion that lost its counter, drawn
    /// from its disk.
    pub incarnation: u64,
    /// Rises with every report within an incarnation.
    pub counter: u64,
}

/// What a minion reports about one of its mine functions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MineReport {
    /// The function or alias under which others look it up.
    pub function: String,
    /// The newest value; `None` deletes it (a tombstone with its stamp stays, so that an older
    /// report cannot revive it).
    pub value: Option<Value>,
    /// Orders this report among the minion's own.
    pub stamp: MineStamp,
}

/// One newest committed value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MineEntry {
    /// Who reported it.
    pub minion: MinionId,
    /// The function or alias.
    pub function: String,
    /// The value.
    pub value: Value,
    /// The report's stamp.
    pub stamp: MineStamp,
    /// Which minions may read it, if not all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readers: Option<Target>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_value_for_some_readers_is_opened_as_it_was_put_in() {
        let readers =
            Target { kind: TargetKind::Compound, expression: "G@role:web or db-1".into() };
        let value = json!({ "a": [1] });
        assert_eq!(open(restrict(value.clone(), &readers)), (value.clone(), Some(readers)));
        assert_eq!(open(value.clone()), (value, None));

        let held = |more: Value| {
            let mut held = json!({ RESTRICTED: 1, DATA: 7 });
            held.as_object_mut().expect("a map").extend(more.as_object().expect("a map").clone());
            open(held)
        };
        assert_eq!(held(json!({})), (json!(7), None));
        assert_eq!(held(json!({ ALLOW: "web-*" })).1, Some(Target::glob("web-*")));

        for unclear in [json!({ ALLOW: "web-*", ALLOW_KIND: "pillar" }), json!({ ALLOW: 5 })] {
            let readers = held(unclear.clone()).1.expect("readers are limited");
            assert!(
                readers.matcher(&mut crate::target::Budget::full()).is_err(),
                "{unclear}: {readers:?}"
            );
        }
    }
}
