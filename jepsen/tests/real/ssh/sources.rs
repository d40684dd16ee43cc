//! The sources of files and pillar without a cluster: git, `ext_pillar` and `master_tops`. Also
//! encrypted rosters, and the settings that fail only the calls that need them.

use super::caller::Caller;
use crate::support::ssh_host;
use saltern_lab::ssh::{SshHost, System};
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

/// The exit code of `salt-ssh` if a host has failed.
const FAILED: i32 = 20;

/// Starts the host `web1`, and a caller with a state `motd` and a pillar key `local` for it.
fn start() -> anyhow::Result<(SshHost, Caller)> {
    let host = ssh_host::start("web1", System::Debian)?;
    let caller = Caller::new(&host.access.roster_with("web1", json!({})))?;
    caller.write("salt/top.sls", "base: {'*': [motd]}\n")?;
    caller.write("salt/motd.sls", "/etc/motd: {file.managed: [contents: hello]}\n")?;
    caller.write("pillar/top.sls", "base: {'*': [local]}\n")?;
    caller.write("pillar/local.sls", "local: one\n")?;
    Ok((host, caller))
}

/// Adds `settings` to the caller's file `master`, in place of those of the last call. `$DIR` stands
/// for the caller's directory.
fn configure(caller: &Caller, settings: &str) -> anyhow::Result<()> {
    let settings = settings.replace("$DIR", &caller.dir().to_string_lossy());
    caller.write("etc/master.d/sources.conf", &settings)
}

/// Makes the caller's directory `name` a git repository with one commit on the branch `master`.
fn commit(caller: &Caller, name: &str) -> anyhow::Result<()> {
    let line = format!(
        "cd {name} && git init -q -b master && git add . && \
         git -c user.name=a -c user.email=a@example.org commit -qm first"
    );
    caller.run(&line).map(drop)
}

/// Starts a web server that answers `{"path": PATH}` to each request, and returns its URL.
fn start_web_server() -> anyhow::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}", listener.local_addr()?);

    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let body = json!({"path": head.first().and_then(|line| line.split(' ').nth(1))});
            let _ = write!(stream, "HTTP/1.0 200 OK\r\n\r\n{body}");
        }
    });
    Ok(url)
}

#[test]
fn one_highstate_uses_gitfs_git_pillar_and_a_command() -> anyhow::Result<()> {
    let (host, caller) = start()?;
    caller.write(
        "states/motd.sls",
        "/etc/motd: {file.managed: [contents: '{{ pillar.local }} {{ pillar.git }} \
         {{ pillar.command }}']}\n",
    )?;
    caller.write("data/top.sls", "base: {'*': [remote]}\n")?;
    caller.write("data/remote.sls", "git: two\n")?;
    commit(&caller, "states")?;
    commit(&caller, "data")?;
    configure(
        &caller,
        "fileserver_backend: [gitfs, roots]\n\
         gitfs_remotes: ['file://$DIR/states']\n\
         ext_pillar: [{git: ['master file://$DIR/data']}, {cmd_yaml: 'echo command: %s'}]\n",
    )?;

    caller.run("salt-ssh web1 state.apply")?;
    host.run("grep -x 'one two web1' /etc/motd && rm /etc/motd")?;

    // Unreachable remotes keep their last checkouts.
    caller.run("rm -rf states data && salt-ssh web1 state.apply")?;
    host.run("grep -x 'one two web1' /etc/motd")?;

    caller.run("rm -rf .cache/saltern/git && salt-ssh web1 cmd.run true")?;
    caller.check_output("salt-ssh web1 state.apply", FAILED, &["cannot get the files of"]).map(drop)
}

#[test]
fn a_state_run_masks_the_values_of_an_external_pillar() -> anyhow::Result<()> {
    let (_host, caller) = start()?;
    caller.write("salt/show.sls", "show: {cmd.run: [name: 'echo {{ pillar.word }}']}")?;
    configure(&caller, "ext_pillar: [{cmd_yaml: 'echo word: correct-horse'}]")?;

    let applied = caller.run("salt-ssh web1 state.apply show")?;

    assert!(applied.contains("(secret)") && !applied.contains("correct-horse"), "{applied}");
    Ok(())
}

