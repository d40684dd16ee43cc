//! Checks the words of one command.
//!
//! This module knows the common programs that run their arguments, such as `sudo` and `sh -c`. It
//! cannot know what any other program does with a word.

use super::{
    Char, Checked, DEPTH_MAX, Harm, RunsUnseenText, Word, check_nested_line, check_program, forbid,
    has_word, is_own, require_plain, selects_code, text_of,
};

/// The reserved words after which a command begins.
const RESERVED_WORDS: [&str; 9] = ["if", "then", "elif", "else", "while", "until", "do", "!", "{"];

/// The programs that run a command line after `-c`, or else a script.
const SHELLS: [&str; 7] = ["sh", "ash", "bash", "dash", "ksh", "mksh", "zsh"];

/// The programs other than shells that run a command line after `-c`.
const LINE_RUNNERS: [&str; 3] = ["su", "runuser", "flock"];

/// The programs that run code or a script, each with its options that take code, and those that
/// take another value. Their names may end in a version.
const INTERPRETERS: [(&str, &str, &str); 5] = [
    ("node", "-e -p --eval --print", "-r --require --import"),
    ("perl", "-e -E", "-I -M"),
    ("php", "-r -B -R -E", "-c -d"),
    ("python", "-c", "-W -X"),
    ("ruby", "-e", "-r -C -E -I"),
];

/// The [`WRAPPERS`] that can start a shell if they get no command.
const SHELL_STARTERS: [&str; 4] = ["chroot", "doas", "sudo", "systemd-run"];

