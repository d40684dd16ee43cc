//! Tests `saltern migrate assess --salt-config`, which assesses everything that Salt's files
//! describe.

use super::sandbox::MinionSandbox;
use super::verdict::{BRIDGE, NO, UNKNOWN, YES};

/// A master with a directory, a repository of states, a formula and two repositories of pillar.
/// The tree renders only with the master's node group, its Jinja option and both pillars.
const INSTALLATION: &str = "
-- etc/master
fileserver_backend: [roots, gitfs]
file_roots: {base: [TMP/salt]}
pillar_roots: {}
gitfs_remotes:
  - file://TMP/states: [root: salt]
  - file://TMP/formula: [all_saltenvs: master, mountpoint: 'salt://vendor']
ext_pillar: [git: ['master file://TMP/one', 'master file://TMP/two']]
nodegroups: {web: 'G@role:web'}
jinja_sls_env: {trim_blocks: true}
-- salt/top.sls
base: {web: [match: nodegroup, app]}
dev: {'*': [extra]}
-- states/salt/app.sls
include: [vendor.nginx]
app-{% if true %}
{{ pillar.one }}-{{ pillar.two }}{% endif %}: test.nop
-- formula/nginx.sls
nginx-{{ saltenv }}: test.nop
-- one/top.sls
base: {'*': [one]}
-- one/one.sls
one: 1
-- two/top.sls
base: {'*': [two]}
-- two/two.sls
two: 2
-- grains.yaml
web-1: {role: web}
-- setup
commit() { git -C $1 add -A; git -C $1 -c user.name=a -c user.email=a@a commit -qm change; }
for name in states formula one two; do git init -q -b master $name; commit $name; done
git -C states checkout -qb dev
printf 'include: [vendor.nginx]\\nextra: raid.present\\n' > states/salt/extra.sls
commit states";

const ASSESS: &str = "saltern migrate assess --salt-config etc --grains grains.yaml";

#[test]
fn all_environments_remotes_and_options_of_a_master_are_assessed() {
    let sandbox = MinionSandbox::new("", INSTALLATION);
    sandbox.assert_shell(". ./setup", 0, &[]);

    let expected =
        ["1 host and 5 SLS files", "dev:extra.sls:2: the state function 'raid.present'", BRIDGE];
    sandbox.assert_shell(ASSESS, 0, &expected);
    sandbox.assert_shell(&format!("{ASSESS} --env base"), 0, &[YES]);

    // The answer must not hide a difference that changes no verdict.
    sandbox.write("\n-- etc/master.d/a.conf\nstate_output: nonsense");
    sandbox.assert_shell(ASSESS, 0, &[BRIDGE, "may behave differently"]);

    // A lost key counts against the hosts only if it changes their states or their pillar.
    sandbox.write("\n-- etc/master.d/a.conf\ntimeout: 9\nfips_mode: true");
    let expected = ["refused  TMP/etc/master.d/a.conf:2: `fips_mode`", "Not yet: every host will"];
    sandbox.assert_shell(ASSESS, 1, &expected);
    sandbox.write("\n-- etc/master.d/a.conf\ndecrypt_pillar: [one]");
    sandbox.assert_shell(ASSESS, 1, &["on web-1\n    TMP/etc/master.d/a.conf:1", NO]);
    sandbox.write("\n-- etc/master.d/a.conf\npillar_roots: {base: [TMP/absent]}");
    sandbox.assert_shell(ASSESS, 1, &["no directory TMP/absent", "Not yet: every host will"]);

    // The errors that follow from a source that cannot be read prove nothing.
    sandbox.write("\n-- etc/master.d/a.conf\next_pillar: [cmd_json: inventory]");
    sandbox.assert_shell(ASSESS, 1, &["the data of 'cmd_json' is missing", UNKNOWN]);
    let expected =
        ["TMP/etc/master:7: `ext_pillar`: the files of file://TMP/two are missing: git", UNKNOWN];
    sandbox.assert_shell(&format!("rm -rf two etc/master.d; {ASSESS}"), 1, &expected);
}

