//! Checks that fault points (places where a test can inject a crash or an error) and planted bugs
//! (deliberate bugs that a test can switch on) are in the expected source files, and that neither
//! is part of a release.
//!
//! A release is `cargo build --release -p saltern-cluster -p saltern-minion -p saltern-cli`. Three
//! safeguards keep both out of it:
//!
//! - No release crate enables the `faults` or `planted` feature.
//! - The features do not compile without debug assertions.
//! - Without the features, `fault_point!` and `planted::is` leave nothing in the binary.
//!
//! Each safeguard has a test, and each test has a control case that shows that it can fail.

use saltern_fleet::binaries::Binaries;
use saltern_wire::testing::fault::{POINTS, Program};
use saltern_wire::testing::planted;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_path_buf()
}

fn cargo() -> String {
    std::env::var("CARGO").unwrap_or_else(|_| "cargo".into())
}

/// Returns the output of `cargo tree` that lists the features of `saltern-wire` which are enabled
/// when these `packages` are built.
fn features_of_wire(packages: &[&str]) -> String {
    let mut command = Command::new(cargo());
    command.current_dir(root()).args([
        "tree",
        "--locked",
        "--offline",
        "--edges",
        "normal,build,features",
    ]);

    command.args(["--invert", "saltern-wire", "--prefix", "none"]);
    for package in packages {
        command.args(["--package", package]);
    }

    let output = command.output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn no_release_package_enables_fault_points_or_planted_bugs() {
    let release = ["saltern-cluster", "saltern-minion", "saltern-cli", "saltern-swarm"];
    let mut trees: Vec<String> =
        release.iter().map(|package| features_of_wire(&[package])).collect();
    trees.push(features_of_wire(&release));

    let test_tree = features_of_wire(&["saltern-jepsen"]);
    for feature in ["saltern-wire feature \"faults\"", "saltern-wire feature \"planted\""] {
        for tree in &trees {
            assert!(tree.contains("saltern-wire"), "{tree}");
            assert!(!tree.contains(feature), "{tree}");
        }
        assert!(
            test_tree.contains(feature),
            "control case: the test package must enable it: {test_tree}"
        );
    }
}

/// Compiles `file` of `saltern_wire::testing` with `feature` and returns the compiler's error
/// output. `debug_assertions` is `yes` or `no`.
///
/// The rest of the crate is not provided, so there can be other errors. The `compile_error!` that
/// the tests look for is reported before those.
fn compiler_errors(file: &str, feature: &str, debug_assertions: &str, dir: &Path) -> String {
    let mut command = Command::new(std::env::var("RUSTC").unwrap_or_else(|_| "rustc".into()));
    command.args([
        "--edition",
        "2024",
        "--crate-type",
        "lib",
        "--crate-name",
        "wire",
        "--emit",
        "metadata",
    ]);

    let feature = format!("feature=\"{feature}\"");
    let assertions = format!("debug-assertions={debug_assertions}");
    command.args(["--cfg", &feature, "-C", &assertions]);
    command.arg("--out-dir").arg(dir).arg(root().join("pubsub/wire/src/testing").join(file));
    let output = command.output().expect("rustc runs");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn test_features_do_not_compile_without_debug_assertions() {
    let dir = tempfile::tempdir().expect("a directory");
    for (file, feature, expected_error) in [
        ("fault.rs", "faults", "fault points are for tests and never part of a release"),
        ("planted.rs", "planted", "planted bugs are for tests and never part of a release"),
    ] {
        assert!(compiler_errors(file, feature, "no", dir.path()).contains(expected_error));
        assert!(
            !compiler_errors(file, feature, "yes", dir.path()).contains(expected_error),
            "control case: the feature is allowed with debug assertions"
        );
    }

    // The release profile must not switch debug assertions on.
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).expect("the manifest");
    let release = manifest.split("[profile.release]").nth(1).unwrap_or_default();
    let release = release.split("\n[").next().unwrap_or_default();
    assert!(
        !release.contains("debug-assertions = true"),
        "the release profile enables debug assertions: {release}"
    );
}

/// Compiles a program that contains every fault-injection point and queries every deliberate test
/// bug, without the Cargo features that enable them. Returns the binary. `extra_code` is appended
/// to its `main`.
fn compile_without_features(dir: &Path, extra_code: &str) -> Vec<u8> {
    // The macro `fault_point!` expects its module at `crate::testing::fault`.
    let testing = root().join("pubsub/wire/src/testing");
    let mut text = format!("#[path = {:?}]\n", testing.display().to_string());
    text.push_str("pub mod testing {\n    pub mod fault;\n    pub mod planted;\n}\n");
    text.push_str("use testing::{fault, planted};\n");
    text.push_str("fn main() {\n    fault::start();\n    planted::start();\n");

    for (bug, _) in planted::ALL {
        let _ = writeln!(text, "    assert!(!planted::is(planted::Planted::{bug:?}));");
    }

    for point in POINTS {
        let _ = writeln!(text, "    fault_point!({:?});", point.name);
        if point.fallible {
            let _ = writeln!(
                text,
                "    fault_point!({:?}, cause => panic!(\"{{cause}}\"));",
                point.name
            );
        }
    }

    text.push_str(extra_code);
    text.push_str("}\n");

    // Compile it as a release is compiled, without debug assertions.
    let source = dir.join("passes.rs");
    let binary = dir.join("passes");
    std::fs::write(&source, text).expect("a file");
    let mut command = Command::new(std::env::var("RUSTC").unwrap_or_else(|_| "rustc".into()));
    let output = command
        .args(["--edition", "2024", "-C", "debug-assertions=no", "-o"])
        .arg(&binary)
        .arg(&source)
        .output();
    let output = output.expect("rustc runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    std::fs::read(binary).expect("a program")
}

/// Returns whether the bytes of `program` contain the text `name`.
fn binary_contains(program: &[u8], name: &str) -> bool {
    regex::bytes::Regex::new(&regex::escape(name)).expect("a literal").is_match(program)
}

/// Checks that release builds contain no test hooks, by searching binaries for their names. A fault
/// point is a place where a test can inject a failure. A planted bug is a deliberate one that tests
/// the checkers.
#[test]
fn only_test_builds_contain_the_names_of_fault_points_and_planted_bugs() {
    let dir = tempfile::tempdir().expect("a directory");

    // Without the features, no name of a fault point or planted bug reaches the binary.
    let without = compile_without_features(dir.path(), "");
    for point in POINTS {
        assert!(
            !binary_contains(&without, point.name),
            "{} is in a program without fault points",
            point.name
        );
    }

    for (bug, name) in planted::ALL {
        assert!(!binary_contains(&without, name), "{bug:?} is in a program without planted bugs");
    }

    assert!(
        !binary_contains(&without, "SALTERN_PLANTED"),
        "the variable is in a program without planted bugs"
    );

    // Control case: the search finds a name that the program really uses. The index depends on the
    // process id, so that the compiler cannot remove the names.
    let control = compile_without_features(
        dir.path(),
        "    println!(\"{}\", fault::POINTS[std::process::id() as usize % 2].name);\n",
    );
    assert!(binary_contains(&control, POINTS[0].name), "the control: a name that is used is found");

    // The test builds of the master and the minion contain all of their names.
    let binaries = Binaries::find().expect("the programs are built");
    let master = std::fs::read(binaries.master).expect("a program");
    let minion = std::fs::read(binaries.minion).expect("a program");
    for point in POINTS {
        let program = match point.program {
            Program::Master => &master,
            Program::Minion | Program::Supervisor | Program::StateRun | Program::Guard => &minion,
        };
        assert!(
            binary_contains(program, point.name),
            "{} is missing in the program of the tests",
            point.name
        );
    }

    for (bug, name) in planted::ALL {
        assert!(
            binary_contains(&master, name) && binary_contains(&minion, name),
            "{bug:?} is missing in the programs of the tests"
        );
    }
}

/// Adds the text of every Rust file below `dir` to `sources`, keyed by its path in the repository.
fn collect_sources(dir: &Path, sources: &mut BTreeMap<String, String>) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            collect_sources(&path, sources);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let name = path.strip_prefix(root()).unwrap_or(&path).display().to_string();
            sources.insert(name, std::fs::read_to_string(&path).expect("text"));
        }
    }
}

