//! `salt-cloud`: creates, lists and destroys machines with Salt's flags, through the same
//! operations as `saltern machine`.
//!
//! Salt has no islands. The command creates machines without one, and `--hard` destroys only such
//! machines.

use super::{CommonOptions, SaltOutput, UnsupportedFlag};
use crate::cli::machine::apply::{self, Confirm};
use crate::cli::machine::{self, Report, Selection, map, operation};
use crate::cli::{CliError, Session};
use clap::ArgGroup;
use saltern_model::cloud::operation::Apply;
use saltern_model::cloud::{ENROL_WITHIN, MachineRequest};
use saltern_system::stdio::print_warning;
use saltern_wire::cloud::{MachineSpec, parse_name};
use saltern_wire::{MinionId, Value};
use serde_json::json;
use std::path::PathBuf;

/// The flags of Salt's `salt-cloud` that are not supported, each with a hint for the user.
pub const REFUSED: &[UnsupportedFlag] = &[
    UnsupportedFlag {
        flags: &["-F", "--full-query", "-S", "--select-query"],
        instead: "use -Q, or `saltern machine list -o json`",
    },
    UnsupportedFlag {
        flags: &["-f", "--function", "--list-locations", "--list-images", "--list-sizes"],
        instead: "the drivers manage only machines; use the provider's own tools",
    },
    UnsupportedFlag {
        flags: &["-L", "--location"],
        instead: "define a provider for each location",
    },
    UnsupportedFlag { flags: &["--no-deploy"], instead: "set `deploy: false` in the profile" },
    UnsupportedFlag {
        flags: &[
            "-u",
            "--update-bootstrap",
            "-k",
            "--keep-tmp",
            "--show-deploy-args",
            "--script-args",
        ],
        instead: "Salt's bootstrap script is not used, because a new machine downloads its minion \
                  from a master; remove the option",
    },
    UnsupportedFlag { flags: &["-b", "--bootstrap"], instead: "use `saltern minion install`" },
    UnsupportedFlag {
        flags: &["--set-password"],
        instead: "store credentials with `saltern secret set`, and use them in the pillar",
    },
];

/// The command-line arguments of `salt-cloud`.
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "salt-cloud",
    version,
    override_usage = "salt-cloud [options] <-m MAP | -p PROFILE | -d | -a ACTION | -Q> [NAME]...",
    about = "Salt-compatible command that creates and destroys machines",
    after_help = "Examples:\n  salt-cloud -p web web-1 web-2\n  salt-cloud -m staging.map -P\n  \
                  salt-cloud -d web-2",
    group = ArgGroup::new("machines").args(["names", "map"]).multiple(true),
    group = ArgGroup::new("existing").args(["destroy", "action"]).requires("machines"),
    group = ArgGroup::new("listing")
        .args(["query", "list_providers", "list_profiles"])
        .conflicts_with_all(["machines", "existing"])
)]
pub struct Arguments {
    /// The names of the machines
    #[arg(value_name = "NAME", value_parser = parse_name)]
    names: Vec<MinionId>,
    /// Create the named machines from this profile
    #[arg(short, long, requires = "names", conflicts_with_all = ["map", "existing", "listing"])]
    profile: Option<String>,
    /// Create the machines of this map, or the named ones of it. With -d or -a, act on those that
    /// exist
    #[arg(short, long)]
    map: Option<PathBuf>,
    /// With -m, also destroy the cluster's machines that are neither in the map nor in an island
    #[arg(short = 'H', long, requires = "map")]
    #[arg(conflicts_with_all = ["names", "existing", "listing"])]
    hard: bool,
    /// Create the machines in parallel. All other changes are always made in parallel
    #[arg(short = 'P', long)]
    parallel: bool,
    /// Destroy the machines, and delete their keys
    #[arg(short, long)]
    destroy: bool,
    /// Start or stop the machines
    #[arg(short, long)]
    action: Option<Action>,
    /// List the machines that the cluster has created
    #[arg(short = 'Q', long)]
    query: bool,
    /// List the providers
    #[arg(long)]
    list_providers: bool,
    /// List the profiles of a provider, or of `all`
    #[arg(long, value_name = "PROVIDER")]
    list_profiles: Option<String>,
    /// Do not ask for confirmation
    #[arg(short = 'y', long, visible_alias = "yes")]
    assume_yes: bool,
    #[command(flatten)]
    common: CommonOptions,
}

/// The value of `--action`.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Action {
    /// Start machines that have been shut down
    Start,
    /// Shut down machines
    Stop,
}

impl AsRef<CommonOptions> for Arguments {
    fn as_ref(&self) -> &CommonOptions {
        &self.common
    }
}

/// Runs `salt-cloud`, and returns the exit code. Unlike Salt's, it is 1 if any machine has failed.
///
/// Fails if the input is invalid, the operator declines, a request fails, or output cannot be
/// written.
pub async fn run(arguments: Arguments, session: &mut Session) -> Result<u8, CliError> {
    if arguments.list_providers || arguments.list_profiles.is_some() {
        return list_configuration(&arguments, session).await;
    }

    let report = if arguments.query {
        operation::inspect(MachineRequest::Query, session).await?.into()
    } else if arguments.destroy || arguments.action.is_some() {
        let names = select_existing(&arguments, session).await?;
        if names.is_empty() {
            arguments.common.print_message("No machine of the map exists.", session)?;
            arguments.common.print_if_json(&json!({}), session)?;
            return Ok(u8::from(!arguments.destroy));
        }
        change(names, &arguments, session).await?
    } else {
        create(&arguments, session).await?
    };

    let mut value = report.operation.salt_value();
    if let Some(removal) = &report.removal {
        value["destroyed"] = removal.salt_value();
    }
    session.show_notices(&report.notes())?;
    print_result(&value, &report.errors(), &arguments.common, session)
}

