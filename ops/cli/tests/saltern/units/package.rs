//! The packages: made without the network out of what is built, clean by lintian, and installed by
//! dpkg into an empty root, where everything lands where Debian wants it.

use super::{path, root, run, said};
use saltern_lab::fleet::binaries::Binaries;
use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// What lintian is not asked here: programs built for tests may use a RocksDB that ops/setup
/// fetched. `ops/package` compiles it, which the last test here shows.
const SUPPRESSED: &str = "custom-library-search-path";

/// What must be there after an installation, with its mode.
const LANDS: [(&str, u32); 25] = [
    ("usr/bin/saltern", 0o755),
    ("usr/bin/saltern-master", 0o755),
    ("usr/bin/saltern-minion", 0o755),
    ("usr/share/bash-completion/completions/saltern", 0o644),
    ("usr/share/zsh/vendor-completions/_saltern", 0o644),
    ("usr/share/fish/vendor_completions.d/saltern.fish", 0o644),
    ("usr/share/man/man1/saltern.1.gz", 0o644),
    ("usr/share/man/man1/saltern-salt-key.1.gz", 0o644),
    ("usr/share/doc/saltern/differences-from-salt.md", 0o644),
    ("usr/share/doc/saltern/copyright", 0o644),
    ("usr/share/saltern/schema/cluster-status.json", 0o644),
    ("usr/share/doc/saltern-master/runbook/quorum-lost.md", 0o644),
    ("lib/systemd/system/saltern-master.service", 0o644),
    ("lib/systemd/system/saltern-minion.service", 0o644),
    ("usr/lib/sysusers.d/saltern-master.conf", 0o644),
    ("usr/lib/tmpfiles.d/saltern-master.conf", 0o644),
    ("usr/lib/tmpfiles.d/saltern-minion.conf", 0o644),
    ("usr/lib/modules-load.d/saltern-master.conf", 0o644),
    ("usr/lib/modules-load.d/saltern-minion.conf", 0o644),
    ("etc/saltern/master.yaml", 0o644),
    ("etc/saltern/minion.yaml", 0o644),
    ("etc/saltern/master.d", 0o755),
    ("var/lib/saltern/master", 0o700),
    ("var/backups/saltern", 0o700),
    ("var/lib/saltern/minion", 0o700),
];

/// Makes the packages out of the programs beside this test.
fn made(dir: &Path) -> Vec<PathBuf> {
    let built = Binaries::find().expect("cargo build --workspace --bins");
    let from = built.cli.parent().expect("a directory").display().to_string();
    let out = dir.display().to_string();
    let output = run("ops/package", &["--built", &from, "--out", &out, "--compress", "gzip"]);
    assert!(output.status.success(), "{}", said(&output));
    String::from_utf8_lossy(&output.stdout).lines().map(PathBuf::from).collect()
}

#[test]
fn packages_are_clean_and_land_where_they_should() {
    let dir = tempfile::tempdir().expect("a directory");
    let packages = made(&dir.path().join("out"));
    assert_eq!(packages.len(), 3, "{packages:?}");

    lintian_finds_no_error(&packages);
    let scratch = dir.path().join("root");
    install(&scratch, &packages);
    everything_lands(&scratch);
    programs_run(&scratch);
    a_master_that_root_founds_belongs_to_its_user(&scratch);
    removal_keeps_the_truth(&scratch);
}

fn lintian_finds_no_error(packages: &[PathBuf]) {
    let files: Vec<String> = packages.iter().map(|package| package.display().to_string()).collect();
    let mut words = vec![
        "--fail-on",
        "error",
        "--allow-root",
        "--tag-display-limit",
        "0",
        "--suppress-tags",
        SUPPRESSED,
    ];

    words.extend(files.iter().map(String::as_str));
    let output = run("lintian", &words);
    assert!(output.status.success(), "{}", said(&output));
}

/// dpkg, with an empty root and a database of its own. Scripts run on this machine and are told the
/// root.
fn dpkg(scratch: &Path, words: &[&str]) -> std::process::Output {
    let mut command = Command::new("dpkg");
    command.arg(format!("--root={}", scratch.display()));

    command.args([
        "--force-script-chrootless",
        "--force-depends",
        "--force-not-root",
        "--force-bad-path",
    ]);

    command
        .args(words)
        .env("PATH", path())
        .env("DEBIAN_FRONTEND", "noninteractive")
        .env("LC_ALL", "C");
    command.output().expect("dpkg is part of every Debian")
}

