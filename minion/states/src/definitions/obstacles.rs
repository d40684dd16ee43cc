//! Finds the schedules and beacons of a tree that would not run, mainly for `saltern assess`.

use super::schedule_functions::build;
use super::sources::{Kind, Sources};
use super::{ignored, resolve};
use saltern_bridge::CustomModules;
use saltern_modules::{Args, schedule_keywords_of_state};
use saltern_sls::{Error, SourceLocation};
use saltern_wire::pillar::PillarDefinitions;
use saltern_wire::{Map, Value, catalog};
use serde_json::json;

/// Returns an error at `location` for each schedule and beacon of a pillar that is invalid or needs
/// the Salt bridge.
pub(crate) fn of_pillar(pillar: PillarDefinitions, location: &SourceLocation) -> Vec<Error> {
    let schedules = of_entries(Kind::Schedule, pillar.schedule, location);
    [schedules, of_entries(Kind::Beacon, pillar.beacons, location)].concat()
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
pub(crate) fn of_state(function: &str, args: &Args, location: &SourceLocation) -> Vec<Error> {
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
            let mut errors = of_entries(Kind::Schedule, entries, location);
            errors.extend(warnings.into_iter().map(|warning| location.error(warning)));
            errors
        }
        "beacon.present" => {
            let config = saltern_modules::beacon_config_of_state(args);
            of_entries(Kind::Beacon, json!({name: config}), location)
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

fn of_entries(kind: Kind, entries: Value, location: &SourceLocation) -> Vec<Error> {
    let sources = Sources::new(Map::new(), &Value::Null, entries);
    let has_bridge = true;
    let invalid = resolve::problems(kind, &sources, has_bridge);
    let mut errors: Vec<Error> =
        invalid.iter().map(|problem| location.error(problem.to_string())).collect();

    match kind {
        Kind::Schedule => {
            for (name, schedule) in resolve::schedules(&sources).0.entries {
                let function = schedule.call.function;
                if catalog::find(&function).is_none() {
                    let what = format!("the function '{function}' of the schedule '{name}'");
                    errors.push(location.needs_bridge(what));
                }
            }
        }
        Kind::Beacon => {
            let mut without_bridge = resolve::problems(kind, &sources, !has_bridge);
            without_bridge.retain(|problem| !invalid.contains(problem));
            for problem in without_bridge {
                errors.push(location.needs_bridge(format!("the beacon '{}'", problem.name)));
            }
        }
    }
    errors
}
