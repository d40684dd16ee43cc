//! The quickstart's five minutes by hand, run as they are written: one shell, its fixed addresses
//! and ports, every command.
//!
//! They get a network and process numbers of their own, so that nothing stands on the ports already
//! and nothing outlives the shell. Only the line that builds is left out: what is built stands
//! where that line would have put it.

use anyhow::{Context, ensure};
use saltern_lab::fleet::binaries::Binaries;
use std::path::Path;
use std::process::{Command, Output};

/// What stands between what two stages print.
const STAGE: &str = "---- stage ----";

/// How often the quickstart may sleep while it waits for something, before the test gives up.
const SLEEPS_MAX: u32 = 180;

/// What each stage prints, at the least. The first word names its first line, so that the two stay
/// in the same order.
const SAYS: [(&str, &[&str]); 9] = [
    ("cargo build", &[]),
    (
        "echo \"correct horse battery\" | saltern-master init",
        &["CA fingerprint  ", "    ca_fingerprint: "],
    ),
    (
        "saltern cluster join-token",
        &["master          m2 (2)", "master          m3 (3)", "quorum: yes", "m1 ", "m2 ", "m3 "],
    ),
    ("cat > \"$LAB/minion.yaml\"", &[]),
    (
        "saltern key list",
        &[
            "Unaccepted Keys:\nweb-1\n",
            "Key for minion web-1 accepted.",
            "web-1:\n    True",
            "load average",
        ],
    ),
    (
        "kill -9 %1",
        &[
            "web-1:\n    True",
            "web-1:\n    still here",
            "cmd.run",
            "quorum: yes\nfailure tolerance: 0",
        ],
    ),
    ("kill -9 %2", &["no quorum", "exit 75", "Accepted Keys:\nweb-1\n", "this answer is "]),
    ("saltern-master run", &["web-1:\n    True", "quorum: yes\nfailure tolerance: 1"]),
    ("kill $(jobs -p)", &[]),
];

/// The stages under "By hand, in five minutes".
fn stages() -> anyhow::Result<Vec<String>> {
    let text = std::fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/guide/quickstart.md"),
    )?;
    let pieces = text.split("\n```sh\n").skip(1);
    pieces
        .map(|piece| Ok(piece.split("\n```").next().context("a stage has no end")?.to_owned()))
        .collect()
}

/// A shell in a network of its own.
fn apart() -> Command {
    let mut command = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        command.arg("--map-root-user");
    }

    command.args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc", "bash", "-c"]);
    command.env("PATH", format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default()));
    command.env_remove("SALTERN_SERVER").env("NO_COLOR", "1");
    command
}

/// Runs the stages in one shell. `home` gets what is built, where `cargo build` would have put it.
fn run(stages: &[String], home: &Path) -> anyhow::Result<Output> {
    let built = Binaries::find()?;
    let dir = home.join("debug");
    std::fs::create_dir(&dir)?;
    for program in [&built.cli, &built.master, &built.minion] {
        std::os::unix::fs::symlink(program, dir.join(program.file_name().context("a name")?))?;
    }

    let mut script = format!(
        "exec 2>&1\n\
         ip link set lo up || exit\n\
         sleep() {{ ((++sleeps < {SLEEPS_MAX})) || exit; command sleep $1; }}\n\
         export TMPDIR={}\n",
        home.display()
    );

    for stage in stages {
        script += &format!("echo '{STAGE}'\n");
        script.extend(
            stage
                .lines()
                .filter(|line| !line.starts_with("cargo build"))
                .map(|line| format!("{line}\n")),
        );

        if stage.starts_with("cat > \"$LAB/minion.yaml\"") {
            // The README asks for this between its stages.
            script +=
                "saltern key show web-1\nsaltern-minion fingerprint -c \"$LAB/minion.yaml\"\n";
        }
    }

    Ok(apart().arg(script).env("CARGO_TARGET_DIR", home).output()?)
}

#[test]
fn the_readme_works_as_it_is_written() -> anyhow::Result<()> {
    let tried = apart().arg("ip link set lo up").output();
    let is_apart = tried.as_ref().is_ok_and(|output| output.status.success());
    ensure!(
        is_apart,
        "this user may not make a network of its own ({tried:?}): \
         `ops/test` leaves this test out there"
    );

    let stages = stages()?;
    let home = tempfile::Builder::new().prefix("saltern-readme-").tempdir()?;
    let output = run(&stages, home.path())?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let printed: Vec<&str> = text.split(&format!("{STAGE}\n")).skip(1).collect();
    ensure!(
        stages.len() == SAYS.len() && printed.len() == SAYS.len(),
        "{} stages: {text}",
        stages.len()
    );

    for ((stage, printed), (begins, says)) in stages.iter().zip(&printed).zip(SAYS) {
        ensure!(stage.starts_with(begins), "this stage begins with {begins:?} no more: {stage}");
        for part in says {
            ensure!(printed.contains(part), "{begins} … does not say {part:?}: {text}");
        }
        ensure!(says.is_empty() || !printed.contains("command not found"), "{text}");
    }

    let shown = printed[3].split_whitespace().filter(|word| word.len() == 64).collect::<Vec<_>>();
    ensure!(
        shown.len() == 2 && shown[0] == shown[1],
        "the two fingerprints are not the same: {}",
        printed[3]
    );
    ensure!(output.status.success(), "{:?}: {text}", output.status);

    let left: Vec<_> =
        std::fs::read_dir(home.path())?.flatten().map(|entry| entry.file_name()).collect();
    let is_lab = |name: &std::ffi::OsString| name.to_string_lossy().starts_with("tmp.");
    ensure!(!left.iter().any(is_lab), "the last stage left its directory behind: {left:?}");
    Ok(())
}
