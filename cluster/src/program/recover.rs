//! `saltern-master recover`. The subcommands `plan` and `apply` recover a cluster that has lost a
//! majority of its masters, and `skip` gets a master past a poisonous log entry.

use super::MasterCliError;
use super::owner::CommandInputs;
use super::root_key::ExistingRootKey;
use saltern_config::Config;
use saltern_members::recover::{RecoveryPlan, SurvivorReport, apply, report};
use saltern_store::kv::Engine;
use saltern_store::kv::rocks::RocksEngine;
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_system::disk::SystemDisk;
use saltern_system::stdio;
use saltern_wire::ClusterId;
use saltern_wire::files::TreeKind;
use std::path::PathBuf;
use std::sync::Arc;

/// The subcommands of `saltern-master recover`.
#[derive(Debug, clap::Subcommand)]
pub enum RecoverCommand {
    /// Show which surviving master to recover from and what would be lost, without changing
    /// anything
    #[command(after_help = "Stop the master and run this command on every surviving master. Each \
                            prints a line that begins with `report`. To compare the survivors, \
                            run it again on one of them and pass each of the other lines with \
                            --report.\n\n\
                            Examples:\n  saltern-master recover plan\n  saltern-master recover \
                            plan --report '{\"cluster\":…}'")]
    Plan {
        /// The report line that another surviving master printed; repeat the option for each one
        #[arg(long = "report", value_name = "LINE")]
        reports: Vec<String>,
    },
    /// Make this master the cluster's only voter, keeping its data; the other masters must join
    /// again
    #[command(after_help = "Run `saltern-master recover plan` first, to see what would be lost. \
                            If this command fails, it is safe to run it again.\n\n\
                            Example:\n  saltern-master recover apply --confirm CLUSTER-ID \
                            --root-key /media/safe/saltern.root")]
    Apply {
        /// The cluster's id, as `recover plan` shows it
        #[arg(long, value_name = "CLUSTER-ID")]
        confirm: ClusterId,
        /// A copy of another survivor's `repositories` directory, for file revisions that this
        /// master lacks
        #[arg(long, value_name = "COPY", value_parser = copy_of_repositories)]
        repositories: Vec<PathBuf>,
        #[command(flatten)]
        root_key: ExistingRootKey,
    },
    /// Find the log entry that stops this master at every start, and skip it
    #[command(after_help = "Stop the master first. Without --entry, the command only names the \
                            entry. Skip an entry only if it stops a majority of the masters, and \
                            then skip it on each of them. The audit log records it. Exits with 1 \
                            while the log has such an entry.\n\n\
                            Examples:\n  saltern-master recover skip\n  saltern-master recover \
                            skip --entry 4711-9f86d081884c7d65")]
    Skip(super::skip::SkipArguments),
}

/// Parses the path of a copied `repositories` directory. Fails unless it contains a repository.
///
/// A mistyped path must not be taken for an empty copy, because the revisions in the real copy
/// would then be lost.
fn copy_of_repositories(text: &str) -> Result<PathBuf, &'static str> {
    let path = PathBuf::from(text);
    let has_any = TreeKind::ALL.iter().any(|tree| path.join(format!("{tree}.git")).is_dir());
    has_any.then_some(path).ok_or(
        "this directory contains neither files.git nor pillar.git; pass a copy of another master's \
         `repositories` directory",
    )
}

/// Runs a subcommand of `recover` on a blocking thread, prints the result, and returns the exit
/// code.
///
/// Fails if the data directory or another surviving master's report cannot be read, the root key is
/// missing, or the recovery is refused.
pub async fn run(
    config: Config,
    command: RecoverCommand,
    inputs: CommandInputs,
) -> Result<u8, MasterCliError> {
    let work = move || {
        let engine: Arc<dyn Engine> = Arc::new(RocksEngine);
        match command {
            RecoverCommand::Plan { reports } => {
                // Compare this master's report with those of the other survivors. The output ends
                // with this master's report line, for the operator to copy.
                let own_report = report(&config, &engine, &SystemDisk)?;
                let mut text = format!("{own_report}\n");
                let line = own_report.to_line();
                let other_reports = reports
                    .iter()
                    .map(|line| SurvivorReport::parse(line))
                    .collect::<Result<Vec<_>, _>>()?;
                let plan = RecoveryPlan::from_reports(
                    std::iter::once(own_report).chain(other_reports).collect(),
                )?;
                text += &format!("{plan}\n\nreport {line}");
                Ok((text, 0))
            }

            // The root key is the private key of the cluster's CA. The casts below create trait
            // objects.
            RecoverCommand::Apply { confirm, repositories, .. } => {
                let root_key = inputs.root_key.ok_or(MasterCliError::NoInput("root key"))?.key;
                let dependencies =
                    (&SystemDisk as _, &SystemEntropy as _, &SystemClock::new() as _);
                let recovered =
                    apply(&config, confirm, root_key, &repositories, &engine, dependencies)?;
                Ok((recovered.to_string(), 0))
            }
            RecoverCommand::Skip(arguments) => super::skip::run(&config, &engine, &arguments),
        }
    };

    let joined = tokio::task::spawn_blocking(work).await;
    let result: Result<(String, u8), MasterCliError> = joined.map_err(|error| {
        MasterCliError::Core(format!(
            "the recovery command was aborted by an internal error: {error}; this is a bug, but \
             it is safe to run the command again; please report the bug"
        ))
    })?;
    let (text, exit_code) = result?;
    stdio::print_line(text)?;
    Ok(exit_code)
}
