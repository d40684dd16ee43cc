//! Checks of the repository itself, such as which crates may import which, which identifiers are
//! confined to certain directories, and that every file begins with a module comment.
//!
//! Each check is a pure function from files to a list of complaints. Its test runs it on the
//! repository, where it must find nothing. The test also runs it on a made-up violation, which
//! proves that the check can fail.

mod tidy {
    mod decoding;
    mod directories;
    mod endpoints;
    mod errors;
    pub mod features;
    mod formats;
    mod invariants;
    mod jobs;
    mod locks;
    pub mod manifest;
    mod opaque;
    mod pages;
    mod paths;
    mod phases;
    pub mod source;
    mod structure;
    mod waits;
    mod wording;
}

use std::collections::{BTreeMap, BTreeSet};
use tidy::features;
use tidy::manifest::{Manifest, workspace_dependencies};
use tidy::source::{File, contains_word, repository, strip_comments_and_literals, top_dirs};

/// The name, directory and floor (dependency layer) of each crate. A crate may use only crates on
/// lower floors.
const FLOORS: &[(&str, &str, u8)] = &[
    ("saltern-formats", "jepsen/formats", 0),
    ("saltern-skip", "jepsen/skip", 0),
    ("saltern-wait", "ops/lab/wait", 0),
    ("saltern-reference", "pubsub/reference", 0),
    ("saltern-wire", "pubsub/wire", 1),
    ("saltern-history", "jepsen/history", 2),
    ("saltern-config-loader", "pubsub/config-loader", 2),
    ("saltern-salt-cli", "pubsub/salt-cli", 2),
    ("saltern-salt-protocol", "pubsub/salt-protocol", 2),
    ("saltern-system", "pubsub/system", 2),
    ("saltern-model", "store/model", 2),
    ("saltern-api-types", "cluster/api-types", 3),
    ("saltern-http", "pubsub/http", 3),
    ("saltern-host", "minion/host", 3),
    ("saltern-pubsub", "pubsub", 3),
    ("saltern-sls", "pubsub/sls", 3),
    ("saltern-store", "store", 3),
    ("saltern-repository", "store/repository", 3),
    ("saltern-charts", "cluster/charts", 4),
    ("saltern-config", "cluster/config", 4),
    ("saltern-consensus", "cluster/consensus", 4),
    ("saltern-collectors", "minion/collectors", 4),
    ("saltern-modules", "minion/modules", 4),
    ("saltern-salt-config", "minion/salt-config", 4),
    ("saltern-client", "ops/client", 4),
    ("saltern-bridge", "pubsub/bridge", 4),
    ("saltern-tunnel", "pubsub/tunnel", 4),
    ("saltern-fileserver", "cluster/fileserver", 5),
    ("saltern-identity", "cluster/identity", 5),
    ("saltern-salt-api", "cluster/salt-api", 5),
    ("saltern-statistics", "cluster/statistics", 5),
    ("saltern-machines", "minion/machines", 5),
    ("saltern-fleet", "ops/fleet", 5),
    ("saltern-import", "ops/import", 5),
    ("saltern-ssh", "ops/ssh", 5),
    ("saltern-render", "cluster/render", 6),
    ("saltern-states", "minion/states", 6),
    ("saltern-drill", "ops/drill", 6),
    ("saltern-lab", "ops/lab", 6),
    ("saltern-delivery", "cluster/delivery", 7),
    ("saltern-sources", "cluster/sources", 7),
    ("saltern-minion", "minion", 7),
    ("saltern-cli", "ops/cli", 7),
    ("saltern-bench", "ops/lab/bench", 7),
    ("saltern-automation", "cluster/automation", 8),
    ("saltern-gateway", "cluster/gateway", 8),
    ("saltern-members", "cluster/members", 8),
    ("saltern-swarm", "ops/swarm", 8),
    ("saltern-node", "cluster/node", 9),
    ("saltern-api", "cluster/api", 10),
    ("saltern-sim", "jepsen/sim", 10),
    ("saltern-web", "cluster/web", 11),
    ("saltern-cluster", "cluster", 12),
    ("saltern-fuzzers", "jepsen/fuzzers", 12),
    ("saltern-jepsen", "jepsen", 13),
];

