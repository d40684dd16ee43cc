//! `saltern-swarm`: many minions in a few processes.

use crate::{Plan, supervisor, worker, workers_needed};
use anyhow::{Context, ensure};
use clap::Parser;
use saltern_minion::agent::StartError;
use saltern_minion::config::keys::{MinionKeys, OneOrMany};
use saltern_minion::config::{Flags, load};
use saltern_pubsub::zmq::raise_descriptor_limit;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tracing_subscriber::EnvFilter;

/// sysexits.h: a fault of the program itself.
const EXIT_SOFTWARE: u8 = 70;

/// sysexits.h: something is configured wrong.
const EXIT_CONFIG: u8 = 78;

/// Threads of a worker that run its minions.
const WORKER_THREADS: usize = 2;

/// Threads of a worker that wait for its disk: so many minions are in one sync.
const WORKER_BLOCKING_THREADS_MAX: usize = 48;

/// A thread's stack, in bytes: functions of a swarm are small.
const STACK_BYTES: usize = 1024 * 1024;

const AFTER_HELP: &str = "\
Runs many minions on this machine, to see what masters bear: real keys, handshakes, sessions and subscriptions; functions run
inside the swarm and change nothing on the host (test.*, grains.*, status.*; cmd.* is refused).

Their keys wait for an operator: `saltern key accept --all`. All come from one address, so masters need
`connections_per_address_max` at twice the number of minions. Ids are PREFIX-1, PREFIX-2 and so on.

Standard output is one JSON object a line: {\"figures\":…} every --every seconds, {\"event\":…} with --events,
{\"done\":…} for each order. Orders are lines on standard input, or on the unix socket --control:
  stop [HOW-MANY] · start · restart [HOW-MANY] · cut [HOW-MANY] · freeze [HOW-MANY] · thaw · mark NAME · figures · quit
HOW-MANY is a number, a share such as 30%, or all. SIGTERM ends everything.

Example:
  saltern-swarm --count 1000 --master 10.0.0.1,10.0.0.2 --ca-fingerprint SHA256 --data-dir /var/tmp/swarm";

/// Runs many minions on this machine, to see what masters bear.
#[derive(Debug, Clone, Parser)]
#[command(name = "saltern-swarm", version, after_help = AFTER_HELP)]
struct SwarmArgs {
    /// How many minions
    #[arg(long)]
    count: usize,
    /// Processes that run them [default: as many as the limit of open files asks for]
    #[arg(long)]
    workers: Option<usize>,
    /// Where their keys, journals and outboxes are kept
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// How their ids begin
    #[arg(long, default_value = "web")]
    prefix: String,
    /// How many are started a second
    #[arg(long, default_value_t = 500)]
    per_second: usize,
    /// Seconds between two lines of figures
    #[arg(long, default_value_t = 1.0)]
    every: f64,
    /// Tells of each minion that begins or ceases to work
    #[arg(long)]
    events: bool,
    /// Run state.*, cp.* and pillar.*, each minion with DIR/ID as its /. Commands and packages act
    /// on this machine
    #[arg(long, value_name = "DIR")]
    roots: Option<PathBuf>,
    /// A unix socket for orders
    #[arg(long)]
    control: Option<PathBuf>,
    /// A minion's configuration file, whose settings all of them have; without one there are only
    /// these flags
    #[arg(short, long)]
    config: Option<PathBuf>,
    /// Masters, comma separated, HOST or HOST:PORT
    #[arg(long, visible_alias = "masters", value_delimiter = ',')]
    master: Vec<String>,
    /// SHA-256 of the cluster CA's key
    #[arg(long)]
    ca_fingerprint: Option<String>,
    /// error, warn, info, debug or trace, or a filter of tracing: of all minions together
    #[arg(short, long, default_value = "error")]
    log_level: String,
    /// The number of the worker that this process is. The swarm starts them; people do not.
    #[arg(long, hide = true)]
    worker: Option<usize>,
}

impl SwarmArgs {
    fn plan(&self) -> anyhow::Result<Plan> {
        let keys = MinionKeys {
            id: Some(self.prefix.clone()),
            master: (!self.master.is_empty()).then(|| OneOrMany::Many(self.master.clone())),
            ca_fingerprint: self.ca_fingerprint.clone(),
            data_dir: Some(self.data_dir.display().to_string()),
            ..MinionKeys::default()
        };

        // Neither the default file nor the environment is read: they belong to the host's own
        // minion.
        let file = self.config.clone().unwrap_or_else(|| "/dev/null".into());
        let config = load(Flags { config: Some(file), keys }, std::iter::empty(), &self.prefix)?;
        ensure!(!config.masters.is_empty(), StartError::NoMaster);
        ensure!(config.ca_fingerprint.is_some(), StartError::NoPin);
        ensure!(
            (0.05..=3600.0).contains(&self.every),
            "--every {}: give 0.05 to 3600 seconds",
            self.every
        );

        let limit = raise_descriptor_limit()?;
        let workers = self.workers.unwrap_or_else(|| workers_needed(self.count, limit));
        let plan = Plan {
            count: self.count,
            workers,
            dir: self.data_dir.clone(),
            prefix: self.prefix.clone(),
            per_second: self.per_second,
            every: Duration::from_secs_f64(self.every),
            events: self.events,
            roots: self.roots.as_ref().map(std::path::absolute).transpose()?,
            config,
        };

        plan.check(limit)?;
        Ok(plan)
    }
}

/// A worker of which one minion's loop has panicked would count a minion that is none: it ends, and
/// the swarm with it.
fn die_of_panics() {
    let say = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        say(panic);
        std::process::exit(i32::from(EXIT_SOFTWARE));
    }));
}

/// The whole program.
pub fn main() -> ExitCode {
    let arguments = SwarmArgs::parse();
    let plan = arguments.plan();
    let code = if plan.is_ok() { EXIT_SOFTWARE } else { EXIT_CONFIG };
    let Err(error) = plan.and_then(|plan| run(plan, arguments)) else { return ExitCode::SUCCESS };
    eprintln!("saltern-swarm: {error}");
    ExitCode::from(code)
}

/// Runs the swarm, or one worker of it.
fn run(plan: Plan, arguments: SwarmArgs) -> anyhow::Result<()> {
    let level = &arguments.log_level;
    let filter = EnvFilter::try_new(level)
        .with_context(|| format!("--log-level {level:?} is no level and no filter"))?;
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .with_target(false)
        .init();

    match arguments.worker {
        Some(number) => {
            die_of_panics();
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(WORKER_THREADS)
                .max_blocking_threads(WORKER_BLOCKING_THREADS_MAX)
                .thread_stack_size(STACK_BYTES)
                .enable_all()
                .build()?;
            let result = runtime.block_on(runtime.spawn(worker::run(plan, number)));
            runtime.shutdown_background();
            result??;
        }
        None => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let words: Vec<_> = std::env::args_os().skip(1).collect();
            let result = runtime.block_on(supervisor::run(
                plan,
                "/proc/self/exe".as_ref(),
                &words,
                arguments.control,
            ));

            // Standard input may never end.
            runtime.shutdown_background();
            result?;
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_flag_is_named_with_its_range() {
        let line = format!(
            "swarm --count 1 --data-dir /nowhere --master m1 --ca-fingerprint {} --every 0",
            "ab".repeat(32)
        );
        let error = SwarmArgs::parse_from(line.split(' ')).plan().map(drop).expect_err("no pause");
        assert_eq!(error.to_string(), "--every 0: give 0.05 to 3600 seconds");
    }
}
