//! The commands `saltern machine`, which create, list and destroy machines at providers.
//!
//! Each change is an operation that runs on the masters, so it goes on when the command exits or
//! loses its master. A request names every machine that it changes. The command resolves islands
//! and maps to names, so that the operator confirms exactly what will happen.

pub(crate) mod apply;
pub(crate) mod map;
pub(crate) mod operation;
mod orphans;
mod pages;

use super::ids::{IdKind, JobRef};
use super::{CliError, EXIT_NO_MATCH, Session};
use crate::output::style::sanitize;
use apply::Confirm;
use saltern_api_types::ApiErrorCode;
use saltern_client::ClientError;
use saltern_model::cloud::operation::Apply;
use saltern_model::cloud::{ENROL_WITHIN, Machine, MachineList, MachineRequest};
use saltern_wire::cloud::{MachineSpec, parse_name};
use saltern_wire::text::plural;
use saltern_wire::{MinionId, duration};
use std::path::PathBuf;
use std::time::Duration;

pub(crate) use pages::Report;

/// The consequence that the question before a destruction names.
const DESTROYED: &str = "destroyed, including all data and keys";

/// The subcommands of `saltern machine`.
#[derive(Debug, clap::Subcommand)]
pub enum MachineCommand {
    /// Check a map, and show which machines `apply` would create
    #[command(after_help = "Example:\n  saltern machine plan staging.map --island staging")]
    Plan(MapArguments),
    /// Create the machines of a map that do not exist yet, and wait until they have enrolled
    ///
    /// Existing machines are not changed. The command asks before it creates more than 100
    /// machines, or destroys any. The work continues on the masters if the command is interrupted.
    /// The exit code is 1 if any machine has failed.
    #[command(after_help = "Example:\n  saltern machine apply staging.map --island staging")]
    Apply {
        #[command(flatten)]
        map: MapArguments,
        #[command(flatten)]
        options: CreateOptions,
    },
    /// Create machines from one profile, without a map
    #[command(after_help = "Example:\n  saltern machine create web web-3 web-4")]
    Create {
        /// The profile, as shown by `saltern machine providers`
        profile: String,
        #[command(flatten)]
        names: Names,
        /// Label the machines, so that they can be listed and destroyed together
        #[arg(long, value_name = "NAME")]
        island: Option<String>,
        #[command(flatten)]
        options: CreateOptions,
    },
    /// Ask the providers for the cluster's machines, and list them together with any orphans
    ///
    /// The exit code is 1 if a provider could not be listed.
    #[command(after_help = "Example:\n  saltern machine list --island staging")]
    List {
        /// List only the machines with this label
        #[arg(long, value_name = "NAME")]
        island: Option<String>,
        /// Show what the providers last reported, instead of asking them
        #[arg(long)]
        cached: bool,
    },
    /// List the providers and their profiles, and check that each provider answers
    #[command(after_help = "Example:\n  saltern machine providers")]
    Providers,
    /// Destroy machines, and delete their keys
    #[command(
        after_help = "Examples:\n  saltern machine destroy web-3\n  saltern machine destroy \
                            --island staging --yes"
    )]
    Destroy {
        #[command(flatten)]
        selection: Selection,
    },
    /// Start machines that have been shut down
    #[command(after_help = "Example:\n  saltern machine start web-1")]
    Start(Names),
    /// Shut down machines, and keep their disks and keys
    #[command(after_help = "Example:\n  saltern machine stop web-1")]
    Stop(Names),
    /// Remove the orphans that `list` names
    ///
    /// After a restore from a backup, the cluster has no record of its newer machines. The command
    /// therefore offers to record such machines first, and --yes alone never destroys them.
    #[command(after_help = "Example:\n  saltern machine prune")]
    Prune(orphans::PruneArguments),
    /// Record machines that have this cluster's tag, but of which the cluster has no record
    #[command(after_help = "Example:\n  saltern machine record --all")]
    Record(orphans::RecordArguments),
    /// Remove machines from the cluster's records, without asking their providers
    ///
    /// Use this when a provider or its cloud minion is gone for good. Instances and keys stay.
    #[command(after_help = "Example:\n  saltern machine forget web-3")]
    Forget {
        #[command(flatten)]
        names: Names,
    },
    /// Show the progress of an operation until it ends, and then its result
    #[command(after_help = "Example:\n  saltern machine follow 20261123000630290107")]
    Follow(Id),
    /// Make a running operation give up its remaining work
    ///
    /// Requests that are already on their way to a provider are completed. Nothing is undone.
    #[command(after_help = "Example:\n  saltern machine cancel 20261123000630290107")]
    Cancel(Id),
}