#[test]
fn pillar_roots_see_the_repositories_with_ext_pillar_first() {
    let sandbox = MinionSandbox::new("", INSTALLATION);
    sandbox.write(
        "
-- etc/master.d/a.conf
pillar_roots: {base: [TMP/pillar]}
-- pillar/top.sls
base: {'*': [sum]}
-- pillar/sum.sls
sum: {{ pillar.one + pillar.two }}",
    );

    let line = format!("{ASSESS} --env base");
    sandbox.assert_shell(&format!(". ./setup; {line}"), 1, &["pillar:sum.sls:1"]);
    sandbox.write("\n-- etc/master.d/b.conf\next_pillar_first: true");
    sandbox.assert_shell(&line, 0, &[YES]);
}

#[test]
fn a_masterless_minion_is_assessed_with_its_own_roots_and_grains() {
    let files = "
-- etc/minion
file_client: local
file_roots: {base: [TMP/salt], prod: [TMP/prod]}
pillar_roots: {}
-- etc/grains
role: web
-- salt/top.sls
prod: {'G@role:web': [a]}
-- prod/a.sls
{{ grains.role }}: test.nop";
    let sandbox = MinionSandbox::new("", files);

    let line = "saltern migrate assess --salt-config etc";
    sandbox.assert_shell(line, 0, &["1 SLS file", YES]);

    sandbox.write("\n-- etc/minion.d/a.conf\nbeacons: {status: [netdev: [all]]}");
    sandbox.assert_shell(line, 1, &["a.conf:1: `beacons:status`: it was left out"]);
    for source in ["master_tops: {ext_nodes: a}", "ext_pillar: [cmd_yaml: a]"] {
        sandbox.write(&format!("\n-- etc/minion.d/a.conf\n{source}"));
        sandbox.assert_shell(line, 1, &["a.conf:1: ", "a minion without masters reads", NO]);
    }
    sandbox.assert_shell(
        "saltern migrate assess --salt-config prod",
        78,
        &["has no configuration"],
    );
}

#[test]
fn the_git_remotes_of_a_masterless_minion_are_assessed() {
    let sandbox = MinionSandbox::new("", INSTALLATION);
    sandbox.write(
        "
-- own/minion
master_type: disable
fileserver_backend: [roots, gitfs]
file_roots: {base: [TMP/tops]}
pillar_roots: {}
gitfs_remotes: ['file://TMP/formula']
ext_pillar: [git: ['master file://TMP/one']]
-- tops/top.sls
base: {'*': [nginx, site]}
-- tops/site.sls
site-{{ pillar.one }}: test.nop",
    );

    sandbox.assert_shell(
        ". ./setup; saltern migrate assess --salt-config own",
        0,
        &["2 SLS files", YES],
    );
}

/// A master whose state tree also holds its pillar, its reactions and a broken file.
const MIXED_TREE: &str = "
-- etc/master
file_roots: {base: [TMP/ops]}
pillar_roots: {base: [TMP/ops/data]}
reactor: [deploy: ['salt://reactor/deploy.sls', TMP/ops/reactor/restart.sls]]
-- ops/reactor/deploy.sls
a: {local.test.ping: [tgt: {{ data['id'] | json }}]}
-- ops/reactor/restart.sls
b: {local.test.ping: [tgt: {{ data['id'] | json }}]}
-- ops/data/top.sls
{% set root = opts.get('pillar_roots', {}).base[0] %}
base: {'*': [{{ 'secrets' if salt['file.file_exists'](root ~ '/secrets.sls') }}]}
-- ops/data/secrets.sls
name: a
-- ops/top.sls
base: {'*': [a]}
-- ops/a.sls
{{ pillar.name }}: test.nop
-- ops/stray.sls
{% endif %}
-- grains.yaml
web-1: {}";

#[test]
fn reactions_and_pillar_in_the_state_tree_are_not_taken_for_states() {
    let sandbox = MinionSandbox::new("", MIXED_TREE);

    let report = sandbox.assert_shell(
        ASSESS,
        0,
        &["2 SLS files", "warning  stray.sls:1: unknown statement endif\n", YES],
    );

    assert!(!report.contains("reactor/") && !report.contains("secrets.sls"), "{report}");
}

#[test]
fn a_host_that_needs_what_masters_do_not_publish_is_refused() {
    let sandbox = MinionSandbox::new("", MIXED_TREE);

    for sls in [
        "{% import_yaml 'data/secrets.sls' as data %}",
        "/x: {file.managed: [source: 'salt://data/secrets.sls']}",
    ] {
        sandbox.write(&format!("\n-- ops/a.sls\n{sls}"));
        sandbox.assert_shell(ASSESS, 1, &["data is not published", NO]);
    }

    let line = "mkdir -p all/salt; cp ops/*.sls all/salt; \
                saltern migrate assess all/salt --pillar-root all";
    sandbox.assert_shell(line, 1, &["masters do not publish this tree", NO]);
}