/// The top-level directories of the repository. The list is fixed: new code goes into the directory
/// of the component that owns it.
const DIRS: [&str; 6] = ["cluster", "jepsen", "minion", "ops", "pubsub", "store"];

/// Identifiers that are confined to certain paths, each with the path prefixes where code may use
/// it.
const CONFINED_IDENTIFIERS: [(&str, &[&str]); 10] = [
    ("openraft", &["cluster/consensus/src/raft/", "jepsen/"]),
    ("rocksdb", &["store/src/kv/rocks.rs", "store/tests/", "jepsen/"]),
    ("zeromq", &["pubsub/src/zmq/"]),
    ("quinn_proto", &["pubsub/src/quic/"]),
    ("quinn_udp", &["pubsub/src/quic/"]),
    ("Instant::now", &["pubsub/system/src/clock.rs"]),
    ("SystemTime::now", &["pubsub/system/src/clock.rs"]),
    // These functions bypass maud's escaping. Only the embedded stylesheet of a report needs that.
    ("from_already_escaped_const", &["ops/drill/src/markup.rs"]),
    ("from_already_escaped", &["ops/drill/src/markup.rs"]),
    ("push_already_escaped", &["ops/drill/src/markup.rs"]),
];

/// The paths at which code other than tests may read a signed value without verifying it.
const UNVERIFIED_READERS: [&str; 13] = [
    "pubsub/wire/src/crypto/identity.rs",
    // Only masters write to the log. Other crates get decoded values from the tables.
    "store/src/machine/",
    "store/src/table/job.rs",
    "store/src/table/meta.rs",
    "store/src/view/cluster.rs",
    // These get a job that this master has just signed, or that comes from the log.
    "cluster/automation/src/trial.rs",
    "cluster/consensus/src/raft/machine.rs",
    "cluster/delivery/src/publish/mod.rs",
    "cluster/gateway/src/subscription/mod.rs",
    // These compare the master's own credentials with its tables.
    "cluster/members/src/recover/apply.rs",
    "cluster/node/src/node.rs",
    // A minion finds out which master has signed a job, and verifies it before it runs it.
    "minion/src/job_rules/mod.rs",
    "minion/src/job_rules/slot.rs",
];

/// Third-party crates, each with the only workspace crates that may depend on it.
const CONFINED_DEPENDENCIES: [(&str, &[&str]); 3] = [
    ("openraft", &["saltern-consensus"]),
    // The master only selects features for a release. Its code may not name the crate.
    ("rocksdb", &["saltern-store", "saltern-cluster", "saltern-jepsen"]),
    ("zeromq", &["saltern-pubsub"]),
];

/// Workspace crates that must stay small, each with the crates that it must not link, even through
/// other workspace crates.
const FORBIDDEN_LINKS: &[(&str, &[&str])] = &[
    ("saltern-wire", &["tokio", "socket2", "getrandom", "openraft", "rocksdb", "zeromq"]),
    ("saltern-model", &["tokio", "openraft", "rocksdb"]),
    ("saltern-store", &["saltern-api-types"]),
    ("saltern-identity", &["openraft", "rocksdb", "minijinja"]),
    ("saltern-minion", &["openraft", "rocksdb", "openssl", "saltern-model", "saltern-api-types"]),
    ("saltern-cli", &["openraft", "rocksdb", "openssl", "saltern-minion", "saltern-lab"]),
    ("saltern-swarm", &["saltern-lab"]),
    ("saltern-cluster", &["saltern-minion", "saltern-modules", "saltern-client"]),
];

/// Asserts that a repository check made no complaints.
fn assert_clean(complaints: Vec<String>) {
    assert!(complaints.is_empty(), "the repository is untidy:\n  {}", complaints.join("\n  "));
}

/// Asserts that a check made exactly one complaint, and that it contains all these `words`.
fn assert_one_complaint(complaints: &[String], words: &[&str]) {
    assert_eq!(complaints.len(), 1, "expected exactly one complaint: {complaints:#?}");
    assert!(
        words.iter().all(|word| complaints[0].contains(word)),
        "{words:?} are not all in: {}",
        complaints[0]
    );
}

