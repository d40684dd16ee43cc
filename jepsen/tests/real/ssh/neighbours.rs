//! The mine and `publish.*` among the hosts of a roster, the preparation of a host, and the shapes
//! of results that scripts for Salt's `salt-ssh` read.

use super::caller::Caller;
use crate::support::ssh_host;
use saltern_lab::ssh::{SshHost, System};
use serde_json::{Value, json};

/// The exit code of `salt-ssh` if a host has failed.
const FAILED: i32 = 20;

/// Starts one machine that the roster lists as `web1` and as `db1`, with these changes. Each id has
/// a directory of its own. The host `dead` does not answer.
fn start(web: Value, mut db: Value) -> anyhow::Result<(SshHost, Caller)> {
    let host = ssh_host::start("web1", System::Debian)?;
    db["thin_dir"] = "/var/lib/db1".into();
    let entries = [("web1", web), ("db1", db), ("dead", json!({"port": 1}))];
    let roster = entries.map(|(id, changes)| host.access.roster_with(id, changes));
    let caller = Caller::new(&roster.concat())?;
    Ok((host, caller))
}

/// Runs `words` on `web1`, and returns its result. Fails unless the command exits with `code` and
/// prints each of `parts`.
fn value_of(caller: &Caller, words: &str, code: i32, parts: &[&str]) -> anyhow::Result<Value> {
    let output = caller.check_output(&format!("salt-ssh --out json web1 {words}"), code, parts)?;
    Ok(serde_json::from_str::<Value>(&output)?["web1"].take())
}

/// Evaluates the Jinja `expression` on `web1`, like [`value_of`].
fn evaluate(caller: &Caller, expression: &str, code: i32, parts: &[&str]) -> anyhow::Result<Value> {
    caller.write("salt/value.sls", &format!("value: {{{{ {expression} | json }}}}\n"))?;
    let rendered = value_of(caller, "slsutil.renderer salt://value.sls", code, parts)?;
    Ok(rendered["value"].clone())
}

#[test]
fn a_template_reads_the_mine_functions_of_the_roster_the_pillar_and_the_master()
-> anyhow::Result<()> {
    let alias = |text: &str| json!({"mine_function": "test.echo", "text": text});
    let mut closed = alias("closed");
    closed["allow_tgt"] = "db*".into();
    let in_roster = json!({"mine_functions": {"a": alias("roster"), "closed": closed}});
    let (_host, caller) = start(json!({}), in_roster)?;
    let in_pillar = json!({"mine_functions": {"a": alias("pillar"), "b": alias("pillar")}});
    caller.write("pillar/top.sls", "base: {db1: [mine]}\n")?;
    caller.write("pillar/mine.sls", &in_pillar.to_string())?;
    let in_master = json!({"b": alias("master"), "c": alias("master")});
    caller.write("etc/master.d/mine.conf", &format!("mine_functions: {in_master}\n"))?;

    let warning = "Error executing mine func c on dead";
    let mine = evaluate(&caller, "salt['mine.get']('*', 'a,b,c,closed')", 0, &[warning])?;

    let expected = json!({
        "a": {"db1": "roster"},
        "b": {"db1": "pillar", "web1": "master"},
        "c": {"db1": "master", "web1": "master"},
    });
    assert_eq!(mine, expected);
    Ok(())
}

#[test]
fn only_the_operator_reads_a_function_that_is_not_in_the_mine() -> anyhow::Result<()> {
    let (_host, caller) = start(json!({}), json!({}))?;

    assert_eq!(value_of(&caller, "mine.get db1 test.ping", 0, &[])?, json!({"db1": true}));

    let refusal = "add test.ping to `mine_functions` of db1";
    evaluate(&caller, "salt['mine.get']('db1', 'test.ping')", FAILED, &[refusal]).map(drop)
}

#[test]
fn a_wipe_covers_the_hosts_that_were_asked() -> anyhow::Result<()> {
    let listed = json!({"mine_functions": {"test.ping": []}});
    let (host, caller) = start(listed.clone(), listed)?;
    caller.write("salt/value.sls", "value: {{ salt['mine.get']('*', 'test.ping') | json }}\n")?;

    let rendered = value_of(&caller, "slsutil.renderer salt://value.sls --wipe", 0, &[])?;

    assert_eq!(rendered["value"], json!({"db1": true, "web1": true}));
    assert!(!host.path("/var/lib/saltern/ssh").exists() && !host.path("/var/lib/db1").exists());
    Ok(())
}

