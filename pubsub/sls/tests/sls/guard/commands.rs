//! Checks what a foreign value may do to a command line, a function or a template.

use super::{assert_as_in_salt, assert_refused, compile};
use proptest::prelude::*;
use serde_json::json;
use std::process::Command;

/// Returns a state that runs `command`, in which `X` and `Q` print the value plainly and quoted.
fn running(command: &str) -> String {
    let command = command.replace('X', "{{ x }}").replace('Q', "{{ x | quote }}");
    format!(
        "{{% set command %}}{command}{{% endset %}}a:\n  cmd.run:\n    - name: {{{{ command | json }}}}"
    )
}

#[test]
fn a_value_that_stays_one_word_is_allowed() {
    for (command, x) in [
        ("echo X > /etc/version", "1.5.0~rc1"),
        ("apt-get install nginx=X", "1:1.2+b1"),
        ("ip addr add X dev eth0", "fe80::1%eth0/64"),
        ("join --servers=X", "a,b"),
        ("echo Q | logger", "it's $(id); `id` * \"\n"),
        ("echo 'got X'", "a b; $(id)"),
        ("echo \"$(date) X\" 2>&1", "disk is full; really"),
        ("rm -- Q", "-rf"),
        ("A=Q env", "a b"),
        ("/opt/X/bin/migrate", "1.5"),
        ("sudo -u X id", "www"),
        ("timeout X sleep 9", "5"),
        ("su - app -c 'deploy X'", "1.5"),
        ("ssh X uptime", "web-5"),
        ("command -v X", "nginx"),
        ("nodetool -h X status", "web-5"),
        ("awk -v a=Q '{print a}'", "a b"),
        ("python3 app.py -c Q", "a b"),
        ("echo deploy X | sh", "1.5"),
        ("sh -c 'echo \"$1\"' sh Q", "a; id"),
        ("cat > /etc/key <<'EOF'\nX\nEOF\nsync", "a $b\nc"),
        ("for host in X; do ping $host; done", "web-5"),
        ("# don't\necho Q", "a b"),
        ("echo $((X + 1)) ${HOME}/X", "2"),
    ] {
        assert_as_in_salt(&running(command), &x.into());
    }
}

#[test]
fn a_value_that_leaves_its_word_is_refused() {
    for (command, x, reason) in [
        ("echo X", "1.5.0 beta", "adds a word"),
        ("echo X", "a;id", "adds a command"),
        ("echo X", "a\nid", "adds a command"),
        ("echo X", "a>/etc/passwd", "adds a command"),
        ("echo X && check", "#", "adds a command"),
        ("echo a # X", "\nid", "adds a command"),
        ("echo X", "$(id)", "adds an expansion"),
        ("echo \"X\"", "`id`", "adds an expansion"),
        ("echo \"Q\"", "$HOME", "adds an expansion"),
        ("rm /srv/X", "*", "adds an expansion"),
        ("rm X", "~root", "adds an expansion"),
        ("echo {a,X}", "b,c", "adds an expansion"),
        ("echo $X", "SECRET", "adds an expansion"),
        ("echo $((X))", "a", "adds an expansion"),
        ("echo 'X'", "a';id;'", "adds a command"),
        ("echo 'X' b", "a'", "changes the quoting"),
        ("echo X b", "a\\", "changes the quoting"),
        ("echo $'X'", "\\';id", "changes the quoting"),
        ("echo \"$(case a in a) echo X;; esac)\"", "a b", "changes the quoting"),
        ("rm Q", "-rf", "adds an option"),
        ("rm \"X\"", "-rf", "adds an option"),
        ("X", "reboot", "chooses a program"),
        ("cd /srv && A=1 Q now", "reboot", "chooses a program"),
        ("if true; then X; fi", "reboot", "chooses a program"),
        ("echo $(X) `X`", "reboot", "chooses a program"),
        ("/usr/bin/X", "reboot", "chooses a program"),
        ("/opt/X/bin/app", "../tmp", "chooses a program"),
        ("PATH=X ls", "/tmp", "chooses a program"),
        ("sudo -u www nice -n 5 X", "reboot", "chooses a program"),
        ("bash X", "/tmp/a", "chooses a program"),
        ("sh -c Q", "reboot", "chooses a program"),
        ("su - app -c 'deploy X'", "1;id", "adds a command"),
        ("ssh -p 22 db echo Q", "a;id", "adds a command"),
        ("sh -ce 'cd /srv/X/app'", ".;id;", "adds a command"),
        ("docker exec a sh -c 'deploy X'", "a;id", "adds a command"),
        ("echo 'deploy X' | sudo sh", "a;id", "would be run as code"),
        ("ssh db <<'EOF'\ndeploy X\nEOF", "a;id", "would be run as code"),
        ("awk -v n=1 '/X/'", "/;BEGIN{system(1)};/", "would be run as code"),
        ("[[ Q -gt 1 ]]", "a[$(id)]", "would be run as code"),
        ("eval echo Q", "a;id", "adds a command"),
        ("bash -o pipefail X", "/tmp/a", "chooses a program"),
        ("python3 -W ignore -c 'print(X)'", "exit()", "would be run as code"),
        ("cat <<EOF\nX\nEOF", "$(id)", "adds an expansion"),
        ("cat <<'EOF'\nX\nEOF", "a\nEOF\nid", "adds a command"),
    ] {
        assert_refused(&running(command), &x.into(), reason);
    }
}