#[test]
fn a_host_is_refused_for_a_file_that_only_salt_hides() {
    let files = "
-- ops/top.sls
base: {'*': [a]}
-- ops/a.sls
/x: {file.recurse: [source: 'salt://lib']}
-- ops/lib/b.key
-- grains.yaml
web-1: {}";
    let sandbox = MinionSandbox::new("", files);
    sandbox.assert_shell("ln -s b.key ops/lib/link", 0, &[]);

    for (keys, reason) in [
        ("file_ignore_regex: ['key$']", Some("masters serve lib/b.key, which Salt hides")),
        ("fileserver_ignoresymlinks: true", Some("masters serve lib/link, which Salt hides")),
        ("file_ignore_regex: ['swp$']", None),
        ("file_ignore_regex: ['key$']\nfile_ignore_glob: ['*.key', '*/link']", None),
    ] {
        sandbox.write(&format!(
            "\n-- etc/master\nfile_roots: {{base: [TMP/ops]}}\npillar_roots: {{}}\n{keys}"
        ));

        // The key itself is lost in every case, so the overall answer is "Not yet".
        let expected = reason.unwrap_or("every host will behave as it does under Salt");
        sandbox.assert_shell(ASSESS, 1, &[expected]);
    }
}

#[test]
fn a_file_that_the_master_ignores_counts_for_no_host() {
    let files = "
-- etc/master
file_roots: {base: [TMP/ops]}
pillar_roots: {}
file_ignore_glob: ['*/skip.sls']
-- ops/top.sls
base: {'*': ['d.*']}
-- ops/d/a.sls
a: test.nop
-- ops/d/skip.sls
b: {cmd.run: [unles: 'true']}
-- grains.yaml
web-1: {}";

    MinionSandbox::new("", files).assert_shell(ASSESS, 0, &[YES]);
}

#[test]
fn the_startup_states_count_for_a_host() {
    let sandbox = MinionSandbox::new("", MIXED_TREE);
    sandbox.write("\n-- ops/boot.sls\na: {cmd.run: [unles: 'true']}");
    sandbox.assert_shell(ASSESS, 0, &["Not reached", YES]);

    sandbox.write("\n-- etc/minion\nstartup_states: sls\nsls_list: [boot]");

    sandbox.assert_shell(ASSESS, 1, &["on web-1\n    boot.sls:1: ", NO]);
}

#[test]
fn assess_names_the_package_that_it_lacks() {
    let sandbox = MinionSandbox::new("", MIXED_TREE);

    let line = format!("cp $(which saltern) .; PATH=/absent ./{ASSESS}");

    sandbox.assert_shell(&line, 66, &["this command needs the package saltern-minion"]);
}

#[test]
fn a_file_tree_is_read_and_needs_the_bridge_only_for_templates() {
    let files = "
-- etc/master
file_roots: {base: [TMP/salt]}
pillar_roots: {}
ext_pillar: [file_tree: {root_dir: TMP/tree}]
-- tree/hosts/web-1/word
hello
-- salt/top.sls
base: {'*': [a]}
-- salt/a.sls
{{ pillar.word }}: test.nop
-- grains.yaml
web-1: {role: web}";
    let sandbox = MinionSandbox::new("", files);
    sandbox.assert_shell(ASSESS, 0, &[YES]);

    sandbox.assert_shell("sed -i 's/root_dir/template: true, &/' etc/master", 0, &[]);
    sandbox.assert_shell(ASSESS, 1, &["web-1/word:1: the file names no renderer", NO]);

    sandbox.assert_shell("sed -i 's/root_dir/render_default: jinja, &/' etc/master", 0, &[]);
    sandbox.assert_shell(ASSESS, 0, &[YES]);

    sandbox.assert_shell("sed -i 's/root_dir/renderer_blacklist: [py], &/' etc/master", 0, &[]);
    sandbox.assert_shell(&format!("{ASSESS} || true"), 0, &["the module 'file_tree'"]);
}
