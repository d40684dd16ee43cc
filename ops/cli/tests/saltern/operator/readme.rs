//! Runs the shell blocks of the quickstart guide exactly as they are written, in one shell and with
//! the guide's fixed addresses and ports. Each block is called a stage.
//!
//! The shell gets its own network and PID namespaces, so the ports are free and no process outlives
//! it. Only the `cargo build` line is skipped. The compiled programs are linked to the place where
//! that line would have put them.

use anyhow::{Context, ensure};
use saltern_lab::fleet::binaries::Binaries;
use std::path::Path;
use std::process::{Command, Output};

/// The line that the test script prints before each shell block of the quickstart guide, to
/// separate their output.
const STAGE_SEPARATOR: &str = "---- stage ----";

/// The maximum number of times that the quickstart's wait loops may call `sleep` before the test
/// gives up.
const SLEEPS_MAX: u32 = 180;

/// The expectations for each shell block of the quickstart guide: how the block begins, and the
/// texts that its output must contain. The beginning ensures that this list stays in the guide's
/// order.
const EXPECTED_OUTPUT: [(&str, &[&str]); 9] = [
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
    ("kill -9 %2", &["no quorum", "exit 75", "Accepted Keys:\nweb-1\n", "this data from "]),
    ("saltern-master run", &["web-1:\n    True", "quorum: yes\nfailure tolerance: 1"]),
    ("kill $(jobs -p)", &[]),
];

/// Returns the `sh` code blocks of the quickstart guide, in order.
fn stages() -> anyhow::Result<Vec<String>> {
    let text = std::fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/tutorials/quickstart.md"),
    )?;
    let pieces = text.split("\n```sh\n").skip(1);
    pieces
        .map(|piece| Ok(piece.split("\n```").next().context("a stage has no end")?.to_owned()))
        .collect()
}

/// Returns a `bash -c` command that runs in new network and PID namespaces. The caller appends the
/// script.
fn isolated_shell() -> Command {
    let mut command = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        command.arg("--map-root-user");
    }

    command.args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc", "bash", "-c"]);
    command.env("PATH", format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default()));
    command.env_remove("SALTERN_SERVER").env("NO_COLOR", "1");
    command
}

/// Runs all `stages` (the quickstart guide's shell blocks) in one isolated shell and returns its
/// output, with stderr merged into stdout. The compiled programs are linked into `home`, which
/// serves as Cargo's target directory.
fn run_stages(stages: &[String], home: &Path) -> anyhow::Result<Output> {
    let built = Binaries::find()?;
    let dir = home.join("debug");
    std::fs::create_dir(&dir)?;
    for program in [&built.cli, &built.master, &built.minion] {
        std::os::unix::fs::symlink(program, dir.join(program.file_name().context("a name")?))?;
    }

    // Merge stderr into stdout and bring up the loopback interface. Override `sleep` to count its
    // calls, so that a wait loop that never succeeds ends the script.
    let mut script = format!(
        "exec 2>&1\n\
         ip link set lo up || exit\n\
         sleep() {{ ((++sleeps < {SLEEPS_MAX})) || exit; command sleep $1; }}\n\
         export TMPDIR={}\n",
        home.display()
    );

    for stage in stages {
        script += &format!("echo '{STAGE_SEPARATOR}'\n");
        script.extend(
            stage
                .lines()
                .filter(|line| !line.starts_with("cargo build"))
                .map(|line| format!("{line}\n")),
        );

        if stage.starts_with("cat > \"$LAB/minion.yaml\"") {
            // The guide's prose tells the reader to compare these two fingerprints after this
            // stage.
            script +=
                "saltern key show web-1\nsaltern-minion fingerprint -c \"$LAB/minion.yaml\"\n";
        }
    }

    Ok(isolated_shell().arg(script).env("CARGO_TARGET_DIR", home).output()?)
}

/// Runs the shell blocks of the quickstart guide in a private network namespace, and checks each
/// block's first line and output against `EXPECTED_OUTPUT`.
#[test]
fn quickstart_works_as_written() -> anyhow::Result<()> {
    let probe = isolated_shell().arg("ip link set lo up").output();
    let can_isolate = probe.as_ref().is_ok_and(|output| output.status.success());
    ensure!(
        can_isolate,
        "this user cannot create a network namespace ({probe:?}): \
         `ops/test` skips this test on such machines"
    );

    // Run the guide and split the output by stage, that is, by shell block.
    let stages = stages()?;
    let home = tempfile::Builder::new().prefix("saltern-readme-").tempdir()?;
    let output = run_stages(&stages, home.path())?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let printed: Vec<&str> = text.split(&format!("{STAGE_SEPARATOR}\n")).skip(1).collect();
    ensure!(
        stages.len() == EXPECTED_OUTPUT.len() && printed.len() == EXPECTED_OUTPUT.len(),
        "{} stages: {text}",
        stages.len()
    );

    for ((stage, printed), (first_line, expected)) in
        stages.iter().zip(&printed).zip(EXPECTED_OUTPUT)
    {
        ensure!(
            stage.starts_with(first_line),
            "this stage no longer begins with {first_line:?}: {stage}"
        );
        for part in expected {
            ensure!(printed.contains(part), "{first_line} … does not say {part:?}: {text}");
        }
        ensure!(expected.is_empty() || !printed.contains("command not found"), "{text}");
    }

    // The master and the minion must show the same key fingerprint, in the output of the fourth
    // stage.
    let fingerprints =
        printed[3].split_whitespace().filter(|word| word.len() == 64).collect::<Vec<_>>();
    ensure!(
        fingerprints.len() == 2 && fingerprints[0] == fingerprints[1],
        "the two fingerprints are not the same: {}",
        printed[3]
    );
    ensure!(output.status.success(), "{:?}: {text}", output.status);

    // The last stage must have removed the guide's temporary directory.
    let leftovers: Vec<_> =
        std::fs::read_dir(home.path())?.flatten().map(|entry| entry.file_name()).collect();
    let is_lab = |name: &std::ffi::OsString| name.to_string_lossy().starts_with("tmp.");
    ensure!(
        !leftovers.iter().any(is_lab),
        "the last stage left its directory behind: {leftovers:?}"
    );
    Ok(())
}