#[test]
fn a_value_cannot_leave_a_here_document() {
    for (command, x, reason) in [
        ("cat <<EOF\nip=$(echo X)\nEOF", "a\nid", "adds an expansion"),
        ("cat <<EOF\nip=$(echo \\\n X)\nEOF", "a;id", "adds an expansion"),
        ("cat <<EOF\n${aX}\nEOF", "SECRET", "adds an expansion"),
        ("cat <<'EOF'\nX\nEOF", "a\nE\0OF\nid", "has a zero byte"),
        ("cat <<'EOF'\nX\nEOF", "a\rEOF\rid", "adds a command"),
        ("v=$(cat <<'EOF'\nX\nEOF\n)", "a\nEOF)\nid", "adds a command"),
        ("v=$(cat <<'EOF'\na\nEOF)\necho X", "a;id", "changes the quoting"),
        ("cat <<'EOF'\n\tEOF\necho Q\nEOF", "a\nEOF\nid", "changes the quoting"),
        ("a[1<<2]=b\necho X", "a;id", "changes the quoting"),
    ] {
        assert_refused(&running(command), &x.into(), reason);
    }
}

#[test]
fn a_here_document_may_hold_foreign_sentences() {
    for command in [
        "cat <<EOF\n${HOME}: X\nEOF",
        "cat <<-EOF\n\tX\n\tEOF\necho Q",
        "cat <<'EOF'\n$(date) X\nEOF",
    ] {
        assert_as_in_salt(&running(command), &"it's full; see EOF\r\n(really)".into());
    }
}

#[test]
fn a_line_that_runs_unseen_text_takes_only_plain_words() {
    for command in [
        "sh -c 'bash -s' <<EOF\necho X\nEOF",
        "ssh db 'cd /; bash -s' <<EOF\necho X\nEOF",
        "bash -euo pipefail <<EOF\necho X\nEOF",
        "bash +x -es a <<EOF\necho X\nEOF",
        "bash /dev/stdin <<EOF\necho X\nEOF",
        "bash $options <<EOF\necho X\nEOF",
        "sudo -iu app <<EOF\necho X\nEOF",
        "chroot /mnt <<EOF\necho X\nEOF",
        "chroot $options /mnt <<EOF\necho X\nEOF",
        "ssh $options db <<EOF\necho X\nEOF",
        "ssh \"${options[@]}\" db <<EOF\necho X\nEOF",
        "echo Q | sshpass -e ssh -p 22 \"$@\" db",
        "runuser -l app <<EOF\necho X\nEOF",
        "source <(echo echo Q)",
        "eval \"$(echo echo Q)\"",
        "v=Q; sh -c \"echo $v\"",
        "sh -c 'eval echo $1' sh Q",
        "su app --command='echo X'",
    ] {
        assert_refused(&running(command), &"a;id".into(), "would be run as code");
        assert_as_in_salt(&running(command), &"web-5".into());
    }
}