/// The argument that selects one operation.
#[derive(Debug, clap::Args)]
pub struct Id {
    /// The id that the operation printed when it started, its last six or more digits, or `last`
    #[arg(value_name = "ID")]
    id: JobRef,
}

/// The arguments that name machines.
#[derive(Debug, clap::Args)]
pub struct Names {
    /// The names of the machines
    #[arg(value_name = "NAME", required = true, value_parser = parse_name)]
    names: Vec<MinionId>,
}

/// The arguments that `plan` and `apply` share.
#[derive(Debug, clap::Args)]
pub struct MapArguments {
    /// The map: a YAML file that lists machines below their profiles, and may use Jinja
    #[arg(value_name = "MAP")]
    path: PathBuf,
    /// Label the machines, so that they can be listed and destroyed together
    #[arg(long, value_name = "NAME")]
    island: Option<String>,
    /// Also destroy the island's machines that are not in the map, once the map has succeeded
    #[arg(long, requires = "island")]
    hard: bool,
}

/// The options that `apply` and `create` share.
#[derive(Debug, clap::Args)]
pub struct CreateOptions {
    /// Wait only until the providers have created the machines, and not until they have enrolled
    #[arg(long = "async", conflicts_with = "enrol_timeout")]
    is_async: bool,
    /// The time for which to wait for each machine to enrol [default: 15m]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    enrol_timeout: Option<Duration>,
    /// Ask the providers for one machine at a time
    #[arg(long)]
    serial: bool,
}

/// The arguments that select existing machines. Exactly one of the fields is set.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub struct Selection {
    /// The names of the machines
    #[arg(value_name = "NAME", value_parser = parse_name)]
    pub names: Vec<MinionId>,
    /// Select all machines with this label
    #[arg(long, value_name = "NAME")]
    pub island: Option<String>,
    /// Select all existing machines of this map
    #[arg(long, value_name = "FILE")]
    pub map: Option<PathBuf>,
}

impl MachineCommand {
    /// Returns whether `--watch` may repeat the command.
    pub fn is_watchable(&self) -> bool {
        matches!(self, Self::List { cached: true, .. })
    }

    /// Returns whether the command changes no machine.
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::Plan(_) | Self::List { .. } | Self::Providers | Self::Follow(_))
    }
}

impl CreateOptions {
    fn request(&self, machines: Vec<MachineSpec>, island: Option<String>) -> Apply {
        let timeout = self.enrol_timeout.unwrap_or(ENROL_WITHIN);
        let wait = if self.is_async { Duration::ZERO } else { timeout };
        Apply { serial: self.serial, ..apply::request(machines, island, wait) }
    }
}

impl Selection {
    /// Returns the names of the selected machines. Explicit names are left to the masters to check.
    ///
    /// Fails if the map is invalid, if it lists a machine below another profile than its own, or if
    /// the machines cannot be read.
    pub async fn resolve(self, session: &mut Session) -> Result<Vec<MinionId>, CliError> {
        if !self.names.is_empty() {
            return Ok(self.names);
        }

        let specs = self.map.as_deref().map(map::read).transpose()?;
        let is_selected = |machine: &Machine| match &specs {
            Some(specs) => specs.iter().any(|spec| spec.name == machine.name),
            None => machine.island == self.island,
        };
        let machines = operation::current_list(session).await?.machines;
        if let Some(specs) = &specs {
            check_profiles(specs, &machines)?;
        }
        Ok(machines.into_iter().filter(is_selected).map(|machine| machine.name).collect())
    }
}

