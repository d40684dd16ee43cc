//! The hidden subcommand `tree`, which does the work of `saltern migrate assess` and
//! `saltern files test`. The `saltern` program does not link the state engine, so it runs this
//! subcommand and reads the one JSON document that is printed.

use super::call::dir;
use super::{EXIT_USAGE, MinionCliError, SettingsArgs};
use crate::config::load::build_config;
use crate::config::{Config, salt_import};
use crate::grains;
use crate::modules::paths::private_directory;
use crate::modules::{Context, Reference};
use clap::{Args, ValueEnum};
use saltern_sls::{BASE, data};
use saltern_states::testing::{sls_of, test_case_from};
use saltern_states::{AssessmentRequest, Engine, RunLocation, STACK_BYTES, StateSettings, assess};
use saltern_system::clock::SystemClock;
use saltern_system::stdio;
use saltern_wire::migration::{ServedTrees, TestCase};
use saltern_wire::plan::StartupStates;
use saltern_wire::{Decoder, Map, Value, master_options};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;

#[derive(Debug, Args)]
pub(super) struct TreeArgs {
    #[arg(value_enum)]
    task: TreeTask,
    /// The SLS names whose tests are run. Without any, all tests are run.
    sls: Vec<String>,
    #[arg(long, value_parser = dir)]
    file_root: Vec<PathBuf>,
    #[arg(long, value_parser = dir)]
    pillar_root: Vec<PathBuf>,
    /// The environment under which the given directories are served.
    #[arg(long)]
    saltenv: Option<String>,
    /// A YAML file that maps minion ids to their grains.
    #[arg(long)]
    grains: Option<PathBuf>,
    /// Salt's configuration directory, whose minion files are read. All environments are assessed.
    #[arg(long, value_name = "DIR")]
    salt_config: Option<PathBuf>,
    /// A JSON file with the trees and options of the master in that directory.
    #[arg(long, value_name = "FILE", requires = "salt_config")]
    served: Option<PathBuf>,
    /// The major release of Salt that the installation runs.
    #[arg(long)]
    salt_version: Option<u64>,
    #[command(flatten)]
    settings: SettingsArgs,
}

/// The work to do on the state tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum TreeTask {
    Assess,
    AssessAgainstSalt,
    TestRendering,
    TestHere,
    TestThrowaway,
}

/// Runs the task on a thread with a stack large enough for rendering, and prints the JSON result.
pub(super) fn run(args: TreeArgs, reference: Reference) -> Result<ExitCode, MinionCliError> {
    let thread = std::thread::Builder::new()
        .stack_size(STACK_BYTES)
        .spawn(move || args.run_task(reference))
        .map_err(MinionCliError::other)?;
    let document = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    stdio::print_line(document).map_err(MinionCliError::other)?;
    Ok(ExitCode::SUCCESS)
}

impl TreeArgs {
    /// Assesses the state tree or runs its tests, as `self.task` selects, and returns the result as
    /// JSON. An assessment reports whether each minion will behave as it does under Salt.
    fn run_task(&self, reference: Reference) -> Result<Value, MinionCliError> {
        let (config, installation) = match &self.salt_config {
            Some(dir) => {
                self.load_installation(dir).map(|(config, found)| (config, Some(found)))?
            }
            None => (self.load_directories()?, None),
        };
        let facts = grains::host_facts();
        let id = config.current_id(|| facts.clone());
        let grains = Arc::new(grains::merge_layers(&id, &facts, &config.grains, &Map::new()));

        let clock = Arc::new(SystemClock::new());
        let context = Context {
            id,
            grains,
            clock,
            output_bytes_max: config.output_bytes_max,
            job: None,
            reference,
        };

        // No master is contacted.
        let mut settings = StateSettings { local: true, ..config.states };
        settings.options.extend(self.saltenv.clone().map(|name| ("saltenv".into(), name.into())));

        let scratch = private_directory().map_err(MinionCliError::other)?;
        if !matches!(self.task, TreeTask::Assess | TreeTask::AssessAgainstSalt) {
            settings.options.shift_remove("master");
            return Ok(json!(self.run_tests(&context, &settings, scratch.path())?));
        }

        // Assess the tree for each minion in the grains file, or else for this host alone.
        let minions = match &self.grains {
            Some(path) => read_minion_grains(path).map_err(|reason| MinionCliError {
                message: format!("cannot use the grains file {}: {reason}", path.display()),
                code: EXIT_USAGE,
            })?,
            None => BTreeMap::from([(context.id.to_string(), Some(Map::new()))]),
        };

        let request = AssessmentRequest {
            minions,
            installation,
            has_masters: self.salt_config.is_none() || self.served.is_some(),
            salt_release: self.salt_version,
            against_salt: self.task == TreeTask::AssessAgainstSalt,
        };
        Ok(json!(
            assess(&context, settings, scratch.path(), request).map_err(MinionCliError::other)?
        ))
    }

