//! Tests of a minion without masters: its service, and the git remotes of its local runs.

use saltern_wait::Wait;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::process::{Child, Command, Output, Stdio};
use tempfile::TempDir;

/// A host with a temporary directory. `TMP` in a file's content stands for that directory's path.
struct Host {
    dir: TempDir,
    service: Option<Child>,
}

impl Host {
    /// Creates a host without masters, whose configuration ends with `keys`.
    fn new(keys: &str) -> Self {
        let host = Self { dir: TempDir::new().expect("a directory"), service: None };
        let config = "id: a\nfile_client: local\ndata_dir: TMP/data\nlog_level: info\n\
                      statistics: false\nfile_roots: {base: [TMP/salt]}\n\
                      pillar_roots: {base: [TMP/pillar]}\n";
        host.write("minion.yaml", &format!("{config}{keys}"));
        host
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.dir.path().join(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("created");
        fs::write(path, text.replace("TMP", &self.dir.path().to_string_lossy())).expect("written");
    }

    /// Writes `files` into the git repository `name`, and commits them.
    fn commit(&self, name: &str, files: &[(&str, &str)]) {
        for (path, text) in files {
            self.write(&format!("{name}/{path}"), text);
        }

        let script = "git init -q -b main; git add -A
                      git -c user.name=a -c user.email=a@a commit -qm change";
        self.shell(name, script);
    }

    /// Gives the branch `dev` of the repository `name` a commit that git refuses to check out.
    fn break_dev(&self, name: &str) {
        let script = r#"
            tree=$(printf '040000 tree %s\t..\n' "$(git rev-parse main:)" | git mktree)
            commit=$(git -c user.name=a -c user.email=a@a commit-tree -m bad "$tree")
            git branch -f dev "$commit""#;
        self.shell(name, script);
    }

    /// Runs `script` in the directory `name`.
    fn shell(&self, name: &str, script: &str) {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(self.dir.path().join(name));
        assert!(shell.output().expect("ran").status.success());
    }

    fn program(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_saltern-minion"));
        command.args(line.split(' ')).stdin(Stdio::null());
        command.env("SALTERN_MINION_CONFIG", self.dir.path().join("minion.yaml"));
        command
    }

    fn run(&self, line: &str) -> Output {
        self.program(line).output().expect("ran")
    }

    /// Runs `saltern-minion call --local`, checks its success, and returns all that it has printed.
    #[track_caller]
    fn call(&self, line: &str, succeeds: bool) -> String {
        let output = self.run(&format!("call --local {line}"));
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.success(), succeeds, "{line}: {text}");
        text
    }

    fn start(&mut self) {
        let log = File::create(self.dir.path().join("log")).expect("created");
        let mut command = self.program("run");
        command.stdout(log.try_clone().expect("cloned")).stderr(log);
        self.service = Some(command.spawn().expect("started"));
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).expect("read")
    }

    /// Waits until one line of the service's log has all of `parts`.
    async fn wait_for_line(&self, parts: &[&str]) {
        let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
        let found = Wait::here().until(|| self.log().lines().any(has_all)).await;
        assert!(found.is_ok(), "{parts:?} is not in:\n{}", self.log());
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some(service) = &mut self.service {
            drop(service.kill());
            drop(service.wait());
        }
    }
}

#[tokio::test]
async fn the_service_applies_startup_states_and_the_schedules_of_configuration_and_pillar() {
    let mut host = Host::new(
        "startup_states: sls\nsls_list: [good]\nschedule:\n  configured: \
         {function: state.apply, args: [bad], kwargs: {queue: true}, seconds: 2}",
    );
    host.write("salt/good.sls", "TMP/made: file.touch");
    host.write("salt/bad.sls", "broken: test.fail_without_changes");
    host.write("pillar/top.sls", "base: {'*': [jobs]}");
    host.write("pillar/jobs.sls", "schedule: {rendered: {function: test.ping, seconds: 1}}");

    assert!(host.run("check-config").status.success());
    host.start();

    host.wait_for_line(&["a scheduled run succeeded", "startup_states"]).await;
    host.wait_for_line(&["a scheduled run succeeded", "rendered"]).await;
    host.wait_for_line(&["a scheduled run failed", "configured", "broken"]).await;
    assert!(host.dir.path().join("made").exists());
    assert!(!host.log().contains("connect"), "{}", host.log());
}

