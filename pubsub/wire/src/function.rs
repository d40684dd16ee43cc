//! Calls of execution functions, and the parsing of command-line arguments into such calls.
//!
//! An operator's command-line words become positional arguments, keyword arguments and nested calls
//! ([`Invocation::read`]). These become part of the signed job. The state machine then authorizes
//! the job, and the minion runs it.
//!
//! The words are parsed only once, according to a [`WordRule`] and the function's parameters in the
//! [`catalog`]. Salt's commands parse them before they submit the job. For other clients, the
//! master that accepts the job does. A job lists every call that it makes. A minion rejects the job
//! if its arguments imply a call that is not listed.

use crate::build_table::assert_outside_state_machine;
use crate::catalog::{self, Flag, Parameter, ParameterKind};
use crate::mine::{ALLOW, ALLOW_KIND};
use crate::schedule::Timing;
use crate::{Decoder, Map, Value, value};
use regex::Regex;
use serde::{Deserialize, Serialize};
use std::sync::LazyLock;

/// The name of the function that runs another function and stores the result in the mine.
pub const MINE_SEND: &str = "mine.send";

/// The name of the function that kills a running job on a minion.
pub const KILL_JOB: &str = "saltutil.kill_job";

/// Another name for [`KILL_JOB`]. Salt sends a different signal for each.
pub const TERM_JOB: &str = "saltutil.term_job";

/// The functions that end the job whose jid is their first argument.
pub const KILL_FUNCTIONS: [&str; 3] = [KILL_JOB, TERM_JOB, "saltutil.signal_job"];

/// The keyword of `mine.send` that names the function to run, if the first argument is an alias.
pub(crate) const MINE_FUNCTION: &str = "mine_function";

/// The keywords that `mine.send` consumes itself. It passes all others to the function that it
/// runs.
pub(crate) const MINE_SEND_KEYWORDS: [&str; 4] = ["name", MINE_FUNCTION, ALLOW, ALLOW_KIND];

/// The functions that make a minion run another function later.
const SCHEDULING_FUNCTIONS: [&str; 2] = ["schedule.add", "schedule.modify"];

/// The keywords of `schedule.add` and `schedule.modify` other than those of a [`Timing`]. Only
/// `function`, `job_args` and `job_kwargs` among them affect the scheduled call.
const SCHEDULE_KEYWORDS: [&str; 14] = [
    "name",
    "function",
    "job_args",
    "job_kwargs",
    "test",
    "persist",
    "offline",
    "enabled",
    "maxrunning",
    "jid_include",
    "return_job",
    "returner",
    "metadata",
    "saved",
];

/// The maximum number of nested calls that are listed. Each listed call has a copy of the arguments
/// of all further ones. A longer chain needs full control of the minion.
pub(crate) const NESTED_CALLS_MAX: usize = 3;

/// The names that Salt accepts for a keyword argument. Python's `\w` is a letter, a number or `_`.
/// Unlike Rust's, it is never a combining mark.
static KEYWORD_NAME: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^[\p{L}\p{Nl}\p{No}_][\p{L}\p{N}_.-]*$").expect("the expression is valid")
});

/// The error for a function name that does not have the form `MODULE.FUNCTION`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid function name {name:?}; use the form MODULE.FUNCTION, for example test.ping")]
pub struct InvalidFunctionName {
    /// The first 80 characters of the name.
    pub name: String,
}

/// Checks the name of an execution function.
///
/// Fails with a message for the operator unless `function` has the form `MODULE.FUNCTION`.
pub fn check_name(function: &str) -> Result<(), InvalidFunctionName> {
    let is_identifier = |part: &str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    let part_count = function.split('.').count();
    if part_count < 2
        || !function.split('.').all(is_identifier)
        || function.len() > crate::limits::FUNCTION_NAME_BYTES_MAX
    {
        return Err(InvalidFunctionName { name: function.chars().take(80).collect() });
    }
    Ok(())
}

/// A call of a Salt execution function, with its arguments.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Invocation {
    /// The name of the function, as `module.function`.
    pub function: String,
    /// Positional arguments.
    pub arguments: Vec<Value>,
    /// Keyword arguments.
    pub keywords: Map,
}

