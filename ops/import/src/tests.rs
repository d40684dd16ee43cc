//! Tests of converting a master, with a check that refuses only the text `refused`.

use crate::{MasterConversion, SecretValue, convert_master};
use saltern_salt_config::convert::{Class, Conversion, RefusedConfig};
use saltern_salt_config::{Role, read};
use saltern_wire::Value;
use serde_json::json;
use std::fs;
use tempfile::TempDir;

/// Creates a directory with `files`, in whose content `TMP` stands for that directory.
pub(crate) fn directory(files: &[(&str, &str)]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text.replace("TMP", dir.path().to_str().unwrap())).unwrap();
    }
    dir
}

/// Refuses the value `refused`, and like a real program any key that it does not have.
fn check(text: &str) -> Result<(), RefusedConfig> {
    let is_foreign =
        |line: &str| ["mysql.", "cluster_name"].iter().any(|key| line.starts_with(key));
    if text.contains("refused") || text.lines().any(is_foreign) {
        return Err(RefusedConfig("the value is wrong".into()));
    }
    Ok(())
}

fn class_of(conversion: &MasterConversion, key: &str) -> Option<Class> {
    conversion
        .config
        .findings
        .iter()
        .find(|finding| finding.key == key)
        .map(|finding| finding.class)
}

/// Converts a master whose only file has the content `text`.
pub(crate) fn convert_text(text: &str) -> MasterConversion {
    convert_master(&read(directory(&[("master", text)]).path(), Role::Master).unwrap(), &check)
}

#[test]
fn credentials_of_git_remotes_become_secrets() {
    let main = "\
fileserver_backend: [git, minionfs]
gitfs_remotes:
  - https://ada:hunter%32@git.test/a
  - git@git.test:b: [privkey: /keys/b, pubkey: /keys/b.pub, root: salt]
  - https://hunter01234567890123456789@git.test/c
  - https://ada@git.test/d
ext_pillar:
  - git: ['main https://git.test/pillar']
";

    let conversion = convert_text(main);

    let off = json!({"submodules": false});
    let remotes = json!([
        {"https://git.test/a": [{"user": "ada"}, {"password_secret": "gitfs-1-password"}, off]},
        {"git@git.test:b": [{"privkey_secret": "gitfs-2-privkey"}, {"root": "salt"}, off]},
        {"https://git.test/c": [{"password_secret": "gitfs-3-password"}, off]},
        {"https://git.test/d": [{"user": "ada"}, off]},
    ]);
    assert_eq!(conversion.config.keys["gitfs_remotes"], remotes);
    assert_eq!(
        conversion.config.keys["git_pillar"],
        json!([{"main https://git.test/pillar": [off]}])
    );
    assert_eq!(conversion.config.keys["git_pillar_base"], "master");
    assert_eq!(conversion.secrets[0].value, SecretValue::Text("hunter2".into()));
    assert_eq!(class_of(&conversion, "fileserver_backend:minionfs"), Some(Class::Unsupported));
    assert!(
        !format!("{:?} {}", conversion.config.findings, conversion.config.to_yaml())
            .contains("hunter")
    );
}

#[test]
fn node_groups_without_names_do_not_count_as_converted() {
    for main in ["nodegroups: web", "nodegroups: ['web:web-*']"] {
        assert_eq!(class_of(&convert_text(main), "nodegroups"), Some(Class::Unsupported), "{main}");
    }
}

#[test]
fn remotes_that_salt_ignores_are_not_served() {
    let conversion = convert_text("gitfs_remotes: [/srv/a.git]");

    assert!(!conversion.config.keys.contains_key("gitfs_remotes"));
    assert_eq!(class_of(&conversion, "gitfs_remotes"), Some(Class::NotNeeded));
}

