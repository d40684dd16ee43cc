//! Reads the arguments of `mine.get`, and finds the calls that no master would answer.

use saltern_modules::{Args, ArgumentError, FunctionError, Invocation};
use saltern_wire::target::{Budget, Target, TargetError, TargetKind};
use saltern_wire::{Map, MinionId, Value, catalog};
use std::collections::BTreeSet;

/// The parsed arguments of `mine.get`.
pub struct MineQuery {
    /// The minions whose values are read.
    pub target: Target,
    /// The names of the mine functions.
    pub functions: BTreeSet<String>,
    /// Whether the result is grouped by function.
    pub is_grouped: bool,
    /// Whether the caller's own values are left out.
    pub excludes_own: bool,
}

impl MineQuery {
    /// Reads the arguments of `mine.get`. Fails if one is missing or has the wrong type.
    pub fn from_args(args: &Args) -> Result<Self, FunctionError> {
        let expression = args.required_text("tgt")?;
        let is_list = args.get("fun").is_some_and(Value::is_array);
        let functions: BTreeSet<String> = if is_list {
            args.texts("fun")?.into_iter().collect()
        } else {
            args.required_text("fun")?.split(',').map(Into::into).collect()
        };
        let excludes_own = args.flag("exclude_minion", false)?;

        let type_name = args.text("tgt_type")?;
        let kind = TargetKind::parse(type_name.as_deref().unwrap_or("glob"))
            .map_err(|error| ArgumentError(format!("invalid tgt_type: {error}")))?;

        let is_grouped = is_list || functions.len() > 1;
        Ok(Self { target: Target::new(kind, expression), functions, is_grouped, excludes_own })
    }

    /// Builds the result of `mine.get` on the minion `own_id`. `found` pairs the name of each
    /// requested function with a map from minion ids to values.
    ///
    /// The result maps minion ids to values. A grouped query returns such a map for each function
    /// that has values, under the function's name.
    pub fn result(&self, own_id: &MinionId, found: Vec<(String, Map)>) -> Value {
        let mut grouped = Map::new();
        for (function, mut values) in found {
            if self.excludes_own {
                values.shift_remove(own_id.as_str());
            }

            if !self.is_grouped {
                return values.into();
            }
            if !values.is_empty() {
                grouped.insert(function, values.into());
            }
        }
        grouped.into()
    }
}

/// Returns whether this call of `mine.get` has valid arguments and a target that masters are sure
/// to accept. Masters accept a pillar target only if its keys are in `pillar_target_keys`.
pub(crate) fn is_valid_get(call: &Invocation) -> bool {
    catalog::find(&call.function)
        .and_then(|entry| Args::bind(entry.parameters, &call.arguments, &call.keywords).ok())
        .and_then(|args| MineQuery::from_args(&args).ok())
        .is_some_and(|query| needs_pillar(&query.target) == Ok(false))
}

/// Returns whether `target` has pillar terms outside of node groups. Fails if it is invalid.
pub(crate) fn needs_pillar(target: &Target) -> Result<bool, TargetError> {
    Ok(target.precheck(&mut Budget::full())?.needs_pillar())
}