/// The reason why command-line words could not be parsed into function arguments.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ArgumentParseError {
    /// The keyword argument with this name was given more than once.
    #[error("the argument {0:?} is specified twice; pass it only once")]
    DuplicateKeyword(String),
    /// A list or mapping in an argument exceeds the complexity limits.
    #[error(transparent)]
    Complex(#[from] value::TooComplex),
}

/// The rule by which a word of a command line becomes a value.
#[derive(Debug, Clone, Copy)]
pub enum WordRule {
    /// The rule of Saltern's own commands. A parameter that takes text gets its word byte for byte.
    /// Other words are parsed by [`value::from_word`].
    Saltern,
    /// The rule for words that were written for Salt, with the function that reads one as YAML. The
    /// YAML loader is in a higher crate, which provides this rule as `saltern_sls::SALT_WORDS`.
    ///
    /// Unlike in Salt, a shell command is never parsed, and a number for a parameter that takes
    /// text stays as it was typed.
    Salt(fn(&str) -> Result<Value, value::TooComplex>),
}

impl WordRule {
    /// Splits a `name=value` word into name and value, or returns `None` if it has another form.
    ///
    /// Salt does not split a word of several lines. Every keyword under Salt's rule is therefore
    /// also a keyword under Saltern's. The guard against foreign text relies on this.
    pub fn keyword(self, word: &str) -> Option<(&str, &str)> {
        let (name, text) = split_keyword(word)?;
        match self {
            Self::Saltern => Some((name, text)),
            Self::Salt(_) => {
                let text = text.strip_suffix('\n').unwrap_or(text);
                (!text.contains('\n')).then_some((name, text))
            }
        }
    }

    /// Returns the value of `word` as an argument of `function`. `parameter` is `None` if the
    /// function declares no parameter for the word.
    ///
    /// Fails if a list or mapping is too complex.
    pub(crate) fn value(
        self,
        function: &str,
        parameter: Option<&Parameter>,
        word: &str,
    ) -> Result<Value, value::TooComplex> {
        let Self::Salt(read) = self else {
            let takes_text = parameter.is_none_or(|parameter| parameter.takes_text);
            return if takes_text { Ok(word.into()) } else { value::from_word(word) };
        };
        let Some(parameter) = parameter.filter(|parameter| parameter.takes_text) else {
            return read(word);
        };

        let is_code = parameter.name == "code" && function.starts_with("cmd.exec_code");
        if parameter.name == "cmd" || is_code {
            return Ok(word.into());
        }

        let parsed = read(word)?;
        if !parsed.is_number() {
            return Ok(parsed);
        }

        // If a word that parsed as a number contains whitespace, it also has a YAML tag, anchor or
        // comment, which must not become part of the text.
        let typed = word.trim();
        let is_bare = !typed.contains(char::is_whitespace);
        Ok(if is_bare { typed.into() } else { value::repr(&parsed).into() })
    }
}

impl Invocation {
    /// Parses command-line `words` like [`Invocation::read`], by Saltern's own rule.
    ///
    /// Fails if a keyword is given twice, or if a list or mapping is too complex.
    pub fn from_words(function: &str, words: &[String]) -> Result<Self, ArgumentParseError> {
        Self::read_words(WordRule::Saltern, function, words)
    }

    /// Parses command-line `words` like [`Invocation::read`], and fails in the same cases.
    pub fn read_words(
        rule: WordRule,
        function: &str,
        words: &[String],
    ) -> Result<Self, ArgumentParseError> {
        Self::read(rule, function, &items_of(words))
    }

    /// Parses `items` into the positional and keyword arguments of `function`. A string is a word
    /// of a command line, and any other item is a positional argument as it is.
    ///
    /// As in Salt, `name=value` is a keyword argument, unless a required parameter would then be
    /// left without a value. For example, in `cmd.run 'j=1; echo $j'` the word is the command.
    ///
    /// Fails if a list or mapping is too complex. By Saltern's rule, also fails if a keyword is
    /// given twice. By Salt's, the last one counts.
    pub fn read(
        rule: WordRule,
        function: &str,
        items: &[Value],
    ) -> Result<Self, ArgumentParseError> {
        if function == MINE_SEND {
            return Self::read_mine_send(rule, items);
        }
        let parameters = catalog::parameters_of(function).unwrap_or(catalog::ANYTHING);
        Self::read_with_parameters(rule, function, parameters, items)
    }

