//! Calls of execution functions, and the parsing of command-line arguments into such calls.
//!
//! The master that accepts a job turns the operator's command-line words into positional arguments,
//! keyword arguments and nested calls ([`Invocation::from_words`]). These become part of the signed
//! job. The state machine then authorizes the job, and the minion runs it.
//!
//! The words are parsed only once, according to the function's parameters in the [`catalog`]. A
//! word for a text parameter reaches the function byte for byte. A job lists every call that it
//! makes. A minion rejects the job if its arguments imply a call that is not listed.

use crate::build_table::assert_outside_state_machine;
use crate::catalog::{self, Flag, Parameter, ParameterKind};
use crate::mine::{ALLOW, ALLOW_KIND};
use crate::word::{WordKind, check_word};
use crate::{Decoder, Map, Value, value};
use serde::{Deserialize, Serialize};

/// The name of the function that runs another function and stores the result in the mine.
pub const MINE_SEND: &str = "mine.send";

/// The name of the function that kills a running job on a minion.
pub const KILL_JOB: &str = "saltutil.kill_job";

/// Another name for [`KILL_JOB`]. Salt sends a different signal for each.
pub const TERM_JOB: &str = "saltutil.term_job";

/// The functions that end the job whose jid is their first argument.
pub const KILL_FUNCTIONS: [&str; 3] = [KILL_JOB, TERM_JOB, "saltutil.signal_job"];

/// The keyword of `mine.send` that names the function to run, if the first argument is an alias.
const MINE_FUNCTION: &str = "mine_function";

/// The keywords that `mine.send` consumes itself. It passes all others to the function that it
/// runs.
const MINE_SEND_KEYWORDS: [&str; 4] = ["name", MINE_FUNCTION, ALLOW, ALLOW_KIND];

/// The maximum number of schedules within each other whose calls are listed. Each listed call has
/// a copy of the arguments of all further ones. A longer chain counts as an arbitrary command.
const NESTED_SCHEDULES_MAX: usize = 2;

/// Checks the name of an execution function.
///
/// Fails with a message for the operator unless `function` has the form `MODULE.FUNCTION`.
pub fn check_name(function: &str) -> Result<(), String> {
    let is_identifier = |part: &str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    let part_count = function.split('.').count();
    if part_count < 2
        || !function.split('.').all(is_identifier)
        || function.len() > crate::limits::FUNCTION_NAME_BYTES_MAX
    {
        let shown: String = function.chars().take(80).collect();
        return Err(format!(
            "invalid function name {shown:?}; use the form MODULE.FUNCTION, for example test.ping"
        ));
    }
    Ok(())
}

/// The built-in beacons that report neither the content of a file nor the result of foreign code.
/// A user who adds any other beacon needs the permission for any command.
const HARMLESS_BEACONS: [&str; 12] = [
    "cert_info",
    "diskusage",
    "inotify",
    "load",
    "memusage",
    "network_settings",
    "pkg",
    "ps",
    "service",
    "statistic",
    "status",
    "swapusage",
];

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

impl Invocation {
    /// Parses command-line `words` into the positional and keyword arguments of `function`.
    ///
    /// As in Salt, `name=value` is a keyword argument, unless a required parameter would then be
    /// left without a value. For example, in `cmd.run 'j=1; echo $j'` the word is the command.
    /// Values are parsed by [`value::from_word`], except for parameters that take text.
    ///
    /// Fails if a keyword is given twice, or if a list or mapping is too complex.
    pub fn from_words(function: &str, words: &[String]) -> Result<Self, ArgumentParseError> {
        if function == MINE_SEND {
            return Self::mine_send_from_words(words);
        }
        Self::from_words_with_parameters(
            function,
            catalog::parameters_of(function).unwrap_or(catalog::ANYTHING),
            words,
        )
    }

