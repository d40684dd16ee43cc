//! Checks the words of one command.
//!
//! This module knows the common programs that run their arguments, such as `sudo` and `sh -c`. It
//! cannot know what any other program does with a word.

use super::{
    Char, Checked, DEPTH_MAX, Harm, Word, check_nested_line, check_program, forbid, require_plain,
    selects_code, text_of,
};

/// The reserved words after which a command begins.
const RESERVED_WORDS: [&str; 9] = ["if", "then", "elif", "else", "while", "until", "do", "!", "{"];

/// The programs that run a command line after `-c`, or else a script.
const SHELLS: [&str; 5] = ["sh", "bash", "dash", "ksh", "zsh"];

/// The programs that run code after `-c`, `-e` or `-r`, or else a script. Their names may end in a
/// version.
const INTERPRETERS: [&str; 5] = ["python", "perl", "ruby", "node", "php"];

/// The comparisons for which bash evaluates both operands, with any commands in them.
const ARITHMETIC_TESTS: [&str; 6] = ["-eq", "-ne", "-lt", "-le", "-gt", "-ge"];

/// The programs that run another one, each with its options that take a value, and the number of
/// operands before the wrapped command, such as the host of `ssh`.
const WRAPPERS: [(&str, &str, usize); 19] = [
    ("busybox", "", 0),
    ("chroot", "", 1),
    ("command", "", 0),
    ("doas", "-u", 0),
    ("env", "-u -C", 0),
    ("eval", "", 0),
    ("exec", "-a", 0),
    ("flock", "-w -E", 1),
    ("ionice", "-c -n", 0),
    ("nice", "-n", 0),
    ("nohup", "", 0),
    ("runuser", "-u -g", 0),
    ("setsid", "", 0),
    ("ssh", "-b -c -D -E -e -F -i -J -L -l -m -o -p -R -S -W", 1),
    ("sudo", "-u -g -h -p -C -D -R -T -U --user --group", 0),
    ("systemd-run", "-u -p -E --unit", 0),
    ("time", "-o -f", 0),
    ("timeout", "-s -k", 1),
    ("xargs", "-I -n -P -d -L -a", 0),
];