#[test]
fn a_typed_publish_calls_any_host_and_fails_if_one_does() -> anyhow::Result<()> {
    let (_host, caller) = start(json!({}), json!({}))?;

    let full = value_of(&caller, "publish.full_data db1 test.echo arg=sprats", 0, &[])?;
    assert_eq!([&full["db1"]["ret"], &full["db1"]["return"]], ["sprats"; 2]);

    let values = value_of(&caller, "publish.publish 'd*' test.ping", FAILED, &[])?;
    assert!(values["db1"] == true && values["dead"].is_string(), "{values}");

    assert_eq!(value_of(&caller, "publish.publish db1 publish.publish", FAILED, &[])?, json!({}));
    Ok(())
}

#[test]
fn a_template_publishes_only_what_peer_allows() -> anyhow::Result<()> {
    let (_host, caller) = start(json!({}), json!({}))?;
    let ping = "salt['publish.publish']('db1', 'test.ping', ssh_minions=True)";
    evaluate(&caller, ping, FAILED, &["allow it under `peer` in the file `master`"])?;

    caller.write("etc/master.d/peer.conf", "peer: {web1: [{db1: [test.ping]}]}\n")?;
    assert_eq!(evaluate(&caller, ping, 0, &[])?, json!({"db1": true}));

    let wider = "salt['publish.publish']('*', 'test.ping')";
    evaluate(&caller, wider, FAILED, &["narrow the target"]).map(drop)
}

#[test]
fn the_pre_flight_script_runs_once_and_the_hook_every_time() -> anyhow::Result<()> {
    let keys = json!({
        "ssh_pre_hook": "echo hook >> /var/tmp/log",
        "ssh_pre_flight": "prepare.sh",
        "ssh_pre_flight_args": "'a; b' c",
    });
    let (_host, caller) = start(keys, json!({}))?;
    caller.write("prepare.sh", "echo \"$1\" >> /var/tmp/log\n")?;

    caller.run("salt-ssh web1 test.ping")?;
    assert_eq!(value_of(&caller, "cmd.run 'cat /var/tmp/log'", 0, &[])?, "hook\na; b\nhook");

    caller.write("prepare.sh", "exit 2\n")?;
    assert_eq!(value_of(&caller, "test.ping --pre-flight", FAILED, &[])?["retcode"], 2);
    Ok(())
}

#[test]
fn commands_get_the_path_and_the_umask_of_the_roster() -> anyhow::Result<()> {
    let (_host, caller) =
        start(json!({"set_path": "/opt/$LOGNAME", "cmd_umask": 0o27}), json!({}))?;

    let output = value_of(&caller, "cmd.run 'echo ${PATH%%:*} $(umask)'", 0, &[])?;

    assert_eq!(output, "/opt/root 0027");
    Ok(())
}

#[test]
fn failures_have_the_shapes_and_the_opening_words_of_salt() -> anyhow::Result<()> {
    let (_host, caller) = start(json!({}), json!({}))?;
    assert_eq!(value_of(&caller, "cmd.script salt://absent", FAILED, &[])?["cache_error"], true);

    for (text, opening) in [
        ("{{ abc }}", "Rendering SLS 'base:a' failed: Jinja variable 'abc' is undefined;"),
        (
            "{{ salt['disk.usage']('c') }}",
            "Rendering SLS 'base:a' failed: Problem running salt function in Jinja template: Error \
             running 'disk.usage': Invalid flag passed to disk.usage",
        ),
        ("extend: {x: {file: [name: /x]}}", "Cannot extend ID 'x' in 'base:a'"),
        (
            "x: {test.nop: [require_in: [file.managed: b]]}",
            "Invalid requisite in require: file.managed for b",
        ),
    ] {
        caller.write("salt/a.sls", text)?;
        let errors = value_of(&caller, "state.apply a", FAILED, &[])?;
        assert!(errors[0].as_str().is_some_and(|first| first.starts_with(opening)), "{errors}");
    }

    caller.write("pillar/top.sls", "base: {'*': [broken]}\n")?;
    caller.write("pillar/broken.sls", "a: {{ abc }}\n")?;
    let errors = value_of(&caller, "state.apply a", FAILED, &["Rendering SLS 'broken' failed."])?;
    assert_eq!(errors[0], "Pillar failed to render with the following messages:");
    Ok(())
}
