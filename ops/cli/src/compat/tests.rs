//! Tests of the command lines of the Salt-compatible programs, and of the page that documents their
//! differences from Salt.

use super::*;
use clap::error::{ContextKind, ContextValue, ErrorKind};

const DIFFERENCES: &str = include_str!("../../../docs/reference/differences-from-salt.md");

fn parse(line: &str) -> Result<clap::ArgMatches, clap::Error> {
    let arguments: Vec<&str> = line.split(' ').collect();
    salt_command_from_path(arguments[0])
        .expect("a Salt command")
        .command()
        .try_get_matches_from(arguments)
}

#[test]
fn a_repeated_option_takes_its_last_value() {
    let matches = parse("salt-ssh --roster-file=a --roster-file=b web-1 test.ping").unwrap();

    assert_eq!(Vec::from_iter(matches.get_raw("roster_file").unwrap()), ["b"]);
    assert!(parse("salt -t 1 -t 2 web-1 test.ping").is_ok());
}

#[test]
fn file_name_selects_the_salt_command() {
    for (argument, expect) in [
        ("/usr/bin/salt", Some(SaltCommand::Salt)),
        ("salt-key", Some(SaltCommand::SaltKey)),
        ("./salt-run", Some(SaltCommand::SaltRun)),
        ("salt-call", Some(SaltCommand::SaltCall)),
        ("saltern", None),
        ("salt-ssh", Some(SaltCommand::SaltSsh)),
        ("salt-cloud", Some(SaltCommand::SaltCloud)),
        ("salt-syndic", None),
        ("", None),
    ] {
        assert_eq!(salt_command_from_path(argument), expect, "{argument}");
    }
}

#[test]
fn clap_definitions_are_valid_and_have_examples() {
    for salt_command in SaltCommand::ALL {
        salt_command.command().debug_assert();
        let help = salt_command.command().render_long_help().to_string();
        assert!(help.contains("Example"), "{} has no example:\n{help}", salt_command.name());
    }
}

/// Checks that the Salt-compatible programs parse the command lines that Salt users commonly type,
/// and reject malformed ones. No command is run.
#[test]
fn common_salt_command_lines_parse_and_invalid_ones_fail() {
    for line in [
        "salt * test.ping",
        "salt * test.ping --out=json --static",
        "salt -s * test.ping",
        "salt * test.ping --out json --out-indent -1",
        "salt -v web-a cmd.run_all uptime",
        "salt -b 1 * test.ping",
        "salt --batch-size 10% --batch-wait 2.5 --failhard * test.ping",
        "salt --summary --async --show-jid -t 30 * test.ping",
        "salt -L web-a,web-b cmd.run uptime cwd=/tmp -l quiet",
        "salt -G os:Debian --subset 3 test.ping --no-color",
        "salt -C G@os:Debian test.ping --hide-timeout",
        "salt -E web-.* test.arg -1 -2.5 --force-color",
        "salt -N web test.ping -c /etc/saltern",
        "salt -S 10.0.0.0/8 test.ping --batch-safe-limit 10 --batch-safe-size 2",
        "salt -P --delimiter % os%Deb.* test.ping",
        "salt -a pam -T --username a --password -b * test.ping",
        "salt --args-separator :: * test.ping,test.echo :: a",
        "salt-key --eauth pam -a web-a",
        "salt-run --external-auth ldap --jid 20261123000630290107 state.orch web",
        "salt -d",
        "salt-run -d",
        "salt-call -t 5 test.ping",
        "salt-call -g",
        "salt-ssh -H",
        "salt-ssh -i -w -L a,b state.apply test=True --max-procs 3 --extra-filerefs salt://a",
        "salt-ssh --roster sshconfig --priv key --user deploy --askpass * -r uptime",
        "salt-cloud -m map -P -H -y",
        "salt-cloud -m map -d",
        "salt-cloud -m map a b",
        "salt-cloud -a stop a b --out=json",
        "salt-key",
        "salt-key -L",
        "salt-key -l pre --out=json",
        "salt-key -l un",
        "salt-key -a web-a -y",
        "salt-key -A -y --include-rejected",
        "salt-key -r web-a --include-accepted",
        "salt-key -d web-a -q -y",
        "salt-key -D",
        "salt-key -F",
        "salt-key -f web-a",
        "salt-run manage.status --out=json",
        "salt-run jobs.lookup_jid 20261123000630290107",
        "salt-run jobs.list_jobs search_function=test.*",
        "salt-run state.event pretty=True count=3",
        "salt-run -l quiet mine.get * network.ip_addrs",
        "salt-call --local test.ping --out=json",
        "salt-call grains.item os -l debug",
    ] {
        parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
    }

    // These lines lack an argument, combine conflicting flags, or have an invalid value.
    for line in [
        "salt *",
        "salt -G -E x test.ping",
        "salt-key -a x -d y",
        "salt-run",
        "salt -b 0 * test.ping",
        "salt-call",
        "salt-call -g os",
        "salt-cloud -d",
        "salt-cloud -p web",
        "salt-cloud -p web a -H",
        "salt-cloud -p web -d a",
        "salt-cloud -m map -H a",
        "salt-cloud -m map -d -H",
        "salt-cloud -m map -Q",
        "salt-cloud -a reboot a",
    ] {
        assert!(parse(line).is_err(), "{line} should have been rejected");
    }
}

