//! `saltern-master recover plan` and `apply`.

use super::MasterCliError;
use super::owner::Inputs;
use super::root_key::HeldRootKey;
use saltern_config::Config;
use saltern_members::recover::{Plan, Report, apply, report};
use saltern_pubsub::clock::{SystemClock, SystemEntropy};
use saltern_pubsub::disk::SystemDisk;
use saltern_store::kv::Engine;
use saltern_store::kv::rocks::RocksEngine;
use saltern_wire::ClusterId;
use saltern_wire::files::TreeKind;
use std::path::PathBuf;
use std::sync::Arc;

/// The two steps.
#[derive(Debug, clap::Subcommand)]
pub enum RecoverCommand {
    /// Show what this master holds, which survivor to choose and what would be lost; decides
    /// nothing
    #[command(after_help = "Run it on every survivor, with its master stopped, \
                            and carry the lines that begin with `report` to one of\n\
                            them: it compares them.\n\n\
                            Example:\n  saltern-master recover plan --report '{\"cluster\":…}'")]
    Plan {
        /// The line that another survivor printed
        #[arg(long = "report", value_name = "LINE")]
        reports: Vec<String>,
    },
    /// Let this master carry on alone, with everything that it holds; the lost ones are refused
    /// from then on
    #[command(after_help = "Look at `recover plan` first. \
                            Running it again after any failure is harmless.")]
    Apply {
        /// The cluster, as `recover plan` names it
        #[arg(long, value_name = "CLUSTER-ID")]
        confirm: ClusterId,
        /// A copy of the directory `repositories` of another survivor, for revisions of files that
        /// this master lacks
        #[arg(long, value_name = "COPY", value_parser = copy_of_repositories)]
        repositories: Vec<PathBuf>,
        #[command(flatten)]
        root_key: HeldRootKey,
    },
}

/// A mistyped path must not pass for an empty copy: its revisions would be forgotten.
fn copy_of_repositories(text: &str) -> Result<PathBuf, &'static str> {
    let path = PathBuf::from(text);
    let has_any = TreeKind::ALL.iter().any(|tree| path.join(format!("{tree}.git")).is_dir());
    has_any.then_some(path).ok_or("name the directory that holds files.git or pillar.git")
}

/// Carries out a step.
pub async fn run(
    config: Config,
    command: RecoverCommand,
    inputs: Inputs,
) -> Result<u8, MasterCliError> {
    let work = move || {
        let engine: Arc<dyn Engine> = Arc::new(RocksEngine);
        match command {
            RecoverCommand::Plan { reports } => {
                let own = report(&config, &engine, &SystemDisk)?;
                let mut text = format!("{own}\n");
                let line = own.line();
                let others = reports
                    .iter()
                    .map(|line| Report::parse(line))
                    .collect::<Result<Vec<_>, _>>()?;
                let plan = Plan::of(std::iter::once(own).chain(others).collect())?;
                text += &format!("{plan}\n\nreport {line}");
                Ok(text)
            }
            RecoverCommand::Apply { confirm, repositories, .. } => {
                let root_key = inputs.root_key.ok_or(MasterCliError::NoInput("root key"))?.key;
                let edges = (&SystemDisk as _, &SystemEntropy as _, &SystemClock::new() as _);
                Ok(apply(&config, confirm, root_key, &repositories, &engine, edges)?.to_string())
            }
        }
    };

    let done = tokio::task::spawn_blocking(work).await;
    let text: Result<String, MasterCliError> =
        done.map_err(|error| MasterCliError::Core(format!("the command ended early: {error}")))?;
    println!("{}", text?);
    Ok(0)
}
