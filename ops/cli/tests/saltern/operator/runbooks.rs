//! Runs the commands of the runbooks, and of the guides to operating masters, in a shell, with the
//! test cluster's names substituted.
//!
//! Commands that need systemd or packages are skipped, and so are those that remove a member or the
//! quorum. The exception is the procedure for replacing a lost master, which runs completely.
//! `jepsen/tests/real/members/recovery.rs` and `membership.rs` cover the other procedures.

use super::{OperatorCluster, POLLS_MAX, describe_output, pause_between_polls};
use crate::markdown::shell_lines;
use anyhow::{Context, ensure};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// The prefixes of the runbook commands that the test runs. All other commands are skipped.
const RUNNABLE_PREFIXES: &[&str] = &[
    "saltern automation export",
    "saltern automation list",
    "saltern status",
    "saltern orchestration list",
    "saltern rollout list",
    "saltern cluster status",
    "saltern cluster forecast",
    "saltern cluster join-token",
    "saltern cluster rotate-secrets --show",
    "saltern audit",
    "saltern cluster drain",
    "saltern cluster undrain",
    "saltern doctor",
    "saltern minion list",
    "saltern minion runs",
    "saltern minion show",
    "saltern package status",
    "saltern key list",
    "saltern key show",
    "saltern key reject",
    "saltern key delete",
    "saltern key accept web-1",
    "saltern job list",
    "saltern config get",
    "saltern config set",
    "saltern backup",
    "saltern run",
    "saltern-master restore",
    "saltern-master check",
    "saltern-minion fingerprint",
    "salt '*' test.ping",
];

/// The how-to guides whose commands are run in addition to those of the runbooks.
const GUIDES: [&str; 6] = [
    "backup.md",
    "install.md",
    "manage-masters.md",
    "multi-region.md",
    "nat-and-load-balancers.md",
    "set-up-a-cluster.md",
];

/// The pages that must run first, in this order, because later ones need their results: a backup,
/// and a data directory restored from it.
const FIRST_PAGES: [&str; 2] = ["backup.md", "restore.md"];

/// The runbook that must run last. It deletes a minion's key and enrols the minion again, after
/// which earlier jobs no longer count it as a target.
const LAST_PAGE: &str = "suspicious-minion.md";

/// Returns the paths of all runbooks and of the [`GUIDES`], in the order in which the test runs
/// them.
fn pages() -> anyhow::Result<Vec<PathBuf>> {
    let site = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    let entries = std::fs::read_dir(site.join("runbook"))?.collect::<Result<Vec<_>, _>>()?;
    let mut pages: Vec<PathBuf> = entries.iter().map(std::fs::DirEntry::path).collect();
    pages.extend(GUIDES.map(|guide| site.join("how-to").join(guide)));

    pages.sort_by_key(|page| {
        let first =
            FIRST_PAGES.iter().position(|first| page.ends_with(first)).unwrap_or(FIRST_PAGES.len());
        (first, page.ends_with(LAST_PAGE), page.clone())
    });
    Ok(pages)
}

/// Returns whether the test runs the command `line`.
fn is_runnable(line: &str) -> bool {
    // The fingerprint in a page belongs to no test minion, and a practice restore would occupy the
    // data directory that the real restore needs. The test must not touch this host's services, nor
    // apply states to it. `jepsen/salt/follow-installation` does both on throwaway machines.
    let excluded = [" --fingerprint ", " --practice", "systemctl ", " state.apply "];
    let is_excluded = excluded.iter().any(|part| line.contains(part));

    !is_excluded && RUNNABLE_PREFIXES.iter().any(|prefix| line.starts_with(prefix))
}

/// A shell that runs runbook commands against the test cluster.
struct RunbookShell<'a> {
    cluster: &'a OperatorCluster,
    /// The directory that replaces the runbooks' backup directory and their offline storage for the
    /// root key.
    dir: PathBuf,
}

impl<'a> RunbookShell<'a> {
    fn new(env: &'a OperatorCluster) -> anyhow::Result<Self> {
        let dir = env.cluster.fleet.masters[0].dir.clone();
        let [_, root_key, _, passphrase] = env.cluster.fleet.root_key_arguments();
        std::fs::copy(root_key, dir.join("saltern.root"))?;
        std::fs::copy(passphrase, dir.join("passphrase"))?;
        Ok(Self { cluster: env, dir })
    }

    /// Rewrites a runbook command for the test cluster by replacing its example names and paths.
    fn translate(&self, line: &str) -> String {
        let dir = self.dir.display().to_string();
        let mut command = line.to_owned();
        for (example, actual) in [
            ("m1", "master-1"),
            ("m2", "master-2"),
            ("m3", "master-3"),
            ("web-1", "minion-1"),
            ("web-*", "minion-*"),
            // Installing a package needs a machine of its own.
            ("pkg.install", "test.arg"),
            // Last, so that no name is replaced inside the directory's path.
            ("/var/backups", dir.as_str()),
            ("/media/safe", dir.as_str()),
        ] {
            command = command.replace(example, actual);
        }

        // The test has no terminal on which to enter the passphrase.
        if command.contains("saltern.root") {
            command += &format!(" --passphrase-file {dir}/passphrase");
        }

        command
    }

