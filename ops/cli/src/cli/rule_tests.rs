//! Walks the tree of commands, and checks that they agree with each other (ADR 147).

use super::{Cli, help};
use clap::{Arg, Command, CommandFactory};
use std::collections::BTreeSet;

/// The lines of one screen.
const SCREEN_LINES: usize = 45;

/// Options that mean the same wherever they occur, each with the name of its value if it has one.
const SHARED_OPTIONS: [(&str, &str); 13] = [
    ("timeout", "DURATION"),
    ("queue", "DURATION"),
    ("time-limit", "DURATION"),
    ("confirm-within", "DURATION"),
    ("ttl", "DURATION"),
    ("since", "TIME"),
    ("until", "TIME"),
    ("limit", "N"),
    ("before", "ID"),
    ("after", "ID"),
    ("env", "NAME"),
    ("async", ""),
    ("dry-run", ""),
];

/// Other spellings of the shared options, which no command may have.
const SYNONYMS: [&str; 6] = ["no-wait", "test", "saltenv", "last", "from", "concurrency"];

/// The heading of the options that `salt-ssh` shares with some commands. They keep Salt's form.
const ROSTER_HEADING: &str = "Roster options";

/// Returns every command that can be run, with its full name such as `key accept`.
fn runnable_commands() -> Vec<(String, Command)> {
    let mut root = Cli::command();
    root.build();

    let mut found = Vec::new();
    let mut pending = vec![(String::new(), root)];
    while let Some((path, command)) = pending.pop() {
        let children = command.get_subcommands().filter(|child| child.get_name() != "help");
        pending
            .extend(children.map(|child| (format!("{path} {}", child.get_name()), child.clone())));
        if !command.has_subcommands() {
            found.push((path.trim().to_owned(), command));
        }
    }
    found
}

/// Asserts that `complain` returns `None` for every argument of every command.
fn check_arguments(complain: impl Fn(&Command, &Arg) -> Option<String>) {
    let mut complaints = Vec::new();
    for (path, command) in runnable_commands() {
        for argument in command.get_arguments() {
            let complaint = complain(&command, argument);
            complaints.extend(complaint.map(|text| format!("saltern {path} {argument}: {text}")));
        }
    }
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

/// Returns the name of the value of `argument`, which is empty for a flag.
fn value_name(argument: &Arg) -> &str {
    let names = argument.get_value_names().filter(|_| argument.get_action().takes_values());
    names.and_then(<[_]>::first).map_or("", |name| name.as_str())
}

fn option<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|argument| argument.get_long() == Some(name))
}

/// Returns whether the parser of `argument` accepts `value`.
fn accepts(argument: &Arg, value: &str) -> bool {
    let alone = Arg::new("value").value_parser(argument.get_value_parser().clone());
    Command::new("test").arg(alone).try_get_matches_from(["test", value]).is_ok()
}

#[test]
fn the_help_fits_on_one_screen_and_names_every_command_once() {
    let text = Cli::command().render_long_help().to_string();
    assert!(text.lines().count() <= SCREEN_LINES, "{text}");
    assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");

    let root = Cli::command();
    let mut defined: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();
    defined.retain(|name| !help::CLOSING.contains(&format!("`saltern {name}`")));
    let mut grouped: Vec<&str> =
        help::GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
    defined.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, defined);
}

#[test]
fn no_command_has_a_second_name() {
    let root = Cli::command();
    let commands = runnable_commands();
    for command in root.get_subcommands().chain(commands.iter().map(|(_, command)| command)) {
        assert_eq!(command.get_all_aliases().next(), None, "{}", command.get_name());
    }
}

#[test]
fn a_shared_option_has_one_name_and_one_kind_of_value() {
    check_arguments(|_, argument| {
        let long = argument.get_long()?;
        let aliases = argument.get_all_aliases().unwrap_or_default();
        if aliases.iter().chain([&long]).any(|name| SYNONYMS.contains(name)) {
            return Some("use the shared option for this".into());
        }

        let (_, expected) = SHARED_OPTIONS.iter().find(|(name, _)| *name == long)?;
        (value_name(argument) != *expected).then(|| format!("its value must be {expected:?}"))
    });
}

#[test]
fn durations_and_times_are_written_in_the_same_way_everywhere() {
    check_arguments(|_, argument| {
        let samples: &[&str] = match value_name(argument) {
            "DURATION" => &["60", "60s", "1m"],
            "TIME" => &["12h", "2026-11-23", "2026-11-23T18:00:00Z"],
            "SECONDS" if argument.get_help_heading().is_some_and(is_from_salt_ssh) => &[],
            "SECONDS" => return Some("take a DURATION".into()),
            _ => &[],
        };
        let refused = samples.iter().find(|sample| !accepts(argument, sample))?;
        Some(format!("it refuses {refused}"))
    });
}

fn is_from_salt_ssh(heading: &str) -> bool {
    [ROSTER_HEADING, "Login options"].contains(&heading)
}

#[test]
fn a_target_comes_with_all_target_options() {
    let target_options = |command: &Command| -> BTreeSet<String> {
        let options = command.get_arguments();
        let options = options.filter(|one| one.get_help_heading() == Some("Target options"));
        options.map(ToString::to_string).collect()
    };
    let commands = runnable_commands();
    let (_, run) = commands.iter().find(|(path, _)| path == "run").unwrap();

    check_arguments(|command, argument| {
        let is_of_roster =
            command.get_arguments().any(|one| one.get_help_heading() == Some(ROSTER_HEADING));
        let is_target = value_name(argument).contains("TARGET") && !is_of_roster;
        (is_target && target_options(command) != target_options(run))
            .then(|| "it lacks some".into())
    });
}

#[test]
fn only_the_global_option_confirms() {
    check_arguments(|_, argument| {
        let confirms = argument.get_long() == Some("yes") || argument.get_short() == Some('y');
        (confirms && !argument.is_global_set()).then(|| "remove it".into())
    });
}

#[test]
fn a_list_with_pages_has_the_same_limit_everywhere() {
    check_arguments(|command, argument| {
        argument.get_long().filter(|long| *long == "before")?;
        let default = option(command, "limit").map(Arg::get_default_values);
        let is_usual = default.is_some_and(|values| values.first().is_some_and(|one| *one == "50"));
        (!is_usual).then(|| "it needs --limit with the default 50".into())
    });
}

#[test]
fn the_id_of_a_job_or_an_operation_may_be_short_or_last() {
    check_arguments(|_, argument| {
        // The cursor of a page is always copied from the previous one.
        let is_cursor = argument.get_long() == Some("before");
        let is_id = accepts(argument, "20261123000630290107") && !accepts(argument, "2026");
        let is_complete = accepts(argument, "290107") && accepts(argument, "last");
        (is_id && !is_cursor && !is_complete).then(|| "take a `JobRef`".into())
    });
}

#[test]
fn a_help_names_only_the_exit_codes_of_the_program() {
    let mut listed = 0;
    for (path, command) in runnable_commands() {
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let table = help.split_once("Exit codes:\n").map_or("", |(_, table)| table);
        for code in
            table.lines().filter_map(|line| line.split_whitespace().next()?.parse::<u8>().ok())
        {
            listed += 1;
            assert!(super::EXIT_CODES.iter().any(|(known, _)| *known == code), "{path}: {code}");
        }
    }
    assert!(listed > 0);
}
