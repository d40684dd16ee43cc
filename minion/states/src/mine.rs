//! Reads the arguments of `mine.get`, and finds the calls that no master would answer.

use saltern_modules::{Args, ArgumentError, FunctionError, Invocation};
use saltern_wire::target::{Budget, Target, TargetError, TargetKind};
use saltern_wire::{Value, catalog};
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
}

/// Returns whether this call of `mine.get` has valid arguments and a target that masters accept.
pub(crate) fn is_valid_get(call: &Invocation) -> bool {
    catalog::find(&call.function)
        .and_then(|entry| Args::bind(entry.parameters, &call.arguments, &call.keywords).ok())
        .and_then(|args| MineQuery::from_args(&args).ok())
        .is_some_and(|query| check_target(&query.target).is_ok())
}

/// Fails if masters refuse `target` in the mine, whatever their node groups are.
pub(crate) fn check_target(target: &Target) -> Result<(), TargetError> {
    if target.precheck(&mut Budget::full())?.needs_pillar() {
        return Err(TargetError::PillarIsPrivate);
    }
    Ok(())
}
