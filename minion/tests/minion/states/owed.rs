//! Tests that a reaction which failed or never ran is performed by the next run.

use super::command::{StateSandbox, column};
use saltern_wire::Value;
use saltern_wire::testing::fault::{POINTS, Program};
use serde_json::json;
use std::os::unix::fs::PermissionsExt;

/// A stand-in for the program `service`. It manages a real process, which copies the configuration
/// that it has read to the file `loaded`, and ends with the test's directory.
const SERVICE: &str = r#"#!/bin/sh
cd TMP
[ "$2" != status ] || { kill -0 "$(cat pid)"; exit; }
[ ! -e broken ] || exit 1
kill "$(cat pid)"
rm -f loaded
setsid sh -c 'cp root/conf read; mv read loaded; while [ -d TMP ]; do sleep 1; done' <&- >&- 2>&- &
echo $! >pid
echo "$2" >>log
until [ -e loaded ]; do sleep 0.01; done
"#;

/// The state that manages the service's configuration, without its closing brackets.
const CONF: &str = "conf: {file.managed: [{name: /conf}, {source: 'salt://conf'}";

/// The state that runs the service, without its closing brackets.
const APP: &str = "app: {service.running: [{name: app}";

/// A command that blocks the first run that reaches it, until the file `gate` exists.
const BLOCK_ONCE: &str = "if [ ! -e TMP/waits ]; then touch TMP/waits; \
                          while [ -e TMP -a ! -e TMP/gate ]; do sleep 0.02; done; fi";

/// Installs `script` as the program `name` of the sandbox's host.
fn install(sandbox: &StateSandbox, name: &str, script: &str) {
    let path = format!("root/usr/bin/{name}");
    sandbox.write(&path, script);
    std::fs::set_permissions(sandbox.path(&path), PermissionsExt::from_mode(0o755))
        .expect("executable");
}

/// Creates a host with the service `app` and the state file `a.sls`, and applies that file with the
/// configuration `old`. The log of the service's starts is then empty.
fn host_with(sls: &str) -> StateSandbox {
    let sandbox = StateSandbox::new(&[
        ("minion.d/a.yaml", "state_root: TMP/root\ngrains: {os_family: Debian}"),
        ("root/etc/init.d/app", ""),
        ("root/etc/rc2.d/K01app", ""),
        ("root/conf", "first"),
        ("salt/conf", "old"),
        ("salt/a.sls", sls),
    ]);
    for (name, script) in [
        ("service", SERVICE),
        ("runlevel", "#!/bin/sh\n"),
        ("update-rc.d", "#!/bin/sh\ntouch TMP/root/etc/rc2.d/S01app\n"),
    ] {
        install(&sandbox, name, script);
    }

    sandbox.call("state.apply a");
    assert_eq!(sandbox.read("loaded"), "old");
    sandbox.write("log", "");
    sandbox
}

/// Creates a host whose service has failed to react to the configuration `new`, and would now
/// succeed.
fn host_that_owes(sls: &str) -> StateSandbox {
    let sandbox = host_with(sls);
    sandbox.write("salt/conf", "new");
    sandbox.write("broken", "");
    sandbox.assert_fails("state.apply a", 2, &[]);
    std::fs::remove_file(sandbox.path("broken")).expect("removed");
    assert_eq!([sandbox.read("root/conf"), sandbox.read("loaded")], ["new", "old"]);
    sandbox
}

/// Returns an SLS in which the service reacts to its configuration through `requisite`.
fn reacting(requisite: &str) -> String {
    format!("{CONF}]}}\n{APP}, {{{requisite}: [conf]}}]}}\n")
}

/// Returns a state that restarts the service with `function`, and has these `arguments`.
fn restart(function: &str, arguments: &str) -> String {
    format!(
        "restart: {{{function}: [{{name: TMP/root/usr/bin/service app restart}}, {arguments}]}}\n"
    )
}

/// Returns the IDs of the states that owe a reaction.
fn owed(sandbox: &StateSandbox) -> Value {
    let listed = sandbox.call("state.list_owed");
    listed["owed"].as_array().expect("a list").iter().map(|entry| entry["id"].clone()).collect()
}

