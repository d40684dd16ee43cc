//! Tests `saltern assess --salt-config`, which assesses everything that Salt's files describe.

use super::sandbox::MinionSandbox;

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
printf 'include: [vendor.nginx]\\nextra: lvm.vg_present\\n' > states/salt/extra.sls
commit states";

const ASSESS: &str = "saltern assess --salt-config etc --grains grains.yaml";

#[test]
fn all_environments_remotes_and_options_of_a_master_are_assessed() {
    let sandbox = MinionSandbox::new("", INSTALLATION);
    sandbox.assert_shell(". ./setup", 0, &[]);

    let expected = [
        "5 SLS files, rendered for web-1",
        "dev:extra.sls:2: the state function 'lvm.vg_present'",
        "You can switch if you set salt_bridge: true, which is needed in 1 place.",
    ];
    sandbox.assert_shell(ASSESS, 0, &expected);
    sandbox.assert_shell(&format!("{ASSESS} --saltenv base"), 0, &["everything is built in"]);

    // An unsupported key decides the verdict, and so does a remote that cannot be read.
    sandbox.write("\n-- etc/master.d/a.conf\ntimeout: 9\nfips_mode: true");
    let expected = ["Refused\n  TMP/etc/master.d/a.conf:2: `fips_mode`", "Do not switch yet"];
    sandbox.assert_shell(ASSESS, 1, &expected);
    sandbox.write("\n-- etc/master.d/a.conf\next_pillar: [cmd_json: inventory]");
    sandbox.assert_shell(ASSESS, 1, &["external sources other than git is not part of the"]);
    let expected = ["TMP/etc/master:7: `ext_pillar`: the files of file://TMP/two are missing: git"];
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

    let line = format!("{ASSESS} --saltenv base");
    sandbox.assert_shell(&format!(". ./setup; {line}"), 1, &["pillar:sum.sls:1"]);
    sandbox.write("\n-- etc/master.d/b.conf\next_pillar_first: true");
    sandbox.assert_shell(&line, 0, &["everything is built in"]);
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

    let line = "saltern assess --salt-config etc";
    sandbox.assert_shell(line, 0, &["prod:a.sls:1", "You can switch: everything is built in."]);

    sandbox.write("\n-- etc/minion.d/a.conf\nbeacons: {lod: []}");
    sandbox.assert_shell(line, 1, &["a.conf:1: `beacons:lod`: it was left out"]);
    sandbox.assert_shell("saltern assess --salt-config prod", 78, &["has no configuration"]);
}
