//! The part of the demo that shows Salt states. It pushes a state tree, plans it and applies the
//! plan. It then edits a managed file by hand, and shows that the drift is detected and fixed.
//!
//! Every printed line that begins with `$` is run with the real `saltern` program. Each minion uses
//! a directory of its own in place of `/`, and the demo checks the effects of the states there.

use super::DemoNarrator;
use anyhow::{Context, ensure};
use saltern_fleet::bring_up::Cluster;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};

/// The name of the subdirectory of a minion's directory that its states use in place of `/`.
pub const ROOT: &str = "root";

/// The demo's state file. Its command sleeps for a second, so that the leader is killed while the
/// states are still running.
const SLS: &str = "\
/etc/shop.conf:
  file.managed:
    - source: salt://shop.conf
    - makedirs: True

reload:
  cmd.run:
    - name: sleep 1; date >> reloads
    - cwd: {{ opts.state_root }}
    - onchanges:
      - file: /etc/shop.conf
";

/// The test file of the demo's state. A rollout runs its checks on each minion that it has changed.
const HEALTH_CHECKS: &str = "\
check:
  - cmd.run: sh $SALTERN_FLEET_DIR/root/shop-health
";

/// The file that the states manage, relative to a minion's [`ROOT`].
pub(super) const CONFIG_FILE: &str = "etc/shop.conf";
/// The content that the states give the managed file.
pub(super) const DESIRED_CONFIG: &str = "port = 8080\nworkers = 4\n";

/// A stand-in for the operator's terminal, which runs `saltern` commands against the demo's
/// cluster.
pub(super) struct Terminal {
    program: PathBuf,
    /// The masters' addresses, in the format of `SALTERN_SERVER`.
    servers: String,
    dir: PathBuf,
}

/// The progress of the states demo, from making the plan to verifying that it was applied.
pub struct StatesDemo {
    terminal: Terminal,
    /// The directory that each minion uses in place of `/`.
    roots: Vec<PathBuf>,
    /// The id of the plan: the stored dry run that `saltern apply` executes.
    plan: String,
    /// The running `saltern apply` process, once it has been started.
    applying: Option<Child>,
}

impl StatesDemo {
    /// Writes the demo's state tree, pushes it to the masters and makes a plan for all minions.
    ///
    /// Fails if the tree cannot be written or a `saltern` command fails.
    pub(crate) async fn plan(
        cluster: &Cluster,
        narrator: &mut DemoNarrator,
    ) -> anyhow::Result<Self> {
        let fleet = &cluster.fleet;
        let dir = fleet.masters[0].dir.with_file_name("");
        let roots: Vec<PathBuf> =
            fleet.minions.iter().map(|minion| minion.dir.join(ROOT)).collect();

        // Create the minions' root directories and the state tree.
        for root in &roots {
            std::fs::create_dir_all(root)?;
        }
        std::fs::create_dir_all(dir.join("salt"))?;
        for (name, text) in [
            ("top.sls", "base: {'*': [shop]}\n"),
            ("shop.sls", SLS),
            ("shop.test.yaml", HEALTH_CHECKS),
            ("shop.conf", DESIRED_CONFIG),
        ] {
            std::fs::write(dir.join("salt").join(name), text)?;
        }

        let terminal = Terminal::of(cluster)?;
        terminal.run("files push salt", 0, narrator).await?;
        let plan = terminal.run("plan '*'", 0, narrator).await?;
        Ok(Self { terminal, roots, plan, applying: None })
    }