#[test]
fn the_report_explains_what_the_files_do_not_say() {
    let gitfs = "fileserver_backend: [gitfs]\ngitfs_remotes: [/a]\nfile_roots: {base: [/b]}";
    for (text, key, expected) in [
        (gitfs, "file_roots", "Salt ignores it, because `fileserver_backend` lacks `roots`"),
        (gitfs, "gitfs_ref_types", "Salt also serves tags and commits as environments"),
        (gitfs, "gitfs_base", "Salt takes `base` from the branch `master`"),
        ("gitfs_root: a", "gitfs_root", "because `fileserver_backend` lacks `gitfs`"),
        ("ext_pillar: [mysql: {}]", "salt_bridge", "or `master_tops` are not built in"),
        ("ext_pillar: [cmd_json: a, git: [/a]]", "ext_pillar:git", "merged before all other"),
        ("vault: {auth: {method: approle}}", "vault", "only a token or an AppRole with a secret"),
        ("vault: {url: a, auth: {token: b}}", "vault", "with the secret vault-token"),
        (gitfs, "gitfs_remotes:submodules", "Salt does not serve git submodules; remove the"),
        ("auto_accept: true\nautoreject_file: /a", "auto_accept", "new keys stay pending, because"),
        ("mysql.pass: a", "mysql.pass", "pillar templates need `pillar_host_access` to read it"),
        ("state_aggregate: [pkg]", "state_aggregate", "states are not aggregated; the key can"),
        ("keep_jobs: 0", "keep_jobs", "jobs are not kept for ever"),
    ] {
        let findings = convert_text(text).config.findings;

        let finding = findings.iter().find(|finding| finding.key == key).expect(key);
        assert!(finding.consequence.contains(expected), "{finding}");
    }
}

#[test]
fn globs_in_roots_are_expanded_and_links_keep_working() {
    let dir = directory(&[
        ("master", "file_roots: {base: [TMP/roots/*]}"),
        ("roots/a/top.sls", ""),
        ("formula/init.sls", ""),
    ]);
    std::os::unix::fs::symlink("../../formula", dir.path().join("roots/a/nginx")).unwrap();

    let Conversion { keys, findings, .. } =
        convert_master(&read(dir.path(), Role::Master).unwrap(), &check).config;

    assert_eq!(keys["file_roots"], json!({"base": [dir.path().join("roots/a")]}));
    let formula = dir.path().join("formula").canonicalize().unwrap();
    assert_eq!(keys["file_link_targets"], json!([formula]));
    assert!(format!("{findings:?}").contains("point to these paths; add the target of any new"));
}

#[test]
fn pillar_templates_get_the_masters_host_only_if_they_use_it() {
    let main = "pillar_roots: {base: [TMP/pillar]}\nmysql.host: db\npki_dir: /keys";
    for (template, expected) in [
        ("mine_functions: {up: [mine_function: cmd.run, salt-call -V]}", None),
        ("a: 1\nb: {{ salt['cmd.run']('id') }}", Some("a.sls:2 uses `cmd.run`")),
        ("a: {{ salt.config.get('mysql.host') }}", Some("a.sls:1 uses `mysql.host`")),
        ("a: {{ opts['pki_dir'] }}", Some("a.sls:1 uses `pki_dir`")),
        ("a: {{ salt['dig.A']('a') }}", Some("a.sls:1 uses `dig.A`")),
        ("#!py\ndef run(): pass", Some("a.sls:1 uses the renderer py")),
        ("#!yaml|gpg\na: {{ opts.pillar_roots }}", None),
    ] {
        let dir = directory(&[("master", main), ("pillar/web/a.sls", template)]);

        let conversion = convert_master(&read(dir.path(), Role::Master).unwrap(), &check);

        let added =
            conversion.config.findings.iter().find(|finding| finding.key.starts_with("pillar_h"));
        assert_eq!(added.and_then(|added| added.consequence.rsplit('/').next()), expected);
        assert_eq!(conversion.config.security_warnings.len(), usize::from(expected.is_some()));
        assert!(conversion.config.keys.keys().all(|key| !key.starts_with("pillar_trust")));
    }
}