#[test]
fn a_grain_in_the_url_of_http_json_gives_a_warning_unless_the_roster_sets_it() -> anyhow::Result<()>
{
    let (host, caller) = start()?;
    let url = start_web_server()?;
    let source = json!({"http_json": {"url": format!("{url}/%s/<kernel>"), "with_grains": true}});
    configure(&caller, &json!({"ext_pillar": [source]}).to_string())?;

    caller.check_output("salt-ssh web1 pillar.get path", 0, &["/web1/Linux", "web1 can forge"])?;

    let roster = host.access.roster_with("web1", json!({"grains": {"kernel": "a?b"}}));
    caller.write("etc/roster", &roster)?;
    let output = caller.run("salt-ssh web1 pillar.get path 2>&1")?;
    assert!(output.contains("/web1/a%3Fb") && !output.contains("forge"), "{output}");
    Ok(())
}

#[test]
fn a_host_cannot_read_a_pillar_repository_inside_file_roots() -> anyhow::Result<()> {
    let (_host, caller) = start()?;
    caller.write("salt/data/top.sls", "base: {db1: [passwords]}\n")?;
    caller.write("salt/data/passwords.sls", "word: correct-horse\n")?;
    commit(&caller, "salt/data")?;
    configure(&caller, "ext_pillar: [{git: ['master file://$DIR/salt/data']}]")?;

    let listed = caller.run("salt-ssh web1 cp.list_master")?;

    assert!(listed.contains("motd.sls") && !listed.contains("passwords"), "{listed}");
    Ok(())
}

#[test]
fn a_host_runs_custom_python_without_salt() -> anyhow::Result<()> {
    let (host, caller) = start()?;
    caller.write("salt/_grains/rack.py", "def rack():\n    return {'rack': 'r7'}\n")?;
    caller
        .write("salt/_modules/shop.py", "def sign():\n    return 'sign-' + __grains__['rack']\n")?;
    let state = "def present(name):\n    \
                 return __states__['file.managed'](name, contents=__salt__['shop.sign']())\n";
    caller.write("salt/_states/sign.py", state)?;
    caller.write("salt/sign.sls", "/etc/sign: sign.present")?;
    configure(&caller, "")?;

    caller.check_output("salt-ssh web1 shop.sign", 0, &["sign-r7"])?;
    caller.run("salt-ssh web1 state.apply sign")?;

    host.run("grep sign-r7 /etc/sign && ! python3 -c 'import salt.state'").map(drop)
}

#[test]
fn a_custom_module_does_not_answer_in_place_of_its_wrapper() -> anyhow::Result<()> {
    let (_host, caller) = start()?;
    for path in ["_modules/shop", "_modules/stall", "_wrapper/shop"] {
        caller.write(&format!("salt/{path}.py"), &format!("def sign():\n    return '{path}'\n"))?;
    }
    caller.write("salt/sign.sls", "{{ salt.shop.sign() }}: test.nop")?;
    configure(&caller, "")?;

    for call in ["shop.sign", "state.apply sign"] {
        caller.check_output(
            &format!("! salt-ssh web1 {call}"),
            0,
            &["_wrapper/shop.py replaces"],
        )?;
    }
    caller.check_output("salt-ssh web1 stall.sign", 0, &["_modules/stall"])?;

    caller.write("salt/_wrapper/other.py", "__virtualname__ = 'stall'\n")?;
    caller.check_output("! salt-ssh web1 stall.sign", 0, &["_wrapper/other.py replaces"]).map(drop)
}

#[test]
fn the_pillar_runs_custom_python_without_salt() -> anyhow::Result<()> {
    let (_host, caller) = start()?;
    caller
        .write("salt/_modules/shop.py", "def sign():\n    return __salt__['grains.get']('id')\n")?;
    caller.write("pillar/local.sls", "include: [program]\nsign: {{ salt.shop.sign() }}-shop\n")?;
    caller.write("pillar/program.sls", "#!py\ndef run():\n    return {'sum': 4700 + 11}\n")?;
    let stock = "def ext_pillar(minion, pillar, word):\n    \
                 return {'stock': __salt__['cmd.run']('echo ' + word * 2)}\n";
    caller.write("extensions/pillar/stock.py", stock)?;
    let settings = "extension_modules: $DIR/extensions\next_pillar: [stock: bon]\n";

    configure(&caller, settings)?;
    caller.check_output("salt-ssh web1 pillar.items", FAILED, &["pillar_host_access"])?;

    configure(&caller, &format!("{settings}pillar_host_access: true"))?;
    caller.check_output("salt-ssh web1 pillar.items", 0, &["web1-shop", "4711", "bonbon"]).map(drop)
}

