//! Checks that foreign text stays within one word of a command line.
//!
//! The scanner follows the token rules of the POSIX shell (Shell Command Language, sections 2.2 to
//! 2.7). It only has to tell what each foreign character means, so it builds no syntax tree. After
//! a construct that it cannot follow, it accepts only plain words.
//!
//! [`programs`] then checks the words of each command. If a command at any depth runs text that is
//! not written out in its words, as `bash -s` and `eval "$a"` do, any text of the line may reach
//! it. The whole line then accepts only plain words.

mod programs;

use super::{Harm, MarkedText, Refusal, Source, is_plain};
use programs::check_command;
pub(super) use programs::is_shebang;

/// The maximum depth of command lines within each other, as with `sh -c`.
const DEPTH_MAX: usize = 8;

/// The characters that become line feeds in the `contents` of a file, as in Python's `splitlines`.
const OTHER_LINE_BREAKS: &str = "\r\x0b\x0c\x1c\x1d\x1e\u{85}\u{2028}\u{2029}";

/// The tests in `[[ … ]]` for which bash evaluates the operands, with any commands in them.
const EVALUATING_TESTS: [&str; 7] = ["-eq", "-ne", "-lt", "-le", "-gt", "-ge", "-v"];

/// A character of a command line, with its source if it is foreign.
#[derive(Clone, Copy)]
pub(super) struct Char<'a> {
    value: char,
    source: Option<&'a Source>,
    /// Whether the character stands for the unknown result of an expansion.
    is_expansion: bool,
    /// Whether that result can be any number of words, as with `$a` and `"$@"`.
    may_split: bool,
}

/// A word of a command, without its quotes.
pub(super) type Word<'a> = Vec<Char<'a>>;

type Checked = Result<(), Refusal>;

/// The result of checking commands: whether one of them runs text that is not written out in its
/// words, such as its input.
type RunsUnseenText = Result<bool, Refusal>;

/// The scanner's state within one list of commands. Each `$(…)` starts a new frame.
#[derive(Default)]
struct Frame<'a> {
    /// The quote that is open.
    quote: Option<char>,
    word: Option<Word<'a>>,
    /// The finished words of the current command.
    words: Vec<Word<'a>>,
    /// The number of open subshells.
    parentheses: usize,
    /// The redirection whose target is the next word.
    redirection: Option<Redirection>,
    /// Whether the current word has a quote or a backslash.
    is_quoted: bool,
    /// Whether the current word has an opening brace, after which a comma separates words.
    has_brace: bool,
    /// Whether a `[[` is open. Operators such as `&&` do not end it.
    is_in_test: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Redirection {
    File,
    HereDocument { strips_tabs: bool },
}

/// A here-document whose text has yet to be read.
struct HereDocument {
    delimiter: String,
    /// Whether the delimiter is quoted, so that the shell does not expand the text.
    is_quoted: bool,
    /// Whether the operator is `<<-`, which allows tabs before the delimiter.
    strips_tabs: bool,
}

/// The state of one pass over a command line.
struct Scanner<'a> {
    line: &'a [Char<'a>],
    position: usize,
    frame: Frame<'a>,
    outer_frames: Vec<Frame<'a>>,
    /// The here-documents that begin on the next line.
    here_documents: Vec<HereDocument>,
    /// Whether a command so far runs text that is not written out in its words.
    runs_unseen_text: bool,
    depth: usize,
}

/// Returns the characters of `text`, with none of them marked as foreign.
pub(super) fn own_chars<'a>(text: &str) -> Word<'a> {
    text.chars()
        .map(|value| Char { value, source: None, is_expansion: false, may_split: false })
        .collect()
}

/// Returns the characters of `marked`, each with its source if it is foreign.
pub(super) fn chars_of(marked: &MarkedText) -> Word<'_> {
    let mut parts = marked.parts.iter().peekable();
    let mut chars = Vec::new();
    for (offset, value) in marked.text.char_indices() {
        parts.next_if(|part| part.range.end <= offset);
        let part = parts.peek().filter(|part| part.range.start <= offset);
        chars.push(Char {
            value,
            source: part.map(|part| &part.source),
            is_expansion: false,
            may_split: false,
        });
    }
    chars
}