#[test]
fn every_loss_of_security_has_a_warning() {
    let remote = "fileserver_backend: [gitfs]\ngitfs_remotes: ['https://a/b': [ssl_verify: false]]";
    for (text, expected) in [
        ("mine_get: {web: [a.b]}", "The restriction `mine_get` no longer applies."),
        ("auto_accept: true", "any host that reaches a master can join and get a pillar"),
        ("pillar_roots: {dev: []}", "any minion can request the pillar of any environment"),
        ("job_cache: false", "Returns are stored on the masters, despite `job_cache: false`."),
        (remote, "With `ssl_verify: false`, the identity of a git server is not checked."),
    ] {
        let warnings = convert_text(text).config.security_warnings;

        assert!(warnings.iter().any(|warning| warning.contains(expected)), "{warnings:?}");
    }
}

#[test]
fn links_that_salt_does_not_follow_publish_nothing() {
    let main = "file_roots: {base: [TMP/salt]}\nfileserver_followsymlinks: false";
    let dir = directory(&[("master", main), ("salt/top.sls", ""), ("private/key", "")]);
    std::os::unix::fs::symlink("../private", dir.path().join("salt/link")).unwrap();

    let conversion = convert_master(&read(dir.path(), Role::Master).unwrap(), &check);

    assert!(!conversion.config.keys.contains_key("file_link_targets"));
}

#[test]
fn a_missing_directory_does_not_keep_a_master_from_serving_the_others() {
    let main = "file_roots: {base: [TMP/absent, TMP/salt], dev: [TMP/absent]}";
    let dir = directory(&[("master", main), ("salt/top.sls", "")]);

    let conversion = convert_master(&read(dir.path(), Role::Master).unwrap(), &check);

    assert_eq!(conversion.config.keys["file_roots"], json!({"base": [dir.path().join("salt")]}));
    assert_eq!(class_of(&conversion, "file_roots:dev:missing"), Some(Class::Unsupported));
    let findings = format!("{:?}", conversion.config.findings);
    assert!(findings.contains("run the import on the Salt master, or remove the entry"));
    assert!(findings.contains("because there is no such directory"));
}

#[test]
fn reactor_rules_get_the_permissions_that_their_files_need() {
    let master = "file_roots: {base: [TMP/salt]}\npresence_events: true\nreactor: TMP/map.yaml";
    let map = "- start: TMP/salt/start.sls\n- salt/auth: [TMP/rules/accept.sls]\n\
               - page: [salt://page.sls]\n- start: [salt://start.sls]\n\
               - salt/netapi/hook/*: [salt://start.sls]";
    let dir = directory(&[
        ("etc/master", master),
        ("map.yaml", map),
        ("salt/start.sls", "# wheel.key.delete\nsync: {local.saltutil.sync_all: [tgt: a]}"),
        ("salt/page.sls", "page: {runner.http.query: [url: 'https://pager.test/hook/{{ a }}']}"),
        ("rules/accept.sls", "accept: {wheel.key.accept: [match: {{ data.id }}]}"),
    ]);

    let conversion = convert_master(&read(&dir.path().join("etc"), Role::Master).unwrap(), &check);

    assert_eq!(
        Value::from(conversion.automation.clone()),
        json!({
            "reactor": [
                {"start": {"files": ["salt://start.sls"], "ordered": false, "from": "*"}},
                {"salt/auth": {
                    "files": ["accept.sls"],
                    "ordered": false,
                    "from": "*",
                    "allow": {"keys": ["*"]},
                }},
                {"page": {
                    "files": ["salt://page.sls"],
                    "ordered": false,
                    "from": "*",
                    "allow": {"urls": ["https://pager.test/"]},
                }},
                {"salt/netapi/hook/*": {"files": ["salt://start.sls"], "ordered": false}},
            ],
            "presence_events": true,
        })
    );
    assert_eq!(
        conversion.config.keys["reactor_roots"],
        json!({"base": [dir.path().join("rules")]})
    );
    let roots = conversion.config.findings.iter().find(|finding| finding.key == "reactor_roots");
    let reason = &roots.expect("the key is reported").consequence;
    assert_eq!(reason, "the reaction files in these directories form the reactor tree");
    assert!(!conversion.config.keys.contains_key("reactor"));
    assert_eq!(class_of(&conversion, "reactor"), Some(Class::Converted));
    let warnings = conversion.config.security_warnings.concat();
    assert!(warnings.contains("may change the key of any minion"), "{warnings}");
    assert_eq!(warnings.matches("Any minion can trigger the rule for").count(), 3, "{warnings}");
}