    /// Parses `items` like [`Invocation::read`], and fails in the same cases, but uses the given
    /// `parameters` instead of looking `function` up in the catalog.
    pub fn read_with_parameters(
        rule: WordRule,
        function: &str,
        parameters: &[Parameter],
        items: &[Value],
    ) -> Result<Self, ArgumentParseError> {
        let is_salt = matches!(rule, WordRule::Salt(_));
        let keyword_value = |name: &str, word: &str| {
            if !is_salt && is_file_content(function, name, word) {
                return Ok(Value::from(word));
            }
            rule.value(function, catalog::by_name(parameters, name), word)
        };

        let mut call = Self { function: function.into(), ..Self::default() };
        let mut unquoted_keywords = Map::new();
        for (item, keyword) in items.iter().zip(classify_words(rule, items, parameters)) {
            if let Some((name, word)) = keyword {
                call.put_keyword(rule, name, keyword_value(name, word)?)?;
                continue;
            }
            let Some(word) = item.as_str() else {
                call.arguments.push(item.clone());
                continue;
            };

            let parameter = catalog::by_position(parameters, call.arguments.len());
            let parsed = rule.value(function, parameter, word)?;

            // Salt looks for keywords a second time, so quotes around `name=value` do not hide it.
            let is_required = parameter.is_some_and(|each| each.form == ParameterKind::Required);
            if is_salt
                && !is_required
                && parsed != *item
                && let Some((name, text)) = parsed.as_str().and_then(|text| rule.keyword(text))
                && catalog::by_name(parameters, name).is_some()
            {
                unquoted_keywords.insert(name.into(), keyword_value(name, text)?);
                continue;
            }
            call.arguments.push(parsed);
        }

        for (name, parsed) in unquoted_keywords {
            call.keywords.entry(name).or_insert(parsed);
        }
        Ok(call)
    }

    /// Returns the call that this call makes, followed by the call that that one makes, and so on.
    /// Each of them is authorised too.
    pub fn nested(&self) -> Vec<Self> {
        assert_outside_state_machine("the list of functions that call another");

        std::iter::successors(self.inner_call(), Self::inner_call).take(NESTED_CALLS_MAX).collect()
    }

    /// Returns the call that `mine.send` runs, or that `schedule.add` or `schedule.modify`
    /// schedules.
    ///
    /// Returns `None` for other functions, and if the arguments do not describe a call that can be
    /// authorised on its own. For example, the permission to kill a job depends on that job.
    pub(crate) fn inner_call(&self) -> Option<Self> {
        let inner = self.mine_send_inner_call().or_else(|| self.scheduled_call())?;
        let has_arguments = !inner.arguments.is_empty() || !inner.keywords.is_empty();
        let kills_job = has_arguments && KILL_FUNCTIONS.contains(&inner.function.as_str());
        (!kills_job).then_some(inner)
    }

    /// Removes the positional arguments that are written as `name=value`, and returns them as
    /// keyword arguments. A Salt minion reads the `arg` of a reaction or an orchestration that way.
    ///
    /// Fails if a keyword is written twice, or if a list or mapping is too complex.
    pub fn take_written_keywords(&mut self, rule: WordRule) -> Result<Map, ArgumentParseError> {
        let mut written = Map::new();
        if !self.arguments.iter().filter_map(Value::as_str).any(|word| word.contains('=')) {
            return Ok(written);
        }

        // The other arguments stay unparsed, so only their positions matter. The exception is the
        // name of the function that `mine.send` runs.
        let matters = |word: &&str| rule.keyword(word).is_some() || check_name(word).is_ok();
        let words = self.arguments.iter().map(|item| item.as_str().filter(matters));
        let items: Vec<Value> = words.map(|word| word.map_or(Value::Null, Value::from)).collect();

        for (name, value) in Self::read(rule, &self.function, &items)?.keywords {
            let is_written = |item: &Value| {
                let keyword = item.as_str().and_then(|word| rule.keyword(word));
                keyword.is_some_and(|(found, _)| found == name)
            };
            let Some(position) = self.arguments.iter().rposition(is_written) else { continue };

            self.arguments.remove(position);
            if self.arguments.iter().any(is_written) {
                return Err(ArgumentParseError::DuplicateKeyword(name));
            }
            written.insert(name, value);
        }
        Ok(written)
    }

