//! The [`Prober`] of a real host. It keeps nothing in memory, so any process can take over a run.

use super::baseline::{Baseline, RestartMarker};
use super::process::{self, Launch, find_agent};
use super::program;
use super::question::Question;
use super::systemd::Service;
use super::units::GuardUnits;
use crate::config::keys::MinionKeys;
use crate::config::source::SALT_FILES;
use saltern_config_loader::Schema;
use saltern_states::undo::ProbeFailure::{self, Busy, Failed};
use saltern_states::undo::{Prober, StepOutcome, unconfirmed_run};
use saltern_states::upgrade::OWN_PROGRAM;
use saltern_system::stdio::print_warning;
use std::fmt::Display;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

/// The files in the data directory that identify the minion, and that a running agent never writes.
const IDENTITY_FILES: [&str; 2] = ["minion.key", "minion_id"];

/// The reason for a failed probe on a host without an agent.
const NOT_RUNNING: &str = "the minion is not running";

/// The time that an agent gets to come up by itself, once its configuration is back.
const SELF_START_TIMEOUT: Duration = Duration::from_secs(2);

/// The time for which a repair waits for the agent that it has started. Later probes notice an
/// agent that takes longer.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The time between two looks at an agent that is starting.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The guard's access to the minion that uses one data directory.
pub struct HostProber {
    data_dir: PathBuf,
}

