//! `saltern generate man DIR`: generates the manual pages from the definitions of the command
//! lines.
//!
//! Each program gets one page: `saltern(1)`, and one for each of Salt's names such as
//! `salt-key(1)`. `clap_mangen` renders the standard sections. It would give each subcommand a page
//! of its own, so this module lists the subcommands itself.

use clap::{Arg, Command};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Writes the manual page of each command into `dir`, and returns the paths of the pages.
///
/// Creates `dir` if it is missing. Fails if the directory or a page cannot be written.
pub fn write(commands: &[Command], dir: &Path) -> io::Result<Vec<PathBuf>> {
    std::fs::create_dir_all(dir)?;

    let mut written = Vec::new();
    for command in commands {
        let path = dir.join(format!("{}.1", command.get_name()));
        std::fs::write(&path, page(command.clone())?)?;
        written.push(path);
    }
    Ok(written)
}

/// Renders the manual page of one program, in the language of man(7).
///
/// Fails if a section cannot be rendered.
pub fn page(mut command: Command) -> io::Result<String> {
    command.build();
    let man = Man::new(command.clone())
        .title(command.get_name().to_uppercase())
        // Without the quotes, the fields after an empty date would move up by one.
        .date(r#""""#)
        .source(format!("Saltern {}", env!("CARGO_PKG_VERSION")))
        .manual("Saltern");

    let mut out = Vec::new();
    man.render_title(&mut out)?;
    man.render_name_section(&mut out)?;
    man.render_synopsis_section(&mut out)?;
    man.render_options_section(&mut out)?;

    if visible_subcommands(&command).next().is_some() {
        writeln!(out, ".SH COMMANDS")?;
        for subcommand in visible_subcommands(&command) {
            write_subcommand(subcommand, &mut out)?;
        }
    }

    if let Some(notes) = command.get_after_help() {
        writeln!(out, ".SH NOTES")?;
        write_verbatim(&notes.to_string(), &mut out)?;
    }

    // Every rendered part starts with the same preamble, which the page needs only once.
    let preamble = Roff::new().render();
    let body = String::from_utf8_lossy(&out).replace(&preamble, "");
    Ok(format!("{preamble}{body}"))
}

fn visible_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|sub| sub.get_name() != "help" && !sub.is_hide_set())
}

/// Writes a subsection of a manual page for `command`, or one for each of its subcommands if it has
/// any.
fn write_subcommand(command: &Command, out: &mut Vec<u8>) -> io::Result<()> {
    if visible_subcommands(command).next().is_some() {
        return visible_subcommands(command).try_for_each(|sub| write_subcommand(sub, out));
    }

    // The heading is the usage, on one line.
    let usage = command.clone().render_usage().to_string();
    let words: Vec<&str> = usage.trim_start_matches("Usage:").split_whitespace().collect();
    let about = command.get_long_about().or(command.get_about());
    let about = about.map(ToString::to_string).unwrap_or_default();
    Roff::new()
        .control("SS", [])
        .text([roman(words.join(" "))])
        .text([roman(about)])
        .to_writer(out)?;

    write_own_options(command, out)?;
    if let Some(examples) = command.get_after_help() {
        write_verbatim(&examples.to_string(), out)?;
    }

    Ok(())
}

/// Writes the options of a subcommand, except those that every subcommand has.
fn write_own_options(command: &Command, out: &mut Vec<u8>) -> io::Result<()> {
    let hide_if_common = |arg: Arg| {
        let is_common = arg.is_global_set() || matches!(arg.get_id().as_str(), "help" | "version");
        if is_common { arg.hide(true) } else { arg }
    };
    let mut options = Vec::new();
    Man::new(command.clone().mut_args(hide_if_common)).render_options_section(&mut options)?;

    // The section headings are left out, because they would end the section COMMANDS.
    for line in String::from_utf8_lossy(&options).lines() {
        if !line.starts_with(".SH") {
            writeln!(out, "{line}")?;
        }
    }

    Ok(())
}

/// Writes `text` into a manual page, keeping its line breaks and indentation, as examples and
/// tables require.
fn write_verbatim(text: &str, out: &mut Vec<u8>) -> io::Result<()> {
    Roff::new()
        .control("PP", [])
        .control("nf", [])
        .text([roman(text.trim_end())])
        .control("fi", [])
        .to_writer(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compat::SaltCommand;
    use clap::CommandFactory;

    #[test]
    fn manual_lists_every_subcommand() {
        let text = page(crate::cli::Cli::command()).expect("rendered");
        for part in [
            ".TH SALTERN 1",
            "saltern key accept",
            "saltern job why",
            "\\-\\-consistent",
            "Exit codes",
        ] {
            assert!(text.contains(part), "no {part:?}");
        }

        assert!(
            !text.lines().any(|line| line.starts_with('\'')),
            "roff would treat a line that starts with an apostrophe as a command"
        );

        for salt_command in SaltCommand::ALL {
            let text = page(salt_command.command()).expect("rendered");
            let name = salt_command.name().replace('-', "\\-");
            assert!(text.contains(&format!("{name} \\- Salt")), "{name}");
        }
    }
}
