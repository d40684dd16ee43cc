//! Finds the schedules and beacons of a tree that would not run, mainly for
//! `saltern migrate assess`.

use super::schedule_functions::build;
use super::sources::{Kind, Sources};
use super::{ignored, resolve};
use saltern_bridge::CustomModules;
use saltern_modules::{Args, schedule_keywords_of_state};
use saltern_sls::{Error, SourceLocation};
use saltern_wire::pillar::PillarDefinitions;
use saltern_wire::{Map, Value, catalog};
use serde_json::json;

/// A function that takes a directory such as `_beacons` and the name of a module or function, and
/// returns whether the tree may provide it there.
pub(crate) type IsCustom<'a> = &'a mut dyn FnMut(&'static str, &str) -> bool;

/// Returns an error at `location` for each schedule and beacon of a pillar that is invalid or needs
/// the Salt bridge.
pub(crate) fn of_pillar(
    pillar: PillarDefinitions,
    location: &SourceLocation,
    is_custom: IsCustom<'_>,
) -> Vec<Error> {
    let schedules = of_entries(Kind::Schedule, pillar.schedule, location, is_custom);
    [schedules, of_entries(Kind::Beacon, pillar.beacons, location, is_custom)].concat()
}

/// Returns a warning for each option that the schedules and beacons of a pillar ignore.
pub(crate) fn warnings_of_pillar(pillar: &PillarDefinitions) -> Vec<String> {
    let warnings = |kind: Kind, entries: &Value| {
        ignored::warnings(kind, &Sources::new(Map::new(), &Value::Null, entries.clone()))
    };
    [warnings(Kind::Schedule, &pillar.schedule), warnings(Kind::Beacon, &pillar.beacons)].concat()
}

/// Returns an error at `location` if the state `function` defines a schedule or a beacon that is
/// invalid or needs the Salt bridge.
pub(crate) fn of_state(
    function: &str,
    args: &Args,
    location: &SourceLocation,
    is_custom: IsCustom<'_>,
) -> Vec<Error> {
    let name = args.required_text("name").unwrap_or_default();
    match function {
        "schedule.present" => {
            let entries = match build("add", &name, &schedule_keywords_of_state(args)) {
                Ok(entry) => json!({name: entry}),
                Err(comment) => return vec![location.error(comment)],
            };

            // `schedule.add` refuses some entries that would only cause a warning in the pillar.
            let sources = Sources::new(Map::new(), &Value::Null, entries.clone());
            let warnings = ignored::warnings(Kind::Schedule, &sources);
            let mut errors = of_entries(Kind::Schedule, entries, location, is_custom);
            errors.extend(warnings.into_iter().map(|warning| location.error(warning)));
            errors
        }
        "beacon.present" => {
            let config = saltern_modules::beacon_config_of_state(args);
            of_entries(Kind::Beacon, json!({name: config}), location, is_custom)
        }
        _ => Vec::new(),
    }
}

/// Returns an error for each module in the tree's `_beacons` that has the name of a built-in
/// beacon. A built-in beacon runs without a master, so it cannot wait for the tree's version.
pub(crate) fn of_modules(modules: &CustomModules) -> Vec<Error> {
    let error = |name: &str| {
        let location = modules.beacons.get(&format!("{name}.beacon"))?;
        Some(location.error(format!(
            "this module cannot replace the built-in beacon {name}; rename the module, and select \
             it with the option beacon_module"
        )))
    };
    saltern_modules::beacons::available().into_iter().filter_map(error).collect()
}

fn of_entries(
    kind: Kind,
    entries: Value,
    location: &SourceLocation,
    is_custom: IsCustom<'_>,
) -> Vec<Error> {
    let sources = Sources::new(Map::new(), &Value::Null, entries);
    let has_bridge = true;
    let invalid = resolve::problems(kind, &sources, has_bridge);
    let mut errors: Vec<Error> =
        invalid.iter().map(|problem| location.error(problem.to_string())).collect();

    match kind {
        Kind::Schedule => {
            for (name, schedule) in resolve::schedules(&sources).0.entries {
                let function = schedule.call.function;
                if catalog::find(&function).is_none() && !is_custom("_modules", &function) {
                    let what = format!("the function '{function}' of the schedule '{name}'");
                    errors.push(location.needs_bridge(what));
                }
            }
        }
        Kind::Beacon => {
            for (name, config) in resolve::beacons(&sources, has_bridge).0.entries {
                let Ok(beacon) = saltern_modules::beacons::parse(&name, &config) else { continue };
                if !beacon.is_built_in() && !is_custom("_beacons", &beacon.module) {
                    errors.push(location.needs_bridge(format!("the beacon '{name}'")));
                }
            }
        }
    }
    errors
}