/// Changes the configuration and kills the run, once for each pass of each fault point. Checks that
/// the service uses the new file after the next run.
fn check_every_kill(sls: &str) {
    let sandbox = host_with(sls);
    for point in POINTS.iter().filter(|point| point.program == Program::StateRun) {
        for hit in 1.. {
            let fault = format!("{}=abort@{hit}", point.name);
            sandbox.write("salt/conf", &fault);

            let output = sandbox.command("state.apply a").env("SALTERN_FAULTS", &fault).output();
            let was_killed = output.expect("started").status.code().is_none();
            if was_killed {
                sandbox.call("state.apply a");
            }

            assert_eq!(sandbox.read("loaded"), fault, "{sls}");
            assert!(!sandbox.path("data/states.owed").exists(), "{fault}: {sls}");
            if !was_killed {
                assert!(hit > 1, "{fault} did not fire");
                break;
            }
        }
    }
}

#[test]
fn a_killed_run_does_not_lose_a_reaction_to_watch() {
    check_every_kill(&reacting("watch"));
    check_every_kill(&format!("{APP}]}}\n{CONF}, {{watch_in: [app]}}, {{parallel: true}}]}}"));
}

#[test]
fn a_killed_run_does_not_lose_a_reaction_to_listen() {
    check_every_kill(&reacting("listen"));
    check_every_kill(&format!("{APP}]}}\n{CONF}, {{listen_in: [app]}}]}}"));
}

#[test]
fn a_killed_run_does_not_lose_a_reaction_to_onchanges() {
    check_every_kill(&format!("{CONF}]}}\n{}", restart("cmd.run", "{onchanges: [conf]}")));

    // A chain of two reactions, which is declared backwards.
    let last = restart("cmd.run", "{onchanges_any: [check]}, {parallel: true}");
    let check = "check: {cmd.run: [{name: 'true'}]}";
    check_every_kill(&format!("{last}{check}\n{CONF}, {{onchanges_in: [check]}}]}}"));
}