#[test]
fn a_rule_that_creates_machines_may_not_destroy_them() {
    let dir = directory(&[
        ("etc/master", "file_roots: {base: [TMP/salt]}\nreactor: [grow: ['salt://grow.sls']]"),
        ("salt/grow.sls", "grow: {runner.cloud.profile: [prof: small, instances: a]}"),
    ]);

    let conversion = convert_master(&read(&dir.path().join("etc"), Role::Master).unwrap(), &check);

    let rule = &conversion.automation["reactor"][0]["grow"];
    assert_eq!(rule["allow"], json!({"create_machines": ["*"]}));
    assert!(conversion.config.security_warnings.concat().contains("may create any machine"));
}

#[test]
fn reactions_that_would_not_work_are_reported() {
    let master = "file_roots: {base: [TMP/salt]}\nreactor:\n- a: [salt://orchestrate.sls, \
                  salt://caller.sls, salt://absent.sls, salt://signed.sls, TMP/etc/own.sls]\n\
                  - salt/presence/present: [salt://caller.sls]\n- not an entry";
    let dir = directory(&[
        ("etc/master", master),
        ("etc/own.sls", ""),
        ("salt/signed.sls", "{% if salt['hashutil.github_signature'](a, b, c) %}{% endif %}"),
        ("salt/orchestrate.sls", "a: {runner.state.orchestrate: [mods: a]}\nb: runner.queue.pop"),
        ("salt/caller.sls", "a: {caller.cmd.run: [args: [cmd: id]]}"),
    ]);

    let conversion = convert_master(&read(&dir.path().join("etc"), Role::Master).unwrap(), &check);

    let obstacles: Vec<String> = conversion.config.unsupported().map(ToString::to_string).collect();
    for expected in [
        "the runner queue.pop is not supported",
        "caller.cmd.run is not supported, because masters run no execution functions",
        "the event of a webhook has no signature; remove the check",
        "own.sls`: its directory cannot become a part of the reactor tree",
        "`reactor:salt/presence/present`: the rule was left out",
    ] {
        assert!(obstacles.iter().any(|each| each.contains(expected)), "{expected}: {obstacles:?}");
    }
    assert!(!conversion.config.keys.contains_key("reactor_roots"));

    assert!(!obstacles.concat().contains("state.orchestrate"), "{obstacles:?}");
    let findings = format!("{:?}", conversion.config.findings);
    assert!(findings.contains("starts an orchestration whose calls the import does not know"));
    for ignored in ["reactor:salt://absent.sls", "reactor:3"] {
        assert_eq!(class_of(&conversion, ignored), Some(Class::Ignored));
    }
    assert!(!conversion.automation_yaml().unwrap().contains("absent"));
}

#[test]
fn a_glob_of_reaction_files_does_not_take_in_the_files_of_another_rule() {
    let dir = directory(&[
        ("etc/master", "reactor: [a: 'TMP/one/*.sls', b: TMP/two/wipe.sls]"),
        ("one/note.sls", "note: {runner.own.note: []}"),
        ("two/wipe.sls", ""),
    ]);

    let conversion = convert_master(&read(&dir.path().join("etc"), Role::Master).unwrap(), &check);

    assert_eq!(conversion.config.keys["reactor_roots"], json!({"base": [dir.path().join("one")]}));
    assert!(conversion.config.unsupported().any(|each| each.to_string().contains("wipe.sls")));
    for needed_by_python_runners in ["salt_bridge", "pillar_host_access"] {
        assert_eq!(conversion.config.keys[needed_by_python_runners], true);
    }
}