/// Returns the parsed `Cargo.toml` of each workspace crate among `files`, by crate name.
fn manifests(files: &[File]) -> BTreeMap<String, Manifest> {
    let own = FLOORS.iter().filter_map(|(name, dir, _)| {
        let path = format!("{dir}/Cargo.toml");
        let file = files.iter().find(|file| file.path == path)?;
        Some(((*name).to_owned(), Manifest::read(file)))
    });
    own.collect()
}

/// Returns the name and floor (dependency layer) of the crate that contains `path`. If crates are
/// nested, the innermost wins.
fn owner(path: &str) -> Option<(&'static str, u8)> {
    let inside = FLOORS
        .iter()
        .filter(|(_, dir, _)| path.strip_prefix(dir).is_some_and(|rest| rest.starts_with('/')));
    inside.max_by_key(|(_, dir, _)| dir.len()).map(|(name, _, floor)| (*name, *floor))
}

/// Returns a complaint for each use of a workspace crate on the same or a higher floor (dependency
/// layer), in manifests and in code.
fn upward_imports(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();

    // Checks one use of the crate `used` by the crate `name`, which is on `floor`.
    let mut check_use = |location: String, name: &str, floor: u8, used: &str| {
        let Some((_, _, used_floor)) = FLOORS.iter().find(|(known, _, _)| *known == used) else {
            complaints.push(format!(
                "{location}: {used} is no crate of this workspace; name it in FLOORS"
            ));
            return;
        };

        if used != name && *used_floor >= floor {
            complaints.push(format!(
                "{location}: {name} (floor {floor}) uses {used} (floor {used_floor}); \
                 only lower floors may be used"
            ));
        }
    };

    // Check the dependencies in each manifest.
    for (name, manifest) in manifests(files) {
        let floor = FLOORS.iter().find(|(known, _, _)| *known == name).map_or(0, |found| found.2);
        let has_code = |used: &&str| used.starts_with("saltern-") && *used != features::CRATE;
        for used in manifest.all().filter(has_code) {
            check_use(manifest.path.clone(), &name, floor, used);
        }
    }

    // Check each `saltern_…` crate that the code names.
    for file in files.iter().filter(|file| file.is_rust()) {
        let Some((name, floor)) = owner(&file.path) else { continue };
        let code = strip_comments_and_literals(&file.text);
        for (line_index, line) in code.lines().enumerate() {
            for word in line
                .split(|c: char| !tidy::source::is_identifier_char(c))
                .filter(|word| word.starts_with("saltern_"))
            {
                // Only a path or a `use` is an import. Other such words are names of metrics or
                // fields.
                if line.contains(&format!("{word}::")) || line.contains(&format!("use {word}")) {
                    check_use(
                        format!("{}:{}", file.path, line_index + 1),
                        name,
                        floor,
                        &word.replace('_', "-"),
                    );
                }
            }
        }
    }

    complaints
}

#[test]
fn no_crate_imports_upward() {
    assert_clean(upward_imports(&repository()));
    let sideways = File::fake("minion/src/agent.rs", "//! x\nuse saltern_cluster::Node;\n");
    assert_one_complaint(
        &upward_imports(&[sideways]),
        &["minion/src/agent.rs:2", "saltern-cluster", "floor 7"],
    );
    let manifest =
        File::fake("pubsub/wire/Cargo.toml", "[dependencies]\nsaltern-store.workspace = true\n");
    assert_one_complaint(
        &upward_imports(&[manifest]),
        &["pubsub/wire/Cargo.toml", "saltern-store"],
    );
    let down = File::fake(
        "cluster/src/a.rs",
        "//! x\nuse saltern_store::Tables; // saltern_jepsen::real\n",
    );
    assert_clean(upward_imports(&[down]));
}

/// Returns a complaint for each use of a name in [`CONFINED_IDENTIFIERS`] outside its allowed
/// paths, and for each crate that depends on one of [`CONFINED_DEPENDENCIES`] without being listed
/// for it.
fn confinement_violations(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        let code = strip_comments_and_literals(&file.text);
        for (word, allowed) in CONFINED_IDENTIFIERS {
            if allowed.iter().any(|home| file.path.starts_with(home)) {
                continue;
            }
            let offending_lines =
                code.lines().enumerate().filter(|(_, line)| contains_word(line, word));
            complaints.extend(offending_lines.map(|(line_index, _)| {
                format!(
                    "{}:{}: `{word}` is named only in {}",
                    file.path,
                    line_index + 1,
                    allowed.join(", ")
                )
            }));
        }
    }

    for (name, manifest) in manifests(files) {
        for (dependency, allowed) in CONFINED_DEPENDENCIES {
            if !allowed.contains(&name.as_str()) && manifest.all().any(|used| used == dependency) {
                complaints.push(format!(
                    "{}: only {} may depend on {dependency}",
                    manifest.path,
                    allowed.join(", ")
                ));
            }
        }
    }

    complaints
}