    /// Returns this call with the defaults that apply if a template, a state or the mine makes it.
    ///
    /// As in Salt, only a command that an operator calls directly gets a shell by default. Other
    /// commands often contain grains or pillar values, which a shell must not interpret.
    #[must_use]
    pub fn into_indirect(mut self) -> Self {
        const PYTHON_SHELL: &str = "python_shell";

        let entry = catalog::find(&self.function);
        let Some(entry) = entry.filter(|entry| entry.has(Flag::NoShellWhenIndirect)) else {
            return self;
        };

        let position = entry.parameters.iter().position(|parameter| parameter.name == PYTHON_SHELL);
        let argument = match position.and_then(|position| self.arguments.get_mut(position)) {
            Some(argument) => argument,
            None => self.keywords.entry(PYTHON_SHELL).or_insert(Value::Null),
        };
        if argument.is_null() {
            *argument = false.into();
        }

        self
    }

    /// Returns the call that this `schedule.add` or `schedule.modify` makes the minion run later.
    ///
    /// Returns `None` for other functions, and if the arguments do not describe the call in full.
    /// For example, `schedule.modify` can pass new arguments to whatever function a schedule has.
    fn scheduled_call(&self) -> Option<Self> {
        let is_known =
            |name: &str| SCHEDULE_KEYWORDS.contains(&name) || Timing::KEYS.contains(&name);
        if !SCHEDULING_FUNCTIONS.contains(&self.function.as_str())
            || !self.keywords.keys().all(|name| is_known(name))
        {
            return None;
        }

        let keyword = |name: &str| self.keywords.get(name).filter(|value| !value.is_null());
        let arguments = keyword("job_args").map(|value| value.as_array().cloned());
        let keywords = keyword("job_kwargs").map(|value| value.as_object().cloned());
        Some(Self {
            function: keyword("function")?.as_str()?.to_owned(),
            arguments: arguments.unwrap_or(Some(Vec::new()))?,
            keywords: keywords.unwrap_or(Some(Map::new()))?,
        })
    }

    /// Returns the call whose result `mine.send` stores in the mine.
    ///
    /// Returns `None` if this call is not `mine.send`, or if its arguments do not name a function.
    pub fn mine_send_inner_call(&self) -> Option<Self> {
        if self.function != MINE_SEND {
            return None;
        }

        let named = self.keywords.get(MINE_FUNCTION).or_else(|| self.name_argument());
        let function = named?.as_str()?.to_owned();
        let mut keywords = self.keywords.clone();
        keywords.retain(|name, _| !MINE_SEND_KEYWORDS.contains(&name.as_str()));
        Some(Self {
            function,
            arguments: self.arguments.iter().skip(1).cloned().collect(),
            keywords,
        })
    }

    /// Returns the unparsed jid of the job that this call of one of [`KILL_FUNCTIONS`] kills.
    ///
    /// Returns `None` for other functions, or if the jid is missing or not a string.
    pub fn killed_job(&self) -> Option<&str> {
        assert_outside_state_machine("the list of functions that kill a job");

        if !KILL_FUNCTIONS.contains(&self.function.as_str()) {
            return None;
        }
        self.first_argument("jid")?.as_str()
    }

    /// Returns the argument for a first parameter that is called `name`.
    pub(crate) fn name_argument(&self) -> Option<&Value> {
        self.first_argument("name")
    }

    /// Returns the keyword argument `name` if present, and otherwise the first positional argument.
    fn first_argument(&self, name: &str) -> Option<&Value> {
        self.keywords.get(name).or_else(|| self.arguments.first())
    }

    /// Adds a keyword argument. If the call already has one with that name, Salt's rule replaces it
    /// and Saltern's fails.
    fn put_keyword(
        &mut self,
        rule: WordRule,
        name: &str,
        value: Value,
    ) -> Result<(), ArgumentParseError> {
        match (self.keywords.insert(name.into(), value), rule) {
            (Some(_), WordRule::Saltern) => Err(ArgumentParseError::DuplicateKeyword(name.into())),
            (Some(_), WordRule::Salt(_)) | (None, _) => Ok(()),
        }
    }