#[test]
fn code_takes_only_plain_words_however_it_is_written() {
    for command in [
        "perl -e'print \"X\"'",
        "perl -e 1 -E 'say \"X\"'",
        "node --eval='f(\"X\")'",
        "node -pe 'f(\"X\")'",
        "(( 5 > Q ))",
        "[[ -n a && 5 -gt Q ]]",
    ] {
        assert_refused(&running(command), &"a[$(id)]".into(), "would be run as code");
        assert_as_in_salt(&running(command), &"5".into());
    }
}

#[test]
fn a_shell_is_recognised_however_it_is_started() {
    for state in [
        running("trap \"rm -f ./X\" 0"),
        running("bash -c -euo pipefail 'echo X'"),
        running("docker exec a su -c 'echo X'"),
        "a: {cmd.run: [name: 'cd /;bash', stdin: 'echo {{ x }}']}".into(),
        "a: {module.run: [cmd.run: [cmd: [bash], stdin: 'echo {{ x }}']]}".into(),
        r##"a: {file.managed: [contents: ["#!/bin/sh\t-e", 'echo {{ x }}']]}"##.into(),
    ] {
        assert_refused(&state, &"a;id".into(), "adds a command");
    }
}

#[test]
fn quoted_text_passes_in_ordinary_commands() {
    for command in [
        "bash -euo pipefail deploy.sh Q",
        "bash \"$HOME/deploy.sh\" Q",
        "sudo -iu app logger Q",
        "useradd -c Q -s /bin/bash bob",
        "apt-get install sudo && echo 'now use bash' Q",
        "trap 'rm -f \"$file\"' 0; . /etc/profile; echo Q",
        "[[ $# -gt 0 && -n Q ]] && grep -v Q log",
        "ssh db uptime | grep Q",
        "ssh \"$host\" uptime | grep Q",
        "ssh $user@$host uptime | grep Q",
        "python3 -u app.py --name Q",
        "perl -ne 'print' Q",
    ] {
        assert_as_in_salt(&running(command), &"it's $(full); really".into());
    }
}

#[test]
fn a_value_of_another_type_adds_nothing_either() {
    assert_refused(&running("kill X"), &json!(-1), "adds an option");
    assert_refused(&running("echo X"), &json!(["a", "b"]), "adds an expansion");
    assert_refused(&running("echo X"), &json!([1, 2]), "adds an expansion");
    assert_as_in_salt(&running("kill X"), &json!(42));
}