    /// Parses command-line `words` like [`Invocation::from_words`], but uses the given `parameters`
    /// instead of looking `function` up in the catalog.
    ///
    /// Fails if a keyword is given twice, or if a list or mapping is too complex.
    pub fn from_words_with_parameters(
        function: &str,
        parameters: &[Parameter],
        words: &[String],
    ) -> Result<Self, ArgumentParseError> {
        let parse_value = |parameter: Option<&Parameter>, word: &str| match parameter {
            Some(parameter) if !parameter.takes_text => value::from_word(word),
            Some(_) | None => Ok(word.into()),
        };

        let mut call = Self { function: function.into(), ..Self::default() };
        for (word, keyword) in words.iter().zip(classify_words(words, parameters)) {
            match keyword {
                Some((name, word)) if is_file_content(function, name, word) => {
                    call.put_keyword(name, word.into())?;
                }
                Some((name, word)) => {
                    let value = parse_value(catalog::by_name(parameters, name), word)?;
                    call.put_keyword(name, value)?;
                }
                None => {
                    let parameter = catalog::by_position(parameters, call.arguments.len());
                    call.arguments.push(parse_value(parameter, word)?);
                }
            }
        }

        Ok(call)
    }

    /// Returns the further calls that this call's arguments imply, so that they can be authorized
    /// too.
    ///
    /// These are the function that `mine.send` runs, the function that `schedule.add` schedules
    /// with its own further calls, and a placeholder `cmd.run` if the arguments could make the
    /// minion run an arbitrary command.
    pub fn nested(&self) -> Vec<Self> {
        self.nested_within(NESTED_SCHEDULES_MAX)
    }

    /// Returns the calls of [`Self::nested`], and follows at most `schedules_max` schedules.
    fn nested_within(&self, schedules_max: usize) -> Vec<Self> {
        if let Some(scheduled) = self.scheduled_call() {
            let Some(schedules_left) = schedules_max.checked_sub(1) else {
                return vec![Self::any_command()];
            };
            let further = scheduled.nested_within(schedules_left);
            return [scheduled].into_iter().chain(further).collect();
        }

        let runs_any_command = self.can_run_any_command()
            || self.mine_send_inner_call().is_some_and(|call| call.can_run_any_command());
        let any_command = runs_any_command.then(Self::any_command);
        self.mine_send_inner_call().into_iter().chain(any_command).collect()
    }

    /// Returns the placeholder for an arbitrary command. No argument pattern allows its keyword, so
    /// only a caller who may run `cmd.run` with any arguments is authorized for it.
    pub fn any_command() -> Self {
        let keywords = Map::from_iter([("any command".into(), true.into())]);
        Self { function: "cmd.run".into(), keywords, ..Self::default() }
    }