impl HostProber {
    /// Creates the prober for the minion with the data directory `data_dir`, without any I/O.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self { data_dir: data_dir.into() }
    }

    /// Describes the agent as it runs now.
    async fn examine(&self) -> Result<Baseline, ProbeFailure> {
        let pid = find_agent(&self.data_dir).ok_or_else(|| Failed(NOT_RUNNING.into()))?;
        let launch = Launch::of(pid, &self.data_dir).map_err(Failed)?;
        let is_daemon = process::is_child_of_init(pid);
        let service = Service::of(pid).await.map_err(Failed)?;

        // An agent that has just exited would seem to have no service.
        if find_agent(&self.data_dir) != Some(pid) {
            return Err(Failed(NOT_RUNNING.into()));
        }

        let description = Question::Host.ask(&launch).await?;
        description.check_data_dir(&self.data_dir).map_err(Failed)?;

        let jid = unconfirmed_run(&self.data_dir);
        let may_add_units = service.is_some() && rustix::process::geteuid().is_root();
        let units =
            jid.filter(|_| may_add_units).map(|jid| GuardUnits::for_run(jid, &launch.program));
        Ok(Baseline { jid, description, launch, is_daemon, service, units })
    }

    /// Returns how the running agent was started, or `None` if there is none.
    fn current_launch(&self) -> Option<Launch> {
        Launch::of(find_agent(&self.data_dir)?, &self.data_dir).ok()
    }

    /// Stores the baseline, and then sets up everything that it lists.
    async fn set_up(&self) -> Result<(), ProbeFailure> {
        let baseline = self.examine().await?;
        baseline.store().map_err(|error| Failed(format!("cannot write {error}")))?;

        // Otherwise the run would be blamed for an older fault that a cache has hidden.
        drop(Question::ClearCaches.ask(&baseline.launch).await);

        let pointer = baseline.store_pointer();
        warn_if_failed("record the data directory beside the configuration", pointer);
        if let Some(units) = &baseline.units {
            let program = &units.keep_program(&baseline.launch.program);
            warn_if_failed("install its unit for a boot", units.install(program, &self.data_dir));
            warn_if_failed("start its transient unit", units.start(program, &self.data_dir).await);
        }
        Ok(())
    }

    /// Does the work of [`Prober::probe`].
    async fn check(&self) -> Result<(), ProbeFailure> {
        // A run that died before it was armed has changed nothing.
        let Baseline { description, launch, service, .. } = match Baseline::current(&self.data_dir)
        {
            Some(baseline) => baseline,
            None => self.examine().await?,
        };

        // The run may have restarted the agent with other flags.
        let launch = self.current_launch().unwrap_or(launch);
        Question::Handshake(Box::new(description)).ask(&launch).await?;

        if let Some(service) = &service {
            service.check().await.map_err(Failed)?;

            // A slow boot is no reason for an undo, and an agent that is being stopped is no reason
            // for a confirmation. Like busy masters, both extend the period.
            if service.has_job().await {
                return Err(Busy);
            }
        }
        if find_agent(&self.data_dir).is_none() {
            return Err(Failed(NOT_RUNNING.into()));
        }

        // The handshake was not subject to new restrictions of the unit, such as PrivateNetwork.
        if let Some(service) = &service
            && service.is_redefined().await
            && !process::has_session(&self.data_dir).await
        {
            return Err(Failed(format!("{} has changed, and reaches no master", service.name)));
        }
        Ok(())
    }

    /// Does the work of [`Prober::expose_changes`]. Fails if the agent cannot be restarted.
    async fn expose(&self, Baseline { launch, service, .. }: &Baseline) -> Result<(), String> {
        // If the program cannot answer, the next probe reports that.
        drop(Question::ClearCaches.ask(launch).await);

        // A probe runs outside of the unit, so only the agent meets its new restrictions.
        let Some(service) = service else { return Ok(()) };
        service.reload_if_changed().await?;
        if !service.is_redefined().await || find_agent(&self.data_dir).is_none() {
            return Ok(());
        }
        if !service.spares_jobs().await {
            return Err("that would kill its jobs; give the unit `KillMode=process`".into());
        }
        service.restart().await
    }

    /// Does the work of [`Prober::repair`].
    async fn restore(&self, baseline: &Baseline) -> Vec<StepOutcome> {
        let mut steps = Vec::new();
        if let Some(service) = &baseline.service {
            drop(service.reload_if_changed().await);
            steps = service.restore_file_state().await;
        }

        let name = baseline.launch.program.display();
        match program::restore_mode() {
            Ok(false) => {}
            Ok(true) => steps.push(Ok(format!("made {name} executable"))),
            Err(error) => steps.push(Err(format!("{name}, because of an error ({error})"))),
        }

        let mut on_disk = Question::Configuration.ask(&baseline.launch).await;
        if on_disk.is_err() {
            // If this program accepts the configuration, the run has broken the installed one.
            let mut own = baseline.launch.clone();
            own.program = OWN_PROGRAM.into();
            on_disk = Question::Configuration.ask(&own).await;
            steps.extend(on_disk.is_ok().then(|| restore_program(&baseline.launch.program)));
        }

        // No agent can start until a later stage has restored the configuration.
        let Ok(on_disk) = on_disk else { return steps };

        // A resolver also caches failures, which would hide that the undo has helped.
        drop(Question::ClearCaches.ask(&baseline.launch).await);

        let is_running = self.wait_for_agent(SELF_START_TIMEOUT, None).await;
        let started_with = RestartMarker::of(&self.data_dir).read();
        let is_outdated = started_with.is_some_and(|digest| digest != on_disk.digest);

        // An agent with another configuration file does not find the run, and leaves no marker.
        let has_other_settings = baseline.service.is_some()
            && self
                .current_launch()
                .is_some_and(|launch| !launch.has_settings_of(&baseline.launch));
        if is_running && !is_outdated && !has_other_settings {
            return steps;
        }

        let done = if is_running { "restarted" } else { "started" };
        steps.push(match self.restart(baseline, is_running).await {
            Ok(()) => Ok(format!("{done} the minion")),
            Err(error) => Err(format!("the minion could not be {done}: {error}")),
        });
        steps
    }

    /// Starts or restarts the agent, and waits a while for it.
    async fn restart(&self, baseline: &Baseline, is_running: bool) -> Result<(), String> {
        let marker = RestartMarker::of(&self.data_dir);
        let mut replaced = None;
        if let Some(service) = &baseline.service {
            replaced = find_agent(&self.data_dir);
            service.restart().await?;
        } else if is_running {
            // The agent keeps its process id, so this works under any service manager.
            marker.set_outdated().map_err(|error| error.to_string())?;
        } else if baseline.is_daemon {
            // Init adopts the agent when this process exits.
            let mut command = baseline.launch.command("run");
            command.stdin(Stdio::null()).stdout(Stdio::null()).process_group(0);
            command.spawn().map_err(|error| error.to_string())?;
        } else {
            return Err("it is neither a service of systemd nor a daemon".into());
        }

        self.wait_for_agent(START_TIMEOUT, replaced).await;
        Ok(())
    }

    /// Waits up to `timeout` for an agent that is not the process `replaced`, and is not about to
    /// restart itself. Returns whether any agent is running then.
    async fn wait_for_agent(&self, timeout: Duration, replaced: Option<u32>) -> bool {
        let marker = RestartMarker::of(&self.data_dir);
        let started = async {
            while marker.is_outdated()
                || find_agent(&self.data_dir).is_none_or(|pid| Some(pid) == replaced)
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(timeout, started).await.is_ok() || find_agent(&self.data_dir).is_some()
    }
}