#[test]
fn every_argument_that_is_run_is_checked() {
    for (state, x, reason) in [
        ("echo {{ x }}: cmd.run", "a;id", "adds a command"),
        ("a: {cmd.run: [names: [id, 'echo {{ x }}']]}", "a;id", "adds a command"),
        ("a: cmd.run\nextend: {a: {cmd: [name: 'echo {{ x }}']}}", "a;id", "adds a command"),
        ("a: {test.nop: [unless: 'test -e {{ x }}']}", "a;id", "adds a command"),
        (
            "a: {test.nop: [onlyif: [{fun: cmd.run, args: ['ls {{ x }}']}]]}",
            "a;id",
            "adds a command",
        ),
        ("a: {cmd.script: [source: 'salt://a', args: '{{ x }}']}", "a b", "adds a word"),
        ("a: {cmd.script: [source: 'https://{{ x }}/a']}", "evil", "chooses a program"),
        ("a: {cmd.run: [undo: 'rm {{ x }}']}", "a;id", "adds a command"),
        ("a: {cmd.run: [stateful: [test_name: 'echo {{ x }}']]}", "a;id", "adds a command"),
        ("a: {cmd.run: [shell: {{ x }}]}", "/tmp/a", "chooses a program"),
        ("a: {cmd.run: [env: [LD_PRELOAD: {{ x }}]]}", "/tmp/a", "chooses a program"),
        ("a: {cmd.run: [env: {{ x }}]}", "{A: b}", "chooses a program"),
        ("a: {cron.present: [name: \"echo '{{ x }}'\"]}", "a%b", "adds a command"),
        ("a: {module.run: [cmd.run: ['ls {{ x }}']]}", "a;id", "adds a command"),
        (
            "a: {module.run: [mine.update: [mine_functions: {cmd.run: ['ls {{ x }}']}]]}",
            "a;id",
            "adds a command",
        ),
        (
            "a: {module.run: [name: cmd.run, cmd: 'ls {{ x }}', kwarg: {cmd: a}]}",
            "a;id",
            "adds a command",
        ),
        (
            "a: {test.nop: [unless: [{fun: cmd.run, arg: [a], args: ['ls {{ x }}']}]]}",
            "a;id",
            "adds a command",
        ),
        ("a: {module.run: [name: cmd.run, cmd: 'ls {{ x }}']}", "a;id", "adds a command"),
        (
            "a: {schedule.present: [function: cmd.run, args: [a], job_args: ['ls {{ x }}']]}",
            "a;id",
            "adds a command",
        ),
        (
            "a: {schedule.present: [function: cmd.run, job_args: ['ls {{ x }}']]}",
            "a;id",
            "adds a command",
        ),
        (
            "a: {salt.function: [name: state.single, arg: [cmd.run, 'ls {{ x }}']]}",
            "a;id",
            "adds a command",
        ),
        (
            "a: {module.run: [name: publish.publish, tgt: b, m_fun: cmd.run, arg: ['ls {{ x }}']]}",
            "a;id",
            "adds a command",
        ),
        ("a: {salt.function: [name: cmd.run, arg: ['cmd=ls {{ x }}']]}", "a;id", "adds a command"),
        ("a: {salt.function: [name: test.arg, arg: [{{ x }}]]}", "a=b", "would add an argument"),
        (
            "a: {salt.runner: [name: survey.hash, arg: [b, cmd.run, 'ls {{ x }}']]}",
            "a;id",
            "adds a command",
        ),
        (
            "a: {salt.runner: [name: salt.execute, arg: [b, test.arg, [{{ x }}]]]}",
            "a=b",
            "would add an argument",
        ),
        (
            "a: {module.run: [saltutil.runner: [a.b, arg: ['{{ x }}']]]}",
            "tgt=*",
            "would add an argument",
        ),
        ("a: {loop.until: [name: cmd.run, m_args: ['ls {{ x }}']]}", "a;id", "adds a command"),
        ("a: {loop.until: [name: test.ping, condition: 'm_ret == {{ x }}']}", "f()", "as code"),
        ("a: {loop.until_no_eval: [compare_operator: {{ x }}]}", "cmd.run", "chooses a function"),
        ("a: {module.run: [chroot.call: [/a, cmd.run, 'ls {{ x }}']]}", "a;id", "adds a command"),
        ("a: {module.run: [test.try: [cmd.run, cmd: 'ls {{ x }}']]}", "a;id", "adds a command"),
        (
            "a: {salt.runner: [name: ssh.cmd, arg: [b, cmd.run, [], 5, a, {cmd: 'ls {{ x }}'}]]}",
            "a;id",
            "adds a command",
        ),
        ("a: {module.mod_watch: [cmd.run: ['ls {{ x }}']]}", "a;id", "adds a command"),
        (
            "a: {module.run: [state.high: [data: {b: {c.d: [names: [e: [unless: 'ls {{x}}']]]}}]]}",
            "a;id",
            "adds a command",
        ),
        (
            "a: {module.run: [state.high: [data: {extend: {b: {c: [unless: 'ls {{ x }}']}}}]]}",
            "a;id",
            "adds a command",
        ),
        ("a: {file.absent: [names: [{{ x }}]]}", "{b: [name: /etc]}", "would add an argument"),
        ("a: {salt.state: [pillar: '{{ x }}']}", "{a: b}", "is not a mapping named"),
        ("a: {{ x }}", "cmd.run", "chooses a function"),
        ("a: {'service.{{ x }}': []}", "dead", "chooses a function"),
        ("a: {service: [{{ x }}]}", "dead", "chooses a function"),
        ("a: {module.run: [name: {{ x }}]}", "system.reboot", "chooses a function"),
        ("a: {module.run: [{{ x }}: []]}", "system.reboot", "chooses a function"),
        ("a: {module.run: [mine.update: [false, ['{{ x }}']]]}", "a.b", "chooses a function"),
        ("a: {test.nop: [value: '{{ x }}']}", "__slot__:salt:cmd.run(id)", "chooses a function"),
        ("a: {file.managed: [template: jinja, contents: '{{ x }}']}", "{{ pillar }}", "as code"),
        ("a: {cmd.run: [name: sh, stdin: 'echo {{ x }}']}", "a;id", "adds a command"),
        ("a: {file.managed: [contents: ['#!/bin/sh', 'echo {{ x }}']]}", "a;id", "adds a command"),
        ("a: {module.run: [cmd.script: ['salt://a', v: '{{ x }}']]}", "a;id", "as code"),
        ("{{ x }}: [b]", "include", "has a special meaning"),
    ] {
        assert_refused(state, &x.into(), reason);
    }
}

