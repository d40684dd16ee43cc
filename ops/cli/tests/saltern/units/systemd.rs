//! The units: systemd takes them, they name programs that are built, and the master's sandbox is
//! tight.

use super::{root, run, said};

/// Highest exposure of the master, by `systemd-analyze security`; it was 1.4 when this was written.
const EXPOSURE_MAX: f64 = 1.5;

fn unit(name: &str) -> String {
    std::fs::read_to_string(root().join("ops/deploy/systemd").join(name)).expect(name)
}

/// The values of a name in a unit.
fn values<'a>(unit: &'a str, name: &str) -> Vec<&'a str> {
    unit.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix('=')).collect()
}

#[test]
fn units_name_programs_that_are_built_and_commands_that_they_have() {
    let built =
        saltern_lab::fleet::binaries::Binaries::find().expect("cargo build --workspace --bins");
    for (name, program) in
        [("saltern-master.service", &built.master), ("saltern-minion.service", &built.minion)]
    {
        let text = unit(name);
        let start = values(&text, "ExecStart");
        let words: Vec<&str> = start.first().expect("it starts something").split(' ').collect();
        let file = program.file_name().expect("a name").to_string_lossy();
        assert_eq!(words[0], format!("/usr/bin/{file}"), "{name}");

        let help = [&words[1..], &["--help"]].concat();
        let output = std::process::Command::new(program).args(&help).output().expect("it starts");
        assert!(output.status.success(), "{name}: {start:?}: {}", said(&output));
    }
}

#[test]
fn the_master_is_shut_in_and_jobs_outlive_the_minion() {
    let master = unit("saltern-master.service");
    let minion = unit("saltern-minion.service");
    for text in [&master, &minion] {
        assert_eq!(values(text, "Type"), ["notify"]);
        assert_eq!(values(text, "WatchdogSec").len(), 1);
        assert_eq!(values(text, "Restart"), ["on-failure"]);
    }

    assert_eq!(
        values(&minion, "KillMode"),
        ["process"],
        "an upgrade of the agent must not end jobs"
    );
    assert!(
        values(&master, "RestartPreventExitStatus").concat().contains("65"),
        "data that cannot be trusted stays so"
    );

    let unit = root().join("ops/deploy/systemd/saltern-master.service");
    let output = run(
        "systemd-analyze",
        &["security", "--offline=true", "--no-pager", &unit.display().to_string()],
    );
    let text = said(&output);
    let line = text
        .lines()
        .find(|line| line.contains("Overall exposure level"))
        .unwrap_or_else(|| panic!("{text}"));
    let words = line.rsplit(": ").next().unwrap_or_default();
    let exposure: f64 = words
        .split(' ')
        .next()
        .and_then(|word| word.parse().ok())
        .unwrap_or_else(|| panic!("{line}"));
    assert!(exposure <= EXPOSURE_MAX, "{line}");
}

/// systemd reads every line. Its own units are those of this machine; ours name programs that are
/// not installed here.
#[test]
fn systemd_takes_every_line() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut paths = Vec::new();
    for name in ["saltern-master.service", "saltern-minion.service"] {
        let text =
            unit(name).replace("ExecStart=/usr/bin/saltern-", "ExecStart=/bin/true saltern-");
        let path = dir.path().join(name);
        std::fs::write(&path, text).expect("written");
        paths.push(path.display().to_string());
    }

    let output = run("systemd-analyze", &["verify", "--man=no", &paths[0], &paths[1]]);
    let text = said(&output);

    // What it says of this machine's own units is not ours.
    let ours: Vec<&str> = text.lines().filter(|line| line.contains("saltern")).collect();
    assert!(ours.is_empty(), "{ours:#?}");
    assert!(output.status.success(), "{text}");

    // A line that it does not know is complained about: the test above would see it.
    std::fs::write(&paths[0], format!("{}\nNoSuchSetting=yes\n", unit("saltern-master.service")))
        .expect("written");
    let text = said(&run("systemd-analyze", &["verify", "--man=no", &paths[0]]));
    assert!(text.contains("NoSuchSetting") || text.contains("Unknown key"), "{text}");
}