#[test]
fn a_setting_fails_only_the_calls_that_need_it() -> anyhow::Result<()> {
    let (_host, caller) = start()?;
    let files = "cp.get_file_str salt://motd.sls";
    let pillar = "pillar.get local";

    for (setting, works, fails, reason) in [
        ("file_ignore_regex: [a]", pillar, files, "`file_ignore_regex` is not supported"),
        ("fileserver_followsymlinks: False", pillar, files, "is not supported over SSH"),
        ("fileserver_backend: [s3fs]", pillar, files, "s3fs"),
        ("decrypt_pillar: [a]", "cmd.run true", pillar, "`decrypt_pillar` is not supported"),
        ("ext_pillar: [{cmd_yaml: 'exit 3'}]", "cmd.run true", pillar, "ext_pillar (cmd_yaml)"),
        ("ext_pillar: [{file_tree: {root_dir: /a}}]", "cmd.run true", pillar, "/a does not exist"),
        ("ext_pillar: [{stack: /a}]", "cmd.run true", pillar, "salt_bridge"),
        ("master_tops: {ext_nodes: cat}", "state.apply motd", "state.apply", "master_tops"),
    ] {
        configure(&caller, setting)?;

        caller.run(&format!("salt-ssh web1 {works}"))?;
        caller.check_output(&format!("salt-ssh web1 {fails}"), FAILED, &[reason])?;
    }

    configure(&caller, "pillar_opts: True")?;
    caller.check_output("salt-ssh web1 pillar.get local", 0, &["one", "is ignored"]).map(drop)
}

#[test]
fn a_roster_that_gpg_has_encrypted_is_decrypted() -> anyhow::Result<()> {
    let (_host, caller) = start()?;
    caller.run(
        "set -e -o pipefail; export GNUPGHOME=$PWD/etc/gpgkeys; mkdir -m 700 $GNUPGHOME
         gpg -q --batch --passphrase '' --quick-gen-key roster future-default default never
         printf '#!yaml|gpg\nweb2:\n  host: |\n' > encrypted
         printf 192.0.2.77 | gpg -q --batch -ea -r roster | sed 's/^/    /' >> encrypted
         printf '  port: |\n' >> encrypted
         printf correct-horse | gpg -q --batch -ea -r roster | sed 's/^/    /' >> encrypted",
    )?;

    let listed = caller.run("salt-ssh --roster-file encrypted --hosts");
    let refused = caller.run("! salt-ssh --roster-file encrypted web2 test.ping 2>&1");

    caller.run("GNUPGHOME=$PWD/etc/gpgkeys gpgconf --kill gpg-agent")?;
    assert!(listed?.contains("192.0.2.77"));
    let refused = refused?;
    assert!(refused.contains("invalid port;") && !refused.contains("correct-horse"), "{refused}");
    Ok(())
}

#[test]
fn a_host_gets_only_its_own_files_of_a_file_tree_inside_file_roots() -> anyhow::Result<()> {
    let (host, caller) = start()?;
    caller.write("salt/tree/hosts/db1/password", "correct-horse")?;
    caller.write("salt/tree/nodegroups/linux/keys/shared", "for-the-group")?;
    caller.run(r"cd salt/tree/hosts; mkdir -p web1/keys; printf '\377\0a' > web1/keys/own")?;
    caller.write("salt/key.sls", "/etc/key: {file.managed: [contents_pillar: 'keys:own']}")?;
    configure(
        &caller,
        "nodegroups: {linux: 'G@kernel:Linux'}\n\
         ext_pillar: [{file_tree: {root_dir: $DIR/salt/tree}}]",
    )?;

    caller.run("salt-ssh web1 state.apply key")?;
    host.run(r"printf '\377\0a' | cmp - /etc/key")?;
    let expected = ["for-the-group", "selects nodegroups/linux, but web1 can forge"];
    caller.check_output("salt-ssh web1 pillar.get keys:shared", 0, &expected)?;

    let listed = caller.run("salt-ssh web1 cp.list_master && salt-ssh web1 pillar.ls")?;
    assert!(listed.contains("key.sls") && !listed.contains("password"), "{listed}");
    Ok(())
}

#[test]
fn the_templates_of_a_file_tree_run_no_command_without_host_access() -> anyhow::Result<()> {
    let (_host, caller) = start()?;
    configure(&caller, "ext_pillar: [{file_tree: {root_dir: $DIR/tree, template: true}}]")?;

    caller.write("tree/hosts/web1/app", "#!jinja|yaml\nkernel: {{ grains.kernel }}")?;
    caller.check_output("salt-ssh web1 pillar.get app:kernel", 0, &["Linux"])?;

    caller.write("tree/hosts/web1/app", "#!jinja\n{{ salt['cmd.run']('id') }}")?;
    caller.check_output("! salt-ssh web1 pillar.ls", 0, &["pillar_host_access"]).map(drop)
}
