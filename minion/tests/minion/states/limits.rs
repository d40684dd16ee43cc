//! Tests that a call which reaches a limit of a built-in function fails without running.

use super::command::{StateSandbox, column};
use serde_json::json;

/// A state that leaves the file `ran` behind, to show whether a run has started.
const FIRST_STATE: &str = "first: {file.managed: [{name: TMP/ran}, {contents: x}]}";

/// States that reach a limit, each with the minion's pillar and a part of the refusal.
const STATES: &[(&str, &str, &str)] = &[
    ("{debconf.set_file: [{source: /a}, {template: mako}]}", "{}", "the template engine 'mako'"),
    ("{pip.installed: [{prepend_path: /a}]}", "{}", "the argument 'prepend_path' of pip.installed"),
    ("{virtualenv.managed: [{symlinks: true}]}", "{}", "the argument 'symlinks'"),
    ("{xml.value_present: [{xpath: 'a[2]'}, {value: b}]}", "{}", "the xpath 'a[2]'"),
    ("{acme.cert: [{dns_plugin: a}]}", "{}", "the argument 'dns_plugin' of acme.cert"),
    ("{service.enabled: [{root: /a}]}", "{}", "the argument 'root' of service.enabled"),
    ("{mysql_user.present: [{password_column: a}]}", "{}", "the password column 'a'"),
    ("{virt.running: [{graphics: {type: vnc}}]}", "{}", "the argument 'graphics' of virt.running"),
    ("{virt.defined: [{mem: {boot: 1g}}]}", "{}", "a mapping as the argument 'mem'"),
    ("{virt.defined: [{vm_type: xen}]}", "{}", "the vm_type 'xen'"),
    ("{virt.defined: [{disks: [{name: a, io: threads}]}]}", "{}", "the key 'io' in the disks"),
    ("{virt.defined: [{disks: [{name: a, image: /a}]}]}", "{}", "which `seed: False` turns off"),
    (
        "{virt.defined: [{disks: [{name: a}]}]}",
        "{virt: {connection: {uri: 'qemu+ssh://a/system'}}}",
        "a connection to another host",
    ),
    ("virt.stopped", "{virt: {connection: {auth: {username: a}}}}", "'virt:connection:auth'"),
    ("{lxc.present: [{profile: a}]}", "{}", "the argument 'profile' of lxc.present"),
    ("{lxc.present: [{template: a}]}", "{lxc.vgname: a}", "the option 'lxc.vgname'"),
    ("docker_container.absent", "{docker.update_mine: true}", "the option 'docker.update_mine'"),
    ("docker_network.absent", "{docker.machine: a}", "the option 'docker.machine'"),
    ("docker_network.absent", "{docker.url: 'tcp://a'}", "a docker.url that is not a Unix socket"),
    ("docker_network.absent", "{docker.version: 1.41}", "a fixed API version in docker.version"),
    (
        "{module.run: [{name: group.add}, {m_name: a}, {root: /mnt}]}",
        "{}",
        "the argument 'root' of group.add is not built in",
    ),
    (
        "{module.run: [{test.ping: []}, {a: b}]}",
        "{}",
        "the argument 'a' beside calls in the new syntax",
    ),
    (
        "{cmd.run: [{template: jinja}, {pillarenv: a}]}",
        "{}",
        "a template with the argument 'pillarenv'",
    ),
    ("{nftables.append: [{in-interface: lo}]}", "{}", "the argument 'in-interface' of an nftables"),
    ("{nftables.insert: [{source: example.org}]}", "{}", "a host name in the argument 'source'"),
    ("{nftables.flush: [{chian: input}]}", "{}", "which looks like 'chain'"),
    ("{cmd.run: [{template: mako}]}", "{}", "the template engine 'mako'"),
    ("{cron.file: [{backup: minion}]}", "{}", "the argument 'backup' of cron.file"),
    (
        "{file.managed: [{source: 's3://bucket/x'}]}",
        "{}",
        "a source in s3:// is not built in; set `salt_bridge: true`",
    ),
    (
        "{file.serialize: [{dataset: {a: b}}, {serializer_opts: [{canonical: true}]}]}",
        "{}",
        "the option 'canonical' of the serializer 'yaml' is not built in",
    ),
    (
        "{file.serialize: [{dataset: 1}, {merge_if_exists: true}, {deserializer_opts: [{a: b}]}]}",
        "{}",
        "the option 'a' of the deserializer 'yaml' is not built in",
    ),
    ("{file.tidied: [{matchs: [a]}]}", "{}", "the unknown argument 'matchs' of file.tidied"),
    (
        "{file.directory: [{clean: true}, {exclude: a}]}",
        "{}",
        "correct its name or remove it, because it is not safe to ignore",
    ),
    (
        "{file.managed: [{mode: ''}]}",
        "{}",
        "an empty string as 'mode' is not supported; Salt reads it as 0000, so give that or",
    ),
    ("{file.managed: [{sig_backend: x509}]}", "{}", "the signature backend 'x509' is not built in"),
    (
        "{file.retention_schedule: [{retain: {most_recent: 1}}, {strptime_format: '%j'}]}",
        "{}",
        "the strptime_format '%j' is not built in",
    ),
    ("{file.cached: [{name: 'swift://a/b'}]}", "{}", "a source in swift:// is not built in"),
    ("{archive.extracted: [{source: /a.rar}]}", "{}", "the archive format 'rar' is not built in"),
    (
        "{module.run: [{slsutil.serialize: [toml, {obj: 1}]}]}",
        "{}",
        "the serializer 'toml' is not built in",
    ),
    (
        "{test.nop: [{onlyif: [{fun: slsutil.merge, args: [{}, {}, list]}]}]}",
        "{}",
        "the merging strategy 'list' is not built in",
    ),
];

