//! Tests of the declarations and of the excesses. `store/model/src/access/excess_tests.rs` tests
//! which permissions cover an excess.

use super::*;
use crate::function::split_command_line;

fn call(line: &str) -> Invocation {
    let words = split_command_line(line).expect("words");
    Invocation::from_words(&words[0], &words[1..]).expect("a call")
}

/// Returns the explanation of the first excess of a command line on a minion of `kind`.
fn first_excess(line: &str, kind: MinionKind) -> Option<String> {
    let call = call(line);
    let nested = call.nested();
    let calls: Vec<&Invocation> = [&call].into_iter().chain(&nested).collect();

    let mut found = calls.iter().zip(excesses(&calls, kind));
    found.find_map(|(call, excesses)| Some(excesses.first()?.explain(&call.function)))
}

#[test]
fn ordinary_calls_are_declared_for_both_kinds_of_minion() {
    for line in [
        "test.ping",
        "service.restart getty@tty1.service",
        "pkg.install g++ version=4:12.2.0-3~rc1 refresh=True",
        "pkg.install 'pkgs=[vim, {nginx: 1.22.1-9}]'",
        "state.apply web,db.server Test=True saltenv=dev queue=True",
        "state.apply web __healthy_for__=5 'exclude=[{id: a b}]'",
        "file.read '/srv/my file'",
        "event.send deploy/done '{version: 1.5 beta}' by=ci",
        "cmd.run 'systemctl reload nginx' timeout=5 runas=www",
        "git.fetch /srv/app origin",
        "grains.setval roles '[web-1.eu, 80, true]'",
        "mine.send network.ip_addrs cidr=10.0.0.0/8 allow_tgt=web*",
        "saltutil.kill_job 20270101000000000001",
        "sysctl.assign net.ipv4.ip_local_port_range '1024 65000'",
        "sysctl.persist kernel.perf_event_paranoid -1",
        "custom.status",
    ] {
        for kind in [MinionKind::Native, MinionKind::Stock] {
            assert_eq!(first_excess(line, kind), None, "{line}");
        }
    }
}

#[test]
fn a_limited_caller_cannot_choose_the_functions_of_mine_update() {
    for line in ["mine.update 'mine_functions={cmd.run: [id]}'", "mine.update False [test.ping]"] {
        for kind in [MinionKind::Native, MinionKind::Stock] {
            let excess = first_excess(line, kind).expect(line);

            assert!(excess.contains("mine_functions"), "{line}: {excess}");
        }
    }
}