    /// Returns this host's configuration with the directories of the command line as its roots,
    /// both as `base` and as the requested environment.
    fn load_directories(&self) -> Result<Config, MinionCliError> {
        let mut config = self.settings.clone().load()?;
        let environments = BTreeSet::from([BASE, self.saltenv.as_deref().unwrap_or(BASE)]);
        let roots = |dirs: &[PathBuf]| {
            environments.iter().map(|name| (name.to_string(), dirs.to_vec())).collect::<Vec<_>>()
        };

        config.states.file_roots = roots(&self.file_root);
        config.states.pillar_roots = roots(&self.pillar_root);
        config.states.git = saltern_states::GitSettings::default();
        config.states.options.retain(|key, _| !["saltenv", "pillarenv"].contains(&key.as_str()));
        Ok(config)
    }

    /// Returns the configuration of a minion of the Salt installation in `dir`, with the trees and
    /// options that its master serves. Also returns those, with the findings about both programs.
    fn load_installation(&self, dir: &Path) -> Result<(Config, ServedTrees), MinionCliError> {
        let imported = salt_import::read(dir).map_err(MinionCliError::config)?;
        let mut keys = imported.keys;

        // The static grains of the master's host say nothing about the minions in the grains file.
        if self.served.is_some() && self.grains.is_some() {
            keys.grains = None;
        }

        // Saltern's own configuration only says how to run stock Salt.
        let own = self.settings.clone().load()?;
        let mut config = build_config(keys, &grains::hostname()).map_err(MinionCliError::config)?;
        let settings = &mut config.states;
        settings.salt.process = own.states.salt.process;

        let mut served = ServedTrees::default();
        if let Some(path) = &self.served {
            let text = std::fs::read(path).map_err(MinionCliError::other)?;
            served = Decoder::ANSWER.json(&text).map_err(MinionCliError::other)?;
            settings.file_roots = served.file_roots.clone().into_iter().collect();
            settings.pillar_roots = served.pillar_roots.clone().into_iter().collect();
            settings.file_link_targets.clone_from(&served.file_link_targets);
            settings.pillar_link_targets.clone_from(&served.pillar_link_targets);
            settings.ignored_files.clone_from(&served.ignored_files);

            // The master's options replace the minion's, except for the minion's `pillarenv`.
            master_options::adopt(&mut settings.options, &served.options);
            for (name, value) in &served.options {
                if name != "pillarenv" || !settings.options.contains_key(name) {
                    settings.options.insert(name.clone(), value.clone());
                }
            }
        }

        if let Some(StartupStates::Sls(names)) = &config.startup.states {
            served.startup_sls = names.split(',').map(Into::into).collect();
        }

        imported.conversion.add_to_assessment(saltern_salt_config::Role::Minion, &mut served);
        Ok((config, served))
    }

