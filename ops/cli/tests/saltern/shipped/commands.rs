//! Checks that the programs accept every command shown in the README, the documentation site and
//! the `--help` examples.
//!
//! Commands of `saltern` and the Salt-compatible programs are checked with their argument parsers.
//! `saltern-master` and `saltern-minion` are run with `--help` appended, which succeeds only if
//! they recognize the arguments before it.

use super::root;
use crate::markdown::shell_lines;
use clap::{CommandFactory, Parser};
use saltern_cli::cli::Cli;
use saltern_cli::compat;
use saltern_fleet::binaries::Binaries;
use std::path::{Path, PathBuf};

/// Returns whether `word` names one of Saltern's programs, including the Salt-compatible ones.
fn is_saltern_program(word: &str) -> bool {
    matches!(word, "saltern" | "saltern-master" | "saltern-minion")
        || compat::salt_command_from_path(word).is_some()
}

/// Parses a shell line and returns its calls of Saltern's programs, each as a list of words.
///
/// Quotes are removed. A command ends at `|`, `;`, `&` or a redirection. Commands inside `$(…)` are
/// included.
fn parse_commands(line: &str) -> Vec<Vec<String>> {
    let mut commands = vec![Vec::new()];
    let mut word = String::new();

    // `in_word` is needed besides `word`, because a quoted word can be empty.
    let mut in_word = false;
    let mut quote = None;
    let mut chars = line.chars().peekable();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(quote_char), c) if c == quote_char => quote = None,
            // A `$(…)` substitution holds separate commands, even inside double quotes.
            (None | Some('"'), '$') if chars.peek() == Some(&'(') => {
                chars.next();
                let mut inner = String::new();
                let mut depth = 1;
                for c in chars.by_ref() {
                    depth += i32::from(c == '(') - i32::from(c == ')');
                    if depth == 0 {
                        break;
                    }
                    inner.push(c);
                }

                // List the inner commands before the current one. A job id stands for their output,
                // because it is also valid wherever any text is.
                let mut inner_commands = parse_commands(&inner);
                let last = commands.pop().unwrap_or_default();
                commands.append(&mut inner_commands);
                commands.push(last);
                word.push_str("20261123000630290107");
                in_word = true;
            }
            (Some(_), c) => word.push(c),
            (None, '\'' | '"') => {
                quote = Some(c);
                in_word = true;
            }
            (None, '#') if !in_word => break,
            (None, ' ' | '|' | ';' | '&' | '>' | '<') => {
                // The `2` of `2>` is not an argument, but that of `--uses 2 > file` is.
                let ended = std::mem::take(&mut word);
                let is_descriptor = c == '>' && ended == "2";
                if in_word && !is_descriptor {
                    commands.last_mut().expect("one").push(ended);
                }

                in_word = false;
                // The file name after a redirection is not an argument either.
                if c != ' ' {
                    commands.push(Vec::new());
                }
            }
            (None, c) => {
                word.push(c);
                in_word = true;
            }
        }
    }

    if in_word {
        commands.last_mut().expect("one").push(word);
    }

    // Drop `sudo` and the `VARIABLE=value` assignments in front of each command.
    let is_assignment = |word: &String| {
        word.split_once('=')
            .is_some_and(|(name, _)| name.chars().all(|c| c.is_ascii_uppercase() || c == '_'))
    };
    for words in &mut commands {
        while words.first().is_some_and(|word| word == "sudo" || is_assignment(word)) {
            words.remove(0);
        }
    }

    commands
        .into_iter()
        .filter(|words| words.first().is_some_and(|word| is_saltern_program(word)))
        .collect()
}

