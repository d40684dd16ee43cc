//! Generates `ops/docs/reference/commands` from the clap definitions of all programs, and the
//! manual pages of the programs that cannot write their own.

use crate::markdown::{anchor, begin_page, code_list, inline, paragraphs, sentence, table};
use crate::page;
use clap::{Arg, Command, CommandFactory};
use saltern_cli::compat::{REFUSED_BY_ALL, SaltCommand};
use std::collections::BTreeMap;
use std::fs;

/// The directory of the pages, relative to `ops/docs`.
const DIR: &str = "reference/commands";

const INTRODUCTION: &str = "\
These pages list the commands and options of every Saltern program. Each program prints the same
information with `--help`, and has a manual page.

```sh
saltern --help
saltern key accept --help
man saltern
```

In a usage line, `<NAME>` is a required value and `[NAME]` is an optional one. `...` means that you
can pass several values. [Exit codes](../exit-codes.md) explains what the programs return.
";

const SALT_INTRODUCTION: &str = "\
These commands accept the options of the Salt commands with the same names. The `saltern` package
installs them in `/usr/lib/saltern/bin`, so that they do not conflict with Salt's own packages. See
also [Differences from Salt's commands](../differences-from-salt.md).
";

/// Returns the definitions of `saltern-master`, `saltern-minion` and `saltern-swarm`.
fn daemons() -> [Command; 3] {
    [
        saltern_cluster::program::Arguments::command(),
        saltern_minion::cli::Cli::command(),
        saltern_swarm::cli::SwarmArgs::command(),
    ]
}

/// Completes a definition: subcommands get their full names and the global options.
fn built(mut command: Command) -> Command {
    command.build();
    command
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|sub| sub.get_name() != "help" && !sub.is_hide_set())
}

/// Returns the name of `command` with those of its parents, such as `saltern key accept`.
fn full_name(command: &Command) -> &str {
    command.get_bin_name().unwrap_or(command.get_name())
}

fn summary(command: &Command) -> String {
    sentence(&command.get_about().map(ToString::to_string).unwrap_or_default())
}

fn description(command: &Command) -> String {
    match command.get_long_about() {
        Some(text) => paragraphs(&text.to_string()),
        None => summary(command),
    }
}

fn argument_help(argument: &Arg) -> String {
    let help = argument.get_long_help().or(argument.get_help());
    help.map(ToString::to_string).unwrap_or_default()
}

/// Returns the arguments to list for `command`, without the global options of its `parent`.
fn own_arguments<'a>(command: &'a Command, parent: Option<&Command>) -> Vec<&'a Arg> {
    let is_inherited = |argument: &Arg| {
        let mut of_parent = parent.into_iter().flat_map(Command::get_arguments);
        argument.is_global_set() && of_parent.any(|other| other.get_id() == argument.get_id())
    };
    let is_built_in = |argument: &Arg| matches!(argument.get_id().as_str(), "help" | "version");

    let visible = command.get_arguments().filter(|argument| !argument.is_hide_set());
    visible.filter(|argument| !is_built_in(argument) && !is_inherited(argument)).collect()
}

/// Returns the list item for one argument or option.
fn render_argument(argument: &Arg) -> String {
    let name = match (argument.get_short(), argument.get_long()) {
        (Some(short), Some(_)) => format!("`-{short}`, `{argument}`"),
        _ => format!("`{argument}`"),
    };

    // A default that clap does not know is written at the end of the help, as `[default: …]`.
    let help = argument_help(argument);
    let parts = help.strip_suffix(']').and_then(|help| help.rsplit_once(" [default: "));
    let mut text = match parts {
        Some((help, default)) => {
            format!("- {name}: {}\n  - Default: {}\n", sentence(help), inline(default))
        }
        None => format!("- {name}: {}\n", sentence(&help)),
    };

    // A flag has the hidden values `true` and `false`, which are of no interest.
    if argument.get_action().takes_values() {
        let mut values = argument.get_possible_values();
        values.retain(|value| !value.is_hide_set());
        if values.iter().any(|value| value.get_help().is_some()) {
            text += "  - Values:\n";
            for value in &values {
                let help =
                    value.get_help().map(|help| format!(": {}", sentence(&help.to_string())));
                text += &format!("    - `{}`{}\n", value.get_name(), help.unwrap_or_default());
            }
        } else if !values.is_empty() {
            let names = values.iter().map(|value| value.get_name());
            text += &format!("  - Values: {}\n", code_list(names));
        }

        let defaults = argument.get_default_values();
        if defaults.iter().any(|value| !value.is_empty()) {
            let defaults = defaults.iter().map(|value| value.to_string_lossy());
            text += &format!("  - Default: {}\n", code_list(defaults));
        }
    }

    if let Some(variable) = argument.get_env() {
        text += &format!("  - Environment variable: `{}`\n", variable.to_string_lossy());
    }
    if let Some(aliases) = argument.get_visible_aliases().filter(|aliases| !aliases.is_empty()) {
        let aliases = aliases.iter().map(|alias| format!("--{alias}"));
        text += &format!("  - Also accepted as: {}\n", code_list(aliases));
    }
    text
}