fn install(scratch: &Path, packages: &[PathBuf]) {
    for inner in
        ["var/lib/dpkg/info", "var/lib/dpkg/updates", "var/lib/dpkg/triggers", "etc", "run"]
    {
        std::fs::create_dir_all(scratch.join(inner)).expect("made");
    }

    for (file, text) in [
        ("var/lib/dpkg/status", ""),
        ("etc/passwd", "root:x:0:0:root:/root:/bin/sh\n"),
        ("etc/group", "root:x:0:\n"),
    ] {
        std::fs::write(scratch.join(file), text).expect("written");
    }

    let files: Vec<String> = packages.iter().map(|package| package.display().to_string()).collect();
    let words: Vec<&str> =
        std::iter::once("--install").chain(files.iter().map(String::as_str)).collect();
    let output = dpkg(scratch, &words);
    assert!(output.status.success(), "{}", said(&output));

    let known = String::from_utf8_lossy(&dpkg(scratch, &["--get-selections"]).stdout).into_owned();
    assert!(
        ["saltern\t", "saltern-master\t", "saltern-minion\t"]
            .iter()
            .all(|name| known.contains(name)),
        "{known}"
    );
}

fn everything_lands(scratch: &Path) {
    for (place, mode) in LANDS {
        let metadata = std::fs::metadata(scratch.join(place))
            .unwrap_or_else(|error| panic!("{place}: {error}"));
        assert_eq!(metadata.permissions().mode() & 0o7777, mode, "the mode of {place}");
    }

    for name in ["salt", "salt-key", "salt-run", "salt-call", "salt-cp"] {
        let link = scratch.join("usr/lib/saltern/bin").join(name);
        let target = std::fs::canonicalize(&link)
            .unwrap_or_else(|error| panic!("{}: {error}", link.display()));
        assert_eq!(
            target,
            std::fs::canonicalize(scratch.join("usr/bin/saltern")).expect("there"),
            "{name}"
        );
        assert!(
            !scratch.join("usr/bin").join(name).exists(),
            "{name} would stand in the way of Salt's own package"
        );
    }

    // The master's data belongs to its own user, which the package made; the minion's to root.
    let number = user_of_masters(scratch);
    let owner = |place: &str| std::fs::metadata(scratch.join(place)).expect(place).uid();
    assert_eq!(
        (owner("var/lib/saltern/master"), owner("var/lib/saltern/minion")),
        (number, owner("etc"))
    );
}

/// The number of the user that the package made.
fn user_of_masters(scratch: &Path) -> u32 {
    let users = std::fs::read_to_string(scratch.join("etc/passwd")).expect("users");
    let entries: BTreeMap<&str, &str> =
        users.lines().filter_map(|line| Some((line.split(':').next()?, line))).collect();
    let entry = entries.get("saltern").unwrap_or_else(|| panic!("no user saltern: {users}"));
    assert!(entry.ends_with("nologin"), "{entry}");
    entry.split(':').nth(2).and_then(|number| number.parse().ok()).expect("a number")
}

/// As the tutorial says: root runs `init`, then the unit starts the master as the user of masters.
fn a_master_that_root_founds_belongs_to_its_user(scratch: &Path) {
    let dir = scratch.join("var/lib/saltern/master");
    let config = scratch.join("etc/saltern/master.yaml");
    let number = user_of_masters(scratch);

    let library = library_for_others(scratch);
    let master = |user: u32, words: &[&str]| {
        let mut command = Command::new(scratch.join("usr/bin/saltern-master"));
        command
            .args(words)
            .arg("-c")
            .arg(&config)
            .arg("--data-dir")
            .arg(&dir)
            .args(["--id", "m1"])
            .current_dir("/");
        if let Some(library) = &library {
            command.env("LD_LIBRARY_PATH", library);
        }
        command.uid(user).gid(user).output().expect("it starts")
    };

    let secret = scratch.join("passphrase");
    std::fs::write(&secret, "correct horse battery").expect("written");
    let safe = [scratch.join("root.key"), secret].map(|path| path.display().to_string());
    let bootstrapped = master(0, &["init", "--root-key", &safe[0], "--passphrase-file", &safe[1]]);
    assert!(bootstrapped.status.success(), "{}", said(&bootstrapped));

    for entry in std::fs::read_dir(&dir).expect("a directory").flatten() {
        assert_eq!(
            entry.metadata().expect("metadata").uid(),
            number,
            "the owner of {}",
            entry.path().display()
        );
    }

    // Others may pass through the directories above, as they may above an installation's.
    let home = scratch.parent().expect("a directory");
    std::fs::set_permissions(home, std::fs::Permissions::from_mode(0o755)).expect("its own");
    let checked = master(number, &["check"]);
    let text = said(&checked);
    assert!(
        text.contains("the credentials") && text.contains("master 1"),
        "its own user cannot read it: {text}"
    );
}

