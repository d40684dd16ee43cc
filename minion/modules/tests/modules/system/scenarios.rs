//! Test scenarios that can be recorded and replayed. There is one for all package managers, one for
//! all init systems, one for cron and one for Docker.
//!
//! `long::machine` runs the scenarios against the real programs. With `SALTERN_RECORD=1`, it saves
//! each command and its output in `recorded/`. The tests here replay those recordings, and check
//! that the modules run exactly the same commands. dnf and zypper have no recordings, because
//! `long::rpm` runs them without a machine.

use super::{SYSTEM_TESTS_DIR, assert_calls_return, host};
use crate::files::sandbox::Sandbox;
use serde_json::json;

/// The programs that are replaced by the script `tool`, which records or replays their calls.
const TOOLS: &str =
    "apt-cache apt-get dpkg-query pacman systemctl rc-service rc-update crontab curl";

/// Runs the scenario for `provider` (such as "apt" or "systemd"), and returns the transcript of the
/// commands that it ran.
///
/// With a `recording`, the commands' output is replayed from it. With `None`, the real programs
/// run.
pub fn run_scenario(provider: &str, recording: Option<&str>) -> String {
    let (os_family, script, scenario): (_, _, fn(&Sandbox)) = match provider {
        "apt" => ("Debian", "", packages),
        "pacman" => ("Arch", "", packages),
        "systemd" => ("Debian", "mkdir -p run/systemd/system", services),
        "openrc" => ("Gentoo", "mkdir -p run/openrc; touch run/openrc/softlevel", services),
        "docker" => ("Debian", "", docker),
        _ => ("Debian", "", cron),
    };

    let dir = tempfile::tempdir().expect("a directory");
    if let Some(recording) = recording {
        std::fs::write(dir.path().join("expected"), recording).expect("written");
    }

    // Replace each tool with a script that records or replays its calls in `dir`, then run the
    // scenario.
    let tools =
        format!("for tool in {TOOLS}; do ln -s '{SYSTEM_TESTS_DIR}/tool' usr/bin/$tool; done");
    scenario(&host(
        os_family,
        &format!("{tools}; ln -s '{}' transcript; {script}", dir.path().display()),
    ));
    std::fs::read_to_string(dir.path().join("actual")).expect("a transcript")
}

/// Installs, queries, upgrades and removes test packages. The package `alpha` has the versions 1.0
/// and 2.0, and `beta` depends on `alpha`.
pub fn packages(host: &Sandbox) {
    let installed = |new| json!({"old": "", "new": new});
    let removed = |old| json!({"old": old, "new": ""});
    assert_eq!(
        host.assert_converges("pkg.installed", json!({"name": "alpha", "version": "<2"})),
        json!({"alpha": installed("1.0-1")})
    );

    // Version constraints that are already met need no change, and unknown packages fail.
    host.assert_in_sync(
        "pkg.installed",
        json!({"name": "all", "pkgs": ["letter", {"alpha": "1.*"}], "resolve_capabilities": true}),
    );
    host.assert_in_sync(
        "pkg.installed",
        json!({"name": "alpha", "version": "0.9", "allow_updates": true}),
    );
    host.assert_in_sync("pkg.removed", json!({"name": "alpha", "version": ">=2"}));
    host.assert_fails(
        "pkg.installed",
        json!({"name": "alpha", "version": 3}),
        "no repository has a version that matches alpha=3",
    );
    host.assert_fails("pkg.installed", json!({"name": "bet."}), "bet.");

    assert_calls_return(
        host,
        json!({
            "pkg.version alpha beta": {"alpha": "1.0-1", "beta": ""},
            "pkg.version al*": {"alpha": "1.0-1"},
            "pkg.latest_version alpha": "2.0-1",
            "pkg.list_repo_pkgs beta": {"beta": ["1.0-1"]},
            "pkg.list_upgrades refresh=False": {"alpha": "2.0-1"},
            "pkg.owner /opt/alpha /nonesuch": {"/opt/alpha": "alpha", "/nonesuch": ""},
        }),
    );

    assert!(
        host.call("pkg.file_list alpha")["files"]
            .as_array()
            .expect("a list")
            .contains(&json!("/opt/alpha"))
    );

    // Upgrade, downgrade, upgrade again and remove.
    let upgraded = json!({"alpha": {"old": "1.0-1", "new": "2.0-1"}});
    assert_eq!(host.assert_converges("pkg.latest", json!({"name": "alpha"})), upgraded);
    assert_eq!(host.call("pkg.upgrade_available alpha"), false);
    assert_eq!(host.call("pkg.install alpha version=1.0-1")["alpha"]["new"], "1.0-1");
    assert_eq!(host.assert_converges("pkg.uptodate", json!({"name": "all"})), upgraded);
    assert_eq!(
        host.assert_converges("pkg.removed", json!({"name": "alpha"})),
        json!({"alpha": removed("2.0-1")})
    );

    // A dependency is installed automatically, and `autoremove` removes it later.
    assert_eq!(
        host.call("pkg.install beta"),
        json!({"alpha": installed("2.0-1"), "beta": installed("1.0-1")})
    );
    assert_eq!(host.call("pkg.list_pkgs versions_as_list=True")["beta"], json!(["1.0-1"]));
    assert_eq!(host.call("pkg.remove beta")["beta"], removed("1.0-1"));

    host.call("pkg.autoremove");
    assert_eq!(host.call("pkg.version alpha"), "");
}

