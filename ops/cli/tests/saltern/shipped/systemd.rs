//! Tests the systemd units. systemd must accept them, they must start programs that exist, and the
//! master must be strictly sandboxed.

use super::{describe_output, root, run};

/// The highest exposure score that `systemd-analyze security` may give the master's unit. The score
/// was 1.4 when this limit was set.
const EXPOSURE_MAX: f64 = 1.5;

fn unit(name: &str) -> String {
    std::fs::read_to_string(root().join("ops/deploy/systemd").join(name)).expect(name)
}

/// Returns the values of all `name=…` lines in the text of a systemd unit.
fn values<'a>(unit: &'a str, name: &str) -> Vec<&'a str> {
    unit.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix('=')).collect()
}

#[test]
fn units_start_existing_programs_with_valid_arguments() {
    let built = saltern_fleet::binaries::Binaries::find().expect("cargo build --workspace --bins");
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
        assert!(output.status.success(), "{name}: {start:?}: {}", describe_output(&output));
    }
}

/// Checks the shipped systemd units: both report readiness and restart on failure, stopping the
/// minion leaves its jobs running, and systemd rates the master as well sandboxed.
#[test]
fn master_is_sandboxed_and_jobs_outlive_the_minion() {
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

    // The master exits with 65 if its data cannot be trusted, which a restart does not fix.
    assert!(
        values(&master, "RestartPreventExitStatus").concat().contains("65"),
        "systemd must not restart a master that exits with 65"
    );

    // Read the master's score from the summary line of `systemd-analyze security`. It is the first
    // word after the colon, and lower is safer.
    let unit = root().join("ops/deploy/systemd/saltern-master.service");
    let output = run(
        "systemd-analyze",
        &["security", "--offline=true", "--no-pager", &unit.display().to_string()],
    );
    let text = describe_output(&output);
    let line = text
        .lines()
        .find(|line| line.contains("Overall exposure level"))
        .unwrap_or_else(|| panic!("{text}"));
    let rating = line.rsplit(": ").next().unwrap_or_default();
    let exposure: f64 = rating
        .split(' ')
        .next()
        .and_then(|word| word.parse().ok())
        .unwrap_or_else(|| panic!("{line}"));
    assert!(exposure <= EXPOSURE_MAX, "{line}");
}

/// `systemd-analyze verify` accepts every line of both units. `ExecStart` is replaced first,
/// because the programs are not installed on this machine.
#[test]
fn systemd_accepts_every_line() {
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
    let text = describe_output(&output);

    // Ignore complaints about this machine's own units.
    let complaints: Vec<&str> = text.lines().filter(|line| line.contains("saltern")).collect();
    assert!(complaints.is_empty(), "{complaints:#?}");
    assert!(output.status.success(), "{text}");

    // Verify that an unknown setting does cause a complaint, so that the check above is meaningful.
    std::fs::write(&paths[0], format!("{}\nNoSuchSetting=yes\n", unit("saltern-master.service")))
        .expect("written");
    let text = describe_output(&run("systemd-analyze", &["verify", "--man=no", &paths[0]]));
    assert!(text.contains("NoSuchSetting") || text.contains("Unknown key"), "{text}");
}

#[test]
fn the_units_for_ssh_hosts_have_valid_arguments_and_lines() {
    use clap::Parser;

    let dir = tempfile::tempdir().expect("a directory");
    let mut paths = Vec::new();
    for suffix in [".service", "-once.service", "-once.timer"] {
        let name = format!("saltern-ssh-attach{suffix}");
        let text = unit(&name);
        for line in values(&text, "ExecStart") {
            saltern_cli::cli::Cli::try_parse_from(line.split(' ')).expect(line);
        }

        let path = dir.path().join(name);
        std::fs::write(&path, text.replace("/usr/bin/saltern", "/bin/true")).expect("written");
        paths.push(path.display().to_string());
    }

    let output = run("systemd-analyze", &["verify", "--man=no", &paths[0], &paths[1], &paths[2]]);
    let text = describe_output(&output);
    assert!(output.status.success() && !text.contains("saltern"), "{text}");
}
