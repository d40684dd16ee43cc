//! Every command in the README, the runbooks and the help is one that the programs know.
//!
//! Those of `saltern` and of Salt's names are read by their own parsers; `saltern-master` and
//! `saltern-minion` are asked for their help behind the words, which they give only if they know
//! them.

use super::root;
use clap::{CommandFactory, Parser};
use saltern_cli::cli::Cli;
use saltern_cli::compat;
use saltern_lab::fleet::binaries::Binaries;
use std::path::PathBuf;

/// Programs whose commands are looked at.
fn is_ours(word: &str) -> bool {
    matches!(word, "saltern" | "saltern-master" | "saltern-minion") || compat::of(word).is_some()
}

/// A line of shell as commands of words: quotes are taken off, and a command ends at `|`, `;`, `&`
/// or a redirection.
fn commands(line: &str) -> Vec<Vec<String>> {
    let mut found = vec![Vec::new()];
    let mut word = String::new();

    let mut begun = false;
    let mut quote = None;
    let mut chars = line.chars().peekable();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(mark), c) if c == mark => quote = None,
            // What a command prints, in quotes or not, is a command of its own.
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

                let mut inside = commands(&inner);
                let last = found.pop().unwrap_or_default();
                found.append(&mut inside);
                found.push(last);
                word.push('X');
                begun = true;
            }
            (Some(_), c) => word.push(c),
            (None, '\'' | '"') => (quote, begun) = (Some(c), true),
            (None, '#') if !begun => break,
            (None, ' ' | '|' | ';' | '&' | '>' | '<') => {
                if begun {
                    found.last_mut().expect("one").push(std::mem::take(&mut word));
                }

                begun = false;
                match c {
                    '|' | ';' | '&' => found.push(Vec::new()),
                    '>' | '<' => {
                        // A file follows, and the number before belongs to it.
                        let last = found.last_mut().expect("one");
                        if last.last().is_some_and(|word| word == "2") {
                            last.pop();
                        }
                        found.push(Vec::new());
                    }
                    _ => {}
                }
            }
            (None, c) => {
                word.push(c);
                begun = true;
            }
        }
    }

    if begun {
        found.last_mut().expect("one").push(word);
    }

    // VARIABLE=value in front of a command is not its name.
    for words in &mut found {
        while words.first().is_some_and(|word| {
            word.split('=').next().is_some_and(|name| {
                word.contains('=') && name.chars().all(|c| c.is_ascii_uppercase() || c == '_')
            })
        }) {
            words.remove(0);
        }
    }

    found.into_iter().filter(|words| words.first().is_some_and(|word| is_ours(word))).collect()
}

/// The lines of shell in a document, with the number of each; lines that end in a backslash go on.
fn shell_lines(text: &str) -> Vec<(usize, String)> {
    let mut lines: Vec<(usize, String)> = Vec::new();
    let mut inside = false;
    let mut heredoc = false;
    let mut goes_on = false;
    for (number, line) in text.lines().enumerate() {
        if line.starts_with("```") {
            inside = line == "```sh";
            continue;
        }
        if !inside {
            continue;
        }
        if heredoc {
            heredoc = line != "END";
            continue;
        }

        heredoc = line.contains("<<END");
        let (part, more) = line.strip_suffix('\\').map_or((line, false), |part| (part, true));
        match lines.last_mut().filter(|_| goes_on) {
            Some((_, last)) => last.push_str(part),
            None => lines.push((number + 1, part.to_owned())),
        }

        goes_on = more;
    }

    lines
}

/// Why a command is none, if it is none.
fn refusal(words: &[String]) -> Option<String> {
    if words[0] == "saltern" {
        let parsed = Cli::try_parse_from(words);
        return parsed.err().filter(|error| error.use_stderr()).map(|error| error.to_string());
    }
    if let Some(salt_command) = compat::of(&words[0]) {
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

fn documents() -> Vec<PathBuf> {
    let mut documents = [
        "README.md",
        "ops/docs/guide/quickstart.md",
        "ops/docs/reference/reference.md",
        "ops/docs/guide/files.md",
    ]
    .map(|page| root().join(page))
    .to_vec();
    let pages = std::fs::read_dir(root().join("ops/docs/runbook"))
        .expect("runbooks")
        .flatten()
        .map(|page| page.path());
    documents.extend(pages.filter(|page| page.extension().is_some_and(|end| end == "md")));
    documents.sort();
    documents
}

#[test]
fn every_command_in_the_documents_is_known() {
    let mut wrong = Vec::new();
    let mut looked = 0;
    for document in documents() {
        let text = std::fs::read_to_string(&document).expect("a document");
        let name = document.file_name().unwrap_or_default().to_string_lossy().into_owned();
        for (number, line) in shell_lines(&text) {
            for words in commands(&line) {
                looked += 1;
                if let Some(cause) = refusal(&words) {
                    wrong.push(format!("{name}:{number}: {}: {cause}", words.join(" ")));
                }
            }
        }
    }

    assert!(looked > 60, "only {looked} commands were found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_runbook_is_in_the_index_and_says_what_to_type() {
    let index =
        std::fs::read_to_string(root().join("ops/docs/runbook/README.md")).expect("an index");
    for document in documents()
        .iter()
        .filter(|document| document.parent().is_some_and(|dir| dir.ends_with("runbook")))
    {
        let name = document.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let text = std::fs::read_to_string(document).expect("a page");
        assert!(
            shell_lines(&text).iter().any(|(_, line)| !commands(line).is_empty()),
            "{name} says nothing to type"
        );
        if name == "README.md" {
            continue;
        }

        assert!(index.contains(&format!("({name})")), "{name} is not in the index");
        if name != "tutorial.md" {
            assert!(
                text.contains("**Seen.**") && text.contains("**It is over**"),
                "{name} lacks its beginning or its end"
            );
        }
    }
}

#[test]
fn every_example_in_the_help_is_known() {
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

    let mut wrong = Vec::new();
    for line in &lines {
        for words in commands(line).iter().filter(|words| words[0] != "saltern-master") {
            if let Some(cause) = refusal(words) {
                wrong.push(format!("{line}: {cause}"));
            }
        }
    }

    assert!(lines.len() > 40, "only {} examples were found", lines.len());
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn shell_is_read_as_a_shell_reads_it() {
    let read = |line: &str| commands(line).iter().map(|words| words.join("|")).collect::<Vec<_>>();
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
        ("saltern key list; echo \"exit $?\"", vec!["saltern|key|list"]),
        ("cd x && saltern key list && salt-key -L", vec!["saltern|key|list", "salt-key|-L"]),
        ("systemctl start saltern-master", vec![]),
    ] {
        assert_eq!(read(line), expect, "{line}");
    }

    assert!(
        refusal(&["saltern".into(), "keys".into()]).is_some()
            && refusal(&["salt".into()]).is_some()
    );
    assert!(refusal(&["saltern-master".into(), "no-such".into()]).is_some());
    assert!(root().join("ops/docs/runbook").is_dir());
}