    /// Runs the `*.test.yaml` files of the selected SLS names, or all of them if none is selected.
    /// Returns the result of each test case. `scratch` is a temporary directory.
    ///
    /// Fails if the tests would change a host that has `shadow: true`, if the test files cannot be
    /// listed, or if a temporary overlay of `/` is needed but cannot be set up.
    fn run_tests(
        &self,
        context: &Context,
        settings: &StateSettings,
        scratch: &Path,
    ) -> Result<Vec<TestCase>, MinionCliError> {
        if self.task == TreeTask::TestHere && settings.salt.shadow {
            return Err(MinionCliError::config(
                "cannot use --here: it would change this host, whose minion has `shadow: true`; \
                 run the tests without --here",
            ));
        }

        let engine = Engine::new(context.clone(), settings.clone(), scratch.into());
        let files = engine.test_files(BASE).map_err(MinionCliError::other)?;
        let mut cases = Vec::new();

        // An SLS that was selected by name but has no test file counts as a failed case.
        for sls in self.sls.iter().filter(|sls| !files.iter().any(|path| sls_of(path) == **sls)) {
            cases.push(test_case_from(
                sls,
                "has a test file",
                Err("no *.test.yaml file found next to this SLS".into()),
            ));
        }

        // Run each selected file. With `TestThrowaway`, a test that needs a host gets a temporary
        // overlay of the root file system.
        for path in
            files.iter().filter(|path| self.sls.is_empty() || self.sls.contains(&sls_of(path)))
        {
            cases.extend(match engine.test_file(BASE, path) {
                Err(error) => {
                    vec![test_case_from(path, "is a valid test file", Err(error.to_string()))]
                }
                Ok(test) if self.task == TreeTask::TestThrowaway && test.needs_host() => {
                    self.test_on_throwaway_root(&sls_of(path), scratch).map_err(|reason| {
                        MinionCliError::other(format!(
                            "cannot create a temporary root file system for the test: {reason}; \
                             run as root on a host with overlayfs, or pass --render-only or \
                             --here"
                        ))
                    })?
                }
                Ok(test) => test.run(
                    context.clone(),
                    settings.clone(),
                    RunLocation::local(scratch.into()),
                    self.task == TreeTask::TestHere,
                ),
            });
        }

        Ok(cases)
    }

    /// Runs the tests of `sls` in a child process whose root is a temporary overlay of `/`, and
    /// returns the test cases. The overlay and all processes that the tests start disappear when
    /// the child exits.
    ///
    /// Fails if the child cannot be started or prints no results. In the second case the error
    /// holds the child's standard error.
    fn test_on_throwaway_root(&self, sls: &str, scratch: &Path) -> std::io::Result<Vec<TestCase>> {
        // In new namespaces, the script mounts the overlay and then runs this program inside it.
        let mut command = Command::new("unshare");
        command.args([
            "--mount",
            "--pid",
            "--ipc",
            "--uts",
            "--kill-child",
            "--mount-proc",
            "sh",
            "-c",
            include_str!("throwaway.sh"),
            "-",
        ]);

        command
            .arg(scratch)
            .arg(std::env::current_exe()?)
            .args(["tree", "test-here"])
            .env("SALTERN_MINION_SHADOW", "false");

        // Pass the roots and the configuration file on to the child.
        let config =
            Vec::from_iter(self.settings.config.as_ref().map(std::path::absolute).transpose()?);
        for (flag, paths) in [
            ("--file-root", &self.file_root),
            ("--pillar-root", &self.pillar_root),
            ("--config", &config),
        ] {
            command.args(paths.iter().flat_map(|path| [flag.as_ref(), path.as_os_str()]));
        }

        let output = command.args(["--", sls]).stdin(Stdio::null()).output()?;
        let stderr = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
        Decoder::ANSWER.json(&output.stdout).map_err(|_| std::io::Error::other(stderr))
    }
}

/// Reads a YAML file that maps minion ids to the grains that they have in Salt. A minion that did
/// not return has `None`.
///
/// Fails if the file cannot be read, names no minion, or has another entry that is not a mapping.
fn read_minion_grains(path: &Path) -> Result<BTreeMap<String, Option<Map>>, String> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
    let document = data::to_json(&data::load(&text, true).map_err(|error| error.to_string())?);

    let minions = document.as_object().filter(|minions| !minions.is_empty());
    let minions =
        minions.ok_or("it lists no minions; write `ID: {GRAIN: VALUE}` for each minion")?;
    let entry = |(id, grains): (&String, &Value)| match grains.as_object() {
        Some(grains) => Ok((id.clone(), Some(grains.clone()))),
        None if grains.as_str().is_some_and(|text| text.starts_with("Minion did not return")) => {
            Ok((id.clone(), None))
        }
        None => {
            Err(format!("the entry of minion '{id}' is not a mapping of grains; fix or remove it"))
        }
    };
    minions.iter().map(entry).collect()
}