/// Returns the lists of `arguments`, grouped under their headings.
fn render_arguments(arguments: &[&Arg]) -> String {
    let mut groups: Vec<(&str, String)> = Vec::new();
    let (positional, options): (Vec<&Arg>, Vec<&Arg>) =
        arguments.iter().copied().partition(|argument| argument.is_positional());

    for argument in positional.into_iter().chain(options) {
        let heading = match argument.get_help_heading() {
            _ if argument.is_positional() => "Arguments",
            Some(heading) => heading,
            None if argument.is_global_set() => "Global options",
            None => "Options",
        };
        match groups.iter_mut().find(|(known, _)| *known == heading) {
            Some((_, list)) => list.push_str(&render_argument(argument)),
            None => groups.push((heading, render_argument(argument))),
        }
    }

    let mut text = String::new();
    for (heading, list) in groups {
        text += &format!("\n**{heading}**\n\n{list}");
    }
    text
}

/// Converts the text that follows the options in `--help`. Indented lines become code blocks, and
/// a short line that introduces them becomes a label.
fn render_notes(notes: &str) -> String {
    let mut text = String::new();
    for paragraph in notes.split("\n\n") {
        let lines: Vec<&str> = paragraph.lines().filter(|line| !line.is_empty()).collect();
        let mut language = "text";

        for run in lines.chunk_by(|a, b| a.starts_with("  ") == b.starts_with("  ")) {
            let code: Vec<&str> = run.iter().filter_map(|line| line.strip_prefix("  ")).collect();
            let prose = run.join(" ");
            let label = prose.strip_suffix(':').filter(|label| label.split(' ').count() <= 2);

            if !code.is_empty() {
                text += &format!("\n```{language}\n{}\n```\n", code.join("\n"));
            } else if let Some(label) = label {
                text += &format!("\n**{label}**\n");
                language = if label.starts_with("Example") { "sh" } else { "text" };
            } else {
                text += &format!("\n{}\n", inline(&prose));
            }
        }
    }
    text
}

/// Returns the usage line, the arguments and the examples of `command`.
fn render_details(command: &Command, parent: Option<&Command>) -> String {
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();

    let mut text = format!("\n```text\n{}\n```\n", usage.join("\n"));
    text += &render_arguments(&own_arguments(command, parent));
    if let Some(notes) = command.get_after_long_help().or(command.get_after_help()) {
        text += &render_notes(&notes.to_string());
    }
    text
}

/// Returns a table of `commands`, in which each name links to the target that `link` returns.
fn render_overview<'a>(
    commands: impl IntoIterator<Item = &'a Command>,
    link: impl Fn(&Command) -> String,
) -> String {
    let row = |command: &Command| {
        [format!("[`{}`]({})", full_name(command), link(command)), summary(command)]
    };
    table(["Command", "Description"], commands.into_iter().map(row))
}

/// Returns the details of `command`, followed by a section for each command below it.
fn render_tree(command: &Command, parent: Option<&Command>) -> String {
    let mut text = render_details(command, parent);
    if subcommands(command).next().is_some() {
        text += &render_overview(subcommands(command), |sub| anchor(full_name(sub)));
    }

    for sub in subcommands(command) {
        text += &format!("\n## `{}`\n\n{}\n", full_name(sub), description(sub));
        text += &render_tree(sub, Some(command));
    }
    text
}