/// Fails if one of `machines` has a name from `specs`, but another profile. Such a machine may
/// belong to another map.
fn check_profiles(specs: &[MachineSpec], machines: &[Machine]) -> Result<(), CliError> {
    for Machine { name, profile, .. } in machines {
        if specs.iter().any(|spec| spec.name == *name && spec.profile != *profile) {
            return Err(CliError::Usage(format!(
                "machine {name} has the profile {profile:?}, but the map lists it below another; \
                 correct the map, or select the machines by name"
            )));
        }
    }
    Ok(())
}

/// Runs a `saltern machine` subcommand and returns the exit code.
///
/// Fails if the input is invalid, the operator declines, a request fails, or output cannot be
/// written.
pub async fn run(command: MachineCommand, session: &mut Session) -> Result<u8, CliError> {
    let yes = session.screen.assumes_yes();
    let to_confirm = if yes { Confirm::Never } else { Confirm::IfRisky };
    let report = match command {
        MachineCommand::Plan(MapArguments { path, island, hard }) => {
            let request = apply::request(map::read(&path)?, island, Duration::ZERO);
            apply::plan(request, hard, session).await?
        }
        MachineCommand::Apply { map: MapArguments { path, island, hard }, options } => {
            let request = options.request(map::read(&path)?, island);
            apply::apply(request, hard, to_confirm, session).await?
        }
        MachineCommand::Create { profile, names: Names { names }, island, options } => {
            let request = options.request(map::of_profile(&profile, names), island);
            let is_hard = false;
            apply::apply(request, is_hard, to_confirm, session).await?
        }
        MachineCommand::Destroy { selection } => {
            let names = selection.resolve(session).await?;
            if names.is_empty() {
                let message = "no machine matches; run `saltern machine list` to see the machines \
                               and their islands";
                session.screen.error(message)?;
                return Ok(EXIT_NO_MATCH);
            }
            if !yes {
                confirm(&names, DESTROYED, session)?;
            }
            return change_named(MachineRequest::Destroy, names, session).await;
        }
        MachineCommand::Start(Names { names }) => {
            return change_named(MachineRequest::Start, names, session).await;
        }
        MachineCommand::Stop(Names { names }) => {
            return change_named(MachineRequest::Stop, names, session).await;
        }
        MachineCommand::Forget { names: Names { names } } => {
            if !yes {
                confirm(&names, "forgotten, but not destroyed", session)?;
            }
            return change_named(MachineRequest::Forget, names, session).await;
        }
        MachineCommand::Follow(Id { id }) => {
            let jid = id.resolve(IdKind::MachineOperation, session).await?;
            operation::follow(jid, session).await?.into()
        }
        MachineCommand::Cancel(Id { id }) => {
            let jid = id.resolve(IdKind::MachineOperation, session).await?;
            operation::run(MachineRequest::Cancel(jid), session).await?.into()
        }
        MachineCommand::List { island, cached } => return list(island, cached, session).await,
        MachineCommand::Providers => return list_providers(session).await,
        MachineCommand::Prune(arguments) => return orphans::prune(arguments, session).await,
        MachineCommand::Record(arguments) => return orphans::record(arguments, session).await,
    };
    show_report(&report, session)
}

/// Runs the operation `request` on the machines `names`, prints its report, and returns the exit
/// code. That is `EXIT_NO_MATCH` if the operation fails because none of them exists.
async fn change_named(
    request: fn(Vec<MinionId>) -> MachineRequest,
    names: Vec<MinionId>,
    session: &mut Session,
) -> Result<u8, CliError> {
    // The list decides only the exit code. A repeated request must still get its first result, and
    // a caller may be allowed to change machines without listing them.
    let list = operation::current_list(session).await;
    let are_all_unknown =
        list.is_ok_and(|list| !list.machines.iter().any(|machine| names.contains(&machine.name)));

    let report = operation::run(request(names), session).await?.into();
    let code = show_report(&report, session)?;
    Ok(if code != 0 && are_all_unknown { EXIT_NO_MATCH } else { code })
}

