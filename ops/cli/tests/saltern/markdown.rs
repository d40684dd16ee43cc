//! Extracts shell commands from the code blocks of Markdown documents.

/// Returns the command lines in the `sh` and `console` code blocks of `text`, each with its line
/// number.
///
/// In a `console` block, only the lines after a `$ ` prompt are commands. A line that ends in a
/// backslash is joined with the next one, and the bodies of here-documents are skipped. Blocks may
/// be indented, as they are in lists.
pub fn shell_lines(text: &str) -> Vec<(usize, String)> {
    let mut commands = Vec::new();
    let mut language = None;
    let mut heredoc_end: Option<String> = None;
    let mut lines = text.lines().map(str::trim).enumerate();
    while let Some((index, line)) = lines.next() {
        // A fence opens a block, or closes the current one.
        if let Some(info) = line.strip_prefix("```") {
            language = language.is_none().then_some(info);
            heredoc_end = None;
            continue;
        }

        if let Some(delimiter) = &heredoc_end {
            if without_continuation_prompt(line) == delimiter {
                heredoc_end = None;
            }
            continue;
        }

        let command = match language {
            Some("sh") => Some(line),
            Some("console") => line.strip_prefix("$ "),
            Some(_) | None => None,
        };
        let Some(mut command) = command.map(str::to_owned) else { continue };

        while command.ends_with('\\') {
            command.pop();
            let Some((_, next)) = lines.next() else { break };
            command.push_str(without_continuation_prompt(next));
        }

        heredoc_end = heredoc_delimiter(&command);
        commands.push((index + 1, command));
    }

    commands
}

/// Removes the `> ` that an interactive shell prints before each further line of a command, unless
/// the line is a redirection to a file.
fn without_continuation_prompt(line: &str) -> &str {
    let is_file_name = |rest: &&str| !rest.contains(' ') && rest.contains(['.', '/']);
    line.strip_prefix("> ").filter(|rest| !is_file_name(rest)).map_or(line, str::trim_start)
}

/// Returns the word that ends the here-document which `command` opens, if it opens one.
fn heredoc_delimiter(command: &str) -> Option<String> {
    let (_, rest) = command.split_once("<<")?;

    // `<<<` is a here-string, which has no body.
    if rest.starts_with('<') {
        return None;
    }

    let word = rest.trim_start_matches('-').split_whitespace().next()?;
    Some(word.trim_matches(['\'', '"', '\\', ';', ')']).to_owned())
}

#[test]
fn only_the_commands_of_shell_blocks_are_extracted() {
    let document = [
        "prose",
        "```console",
        "$ first \\",
        "    --flag",
        "output",
        "```",
        "```yaml",
        "$ key: value",
        "```",
        "   ```sh",
        "   cat <<-'YAML' > file",
        "   body",
        "   YAML",
        "   cat <<< word",
        "   last",
        "   ```",
    ];

    let commands = shell_lines(&document.join("\n"));

    let expected =
        [(3, "first --flag"), (11, "cat <<-'YAML' > file"), (14, "cat <<< word"), (15, "last")];
    assert_eq!(commands, expected.map(|(number, command)| (number, command.to_owned())));
}