    /// Runs `command` with `sh` against the first master. `environment` holds the configuration for
    /// `saltern-master` and `saltern-minion`, which would otherwise read a file on the host.
    fn run(&self, command: &str, environment: &[(String, String)]) -> anyhow::Result<Output> {
        let fleet = &self.cluster.cluster.fleet;
        let programs = fleet.binaries().cli.parent().context("a directory")?.display().to_string();
        let path = format!(
            "{}:{programs}:{}",
            self.dir.display(),
            std::env::var("PATH").unwrap_or_default()
        );
        let server = format!("unix://{}", fleet.masters[0].socket().display());
        let mut shell = Command::new("sh");
        shell
            .args(["-c", command])
            .env("PATH", path)
            .env("SALTERN_SERVER", server)
            .env("NO_COLOR", "1");
        Ok(shell.envs(environment.iter().map(|(name, value)| (name, value))).output()?)
    }
}

/// Returns whether a runbook command worked, judging by its exit code.
///
/// Some queries also work if they exit with 1 or 2: `status` and `doctor` on a busy machine, the
/// forecast of a loss, and an empty list.
fn exited_acceptably(command: &str, code: Option<i32>) -> bool {
    let queries = [
        "saltern status",
        "saltern doctor",
        "saltern cluster forecast",
        "saltern minion list",
        "saltern key list --state",
    ];

    code == Some(0)
        || queries.iter().any(|query| command.starts_with(query)) && matches!(code, Some(1 | 2))
}

/// Runs every runbook command that has one of the runnable prefixes, page by page. Each command is
/// retried for a while, because it may have to wait for an earlier one, such as a minion's
/// re-enrolment.
///
/// Fails if a command never succeeds, or if suspiciously few commands were found.
pub fn check_runbook_commands(env: &OperatorCluster) -> anyhow::Result<()> {
    let shell = RunbookShell::new(env)?;

    // By default, draining a master spreads the moves of its minions to other masters over half a
    // minute. Shorten that.
    shell.run("saltern config set drain_spread_ms 200", &[])?;

    // Commands such as `saltern-master restore` get their own data directories.
    let variable = |name: &str, value: String| (format!("SALTERN_{name}"), value);
    let host_config = [
        variable("MASTER_ID", "restored".into()),
        variable("MASTER_INTERFACE", "127.0.0.1".into()),
        variable("MASTER_DATA_DIR", shell.dir.join("restored").display().to_string()),
        variable("MINION_DATA_DIR", shell.dir.join("minion").display().to_string()),
    ];

    let mut commands_run = 0;
    for page in pages()? {
        let text = std::fs::read_to_string(&page)?;
        for (_, line) in shell_lines(&text).iter().filter(|(_, line)| is_runnable(line)) {
            let command = shell.translate(line);
            let mut output = shell.run(&command, &host_config)?;
            for _ in 0..POLLS_MAX {
                if exited_acceptably(&command, output.status.code()) {
                    break;
                }
                pause_between_polls();
                output = shell.run(&command, &host_config)?;
            }

            ensure!(
                exited_acceptably(&command, output.status.code()),
                "{}: {command}: {}",
                page.display(),
                describe_output(&output)
            );
            commands_run += 1;
        }
    }

    ensure!(commands_run > 60, "only {commands_run} commands of the runbooks were run");
    Ok(())
}

/// Replaces master-3, which the caller has already killed, by following the section "Replace the
/// master" of `master-died.md`.
///
/// Fails if a step fails, or if the cluster does not regain its failure tolerance.
pub fn check_replacing_a_lost_master(env: &mut OperatorCluster) -> anyhow::Result<()> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/runbook/master-died.md");
    let text = std::fs::read_to_string(page)?;
    let procedure = text
        .split("\n## ")
        .find(|section| section.starts_with("Replace the master\n"))
        .context("the runbook no longer has this section")?;

    // Simulate a new machine by giving the old one an empty data directory. Its configuration is
    // passed in environment variables, because the runbook's commands name no file.
    let replacement = &env.cluster.fleet.masters[2];
    #[expect(clippy::disallowed_methods, reason = "this moves a directory")]
    std::fs::rename(replacement.data(), replacement.dir.join("lost"))?;
    let config = std::fs::read_to_string(replacement.config())?;
    let settings = config.lines().filter_map(|line| line.split_once(": "));

    let host_config: Vec<(String, String)> = settings
        .map(|(name, value)| (format!("SALTERN_MASTER_{}", name.to_uppercase()), value.to_owned()))
        .collect();

    // Run the procedure. The test starts the master itself in place of `systemctl`, and pipes the
    // join token to the command at whose prompt an operator would paste it.
    let mut previous_output = String::new();
    let mut steps = Vec::new();
    for (_, line) in &shell_lines(procedure) {
        if line.starts_with("systemctl") {
            env.cluster.fleet.start_master(2)?;
            steps.push("started".to_owned());
            continue;
        }

        let shell = RunbookShell::new(env)?;
        let mut command = shell.translate(line);
        if command == "saltern-master join" {
            command = format!("echo {previous_output} | {command}");
        }

        let output = shell.run(&command, &host_config)?;
        ensure!(output.status.success(), "{command}: {}", describe_output(&output));

        previous_output = String::from_utf8(output.stdout)?.trim().to_owned();
        steps.push(command);
    }

    // The procedure has three commands, and then starts the master.
    ensure!(steps.len() == 4 && steps[3] == "started", "{steps:?}");

    // According to the runbook, the repair is complete once the status shows a quorum and a failure
    // tolerance of 1.
    let shell = RunbookShell::new(env)?;
    let mut status = shell.run("saltern cluster status", &[])?;
    for _ in 0..POLLS_MAX {
        if describe_output(&status).contains("quorum: yes\nfailure tolerance: 1") {
            return Ok(());
        }
        pause_between_polls();
        status = shell.run("saltern cluster status", &[])?;
    }

    anyhow::bail!("the new master does not vote: {}", describe_output(&status))
}
