//! Mine data: values that minions publish for each other.

use crate::catalog::{self, Runner};
use crate::id::MinionId;
use crate::opaque::Opaque;
use crate::target::{Target, TargetKind};
use crate::{Map, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The key that marks a mine value as readable by some minions only. Salt minions use the same
/// format since version 3000.
const RESTRICTED: &str = "__saltmine_acl__";
/// The key under which a restricted mine value holds the actual data.
const DATA: &str = "__data__";

/// The argument of `mine.send`, and the key in `mine_functions`, that holds a target for the
/// minions that may read a mine value.
pub const ALLOW: &str = "allow_tgt";
/// The argument or key that holds the `tgt_type` of the target in [`ALLOW`].
pub const ALLOW_KIND: &str = "allow_tgt_type";

/// Returns whether `function` may be used as a mine function. It must not be one that runs inside
/// the agent. If it is not built in, only the minion's Python knows whether it exists.
pub fn is_available(function: &str) -> bool {
    match catalog::runner_of(function) {
        Some(runner) => runner != Runner::Agent,
        None => catalog::salt_modules::is_bridgeable(function),
    }
}

/// Returns the name and the function of each entry in `mine_functions`.
pub fn entries(mine_functions: &Value) -> Vec<(&str, &str)> {
    let listed = mine_functions.as_array().into_iter().flatten().filter_map(Value::as_str);
    let mut entries: Vec<(&str, &str)> = listed.map(|name| (name, name)).collect();

    // The keyword `mine_function` makes the name an alias.
    for (name, body) in mine_functions.as_object().into_iter().flatten() {
        let mut parts = body.as_array().into_iter().flatten().chain([body]);
        let function = parts.find_map(|part| part.get("mine_function")?.as_str());
        entries.push((name.as_str(), function.unwrap_or(name.as_str())));
    }
    entries
}

/// Wraps a mine value in Salt's access-control format, so that only minions matching `readers` may
/// read it.
pub fn restrict(value: Value, readers: &Target) -> Value {
    let fields = [
        (RESTRICTED, Value::from(1)),
        (DATA, value),
        (ALLOW, readers.expression.clone().into()),
        (ALLOW_KIND, readers.kind.as_str().into()),
    ];
    Value::Object(fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

/// Unwraps a stored mine value. Returns the actual data, and the target of the minions that may
/// read it (`None` if all minions may).
pub fn unwrap_restricted(stored: Value) -> (Value, Option<Target>) {
    let Value::Object(mut map) = stored else { return (stored, None) };
    if !map.contains_key(RESTRICTED) {
        return (Value::Object(map), None);
    }

    let readers = parse_readers(&map);
    (map.shift_remove(DATA).unwrap_or_default(), readers)
}

/// Returns the target of the minions that may read the `stored` mine value, or `None` if all
/// minions may.
pub fn readers_of(stored: &Value) -> Option<Target> {
    stored.as_object().filter(|map| map.contains_key(RESTRICTED)).and_then(parse_readers)
}

/// Parses `allow_tgt` and `allow_tgt_type` of a restricted mine value into a target. Returns `None`
/// if `allow_tgt` is missing or null.
///
/// If either is malformed, the target has an empty expression. Such a target is invalid, so no
/// minion can read the value.
fn parse_readers(map: &Map) -> Option<Target> {
    let kind = match map.get(ALLOW_KIND) {
        None | Some(Value::Null) => Some(TargetKind::Glob),
        Some(name) => name.as_str().and_then(TargetKind::from_name),
    };

    let expression = match map.get(ALLOW) {
        None | Some(Value::Null) => return None,
        Some(Value::Array(ids)) => {
            ids.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(",")
        }
        Some(expression) => expression.as_str().unwrap_or_default().to_owned(),
    };

    let no_minions = Target::new(TargetKind::List, String::new());
    Some(kind.map_or(no_minions, |kind| Target::new(kind, expression)))
}

/// A version number that orders the mine reports of one minion. A report never replaces one with a
/// higher stamp, whichever master receives it.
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
    /// The minion's incarnation: a number on its disk that increases whenever the minion starts
    /// after losing `counter`, so that its new reports still sort after its old ones.
    pub incarnation: u64,
    /// A counter that increases with every report within an incarnation.
    pub counter: u64,
}

/// A minion's update of the value of one of its mine functions. In the log, `V` is [`Opaque`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MineReport<V = Value> {
    /// The function name or alias under which other minions look up the value.
    pub function: String,
    /// The new value, or `None` to delete the value. A deletion leaves a tombstone with its stamp,
    /// so that an older report cannot restore the value.
    pub value: Option<V>,
    /// The position of this report in the order of the minion's reports.
    pub stamp: MineStamp,
}

impl From<MineReport> for MineReport<Opaque> {
    fn from(report: MineReport) -> Self {
        Self {
            function: report.function,
            value: report.value.map(Opaque::from),
            stamp: report.stamp,
        }
    }
}

/// The latest committed mine value of one minion for one function.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MineEntry {
    /// The minion that reported the value.
    pub minion: MinionId,
    /// The function name or alias.
    pub function: String,
    /// The reported value.
    pub value: Value,
    /// The version of the report that set the value.
    pub stamp: MineStamp,
    /// The target of the minions that may read the value. Absent if all minions may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readers: Option<Target>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_restricted_value_round_trips_and_malformed_readers_match_no_minion() {
        let readers = Target::new(TargetKind::Compound, "G@role:web or db-1");
        let value = json!({ "a": [1] });
        assert_eq!(
            unwrap_restricted(restrict(value.clone(), &readers)),
            (value.clone(), Some(readers))
        );
        assert_eq!(unwrap_restricted(value.clone()), (value, None));

        // Unwraps a restricted value that has the additional keys `more`.
        let unwrap_with = |more: Value| {
            let mut stored = json!({ RESTRICTED: 1, DATA: 7 });
            stored.as_object_mut().expect("a map").extend(more.as_object().expect("a map").clone());
            unwrap_restricted(stored)
        };
        assert_eq!(unwrap_with(json!({})), (json!(7), None));
        assert_eq!(unwrap_with(json!({ ALLOW: "web-*" })).1, Some(Target::glob("web-*")));

        // A malformed restriction must give an invalid target instead of allowing everyone.
        for malformed in [json!({ ALLOW: "web-*", ALLOW_KIND: "pillar" }), json!({ ALLOW: 5 })] {
            let readers = unwrap_with(malformed.clone()).1.expect("readers are limited");
            assert!(
                readers.matcher(&Default::default(), &mut crate::target::Budget::full()).is_err(),
                "{malformed}: {readers:?}"
            );
        }
    }
}