/// Returns a complaint for each file that calls `decode_unverified`, unless it holds tests or is
/// one of [`UNVERIFIED_READERS`].
fn unverified_reads(files: &[File]) -> Vec<String> {
    let may_read = |path: &str| {
        let is_test = path.contains("/tests/") || path.ends_with("/tests.rs");
        is_test || UNVERIFIED_READERS.iter().any(|reader| path.starts_with(reader))
    };
    let reads = |text: &str| contains_word(&strip_comments_and_literals(text), "decode_unverified");

    let others = files.iter().filter(|file| file.is_rust() && !may_read(&file.path));
    let complain = |file: &File| {
        format!(
            "{}: calls `decode_unverified`; use `Signed::verify`, `Tables::decoded_master_list` or \
             `Tables::decoded_job`",
            file.path
        )
    };
    others.filter(|file| reads(&file.text)).map(complain).collect()
}

#[test]
fn only_named_files_read_signed_values_without_verifying_them() {
    assert_clean(unverified_reads(&repository()));

    let session = File::fake("cluster/delivery/src/a.rs", "//! x\nsigned.decode_unverified();\n");
    assert_one_complaint(&unverified_reads(&[session]), &["cluster/delivery/src/a.rs"]);
}

/// Checks that the repository names libraries and clocks such as `openraft` only where they are
/// allowed. Then tries the check on made-up files, each with a planted violation or a harmless
/// mention.
#[test]
fn confined_identifiers_are_used_only_in_their_directories() {
    assert_clean(confinement_violations(&repository()));

    let raft = File::fake(
        "cluster/consensus/src/handle/mod.rs",
        "//! By openraft.\nfn f() { openraft::new(); }\n",
    );
    assert_one_complaint(
        &confinement_violations(&[raft]),
        &["cluster/consensus/src/handle/mod.rs:2", "openraft", "cluster/consensus/src/raft/"],
    );

    let clock =
        File::fake("minion/src/agent.rs", "//! x\nlet now = tokio::time::Instant::now();\n");
    assert_one_complaint(
        &confinement_violations(&[clock]),
        &["minion/src/agent.rs:2", "pubsub/system/src/clock.rs"],
    );

    // Comments and string literals may mention the identifiers.
    let prose = File::fake(
        "ops/cli/src/a.rs",
        "//! x\n// ZeroMQ, by zeromq, asks Instant::now()\nlet a = \"rocksdb\";\n",
    );
    assert_clean(confinement_violations(&[prose]));

    let manifest =
        File::fake("ops/cli/Cargo.toml", "[dev-dependencies]\nrocksdb.workspace = true\n");
    assert_one_complaint(&confinement_violations(&[manifest]), &["ops/cli/Cargo.toml", "rocksdb"]);
}

#[test]
fn the_web_ui_cannot_bypass_escaping() {
    for name in ["from_already_escaped", "from_already_escaped_const", "push_already_escaped"] {
        let page = File::fake("cluster/web/src/jobs.rs", &format!("//! x\n{name}(text);\n"));

        assert_one_complaint(&confinement_violations(&[page]), &["web/src/jobs.rs:2", name]);
    }
}

/// Returns a complaint for each crate in [`FORBIDDEN_LINKS`] that links a forbidden crate, directly
/// or through other workspace crates.
fn forbidden_links(files: &[File]) -> Vec<String> {
    let manifests = manifests(files);
    let mut complaints = Vec::new();
    for &(program, forbidden) in FORBIDDEN_LINKS {
        let mut reached = BTreeSet::from([program]);
        let mut to_visit = vec![program];
        while let Some(name) = to_visit.pop() {
            let Some(manifest) = manifests.get(name) else { continue };
            for used in &manifest.dependencies {
                if reached.insert(used.as_str()) {
                    to_visit.push(used.as_str());
                }
            }
        }

        let linked = forbidden.iter().filter(|name| reached.contains(**name));
        complaints.extend(linked.map(|name| {
            format!("{program} links {name}, directly or through another crate of ours")
        }));
    }

    complaints
}