/// A copy of the RocksDB that programs for tests use, if ops/setup fetched one: it may lie where
/// only this user looks.
fn library_for_others(scratch: &Path) -> Option<PathBuf> {
    let program = scratch.join("usr/bin/saltern-master").display().to_string();
    let libraries = said(&run("ldd", &[&program]));
    let from = libraries
        .split_whitespace()
        .find(|word| word.starts_with('/') && word.contains("/librocksdb.so"))?;
    let from = Path::new(from).parent()?.display().to_string();
    let to = scratch.join("library");
    let output = run("cp", &["-r", &from, &to.display().to_string()]);
    assert!(output.status.success(), "{}", said(&output));
    Some(to)
}

/// The programs as they were installed know themselves.
fn programs_run(scratch: &Path) {
    for program in ["saltern", "saltern-master", "saltern-minion"] {
        let output = Command::new(scratch.join("usr/bin").join(program))
            .arg("--version")
            .output()
            .expect("it starts");
        let text = said(&output);
        assert!(
            output.status.success() && text.contains(env!("CARGO_PKG_VERSION")),
            "{program}: {text}"
        );
    }

    let salt = Command::new(scratch.join("usr/lib/saltern/bin/salt-run"))
        .arg("--help")
        .output()
        .expect("it starts");
    assert!(salt.status.success() && said(&salt).contains("jobs.lookup_jid"), "{}", said(&salt));

    let page = scratch.join("usr/share/man/man1/saltern.1.gz").display().to_string();
    let output = run("man", &["--warnings", "-l", &page]);
    assert!(
        output.status.success() && said(&output).contains("saltern key accept"),
        "{}",
        said(&output)
    );
}

fn removal_keeps_the_truth(scratch: &Path) {
    let kept = scratch.join("var/lib/saltern/master/identity.key");
    std::fs::write(&kept, "the truth").expect("written");
    let output = dpkg(scratch, &["--purge", "saltern-master", "saltern-minion", "saltern"]);
    assert!(output.status.success(), "{}", said(&output));
    assert!(kept.exists() && !scratch.join("usr/bin/saltern-master").exists());
    assert!(!scratch.join("etc/saltern/master.yaml").exists(), "a purge takes configuration away");
}

/// `ops/package` compiles RocksDB into the master. That takes half an hour the first time, and
/// `ops/test --all` runs this.
#[test]
fn a_master_as_packages_have_it_carries_rocksdb_inside() {
    let script = std::fs::read_to_string(root().join("ops/package")).expect("a script");
    let export = script
        .lines()
        .map(str::trim)
        .find(|line| line.starts_with("export ROCKSDB_COMPILE"))
        .expect("a line");

    // Nothing is optimised: what is looked at is what it is linked with.
    let build = "cargo build --locked --config 'profile.dev.package.\"*\".opt-level=0' --package \
                 saltern-cluster --bin saltern-master";
    let cache = "${XDG_CACHE_HOME:-$HOME/.cache}/saltern/packaged";
    let commands =
        format!("{export} CARGO_TARGET_DIR=\"{cache}\"\n{build} && echo \"$CARGO_TARGET_DIR\"");
    let output = run("bash", &["-euc", &commands]);
    assert!(output.status.success(), "{}", said(&output));

    let built =
        PathBuf::from(String::from_utf8_lossy(&output.stdout).trim()).join("debug/saltern-master");
    let program = built.display().to_string();
    let needs = said(&run("readelf", &["--dynamic", &program]));
    assert!(
        needs.contains("libc.so") && !needs.contains("rocksdb") && !needs.contains("RUNPATH"),
        "{needs}"
    );

    let home = tempfile::tempdir().expect("a directory");
    let data = home.path().join("m1").display().to_string();
    let secret = home.path().join("passphrase");
    let root_key = home.path().join("root.key").display().to_string();
    std::fs::write(&secret, "correct horse battery").expect("written");
    let safe = ["--root-key", &root_key, "--passphrase-file", &secret.display().to_string()];
    let bootstrapped =
        run(&program, &[&["init", "--id", "m1", "--data-dir", &data], &safe[..]].concat());
    assert!(bootstrapped.status.success(), "{}", said(&bootstrapped));
}

/// The container is made of what the packages are made of.
#[test]
fn the_container_runs_what_is_packaged() {
    let text =
        std::fs::read_to_string(root().join("ops/deploy/Containerfile")).expect("a container file");
    for part in ["COPY target/package/*.deb", "USER saltern", "saltern-master"] {
        assert!(text.contains(part), "{part}");
    }
}