/// Destroys the machines `names`. Asks first, unless `is_confirmed` is set.
///
/// Fails if the operator declines, or if a request fails.
pub async fn destroy(
    names: Vec<MinionId>,
    is_confirmed: bool,
    session: &mut Session,
) -> Result<Report, CliError> {
    if !is_confirmed {
        confirm(&names, DESTROYED, session)?;
    }
    Ok(operation::run(MachineRequest::Destroy(names), session).await?.into())
}

/// Lists `names`, and asks whether these machines should be `changed`, such as "stopped".
///
/// Fails unless the operator agrees.
pub fn confirm(names: &[MinionId], changed: &str, session: &mut Session) -> Result<(), CliError> {
    for name in names {
        session.screen.note(&format!("  {name}"))?;
    }
    session.confirm(&format!("{} will be {changed}.", plural(names.len(), "machine")))
}

/// Prints each of `errors`, and returns the exit code. Fails if stderr cannot be written.
pub fn show_errors(errors: &[String], session: &mut Session) -> Result<u8, CliError> {
    for error in errors {
        session.screen.error(&one_line(error))?;
    }
    Ok(u8::from(!errors.is_empty()))
}

/// Returns a provider's `message` in a form that is safe to print as one line.
fn one_line(message: &str) -> String {
    sanitize(&message.lines().collect::<Vec<_>>().join(" "))
}

fn show_report(report: &Report, session: &mut Session) -> Result<u8, CliError> {
    session.screen.show(report)?;
    session.show_notices(&report.notes())?;
    show_errors(&report.errors(), session)
}

async fn list(island: Option<String>, cached: bool, session: &mut Session) -> Result<u8, CliError> {
    let mut list = if cached {
        operation::stored_list(session).await?
    } else {
        operation::query(session).await.map_err(suggest_cached)?
    };
    if island.is_some() {
        let MachineList { machines, orphans, .. } = &mut list;
        machines.retain(|machine| machine.island == island);
        orphans.retain(|orphan| {
            machines.iter().any(|machine| machine.id == orphan.id)
                || orphan.instances.iter().any(|instance| instance.island == island)
        });
    }

    // A provider that could not be listed may have machines.
    if list.errors.is_empty() && list.orphans.is_empty() {
        session.screen.show_list(&pages::machine_list(&list), "No machines found.")?;
    } else {
        session.screen.show(&pages::machine_list(&list))?;
    }

    for machine in &list.machines {
        if let Some(error) = &machine.error {
            session.screen.warn(&format!("{}: {}", machine.name, one_line(&error.to_string())))?;
        }
    }
    for orphan in &list.orphans {
        session.screen.warn(&one_line(&orphan.to_string()))?;
    }
    if !list.orphans.is_empty() {
        session.screen.note("To record or remove the orphans, run: saltern machine prune")?;
    }
    show_errors(&list.errors, session)
}

/// Extends an error of `list` that `--cached` avoids, because it needs no operator and no quorum.
fn suggest_cached(mut error: CliError) -> CliError {
    if let CliError::Client(ClientError::Refused { failure }) = &mut error
        && matches!(failure.code, ApiErrorCode::Forbidden | ApiErrorCode::NoQuorum)
    {
        failure.message.push_str("; to see the last listing instead, pass --cached");
    }
    error
}

async fn list_providers(session: &mut Session) -> Result<u8, CliError> {
    let list = operation::query(session).await?;
    session.screen.show(&pages::provider_list(&list.providers))?;
    if list.providers.is_empty() && list.errors.is_empty() {
        let hint = "No providers found. Define them in the pillar `cloud:providers` of a cloud \
                    minion.";
        session.screen.note(hint)?;
    }
    show_errors(&list.errors, session)
}