/// Calls that reach a limit, each with the minion's pillar and a part of the refusal.
const CALLS: &[(&str, &str, &str)] = &[
    ("file.read /etc/hosts binary=True", "{}", "copy the file with cp.push, or print it with the"),
    ("user.info root root=/mnt", "{}", "the argument 'root' of user.info is not built in"),
    ("group.info root /mnt", "{}", "the argument 'root' of group.info is not built in"),
    ("file.find /missing delete", "{}", "and delete with file.remove or file.tidied"),
    ("virt.purge a dirs=True", "{}", "the argument 'dirs' of virt.purge"),
    ("virt.start a username=b", "{}", "the argument 'username' of virt.start"),
    ("archive.list /a.tar options=xz", "{}", "the argument 'options' of archive.list"),
    ("cp.get_template salt://a /a mako", "{}", "the template engine 'mako' is not built in"),
    ("slsutil.deserialize json 1 strict=False", "{}", "the option 'strict' of slsutil.deserialize"),
    (
        "slsutil.merge {} {} renderer=yamlex",
        "{}",
        "the merging strategy 'aggregate' is not built in",
    ),
];

fn sandbox(state: &str, pillar: &str) -> StateSandbox {
    StateSandbox::new(&[
        ("salt/a.sls", &format!("{FIRST_STATE}\nTMP/second: {state}\n")),
        ("pillar/top.sls", "base: {'*': [data]}"),
        ("pillar/data.sls", pillar),
    ])
}

/// Adds `settings`, which are lines of YAML, to the configuration of the minion in `sandbox`.
fn configure(sandbox: &StateSandbox, settings: &str) {
    let configuration = std::fs::read_to_string(sandbox.path("minion.yaml")).expect("written");
    sandbox.write("minion.yaml", &format!("{configuration}{settings}\n"));
}

#[test]
fn arguments_of_state_functions_have_the_positions_that_they_have_in_salt() {
    let sandbox = sandbox("test.nop", "{}");
    sandbox.write("salt/top.sls", "base: {'*': [a]}");
    sandbox.write("salt/b.sls", "{{ 'dry' if opts.test else 'real' }}: test.nop");

    sandbox.call("state.highstate True True");
    assert!(!sandbox.path("ran").exists());
    assert_eq!(sandbox.call("state.show_low_sls b True")[0]["name"], "dry");
    assert_eq!(sandbox.call("state.running True"), json!([]));
}

#[test]
fn a_script_gets_the_pillar_with_the_keys_of_the_call() {
    let sandbox = sandbox("test.nop", "{a: {80: own}, b: own}");
    sandbox.write("salt/script", "#!/bin/sh\necho {{ pillar.a[80] }} {{ pillar['b'] }}\n");

    let returned = sandbox.call("cmd.script salt://script template=jinja pillar='{b: 1}'");
    assert_eq!(returned["stdout"], "own 1");
}

#[test]
fn a_sync_skips_the_modules_that_its_lists_exclude() {
    let sandbox = sandbox("test.nop", "{}");
    sandbox.write("salt/_modules/shop.py", "");

    assert_eq!(sandbox.call("saltutil.sync_modules extmod_whitelist=a,b"), json!([]));
    assert_eq!(sandbox.call("saltutil.sync_all extmod_blacklist=shop")["modules"], json!([]));
    let synced = sandbox.call("saltutil.sync_modules extmod_whitelist=a,shop");
    assert_eq!(synced, json!(["modules.shop"]));

    sandbox.write("salt/_grains/rack.py", "");
    assert_eq!(sandbox.call("saltutil.sync_grains"), json!(["grains.rack"]));
    sandbox.write("salt/_modules/test.py", "def ping():\n    return False\n");
    assert_eq!(sandbox.call("saltutil.sync_modules"), json!(["modules.test"]));
}

#[test]
fn a_state_that_reaches_a_limit_fails_alone() {
    for (state, pillar, refusal) in STATES {
        let sandbox = sandbox(state, pillar);
        sandbox.assert_fails("state.apply a", 2, &["a.sls:2: ", refusal]);
        assert!(sandbox.path("ran").exists(), "{state}");
    }
}