/// Fails if the foreign text in the command `line` chooses a program, or adds a command, a word, an
/// option or an expansion.
pub(super) fn check_line(line: &[Char<'_>]) -> Checked {
    if line.iter().all(|c| c.source.is_none()) {
        return Ok(());
    }

    require(line, |value| value != '\0', Harm::ZeroByte)?;
    if check_nested_line(line, 0)? {
        require_plain(line, Harm::Code)?;
    }
    Ok(())
}

/// Fails if the foreign text in the `words` of one command chooses a program or adds an option.
pub(super) fn check_words(words: &[Word<'_>]) -> Checked {
    if check_command(words, 0)? {
        words.iter().try_for_each(|word| require_plain(word, Harm::Code))?;
    }
    Ok(())
}

/// Returns whether the author's command `line` may run its input as commands.
pub(super) fn line_runs_its_input(line: &str) -> bool {
    check_nested_line(&own_chars(line), 0).unwrap_or(true)
}

/// Fails if foreign text chooses the program at `path`. It may name one of the directories between
/// the author's slashes, as in `/opt/VERSION/bin/app`.
pub(super) fn check_program(path: &[Char<'_>]) -> Checked {
    let is_own_slash = |c: &Char<'_>| c.value == '/' && c.source.is_none();
    let components: Vec<&[Char<'_>]> = path.split(is_own_slash).collect();
    for (index, component) in components.iter().enumerate() {
        let name = text_of(component);
        let is_directory = index > 0 && index + 1 < components.len();
        let is_host = index > 1 && components[index - 1].is_empty();
        if !is_directory || is_host || name == ".." || name.contains('/') {
            forbid(component, Harm::Program)?;
        }
    }
    Ok(())
}

/// Returns whether the environment variable `name` decides which code a command runs.
pub(super) fn selects_code(name: &str) -> bool {
    name.ends_with("PATH") || name.starts_with("LD_") || ["ENV", "BASH_ENV"].contains(&name)
}

fn check_nested_line(line: &[Char<'_>], depth: usize) -> RunsUnseenText {
    if depth > DEPTH_MAX {
        return Ok(true);
    }

    let frame = Frame::default();
    Scanner {
        line,
        position: 0,
        frame,
        outer_frames: Vec::new(),
        here_documents: Vec::new(),
        // The shell parses whatever an outer one has expanded.
        runs_unseen_text: line.iter().any(|c| c.is_expansion),
        depth,
    }
    .run()
}

impl<'a> Scanner<'a> {
    fn run(mut self) -> RunsUnseenText {
        // Foreign text may have quotes of its own, as from `| quote`, but must close them again.
        let mut quote_before = None;
        while let Some(char) = self.next() {
            let was_foreign = self.position > 1 && self.line[self.position - 2].source.is_some();
            if !was_foreign {
                quote_before = self.frame.quote;
            }

            match self.frame.quote {
                Some('\'') if char.value == '\'' => self.frame.quote = None,
                Some('\'') => self.push(char),
                Some(_) => self.scan_in_double_quotes(char)?,
                None => self.scan_unquoted(char)?,
            }

            let is_continued = self.peek().is_some_and(|next| next.source.is_some());
            if !is_continued && self.frame.quote != quote_before {
                forbid(&[char], Harm::Quoting)?;
            }
        }

        self.end_command()?;
        while let Some(outer) = self.outer_frames.pop() {
            self.frame = outer;
            self.end_command()?;
        }
        Ok(self.runs_unseen_text)
    }

    fn scan_in_double_quotes(&mut self, char: Char<'a>) -> Checked {
        match char.value {
            '"' => self.frame.quote = None,
            '\\' if self.peek().is_none_or(|next| "$`\"\\\n".contains(next.value)) => {
                self.scan_escape(char)?;
            }
            '$' | '`' => self.scan_expansion(char)?,
            _ => self.push(char),
        }
        Ok(())
    }

    fn scan_unquoted(&mut self, char: Char<'a>) -> Checked {
        let word = self.frame.word.as_deref().unwrap_or_default();
        match char.value {
            '\'' | '"' => {
                self.frame.quote = Some(char.value);
                self.frame.is_quoted = true;
                self.frame.word.get_or_insert_default();
            }
            '\\' => self.scan_escape(char)?,
            '$' | '`' => self.scan_expansion(char)?,
            // Without a shell, a carriage return ends a word too.
            value if char.source.is_some() && OTHER_LINE_BREAKS.contains(value) => {
                forbid(&[char], Harm::Word)?;
            }
            ' ' | '\t' => {
                forbid(&[char], Harm::Word)?;
                self.end_word()?;
            }
            '\n' | ';' | '&' | '|' | '(' | ')' => {
                forbid(&[char], Harm::Command)?;
                self.scan_operator(char.value)?;
            }
            '<' | '>' => {
                forbid(&[char], Harm::Command)?;
                self.scan_redirection(char.value)?;
            }
            '#' if self.frame.word.is_none() => {
                forbid(&[char], Harm::Command)?;
                self.take_line()?;
            }
            value => {
                let begins_path = word.last().is_none_or(|last| "=:".contains(last.value));
                self.frame.has_brace |= value == '{';
                if "*?[{}".contains(value)
                    || (value == '~' && begins_path)
                    || (value == ',' && self.frame.has_brace)
                {
                    forbid(&[char], Harm::Expansion)?;
                }
                self.push(char);
            }
        }
        Ok(())
    }

    fn scan_escape(&mut self, backslash: Char<'a>) -> Checked {
        let escaped = self.next();
        if escaped.is_none_or(|escaped| escaped.source.is_some() != backslash.source.is_some()) {
            forbid(&[backslash], Harm::Quoting)?;
            forbid(escaped.as_slice(), Harm::Quoting)?;
        }

        self.frame.is_quoted = true;
        if let Some(escaped) = escaped.filter(|escaped| escaped.value != '\n') {
            self.push(escaped);
        }
        Ok(())
    }

    fn scan_operator(&mut self, operator: char) -> Checked {
        self.end_command()?;
        match operator {
            '\n' => self.scan_here_documents()?,
            '(' => {
                // bash evaluates even quoted text after `((`, and has other tokens there.
                if self.peek().is_some_and(|next| next.value == '(') {
                    require_plain(&self.line[self.position..], Harm::Code)?;
                }
                self.frame.parentheses += 1;
            }
            ')' if self.frame.parentheses > 0 => self.frame.parentheses -= 1,
            ')' => self.frame = self.outer_frames.pop().unwrap_or_default(),
            _ => {}
        }
        Ok(())
    }

    fn scan_redirection(&mut self, first: char) -> Checked {
        // The number in `2>` is not a word of the command.
        self.frame.word.take_if(|word| word.iter().all(|c| c.value.is_ascii_digit()));
        self.end_word()?;

        let rest = self.take_while(|value| "<>&|-".contains(value));
        forbid(rest, Harm::Command)?;
        self.frame.redirection = Some(match (first, text_of(rest).as_str()) {
            ('<', "<") => Redirection::HereDocument { strips_tabs: false },
            ('<', "<-") => Redirection::HereDocument { strips_tabs: true },
            _ => Redirection::File,
        });
        Ok(())
    }

    /// Scans what follows a `$` or a backquote.
    fn scan_expansion(&mut self, sign: Char<'a>) -> Checked {
        forbid(&[sign], Harm::Expansion)?;
        let may_split = self.frame.quote.is_none() || names_list(&self.line[self.position..]);
        self.push(Char { is_expansion: true, may_split, ..sign });

        if sign.value == '`' {
            let inner = self.take_while(|value| value != '`');
            forbid(self.next().as_slice(), Harm::Expansion)?;
            if inner.iter().any(|c| c.value == '\\') {
                require_plain(inner, Harm::Quoting)?;
                self.give_up()?;
            }
            self.runs_unseen_text |= check_nested_line(inner, self.depth + 1)?;
            return Ok(());
        }

        forbid(self.peek().as_slice(), Harm::Expansion)?;
        let start: String = self.line[self.position..].iter().take(2).map(|c| c.value).collect();
        match start.as_bytes() {
            b"((" => {
                let inner = self.take_while(|value| value != ')');
                require(inner, |value| value.is_ascii_digit(), Harm::Expansion)?;
                if inner.iter().skip(2).any(|c| "('\"`\\".contains(c.value)) {
                    return self.give_up();
                }
                for _ in 0..2 {
                    forbid(self.next().as_slice(), Harm::Expansion)?;
                }
            }
            [b'(', ..] => {
                self.position += 1;
                self.outer_frames.push(std::mem::take(&mut self.frame));
            }
            [b'{', ..] => {
                let inner = self.take_while(|value| value != '}');
                forbid(inner, Harm::Expansion)?;
                if inner.iter().any(|c| "$'\"`\\".contains(c.value)) {
                    return self.give_up();
                }
                forbid(self.next().as_slice(), Harm::Expansion)?;
            }
            [b'\'' | b'[', ..] if self.frame.quote.is_none() => return self.give_up(),
            _ => {
                forbid(self.take_while(|c| c.is_ascii_alphanumeric() || c == '_'), Harm::Expansion)?
            }
        }
        Ok(())
    }

    fn scan_here_documents(&mut self) -> Checked {
        for document in std::mem::take(&mut self.here_documents) {
            let text = self.take_here_document(&document)?;
            if !document.is_quoted {
                check_expanded_text(text)?;
            }
        }
        Ok(())
    }

    /// Skips the text of `document` and its delimiter, and returns the text.
    fn take_here_document(&mut self, document: &HereDocument) -> Result<&'a [Char<'a>], Refusal> {
        let rest = &self.line[self.position..];
        let beginning = self.position;
        let visible = |text: &str| text.replace(char::is_control, "");
        while self.position < self.line.len() {
            let start = self.position;
            let line = text_of(self.take_line()?);
            self.next();

            // Shells differ on a line that only resembles the delimiter. For example, bash ends
            // the document at `EOF)`.
            if !visible(&line).starts_with(&visible(&document.delimiter)) {
                continue;
            }

            // This includes the line breaks around the delimiter.
            forbid(&self.line[start - 1..self.position], Harm::Command)?;
            let stripped = if document.strips_tabs { line.trim_start_matches('\t') } else { &line };
            if stripped == document.delimiter {
                return Ok(&rest[..start - beginning]);
            }
            self.give_up()?;
        }

        // Without a delimiter, the `<<` may have meant something else, such as a shift.
        require_plain(rest, Harm::Quoting)?;
        Ok(rest)
    }

    /// Returns the rest of a line of a comment or a here-document, without its line feed. Fails if
    /// foreign text could end the line earlier.
    fn take_line(&mut self) -> Result<&'a [Char<'a>], Refusal> {
        let line = self.take_while(|value| value != '\n');
        let length = line.len() - usize::from(line.last().is_some_and(|last| last.value == '\r'));
        require(&line[..length], |value| !OTHER_LINE_BREAKS.contains(value), Harm::Command)?;
        Ok(line)
    }

    fn end_word(&mut self) -> Checked {
        let is_quoted = std::mem::take(&mut self.frame.is_quoted);
        self.frame.has_brace = false;
        let Some(word) = self.frame.word.take() else { return Ok(()) };
        match self.frame.redirection.take() {
            Some(Redirection::File) => {}
            Some(Redirection::HereDocument { strips_tabs }) => {
                forbid(&word, Harm::Command)?;
                let delimiter = text_of(&word);
                self.here_documents.push(HereDocument { delimiter, is_quoted, strips_tabs });
            }
            // The patterns of `case` end in a parenthesis, which would seem to close the `$(`.
            None if !self.outer_frames.is_empty() && text_of(&word) == "case" => self.give_up()?,
            None => self.frame.words.push(word),
        }
        Ok(())
    }

    fn end_command(&mut self) -> Checked {
        self.end_word()?;
        self.frame.redirection = None;
        let words = std::mem::take(&mut self.frame.words);
        self.runs_unseen_text |= check_command(&words, self.depth)?;

        self.frame.is_in_test |= has_word(&words, &["[["]);
        if self.frame.is_in_test && has_word(&words, &EVALUATING_TESTS) {
            words.iter().try_for_each(|word| require_plain(word, Harm::Code))?;
        }
        if words.last().is_some_and(|word| is_own(word) && text_of(word) == "]]") {
            self.frame.is_in_test = false;
        }
        Ok(())
    }

    /// Accepts only plain words in the rest of the line, whose quoting is unknown.
    fn give_up(&mut self) -> Checked {
        require_plain(&self.line[self.position..], Harm::Quoting)
    }

    fn push(&mut self, char: Char<'a>) {
        self.frame.word.get_or_insert_default().push(char);
    }

    fn peek(&self) -> Option<Char<'a>> {
        self.line.get(self.position).copied()
    }

    fn next(&mut self) -> Option<Char<'a>> {
        self.peek().inspect(|_| self.position += 1)
    }

    fn take_while(&mut self, accepts: impl Fn(char) -> bool) -> &'a [Char<'a>] {
        let rest = &self.line[self.position..];
        let length = rest.iter().take_while(|char| accepts(char.value)).count();
        self.position += length;
        &rest[..length]
    }
}

