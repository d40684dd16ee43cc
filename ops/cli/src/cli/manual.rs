//! `saltern man DIR`: manual pages out of the command lines themselves, so that they are never behind.
//!
//! One page a program: `saltern(1)` with every noun and verb, and `salt(1)`, `salt-key(1)`, `salt-run(1)`, `salt-call(1)`. The
//! language is man(7), source: groff's `man` macros.

use clap::{Arg, ArgAction, Command};
use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};

/// Writes the page of each command into `folder`, which is made if it is not there; gives their paths.
pub fn write(commands: &[Command], folder: &Path) -> io::Result<Vec<PathBuf>> {
    std::fs::create_dir_all(folder)?;
    let mut written = Vec::new();
    for mut command in commands.iter().cloned() {
        command.build();
        let path = folder.join(format!("{}.1", command.get_name()));
        std::fs::write(&path, page(&command))?;
        written.push(path);
    }
    Ok(written)
}

/// One page.
pub fn page(command: &Command) -> String {
    let name = command.get_name();
    let mut out = format!(
        ".TH {} 1 \"\" \"Saltern {}\" \"Saltern\"\n.SH NAME\n{} \\- {}\n",
        escaped(&name.to_uppercase()),
        env!("CARGO_PKG_VERSION"),
        escaped(name),
        escaped(&about(command))
    );
    out += ".SH SYNOPSIS\n";
    out += &format!(".B {}\n", escaped(&usage(command)));
    out += ".SH OPTIONS\n";
    options(command, &mut out);
    let nouns: Vec<&Command> = command.get_subcommands().filter(|one| shown(one)).collect();
    if !nouns.is_empty() {
        out += ".SH COMMANDS\n";
        for noun in nouns {
            section(noun, name, &mut out);
        }
    }
    if let Some(after) = command.get_after_help() {
        out += ".SH NOTES\n";
        literally(&after.to_string(), &mut out);
    }
    out
}

fn shown(command: &Command) -> bool {
    command.get_name() != "help" && !command.is_hide_set()
}

fn about(command: &Command) -> String {
    command.get_about().map(ToString::to_string).unwrap_or_default()
}

fn usage(command: &Command) -> String {
    let text = command.clone().render_usage().to_string();
    text.trim_start_matches("Usage:").split_whitespace().collect::<Vec<_>>().join(" ")
}

/// A noun with its verbs, or a verb.
fn section(command: &Command, path: &str, out: &mut String) {
    let path = format!("{path} {}", command.get_name());
    let verbs: Vec<&Command> = command.get_subcommands().filter(|one| shown(one)).collect();
    if verbs.is_empty() {
        // Writing to a String does not fail.
        let _ = writeln!(out, ".SS {}", escaped(&usage(command)));
        let _ = writeln!(out, "{}", escaped(&about(command)));
        own_options(command, out);
        if let Some(after) = command.get_after_help() {
            literally(&after.to_string(), out);
        }
    }
    for verb in verbs {
        section(verb, &path, out);
    }
}

fn options(command: &Command, out: &mut String) {
    for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
        option(argument, out);
    }
}

/// Options of a verb that are not those of every command.
fn own_options(command: &Command, out: &mut String) {
    let own = |argument: &&Arg| !argument.is_global_set() && !argument.is_hide_set();
    for argument in command.get_arguments().filter(own) {
        if !matches!(argument.get_id().as_str(), "help" | "version") {
            option(argument, out);
        }
    }
}

fn option(argument: &Arg, out: &mut String) {
    let mut names: Vec<String> = argument.get_short().map(|short| format!("-{short}")).into_iter().collect();
    names.extend(argument.get_long().map(|long| format!("--{long}")));
    let values = argument.get_value_names().unwrap_or_default();
    let takes = matches!(argument.get_action(), ArgAction::Set | ArgAction::Append);
    let value =
        if takes { values.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ") } else { String::new() };
    let head = if names.is_empty() { value } else { format!("{} {value}", names.join(", ")) };
    let _ = writeln!(out, ".TP\n\\fB{}\\fR", escaped(head.trim_end()));
    let mut help = argument.get_help().map(ToString::to_string).unwrap_or_default();
    let possible: Vec<String> = argument
        .get_possible_values()
        .iter()
        .filter(|one| !one.is_hide_set())
        .map(|one| one.get_name().to_owned())
        .collect();
    if takes && !possible.is_empty() {
        help += &format!(" [{}]", possible.join(", "));
    }
    let default: Vec<String> =
        argument.get_default_values().iter().map(|one| one.to_string_lossy().into_owned()).collect();
    if takes && !default.is_empty() {
        help += &format!(" [default: {}]", default.join(" "));
    }
    let _ = writeln!(out, "{}", escaped(&help));
}

/// Lines as they are.
fn literally(text: &str, out: &mut String) {
    out.push_str(".PP\n.nf\n");
    for line in text.trim_end().lines() {
        // Writing to a String does not fail.
        let _ = writeln!(out, "{}", escaped(line));
    }
    out.push_str(".fi\n");
}

/// Text in which nothing is a command of the page.
fn escaped(text: &str) -> String {
    let text = text.replace('\\', "\\e").replace('-', "\\-").replace('\n', " ");
    if text.starts_with(['.', '\'']) { format!("\\&{text}") } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::personality::Personality;
    use clap::CommandFactory;

    #[test]
    fn every_verb_stands_in_the_manual() {
        let mut command = crate::cli::Cli::command();
        command.build();
        let text = page(&command);
        for part in [".TH SALTERN 1", "saltern key accept", "saltern job why", "\\-\\-consistent", "Exit codes"] {
            assert!(text.contains(part), "no {part:?}");
        }
        assert!(!text.lines().any(|line| line.starts_with('\'')), "a line would be taken for a command");
        for personality in Personality::ALL {
            let mut command = personality.command();
            command.build();
            let name = escaped(personality.name());
            assert!(page(&command).contains(&format!("{name} \\- Salt")), "{name}");
        }
    }
}