/// Returns the section on the options of a Salt program that Saltern rejects.
fn render_unsupported_options(program: SaltCommand) -> String {
    // `salt-key`, `salt-ssh` and `salt-cloud` each have an option that the other programs reject.
    let command = program.command();
    let mut own_options: Vec<String> =
        command.get_arguments().filter_map(Arg::get_short).map(|c| format!("-{c}")).collect();
    own_options.extend(command.get_arguments().filter_map(Arg::get_long).map(|l| format!("--{l}")));
    let is_rejected = |flag: &&&str| !own_options.iter().any(|option| option == **flag);

    let options = program.unsupported_flags().iter().chain(REFUSED_BY_ALL);
    let rows = options
        .filter(|option| option.flags.iter().any(|flag| is_rejected(&flag)))
        .map(|option| [code_list(option.flags.iter().filter(is_rejected)), inline(option.instead)]);
    format!(
        "\n## Unsupported options\n\nSalt has these options, but Saltern rejects them.\n{}",
        table(["Options", "Reason or alternative"], rows)
    )
}

/// Returns the text of every page, by its path in [`DIR`].
fn render_pages() -> BTreeMap<String, String> {
    let saltern = built(saltern_cli::cli::Cli::command());
    let daemons = daemons().map(built);
    let salt_programs = SaltCommand::ALL.map(|program| built(program.command()));
    let begin = |command: &Command| begin_page(full_name(command), &description(command));
    let file_name = |command: &Command| format!("{}.md", command.get_name());
    let mut pages = BTreeMap::new();

    // `saltern` has a directory, in which each of its commands has a page.
    let mut text = begin(&saltern) + &render_details(&saltern, None) + "\n## Commands\n";
    text += &render_overview(subcommands(&saltern), file_name);
    pages.insert("saltern/index.md".to_owned(), text);
    for command in subcommands(&saltern) {
        let mut text = begin(command);
        text += "\nThe [global options](index.md) of `saltern` also apply.\n";
        text += &render_tree(command, Some(&saltern));
        pages.insert(format!("saltern/{}", file_name(command)), text);
    }

    for command in &daemons {
        pages.insert(file_name(command), begin(command) + &render_tree(command, None));
    }
    for (command, program) in salt_programs.iter().zip(SaltCommand::ALL) {
        let text = begin(command) + &render_tree(command, None);
        pages.insert(file_name(command), text + &render_unsupported_options(program));
    }

    let mut index = begin_page("Commands", INTRODUCTION) + "\n## Saltern's programs\n";
    index += &render_overview(std::iter::once(&saltern).chain(&daemons), |command| {
        if command.get_name() == "saltern" { "saltern/index.md".into() } else { file_name(command) }
    });
    index += &format!("\n## Salt-compatible commands\n\n{SALT_INTRODUCTION}");
    index += &render_overview(&salt_programs, file_name);
    pages.insert("index.md".to_owned(), index);
    pages
}

/// Returns the names of the commands and arguments, from `command` down, that have no description.
fn undescribed(command: &Command) -> Vec<String> {
    let mut names = Vec::new();
    if summary(command).is_empty() {
        names.push(full_name(command).to_owned());
    }
    for argument in own_arguments(command, None) {
        if argument_help(argument).is_empty() {
            names.push(format!("{} {argument}", full_name(command)));
        }
    }

    names.extend(subcommands(command).flat_map(undescribed));
    names
}

#[test]
fn the_command_reference_is_up_to_date() {
    for (path, text) in render_pages() {
        page::assert_up_to_date(&format!("{DIR}/{path}"), &text);
    }
}

#[test]
fn the_summary_lists_exactly_the_command_pages() {
    let summary = fs::read_to_string(page::docs_dir().join("SUMMARY.md")).expect("the summary");
    let prefix = format!("]({DIR}/");

    let links = summary.lines().filter_map(|line| line.split_once(&prefix)?.1.strip_suffix(')'));
    let mut listed: Vec<&str> = links.collect();
    listed.sort_unstable();

    assert_eq!(listed, Vec::from_iter(render_pages().into_keys()), "update ops/docs/SUMMARY.md");
}

#[test]
fn every_command_and_argument_has_a_description() {
    let mut programs = vec![saltern_cli::cli::Cli::command()];
    programs.extend(daemons());
    programs.extend(SaltCommand::ALL.map(SaltCommand::command));

    let missing: Vec<String> =
        programs.into_iter().flat_map(|program| undescribed(&built(program))).collect();

    assert!(missing.is_empty(), "add doc comments for {missing:#?}");
}

/// `saltern generate man` writes the other manual pages. These are committed instead, so that the
/// daemons do not have to link the renderer.
#[test]
fn the_manual_pages_of_the_daemons_are_up_to_date() {
    for command in daemons() {
        let path = format!("../deploy/man/{}.1", command.get_name());

        let text = saltern_cli::cli::manual::page(command).expect("the page is rendered");

        page::assert_up_to_date(&path, &text);
    }
}