/// The programs that run another one, each with its options that take a value, and the number of
/// operands before the wrapped command, such as the host of `ssh`.
const WRAPPERS: [(&str, &str, usize); 20] = [
    ("builtin", "", 0),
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
pub(super) fn check_command(mut words: &[Word<'_>], depth: usize) -> RunsUnseenText {
    let starts_shell = names_reading_shell(words);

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

    let Some((program, arguments)) = words.split_first() else { return Ok(starts_shell) };
    check_program(program)?;

    // A word is an operand after the author's `--`.
    for word in arguments.iter().take_while(|word| !is_own(word) || text_of(word) != "--") {
        forbid(word.first().filter(|first| first.value == '-').copied().as_slice(), Harm::Option)?;
    }

    if depth > DEPTH_MAX {
        arguments.iter().try_for_each(|word| forbid(word, Harm::Program))?;
        return Ok(true);
    }
    Ok(check_arguments(&name_of(program), arguments, depth + 1)? || starts_shell)
}

/// Returns whether `line` is the first line of a shell script.
pub(in crate::guard) fn is_shebang(line: &str) -> bool {
    let is_separator = |c: char| c == '/' || c.is_whitespace();
    line.strip_prefix("#!").is_some_and(|rest| rest.split(is_separator).any(is_shell))
}

/// Returns whether any of the author's `words` names a shell that gets neither a command line nor a
/// script, and so reads commands from its input.
fn names_reading_shell(words: &[Word<'_>]) -> bool {
    words.iter().enumerate().any(|(position, word)| {
        let arguments = &words[position + 1..];
        match name_of(word).as_str() {
            _ if word.last().is_some_and(|last| last.source.is_some()) => false,
            "ssh" => may_lack_command("ssh", arguments),
            "su" => line_among(arguments).is_none(),
            name if is_shell(name) => {
                let (letters, operands) = split_shell_options(arguments);
                letters.contains('s') || operands.first().is_none_or(is_stream)
            }
            _ => false,
        }
    })
}

/// Checks the command, script or code that the program `name` takes from its `arguments`.
fn check_arguments(name: &str, arguments: &[Word<'_>], depth: usize) -> RunsUnseenText {
    if is_shell(name) {
        let (letters, operands) = split_shell_options(arguments);
        if let Some(script) = operands.first().filter(|_| !letters.contains('c')) {
            check_program(script)?;

            // A variable may hold options instead of a script.
            if script.iter().any(|c| c.is_expansion) && !text_of(script).contains('/') {
                return Ok(true);
            }
        }
    }
    if let Some(line) = line_among(arguments).filter(|_| takes_line(name)) {
        return check_nested_line(line, depth);
    }

    let unversioned = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    if let Some((_, code, others)) = INTERPRETERS.iter().find(|(known, ..)| *known == unversioned) {
        return check_interpreter(arguments, code, others).map(|()| false);
    }

    match name {
        _ if is_shell(name) => Ok(false),
        "." | "source" => {
            let Some(script) = skip_options(arguments, "").first() else { return Ok(true) };
            check_program(script)?;
            Ok(is_stream(script))
        }
        "trap" => {
            let line = skip_options(arguments, "").first();
            line.map_or(Ok(false), |line| check_nested_line(line, depth))
        }
        "command" if has_word(arguments, &["-v", "-V"]) => Ok(false),
        // The scanner checks a test, because that can span several commands.
        "[[" => Ok(false),
        "let" => {
            arguments.iter().try_for_each(|word| require_plain(word, Harm::Code))?;
            Ok(false)
        }
        "awk" | "gawk" | "mawk" => {
            if let Some(code) = skip_options(arguments, "-v -F").first() {
                require_plain(code, Harm::Code)?;
            }
            Ok(false)
        }
        _ => check_wrapper(name, arguments, depth),
    }
}

/// Checks the `arguments` of one of the [`INTERPRETERS`], up to its first operand.
fn check_interpreter(arguments: &[Word<'_>], code_options: &str, other_options: &str) -> Checked {
    let with_value = format!("{code_options} {other_options}");
    let operands = skip_options(arguments, &with_value);
    let options = &arguments[..arguments.len() - operands.len()];
    options.iter().try_for_each(|word| require_plain(word, Harm::Code))?;

    let Some(first) = operands.first() else { return Ok(()) };
    let has_code = options
        .iter()
        .filter_map(|word| find_option(&text_of(word), &with_value))
        .any(|(option, _)| code_options.split(' ').any(|known| known == option));
    if !has_code {
        return check_program(first);
    }

    // After an option, the operand may be the code, as with `node -pe`.
    if options.last().is_some_and(|last| is_option(last) && text_of(last) != "--") {
        require_plain(first, Harm::Code)?;
    }
    Ok(())
}

/// Checks the command that `name` runs, if that is one of the [`WRAPPERS`]. For any other program,
/// checks the line after `sh -c` or `su -c` among its `arguments`, as after `docker exec`.
fn check_wrapper(name: &str, arguments: &[Word<'_>], depth: usize) -> RunsUnseenText {
    let Some(command) = wrapped_command(name, arguments) else {
        let runner = arguments.iter().position(|word| takes_line(&name_of(word)));
        let line = runner.and_then(|position| line_among(&arguments[position..]));
        return line.map_or(Ok(false), |line| check_nested_line(line, depth));
    };

    // These two join their words, and give them to a shell again.
    if ["eval", "ssh"].contains(&name) {
        let space = Char { value: ' ', source: None, is_expansion: false, may_split: false };
        return check_nested_line(&command.join(&space), depth);
    }

    // Without `-u`, `runuser` works like `su`.
    let starts_shell = (SHELL_STARTERS.contains(&name) && may_lack_command(name, arguments))
        || (name == "runuser" && !has_word(arguments, &["-u"]));
    Ok(check_command(command, depth)? || starts_shell)
}

/// Returns the command that `name` runs, if that is one of the [`WRAPPERS`].
fn wrapped_command<'w, 'a>(name: &str, arguments: &'w [Word<'a>]) -> Option<&'w [Word<'a>]> {
    let (_, options, operand_count) = WRAPPERS.iter().find(|(known, ..)| *known == name)?;
    let operands = skip_options(arguments, options);
    Some(skip_options(operands.get(*operand_count..).unwrap_or_default(), options))
}

/// Returns whether `name` is one of the [`WRAPPERS`], and may get no command. In `ssh $options db`,
/// the word that seems to be the command is the host.
fn may_lack_command(name: &str, arguments: &[Word<'_>]) -> bool {
    let wrapper = WRAPPERS.iter().find(|(known, ..)| *known == name);
    let Some((_, options, operand_count)) = wrapper else { return false };

    skip_options(arguments, options).iter().take(*operand_count).any(may_be_options)
        || wrapped_command(name, arguments).is_some_and(<[_]>::is_empty)
}

/// Returns whether `word` is only an expansion that can give any number of words.
fn may_be_options(word: &Word<'_>) -> bool {
    word.iter().any(|c| c.may_split)
        && (word.iter().all(|c| c.is_expansion) || ["$@", "$*"].contains(&text_of(word).as_str()))
}

/// Returns the command line after `--command`, or after a group of options such as `-lc`.
fn line_among<'w, 'a>(words: &'w [Word<'a>]) -> Option<&'w Word<'a>> {
    let announces_line = |text: &str| {
        let letters = text.strip_prefix('-').unwrap_or_default();
        text == "--command" || (letters.contains('c') && letters.chars().all(char::is_alphabetic))
    };
    let position = words.iter().position(|word| announces_line(&text_of(word)))?;
    split_shell_options(&words[position..]).1.first()
}

/// Returns the letters of the short options at the start of a shell's `words`, and its operands.
fn split_shell_options<'w, 'a>(mut words: &'w [Word<'a>]) -> (String, &'w [Word<'a>]) {
    let is_sign = |c: &Char<'_>| "-+".contains(c.value) && c.source.is_none();
    let mut letters = String::new();
    while let Some(option) = words.first().filter(|word| word.first().is_some_and(is_sign)) {
        let option = text_of(option);
        let value_count = if option.starts_with("--") {
            usize::from(["--rcfile", "--init-file", "--emulate"].contains(&option.as_str()))
        } else {
            letters.push_str(&option);
            option.matches(['o', 'O']).count()
        };
        words = words.get(1 + value_count..).unwrap_or_default();
    }
    (letters, words)
}

/// Returns `words` from the first operand on. `with_value` lists the options that take a value.
fn skip_options<'w, 'a>(mut words: &'w [Word<'a>], with_value: &str) -> &'w [Word<'a>] {
    while let Some(word) = words.first().filter(|word| is_option(word)) {
        let takes_next =
            find_option(&text_of(word), with_value).is_some_and(|(_, is_last)| is_last);
        words = words.get(1 + usize::from(takes_next)..).unwrap_or_default();
    }
    words
}