impl Prober for HostProber {
    fn arm(&self) -> Result<(), ProbeFailure> {
        // A run that continues after a reboot keeps the baseline from before its first change.
        if Baseline::current(&self.data_dir).is_some() {
            return Ok(());
        }

        self.disarm();
        block_on(self.set_up()).map_err(Failed)?
    }

    fn probe(&self) -> Result<(), ProbeFailure> {
        block_on(self.check()).map_err(Failed)?
    }

    fn expose_changes(&self) {
        let Some(baseline) = Baseline::current(&self.data_dir) else { return };
        let exposed = block_on(self.expose(&baseline)).flatten();
        warn_if_failed("restart the minion with its changed unit", exposed);
    }

    fn essential_files(&self) -> Vec<PathBuf> {
        let mut files = IDENTITY_FILES.map(|name| self.data_dir.join(name)).to_vec();
        let Some(baseline) = Baseline::current(&self.data_dir) else { return files };

        let main_file = baseline.description.config_file;
        let salt_files = SALT_FILES.map(|name| main_file.with_file_name(name));
        files.extend(salt_files.into_iter().filter(|path| path.is_file()));
        files.extend([MinionKeys::drop_in_dir(&main_file), main_file]);
        files.extend(baseline.service.iter().flat_map(Service::files));
        files
    }

    fn repair(&self) -> Vec<StepOutcome> {
        let Some(baseline) = Baseline::current(&self.data_dir) else { return Vec::new() };
        block_on(self.restore(&baseline)).unwrap_or_else(|error| vec![Err(error)])
    }

    fn disarm(&self) {
        warn_if_failed("remove its files", RestartMarker::of(&self.data_dir).remove());
        let Some(baseline) = Baseline::load(&self.data_dir) else { return };

        // The baseline goes last, because it tells the next attempt what to remove.
        let mut removed = Ok(());
        if let Some(units) = &baseline.units {
            removed = units.uninstall();
            warn_if_failed("unload its unit", block_on(units.unload()).flatten());
        }
        warn_if_failed("remove its files", removed.and_then(|()| baseline.remove()));
    }
}

/// Returns whether the agent's unit differs from that of `baseline`. Call this outside of a
/// runtime.
pub(crate) fn is_unit_redefined(baseline: &Baseline) -> bool {
    let Some(service) = &baseline.service else { return false };
    block_on(service.is_redefined()).unwrap_or_default()
}

/// Installs the program of this process as `path`, as a step of an undo.
fn restore_program(path: &Path) -> StepOutcome {
    let name = path.display();
    match program::reinstall(path) {
        Ok(None) => Ok(format!("restored {name}")),
        Ok(Some(copy)) => {
            Ok(format!("restored {name} (its last content is in {})", copy.display()))
        }
        Err(error) => Err(format!("{name}, because of an error ({error})")),
    }
}

/// Runs `work` on a runtime of its own. Fails if that cannot be created.
fn block_on<T>(work: impl Future<Output = T>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    Ok(runtime.map_err(|error| format!("cannot examine the minion: {error}"))?.block_on(work))
}

/// Logs the failure of an `action` without which the run is still guarded. A supervisor has no
/// logger, but its standard error is the minion's log.
fn warn_if_failed(action: &str, result: Result<(), impl Display>) {
    if let Err(error) = result {
        print_warning(format_args!(
            "saltern-minion: the guard of a state run cannot {action}: {error}"
        ));
    }
}
