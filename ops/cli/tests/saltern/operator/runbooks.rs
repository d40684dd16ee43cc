//! The commands of the runbooks, run as a shell does, with the names of this cluster substituted.
//!
//! What is left to the reader is systemd's and the packages', and what takes a quorum or a member
//! away: of that, the procedure for a lost master is told to its end, and `jepsen` has the others
//! (`real/members/recovery.rs`, `real/members/membership.rs`).

use super::{LOOKS_MAX, PAUSE, World, said};
use anyhow::{Context, ensure};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Commands that are run, by their beginnings.
const RUN: [&str; 27] = [
    "saltern cluster status",
    "saltern cluster forecast",
    "saltern cluster join-token",
    "saltern cluster rotate-secrets --show",
    "saltern audit",
    "saltern cluster drain",
    "saltern cluster undrain",
    "saltern doctor",
    "saltern minion list",
    "saltern minion show",
    "saltern key list",
    "saltern key show",
    "saltern key reject",
    "saltern key delete",
    "saltern key accept web-1",
    "saltern job list",
    "saltern job why",
    "saltern config get",
    "saltern config set",
    "saltern snapshot",
    "saltern run",
    "saltern-master restore",
    "saltern-master check",
    "saltern-minion fingerprint",
    "salt-key -L",
    "salt '*' test.ping",
    "salt-run manage.status",
];

/// Pages whose files others need: a backup, and a cluster made of it.
const FIRST: [&str; 3] = ["upgrade.md", "certificate.md", "restore.md"];

/// The page whose minion enrols again: it has another number then, and is none of the targets of
/// jobs before.
const LAST: &str = "suspicious-minion.md";

fn pages() -> anyhow::Result<Vec<PathBuf>> {
    let runbooks = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/runbook");
    let entries = std::fs::read_dir(runbooks)?.collect::<Result<Vec<_>, _>>()?;
    let mut pages: Vec<PathBuf> = entries.iter().map(std::fs::DirEntry::path).collect();
    pages.sort_by_key(|page| {
        let first = FIRST.iter().position(|first| page.ends_with(first)).unwrap_or(FIRST.len());
        (first, page.ends_with(LAST), page.clone())
    });
    Ok(pages)
}

/// The lines of shell in a page.
fn lines(text: &str) -> Vec<&str> {
    let mut inside = false;
    let mut lines = Vec::new();
    for line in text.lines() {
        if line.starts_with("```") {
            inside = line == "```sh";
        } else if inside {
            lines.push(line);
        }
    }
    lines
}

/// What runs the commands of one cluster's runbooks.
struct Shell<'a> {
    world: &'a World,
    /// In the place of the safe and of the directory for backups.
    dir: PathBuf,
    jid: String,
}

impl<'a> Shell<'a> {
    fn new(world: &'a World, jid: &str) -> anyhow::Result<Self> {
        let dir = world.cluster.fleet.masters[0].dir.clone();
        let [_, root_key, _, passphrase] = world.cluster.fleet.root_key();
        std::fs::copy(root_key, dir.join("saltern.root"))?;
        std::fs::copy(passphrase, dir.join("passphrase"))?;
        Ok(Self { world, dir, jid: jid.to_owned() })
    }

    /// A command of the runbook as one of this cluster.
    fn translated(&self, line: &str) -> String {
        let dir = self.dir.display().to_string();
        let mut command = line.replace("20261123000630290107", &self.jid);
        for (theirs, ours) in [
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
            command = command.replace(theirs, ours);
        }

        // There is no terminal to ask on.
        if command.contains("saltern.root") {
            command += &format!(" --passphrase-file {dir}/passphrase");
        }

        command
    }