/// Starts, enables, queries and stops the test service `demo`, and checks a broken and a missing
/// service.
fn services(host: &Sandbox) {
    let demo = json!({"name": "demo"});
    let is_in = |list: &str| host.call(list).as_array().expect("a list").contains(&json!("demo"));
    assert!(is_in("service.get_disabled") && !is_in("service.get_enabled"));

    host.assert_converges("service.running", json!({"name": "demo", "enable": true}));
    assert!(is_in("service.get_enabled") && is_in("service.get_all"));
    host.assert_converges("service.disabled", demo.clone());

    assert_calls_return(
        host,
        json!({
            "service.reload demo": true, "service.restart demo": true, "service.status demo": true,
            "service.enabled demo": false, "service.missing nonesuch": true,
        }),
    );

    host.assert_converges("service.enabled", demo);
    host.assert_converges("service.dead", json!({"name": "demo", "enable": false}));
    host.assert_fails("service.running", json!({"name": "broken"}), "failed with exit code 1");

    let unknown = json!({"name": "nonesuch"});
    host.assert_in_sync("service.dead", unknown.clone());
    assert_eq!(host.run("service.running", &unknown, true).result, None);
    host.assert_fails("service.running", unknown, "The named service nonesuch is not available");
}

/// Adds, changes and removes a cron job and a crontab variable.
fn cron(host: &Sandbox) {
    let jobs = || host.call("cron.list_tab root")["crons"].take();

    // The minute `10:12` asks for a random minute in that range.
    host.assert_converges(
        "cron.present",
        json!({"name": "a  b", "minute": "10:12", "identifier": 1, "comment": "why\n"}),
    );
    let minute = jobs()[0]["minute"].take();
    assert!(["10", "11", "12"].map(|minute| json!(minute)).contains(&minute), "{minute}");

    // The identifier finds the job under a new command. `random` keeps the chosen minute.
    host.assert_converges(
        "cron.present",
        json!({"name": "c", "minute": "random", "identifier": 1, "commented": true}),
    );
    let job = json!({
        "minute": minute,
        "hour": "*",
        "daymonth": "*",
        "month": "*",
        "dayweek": "*",
        "cmd": "c",
        "identifier": "1",
        "comment": "why\n",
        "commented": true,
    });
    assert_eq!(jobs(), json!([job]));

    host.assert_converges(
        "cron.present",
        json!({"name": "c", "special": "@reboot", "identifier": 1}),
    );
    host.assert_converges("cron.env_present", json!({"name": "MAILTO"}));
    host.assert_fails("cron.present", json!({"name": "d", "hour": 25}), "bad hour");

    assert_calls_return(
        host,
        json!({
            "cron.set_job root 1 2 3 4 5 e": "new",
            "cron.rm_job root e hour=3": "absent",
            "cron.rm_job root e": "removed",
            "cron.set_env root MAILTO a": "updated",
        }),
    );

    host.assert_converges("cron.env_absent", json!({"name": "MAILTO"}));
    host.assert_converges("cron.absent", json!({"name": "any", "identifier": 1}));
    assert_eq!(
        host.call("cron.raw_cron root"),
        "# Lines below here are managed by Salt, do not edit\n"
    );
}

/// Starts a container, checks that a changed environment is detected, and stops and removes the
/// container.
fn docker(host: &Sandbox) {
    let web = json!({
        "name": "web",
        "image": "base",
        "environment": ["FROM=state"],
        "port_bindings": ["8080:80"],
    });
    host.assert_converges("docker_container.running", web);
    let changes = host
        .run("docker_container.running", &json!({"name": "web", "image": "base"}), true)
        .changes;
    assert_eq!(
        changes["container"]["Config"]["Env"],
        json!({"old": ["FROM=state"], "new": ["FROM=image"]})
    );

    host.assert_fails(
        "docker_container.absent",
        json!({"name": "web"}),
        "must be stopped before it can be removed",
    );
    host.assert_converges("docker_container.stopped", json!({"name": "web"}));
    host.assert_converges("docker_container.absent", json!({"name": "web"}));
}

/// Runs the test scenario for `provider` (such as "apt" or "systemd") with the recorded output of
/// its programs, and asserts that it runs exactly the recorded commands.
fn replay(provider: &str) {
    let recording = std::fs::read_to_string(format!("{SYSTEM_TESTS_DIR}/recorded/{provider}.txt"))
        .expect("a recording");
    let transcript = run_scenario(provider, Some(&recording));
    let difference =
        transcript.lines().zip(recording.lines()).find(|(actual, recorded)| actual != recorded);
    assert!(
        transcript == recording,
        "the commands for {provider} differ from the recording (actual, recorded): {difference:?}"
    );
}