    /// Parses the arguments of `mine.send`. Words that `mine.send` does not consume itself are
    /// parsed according to the parameters of the function that it runs.
    fn read_mine_send(rule: WordRule, items: &[Value]) -> Result<Self, ArgumentParseError> {
        let own_value = |word: &str| rule.value(MINE_SEND, Some(&catalog::text("name")), word);

        let mut call = Self { function: MINE_SEND.into(), ..Self::default() };
        let mut passed_on = Vec::new();
        for item in items {
            match item.as_str().and_then(|word| rule.keyword(word)) {
                Some((name, text)) if MINE_SEND_KEYWORDS.contains(&name) => {
                    call.put_keyword(rule, name, own_value(text)?)?;
                }
                None if call.arguments.is_empty() => {
                    let name = item.as_str().map(own_value).transpose()?;
                    call.arguments.push(name.unwrap_or_else(|| item.clone()));
                }
                Some(_) | None => passed_on.push(item.clone()),
            }
        }

        let function = call.mine_send_inner_call().unwrap_or_default().function;
        let parameters = catalog::parameters_of(&function).unwrap_or(catalog::ANYTHING);
        let inner = Self::read_with_parameters(rule, &function, parameters, &passed_on)?;
        call.arguments.extend(inner.arguments);
        call.keywords.extend(inner.keywords);
        Ok(call)
    }
}

/// Returns command-line `words` as the items that [`Invocation::read`] takes.
pub fn items_of(words: &[String]) -> Vec<Value> {
    words.iter().map(|word| Value::from(word.as_str())).collect()
}

/// Returns whether `word`, the value of the keyword `name`, is the content of a file that must not
/// be parsed as a list or mapping.
///
/// This is the case for `state.single … contents=` with JSON or a section of an INI file. A list of
/// lines can still be passed as a JSON array.
fn is_file_content(function: &str, name: &str, word: &str) -> bool {
    function == "state.single"
        && name == "contents"
        && word.starts_with(['{', '['])
        && Decoder::MESSAGE.json::<Vec<serde::de::IgnoredAny>>(word).is_err()
}

/// Decides which command-line `words` are keyword arguments. Returns one item per word: the name
/// and value for a keyword argument, or `None` for a positional argument.
fn classify_words<'a>(
    rule: WordRule,
    words: &'a [Value],
    parameters: &[Parameter],
) -> Vec<Option<(&'a str, &'a str)>> {
    let kind_of = |name: &str| catalog::by_name(parameters, name).map(|parameter| parameter.form);

    // Start by treating every `name=value` as a keyword. If the function takes any number of
    // positional arguments, only the names of its declared parameters count.
    let takes_rest = parameters.iter().any(|parameter| parameter.form == ParameterKind::Rest);
    let as_keyword = |word: &'a Value| {
        rule.keyword(word.as_str()?).filter(|(name, _)| !takes_rest || kind_of(name).is_some())
    };
    let mut keywords: Vec<_> = words.iter().map(as_keyword).collect();

    // Keywords that do not set a required parameter are candidates for becoming positional.
    // Unknown names come first, because such words are more likely to be plain text.
    let mut candidates = Vec::new();
    for (index, word) in keywords.iter().enumerate() {
        let Some((name, _)) = word else { continue };
        let parameter_kind = kind_of(name);
        if parameter_kind != Some(ParameterKind::Required) {
            candidates.push((parameter_kind, index));
        }
    }
    candidates.sort_by_key(|(parameter_kind, _)| parameter_kind.is_some());

    // Count the required parameters that the other words leave without a value.
    let required =
        parameters.iter().filter(|parameter| parameter.form == ParameterKind::Required).count();
    let missing = required.saturating_sub(words.len() - candidates.len());

    // Never use a mistaken keyword as a shell command. It could do harm (`name='echo reboot'`
    // reboots) or silently do nothing (`runas=www` succeeds).
    let is_command = parameters.first().is_some_and(|first| first.name == "cmd");
    candidates
        .retain(|(_, index)| !is_command || !keywords[*index].is_some_and(is_meant_as_keyword));

    // Turn just enough candidates into positional arguments to fill the required parameters.
    for (_, index) in candidates.iter().take(missing) {
        keywords[*index] = None;
    }

    keywords
}

/// Returns whether the word `name=text` looks like a keyword argument rather than a shell command.
///
/// This is the case if `text` has no shell operators, and either has no whitespace or follows
/// `name=` or `command=` (which states use for the command).
fn is_meant_as_keyword((name, text): (&str, &str)) -> bool {
    !text.contains([';', '\n', '&', '|', '('])
        && (matches!(name, "name" | "command") || !text.contains(char::is_whitespace))
}