#[test]
fn a_failed_reaction_is_shown_and_then_performed_once() {
    for sls in [
        reacting("watch_any"),
        reacting("listen"),
        format!("{CONF}]}}\n{}", restart("cmd.wait", "{watch: [conf]}")),
        format!("{CONF}]}}\n{}", restart("cmd.run", "{onchanges: [conf]}")),
        format!("{CONF}]}}\napp: {{service.running: [{{names: [app]}}, {{watch: [conf]}}]}}"),
        format!("{CONF}]}}\nm: {{module.wait: [{{service.restart: [app]}}, {{watch: [conf]}}]}}"),
    ] {
        let sandbox = host_that_owes(&sls);
        let record = sandbox.read("data/states.owed");

        // Dry runs, mock runs and runs of other states leave the record alone.
        let plan = sandbox.call("state.plan a").to_string();
        assert!(plan.contains(r#""__cause__":"owed""#), "{plan}");
        assert!(plan.contains("owed since an earlier run changed 'conf'"), "{plan}");
        sandbox.call("state.apply a mock=True");
        sandbox.call("state.sls_id conf a");
        sandbox.call("state.single service.enabled app");
        sandbox.call("state.single service.running app");
        assert_eq!(sandbox.read("data/states.owed"), record, "{sls}");

        sandbox.call("state.apply a");
        sandbox.call("state.apply a");
        assert_eq!([sandbox.read("loaded"), sandbox.read("log")], ["new", "restart\n"], "{sls}");
    }
}

#[test]
fn a_reaction_that_never_started_is_performed_by_the_next_run() {
    let gate = "gate: {cmd.run: [{name: test ! -e TMP/closed}]}";
    let requires = format!("{CONF}]}}\n{gate}\n{APP}, {{watch: [conf]}}, {{require: [gate]}}]}}");
    let follows = format!("{CONF}]}}\n{gate}\n{APP}, {{watch: [conf]}}]}}");
    for (sls, line, code) in [
        (&requires, "state.apply a", 2),
        (&follows, "state.apply a failhard=True", 2),
        (&follows, "state.sls_id conf a", 0),
    ] {
        let sandbox = host_with(sls);
        sandbox.write("salt/conf", "new");
        sandbox.write("closed", "");
        sandbox.assert_fails(line, code, &[]);
        assert_eq!(owed(&sandbox), json!(["app"]), "{line}");

        std::fs::remove_file(sandbox.path("closed")).expect("removed");
        sandbox.call("state.apply a");

        assert_eq!(sandbox.read("loaded"), "new", "{line}");
    }
}

#[test]
fn a_reaction_does_not_clear_the_later_change_of_a_concurrent_run() {
    let sls = format!(
        "conf: {{file.managed: [{{name: TMP/conf}}, {{source: 'salt://conf'}}]}}
use: {{cmd.run: [{{name: 'test ! -e TMP/broken && {BLOCK_ONCE}'}}, {{onchanges: [conf]}}]}}"
    );
    let sandbox = StateSandbox::new(&[("salt/gated.sls", sls.as_str()), ("salt/conf", "old")]);
    let first = sandbox.start_gated();

    sandbox.write("salt/conf", "new");
    sandbox.write("broken", "");
    sandbox.assert_fails("state.apply gated concurrent=True", 2, &[]);
    sandbox.write("gate", "");
    assert_eq!(first.wait_with_output().expect("ended").status.code(), Some(0));
    assert_eq!(owed(&sandbox), json!(["use"]));

    std::fs::remove_file(sandbox.path("broken")).expect("removed");
    sandbox.call("state.apply gated");
    assert_eq!(owed(&sandbox), json!([]));
}

#[test]
fn a_change_that_ends_after_the_reaction_of_a_concurrent_run_stays_owed() {
    let sls = format!(
        "slow: {{cmd.run: [{{name: '{BLOCK_ONCE}'}}]}}
use: {{cmd.run: [{{name: 'test ! -e TMP/gate'}}, {{onchanges: [slow]}}]}}"
    );
    let sandbox = StateSandbox::new(&[("salt/gated.sls", sls.as_str())]);
    let first = sandbox.start_gated();

    sandbox.call("state.apply gated concurrent=True");
    sandbox.write("gate", "");

    assert_eq!(first.wait_with_output().expect("ended").status.code(), Some(2));
    assert_eq!(owed(&sandbox), json!(["use"]));
}

#[test]
fn a_run_that_is_killed_during_its_change_still_owes_after_the_reaction_of_a_concurrent_run() {
    // The concurrent run either skips the change or makes it too.
    for condition in ["{creates: TMP/waits}", "{creates: TMP/gate}"] {
        let sls = format!(
            "slow: {{cmd.run: [{{name: '{BLOCK_ONCE}'}}, {condition}]}}
use: {{cmd.run: [{{name: 'echo used >> TMP/log'}}, {{onchanges: [slow]}}]}}"
        );
        let sandbox = StateSandbox::new(&[("salt/gated.sls", sls.as_str())]);
        let mut first = sandbox.start_gated();

        sandbox.call("state.apply gated concurrent=True");
        first.kill().expect("killed");
        sandbox.write("gate", "");
        first.wait().expect("ended");
        assert_eq!(owed(&sandbox), json!(["use"]), "{condition}");

        sandbox.call("state.apply gated");
        assert_eq!(sandbox.read("log"), "used\nused\n", "{condition}");
        assert_eq!(owed(&sandbox), json!([]), "{condition}");
    }
}

#[test]
fn a_reaction_is_recognised_after_its_state_was_edited() {
    let original = format!("{CONF}]}}\n{}", restart("cmd.run", "{onchanges: [conf]}"));
    for edited in [
        original.replace("restart: ", "renamed: "),
        original.replace("app restart", "app reload"),
        original.replace("cmd.run", "cmd.wait").replace("onchanges", "listen"),
    ] {
        let sandbox = host_that_owes(&original);
        sandbox.write("salt/a.sls", &edited);

        sandbox.call("state.apply a");

        assert_eq!(sandbox.read("loaded"), "new", "{edited}");
        assert_eq!(owed(&sandbox), json!([]), "{edited}");
    }
}

#[test]
fn a_reaction_waits_while_its_source_fails() {
    let sls = "get: {test.fail_with_changes: [{creates: TMP/got}]}
use: {cmd.run: [{name: touch TMP/used}, {onchanges: [get]}]}";
    let sandbox = StateSandbox::new(&[("salt/a.sls", sls)]);

    sandbox.assert_fails("state.apply a", 2, &[]);
    sandbox.assert_fails("state.apply a", 2, &[]);
    assert!(!sandbox.path("used").exists());

    sandbox.write("got", "");
    sandbox.call("state.apply a");
    assert!(sandbox.path("used").exists());
}

#[test]
fn a_reaction_waits_while_its_source_cannot_react_itself() {
    let sls = "conf: {file.managed: [{name: TMP/conf}, {source: 'salt://conf'}]}
check: {cmd.run: [{name: 'test -e TMP/valid || kill -9 $PPID'}, {onchanges: [conf]}]}
use: {cmd.run: [{name: touch TMP/used}, {onchanges: [check]}]}";
    let sandbox = StateSandbox::new(&[("salt/a.sls", sls), ("salt/conf", "new")]);
    sandbox.command("state.apply a").output().expect("started");
    assert_eq!(owed(&sandbox), json!(["check", "use"]));

    std::fs::remove_file(sandbox.path("salt/conf")).expect("removed");
    sandbox.assert_fails("state.apply a", 2, &[]);
    assert!(!sandbox.path("used").exists());

    sandbox.write("salt/conf", "new");
    sandbox.write("valid", "");
    sandbox.call("state.apply a");
    assert!(sandbox.path("used").exists());
}

#[test]
fn a_condition_that_was_cut_off_does_not_decline_a_reaction() {
    let sls = "changed: test.succeed_with_changes
use: {cmd.run: [{name: 'true'}, {onchanges: [changed]}, {onlyif: 'kill -INT $PPID; sleep 60'}]}";
    let sandbox = StateSandbox::new(&[("salt/a.sls", sls)]);

    sandbox.command("state.apply a").output().expect("started");

    assert_eq!(owed(&sandbox), json!(["use"]));
}

#[test]
fn a_reaction_does_not_pass_to_another_entry_of_a_names_list() {
    let sls = "TMP/conf: file.managed
steps: {cmd.run: [{names: ['false', 'echo >>TMP/log']}, {onchanges: [TMP/conf]}]}";
    let sandbox = StateSandbox::new(&[("salt/a.sls", sls)]);
    sandbox.assert_fails("state.apply a", 2, &[]);
    sandbox.assert_fails("state.apply a", 2, &["It stays owed until it succeeds"]);

    sandbox.write("salt/a.sls", &sls.replace("'false', ", ""));
    sandbox.call("state.apply a");

    assert_eq!(sandbox.read("log").lines().count(), 1);
}

#[test]
fn an_aggregated_installation_owes_only_the_reactions_to_new_packages() {
    let sls = "curl: pkg.installed\nbash: pkg.installed\ngit: pkg.installed
for bash: {cmd.run: [{name: echo bash >>TMP/log}, {onchanges: [bash]}]}
for git: {cmd.run: [{name: echo git >>TMP/log}, {onchanges: [git]}]}";
    let settings = "state_root: TMP/root\ngrains: {os_family: Debian}\nstate_aggregate: true";
    let sandbox = StateSandbox::new(&[("minion.d/a.yaml", settings), ("salt/a.sls", sls)]);
    let list = r"xargs printf '%s\t1\tinstall\tinstalled\t\n' <TMP/installed";
    install(&sandbox, "dpkg-query", &format!("#!/bin/sh\n{list}\n"));
    let add = r#"echo "$*" | grep -o 'curl git' >>TMP/installed"#;
    install(&sandbox, "apt-get", &format!("#!/bin/sh\n{add}\nexit 0\n"));

    // A run that dies during the transaction cannot tell which of its states have changed.
    for (fault, reactions) in
        [("state.change.after=abort", "bash\ngit\n"), ("state.change.after=abort@2", "git\n")]
    {
        sandbox.write("installed", "bash\n");
        sandbox.write("log", "");
        let output = sandbox.command("state.apply a").env("SALTERN_FAULTS", fault).output();
        assert_eq!(output.expect("started").status.code(), None, "{fault}");

        sandbox.call("state.apply a");

        assert_eq!(sandbox.read("installed"), "bash\ncurl git\n", "{fault}");
        assert_eq!(sandbox.read("log"), reactions, "{fault}");
    }
}

#[test]
fn faulty_states_are_not_aggregated() {
    let settings = "state_root: TMP/root\ngrains: {os_family: Debian}\nstate_aggregate: true";
    let sandbox = StateSandbox::new(&[
        ("minion.d/a.yaml", settings),
        ("salt/a.sls", "curl: pkg.installed\ngit: pkg.installed"),
        ("salt/_states/pkg.py", "def installed(name): pass"),
    ]);
    install(&sandbox, "dpkg-query", "#!/bin/sh\n");
    install(&sandbox, "apt-get", "#!/bin/sh\necho ran >TMP/log\n");

    sandbox.assert_fails("state.apply a", 2, &["Python, which would ignore state_root"]);

    assert_eq!(sandbox.read("log"), "");
}

#[test]
fn a_reaction_that_ends_its_own_run_is_not_repeated_forever() {
    let sls = "TMP/conf: file.managed
crash: {cmd.run: [{name: 'echo >>TMP/log; kill -9 $PPID'}, {onchanges: [TMP/conf]}]}";
    let sandbox = StateSandbox::new(&[("salt/a.sls", sls)]);

    for _ in 0..4 {
        let output = sandbox.command("state.apply a").output().expect("started");
        assert_eq!(output.status.code(), None);
    }

    sandbox.assert_fails("state.apply a", 2, &["runs were interrupted during this owed state"]);
    assert_eq!(sandbox.read("log").lines().count(), 4);
}

#[test]
fn nothing_is_owed_without_a_change_or_after_a_condition_declined() {
    let sls =
        "rejected: {file.managed: [{name: TMP/rejected}, {contents: a}, {check_cmd: 'false'}]}
idle: {cmd.run: [{name: 'true'}, {stateful: true}]}
failed: {cmd.run: [{name: 'false'}]}
a: {cmd.run: [{name: 'false a'}, {onchanges: [rejected, idle, failed]}]}
changed: test.succeed_with_changes
b: {cmd.run: [{name: 'false b'}, {onchanges: [changed]}, {onlyif: 'false'}]}
c: {module.run: [{test.ping: []}, {onchanges: [changed]}]}";
    let settings = "salt_options: {global_state_conditions: {module: [other]}}";
    let sandbox = StateSandbox::new(&[("minion.d/a.yaml", settings), ("salt/a.sls", sls)]);

    sandbox.assert_fails("state.apply a", 2, &["onlyif condition is false"]);

    assert_eq!(owed(&sandbox), json!([]));
}

#[test]
fn a_run_without_changes_does_not_touch_the_record() {
    let sandbox = host_with(&reacting("watch"));
    let lock = sandbox.path("data/states.owed.lock");
    std::fs::remove_file(&lock).expect("removed");

    sandbox.call("state.apply a");

    assert!(!lock.exists());
}

#[test]
fn a_change_is_not_made_if_its_reaction_cannot_be_recorded() {
    let sandbox = host_with(&reacting("watch"));
    sandbox.write("salt/conf", "new");
    sandbox.write("data/states.owed", "damaged");

    sandbox.assert_fails("state.apply a", 2, &["cannot use the record of owed states"]);
    sandbox.assert_fails("state.list_owed", 1, &["remove the file if it is damaged"]);

    assert_eq!(sandbox.read("root/conf"), "old");
}

#[test]
fn enabling_a_running_service_does_not_stand_in_for_its_restart() {
    let sandbox = host_with(&reacting("watch"));
    let enabling = format!("{CONF}]}}\n{APP}, {{enable: true}}, {{watch: [conf]}}]}}");
    sandbox.write("salt/a.sls", &enabling);
    sandbox.write("salt/conf", "new");

    let run = sandbox.call("state.apply a");

    let comment = "Service app has been enabled, and is in the desired state\nService restarted";
    assert_eq!(column(&run, "comment")[1], comment);
    assert_eq!(sandbox.read("loaded"), "new");
}

#[test]
fn a_dismissed_reaction_is_not_performed() {
    let sandbox = host_that_owes(&format!("{CONF}]}}\n{}", restart("cmd.wait", "{watch: [conf]}")));
    assert!(!sandbox.read("data/states.owed").contains("usr/bin"), "the command was stored");

    assert_eq!(sandbox.call("state.dismiss_owed other"), json!({"dismissed": []}));
    let dismissed = sandbox.call("state.dismiss_owed 'rest*'");
    sandbox.call("state.apply a");

    assert_eq!(dismissed["dismissed"][0]["changes"], json!([{"id": "conf", "requisite": "watch"}]));
    assert_eq!(sandbox.read("loaded"), "old");
}

#[test]
fn a_command_can_be_dismissed_by_the_line_that_a_plan_shows() {
    let sls = "TMP/conf: file.managed\nuse: {cmd.run: [{name: exit 3}, {onchanges: [TMP/conf]}]}";
    let sandbox = StateSandbox::new(&[("salt/a.sls", sls)]);
    sandbox.assert_fails("state.apply a", 2, &[]);

    sandbox.call("state.dismiss_owed 'exit 3'");

    sandbox.call("state.apply a");
}

#[test]
fn with_the_setting_off_a_reaction_is_forgotten_as_in_salt() {
    let sandbox = host_with(&reacting("watch"));
    sandbox.write("minion.d/b.yaml", "state_remember_owed: false");
    sandbox.write("salt/conf", "new");

    sandbox.call("state.sls_id conf a");
    sandbox.call("state.apply a");

    assert_eq!(sandbox.read("loaded"), "old");
    assert_eq!(owed(&sandbox), json!([]));
}
