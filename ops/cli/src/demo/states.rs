//! A tree is pushed, planned and applied; a file is changed by hand, and its drift is found and
//! mended.
//!
//! Every line with a `$` is run by the real command line. Each minion has a directory that stands
//! for its `/`, and what the states did is counted there.

use super::Voice;
use anyhow::{Context, ensure};
use saltern_lab::fleet::bring_up::Cluster;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};

/// The directory that stands for `/`, within a minion's own.
pub const ROOT: &str = "root";

/// The command takes a while, so that the leader dies within the run.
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

const FILE: &str = "etc/shop.conf";
const WANTED: &str = "port = 8080\nworkers = 4\n";

/// The operator's terminal.
struct Terminal {
    program: PathBuf,
    servers: String,
    dir: PathBuf,
}

/// A plan on its way to the minions.
pub struct States {
    terminal: Terminal,
    roots: Vec<PathBuf>,
    plan: String,
    applying: Option<Child>,
}

impl States {
    /// Pushes the tree and makes the plan.
    pub async fn plan(cluster: &Cluster, voice: &mut Voice) -> anyhow::Result<Self> {
        let fleet = &cluster.fleet;
        let dir = fleet.masters[0].dir.with_file_name("");
        let roots: Vec<PathBuf> =
            fleet.minions.iter().map(|minion| minion.dir.join(ROOT)).collect();
        roots.iter().chain([&dir.join("salt")]).try_for_each(std::fs::create_dir_all)?;
        for (name, text) in
            [("top.sls", "base: {'*': [shop]}\n"), ("shop.sls", SLS), ("shop.conf", WANTED)]
        {
            std::fs::write(dir.join("salt").join(name), text)?;
        }

        let terminal = Terminal {
            program: std::path::absolute(&fleet.binaries().cli)?,
            servers: fleet.server_list(),
            dir,
        };
        terminal.run("files push salt", 0, voice).await?;
        let plan = terminal.run("plan '*'", 0, voice).await?;
        Ok(Self { terminal, roots, plan, applying: None })
    }

    /// Starts to apply the plan, and returns once a minion is in the middle of it.
    pub async fn begin(&mut self, voice: &mut Voice) -> anyhow::Result<()> {
        let applying =
            self.applying.insert(self.terminal.start(&format!("apply {}", self.plan), voice)?);
        while !self.roots.iter().any(|root| root.join(FILE).exists())
            && applying.try_wait()?.is_none()
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Shows what came of the plan, then drift and its repair. Fails unless every state acted once
    /// on every minion.
    pub async fn finish(self, voice: &mut Voice) -> anyhow::Result<()> {
        show(self.applying.context("the plan is being applied")?, 0, voice).await?;
        let read =
            |root: &PathBuf, file| std::fs::read_to_string(root.join(file)).unwrap_or_default();
        for root in &self.roots {
            let is_exact = read(root, FILE) == WANTED && read(root, "reloads").lines().count() == 1;
            ensure!(is_exact, "the plan was not applied exactly once in {}", root.display());
        }

        let edited = self.roots.last().context("there is a minion")?;
        voice.say(&format!("\nOn minion-{}, /{FILE} is edited by hand.", self.roots.len()));
        std::fs::write(edited.join(FILE), WANTED.replace("= 4", "= 64"))?;
        let plan = self.terminal.run("drift '*'", 1, voice).await?;
        self.terminal.run(&format!("apply {plan}"), 0, voice).await?;
        ensure!(read(edited, FILE) == WANTED, "the drift in {} was not mended", edited.display());
        Ok(())
    }
}

impl Terminal {
    fn start(&self, line: &str, voice: &mut Voice) -> anyhow::Result<Child> {
        voice.say(&format!("\n$ saltern {line}"));
        let mut command = Command::new(&self.program);
        command.args(line.split(' ').map(|word| word.trim_matches('\''))).current_dir(&self.dir);
        command.env_clear().env("SALTERN_SERVER", &self.servers).kill_on_drop(true);
        Ok(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
    }

    async fn run(&self, line: &str, code: i32, voice: &mut Voice) -> anyhow::Result<String> {
        show(self.start(line, voice)?, code, voice).await
    }
}

/// Shows what a command prints, which has to end with `code`. Gives its last word: the id of a
/// plan, if it made one.
async fn show(command: Child, code: i32, voice: &mut Voice) -> anyhow::Result<String> {
    let output = command.wait_with_output().await?;
    let data = String::from_utf8_lossy(&output.stdout);
    let notes = String::from_utf8_lossy(&output.stderr);

    // The notes before the last one tell of progress, which is over.
    data.lines().chain(notes.lines().last()).for_each(|line| voice.say(line));
    ensure!(
        output.status.code() == Some(code),
        "the command ended with {}: {notes}",
        output.status
    );
    Ok(notes.split_whitespace().last().unwrap_or_default().to_owned())
}