/// Returns the error with which the program `words[0]` rejects the arguments after it, or `None` if
/// it accepts them.
fn usage_error(words: &[String]) -> Option<String> {
    if words[0] == "saltern" {
        let parsed = Cli::try_parse_from(words);
        return parsed.err().filter(|error| error.use_stderr()).map(|error| error.to_string());
    }
    if let Some(salt_command) = compat::salt_command_from_path(&words[0]) {
        let parsed = salt_command.command().try_get_matches_from(words);
        return parsed.err().filter(|error| error.use_stderr()).map(|error| error.to_string());
    }

    let built = Binaries::find().expect("cargo build --workspace --bins");
    let program = if words[0] == "saltern-master" { built.master } else { built.minion };
    let output = std::process::Command::new(program)
        .args(&words[1..])
        .arg("--help")
        .output()
        .expect("it starts");
    (!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Returns the paths of the Markdown pages in `dir` and its subdirectories, in sorted order.
fn pages_below(dir: &Path) -> Vec<PathBuf> {
    let mut pages = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a directory of pages") {
        let path = entry.expect("a directory entry").path();
        if path.is_dir() {
            pages.extend(pages_below(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        }
    }

    pages.sort();
    pages
}

/// Returns the paths of the documents whose commands are checked: the README and the site's pages.
///
/// Design decisions are left out because they describe the past, and the command reference because
/// it is generated from the parsers.
fn documents() -> Vec<PathBuf> {
    let site = root().join("ops/docs");
    let excluded = [site.join("adr"), site.join("reference/commands")];

    let mut documents = pages_below(&site);
    documents.retain(|page| !excluded.iter().any(|dir| page.starts_with(dir)));
    documents.push(root().join("README.md"));
    documents
}

#[test]
fn every_command_in_the_documents_is_known() {
    let mut errors = Vec::new();
    let mut checked = 0;
    for document in documents() {
        let text = std::fs::read_to_string(&document).expect("a document");
        let name = document.strip_prefix(root()).expect("a path in the repository").display();
        for (number, line) in shell_lines(&text) {
            for words in parse_commands(&line) {
                checked += 1;
                if let Some(error) = usage_error(&words) {
                    errors.push(format!("{name}:{number}: {}: {error}", words.join(" ")));
                }
            }
        }
    }

    assert!(checked > 60, "only {checked} commands were found");
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn every_runbook_is_indexed_and_has_commands_and_the_standard_sections() {
    let index =
        std::fs::read_to_string(root().join("ops/docs/runbook/index.md")).expect("an index");
    for document in pages_below(&root().join("ops/docs/runbook")) {
        let name = document.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let text = std::fs::read_to_string(&document).expect("a page");
        assert!(
            shell_lines(&text).iter().any(|(_, line)| !parse_commands(line).is_empty()),
            "{name} contains no Saltern command"
        );
        if name == "index.md" {
            continue;
        }

        assert!(index.contains(&format!("({name})")), "{name} is not in the index");

        // At least one remedy comes between the diagnosis and the verification.
        let sections: Vec<&str> =
            text.lines().filter_map(|line| line.strip_prefix("## ")).collect();
        assert!(
            matches!(sections[..], ["Symptoms", "Diagnose", _, .., "Verify", "Related pages"]),
            "{name} does not have the sections of a runbook: {sections:?}"
        );
    }
}

/// Checks that every example in the `--help` texts is a command line that the programs' parsers
/// accept. Examples of `saltern-master` are skipped.
#[test]
fn every_example_in_the_help_is_known() {
    /// Collects the example command lines from the help of `command` and all its subcommands.
    fn examples(command: &clap::Command, out: &mut Vec<String>) {
        let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let joined = after.replace("\\\n", " ");
        out.extend(
            joined
                .lines()
                .map(str::trim)
                .filter(|line| line.starts_with("salt") && !line.contains('…'))
                .map(str::to_owned),
        );
        command.get_subcommands().for_each(|inner| examples(inner, out));
    }

    let mut lines = Vec::new();
    examples(&Cli::command(), &mut lines);
    for salt_command in compat::SaltCommand::ALL {
        examples(&salt_command.command(), &mut lines);
    }

    let mut errors = Vec::new();
    for line in &lines {
        for words in parse_commands(line).iter().filter(|words| words[0] != "saltern-master") {
            if let Some(error) = usage_error(words) {
                errors.push(format!("{line}: {error}"));
            }
        }
    }

    assert!(lines.len() > 40, "only {} examples were found", lines.len());
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn shell_lines_are_split_into_commands_and_words() {
    let read =
        |line: &str| parse_commands(line).iter().map(|words| words.join("|")).collect::<Vec<_>>();
    for (line, expect) in [
        ("saltern run '*' cmd.run \"a b\"  # why", vec!["saltern|run|*|cmd.run|a b"]),
        (
            "saltern cluster join-token --uses 2 --ttl 1h > \"$LAB/token\"",
            vec!["saltern|cluster|join-token|--uses|2|--ttl|1h"],
        ),
        (
            "saltern-master init -c \"$LAB/m1.yaml\" | tee x",
            vec!["saltern-master|init|-c|$LAB/m1.yaml"],
        ),
        ("saltern-master run -c m.yaml 2> log &", vec!["saltern-master|run|-c|m.yaml"]),
        ("saltern cluster join-token --uses 2 > t", vec!["saltern|cluster|join-token|--uses|2"]),
        ("saltern key list; echo \"exit $?\"", vec!["saltern|key|list"]),
        ("cd x && saltern key list && salt-key -L", vec!["saltern|key|list", "salt-key|-L"]),
        ("sudo saltern doctor", vec!["saltern|doctor"]),
        ("systemctl start saltern-master", vec![]),
    ] {
        assert_eq!(read(line), expect, "{line}");
    }

    assert!(
        usage_error(&["saltern".into(), "keys".into()]).is_some()
            && usage_error(&["salt".into()]).is_some()
    );
    assert!(usage_error(&["saltern-master".into(), "no-such".into()]).is_some());
    assert!(root().join("ops/docs/runbook").is_dir());
}
