//! Tests the checks and the files of an installation, in a temporary root and without an agent.

use super::configuration::{DIR, SETTINGS_FILE, TOKEN_FILE};
use super::layout::{PACKAGE_PROGRAM, PROGRAM, PROGRAM_LINK, UNIT};
use super::*;
use crate::config::Config;
use crate::config::keys::MinionKeys;
use crate::config::source::Configured;
use saltern_states::upgrade::sha256_of;
use saltern_wire::enrolment::EnrolmentSecret;
use saltern_wire::{Map, MinionId};
use serde_json::json;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

const PACKAGE_UNIT: &str = "lib/systemd/system/saltern-minion.service";

/// The root directory of a host with systemd, whose minion has the data directory `data`.
struct Root(tempfile::TempDir);

impl Root {
    fn new() -> Self {
        let root = Self(tempfile::tempdir().unwrap());
        fs::create_dir_all(root.path("run/systemd/system")).unwrap();
        let setting = format!("data_dir: {}", root.path("data").display());
        root.write("etc/saltern/minion.d/data.yaml", &setting);

        // Outside of /etc/saltern, a directory with nothing but `minion.d` counts as Salt's.
        root.write("etc/saltern/minion.yaml", "# The operator has no settings.");
        root
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn mode(&self, name: &str) -> u32 {
        self.path(name).metadata().unwrap().permissions().mode() & 0o777
    }

    fn add_package(&self) {
        self.write(PACKAGE_PROGRAM, "packaged");
        self.write(PACKAGE_UNIT, &format!("ExecStart={}", self.path(PACKAGE_PROGRAM).display()));
    }

    /// Installs a program with the content `program`, and returns the change.
    fn install(&self, start: &InstallStart, program: &str) -> Change {
        self.write("upload", program);
        let installation = Installation::check(self.0.path(), start).unwrap();
        let written = installation.write(&self.path("upload"), None).unwrap();
        installation.mark_finished().unwrap();
        written.change
    }

    fn refusal(&self, start: &InstallStart) -> String {
        Installation::check(self.0.path(), start).unwrap_err().to_string()
    }

    /// Returns the configuration with which the agent would start.
    fn config(&self) -> Config {
        let files = Configured::from_dir_without(&self.path(DIR), &[]);
        let (config, problems) = files.build(std::iter::empty(), MinionKeys::default(), "other");
        assert!(problems.is_empty(), "{problems:?}");
        config.unwrap()
    }
}

fn start() -> InstallStart {
    InstallStart {
        id: MinionId::new("web-1").unwrap(),
        masters: vec!["m1:4506".parse().unwrap()],
        are_masters_chosen: false,
        ca_fingerprint: Fingerprint([0x11; 32]),
        minion_opts: Map::new(),
        grains: Map::from_iter([("python".to_owned(), json!("3.10"))]),
        allows_background: false,
    }
}

#[test]
fn a_new_host_gets_a_program_a_unit_and_a_configuration() {
    let root = Root::new();

    assert_eq!(root.install(&start(), "first"), Change::Installed);

    assert_eq!(root.read(PROGRAM_LINK), "first");
    assert_eq!(root.mode(PROGRAM), 0o755);
    assert_eq!(root.mode("data"), 0o700);
    assert!(root.read(UNIT).contains(&format!("ExecStart={} run", root.path(PROGRAM).display())));

    let config = root.config();
    assert_eq!(config.id, start().id);
    assert_eq!(config.masters, start().masters);
    assert_eq!(config.ca_fingerprint, Some(start().ca_fingerprint));
    assert_eq!(config.grains["python"], "3.10");
}

#[test]
fn a_second_installation_reports_only_what_differs() {
    let root = Root::new();
    root.install(&start(), "first");

    assert_eq!(root.install(&start(), "first"), Change::Unchanged);
    assert_eq!(root.install(&start(), "second"), Change::Upgraded);
    assert_eq!(root.read(PROGRAM), "second");

    let without_grains = InstallStart { grains: Map::new(), ..start() };
    assert_eq!(root.install(&without_grains, "second"), Change::Configured);
}

#[test]
fn the_restart_that_an_interrupted_installation_owes_is_not_lost() {
    let root = Root::new();
    root.write("upload", "first");
    let interrupted = Installation::check(root.0.path(), &start()).unwrap();
    interrupted.write(&root.path("upload"), None).unwrap();

    assert_eq!(root.install(&start(), "first"), Change::Configured);
}

#[test]
fn the_token_is_private_and_can_be_deleted() {
    let root = Root::new();
    let token = EnrolmentSecret::from_random([7; 32]);
    let expired = EnrolmentSecret::from_random([8; 32]);
    root.write("etc/saltern/minion.d/token.yaml", &format!("enrolment_token: {}", expired.text()));
    let configuration = Configuration::check(root.0.path(), &start()).unwrap();

    configuration.write_token(Some(token.text())).unwrap();
    assert_eq!(root.config().startup.enrolment_token, Some(token));
    assert_eq!(root.mode(&format!("{DIR}/{TOKEN_FILE}")), 0o600);

    configuration.write_token(None).unwrap();
    assert_eq!(root.config().startup.enrolment_token, Some(expired));
}

#[test]
fn the_files_of_a_package_stay_and_hand_over_to_the_new_program() {
    let root = Root::new();
    root.add_package();

    assert_eq!(root.install(&start(), "newer"), Change::Upgraded);

    assert_eq!(root.read(PACKAGE_PROGRAM), "packaged");
    assert!(!root.path(PROGRAM).exists() && !root.path(UNIT).exists());
    let hash = sha256_of(&root.path("upload")).unwrap();
    assert_eq!(root.read(&format!("data/programs/{hash}/saltern-minion")), "newer");
    assert_eq!(root.install(&start(), "newer"), Change::Unchanged);
}

#[test]
fn a_later_package_takes_the_place_of_the_installed_files() {
    let root = Root::new();
    root.install(&start(), "first");
    root.add_package();

    root.install(&start(), "first");

    for name in [PROGRAM, PROGRAM_LINK, UNIT] {
        assert!(root.path(name).symlink_metadata().is_err(), "{name} would hide the package");
    }
}

#[test]
fn masters_that_the_host_names_stay_unless_the_operator_chooses_others() {
    let root = Root::new();
    root.write("etc/saltern/minion.yaml", "master: gateway");

    root.install(&start(), "first");
    assert_eq!(root.config().masters[0].to_string(), "gateway:4506");

    let refusal = root.refusal(&InstallStart { are_masters_chosen: true, ..start() });
    assert!(refusal.contains("set `master` to another value"), "{refusal}");
    assert!(refusal.ends_with("than the roster or --master; remove one of the two"), "{refusal}");
}

#[test]
fn a_host_whose_files_disagree_is_refused_before_anything_changes() {
    let other_ca = format!("ca_fingerprint: '{}'", Fingerprint([0xab; 32]));
    let main = "etc/saltern/minion.yaml";
    for (file, text, expected) in [
        (main, "id: db-1", "the host is already the minion db-1; use that id in the roster"),
        ("data/minion_id", "db-2", "the host is already the minion db-2"),
        (main, other_ca.as_str(), "the host belongs to another cluster; to move it, remove"),
        (main, "grains: {python: '2.7'}", "set `grains` to another value"),
        (main, "mastr: m1", "the minion's configuration would be invalid: "),
        (main, "append_domain: lan", "would make it another minion than web-1"),
        (UNIT, "ExecStart=/opt/minion", "is masked, or does not start "),
        (UNIT, "", "unmask, correct or delete that unit"),
    ] {
        let root = Root::new();
        root.write(file, text);

        let refusal = root.refusal(&start());

        assert!(refusal.contains(expected), "{text}: {refusal}");
        assert!(!root.path(DIR).join(SETTINGS_FILE).exists() && !root.path(PROGRAM).exists());
    }
}

#[test]
fn a_host_without_systemd_needs_the_operators_consent() {
    let root = Root::new();
    fs::remove_dir(root.path("run/systemd/system")).unwrap();

    assert!(root.refusal(&start()).starts_with("the host does not run systemd; pass --without"));

    root.install(&InstallStart { allows_background: true, ..start() }, "first");
    assert!(root.path(PROGRAM).exists() && !root.path(UNIT).exists());
}

#[test]
fn only_the_init_of_busybox_gets_an_entry_and_it_gets_only_one() {
    let root = Root::new();
    let add = || inittab::add(root.0.path(), Path::new("/usr/bin/saltern-minion")).unwrap();
    root.write("etc/inittab", "::sysinit:/etc/rc");
    root.write("proc/1/comm", "init");
    assert!(!add());

    std::os::unix::fs::symlink("/bin/busybox", root.path("proc/1/exe")).unwrap();
    assert!(add());
    assert!(add());

    let entry = "::once:/usr/bin/saltern-minion run 2>>/var/log/saltern-minion.log";
    assert_eq!(root.read("etc/inittab"), format!("::sysinit:/etc/rc\n{entry}\n"));
    inittab::remove(root.0.path()).unwrap();
    assert_eq!(root.read("etc/inittab"), "::sysinit:/etc/rc\n");
}

#[test]
fn a_file_that_cannot_be_written_is_named() {
    let root = Root::new();
    root.write("usr", "not a directory");
    root.write("upload", "first");
    let installation = Installation::check(root.0.path(), &start()).unwrap();

    let error = installation.write(&root.path("upload"), None).unwrap_err().to_string();

    assert!(error.starts_with(&format!("cannot write {}: ", root.path("usr").display())));
    assert!(error.ends_with("check that it is writable and has space"), "{error}");
}

#[tokio::test]
async fn a_data_directory_that_another_kind_of_process_has_locked_is_refused() {
    let root = Root::new();
    let _lock = crate::dir::lock(&root.path("data")).unwrap();

    let error = Service::Background.check_lock(&root.path("data")).await.unwrap_err();

    assert!(error.to_string().contains("is using the minion's data directory"), "{error}");
}

#[tokio::test]
async fn an_installation_waits_for_another_but_not_forever() {
    let root = Root::new();
    let first = exclusion::lock(root.0.path(), exclusion::WAIT_MAX).await.unwrap();

    let error = exclusion::lock(root.0.path(), Duration::ZERO).await.unwrap_err();
    assert!(error.to_string().starts_with("another installation is running on this host"));

    let second = exclusion::lock(root.0.path(), exclusion::WAIT_MAX);
    let (second, ()) = tokio::join!(biased; second, async { drop(first) });
    second.unwrap();
}
