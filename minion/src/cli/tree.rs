//! The work behind `saltern assess` and `saltern state test`, which link no state engine. Each
//! prints one JSON document.

use super::call::dir;
use super::{EXIT_USAGE, MinionCliError, SettingsArgs};
use crate::grains;
use crate::modules::Context;
use clap::{Args, ValueEnum};
use saltern_pubsub::clock::SystemClock;
use saltern_sls::{BASE, data};
use saltern_states::testing::{case, sls_of};
use saltern_states::{Engine, STACK_BYTES, Site, StateSettings, assess};
use saltern_wire::migration::TestCase;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;

#[derive(Debug, Args)]
pub(super) struct TreeArgs {
    #[arg(value_enum)]
    task: Task,
    /// The SLS whose tests are meant; all without any.
    sls: Vec<String>,
    #[arg(long, value_parser = dir)]
    file_root: Vec<PathBuf>,
    #[arg(long, value_parser = dir)]
    pillar_root: Vec<PathBuf>,
    /// The environment that the directories stand for.
    #[arg(long)]
    saltenv: Option<String>,
    /// A file of grains by minion id.
    #[arg(long)]
    grains: Option<PathBuf>,
    #[command(flatten)]
    settings: SettingsArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Task {
    Assess,
    AssessAgainstSalt,
    TestRendering,
    TestHere,
    TestThrowaway,
}

pub(super) fn run(args: TreeArgs) -> Result<ExitCode, MinionCliError> {
    let thread = std::thread::Builder::new()
        .stack_size(STACK_BYTES)
        .spawn(move || args.work())
        .map_err(MinionCliError::other)?;
    let document = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    writeln!(std::io::stdout(), "{document}").map_err(MinionCliError::other)?;
    Ok(ExitCode::SUCCESS)
}

impl TreeArgs {
    fn work(&self) -> Result<Value, MinionCliError> {
        let config = self.settings.clone().load()?;
        let grains = Arc::new(grains::merged(
            &config.id,
            &grains::host_facts(),
            &config.grains,
            &Map::new(),
        ));

        let clock = Arc::new(SystemClock::new());
        let context = Context {
            id: config.id,
            grains,
            clock,
            output_bytes_max: config.output_bytes_max,
            job: None,
        };

        let environments = BTreeSet::from([BASE, self.saltenv.as_deref().unwrap_or(BASE)]);
        let [file_roots, pillar_roots] = [&self.file_root, &self.pillar_root].map(|dirs| {
            environments.iter().map(|name| (name.to_string(), dirs.clone())).collect::<Vec<_>>()
        });
        let mut settings = StateSettings { local: true, file_roots, pillar_roots, ..config.states };
        settings
            .options
            .retain(|key, _| !["master", "saltenv", "pillarenv"].contains(&key.as_str()));
        settings.options.extend(self.saltenv.clone().map(|name| ("saltenv".into(), name.into())));
        let scratch = tempfile::tempdir().map_err(MinionCliError::other)?;
        if !matches!(self.task, Task::Assess | Task::AssessAgainstSalt) {
            return Ok(json!(self.test(&context, &settings, scratch.path())?));
        }

        let minions = match &self.grains {
            Some(path) => minions(path, &context.grains).map_err(|cause| MinionCliError {
                line: format!("{}: {cause}", path.display()),
                code: EXIT_USAGE,
            })?,
            None => Map::from_iter([(context.id.to_string(), json!(*context.grains))]),
        };

        Ok(json!(
            assess(
                context,
                settings,
                scratch.path().into(),
                &minions,
                self.task == Task::AssessAgainstSalt
            )
            .map_err(MinionCliError::other)?
        ))
    }

    fn test(
        &self,
        context: &Context,
        settings: &StateSettings,
        scratch: &Path,
    ) -> Result<Vec<TestCase>, MinionCliError> {
        if self.task == Task::TestHere && settings.salt.shadow {
            return Err(MinionCliError::config(
                "--here would change a host whose minion has `shadow: true`: leave it out",
            ));
        }

        let reader = Engine::new(context.clone(), settings.clone(), scratch.into());
        let files = reader.test_files(BASE).map_err(MinionCliError::other)?;
        let mut cases = Vec::new();
        for sls in self.sls.iter().filter(|sls| !files.iter().any(|path| sls_of(path) == **sls)) {
            cases.push(case(
                sls,
                "has a test file",
                Err("no *.test.yaml stands beside this SLS".into()),
            ));
        }

        for path in
            files.iter().filter(|path| self.sls.is_empty() || self.sls.contains(&sls_of(path)))
        {
            cases.extend(match reader.test_file(BASE, path) {
                Err(error) => vec![case(path, "is a test", Err(error.to_string()))],
                Ok(test) if self.task == Task::TestThrowaway && test.needs_host() => {
                    self.on_throwaway_root(&sls_of(path), scratch).map_err(|cause| {
                        MinionCliError::other(format!(
                            "no throwaway root: {cause}; \
                             it needs root and overlayfs: see --render-only and --here"
                        ))
                    })?
                }
                Ok(test) => test.run(
                    context.clone(),
                    settings.clone(),
                    Site::local(scratch.into()),
                    self.task == Task::TestHere,
                ),
            });
        }

        Ok(cases)
    }

    /// Runs this program for one test, on an overlay of `/` that ends with it, as do all processes
    /// that it starts.
    fn on_throwaway_root(&self, sls: &str, scratch: &Path) -> std::io::Result<Vec<TestCase>> {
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
        let said = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
        serde_json::from_slice(&output.stdout).map_err(|_| std::io::Error::other(said))
    }
}

/// The minions of a file, each with its grains laid over those of this machine.
fn minions(path: &Path, own: &Map) -> Result<Map, String> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
    let written = data::to_json(&data::load(&text, true).map_err(|error| error.to_string())?);

    let complete = |(id, grains): (&String, &Value)| {
        let grains = grains
            .as_object()
            .ok_or_else(|| format!("'{id}' is no minion with a mapping of grains: remove it"))?;
        Ok((
            id.clone(),
            own.clone()
                .into_iter()
                .chain(grains.clone())
                .chain([("id".into(), json!(id))])
                .collect::<Value>(),
        ))
    };

    let written = written.as_object().filter(|minions| !minions.is_empty());
    written
        .ok_or("it names no minion: write `ID: {GRAIN: VALUE}` for each")?
        .iter()
        .map(complete)
        .collect()
}
