//! Computes one value of this host's mine for the caller, during a call without a cluster.
//!
//! **Invariant.** When another host asks for a value, this host runs only an entry of
//! `mine_functions`, with that entry's arguments.

use crate::config::MineFunction;
use crate::config::load::parse_mine_functions;
use crate::modules::{Context, FunctionError, outcome};
use saltern_states::{RunLocation, StateSettings, current_controls};
use saltern_tunnel::call::MineOrder;
use saltern_wire::job::{Outcome, OutcomeKind};
use saltern_wire::{Value, mine};

/// Runs the mine function `name`, and returns its value as an outcome.
///
/// If `mine_functions` has no entry `name`, runs the function of that name without arguments, as
/// Salt does. If another host has asked (`is_for_host`), refuses the call instead.
pub(super) async fn run(
    name: &str,
    order: MineOrder,
    is_for_host: bool,
    context: Context,
    settings: StateSettings,
    location: RunLocation,
) -> Outcome {
    let duration_ms = 0;
    let failure = |reason: String| outcome(name, Err(FunctionError::Failed(reason)), duration_ms);

    let listed = match find(name, order, &context, &settings, &location).await {
        Ok(listed) => listed,
        Err(reason) => return failure(reason),
    };
    let is_listed = listed.is_some();
    let entry = listed.unwrap_or_else(|| MineFunction {
        name: name.into(),
        function: name.into(),
        arguments: Vec::new(),
        keywords: saltern_wire::Map::new(),
        readers: None,
    });

    if !mine::is_available(&entry.function) {
        return failure(format!("'{}' is not available for the mine", entry.function));
    }
    if is_for_host && !is_listed {
        let refusal = failure(format!("{name} is not among the mine functions"));
        return Outcome { kind: OutcomeKind::Refused, ..refusal };
    }

    let call = entry.call().into_indirect();
    match entry.value_of(saltern_states::run(context, settings, location, call).await) {
        Ok(value) => outcome(name, Ok(value.into()), duration_ms),
        Err(reason) => failure(reason),
    }
}

/// Returns the entry `name` of the roster, or else of the pillar, or else of the file `master`.
///
/// Fails if the pillar does not render, or if one of the settings is malformed.
async fn find(
    name: &str,
    order: MineOrder,
    context: &Context,
    settings: &StateSettings,
    location: &RunLocation,
) -> Result<Option<MineFunction>, String> {
    if let Some(entry) = find_in(name, order.roster, "the roster")? {
        return Ok(Some(entry));
    }

    let controls = current_controls(context, settings, location).await;
    let controls = controls
        .map_err(|error| error.to_string())?
        .ok_or("the pillar does not render; call pillar.ls to see the error")?;
    if let Some(entry) = find_in(name, controls.mine_functions, "the pillar")? {
        return Ok(Some(entry));
    }

    find_in(name, order.master, "the file `master`")
}

/// Returns the entry `name` in `functions`, the value of `mine_functions` in `place`.
fn find_in(name: &str, functions: Value, place: &str) -> Result<Option<MineFunction>, String> {
    let entries = parse_mine_functions(functions)
        .map_err(|cause| format!("mine_functions in {place}: {cause}"))?;
    Ok(entries.into_iter().find(|entry| entry.name == name))
}
