//! Runs Munin's plugins as munin-node does, and turns their graphs into series.
//!
//! A plugin that is called with `config` describes its graphs and their fields. Without an
//! argument, it prints a value for each field. [`settings`] reads the user and the environment of
//! each plugin, [`protocol`] parses the two outputs, and [`series`] combines them.
//!
//! The directories are read again for each sample, so a new plugin needs no restart of the minion.

mod cdef;
mod protocol;
mod series;
mod settings;

use crate::config::MuninConfig;
use crate::plugin::{PLUGINS_MAX, Plugin, Runner, StartSlots};
use crate::program::{Account, ProgramError, TIME_LIMIT};
use crate::sample::Reading;
use futures::future::join_all;
use protocol::{Description, Values};
use saltern_wire::io::Clock;
use saltern_wire::limits::SCHEMA_CHANGE_INTERVAL_MS_MIN;
use settings::{Sections, Settings};
use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The time after which a plugin is asked for its description again. The list of a host's series
/// cannot change more often.
const DESCRIPTION_AGE_MAX: Duration = Duration::from_millis(SCHEMA_CHANGE_INTERVAL_MS_MIN);

/// The variables that munin-node sets for every plugin. A plugin's settings override them.
const ENVIRONMENT: [(&str, &str); 5] = [
    ("MUNIN_LIBDIR", "/usr/share/munin"),
    ("MUNIN_VERSION", "2.0"),
    ("MUNIN_CAP_MULTIGRAPH", "1"),
    ("MUNIN_MASTER_IP", "-"),
    ("MUNIN_DEBUG", "0"),
];

/// The endings of files that editors and package managers leave behind.
const LEFTOVER_SUFFIXES: &str =
    "~ .bak .swp .dpkg-dist .dpkg-new .dpkg-old .dpkg-tmp .rpmnew .rpmsave .ucf-dist .ucf-old";

/// All Munin plugins of the host.
pub(crate) struct MuninPlugins {
    config: MuninConfig,
    clock: Arc<dyn Clock>,
    /// The plugins by name, each with the settings with which it was created.
    runners: BTreeMap<String, (Settings, Runner<MuninPlugin>)>,
}

impl MuninPlugins {
    pub fn new(config: MuninConfig, clock: Arc<dyn Clock>) -> Self {
        Self { config, clock, runners: BTreeMap::new() }
    }

    /// Runs the plugins that are in the directory now, and waits for them for at most `wait`.
    pub async fn read(&mut self, slots: &StartSlots, wait: Option<Duration>) -> Vec<Reading> {
        let mut readings = Vec::new();
        if let Err(problem) = self.discover() {
            readings.push(Reading::failed("munin plugins", problem));
        }

        let mut pending = Vec::new();
        for (_, runner) in self.runners.values_mut() {
            pending.push(runner.read(slots, wait));
        }
        readings.extend(join_all(pending).await);
        readings
    }

    /// Brings `runners` up to date with the directories. Fails with a message for the operator if
    /// some or all plugins cannot run.
    fn discover(&mut self) -> Result<(), String> {
        let mut previous = std::mem::take(&mut self.runners);

        let dir = &self.config.plugin_dir;
        let mut names = list_files(dir).map_err(|error| {
            format!(
                "cannot list {dir:?}: {error}; create it, or change statistics_munin_plugin_dir"
            )
        })?;
        names.retain(|name| is_plugin(&dir.join(name)));
        let sections = Sections::load(&self.config.config_dir)?;

        for name in names.iter().take(PLUGINS_MAX) {
            let settings = sections.settings_of(name);
            let unchanged = previous.remove(name).filter(|(known, _)| *known == settings);
            let entry = unchanged.unwrap_or_else(|| {
                let plugin = MuninPlugin {
                    name: name.clone(),
                    path: dir.join(name),
                    settings: settings.clone(),
                    state_dir: self.config.state_dir.clone(),
                    clock: Arc::clone(&self.clock),
                    description: None,
                    previous: None,
                };
                (settings, Runner::new(plugin))
            });
            self.runners.insert(name.clone(), entry);
        }

        if names.len() > PLUGINS_MAX {
            return Err(format!(
                "{dir:?} has {} plugins, but only the first {PLUGINS_MAX} run; remove some",
                names.len()
            ));
        }
        Ok(())
    }
}

/// One plugin, with what is remembered between its runs.
struct MuninPlugin {
    name: String,
    path: PathBuf,
    settings: Settings,
    state_dir: PathBuf,
    clock: Arc<dyn Clock>,
    /// The output of `config`, with its time on the monotonic clock.
    description: Option<(Duration, Description)>,
    /// The values of the previous run, with their time on the monotonic clock.
    previous: Option<(Duration, Values)>,
}