#[test]
fn options_that_the_import_of_keys_refuses_are_obstacles() {
    for (option, count) in [
        ("transport: tcp", 1),
        ("master_sign_pubkey: true", 1),
        ("keys.cache_driver: redis", 1),
        ("transport: zeromq\nmaster_sign_pubkey: false", 0),
    ] {
        let obstacles = Vec::from_iter(convert_text(option).config.unsupported().cloned());

        assert_eq!(obstacles.len(), count, "{option}: {obstacles:?}");
        assert!(obstacles.iter().all(|obstacle| obstacle.consequence.contains("stock minions")));
    }
}

#[test]
fn the_defaults_of_commands_become_a_setting_and_nothing_else_counts_as_converted() {
    let conversion = convert_text(
        "batch_safe_limit: 2\nbatch_safe_size: 1\nstate_output: changes\nstate_verbose: False\n\
         timeout: 30\nsubset: 0\nbatch_delay: 1\nbatch: many\nshop: blue\nfailhard: True",
    );

    let expected = json!({
        "batch_safe_limit": 2, "batch_safe_size": 1, "state_output": "changes",
        "state_verbose": false, "timeout": 30, "failhard": true,
    });
    assert_eq!(conversion.config.keys["cli_defaults"], expected);
    assert_eq!(
        ["subset", "batch_delay", "batch", "shop"].map(|key| class_of(&conversion, key).unwrap()),
        [Class::NotNeeded, Class::Differs, Class::Unsupported, Class::Kept]
    );
}

#[test]
fn a_key_whose_name_salts_loader_computes_is_not_taken_for_the_sites_own() {
    let conversion = convert_text("disable_runners: [cloud]\npillar_dirs: [/srv/modules]");

    for key in ["disable_runners", "pillar_dirs"] {
        assert_eq!(class_of(&conversion, key), Some(Class::Unsupported), "{key}");
    }
    let warning = "The restriction `disable_runners` no longer applies.".to_owned();
    assert!(conversion.config.security_warnings.contains(&warning));
}

#[test]
fn a_refused_remote_leaves_the_others_in_their_order_and_spelling() {
    let main = "fileserver_backend: [git]\ngitfs_remotes:\n- /a:\n  - base: 3.10\n- /refused\n- /c";

    let config = convert_text(main).config;

    let off = json!({"submodules": false});
    let written = saltern_sls::data::load(&config.to_yaml(), true).unwrap();
    let expected = json!([{"/a": [{"base": "3.10"}, off]}, {"/c": [off]}]);
    assert_eq!(saltern_sls::data::to_json(&written)["gitfs_remotes"], expected);
    assert_eq!(config.unsupported().map(|lost| lost.line).collect::<Vec<_>>(), [Some(5)]);
}

#[test]
fn a_rule_for_lost_hosts_is_named_because_the_migration_triggers_it() {
    let main = "presence_events: true\nreactor: [salt/presence/change: ['/absent/lost.sls']]";

    let conversion = convert_text(main);

    assert_eq!(class_of(&conversion, "reactor:salt/presence/change"), Some(Class::Differs));
}

#[test]
fn nothing_was_lost_only_if_everything_was_checked() {
    let git = "fileserver_backend: [gitfs]\nreactor: [a: ['salt://a.sls']]";
    let nested = "file_roots: {base: [TMP/ops]}\npillar_roots: {base: [TMP/ops/pillar]}";
    for (main, expected) in [
        ("file_roots: {base: [TMP/ops]}", "Nothing was lost."),
        (git, "etc/master:2: the import does not read files in git"),
        (nested, "ops/pillar: it is not served"),
        ("file_roots: {base: [TMP/old]}", "old/a.sls:2: it is served as it is"),
    ] {
        let dir = directory(&[
            ("etc/master", main),
            ("ops/top.sls", ""),
            ("ops/pillar/top.sls", ""),
            ("old/a.sls", "\n{% endif %}"),
        ]);
        let options = saltern_salt_config::ImportOptions {
            salt_dir: dir.path().join("etc"),
            output_dir: dir.path().join("out"),
            force: false,
            dry_run: true,
            salt_version: Some(3006),
        };

        let text = crate::prepare_master(&options, &check).unwrap().write().unwrap().to_text();

        assert!(text.contains(expected), "{text}");
        assert_eq!(text.contains("Nothing was"), expected.starts_with("Nothing"), "{text}");
    }
}