/// Splits a `name=value` word into name and value, or returns `None` if it does not begin like a
/// keyword argument.
///
/// The name must begin with a letter or `_`, and continue with letters, digits, `_`, `-` or `.`. A
/// comparison such as `a==b` is not a keyword argument.
fn split_keyword(word: &str) -> Option<(&str, &str)> {
    let (name, text) = word.split_once('=')?;
    (KEYWORD_NAME.is_match(name) && !text.starts_with('=')).then_some((name, text))
}

/// Splits a command line into words as Salt does when it uses no shell. Returns `None` if a quote
/// is not closed, or if the line ends in the middle of an escape.
///
/// The rules are those of Python's `shlex.split`, which the `shlex` crate does not follow. A `#`
/// starts no comment, and between double quotes a backslash escapes only `"` and `\`.
pub fn split_command_line(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        if quote.is_none() && matches!(character, ' ' | '\t' | '\r' | '\n') {
            words.extend(word.take());
            continue;
        }

        let text = word.get_or_insert_default();
        match (quote, character) {
            (None, '\'' | '"') => quote = Some(character),
            (Some(open), _) if open == character => quote = None,
            (None | Some('"'), '\\') => {
                let escaped = characters.next()?;
                if quote.is_some() && !matches!(escaped, '"' | '\\') {
                    text.push('\\');
                }
                text.push(escaped);
            }
            _ => text.push(character),
        }
    }

    words.extend(word);
    quote.is_none().then_some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_contents_of_a_single_state_stay_as_typed_unless_they_are_a_json_array() {
        let contents = |word: &str| {
            let words = ["file.managed", "/f", &format!("contents={word}")].map(String::from);
            Invocation::from_words("state.single", &words).unwrap().keywords["contents"].clone()
        };

        assert_eq!(contents(r#"{"a": 1}"#), r#"{"a": 1}"#);
        assert_eq!(contents("[main]"), "[main]");
        assert_eq!(contents(r#"["a", "b"]"#), Value::from(["a", "b"]));
    }
    use serde_json::json;

    /// Parses a command line that consists of a function name and its arguments.
    fn call(line: &[&str]) -> Result<Invocation, ArgumentParseError> {
        Invocation::from_words(
            line[0],
            &line[1..].iter().map(|word| (*word).to_owned()).collect::<Vec<_>>(),
        )
    }

    #[test]
    fn words_are_parsed_according_to_the_functions_parameters() {
        let check = |line: &[&str], expected: Value| {
            let call = call(line).expect("arguments");
            assert_eq!(json!([call.arguments, call.keywords]), expected, "{line:?}");
        };

        // Each expected value is `[positional arguments, keyword arguments]`.
        check(
            &["cmd.run", "[ -d /tmp ]", "env={A: 3.10}"],
            json!([["[ -d /tmp ]"], {"env": {"A": "3.10"}}]),
        );
        check(&["cmd.run", "timeout=5", "j=1; echo $j"], json!([["j=1; echo $j"], {"timeout": 5}]));
        check(&["cmd.run", "env=1; echo $env"], json!([["env=1; echo $env"], {}]));
        check(&["cmd.run", "ls", "cdw=/tmp"], json!([["ls"], {"cdw": "/tmp"}]));
        check(&["cmd.run", "cwd=7", "cmd=true"], json!([[], {"cwd": "7", "cmd": "true"}]));
        check(&["cmd.run", "A=1 env"], json!([["A=1 env"], {}]));
        check(
            &["cmd.run", "name=echo reboot", "runas=www"],
            json!([[], {"name": "echo reboot", "runas": "www"}]),
        );
        check(&["grains.setval", "dn", "cn=a,dc=b"], json!([["dn", "cn=a,dc=b"], {}]));
        check(&["status.diskusage", "a=b"], json!([["a=b"], {}]));
        check(
            &["not.declared", "5", "a=[1]", "a==b", "1=2", "x y=z"],
            json!([[5, "a==b", "1=2", "x y=z"], {"a": [1]}]),
        );
        assert_eq!(
            call(&["test.arg", "a=1", "a=2"]),
            Err(ArgumentParseError::DuplicateKeyword("a".into()))
        );
    }

    #[test]
    fn a_command_line_is_split_as_python_splits_it() {
        for (line, expected) in [
            ("echo #x a#b", json!(["echo", "#x", "a#b"])),
            (" a\r\n'' b' c'\\ d ", json!(["a", "", "b c d"])),
            (r#""\$1 \" \\ '" '\"'"#, json!([r#"\$1 " \ '"#, r#"\""#])),
            ("", json!([])),
            ("a 'b", json!(null)),
            ("a \\", json!(null)),
        ] {
            assert_eq!(json!(split_command_line(line)), expected, "{line}");
        }
    }

    #[test]
    fn an_indirect_command_gets_a_shell_only_on_request() {
        let check = |line: &[&str], expected: Value| {
            let call = call(line).expect("arguments").into_indirect();
            assert_eq!(Value::from(call.keywords), expected, "{line:?}");
        };

        check(&["cmd.run", "id"], json!({"python_shell": false}));
        check(&["cmd.run", "id", "python_shell=None"], json!({"python_shell": false}));
        check(&["cmd.run", "id", "python_shell=True"], json!({"python_shell": true}));
        check(&["cmd.run", "id", "/", "", "root", "root", "/bin/sh", "True"], json!({}));
        check(&["cmd.shell", "id"], json!({}));
    }

    #[test]
    fn nested_returns_the_call_that_mine_send_runs() {
        let sent = call(&[
            "mine.send",
            "x",
            "j=1; id",
            "mine_function=cmd.run",
            "allow_tgt=*",
            "timeout=5",
        ]);

        assert_eq!(
            sent.expect("arguments").nested(),
            [call(&["cmd.run", "j=1; id", "timeout=5"]).expect("arguments")]
        );
        assert_eq!(
            call(&["mine.send", "name=test.ping"]).expect("arguments").nested()[0].function,
            "test.ping"
        );
        assert_eq!(call(&["test.arg", "mine_function=cmd.run"]).expect("arguments").nested(), []);
    }

    proptest::proptest! {
        #[test]
        fn any_text_for_a_parameter_that_takes_text_arrives_byte_for_byte(text in r#"(?s)([a-z]{1,3}=|name=|[\[{'"0-9])?.*[\]}'"]?"#) {
            proptest::prop_assume!(!text.starts_with("path="));
            assert_eq!(call(&["file.file_exists", &text]).expect("arguments").arguments, [json!(text)]);
        }
    }

    /// Returns the functions of the further calls of a command line.
    fn nested_functions(function: &str, words: &[&str]) -> Vec<String> {
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        let nested = Invocation::from_words(function, &words).expect("arguments").nested();
        nested.into_iter().map(|call| call.function).collect()
    }

    #[test]
    fn adding_a_schedule_is_a_call_of_its_function() {
        let add = |words: &[&str]| nested_functions("schedule.add", words);
        assert_eq!(add(&["a", "function=test.ping", "hours=1"]), ["test.ping"]);
        assert_eq!(
            add(&["a", "function=schedule.add", "job_kwargs={function: file.remove}"]),
            ["schedule.add", "file.remove"]
        );

        // These arguments do not describe a call that can be authorised on its own.
        assert!(nested_functions("schedule.modify", &["a", "job_args=[id]"]).is_empty());
        assert!(add(&["a", "function=test.arg", "job_args=id"]).is_empty());
        for kill in KILL_FUNCTIONS {
            assert!(add(&["a", &format!("function={kill}"), "job_args=[1]"]).is_empty());
        }
    }

    #[test]
    fn a_schedule_that_the_mine_adds_is_followed_to_its_function() {
        let words = ["x", "mine_function=schedule.add", "a", "function=cmd.run"];

        assert_eq!(nested_functions("mine.send", &words), ["schedule.add", "cmd.run"]);
    }

    #[test]
    fn a_long_chain_of_schedules_is_not_copied_for_each_link() {
        let link = "{function: schedule.add, job_kwargs: ";
        let chain = format!("job_kwargs={}{{function: a.b}}{}", link.repeat(30), "}".repeat(30));

        let nested = nested_functions("schedule.add", &["a", "function=schedule.add", &chain]);

        assert_eq!(nested, ["schedule.add"; NESTED_CALLS_MAX]);
    }
}