#[test]
fn unsupported_salt_flag_is_rejected_with_advice() {
    for (line, flag, expected_advice) in [
        ("salt --return_config=a * test.ping", "--return_config", "a second returner"),
        ("salt -R %cluster test.ping", "-R", "-N"),
        ("salt --saltfile=x * test.ping", "--saltfile", "SALTERN_SERVER"),
        ("salt-ssh --passwd=x * test.ping", "--passwd", "--askpass"),
        ("salt-key --gen-signature", "--gen-signature", "master_finger"),
        ("salt-call --states-dir=x test.ping", "--states-dir", "built into the program"),
    ] {
        let error = parse(line).expect_err(line);
        assert_eq!(error.kind(), ErrorKind::UnknownArgument, "{line}: {error}");
        let Some(ContextValue::String(unknown_flag)) = error.get(ContextKind::InvalidArg) else {
            panic!("{line}: {error}")
        };

        let salt_command = salt_command_from_path(line.split(' ').next().expect("a word"))
            .expect("a Salt command");
        let refused = find_unsupported_flag(salt_command, unknown_flag)
            .unwrap_or_else(|| panic!("{line}: {unknown_flag} is not known"));
        assert!(
            refused.flags.contains(&flag) && refused.instead.contains(expected_advice),
            "{line}: {refused:?}"
        );
    }
}

/// Each Salt-compatible program has a list of Salt flags that it refuses. Checks that none of them
/// is also a flag that its parser accepts.
#[test]
fn no_flag_is_both_supported_and_listed_as_unsupported() {
    for salt_command in SaltCommand::ALL {
        let command = salt_command.command();

        // Collect every short and long spelling that the parser accepts.
        let mut supported: Vec<String> = vec!["-h".into(), "--help".into(), "--version".into()];
        for argument in command.get_arguments() {
            supported.extend(
                argument
                    .get_short_and_visible_aliases()
                    .unwrap_or_default()
                    .iter()
                    .map(|c| format!("-{c}")),
            );

            supported.extend(
                argument
                    .get_long_and_visible_aliases()
                    .unwrap_or_default()
                    .iter()
                    .map(|c| format!("--{c}")),
            );
        }

        for flag in salt_command.unsupported_flags().iter().flat_map(|refused| refused.flags) {
            assert!(
                !supported.contains(&(*flag).to_owned()),
                "{} both supports {flag} and lists it as unsupported",
                salt_command.name()
            );
        }
    }
}

/// Checks that `differences-from-salt.md` lists exactly the flags that the programs reject as
/// unsupported, with the same advice.
#[test]
fn differences_page_lists_exactly_the_unsupported_flags() {
    // Parse the page's table rows of the form ``| `PROGRAM FLAGS` | ADVICE |``. Rows whose first
    // cell has no flag are skipped.
    let listed: Vec<(String, String)> = DIFFERENCES
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.strip_suffix(" |"))
        .filter_map(|line| line.split_once("` | "))
        .filter(|(program, _)| program.starts_with('-') || program.contains(" -"))
        .map(|(flags, instead)| (flags.to_owned(), instead.to_owned()))
        .collect();

    // Build the same rows from the code. The name `all` stands for flags that every program
    // refuses.
    let mut expected = Vec::new();
    for (name, refused) in SaltCommand::ALL
        .iter()
        .map(|command| (command.name(), command.unsupported_flags()))
        .chain([("all", REFUSED_BY_ALL)])
    {
        expected.extend(
            refused.iter().map(|entry| {
                (format!("{name} {}", entry.flags.join(" ")), entry.instead.to_owned())
            }),
        );
    }

    for row in &expected {
        assert!(
            listed.contains(row),
            "differences-from-salt.md lacks: | `{}` | {} |",
            row.0,
            row.1
        );
    }

    for row in &listed {
        assert!(
            expected.contains(row),
            "differences-from-salt.md lists a row that is not in the code: {row:?}"
        );
    }
}

/// Returns the command `line` with flags added for `defaults`. Panics if `program` rejects it.
fn completed(program: SaltCommand, line: &str, defaults: &saltern_wire::Value) -> String {
    let words: Vec<OsString> = line.split(' ').map(Into::into).collect();
    let defaults = defaults.as_object().expect("a mapping");
    let words = options::with_defaults(&program.command(), &words, defaults).expect("valid");

    program.command().try_get_matches_from(&words).expect("the command takes the flags");
    words.iter().map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_command_obeys_every_value_of_every_default() {
    use saltern_wire::cli_defaults::{OPTIONS, Values};

    for &(name, flag, values) in OPTIONS {
        let values: Vec<saltern_wire::Value> = match values {
            Values::Switch(meaning) => vec![meaning.into()],
            Values::Integer(min, max) => vec![min.into(), max.into()],
            Values::Seconds => vec![0.5.into()],
            Values::BatchSize => vec![3.into(), "10%".into()],
            Values::OneOf(words) => words.split(' ').map(Into::into).collect(),
        };

        for value in values {
            let defaults = serde_json::json!({ name: value });
            let lines = [SaltCommand::Salt, SaltCommand::SaltRun, SaltCommand::SaltCall]
                .map(|program| completed(program, "program a.b c.d", &defaults));
            assert!(lines.concat().contains(&format!("--{flag}")), "{defaults}");
        }
    }
}

#[test]
fn a_flag_overrides_its_default() {
    let defaults = serde_json::json!({"timeout": 30, "show_timeout": false, "batch_safe_limit": 9});

    let line = completed(SaltCommand::Salt, "salt -t 2 --show-timeout * test.ping", &defaults);

    assert_eq!(line, "salt --batch-safe-limit=9 -t 2 --show-timeout * test.ping");
}