#[test]
fn the_configuration_is_private_and_paths_in_commands_are_quoted() {
    use std::os::unix::fs::MetadataExt;

    let main = "\
fileserver_backend: [git]
gitfs_remotes:
  - https://token@git.test/a
  - git@git.test:b: [privkey: '/k; id', pubkey: /k.pub]
";
    let dir = directory(&[("etc/master", main)]);
    let options = saltern_salt_config::ImportOptions {
        salt_dir: dir.path().join("etc"),
        output_dir: dir.path().join("out"),
        force: false,
        dry_run: false,
        salt_version: Some(3006),
    };

    let report = crate::prepare_master(&options, &check).unwrap().write().unwrap();

    assert_eq!(fs::metadata(&report.files[0]).unwrap().mode() & 0o777, 0o600);
    assert!(report.to_text().contains(" < '/k; id'\n"), "{}", report.to_text());
}

/// Returns the Rust code below `path`, without its tests.
fn code_below(path: &std::path::Path) -> String {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.map(|entry| code_below(&entry.unwrap().path())).collect();
    }
    let text = fs::read_to_string(path).ok().filter(|_| !path.ends_with("tests.rs"));
    text.unwrap_or_default().split("mod tests {").next().unwrap().into()
}

/// Other tests show that each `Same` key is one of ours, and that each `CliDefault` sets a flag.
#[test]
fn a_key_counts_as_converted_only_if_some_code_reads_it() {
    use saltern_config_loader::salt::{Handling, ROWS};

    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for (handling, dirs) in [
        (Handling::SaltOption, "minion/modules/src minion/states/src pubsub/sls/src/jinja"),
        (Handling::Rewritten, "minion/salt-config/src ops/import/src"),
    ] {
        let code: String = dirs.split(' ').map(|dir| code_below(&root.join(dir))).collect();
        for key in ROWS.iter().filter(|row| row.handling == handling).flat_map(|row| row.names()) {
            let name = key.trim_start_matches("auth.ldap.");
            assert!(code.contains(&format!("\"{name}\"")), "nothing reads {key}");
        }
    }
}

#[test]
fn the_installations_own_python_needs_host_access_but_no_salt() {
    let master = "file_roots: {base: [TMP/salt]}\npillar_roots: {base: [TMP/pillar]}\n\
                  extension_modules: TMP/ext\next_pillar: [stock: 1]\nmaster_tops: {roles: 1}\n\
                  event_return: ledger\nschedule: {own: {function: shop.report, days: 1}}";
    let modules = [
        "salt/_modules/shop.py",
        "salt/_runners/shop/__init__.py",
        "salt/_returners/ledger.py",
        "ext/pillar/stock.py",
        "ext/tops/roles.py",
    ];

    for missing in modules.into_iter().chain([""]) {
        let mut files = vec![
            ("etc/master", master),
            ("pillar/a.sls", "a: {{ salt['shop.sign']() }}"),
            ("pillar/b.sls", "#!py\n"),
        ];
        files.extend(modules.into_iter().filter(|path| *path != missing).map(|path| (path, "")));
        let dir = directory(&files);

        let salt = read(&dir.path().join("etc"), Role::Master).unwrap();
        let keys = convert_master(&salt, &check).config.keys;

        assert_eq!(keys["pillar_host_access"], true);
        assert_eq!(keys.contains_key("salt_bridge"), !missing.is_empty(), "{missing}");
    }
}