/// Returns the text of each source file of the product's crates, by its path. The definitions of
/// fault points and planted bugs are left out.
fn product_sources() -> BTreeMap<String, String> {
    let mut sources = BTreeMap::new();
    for dir in ["pubsub", "store", "cluster", "minion", "ops"] {
        collect_sources(&root().join(dir), &mut sources);
    }

    sources.retain(|path, _| path.contains("/src/") && !path.contains("/wire/src/testing/"));
    sources
}

/// Checks that the list `POINTS` matches the uses of `fault_point!`, the macro that marks where a
/// test can inject a failure. The supervisor is the minion's helper process that runs one job.
#[test]
fn every_fault_point_is_registered_and_used_in_its_own_program() {
    let files = product_sources();

    // Find the files that use `fault_point!`, by the name of the point.
    let mut files_by_point: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (file, text) in &files {
        for after in text.split("fault_point!(").skip(1) {
            let name = after.trim_start().strip_prefix('"').and_then(|rest| rest.split('"').next());
            files_by_point.entry(name.unwrap_or(after)).or_default().insert(file);
        }
    }

    // Every registered point must be used, and only in the source of its own program.
    for point in POINTS {
        let using_files = files_by_point.remove(point.name).unwrap_or_default();
        assert!(!using_files.is_empty(), "fault point {} is never used", point.name);

        for file in using_files {
            let belongs_to_program = match point.program {
                Program::Master => {
                    file.starts_with("cluster/")
                        || file.starts_with("store/")
                        || file.starts_with("pubsub/")
                }
                Program::Minion => file.starts_with("minion/") && !file.ends_with("supervisor.rs"),
                Program::StateRun | Program::Guard => file.starts_with("minion/states/"),
                Program::Supervisor => {
                    file.ends_with("minion/src/supervisor.rs")
                        || file.ends_with("minion/src/outbox.rs")
                }
            };
            assert!(belongs_to_program, "{} of {:?} is in {file}", point.name, point.program);
        }
    }

    // Any name that is left over is used but not registered.
    assert!(files_by_point.is_empty(), "not in POINTS: {files_by_point:?}");
}

/// Checks that the list `planted::ALL` matches the planted bugs in the source code. These are
/// deliberate bugs that can be switched on to test the checkers.
#[test]
fn every_planted_bug_is_registered_and_used() {
    let files = product_sources();

    // Every registered bug is queried somewhere in the code.
    for (bug, name) in planted::ALL {
        let calls = ["is", "cut_if_special_key"].map(|f| format!("planted::{f}(Planted::{bug:?}"));
        assert!(
            files.values().any(|text| calls.iter().any(|call| text.contains(call))),
            "planted bug {name} is never queried"
        );
    }

    // Every bug that the code queries is registered.
    for (file, text) in &files {
        for after in text.split("planted::is(Planted::").skip(1) {
            let bug = after.split(')').next().unwrap_or_default();
            assert!(
                planted::ALL.iter().any(|(known, _)| format!("{known:?}") == bug),
                "{bug} in {file}"
            );
        }
    }
}
