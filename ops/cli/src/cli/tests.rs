//! Tests of the `saltern` command line: which arguments are accepted or rejected, the help text of
//! each command, and the exit code of each error.

use super::*;
use clap::CommandFactory;
use clap::error::ErrorKind;

fn parse(line: &str) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(std::iter::once("saltern").chain(line.split(' ')))
}

#[test]
fn clap_definition_is_valid() {
    Cli::command().debug_assert();
}

#[test]
fn valid_command_lines_parse() {
    for line in [
        "key list",
        "key list --state unaccepted -o table",
        "key accept web-*",
        "key accept --all",
        "key accept --fingerprint 4f1c09aa --include-decided",
        "key accept web-a --fingerprint 4f1c09aa",
        "key reject --all -y",
        "key delete web-a --yes",
        "key show *",
        "run * test.ping",
        "run * test.ping --out=json --static",
        "run -L web-a,web-b cmd.run uptime timeout=5 -t 30",
        "run -G os:Debian test.ping -v --summary",
        "run -E web-(a|b) test.ping --async --show-jid",
        "run * test.arg -1 -2.5",
        "run * cmd.run -- -l",
        "run * test.ping --queue 7d",
        "run * test.ping --queue 90s --request-id 07070707070707070707070707070707",
        "job list --limit 5 --before 20261123000630290107",
        "job list --active",
        "job show 20261123000630290107",
        "job why 20261123000630290107 web-a",
        "job kill 20261123000630290107",
        "job give-up 20261123000630290107 web-1 web-2 --yes",
        "job pause 20261123000630290107",
        "job resume 20261123000630290107",
        "run * -b 10% --batch-wait 5 --failhard test.ping",
        "run * --batch-size 3 --batch-wait 2m --subset 20 test.ping",
        "minion mine -G roles:web network.ip_addrs",
        "minion list web-* --condition offline",
        "minion show web-a -o yaml",
        "minion move -L web-1,db-1 --to m2",
        "minion move web-a",
        "cluster status",
        "cluster join-token --ttl 10m --uses 2",
        "config get",
        "config get job_ttl_ms",
        "config set job_ttl_ms 120000",
        "event follow --tag salt/job/* --count 3",
        "demo --masters 3 --minions 8 --regions eu,us,ap --once -o json",
        "generate completion bash",
        "status -G os:Debian",
        "plan web-* nginx --env dev --at 2",
        "plan --drift * --leftovers",
        "plan --branch HEAD --env dev --markdown",
        "plan --show last",
        "apply last -y",
        "apply web-* nginx --waves --budget 2 -b 4",
        "apply laptop-* --queue 7d",
        "apply web-* --confirm-within 2m --undo-on-failure -b 2",
        "undo last",
        "undo 290107 -G os:Debian --confirm-within none --dry-run",
        "job why 290107",
        "--server unix:///a --server https://m2 cluster status --color never",
        "cluster status --server /a,/b --token-file /t --ca-file /c",
    ] {
        parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

#[test]
fn invalid_command_lines_are_rejected_with_the_reason() {
    for (line, kind, expected_text) in [
        ("key accept", ErrorKind::MissingRequiredArgument, "--all"),
        ("run * -b 0 test.ping", ErrorKind::ValueValidation, "10%"),
        ("run * -b 101% test.ping", ErrorKind::ValueValidation, "up to 100%"),
        ("run * --failhard test.ping", ErrorKind::MissingRequiredArgument, "--batch"),
        ("run * --batch-wait 5 test.ping", ErrorKind::MissingRequiredArgument, "--batch"),
        ("run * --subset 0 test.ping", ErrorKind::ValueValidation, "--subset"),
        ("key accept web-a --all", ErrorKind::ArgumentConflict, "--all"),
        ("key list --state sleepy", ErrorKind::InvalidValue, "pending"),
        ("run *", ErrorKind::MissingRequiredArgument, "FUNCTION"),
        ("run -G -E x test.ping", ErrorKind::ArgumentConflict, "--grain"),
        ("run * test.ping -t 0", ErrorKind::ValueValidation, "timeout"),
        ("plan", ErrorKind::MissingRequiredArgument, "TARGET"),
        ("plan * --markdown", ErrorKind::MissingRequiredArgument, "--branch"),
        ("plan --branch HEAD --drift", ErrorKind::ArgumentConflict, "--drift"),
        ("plan --show last web-1", ErrorKind::ArgumentConflict, "--show"),
        ("apply last --confirm-within 5s", ErrorKind::ValueValidation, "choose a period"),
        ("apply last --budget 2", ErrorKind::MissingRequiredArgument, "--waves"),
        ("apply web --queue 1d --dry-run", ErrorKind::ArgumentConflict, "--dry-run"),
        ("apply web -b 1 --failhard --approve", ErrorKind::ArgumentConflict, "--approve"),
        ("plan web nginx --fail-on-change", ErrorKind::ArgumentConflict, "--fail-on-change"),
        ("apply last --waves --queue 1h", ErrorKind::ArgumentConflict, "--queue"),
        ("run * test.ping --queue soon", ErrorKind::ValueValidation, "90s"),
        ("machine destroy", ErrorKind::MissingRequiredArgument, "--island"),
        ("machine destroy a --island b", ErrorKind::ArgumentConflict, "--island"),
        ("machine apply map --hard", ErrorKind::MissingRequiredArgument, "--island"),
        ("job show 123", ErrorKind::ValueValidation, "20 digits"),
        ("minion move --to m2", ErrorKind::MissingRequiredArgument, "TARGET"),
        ("minion show web/a", ErrorKind::ValueValidation, "a-z"),
        ("cluster status --server http://m1", ErrorKind::ValueValidation, "TLS"),
        ("cluster status --ca-fingerprint abc", ErrorKind::ValueValidation, "64 hexadecimal"),
        ("cluster join-token --uses 0", ErrorKind::ValueValidation, "uses"),
        ("cluster status -o xml", ErrorKind::InvalidValue, "ndjson"),
        ("keys list", ErrorKind::InvalidSubcommand, "key"),
    ] {
        let error = parse(line).map(|_| ()).expect_err(line);
        assert_eq!(error.kind(), kind, "{line}: {error}");
        assert!(error.to_string().contains(expected_text), "{line}: {error}");
    }
}

#[test]
fn every_command_shows_an_example() {
    fn check_help(command: &clap::Command, path: &str) {
        let path = format!("{path} {}", command.get_name());
        if command.get_subcommands().next().is_none() {
            let help = command.clone().render_long_help().to_string();
            assert!(help.contains("Example"), "{path} has no example:\n{help}");
        }

        assert!(command.get_about().is_some(), "{path} does not say what it is");
        for inner in command.get_subcommands().filter(|inner| inner.get_name() != "help") {
            check_help(inner, &path);
        }
    }

    check_help(&Cli::command(), "");
}

#[test]
fn each_error_maps_to_its_exit_code() {
    let refused =
        |code| CliError::Client(ClientError::Refused { failure: ApiError::new(code, "no") });
    for (error, code) in [
        (CliError::Usage("x".into()), 64),
        (
            CliError::Client(ClientError::Unreachable {
                connected: false,
                kind: saltern_client::ConnectionFailure::Other,
                tried: vec![],
            }),
            69,
        ),
        (CliError::Client(ClientError::Forbidden { tried: vec![] }), 77),
        (refused(ApiErrorCode::NoQuorum), 75),
        (refused(ApiErrorCode::Unknown), 75),
        (refused(ApiErrorCode::Denied), 77),
        (refused(ApiErrorCode::Forbidden), 77),
        (refused(ApiErrorCode::NoMatch), 2),
        (refused(ApiErrorCode::NotFound), 2),
        (refused(ApiErrorCode::Invalid), 64),
        (CliError::Input { path: "x".into(), cause: "no".into() }, 66),
        (
            CliError::Archive {
                path: "x".into(),
                error: saltern_model::backup_format::ArchiveError::NotAnArchive,
            },
            65,
        ),
        (CliError::Output(io::ErrorKind::BrokenPipe.into()), 141),
        (CliError::Output(io::ErrorKind::StorageFull.into()), 74),
    ] {
        assert_eq!(error.exit_code(), code, "{error}");
    }
}