    /// Starts `saltern apply` in the background. Returns once a minion has written the managed file
    /// and is therefore in the middle of the run, or once the command has exited.
    ///
    /// Fails if the command cannot be started or polled.
    pub(crate) async fn start_applying(
        &mut self,
        narrator: &mut DemoNarrator,
    ) -> anyhow::Result<()> {
        let applying =
            self.applying.insert(self.terminal.start(&format!("apply {}", self.plan), narrator)?);
        while !self.roots.iter().any(|root| root.join(CONFIG_FILE).exists())
            && applying.try_wait()?.is_none()
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Waits for `saltern apply` and prints its output. Then edits the managed file on one minion,
    /// and shows that the drift is detected and fixed.
    ///
    /// Fails if a command exits with an unexpected code, a state did not run exactly once on every
    /// minion, or the drift was not fixed.
    pub(crate) async fn finish(self, narrator: &mut DemoNarrator) -> anyhow::Result<()> {
        let (exit_success, exit_drift_found) = (0, 1);
        let applying =
            self.applying.context("the demo did not start applying its plan; this is a bug")?;
        wait_and_print_output(applying, exit_success, narrator).await?;

        // Each run of the `reload` state appends one line to the file `reloads`.
        let read =
            |root: &PathBuf, file| std::fs::read_to_string(root.join(file)).unwrap_or_default();
        for root in &self.roots {
            let is_exact = read(root, CONFIG_FILE) == DESIRED_CONFIG
                && read(root, "reloads").lines().count() == 1;
            ensure!(
                is_exact,
                "demo check failed: the plan was not applied exactly once in {}; this is a bug",
                root.display()
            );
        }

        // Cause drift on the last minion. `saltern plan --drift` then exits with 1 and makes a plan
        // to fix it.
        let edited = self.roots.last().context("the demo cluster has no minions; this is a bug")?;
        narrator.print_line(&format!(
            "\nNow /{CONFIG_FILE} is edited by hand on minion-{}.",
            self.roots.len()
        ));
        std::fs::write(edited.join(CONFIG_FILE), DESIRED_CONFIG.replace("= 4", "= 64"))?;
        let plan = self.terminal.run("plan --drift '*'", exit_drift_found, narrator).await?;
        self.terminal.run(&format!("apply {plan}"), exit_success, narrator).await?;
        ensure!(
            read(edited, CONFIG_FILE) == DESIRED_CONFIG,
            "demo check failed: applying the plan did not fix the drift in {}; this is a bug",
            edited.display()
        );
        Ok(())
    }
}

impl Terminal {
    /// Creates a terminal whose working directory is that of the demo.
    pub(super) fn of(cluster: &Cluster) -> anyhow::Result<Self> {
        let fleet = &cluster.fleet;
        Ok(Self {
            program: std::path::absolute(&fleet.binaries().cli)?,
            servers: fleet.server_list(),
            dir: fleet.masters[0].dir.with_file_name(""),
        })
    }

    /// Prints `saltern <line>` as if it had been typed, and starts that command with piped output.
    pub(super) fn start(&self, line: &str, narrator: &mut DemoNarrator) -> anyhow::Result<Child> {
        narrator.print_line(&format!("\n$ saltern {line}"));
        let mut command = Command::new(&self.program);
        command.args(line.split(' ').map(|word| word.trim_matches('\''))).current_dir(&self.dir);
        command.env_clear().env("SALTERN_SERVER", &self.servers).kill_on_drop(true);
        Ok(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
    }

    /// Runs `saltern <line>`, prints its output and checks that it exits with `exit_code`. Returns
    /// the id of the plan, if the command made one.
    pub(super) async fn run(
        &self,
        line: &str,
        exit_code: i32,
        narrator: &mut DemoNarrator,
    ) -> anyhow::Result<String> {
        wait_and_print_output(self.start(line, narrator)?, exit_code, narrator).await
    }
}

/// Waits for `command`, prints its output, and fails unless it exits with `exit_code`. Returns the
/// last word on its stderr, which is the plan id if the command made a plan.
pub(super) async fn wait_and_print_output(
    command: Child,
    exit_code: i32,
    narrator: &mut DemoNarrator,
) -> anyhow::Result<String> {
    let output = command.wait_with_output().await?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);

    // Print only the last line of stderr. The earlier lines are outdated progress messages.
    for line in stdout.lines().chain(stderr.lines().last()) {
        narrator.print_line(line);
    }

    ensure!(
        output.status.code() == Some(exit_code),
        "a `saltern` command in the demo exited unexpectedly ({}): {stderr}",
        output.status
    );
    Ok(stderr.split_whitespace().last().unwrap_or_default().to_owned())
}