#[test]
fn a_state_warns_about_an_unknown_argument_whether_or_not_it_changes_anything() {
    let sandbox = sandbox("{file.directory: [{dirmode: 700}]}", "{}");
    let warning = "file.directory has no argument 'dirmode'. Did you mean 'dir_mode'?";

    for _ in 0..2 {
        let run = sandbox.call("state.apply a");
        assert_eq!(column(&run, "warnings"), json!([null, [format!("a.sls:2: {warning}")]]));
    }
}

#[test]
fn a_job_that_reaches_a_limit_fails() {
    for (call, pillar, refusal) in CALLS {
        sandbox("test.nop", pillar).assert_fails(call, 1, &[refusal]);
    }
}

#[test]
fn http_query_refuses_the_options_that_would_change_its_request() {
    for (option, value) in [("verify_ssl", "false"), ("http_request_timeout", "5")] {
        let sandbox = sandbox("test.nop", "{}");
        configure(&sandbox, &format!("salt_options: {{{option}: {value}}}"));

        let refusal = format!("http.query with the option '{option}' from the configuration");
        sandbox.assert_fails("http.query http://127.0.0.1:1/", 1, &[refusal.as_str()]);
    }
}

#[test]
fn a_system_without_a_package_provider_is_refused_in_states_templates_and_jobs() {
    let sandbox = sandbox("pkg.installed", "{}");
    sandbox.write("salt/b.sls", "{{ salt['pkg.version_cmp']('1', '2') }}");
    configure(&sandbox, "grains: {os_family: Gentoo}");

    let refusal = "package management on os_family 'Gentoo' is not built in; set `salt_bridge";
    for call in ["state.apply a strict=True", "state.apply b", "pkg.version vim"] {
        sandbox.assert_fails(call, 1, &[refusal]);
    }
    assert!(!sandbox.path("ran").exists());
}

#[test]
fn what_a_package_provider_lacks_fails_the_state() {
    for (grains, state, refusal) in [
        ("os_family: RedHat, osmajorrelease: 7", "pkg.installed", "package management without dnf"),
        ("os_family: Debian", "pkg.group_installed", "pkg.group_installed on os_family 'Debian'"),
        ("os_family: Arch", "pkg.patched", "pkg.patched on os_family 'Arch'"),
        ("os_family: Debian", "{pkg.latest: [{cwd: /a}]}", "the argument 'cwd' of pkg.latest"),
        ("os_family: Suse", "{pkg.removed: [{root: /a}]}", "the argument 'root' of pkg.removed"),
        ("os_family: Suse", "{pkg.removed: [{pkgs: ['pattern:a']}]}", "resource 'pattern:a'"),
        (
            "os_family: RedHat, osmajorrelease: 9",
            "{pkg.uptodate: [{bugfix: true}]}",
            "the argument 'bugfix' of pkg.uptodate",
        ),
        (
            "os_family: Debian",
            "{pkg.installed: [{pkg_verify: [{verify_options: [nomtime]}]}]}",
            "the item 'verify_options' of pkg_verify",
        ),
        ("os_family: Debian", "{pkgrepo.managed: [{ppa_auth: a}]}", "the argument 'ppa_auth'"),
        (
            "os_family: Debian",
            "{pkgrepo.managed: [{name: 'deb http://a s m'}, {uri: 'http://b'}]}",
            "an argument 'uri' that differs from the URI in name",
        ),
        (
            "os_family: Debian, proxy_host: a",
            "{pkgrepo.managed: [{ppa: a/b}]}",
            "fetching a repository's key with the option 'proxy_host'",
        ),
    ] {
        let sandbox = sandbox(state, "{}");
        configure(&sandbox, &format!("grains: {{{grains}}}"));
        sandbox.assert_fails("state.apply a test=True", 2, &["a.sls:2: ", refusal]);
    }
}

#[test]
fn shadow_mode_passes_no_call_of_a_built_in_function_to_salt() {
    let sandbox = sandbox("test.nop", "{}");
    configure(&sandbox, "shadow: true\nsalt_bridge: true");

    let refusal = "the serializer 'toml' is not supported; call the function without it";
    sandbox.assert_fails("slsutil.serialize toml 1", 1, &[refusal]);
}

#[test]
fn the_command_lists_in_the_pillar_and_the_configuration_restrict_direct_calls() {
    let sandbox = sandbox("{cmd.run: [{name: id}]}", "cmd_blacklist_glob: ['i*']");
    for call in [
        "cmd.run id",
        "state.single cmd.run id",
        "cmd.run pwd template=jinja",
        "cmd.run id template=mako other=1",
    ] {
        sandbox.assert_fails(call, 1, &["is not permitted; check the minion's cmd_blacklist_glob"]);
    }
    sandbox.call("cmd.run pwd");
    sandbox.call("state.apply a");

    configure(&sandbox, "salt_options: {cmd_whitelist_glob: [uname]}");
    sandbox.assert_fails("cmd.run pwd", 1, &["is not permitted"]);
    sandbox.call("cmd.run uname");
}