#[test]
fn small_programs_stay_small() {
    assert_clean(forbidden_links(&repository()));
    let ops =
        File::fake("ops/cli/Cargo.toml", "[dependencies]\nsaltern-store = { workspace = true }\n");
    let store = File::fake("store/Cargo.toml", "[dependencies]\nrocksdb.workspace = true\n");
    assert_one_complaint(&forbidden_links(&[ops, store]), &["saltern-cli", "rocksdb"]);
}

/// Returns a complaint for each Rust file that does not begin with a `//!` module comment.
fn missing_module_comments(files: &[File]) -> Vec<String> {
    let lacks_comment = |file: &&File| {
        let first = file.text.lines().next().unwrap_or_default();
        first
            .strip_prefix("//! ")
            .is_none_or(|text| text.trim().is_empty() || text.trim() == "Placeholder.")
    };

    let offenders = files.iter().filter(|file| file.is_rust()).filter(lacks_comment);
    offenders
        .map(|file| {
            format!(
                "{}: begin with `//! ` and what the file is, its invariants, what it refuses",
                file.path
            )
        })
        .collect()
}

#[test]
fn every_file_begins_with_a_module_comment() {
    assert_clean(missing_module_comments(&repository()));
    assert_one_complaint(
        &missing_module_comments(&[File::fake("store/src/a.rs", "use std::fmt;\n")]),
        &["store/src/a.rs"],
    );
    assert_one_complaint(
        &missing_module_comments(&[File::fake("store/src/a.rs", "//!\nuse std::fmt;\n")]),
        &["store/src/a.rs"],
    );
}

/// Returns a complaint for each sign of postponed work: a to-do marker in any text, or a
/// placeholder macro or ignored test in code.
fn postponed(files: &[File]) -> Vec<String> {
    // The markers are concatenated so that this file does not match them itself.
    let marks = [concat!("FIX", "ME"), concat!("XX", "X"), concat!("TO", "DO")];
    let calls = ["todo!(", "unimplemented!(", "#[ignore"];
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.path != "Cargo.lock") {
        let marked = file.lines().filter_map(|(line_number, line)| {
            Some((line_number, marks.iter().find(|mark| contains_word(line, mark))?))
        });
        complaints.extend(marked.map(|(line_number, mark)| {
            format!("{}:{line_number}: `{mark}`: do it, or leave it out", file.path)
        }));

        if file.is_rust() {
            let code = strip_comments_and_literals(&file.text);
            for (line_number, line) in code.lines().enumerate() {
                let found = calls.iter().filter(|call| line.contains(**call));
                complaints.extend(found.map(|call| {
                    format!("{}:{}: `{call}`: do it, or leave it out", file.path, line_number + 1)
                }));
            }
        }
    }

    complaints
}

#[test]
fn no_work_is_marked_as_postponed() {
    assert_clean(postponed(&repository()));
    let file = |text| [File::fake("store/src/a.rs", text)];
    assert_one_complaint(
        &postponed(&file(concat!("//! x\nfn f() {\n    to", "do!()\n}\n"))),
        &["store/src/a.rs:3"],
    );
    assert_one_complaint(
        &postponed(&file("//! x\n#[test]\n#[ignore = \"slow\"]\nfn f() {}\n")),
        &["store/src/a.rs:3", "ignore"],
    );
    assert_one_complaint(
        &postponed(&file(concat!("//! x\n// FIX", "ME later\n"))),
        &["store/src/a.rs:2"],
    );
}

#[test]
fn the_top_level_directories_are_fixed() {
    let mut dirs = top_dirs();
    dirs.sort();
    assert_eq!(
        dirs, DIRS,
        "the top level is fixed: a new concern goes into the directory of its owner"
    );
}