#[test]
fn with_a_template_engine_any_argument_may_be_rendered() {
    for call in [
        "archive.gzip: ['{{ x }}', jinja]",
        "archive.gunzip: [gzipfile: '{{ x }}', template: mako]",
        "archive.tar: [cf, '{{ x }}', template: jinja]",
        "archive.zip: [/a, ['{{ x }}'], template: jinja]",
        "archive.unzip: [/a, /b, excludes: '{{ x }}', template: jinja]",
        "custom.function: [anything: '{{ x }}', template: jinja]",
    ] {
        let state = format!("a: {{module.run: [{call}]}}");

        assert_refused(&state, &"/{{ 1 }}".into(), "would be run as code");
        assert_as_in_salt(&state, &"/srv/a".into());
    }
}

#[test]
fn a_value_in_the_arg_of_a_peer_call_may_become_only_a_number_or_a_boolean() {
    let publishing = |arg: &str| {
        format!("a: {{module.run: [publish.publish: [b, test.arg, {{{{ {arg} | json }}}}]]}}")
    };

    for (arg, x) in [("x", "a b"), ("[x]", "007"), ("['a=' ~ x]", "off")] {
        assert_as_in_salt(&publishing(arg), &x.into());
    }
    for (arg, x, reason) in [
        ("[x]", r#""\x2e\x2e""#, "a second time"),
        ("x", "[a, b]", "a second time"),
        ("['a=' ~ x]", "None", "a second time"),
        ("[x]", "runas=root", "would add an argument"),
    ] {
        assert_refused(&publishing(arg), &x.into(), reason);
    }
}

/// Returns `state` with a slot that reads the mine in place of `SLOT`.
fn with_mine_slot(state: &str) -> String {
    state.replace("SLOT", "'__slot__:salt:mine.get(a, b).a'")
}

#[test]
fn a_slot_for_the_mine_is_refused_where_a_printed_value_could_be() {
    for state in [
        "a: {cmd.run: [name: SLOT]}",
        "a: {cmd.script: [args: [SLOT]]}",
        "a: {cmd.run: [shell: SLOT]}",
        "a: {cmd.run: [stateful: SLOT]}",
        "a: {cmd.run: [env: SLOT]}",
        "a: {cmd.run: [env: [LD_PRELOAD: SLOT]]}",
        "a: {cmd.run: [name: sh, stdin: SLOT]}",
        "a: {test.nop: [onlyif: [{fun: cmd.run, args: [SLOT]}]]}",
        "a: {module.run: [name: SLOT]}",
        "a: {module.run: [cmd.run: [SLOT]]}",
        "a: {file.managed: [template: jinja, contents: SLOT]}",
        "a: {salt.function: [name: test.arg, arg: [SLOT]]}",
        "a: {salt.function: [name: cmd.run, kwarg: SLOT]}",
        "a: {loop.until: [name: cmd.run, m_kwargs: SLOT]}",
        "a: {salt.state: [pillar: {address: SLOT}]}",
        "a: {file.managed: [template: jinja, context: {address: SLOT}]}",
        "a: {file.managed: [contents: ['#!/bin/sh', SLOT]]}",
    ] {
        let error = compile(&with_mine_slot(state), &json!(1)).expect_err(state);

        assert!(error.contains("from the mine is a slot"), "{state}: {error}");
        assert!(error.contains("call the function in Jinja"), "{state}: {error}");
    }
}

#[test]
fn a_slot_for_the_mine_is_allowed_as_data() {
    for state in [
        "a: {host.present: [name: SLOT, ip: SLOT]}",
        "a: {pkg.installed: [name: SLOT]}",
        "a: {file.managed: [contents: SLOT]}",
        "a: {cmd.run: [name: cat, stdin: SLOT, env: [ADDRESS: SLOT]]}",
        "a: {test.nop: [onlyif: [{fun: file.file_exists, args: [SLOT]}]]}",
        "a: {module.run: [hosts.add_host: [SLOT, db]]}",
    ] {
        assert_as_in_salt(&with_mine_slot(state), &json!(1));
    }
}

#[test]
fn arguments_that_are_data_may_hold_anything() {
    for state in [
        "a: {cmd.run: [stdin: {{ x | json }}, env: {TEXT: {{ x | json }} }]}",
        "a: {file.managed: [template: jinja, context: {text: {{ x | json }} }]}",
        "a: {file.managed: [template: jinja, text_variable: {{ x | json }}]}",
        "a: {lxc.present: [template: debian, note: {{ x | json }}]}",
        "a: {file.managed: [contents: {{ x | json }}]}",
        "a: {event.send: [cmd: {{ x | json }}]}",
        "{{ x | json }}: {test.nop: []}",
    ] {
        assert_as_in_salt(state, &json!("-a; $(id) {{ 1 }}\nb: c"));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// The real shell must see the author's three arguments, whenever the guard allows a value.
    #[test]
    fn the_shell_finds_no_further_word_in_an_allowed_value(
        x in r#"(a|b| |'|"|\\|\$|`|\*|;|\n|#|~|\{|,|\}|=|'"'"'|\(|\)){1,5}"#,
        middle in "X|Q|'X'|\"X\"|cX|\"cQ\"|X'c'",
    ) {
        let states = compile(&running(&format!("printf '%s\\0' first {middle} last")), &x.clone().into());
        if let Ok(states) = states {
            let output = Command::new("sh").args(["-c", states[0]["name"].as_str().unwrap()]).output().unwrap();
            let words: Vec<&[u8]> = output.stdout.split(|byte| *byte == 0).collect();

            // A line break after a backslash is no word at all.
            let has_vanished = words.len() == 3 && x.replace("\\\n", "").is_empty();
            prop_assert!(output.stderr.is_empty() && (words.len() == 4 || has_vanished), "{words:?}");
            prop_assert!(!words[1].contains(&b'/'), "{words:?}");
        } else {
            prop_assert_ne!(middle, "Q");
        }
    }
}