    /// Removes the positional arguments that are written as `name=value`, and returns them as
    /// keyword arguments. A Salt minion reads the `arg` of a reaction or an orchestration that way.
    ///
    /// Fails if a keyword is written twice, or if a list or mapping is too complex.
    pub fn take_written_keywords(&mut self) -> Result<Map, ArgumentParseError> {
        let words: Vec<String> =
            self.arguments.iter().map(|value| value.as_str().unwrap_or("0").to_owned()).collect();
        let mut written = Map::new();
        if !words.iter().any(|word| word.contains('=')) {
            return Ok(written);
        }

        for (name, value) in Self::from_words(&self.function, &words)?.keywords {
            let start = format!("{name}=");
            let is_written =
                |value: &Value| value.as_str().is_some_and(|text| text.starts_with(&start));
            let Some(position) = self.arguments.iter().rposition(is_written) else { continue };

            self.arguments.remove(position);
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

    /// Returns whether the arguments of this call could make the minion run any command, or reveal
    /// what otherwise only such a command could.
    fn can_run_any_command(&self) -> bool {
        catalog::has(&self.function, Flag::RunsCode)
            || catalog::has(&self.function, Flag::RevealsSecrets)
            || self.passes_code_argument()
            || self.passes_undeclared_keyword()
            || (catalog::is_in_sensitive_module(&self.function)
                && catalog::find(&self.function).is_none())
            || self.sets_grain_with_syntax()
            || (self.sets_schedule() && self.scheduled_call().is_none())
            || self.sets_powerful_beacon()
    }

    fn sets_schedule(&self) -> bool {
        matches!(self.function.as_str(), "schedule.add" | "schedule.modify")
    }

    /// Returns the call that this `schedule.add` or `schedule.modify` makes the minion run later.
    ///
    /// Returns `None` for other functions, and if the arguments do not describe the call in full.
    /// For example, `schedule.modify` can pass new arguments to whatever function a schedule has,
    /// and the permission for `saltutil.kill_job` depends on the job that it will kill.
    fn scheduled_call(&self) -> Option<Self> {
        if !self.sets_schedule() {
            return None;
        }

        let keyword = |name: &str| self.keywords.get(name).filter(|value| !value.is_null());
        let arguments = keyword("job_args").map(|value| value.as_array().cloned());
        let keywords = keyword("job_kwargs").map(|value| value.as_object().cloned());
        let function = keyword("function")?.as_str();
        Some(Self {
            function: function.filter(|name| !KILL_FUNCTIONS.contains(name))?.to_owned(),
            arguments: arguments.unwrap_or(Some(Vec::new()))?,
            keywords: keywords.unwrap_or(Some(Map::new()))?,
        })
    }

    /// Returns whether this call configures a beacon that is not one of [`HARMLESS_BEACONS`].
    fn sets_powerful_beacon(&self) -> bool {
        if !matches!(self.function.as_str(), "beacons.add" | "beacons.modify") {
            return false;
        }

        let config = self.keywords.get("beacon_data").or(self.arguments.get(1));
        let items = config.and_then(Value::as_array).into_iter().flatten();
        let mut modules: Vec<&Value> = items.filter_map(|item| item.get("beacon_module")).collect();
        if modules.is_empty() {
            modules.extend(self.first_argument("name"));
        }

        let is_harmless =
            |module: &Value| module.as_str().is_some_and(|name| HARMLESS_BEACONS.contains(&name));
        !modules.into_iter().all(is_harmless)
    }

    /// Returns whether this call passes an argument for a parameter that the function catalog marks
    /// as code to run ([`Flag::RunsCodeIn`]).
    fn passes_code_argument(&self) -> bool {
        let Some(entry) = catalog::find(&self.function) else { return false };

        let positions = 0..self.arguments.len();
        let by_position = positions.filter_map(|at| catalog::by_position(entry.parameters, at));
        let names = self.keywords.keys();
        let by_name = names.filter_map(|name| catalog::by_name(entry.parameters, name));

        by_position.chain(by_name).any(|parameter| entry.has(Flag::RunsCodeIn(parameter.name)))
    }

    /// Returns whether this call passes a keyword that its module function does not declare.
    ///
    /// The bridge may give such a call to stock Salt, whose functions often pass their `**kwargs`
    /// on to a program. A keyword such as `prepend_path` then chooses which program runs.
    fn passes_undeclared_keyword(&self) -> bool {
        let Some(entry) = catalog::find(&self.function) else { return false };
        let is_undeclared = |name: &String| {
            !name.starts_with("__") && catalog::by_name(entry.parameters, name).is_none()
        };

        // Only a function with a limit goes to Salt, and a pure one has no limits.
        entry.runner == catalog::Runner::Module
            && !entry.has(Flag::Pure)
            && self.keywords.keys().any(is_undeclared)
    }

    /// Returns whether this call sets a grain to a value that could inject syntax.
    ///
    /// Salt states render grains into YAML, `__slot__` expressions, templates and command lines.
    /// Only plain words, numbers, booleans, null and lists of these are harmless in all of them.
    fn sets_grain_with_syntax(&self) -> bool {
        fn is_plain(value: &Value) -> bool {
            match value {
                Value::Null | Value::Bool(_) | Value::Number(_) => true,
                Value::String(text) => text.is_empty() || check_word(WordKind::Grain, text).is_ok(),
                Value::Array(items) => items.iter().all(is_plain),
                // A map that is rendered among the arguments of a state would add arguments.
                Value::Object(_) => false,
            }
        }

        catalog::has(&self.function, Flag::SetsGrain)
            && !self.arguments.iter().chain(self.keywords.values()).all(is_plain)
    }

    /// Returns the call whose result `mine.send` stores in the mine.
    ///
    /// Returns `None` if this call is not `mine.send`, or if its arguments do not name a function.
    pub fn mine_send_inner_call(&self) -> Option<Self> {
        if self.function != MINE_SEND {
            return None;
        }

        let named = self.keywords.get(MINE_FUNCTION).or_else(|| self.first_argument("name"));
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

    /// Returns the keyword argument `name` if present, and otherwise the first positional argument.
    fn first_argument(&self, name: &str) -> Option<&Value> {
        self.keywords.get(name).or_else(|| self.arguments.first())
    }

    /// Adds a keyword argument. Fails if the call already has a keyword argument with that name.
    fn put_keyword(&mut self, name: &str, value: Value) -> Result<(), ArgumentParseError> {
        match self.keywords.insert(name.into(), value) {
            Some(_) => Err(ArgumentParseError::DuplicateKeyword(name.into())),
            None => Ok(()),
        }
    }

    /// Parses the command-line words of `mine.send`. Words that `mine.send` does not consume itself
    /// are parsed according to the parameters of the function that it runs.
    fn mine_send_from_words(words: &[String]) -> Result<Self, ArgumentParseError> {
        let mut call = Self { function: MINE_SEND.into(), ..Self::default() };
        let mut passed_on = Vec::new();
        for word in words {
            match split_keyword(word) {
                Some((name, text)) if MINE_SEND_KEYWORDS.contains(&name) => {
                    call.put_keyword(name, text.into())?
                }
                None if call.arguments.is_empty() => call.arguments.push(word.as_str().into()),
                Some(_) | None => passed_on.push(word.clone()),
            }
        }

        let function = call.mine_send_inner_call().unwrap_or_default().function;
        let inner = Self::from_words_with_parameters(
            &function,
            catalog::parameters_of(&function).unwrap_or(catalog::ANYTHING),
            &passed_on,
        )?;
        call.arguments.extend(inner.arguments);
        call.keywords.extend(inner.keywords);
        Ok(call)
    }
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
    words: &'a [String],
    parameters: &[Parameter],
) -> Vec<Option<(&'a str, &'a str)>> {
    let kind_of = |name: &str| catalog::by_name(parameters, name).map(|parameter| parameter.form);

    // Start by treating every `name=value` as a keyword. If the function takes any number of
    // positional arguments, only the names of its declared parameters count.
    let takes_rest = parameters.iter().any(|parameter| parameter.form == ParameterKind::Rest);
    let as_keyword = |word: &'a String| {
        split_keyword(word).filter(|(name, _)| !takes_rest || kind_of(name).is_some())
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

/// Splits a `name=value` word into name and value, or returns `None` if Salt would not treat it as
/// a keyword argument.
///
/// The name must begin with a letter or `_`, and continue with letters, digits, `_`, `-` or `.`. A
/// comparison such as `a==b` is not a keyword argument.
fn split_keyword(word: &str) -> Option<(&str, &str)> {
    let (name, text) = word.split_once('=')?;
    let mut characters = name.chars();
    let starts_validly =
        characters.next().is_some_and(|character| character.is_alphabetic() || character == '_');
    let continues_validly = characters
        .all(|character| character.is_alphanumeric() || matches!(character, '_' | '-' | '.'));
    (starts_validly && continues_validly && !text.starts_with('=')).then_some((name, text))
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
            add(&["a", "function=state.apply", "job_kwargs={pillar: {a: 1}}"]),
            ["state.apply", "cmd.run"]
        );
        assert_eq!(
            add(&["a", "function=schedule.add", "job_kwargs={function: file.remove}"]),
            ["schedule.add", "file.remove"]
        );

        // The function of the existing schedule is not known here.
        assert_eq!(nested_functions("schedule.modify", &["a", "job_args=[id]"]), ["cmd.run"]);
        assert_eq!(add(&["a", "function=test.arg", "job_args=id"]), ["cmd.run"]);
        assert_eq!(add(&["a", "function=saltutil.kill_job"]), ["cmd.run"]);
        assert_eq!(add(&["a", "function=saltutil.signal_job"]), ["cmd.run"]);
        assert_eq!(add(&["a", "function=saltutil.term_job"]), ["cmd.run"]);
    }

    #[test]
    fn a_long_chain_of_schedules_is_not_copied_for_each_link() {
        let link = "{function: schedule.add, job_kwargs: ";
        let chain = format!("job_kwargs={}{{function: a.b}}{}", link.repeat(30), "}".repeat(30));

        let nested = nested_functions("schedule.add", &["a", "function=schedule.add", &chain]);

        assert_eq!(nested, ["schedule.add", "schedule.add", "cmd.run"]);
    }

    #[test]
    fn a_beacon_that_reads_files_or_runs_python_needs_the_grant_for_any_command() {
        let needs_grant = |words: &[&str]| !nested_functions("beacons.add", words).is_empty();
        assert!(!needs_grant(&["load", "[{interval: 5}]"]));
        assert!(!needs_grant(&["mine", "beacon_data=[{beacon_module: load}]"]));
        assert!(needs_grant(&["log", "[{file: /etc/shadow}]"]));
        assert!(needs_grant(&["custom", "[]"]));
        assert!(needs_grant(&["load", "[{beacon_module: load}, {beacon_module: sh}]"]));
    }
}