/// Returns a complaint for each absolute path that exists only on one developer's machine, such as
/// a home directory.
fn private_paths(files: &[File]) -> Vec<String> {
    // The literals are split so that this file passes its own check.
    let private = [
        concat!("/ro", "ot/"),
        concat!("/wo", "rk/"),
        concat!("/ho", "me/"),
        concat!("/Us", "ers/"),
    ];

    let mut complaints = Vec::new();
    for file in files {
        for (at, line) in file.lines() {
            // A match counts only at the start of a path, not as a component of a longer one.
            let starts_a_path = |path: &&&str| {
                line.match_indices(**path).any(|(at, _)| {
                    !line[..at].chars().next_back().is_some_and(|c| {
                        tidy::source::is_identifier_char(c) || "./}~)-".contains(c)
                    })
                })
            };

            let found = private.iter().filter(starts_a_path);
            complaints
                .extend(found.map(|path| {
                    format!("{}:{at}: `{path}` exists on one machine only", file.path)
                }));
        }
    }

    complaints
}

#[test]
fn no_file_has_a_machine_specific_path() {
    assert_clean(private_paths(&repository()));
    let file = |text| [File::fake("ops/demo", text)];
    assert_one_complaint(
        &private_paths(&file(concat!("x\ncd /ro", "ot/saltern\n"))),
        &["ops/demo:2"],
    );
    assert_clean(private_paths(&file(concat!("cd \"$directory/wo", "rk/a\"\n"))));
}

/// Returns a complaint for each mismatch between the workspace's dependencies and the table in
/// CONTRIBUTING.md: a dependency without a complete row, or a row without a dependency. Also
/// complains about dependencies that no crate uses, and versions that are set outside the root
/// `Cargo.toml`.
fn dependency_problems(files: &[File]) -> Vec<String> {
    let text = |path: &str| {
        files.iter().find(|file| file.path == path).map_or("", |file| file.text.as_str())
    };
    let declared = workspace_dependencies(text("Cargo.toml"));

    // Read the table: each crate's name, and whether its licence and reason are filled in.
    let rows = text("CONTRIBUTING.md").lines().filter_map(|line| {
        let cells: Vec<&str> = line.strip_prefix("| `")?.split('|').map(str::trim).collect();
        let is_complete = cells.len() >= 3 && cells[1..3].iter().all(|cell| !cell.is_empty());
        Some((cells.first()?.trim_end_matches('`').to_owned(), is_complete))
    });

    // Rows that begin with a path belong to another table.
    let rows: BTreeMap<String, bool> = rows.filter(|(name, _)| !name.contains('/')).collect();

    // Every third-party dependency needs a complete row and a crate that uses it.
    let manifests = manifests(files);
    let used: BTreeSet<&str> = manifests.values().flat_map(Manifest::all).collect();
    let mut complaints = Vec::new();
    for name in declared.iter().filter(|name| !name.starts_with("saltern-")) {
        if rows.get(name) != Some(&true) {
            complaints.push(format!(
                "CONTRIBUTING.md: the table has no full row for `{name}`: crate, licence, reason"
            ));
        }
        if !used.contains(name.as_str()) {
            complaints.push(format!("Cargo.toml: no crate uses {name}"));
        }
    }

    // Every row needs a dependency.
    let stale = rows.keys().filter(|name| !declared.contains(*name));
    complaints.extend(stale.map(|name| {
        format!("CONTRIBUTING.md: `{name}` is no dependency of the workspace (any more)")
    }));

    // Crates must take their versions from the workspace.
    for manifest in manifests.values() {
        let own_versions = manifest.non_workspace_lines.iter();
        complaints.extend(own_versions.map(|line| {
            format!(
                "{}:{line}: versions stand in the root Cargo.toml: write `.workspace`",
                manifest.path
            )
        }));
    }

    complaints
}

#[test]
fn every_dependency_is_accounted_for() {
    assert_clean(dependency_problems(&repository()));
    let root = File::fake(
        "Cargo.toml",
        "[workspace.dependencies]\nsaltern-wire = { path = \"pubsub/wire\" }\nhex = \"0.4\"\n",
    );
    let user = File::fake("store/Cargo.toml", "[dependencies]\nhex.workspace = true\n");
    let good = File::fake("CONTRIBUTING.md", "| `hex` | MIT | Keys in hexadecimal |\n");
    assert_clean(dependency_problems(&[root.clone(), user.clone(), good.clone()]));
    assert_one_complaint(
        &dependency_problems(&[root.clone(), user.clone()]),
        &["hex", "CONTRIBUTING.md"],
    );
    let without_reason = File::fake("CONTRIBUTING.md", "| `hex` | MIT | |\n");
    assert_one_complaint(
        &dependency_problems(&[root.clone(), user.clone(), without_reason]),
        &["hex", "CONTRIBUTING.md"],
    );
    assert_one_complaint(
        &dependency_problems(&[root.clone(), good.clone()]),
        &["no crate uses hex"],
    );
    let own_version = File::fake("store/Cargo.toml", "[dependencies]\nhex = \"0.4\"\n");
    assert_one_complaint(&dependency_problems(&[root, own_version, good]), &["store/Cargo.toml:2"]);
}