/// The reason why a plugin has no values.
#[derive(Debug, thiserror::Error)]
enum MuninError {
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error("cannot create {path:?}: {cause}; change statistics_munin_state_dir")]
    StateDir { path: PathBuf, cause: io::Error },
    /// The plugin's settings are invalid, or it has failed. Contains the message.
    #[error("{0}")]
    Failed(String),
}

impl Plugin for MuninPlugin {
    async fn run(&mut self) -> Reading {
        let mut reading = Reading::new(format!("munin plugin {:?}", self.name));
        if let Err(error) = self.measure(&mut reading).await {
            reading.report(error);
        }
        reading
    }
}

impl MuninPlugin {
    async fn measure(&mut self, reading: &mut Reading) -> Result<(), MuninError> {
        if let Some(problem) = &self.settings.problem {
            return Err(MuninError::Failed(problem.clone()));
        }
        let groups = self.settings.groups.as_deref().unwrap_or_default();
        let account = Account::find(self.settings.user.as_deref(), groups).await?;

        // After a failure, the description is not put back, so the next run asks for it again.
        let now = self.clock.monotonic();
        let is_recent = |time: Duration| now.saturating_sub(time) < DESCRIPTION_AGE_MAX;
        let (described, description) = match self.description.take() {
            Some((time, description)) if is_recent(time) => (time, description),
            _ => {
                let text = self.call(&account, Some("config")).await?;
                (now, Description::parse(&self.name, &text, self.settings.host_name.as_deref()))
            }
        };

        let text = self.call(&account, None).await?;
        let fetched = self.clock.monotonic();
        let values = Values::parse(&self.name, &text);
        for problem in description.problem.iter().chain(&values.problem) {
            reading.report(problem);
        }

        let previous = self.previous.as_ref();
        let previous = previous.map(|(time, values)| (fetched.saturating_sub(*time), values));
        series::add(&description, &values, previous, reading);

        // A value without a description means that the plugin has found a new device or the like.
        if description.problem.is_none() && description.covers(&values) {
            self.description = Some((described, description));
        }
        self.previous = Some((fetched, values));
        Ok(())
    }

    /// Runs the plugin with `argument`, and returns its standard output. Fails unless it exits
    /// with 0.
    async fn call(&self, account: &Account, argument: Option<&str>) -> Result<String, MuninError> {
        let state_dir = self.state_dir.join(&account.name);
        create_state_dir(&self.state_dir, &state_dir, account)
            .map_err(|cause| MuninError::StateDir { path: state_dir.clone(), cause })?;

        // In the setting `command`, `%c` stands for the plugin with its argument.
        let mut words = Vec::new();
        for word in self.settings.command.as_deref().unwrap_or("%c").split_whitespace() {
            if word == "%c" {
                words.push(self.path.to_string_lossy().into_owned());
                words.extend(argument.map(str::to_owned));
            } else {
                words.push(word.to_owned());
            }
        }

        let mut variables =
            BTreeMap::from(ENVIRONMENT.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let state_dir = state_dir.to_string_lossy().into_owned();
        variables.insert("MUNIN_STATEFILE".into(), format!("{state_dir}/{}-", self.name));
        variables.insert("MUNIN_PLUGSTATE".into(), state_dir);
        variables.extend(self.settings.environment.clone());

        // The settings do not accept an empty command.
        account.check_program(&words[0])?;
        account.check_program(&self.path.to_string_lossy())?;
        let mut command = account.command(&words[0], &variables);
        command.args(&words[1..]);

        let time_limit = self.settings.timeout.unwrap_or(TIME_LIMIT).min(TIME_LIMIT);
        let output = account.run(command, time_limit).await?;
        if !output.status.success() {
            return Err(MuninError::Failed(output.describe_failure()));
        }
        Ok(output.stdout)
    }
}

/// Creates `dir` inside `parent` for the plugins of `account`, unless it exists.
fn create_state_dir(parent: &Path, dir: &Path, account: &Account) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }

    // The minion's umask would keep other users out of the parent.
    if !parent.is_dir() {
        std::fs::create_dir_all(parent)?;
        std::fs::set_permissions(parent, Permissions::from_mode(0o755))?;
    }
    std::fs::create_dir_all(dir)?;
    if rustix::process::geteuid().is_root() {
        std::os::unix::fs::lchown(dir, Some(account.uid), Some(account.gid))?;
    }
    Ok(())
}

/// Returns the sorted names in `dir`, without hidden files and leftovers.
fn list_files(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let is_leftover = LEFTOVER_SUFFIXES.split(' ').any(|suffix| name.ends_with(suffix));
        if !is_leftover && !name.starts_with(['.', '#']) {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

/// Returns whether `path` is an executable file. A broken link also counts, so that it is reported.
fn is_plugin(path: &Path) -> bool {
    match path.metadata() {
        Ok(metadata) => metadata.is_file() && metadata.permissions().mode() & 0o111 != 0,
        Err(_) => true,
    }
}
