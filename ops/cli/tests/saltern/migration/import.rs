//! Tests `saltern migrate import` and `saltern-minion import` with the real programs.

use super::sandbox::MinionSandbox;
use saltern_config::{Config, Flags};
use serde_json::{Value, json};

/// The configuration directory of a host that runs a Salt master and a masterless minion.
const SALT_FILES: &str = "
-- etc/master
fileserver_backend: [roots, gitfs]
file_roots: {base: [TMP/salt]}
pillar_roots: {base: [TMP/pillars]}
gitfs_remotes:
  - https://git.test/salt: [user: ada, password: hunter2]
nodegroups: [all: 'N@web', web: 'G@role:web', old: 'N@gone']
batch_safe_limit: 2
top_file_merging_strategy: same
keep_jobs: 2
log_level: warning
worker_threads: 20
-- etc/master.d/reactor.conf
reactor: ['salt/minion/*/start': [TMP/reactor/start.sls]]
-- etc/minion
file_client: local
file_roots: {base: [TMP/salt]}
master_tries: -1
-- etc/minion.d/mysql.conf
mysql.host: db.example.org
-- etc/minion_id
web1.example.org
-- etc/grains
role: web
primary: yes
answer: 'no'
python: '3.10'
-- pillars/top.sls
base: {}
-- reactor/start.sls
sync: {local.saltutil.sync_all: [tgt: web1]}
-- salt/a.sls
a: test.nop";

#[test]
fn the_imported_minion_has_salts_id_grains_and_options() {
    let sandbox = MinionSandbox::new("", SALT_FILES);

    let expected =
        ["minion_id (file)", "Wrote out/minion.yaml.", "Nothing was lost.", "Next steps"];
    let line = "saltern-minion import etc --output-dir out --salt-version 3006.9";
    sandbox.assert_shell(line, 0, &expected);
    sandbox.assert_shell("cat out/minion.yaml", 0, &["salt_compatibility: 3006"]);

    let call = |function: &str| -> Value {
        let line = format!(
            "saltern-minion call --config out/minion.yaml --data-dir $PWD/data --output json \
             {function}"
        );
        let printed: Value = sandbox.assert_shell(&line, 0, &[]).parse().expect("JSON");
        printed.get("local").unwrap_or(&printed).clone()
    };
    assert_eq!(
        call("grains.item id role primary answer python"),
        json!({
            "id": "web1.example.org",
            "role": "web",
            "primary": true,
            "answer": "no",
            "python": "3.10",
        })
    );
    assert_eq!(call("config.get mysql.host"), "db.example.org");
}

#[test]
fn the_imported_master_loads_and_every_loss_is_reported() {
    let sandbox = MinionSandbox::new("", SALT_FILES);

    let line =
        "cp -a etc before; saltern migrate import etc --output-dir out --salt-version 3006 -o json";
    let reports: Value = sandbox.assert_shell(line, 1, &[]).parse().expect("JSON");

    let keys = reports[0]["keys"].as_array().expect("keys");
    let lost = keys.iter().filter(|key| key["class"] == "unsupported");
    assert_eq!(lost.map(|key| &key["key"]).collect::<Vec<_>>(), ["nodegroups:old"]);
    assert!(reports.to_string().contains("left out of the new configuration: in the node group"));
    assert_eq!(reports[1]["role"], "minion");
    assert!(!reports.to_string().contains("hunter2"));

    let flags = Flags { config: Some(sandbox.path().join("out/master.yaml")), ..Flags::default() };
    let config = Config::load(&flags, [], "m1").expect("the master accepts the file");
    assert_eq!(config.seeds.keep_jobs_seconds, 7200);
    assert_eq!(config.seeds.top_file_merging_strategy, "same");
    assert_eq!(config.seeds.salt_compatibility, 3006);
    assert_eq!(config.seeds.cli_defaults["batch_safe_limit"], 2);
    assert_eq!(json!(config.seeds.nodegroups), json!({"all": "N@web", "web": "G@role:web"}));

    // The reactor's rules are in a file of their own, because a master refuses them.
    sandbox.assert_shell("cat out/automation.yaml", 0, &["salt/minion/*/start", "start.sls"]);
    assert!(reports[0]["next_steps"].to_string().contains("automation push out/automation.yaml"));
    let step = "Keep `file_roots`, `pillar_roots` and `reactor_roots` on one master only";
    assert!(reports[0]["next_steps"].to_string().contains(step));
    sandbox.assert_shell("cp out/automation.yaml wrong.yaml", 0, &[]);
    let flags = Flags { config: Some(sandbox.path().join("wrong.yaml")), ..Flags::default() };
    let refusal = Config::load(&flags, [], "m1").map(drop).expect_err("not a master's key");
    assert!(refusal.to_string().contains("`saltern automation push`"), "{refusal}");

    // The password is only in a private file, and Salt's directory is as it was.
    let line = "diff -r etc before; grep -rl hunter2 out | xargs stat -c '%a %n'";
    assert_eq!(sandbox.assert_shell(line, 0, &[]), "600 out/secrets/gitfs-1-password\n");
}

#[test]
fn import_replaces_no_configuration_unless_it_is_told_to() {
    let files =
        format!("{SALT_FILES}\n-- out/master.yaml\n# Only comments\n-- out/minion.yaml\nid: a");
    let sandbox = MinionSandbox::new("", &files);
    let import = "saltern migrate import etc --output-dir out";

    sandbox.assert_shell(&format!("{import} --dry-run"), 1, &["Would write out/master.yaml"]);
    let refusal = "out/minion.yaml exists and has other content; pass --force to replace it";
    sandbox.assert_shell(import, 78, &[refusal]);
    sandbox.assert_shell("cat out/*", 0, &["# Only comments\nid: a\n"]);

    // The file of the package is replaced, and repeating an import is harmless.
    let summary = "Decide about 1 unsupported key before you switch.";
    for flags in ["--role master", "--force", ""] {
        sandbox.assert_shell(&format!("{import} {flags}"), 1, &[summary]);
    }
}

#[test]
fn import_explains_unusable_directories() {
    let sandbox = MinionSandbox::new("", SALT_FILES);

    for (arguments, expected) in [
        ("absent", "cannot read Salt's configuration absent"),
        ("salt", "has no configuration of a Salt master; name the directory that contains"),
        ("etc --output-dir etc/new", "is inside Salt's configuration; choose another one"),
        ("etc --output-dir minion.yaml", "cannot write the imported configuration to"),
    ] {
        sandbox.assert_shell(&format!("saltern migrate import {arguments}"), 78, &[expected]);
    }
}

#[test]
fn the_lost_tokens_for_vault_are_reported() {
    let sandbox =
        MinionSandbox::new("", "\n-- etc/master\npeer_run: {'.*': [vault.generate_token]}");

    let line = "saltern migrate import etc --output-dir out --dry-run";

    sandbox.assert_shell(
        line,
        1,
        &["master:1: it was left out: \"vault.generate_token\" matches no"],
    );
}