#[tokio::test]
async fn a_long_event_is_logged_in_full_only_at_the_level_debug() {
    for (level, is_complete) in [("info", false), ("debug", true)] {
        let mut host = Host::new("schedule: {first: {function: test.ping, seconds: 1}}");
        host.shell(".", &format!("sed -i 's/^log_level: info/log_level: {level}/' minion.yaml"));
        host.start();
        host.wait_for_line(&["a scheduled run succeeded", "first"]).await;

        host.call(&format!("event.send shop/long text={}end", "x".repeat(5000)), true);

        host.wait_for_line(&["event tag=", "shop/long", "xxx"]).await;
        assert_eq!(host.log().contains("xend"), is_complete, "{level}");
    }
}

#[tokio::test]
async fn local_calls_reach_the_service_and_never_wait_for_a_master() {
    let mut host = Host::new("schedule: {first: {function: test.ping, seconds: 1}}");
    host.start();
    host.wait_for_line(&["a scheduled run succeeded", "first"]).await;

    host.call("schedule.add second function=test.ping seconds=1", true);
    host.call("grains.setval role web", true);
    host.call("event.send site/hello", true);

    assert!(host.call("publish.publish b test.ping", false).contains("has no master"));
    assert!(host.call("mine.send test.ping", false).contains("has no master"));
    host.wait_for_line(&["a scheduled run succeeded", "second"]).await;
    host.wait_for_line(&["event", "site/hello"]).await;
}

#[tokio::test]
async fn a_call_with_another_pillar_leaves_the_schedules_and_the_blackout_of_the_service() {
    let mut host = Host::new("");
    host.write("pillar/top.sls", "base: {a: [jobs]}");
    host.write("pillar/jobs.sls", "schedule: {rendered: {function: test.ping, seconds: 1}}");
    host.write("other/top.sls", "base: {a: [stop]}");
    host.write("other/stop.sls", "minion_blackout: true");
    host.start();
    host.wait_for_line(&["a scheduled run succeeded", "rendered"]).await;
    let read = |name: &str| fs::read_to_string(host.dir.path().join(name)).ok();
    let config = read("minion.yaml").expect("a configuration");
    let blackout = read("data/blackout");

    for (own, other) in [("/pillar]", "/other]"), ("id: a", "id: b")] {
        host.write("minion.yaml", &config.replace(own, other));
        host.call("saltutil.refresh_pillar", true);
    }

    host.write("minion.yaml", &config);
    assert_eq!(read("data/blackout"), blackout);
    assert!(host.call("schedule.list", true).contains("rendered"));
}

#[tokio::test]
async fn the_events_of_a_beacon_go_to_the_log() {
    let mut host = Host::new("beacons: {memusage: [{percent: 0%}, {interval: 1}]}");

    host.start();

    host.wait_for_line(&["event", "salt/beacon/a/memusage"]).await;
}

#[test]
fn a_local_run_fetches_its_states_and_survives_the_loss_of_the_remote() {
    let host = Host::new("gitfs_remotes: ['file://TMP/states']");
    host.write("salt/top.sls", "base: {'*': [own, fetched]}");
    host.write("salt/own.sls", "from-directory: test.nop");
    host.commit("states", &[("own.sls", "hidden: test.nop"), ("fetched.sls", "old: test.nop")]);
    host.call("state.apply", true);

    host.commit("states", &[("fetched.sls", "newest: test.nop")]);
    let fresh = host.call("state.apply", true);
    fs::remove_dir_all(host.dir.path().join("states")).expect("removed");
    let stale = host.call("state.apply", true);
    fs::remove_dir_all(host.dir.path().join("data/git")).expect("removed");

    assert!(fresh.contains("from-directory") && fresh.contains("newest"), "{fresh}");
    assert!(stale.contains("newest") && stale.contains("may be out of date"), "{stale}");
    assert!(host.call("state.apply own", false).contains("cannot get the files of file://"));
    host.call("test.ping", true);
}