#[test]
fn apt_and_pacman_install_and_remove_packages() {
    ["apt", "pacman"].into_iter().for_each(replay);
}

#[test]
fn services_start_and_stop_with_each_init_system() {
    ["systemd", "openrc"].into_iter().for_each(replay);
}

#[test]
fn a_container_is_started_stopped_and_removed() {
    replay("docker");
}

#[test]
fn a_cron_job_is_found_again_by_its_identifier() {
    replay("cron");
}

#[test]
fn names_that_could_inject_options_or_paths_are_rejected_with_the_usage() {
    let host = host("Debian", "mkdir -p run/systemd/system");
    for (state, arguments, expected_error) in [
        (
            "pkg.installed",
            json!({"name": "-oDPkg::Pre-Invoke::=id"}),
            "and do not begin with a hyphen",
        ),
        ("pkg.installed", json!({"name": "openssh-server-"}), "invalid package name"),
        ("pkg.installed", json!({"name": "a", "version": "1 b"}), "is not valid as a version"),
        ("pkg.installed", json!({"name": "a", "pkgs": [["b"]]}), "in pkgs; use a package name"),
        ("pkg.latest", json!({"name": "/tmp/a.deb"}), "list it in sources"),
        (
            "pkg.latest",
            json!({"name": "a", "sources": []}),
            "use pkg.installed to install package files",
        ),
        ("pkg.removed", json!({"name": "~i"}), "is not valid as a package"),
        (
            "pkg.purged",
            json!({"name": "a", "pkgs": ["a"], "sources": [{"a": "/a"}]}),
            "cannot be used together",
        ),
        ("service.running", json!({"name": "/tmp/own.service"}), "is not valid as name"),
        ("service.running", json!({"name": "a", "enabled": true}), "use enable instead"),
        ("service.dead", json!({"name": "*"}), "is not valid as name"),
        ("cron.present", json!({"name": "a\n* * * * * b"}), "must be a single line"),
        ("cron.present", json!({"name": "a", "dayweek": "* b;"}), "is not valid as dayweek"),
        (
            "pip.installed",
            json!({"name": "a", "bin_env": "reboot"}),
            "specify a pip or Python executable",
        ),
        (
            "pip.installed",
            json!({"name": "a", "no_install": true}),
            "pip no longer has that option",
        ),
        ("virtualenv.managed", json!({"name": "--help"}), "invalid virtual environment name"),
        ("timezone.system", json!({"name": "../../../etc/shadow"}), "is not valid as name"),
    ] {
        host.assert_fails_unchanged(state, arguments.clone(), expected_error);
        host.assert_fails(state, arguments, &format!("Usage: {state}(name"));
    }
}

#[test]
fn states_fail_clearly_on_a_host_without_a_provider() {
    let alpine = host("Alpine", "");
    alpine.assert_fails_unchanged(
        "pkg.installed",
        json!({"name": "a"}),
        "cannot manage packages on os_family",
    );
    alpine.assert_fails_unchanged(
        "pkgrepo.managed",
        json!({"name": "a"}),
        "cannot manage package repositories on os_family",
    );
    alpine.assert_fails_unchanged(
        "service.running",
        json!({"name": "a"}),
        "neither systemd nor OpenRC is running on this host",
    );

    host("Debian", "").assert_fails_unchanged(
        "pkg.group_installed",
        json!({"name": "a"}),
        "the provider for this host's package manager does not support package groups; run the",
    );

    // A sandbox must not fall back to the package manager of the machine that runs this test.
    host("Debian", "").assert_fails_unchanged(
        "pkg.installed",
        json!({"name": "dpkg"}),
        "exit code 127",
    );
}

#[test]
fn versions_are_ordered_as_each_package_manager_documents_it() {
    for (os_family, ascending) in [
        ("Debian", "1~~ 1~ 1 1-1~a 1-1 1a 1+ 1.2 1.10 99999999999999999999999 1:0"),
        ("RedHat", "1~a 1 1^a 1a 1.2-1 1.2-2 1.10 1:0"),
        ("Suse", "1~a 1 1^a 1a 1.2-1 1.2-2 1.10 1:0"),
        ("Arch", "1.0a 1.0rc 1.0 1.0.a 1.0.1 1:0"),
    ] {
        let host = host(os_family, "");
        let versions = Vec::from_iter(ascending.split(' ').enumerate());
        for ((left_index, left), (right_index, right)) in
            versions.iter().flat_map(|one| versions.iter().map(move |two| (one, two)))
        {
            assert_eq!(
                host.call(&format!("pkg.version_cmp {left} {right}")),
                left_index.cmp(right_index) as i8,
                "{left} {right}"
            );
        }
    }
}