/// Returns a complaint for each record type that reuses the `KIND` byte of another. One such record
/// could be decoded as the other.
fn duplicate_record_kinds(files: &[File]) -> Vec<String> {
    let mut known: BTreeMap<u8, String> = BTreeMap::new();
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.is_rust() && file.path.contains("src/")) {
        let code = strip_comments_and_literals(&file.text);
        for (line_index, line) in code.lines().enumerate() {
            let number = line
                .trim()
                .strip_prefix("const KIND: u8 = ")
                .and_then(|rest| rest.trim_end_matches(';').parse().ok());

            // Kinds from 250 upward belong to unit tests, whose records are never stored.
            let Some(number) = number.filter(|number| *number < 250) else { continue };
            let location = format!("{}:{}", file.path, line_index + 1);
            match known.get(&number) {
                Some(other) => complaints
                    .push(format!("{location}: kind {number} belongs to the record at {other}")),
                None => drop(known.insert(number, location)),
            }
        }
    }

    complaints
}

#[test]
fn every_kind_of_record_has_its_own_number() {
    assert_clean(duplicate_record_kinds(&repository()));
    let one = File::fake("store/src/a.rs", "//! x\n    const KIND: u8 = 60;\n");
    let two =
        File::fake("store/src/b.rs", "//! x\n    const KIND: u8 = 60;\n    const KIND: u8 = 61;\n");
    assert_one_complaint(
        &duplicate_record_kinds(&[one, two]),
        &["store/src/b.rs:2", "store/src/a.rs:2", "kind 60"],
    );
}

/// Returns a complaint for each script that has a shebang line but is not executable.
fn non_executable_scripts(files: &[File]) -> Vec<String> {
    let scripts = files.iter().filter(|file| file.text.starts_with("#!/") && !file.executable);
    scripts
        .map(|file| format!("{}: a script that is not executable; chmod +x it", file.path))
        .collect()
}

#[test]
fn every_script_is_executable() {
    let files = repository();
    assert_clean(non_executable_scripts(&files));
    for script in ["ops/setup", "ops/demo", "ops/test", "ops/bench", ".ci/run"] {
        assert!(files.iter().any(|file| file.path == script), "{script} is gone");
    }
    assert_one_complaint(
        &non_executable_scripts(&[File::fake("ops/x", "#!/usr/bin/env bash\n")]),
        &["ops/x"],
    );
}

#[test]
fn the_patch_of_the_made_up_next_version_still_applies() {
    let mut git = std::process::Command::new("git");
    git.args(["apply", "--check", "-p0", "jepsen/upgrade/next.patch"]);

    let output = git.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).output().expect("git");

    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Returns a complaint for each action in a workflow that is named by a tag or a branch, which its
/// author can move.
fn unpinned_actions(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.path.starts_with(".github/")) {
        for (_, action) in file.text.lines().filter_map(|line| line.split_once("uses: ")) {
            let version = action.split([' ', '@']).nth(1).unwrap_or_default();
            if version.len() != 40 || !version.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                complaints.push(format!("{}: pin {action} to a commit", file.path));
            }
        }
    }
    complaints
}

#[test]
fn every_action_of_a_workflow_is_pinned_to_a_commit() {
    let files = repository();
    assert!(files.iter().any(|file| file.path == ".github/workflows/release.yml"));
    assert_clean(unpinned_actions(&files));

    let workflow = File::fake(".github/workflows/x.yml", "- uses: actions/checkout@v4\n");
    assert_one_complaint(&unpinned_actions(&[workflow]), &["actions/checkout@v4"]);
}