#[test]
fn a_broken_branch_fails_only_the_calls_that_use_its_environment() {
    let host = Host::new("gitfs_remotes: ['file://TMP/states']");
    host.commit("states", &[("top.sls", "base: {'*': [a]}"), ("a.sls", "a: test.nop")]);
    host.break_dev("states");
    let reason = "cannot check out refs/heads/dev";

    assert!(!host.call("state.apply a", true).contains(reason));
    assert!(host.call("state.apply", true).contains(reason));
    assert!(host.call("state.apply a saltenv=dev", false).contains(reason));

    host.commit("states", &[("top.sls", "{base: {'*': [a]}, dev: {'*': ['b*']}}")]);
    assert!(host.call("state.apply", false).contains(reason));
}

#[test]
fn a_highstate_does_not_skip_a_broken_branch_that_it_has_used() {
    let host = Host::new("gitfs_remotes: ['file://TMP/states']");
    host.write("salt/top.sls", "base: {'*': [own]}");
    host.write("salt/own.sls", "own: test.nop");
    host.commit("states", &[("top.sls", "dev: {'*': [a]}"), ("a.sls", "from-dev: test.nop")]);
    host.shell("states", "git branch dev");
    host.call("state.apply", true);

    host.break_dev("states");
    let stale = host.call("state.apply", true);
    fs::remove_dir_all(host.dir.path().join("data/git")).expect("removed");

    assert!(stale.contains("from-dev") && stale.contains("may be out of date"), "{stale}");
    assert!(host.call("state.apply", false).contains("cannot check out refs/heads/dev"));
}

#[test]
fn a_broken_branch_of_a_git_pillar_fails_only_the_pillar_that_needs_it() {
    let reason = "cannot check out refs/heads/dev";
    for (branch, is_always_merged) in [("__env__", false), ("dev", true)] {
        let host = Host::new(&format!("git_pillar: ['{branch} file://TMP/one']"));
        host.write("salt/a.sls", "a: test.nop");
        host.commit("one", &[("top.sls", "base: {'*': [a]}"), ("a.sls", "a: 1")]);
        host.break_dev("one");

        host.call("state.apply a", !is_always_merged);
        host.call("state.apply a pillarenv=base", true);
        assert!(host.call("state.apply a pillarenv=dev", false).contains(reason));
    }
}

#[test]
fn each_git_pillar_has_its_own_top_file() {
    let host = Host::new("git_pillar: ['main file://TMP/one', 'main file://TMP/two']");
    host.write("pillar/top.sls", "base: {'*': [own]}");
    host.write("pillar/own.sls", "sources: {own: 0, last: own}");
    host.commit("one", &[("top.sls", "base: {'*': [a]}"), ("a.sls", "sources: {a: 1, last: a}")]);
    host.commit("two", &[("top.sls", "base: {'*': [b]}"), ("b.sls", "sources: {b: 2, last: b}")]);

    let output = host.run("call --local --output json pillar.get sources unmask=True");
    let printed: Value = serde_json::from_slice(&output.stdout).expect("JSON");

    assert_eq!(printed["local"], json!({"own": 0, "a": 1, "b": 2, "last": "b"}), "{output:?}");
}

#[test]
fn a_git_pillar_that_was_never_fetched_fails_the_run() {
    let host = Host::new("git_pillar: ['main file://TMP/absent']");
    host.write("salt/a.sls", "a: test.nop");

    assert!(host.call("state.apply a", false).contains("cannot get the files of file://"));
}