/// Fails if foreign text adds to an expansion in the `text` of a here-document.
fn check_expanded_text(text: &[Char<'_>]) -> Checked {
    require(text, |value| !"$`\\".contains(value), Harm::Expansion)?;

    // A command or a calculation may span any number of lines.
    let whole = text_of(text);
    if ["$(", "$[", "`"].iter().any(|sign| whole.contains(sign)) {
        require_plain(text, Harm::Expansion)?;
    }

    for after_sign in text.split(|c| c.value == '$').skip(1) {
        let length = match after_sign.first() {
            Some(first) if first.value == '{' => {
                after_sign.iter().take_while(|c| c.value != '}').count()
            }
            first => usize::from(first.is_some()),
        };
        forbid(&after_sign[..length], Harm::Expansion)?;
    }
    Ok(())
}

/// Returns whether the text `after_sign` expands a list, as in `$@` and `${a[@]}`.
fn names_list(after_sign: &[Char<'_>]) -> bool {
    let mut values = after_sign.iter().map(|c| c.value);
    match values.next() {
        Some('{') => values.take_while(|value| !"$}".contains(*value)).any(|value| value == '@'),
        first => first == Some('@'),
    }
}

fn text_of(chars: &[Char<'_>]) -> String {
    chars.iter().map(|char| char.value).collect()
}

fn is_own(word: &[Char<'_>]) -> bool {
    word.iter().all(|char| char.source.is_none())
}

fn has_word(words: &[Word<'_>], wanted: &[&str]) -> bool {
    words.iter().any(|word| wanted.contains(&text_of(word).as_str()))
}

/// Fails with `harm` if one of `chars` is foreign.
fn forbid(chars: &[Char<'_>], harm: Harm) -> Checked {
    require(chars, |_| false, harm)
}

/// Fails with `harm` unless each foreign text in `chars` is a plain word.
fn require_plain(chars: &[Char<'_>], harm: Harm) -> Checked {
    let runs = chars.chunk_by(|a, b| a.source.is_some() == b.source.is_some());
    runs.filter(|run| !is_plain(&text_of(run))).try_for_each(|run| forbid(run, harm))
}

/// Fails with `harm` if `chars` has a foreign character for which `accepts` returns false.
fn require(chars: &[Char<'_>], accepts: impl Fn(char) -> bool, harm: Harm) -> Checked {
    let source = chars.iter().filter(|char| !accepts(char.value)).find_map(|char| char.source);
    source.map_or(Ok(()), |source| Err(Refusal { source: source.clone(), harm }))
}