/// Returns a complaint for each relative link in a Markdown file whose target does not exist.
fn dead_links(files: &[File]) -> Vec<String> {
    let known: BTreeSet<&str> = files.iter().map(|file| file.path.as_str()).collect();
    let exists = |path: &str| {
        known.contains(path) || files.iter().any(|file| file.path.starts_with(&format!("{path}/")))
    };
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".md")) {
        let dir = file.path.rsplit_once('/').map_or("", |(dir, _)| dir);
        for (line_number, line) in file.lines() {
            // A link looks like `[text](target#anchor)`, but so does a call of `salt['…']` in
            // Jinja.
            let line = line.replace("'](", "");
            for target in line.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
                let target = target.split('#').next().unwrap_or_default().trim_end_matches('/');
                if target.is_empty() || target.contains("://") {
                    continue;
                }

                // Resolve the target relative to the directory of the linking file.
                let mut parts: Vec<&str> = dir.split_terminator('/').collect();
                for part in target.split('/') {
                    if part == ".." {
                        parts.pop();
                    } else {
                        parts.push(part);
                    }
                }

                let path = parts.join("/");
                if !exists(&path) {
                    complaints.push(format!(
                        "{}:{line_number}: the link to {target} leads nowhere",
                        file.path
                    ));
                }
            }
        }
    }

    complaints
}

/// Returns a complaint for each repository path that one of the main documents names in backquotes
/// and that does not exist.
fn missing_paths_in_documents(files: &[File]) -> Vec<String> {
    let exists = |path: &str| {
        files.iter().any(|file| file.path == path || file.path.starts_with(&format!("{path}/")))
    };
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| {
        ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "jepsen/PROMISES.md"]
            .contains(&&*file.path)
    }) {
        for (line_number, line) in file.lines() {
            for word in line.split('`').skip(1).step_by(2) {
                let path = word.trim_end_matches('/');
                let is_plain_path =
                    path.chars().all(|c| tidy::source::is_identifier_char(c) || "./-".contains(c));
                let is_in_repository = DIRS.iter().any(|dir| path.starts_with(&format!("{dir}/")));
                if is_plain_path && is_in_repository && !exists(path) {
                    complaints.push(format!("{}:{line_number}: there is no {path}", file.path));
                }
            }
        }
    }

    complaints
}

#[test]
fn links_and_paths_in_documents_exist() {
    let files = repository();
    assert_clean(dead_links(&files));
    assert_clean(missing_paths_in_documents(&files));

    let linking = |text| {
        [File::fake("ops/docs/README.md", text), File::fake("ops/docs/adr/0001-a.md", "# a\n")]
    };

    assert_one_complaint(
        &dead_links(&linking("[b](adr/0002-b.md)\n")),
        &["ops/docs/README.md:1", "0002"],
    );
    assert_clean(dead_links(&linking(
        "[a](adr/0001-a.md#x), [all](adr/), [web](https://example.org/)\n",
    )));
    assert_clean(dead_links(&linking("{{ salt['pillar.get']('port') }}\n")));
    let naming =
        |text| [File::fake("ARCHITECTURE.md", text), File::fake("store/src/view.rs", "//! x\n")];
    assert_one_complaint(
        &missing_paths_in_documents(&naming("`store/src/eye.rs`\n")),
        &["ARCHITECTURE.md:1", "store/src/eye.rs"],
    );
    assert_clean(missing_paths_in_documents(&naming(
        "`store/src/view.rs`, `store/src/`, `store/src/{a,b}.rs`\n",
    )));
}

#[test]
fn comments_and_literals_are_stripped_from_code() {
    let check = |source: &str, expect: &str| {
        let words: Vec<String> =
            strip_comments_and_literals(source).split_whitespace().map(str::to_owned).collect();
        assert_eq!(words.join(" "), expect, "of {source}");
    };
    check("a // b\nc", "a c");
    check("a /* b /* c */ d */ e", "a e");
    check(r#"a "b \" c" d"#, "a d");
    check(r##"a r#"b " c"# d"##, "a d");
    check(r#"a br"b\" c"#, "a b c");
    check(r"a '\'' '\u{1F600}' 'b' c<'d> ''' e", "a c<'d> e");
    check("for_r \"x\" // \"y\nz", "for_r z");
}