async fn create(arguments: &Arguments, session: &mut Session) -> Result<Report, CliError> {
    // Salt asks before it applies a map, but not before it applies a profile.
    let (machines, confirm) = match (&arguments.map, &arguments.profile) {
        (Some(path), _) => {
            let machines = only_named(map::read(path)?, &arguments.names)?;
            check_required(&machines, &arguments.names)?;
            (machines, Confirm::Always)
        }
        (None, Some(profile)) => {
            (map::of_profile(profile, arguments.names.clone()), Confirm::IfRisky)
        }
        (None, None) => {
            return Err(CliError::Usage("nothing to do; pass one of -p, -m, -d, -a and -Q".into()));
        }
    };

    let confirm = if arguments.assume_yes { Confirm::Never } else { confirm };
    let request =
        Apply { serial: !arguments.parallel, ..apply::request(machines, None, ENROL_WITHIN) };
    apply::apply(request, arguments.hard, confirm, session).await
}

/// Returns the `machines` of a map that have one of `names`, or all of them without names. Salt
/// ignores a name that the map lacks, so that is a warning.
///
/// Fails if no machine is left.
fn only_named(
    mut machines: Vec<MachineSpec>,
    names: &[MinionId],
) -> Result<Vec<MachineSpec>, CliError> {
    machines.retain(|machine| names.is_empty() || names.contains(&machine.name));
    if machines.is_empty() {
        return Err(CliError::Usage("the map has no machine with such a name; check it".into()));
    }

    for name in names.iter().filter(|name| machines.iter().all(|each| each.name != **name)) {
        print_warning(format_args!("WARNING: {name} is ignored, because it is not in the map"));
    }
    Ok(machines)
}

/// Fails if one of `machines` requires a machine that a selection by `names` leaves out.
fn check_required(machines: &[MachineSpec], names: &[MinionId]) -> Result<(), CliError> {
    for machine in machines.iter().filter(|_| !names.is_empty()) {
        if let Some(required) = machine.requires.iter().find(|name| !names.contains(name)) {
            return Err(CliError::Usage(format!(
                "{} requires {required}; name it too, which changes nothing if it exists",
                machine.name
            )));
        }
    }
    Ok(())
}

/// Returns the machines for `-d` and `-a`. As in Salt, `-a` with both a map and names selects the
/// named machines of the map. Fails if `-d` has both.
async fn select_existing(
    arguments: &Arguments,
    session: &mut Session,
) -> Result<Vec<MinionId>, CliError> {
    let Some(path) = &arguments.map else { return Ok(arguments.names.clone()) };
    if arguments.destroy && !arguments.names.is_empty() {
        return Err(CliError::Usage("-d takes either a map or names; remove one of them".into()));
    }

    let of_map = Selection { names: Vec::new(), map: Some(path.clone()), island: None };
    let mut existing = of_map.resolve(session).await?;
    if !arguments.names.is_empty() {
        existing.retain(|name| arguments.names.contains(name));
        for name in arguments.names.iter().filter(|name| !existing.contains(name)) {
            print_warning(format_args!(
                "WARNING: {name} is ignored, because it is no existing machine of the map"
            ));
        }
    }
    Ok(existing)
}

/// Starts, stops or destroys the machines `names`.
async fn change(
    names: Vec<MinionId>,
    arguments: &Arguments,
    session: &mut Session,
) -> Result<Report, CliError> {
    let (request, changed) = match arguments.action {
        Some(Action::Start) => (MachineRequest::Start(names.clone()), "started"),
        Some(Action::Stop) => (MachineRequest::Stop(names.clone()), "stopped"),
        None => return machine::destroy(names, arguments.assume_yes, session).await,
    };
    if !arguments.assume_yes {
        machine::confirm(&names, changed, session)?;
    }
    Ok(operation::run(request, session).await?.into())
}

/// Prints `{provider: {driver: {}}}`, or `{profile: {provider: {}}}` for `--list-profiles`.
async fn list_configuration(arguments: &Arguments, session: &mut Session) -> Result<u8, CliError> {
    let mut list = operation::query(session).await?;
    if let Some(name) = arguments.list_profiles.as_deref().filter(|name| *name != "all") {
        list.providers.retain(|status| status.provider.name == name);
        if list.providers.is_empty() {
            list.errors.push(format!("no provider is called {name}; see --list-providers"));
        }
    }

    let mut value = json!({});
    for status in &list.providers {
        let provider = &status.provider;
        if arguments.list_providers {
            value[&provider.name][&provider.driver] = json!({});
        } else {
            for profile in &status.profiles {
                value[profile][&provider.name] = json!({});
            }
        }
    }
    print_result(&value, &list.errors, &arguments.common, session)
}

/// Prints `value` and `errors`, and returns the exit code. An empty value is left out after an
/// error, because it would look like an empty listing.
fn print_result(
    value: &Value,
    errors: &[String],
    common: &CommonOptions,
    session: &mut Session,
) -> Result<u8, CliError> {
    if errors.is_empty() || *value != json!({}) {
        session.screen.write_data(&common.form().value(value))?;
    }
    machine::show_errors(errors, session)
}