/// Returns the first of the `listed` options in `word`, and whether it ends the word.
/// For example, `-iu` ends with `-u`, and `-uroot` has it with its value.
fn find_option<'l>(word: &str, listed: &'l str) -> Option<(&'l str, bool)> {
    let find = |name: &str| listed.split(' ').find(|known| *known == name);
    if word.starts_with("--") {
        let name = word.split('=').next()?;
        return Some((find(name)?, name == word));
    }

    let mut letters = word.strip_prefix('-')?.chars();
    let option = letters.find_map(|letter| find(&format!("-{letter}")))?;
    Some((option, letters.next().is_none()))
}

/// Returns the name of the program at `path`.
fn name_of(path: &Word<'_>) -> String {
    text_of(path.rsplit(|char| char.value == '/').next().unwrap_or_default())
}

fn is_shell(name: &str) -> bool {
    SHELLS.contains(&name)
}

fn takes_line(name: &str) -> bool {
    is_shell(name) || LINE_RUNNERS.contains(&name)
}

fn is_option(word: &[Char<'_>]) -> bool {
    word.first().is_some_and(|first| first.value == '-' && first.source.is_none())
}

/// Returns whether `path` may name an open file instead of a script, as `/dev/stdin` does.
fn is_stream(path: &Word<'_>) -> bool {
    let path = text_of(path);
    path.starts_with("/dev/") || path.starts_with("/proc/")
}

fn is_identifier(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}