/// Fails if foreign text in the `words` of one simple command chooses a program or adds an option.
/// `depth` is the number of command lines around it.
pub(super) fn check_command(mut words: &[Word<'_>], depth: usize) -> Checked {
    // Skip the reserved words and the variables before the program.
    while let Some((word, rest)) = words.split_first() {
        let text = text_of(word);
        let name = text.split_once('=').map(|(name, _)| name).filter(|name| is_identifier(name));
        match name {
            Some(name) if selects_code(name) => forbid(word, Harm::Program)?,
            Some(name) => forbid(&word[..=name.len()], Harm::Program)?,
            None if RESERVED_WORDS.contains(&text.as_str()) => forbid(word, Harm::Program)?,
            None => break,
        }
        words = rest;
    }

    let Some((program, arguments)) = words.split_first() else { return Ok(()) };
    check_program(program)?;

    // A word is an operand after the author's `--`.
    for word in arguments.iter().take_while(|word| !is_own(word) || text_of(word) != "--") {
        forbid(word.first().filter(|first| first.value == '-').copied().as_slice(), Harm::Option)?;
    }

    if depth > DEPTH_MAX {
        return arguments.iter().try_for_each(|word| forbid(word, Harm::Program));
    }
    check_arguments(&name_of(program), arguments, depth + 1)
}

/// Returns whether the command with `words` starts a shell that reads commands from its input.
pub(super) fn runs_its_input(words: &[Word<'_>]) -> bool {
    words.iter().enumerate().filter(|(_, word)| is_own(word)).any(|(position, word)| {
        let arguments = &words[position + 1..];
        match name_of(word).as_str() {
            "ssh" => wrapped_command("ssh", arguments).is_some_and(<[_]>::is_empty),
            "su" => value_after(arguments, &['c']).is_none(),
            name if SHELLS.contains(&name) => {
                skip_options(arguments, "").is_empty()
                    || arguments.iter().any(|argument| text_of(argument) == "-s")
            }
            _ => false,
        }
    })
}

/// Returns whether `line` is the first line of a shell script.
pub(in crate::guard) fn is_shebang(line: &str) -> bool {
    line.starts_with("#!") && line.split(['/', ' ']).any(|word| SHELLS.contains(&word))
}

/// Checks the command, script or code that the program `name` takes from its `arguments`.
fn check_arguments(name: &str, arguments: &[Word<'_>], depth: usize) -> Checked {
    let has_option = |options: &[&str]| arguments.iter().any(|w| options.contains(&&*text_of(w)));
    let check_script = |options: &str| {
        skip_options(arguments, options).first().map_or(Ok(()), |script| check_program(script))
    };

    let is_shell = SHELLS.contains(&name);
    let takes_line = is_shell || ["su", "runuser", "flock"].contains(&name);
    if let Some(line) = value_after(arguments, &['c']).filter(|_| takes_line) {
        return check_nested_line(line, depth);
    }

    match name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.') {
        _ if is_shell || [".", "source"].contains(&name) => check_script("-o"),
        "command" if has_option(&["-v", "-V"]) => Ok(()),
        "[[" if !has_option(&ARITHMETIC_TESTS) => Ok(()),
        "[[" | "let" => arguments.iter().try_for_each(|word| require_plain(word, Harm::Code)),
        "awk" | "gawk" | "mawk" => {
            let code = skip_options(arguments, "-v -F").first();
            code.map_or(Ok(()), |code| require_plain(code, Harm::Code))
        }
        interpreter if INTERPRETERS.contains(&interpreter) => {
            let operand_count = skip_options(arguments, "-W -X -I").len();
            let options_and_operand =
                &arguments[..arguments.len() - operand_count.saturating_sub(1)];
            match value_after(options_and_operand, &['c', 'e', 'r']) {
                Some(code) => require_plain(code, Harm::Code),
                None => check_script("-W -X -I"),
            }
        }
        _ => match wrapped_command(name, arguments) {
            // These two join their words, and give them to a shell again.
            Some(command) if ["eval", "ssh"].contains(&name) => {
                check_nested_line(&command.join(&Char { value: ' ', source: None }), depth)
            }
            Some(command) => check_command(command, depth),
            None => check_shell_among(arguments, depth),
        },
    }
}

/// Checks the command line after `sh -c` among the `arguments` of an unknown program, as in
/// `docker exec NAME sh -c LINE`.
fn check_shell_among(arguments: &[Word<'_>], depth: usize) -> Checked {
    let shell = arguments.iter().position(|word| SHELLS.contains(&name_of(word).as_str()));
    let line = shell.and_then(|position| value_after(&arguments[position..], &['c']));
    line.map_or(Ok(()), |line| check_nested_line(line, depth))
}

/// Returns the command that `name` runs, if that is one of the [`WRAPPERS`].
fn wrapped_command<'w, 'a>(name: &str, arguments: &'w [Word<'a>]) -> Option<&'w [Word<'a>]> {
    let (_, options, operand_count) = WRAPPERS.iter().find(|(known, ..)| *known == name)?;
    let operands = skip_options(arguments, options);
    Some(skip_options(operands.get(*operand_count..).unwrap_or_default(), options))
}

/// Returns the operand after a group of short options that has one of `letters`, such as `-lc`.
fn value_after<'w, 'a>(words: &'w [Word<'a>], letters: &[char]) -> Option<&'w Word<'a>> {
    let is_option = |text: &str| {
        text == "--command"
            || (text.starts_with('-') && !text.starts_with("--") && text.contains(letters))
    };
    let position = words.iter().position(|word| is_option(&text_of(word)))?;
    skip_options(&words[position + 1..], "-o").first()
}

/// Returns `words` from the first operand on. `with_value` lists the options that take a value.
fn skip_options<'w, 'a>(mut words: &'w [Word<'a>], with_value: &str) -> &'w [Word<'a>] {
    let is_option =
        |word: &&Word<'_>| word.first().is_some_and(|c| c.value == '-' && c.source.is_none());
    while let Some(option) = words.first().filter(is_option) {
        let option = text_of(option);
        let count = 1 + usize::from(with_value.split(' ').any(|known| known == option));
        words = words.get(count..).unwrap_or_default();
    }
    words
}

/// Returns the name of the program at `path`.
fn name_of(path: &Word<'_>) -> String {
    text_of(path.rsplit(|char| char.value == '/').next().unwrap_or_default())
}

fn is_own(word: &Word<'_>) -> bool {
    word.iter().all(|char| char.source.is_none())
}

fn is_identifier(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}