#[test]
fn a_limited_caller_cannot_change_a_grain_that_configures_the_minion() {
    for line in [
        "grains.setval shell echo",
        "grains.setval key=docker.url val=tmp/socket",
        "grains.set test True",
        "grains.append state_runs_disabled highstate",
        "grains.remove state_runs_disabled highstate",
        "grains.delkey minion_blackout",
        "grains.delval os_family",
    ] {
        for kind in [MinionKind::Native, MinionKind::Stock] {
            let excess = first_excess(line, kind).expect(line);

            assert!(excess.contains(r#"the name of a data grain as "key""#), "{line}: {excess}");
        }
    }
}

#[test]
fn an_excess_names_its_function_and_its_parameter() {
    for (line, expected) in [
        ("event.fire_master {} a/b 'preload={cmd: _mine}'", r#""preload" to event.fire_master"#),
        ("event.send a with_pillar=True", r#""with_pillar" to event.send"#),
        ("event.send a __pub_jid=1", r#""__pub_jid" to event.send"#),
        ("state.show_top False base base {}", r#""pillar" to state.show_top"#),
        ("state.apply localconfig=/tmp/minion", r#""localconfig" to state.apply"#),
        ("saltutil.sync_all base True a b False more", r#""*args" to saltutil.sync_all"#),
        ("state.single test.nop x", r#""fun" to state.single"#),
        ("pkg.install sources=[]", r#""sources" to pkg.install"#),
        ("pkg.install pkgs=[/tmp/own.deb]", r#"a word as "pkgs""#),
        ("pkg.install vim,-oDPkg::Pre-Invoke::=id", r#"a word as "name""#),
        ("pip.install 'a, --index-url=b'", r#"a phrase as "pkgs""#),
        ("pip.install 'a @ https://b.example/a.tgz'", r#"a phrase as "pkgs""#),
        ("sysctl.assign kernel.core_pattern '|/tmp/own'", r#"a phrase as "value""#),
        ("git.diff / no_index=True", r#""no_index" to git.diff"#),
        ("git.remote_get /srv/app redact_auth=False", r#""redact_auth" to git.remote_get"#),
        // The bridge of a native minion may pass these calls to Salt.
        ("archive.list /srv/a.rar clean=True", r#""clean" to archive.list"#),
        ("pkg.owner --config=/tmp/own", "a plain path"),
        ("service.enable /tmp/own.service", r#"a word as "name""#),
        ("service.status 'a; id'", r#"a word as "name""#),
        ("grains.setval role 'x\n    - unless: id'", r#"a plain grain as "val""#),
        ("grains.setval role __slot__:salt:test.ping", r#"a plain grain as "val""#),
        ("grains.setval packages '[{vim: [{unless: id}]}]'", r#"a plain grain as "val""#),
        ("grains.set packagesXunless id delimiter=X", r#""delimiter" to grains.set"#),
        ("beacons.add log '[{file: /etc/shadow}]'", r#"a harmless beacon as "beacon_data""#),
        ("beacons.add load '[{beacon_module: load}, {beacon_module: sh}]'", "a harmless beacon"),
        ("test.get_opts", "run test.get_opts without"),
        ("test.opts_pkg", "run test.opts_pkg, which is not built in"),
        ("custom.deploy version=1", r#""version" to custom.deploy, which is not built in"#),
        ("mine.send x mine_function=state.high {}", r#""data" to state.high"#),
        ("schedule.add a function=state.apply 'job_kwargs={pillar: {}}'", r#""pillar" to state"#),
        ("schedule.add a function=cmd.run args=[id]", "a complete nested call"),
        ("schedule.modify a job_args=[id]", r#"a complete nested call as "job_args""#),
        ("mine.send saltutil.kill_job 20270101000000000001", "a complete nested call"),
    ] {
        let message = first_excess(line, MinionKind::Native).expect(line);
        assert!(message.contains(expected), "{line}: {message}");
    }
}

#[test]
fn a_stock_minion_gets_less_where_the_row_says_so() {
    for line in [
        "archive.tar xIf /tmp/program",
        "beacons.add load '[{interval: 5}]'",
        "config.items",
        "file.grep /var/log/app.log -f/etc/shadow",
        "file.grep /var/log/app.log root /etc/shadow",
        "git.add /srv/app 'my file'",
        "git.diff /etc passwd shadow",
        "git.diff /etc paths=passwd,shadow",
        "git.submodule /srv/app foreach",
        "pip.install 'django[bcrypt]>=4,<5'",
        "mine.send service.start nginx",
        "mine.send git.pull cwd=/srv/app opts=--upload-pack=id",
        "schedule.add a function=test.ping hours=1",
    ] {
        assert_eq!(first_excess(line, MinionKind::Native), None, "{line}");
        check_for_stock(&call(line), false).expect_err(line);
    }

    // The state machine has already decided about this excess.
    assert_eq!(check_for_stock(&call("state.apply pillar={} pillar_enc=gpg"), false), Ok(()));
}

#[test]
fn the_end_of_a_long_chain_of_nested_calls_is_an_excess() {
    let link = "{function: schedule.add, job_kwargs: ";
    let chain = format!("{}{{function: test.ping}}{}", link.repeat(30), "}".repeat(30));
    let line = format!("schedule.add a function=schedule.add 'job_kwargs={chain}'");

    let message = first_excess(&line, MinionKind::Native).expect("an excess");

    assert!(message.contains("a complete nested call"), "{message}");
}

#[test]
fn a_call_with_very_many_excesses_needs_full_control_as_a_whole() {
    let keywords: Vec<String> = (0..100).map(|number| format!("k{number}=1")).collect();
    let call = call(&format!("test.ping {}", keywords.join(" ")));

    let found = excesses_of(&call, false, MinionKind::Native);

    assert_eq!((found.len(), found.last()), (EXCESSES_MAX + 1, Some(&Excess::Function)));
}