    /// Runs one. Programs of a host read this host's configuration from `environment`.
    fn run(&self, command: &str, environment: &[(String, String)]) -> anyhow::Result<Output> {
        let fleet = &self.world.cluster.fleet;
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

/// Whether a command did what it is there for. A forecast of a loss, a doctor of a busy machine, an
/// empty list and a grain that no minion here has are answers with codes of their own.
fn is_fine(command: &str, code: Option<i32>) -> bool {
    let looks = [
        "saltern doctor",
        "saltern cluster forecast",
        "saltern minion list",
        "saltern key list --state",
        "saltern run -G",
    ];

    code == Some(0)
        || looks.iter().any(|look| command.starts_with(look)) && matches!(code, Some(1 | 2))
}

/// Every command in [`RUN`], page by page. What has to happen in between (a minion enrols again)
/// may take its time.
pub fn what_the_pages_say_can_be_done(world: &World, jid: &str) -> anyhow::Result<()> {
    let shell = Shell::new(world, jid)?;

    // A drain takes half a minute otherwise, so that minions move gradually.
    shell.run("saltern config set drain_spread_ms 200", &[])?;

    let restored = |name: &str, value: String| (format!("SALTERN_{name}"), value);
    let host = [
        restored("MASTER_ID", "restored".into()),
        restored("MASTER_INTERFACE", "127.0.0.1".into()),
        restored("MASTER_DATA_DIR", shell.dir.join("restored").display().to_string()),
        restored("MINION_DATA_DIR", shell.dir.join("minion").display().to_string()),
    ];

    let mut ran = 0;
    for page in pages()? {
        let text = std::fs::read_to_string(&page)?;
        for line in
            lines(&text).into_iter().filter(|line| RUN.iter().any(|run| line.starts_with(run)))
        {
            let command = shell.translated(line);
            let mut output = shell.run(&command, &host)?;
            for _ in 0..LOOKS_MAX {
                if is_fine(&command, output.status.code()) {
                    break;
                }
                std::thread::sleep(PAUSE);
                output = shell.run(&command, &host)?;
            }

            ensure!(
                is_fine(&command, output.status.code()),
                "{}: {command}: {}",
                page.display(),
                said(&output)
            );
            ran += 1;
        }
    }

    ensure!(ran > 60, "only {ran} commands of the runbooks were run");
    Ok(())
}

/// The page about a master that died, from "its machine is gone for ever" on: the third one is dead
/// already.
pub fn a_lost_master_is_replaced_by_the_runbook(world: &mut World) -> anyhow::Result<()> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/runbook/master-died.md");
    let text = std::fs::read_to_string(page)?;
    let (_, procedure) = text
        .split_once("**Its machine is gone for ever.**")
        .context("the page tells it no more")?;

    // The new machine is the old one with an empty disk; its configuration comes as a host's would,
    // from where it is read.
    let new = &world.cluster.fleet.masters[2];
    std::fs::rename(new.data(), new.dir.join("lost"))?;
    let config = std::fs::read_to_string(new.config())?;
    let settings = config.lines().filter_map(|line| line.split_once(": "));

    let host: Vec<(String, String)> = settings
        .map(|(name, value)| (format!("SALTERN_MASTER_{}", name.to_uppercase()), value.to_owned()))
        .collect();
    let mut token = String::new();
    let mut ran = Vec::new();
    for line in lines(procedure) {
        if line.starts_with("systemctl") {
            world.cluster.fleet.start_master(2)?;
            ran.push("started");
            continue;
        }

        let shell = Shell::new(world, "")?;
        let command = shell.translated(line).replace("TOKEN", &token);
        let output = shell.run(&command, &host)?;
        ensure!(output.status.success(), "{command}: {}", said(&output));

        token = String::from_utf8(output.stdout)?.trim().to_owned();
        ran.push(line);
    }

    ensure!(ran.len() == 4 && ran[3] == "started", "{ran:?}");

    // "It is over when status shows quorum yes, failure tolerance 1 or more".
    let shell = Shell::new(world, "")?;
    let mut status = shell.run("saltern cluster status", &[])?;
    for _ in 0..LOOKS_MAX {
        if said(&status).contains("quorum: yes\nfailure tolerance: 1") {
            return Ok(());
        }
        std::thread::sleep(PAUSE);
        status = shell.run("saltern cluster status", &[])?;
    }

    anyhow::bail!("the new master does not vote: {}", said(&status))
}
