//! Tests the Debian packages. They are built offline from the compiled programs, checked with
//! lintian, and installed with dpkg into an empty root directory, where every file must be in its
//! standard location.

use super::{describe_output, path_with_sbin, root, run};
use saltern_lab::fleet::binaries::Binaries;
use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The lintian tag that is suppressed here, because test builds may link to a RocksDB library that
/// `ops/setup` fetched. Real packages have RocksDB compiled in, which another test in this file
/// checks.
const SUPPRESSED_TAG: &str = "custom-library-search-path";

/// The paths that must exist after installing the packages, each with its file mode.
const INSTALLED_PATHS: [(&str, u32); 30] = [
    ("usr/bin/saltern", 0o755),
    ("usr/bin/saltern-master", 0o755),
    ("usr/bin/saltern-minion", 0o755),
    ("usr/bin/saltern-minion-x86_64", 0o755),
    ("usr/share/bash-completion/completions/saltern", 0o644),
    ("usr/share/zsh/vendor-completions/_saltern", 0o644),
    ("usr/share/fish/vendor_completions.d/saltern.fish", 0o644),
    ("usr/share/man/man1/saltern.1.gz", 0o644),
    ("usr/share/man/man1/saltern-master.1.gz", 0o644),
    ("usr/share/man/man1/saltern-minion.1.gz", 0o644),
    ("usr/share/man/man1/saltern-salt-key.1.gz", 0o644),
    ("usr/share/doc/saltern/reference/differences-from-salt.md", 0o644),
    ("usr/share/doc/saltern/copyright", 0o644),
    ("usr/share/saltern/schema/cluster-status.json", 0o644),
    ("usr/share/doc/saltern/runbook/quorum-lost.md", 0o644),
    ("lib/systemd/system/saltern-master.service", 0o644),
    ("lib/systemd/system/saltern-minion.service", 0o644),
    ("lib/systemd/system/saltern-pam.service", 0o644),
    ("etc/pam.d/saltern", 0o644),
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

/// Builds the Debian packages in `dir` from the already compiled programs, and returns their paths.
fn build_packages(dir: &Path) -> Vec<PathBuf> {
    let built = Binaries::find().expect("cargo build --workspace --bins");
    let from = built.cli.parent().expect("a directory").display().to_string();
    let out = dir.display().to_string();
    let output = run("ops/package", &["--built", &from, "--out", &out, "--compress", "gzip"]);
    assert!(output.status.success(), "{}", describe_output(&output));
    String::from_utf8_lossy(&output.stdout).lines().map(PathBuf::from).collect()
}

#[test]
fn packages_pass_lintian_install_run_and_purge() {
    let dir = tempfile::tempdir().expect("a directory");
    let packages = build_packages(&dir.path().join("out"));
    assert_eq!(packages.len(), 3, "{packages:?}");

    check_with_lintian(&packages);
    check_glibc_dependency(&packages);
    let scratch = dir.path().join("root");
    install(&scratch, &packages);
    check_installed_files(&scratch);
    check_installed_programs_run(&scratch);
    check_init_as_root_creates_data_for_the_master_user(&scratch);
    check_purge_keeps_master_data(&scratch);
}

fn check_with_lintian(packages: &[PathBuf]) {
    let files: Vec<String> = packages.iter().map(|package| package.display().to_string()).collect();
    let mut arguments = vec![
        "--fail-on",
        "error",
        "--allow-root",
        "--tag-display-limit",
        "0",
        "--suppress-tags",
        SUPPRESSED_TAG,
    ];

    arguments.extend(files.iter().map(String::as_str));
    let output = run("lintian", &arguments);
    assert!(output.status.success(), "{}", describe_output(&output));
}

/// Checks that each package depends on the highest glibc symbol version that its programs use.
fn check_glibc_dependency(packages: &[PathBuf]) {
    for package in packages {
        let package = package.display().to_string();
        let dir = tempfile::tempdir().expect("a directory");
        let unpacked = dir.path().display().to_string();
        let script = r#"dpkg-deb --extract "$0" "$1" && objdump --dynamic-syms "$1"/usr/bin/*"#;
        let symbols = describe_output(&run("sh", &["-c", script, &package, &unpacked]));
        let minor = symbols
            .split("GLIBC_2.")
            .filter_map(|rest| rest.split([')', '.', ' ']).next()?.parse::<u32>().ok())
            .max()
            .expect("the programs use glibc");

        let depends = describe_output(&run("dpkg-deb", &["--field", &package, "Depends"]));
        assert!(depends.contains(&format!("libc6 (>= 2.{minor})")), "2.{minor}: {depends}");
    }
}

/// Runs dpkg with `scratch` as its root directory and database. Maintainer scripts run without a
/// chroot, and dpkg passes them the root.
fn dpkg(scratch: &Path, arguments: &[&str]) -> std::process::Output {
    let mut command = Command::new("dpkg");
    command.arg(format!("--root={}", scratch.display()));

    command.args([
        "--force-script-chrootless",
        "--force-depends",
        "--force-not-root",
        "--force-bad-path",
    ]);

    command
        .args(arguments)
        .env("PATH", path_with_sbin())
        .env("DEBIAN_FRONTEND", "noninteractive")
        .env("LC_ALL", "C");
    command.output().expect("dpkg is part of every Debian")
}

/// Prepares `scratch` as a minimal root directory, installs `packages` into it, and checks that
/// dpkg lists all three.
fn install(scratch: &Path, packages: &[PathBuf]) {
    for inner in
        ["var/lib/dpkg/info", "var/lib/dpkg/updates", "var/lib/dpkg/triggers", "etc", "run"]
    {
        std::fs::create_dir_all(scratch.join(inner)).expect("created");
    }

    for (file, text) in [
        ("var/lib/dpkg/status", ""),
        ("etc/passwd", "root:x:0:0:root:/root:/bin/sh\n"),
        ("etc/group", "root:x:0:\n"),
    ] {
        std::fs::write(scratch.join(file), text).expect("written");
    }

    let files: Vec<String> = packages.iter().map(|package| package.display().to_string()).collect();
    let arguments: Vec<&str> =
        std::iter::once("--install").chain(files.iter().map(String::as_str)).collect();
    let output = dpkg(scratch, &arguments);
    assert!(output.status.success(), "{}", describe_output(&output));

    let selections =
        String::from_utf8_lossy(&dpkg(scratch, &["--get-selections"]).stdout).into_owned();
    assert!(
        ["saltern\t", "saltern-master\t", "saltern-minion\t"]
            .iter()
            .all(|name| selections.contains(name)),
        "{selections}"
    );
}

/// Checks the locations, modes and owners of the files that were installed under `scratch`.
fn check_installed_files(scratch: &Path) {
    for (relative_path, mode) in INSTALLED_PATHS {
        let metadata = std::fs::metadata(scratch.join(relative_path))
            .unwrap_or_else(|error| panic!("{relative_path}: {error}"));
        assert_eq!(metadata.permissions().mode() & 0o7777, mode, "the mode of {relative_path}");
    }

    // Salt's program names are links to ours. They are kept out of `/usr/bin`, so that Salt's own
    // package can be installed too.
    for name in ["salt", "salt-key", "salt-run", "salt-call", "salt-cp", "salt-ssh", "salt-cloud"] {
        let link = scratch.join("usr/lib/saltern/bin").join(name);
        let target = std::fs::canonicalize(&link)
            .unwrap_or_else(|error| panic!("{}: {error}", link.display()));
        let program =
            if name == "salt-call" { "usr/bin/saltern-minion" } else { "usr/bin/saltern" };
        assert_eq!(
            target,
            std::fs::canonicalize(scratch.join(program)).expect("the program is installed"),
            "{name}"
        );
        assert!(
            !scratch.join("usr/bin").join(name).exists(),
            "{name} would conflict with Salt's own package"
        );
    }

    // The master's data belongs to the user that the package created, and the minion's to root.
    let master_uid = master_user_id(scratch);
    let owner = |relative_path: &str| {
        std::fs::metadata(scratch.join(relative_path)).expect(relative_path).uid()
    };
    assert_eq!(
        (owner("var/lib/saltern/master"), owner("var/lib/saltern/minion")),
        (master_uid, owner("etc"))
    );
}

/// Returns the uid of the `saltern` user that the package created under `scratch`, and checks that
/// this user cannot log in.
fn master_user_id(scratch: &Path) -> u32 {
    let users = std::fs::read_to_string(scratch.join("etc/passwd")).expect("users");
    let entries: BTreeMap<&str, &str> =
        users.lines().filter_map(|line| Some((line.split(':').next()?, line))).collect();
    let entry = entries.get("saltern").unwrap_or_else(|| panic!("no user saltern: {users}"));
    assert!(entry.ends_with("nologin"), "{entry}");
    entry.split(':').nth(2).and_then(|number| number.parse().ok()).expect("a number")
}

/// Checks the tutorial's sequence: after root runs `saltern-master init`, the data belongs to the
/// `saltern` user and that user can read it, as the systemd unit requires.
fn check_init_as_root_creates_data_for_the_master_user(scratch: &Path) {
    let dir = scratch.join("var/lib/saltern/master");
    let config = scratch.join("etc/saltern/master.yaml");
    let master_uid = master_user_id(scratch);

    let library = copy_rocksdb_library(scratch);
    let run_master_as = |user: u32, arguments: &[&str]| {
        let mut command = Command::new(scratch.join("usr/bin/saltern-master"));
        command
            .args(arguments)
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

    // Bootstrap the master as root.
    let passphrase_file = scratch.join("passphrase");
    std::fs::write(&passphrase_file, "correct horse battery").expect("written");
    let root_key = scratch.join("root.key").display().to_string();
    let passphrase = passphrase_file.display().to_string();
    let bootstrapped =
        run_master_as(0, &["init", "--root-key", &root_key, "--passphrase-file", &passphrase]);
    assert!(bootstrapped.status.success(), "{}", describe_output(&bootstrapped));

    for entry in std::fs::read_dir(&dir).expect("a directory").flatten() {
        assert_eq!(
            entry.metadata().expect("metadata").uid(),
            master_uid,
            "the owner of {}",
            entry.path().display()
        );
    }

    // Let other users traverse the temporary directory, as they can the parents of a real
    // installation.
    let home = scratch.parent().expect("a directory");
    std::fs::set_permissions(home, std::fs::Permissions::from_mode(0o755))
        .expect("the test owns the directory");
    let checked = run_master_as(master_uid, &["check"]);
    let text = describe_output(&checked);
    assert!(
        text.contains("the credentials") && text.contains("master 1"),
        "its own user cannot read it: {text}"
    );
}

/// Copies the directory of the master's shared RocksDB library into `scratch` and returns the copy,
/// or `None` if the master needs no such library. `ops/setup` may have put the original where other
/// users cannot read it.
fn copy_rocksdb_library(scratch: &Path) -> Option<PathBuf> {
    let program = scratch.join("usr/bin/saltern-master").display().to_string();
    let libraries = describe_output(&run("ldd", &[&program]));
    let from = libraries
        .split_whitespace()
        .find(|word| word.starts_with('/') && word.contains("/librocksdb.so"))?;
    let from = Path::new(from).parent()?.display().to_string();
    let to = scratch.join("library");
    let output = run("cp", &["-r", &from, &to.display().to_string()]);
    assert!(output.status.success(), "{}", describe_output(&output));
    Some(to)
}

/// Checks that the programs installed under `scratch` print their version and help, and that the
/// manual page renders.
fn check_installed_programs_run(scratch: &Path) {
    for program in ["saltern", "saltern-master", "saltern-minion", "saltern-minion-x86_64"] {
        let output = Command::new(scratch.join("usr/bin").join(program))
            .arg("--version")
            .output()
            .expect("it starts");
        let text = describe_output(&output);
        assert!(
            output.status.success() && text.contains(env!("CARGO_PKG_VERSION")),
            "{program}: {text}"
        );
    }

    let salt = Command::new(scratch.join("usr/lib/saltern/bin/salt-run"))
        .arg("--help")
        .output()
        .expect("it starts");
    assert!(
        salt.status.success() && describe_output(&salt).contains("jobs.lookup_jid"),
        "{}",
        describe_output(&salt)
    );

    let page = scratch.join("usr/share/man/man1/saltern.1.gz").display().to_string();
    let output = run("man", &["--warnings", "-l", &page]);
    assert!(
        output.status.success() && describe_output(&output).contains("saltern key accept"),
        "{}",
        describe_output(&output)
    );
}

/// Checks that purging the packages removes the programs and their configuration, but keeps the
/// master's data.
fn check_purge_keeps_master_data(scratch: &Path) {
    let kept = scratch.join("var/lib/saltern/master/identity.key");
    std::fs::write(&kept, "the truth").expect("written");
    let output = dpkg(scratch, &["--purge", "saltern-master", "saltern-minion", "saltern"]);
    assert!(output.status.success(), "{}", describe_output(&output));
    assert!(kept.exists() && !scratch.join("usr/bin/saltern-master").exists());
    assert!(
        !scratch.join("etc/saltern/master.yaml").exists(),
        "a purge must remove the configuration"
    );
}

/// A master that is built as `ops/package` builds it has RocksDB linked statically and can
/// bootstrap a cluster. The static minion of that build runs too. The first build takes half an
/// hour, so only `ops/test --all` runs this test.
#[test]
fn a_master_as_packages_have_it_carries_rocksdb_inside() {
    // Take the line that makes RocksDB compile from source out of the packaging script.
    let script = std::fs::read_to_string(root().join("ops/package")).expect("a script");
    let export = script
        .lines()
        .map(str::trim)
        .find(|line| line.starts_with("export ROCKSDB_COMPILE"))
        .expect("a line");

    // Build without optimization, since only the linked libraries matter.
    let build = "cargo build --locked --config 'profile.dev.package.\"*\".opt-level=0' --package \
                 saltern-cluster --bin saltern-master --package saltern-minion --bin \
                 saltern-minion-x86_64";
    let cache = "${XDG_CACHE_HOME:-$HOME/.cache}/saltern/packaged";

    // Build in a directory that is kept between runs, and print its path.
    let commands =
        format!("{export} CARGO_TARGET_DIR=\"{cache}\"\n{build} && echo \"$CARGO_TARGET_DIR\"");
    let output = run("bash", &["-euc", &commands]);
    assert!(output.status.success(), "{}", describe_output(&output));

    // The program must not need a shared RocksDB library.
    let built =
        PathBuf::from(String::from_utf8_lossy(&output.stdout).trim()).join("debug/saltern-master");
    let program = built.display().to_string();
    let dynamic_section = describe_output(&run("readelf", &["--dynamic", &program]));
    assert!(
        dynamic_section.contains("libc.so")
            && !dynamic_section.contains("rocksdb")
            && !dynamic_section.contains("RUNPATH"),
        "{dynamic_section}"
    );

    // Without a run path, minion/build.rs links the static minion in another way than for tests.
    let minion = built.with_file_name("saltern-minion-x86_64").display().to_string();
    let headers = describe_output(&run("readelf", &["--program-headers", &minion]));
    assert!(headers.contains("file type is DYN") && !headers.contains("INTERP"), "{headers}");
    let started = run(&minion, &["--version"]);
    assert!(started.status.success(), "{}", describe_output(&started));

    // The built-in RocksDB must work.
    let home = tempfile::tempdir().expect("a directory");
    let data = home.path().join("m1").display().to_string();
    let passphrase_file = home.path().join("passphrase");
    let root_key = home.path().join("root.key").display().to_string();
    std::fs::write(&passphrase_file, "correct horse battery").expect("written");
    let key_options =
        ["--root-key", &root_key, "--passphrase-file", &passphrase_file.display().to_string()];
    let bootstrapped =
        run(&program, &[&["init", "--id", "m1", "--data-dir", &data], &key_options[..]].concat());
    assert!(bootstrapped.status.success(), "{}", describe_output(&bootstrapped));
}

/// The `Containerfile` installs the Debian packages and runs the master as the `saltern` user.
#[test]
fn the_container_runs_what_is_packaged() {
    let text =
        std::fs::read_to_string(root().join("ops/deploy/Containerfile")).expect("a container file");
    for part in ["COPY target/package/*.deb", "USER saltern", "saltern-master"] {
        assert!(text.contains(part), "{part}");
    }
}
