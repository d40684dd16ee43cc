//! Calls of functions, from the words that an operator types to what a minion runs.
//!
//! ```text
//!   words ── Invocation::from_words ──▶ arguments, keywords ──▶ signed job ──▶ apply judges it ──▶ the minion runs it
//!            at the accepting master    and nested calls
//! ```
//!
//! **Invariants.** Words are split once, by the parameters in the [`catalog`]. A word for a
//! parameter that takes text arrives byte for byte. A job names every call that it makes, and a
//! minion that reads another one out of its arguments refuses the job.

use crate::catalog::{self, Flag, Form, Parameter};
use crate::mine::{ALLOW, ALLOW_KIND};
use crate::word::check_word;
use crate::{Map, Value, value};
use serde::{Deserialize, Serialize};

/// Runs a function and stores its value in the mine.
pub const MINE_SEND: &str = "mine.send";

/// Ends a job where it runs.
pub const KILL_JOB: &str = "saltutil.kill_job";

/// Names the function that `mine.send` runs, where its first argument is an alias.
const MINE_FUNCTION: &str = "mine_function";

/// The keywords of `mine.send` itself; all others go to the function that it runs.
const MINE_SEND_KEYWORDS: [&str; 4] = ["name", MINE_FUNCTION, ALLOW, ALLOW_KIND];

/// One call of one function.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Invocation {
    /// `module.function`.
    pub function: String,
    /// Positional arguments.
    pub arguments: Vec<Value>,
    /// Keyword arguments.
    pub keywords: Map,
}

/// Why words are no arguments.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WordsError {
    /// Two words have one name.
    #[error("the argument {0:?} is given twice; name it once")]
    Twice(String),
    /// A list or mapping is beyond the limits.
    #[error(transparent)]
    Complex(#[from] value::TooComplex),
}

impl Invocation {
    /// Splits typed words into positional and keyword arguments.
    ///
    /// `name=value` is a keyword argument, as in Salt, unless a required parameter would be left
    /// without a value: in `cmd.run 'j=1; echo $j'` it is the command. Values are read by
    /// [`value::from_word`], except those of parameters that take text.
    pub fn from_words(function: &str, words: &[String]) -> Result<Self, WordsError> {
        if function == MINE_SEND {
            return Self::mine_send_from_words(words);
        }
        Self::split(function, catalog::parameters_of(function).unwrap_or(catalog::ANYTHING), words)
    }

    /// As [`Invocation::from_words`], for a function with these parameters.
    pub fn split(
        function: &str,
        parameters: &[Parameter],
        words: &[String],
    ) -> Result<Self, WordsError> {
        let read = |parameter: Option<&Parameter>, word: &str| match parameter {
            Some(parameter) if !parameter.takes_text => value::from_word(word),
            Some(_) | None => Ok(word.into()),
        };

        let mut call = Self { function: function.into(), ..Self::default() };
        for (word, named) in words.iter().zip(keywords_among(words, parameters)) {
            match named {
                Some((name, word)) => {
                    call.put_keyword(name, read(catalog::by_name(parameters, name), word)?)?
                }
                None => call
                    .arguments
                    .push(read(catalog::by_position(parameters, call.arguments.len()), word)?),
            }
        }

        Ok(call)
    }

    /// The calls that this one makes because its arguments say so.
    pub fn nested(&self) -> Vec<Self> {
        // No pattern of arguments allows this keyword, so only a grant of all of `cmd.run` covers
        // the call.
        let keywords = Map::from_iter([("any command".into(), true.into())]);
        let brings_code =
            self.brings_code() || self.sent_to_mine().is_some_and(|call| call.brings_code());
        let any_command =
            brings_code.then(|| Self { function: "cmd.run".into(), keywords, ..Self::default() });
        self.sent_to_mine().into_iter().chain(any_command).collect()
    }

    /// Returns whether the arguments of this call could make the minion run any command.
    fn brings_code(&self) -> bool {
        catalog::has(&self.function, Flag::RunsCode)
            || self.gives_code_parameter()
            || self.sets_grain_with_syntax()
    }

    /// Returns whether this call gives a parameter that its row marks with [`Flag::RunsCodeIn`].
    fn gives_code_parameter(&self) -> bool {
        let Some(entry) = catalog::find(&self.function) else { return false };

        let positions = 0..self.arguments.len();
        let by_position = positions.filter_map(|at| catalog::by_position(entry.parameters, at));
        let names = self.keywords.keys();
        let by_name = names.filter_map(|name| catalog::by_name(entry.parameters, name));

        by_position.chain(by_name).any(|parameter| entry.has(Flag::RunsCodeIn(parameter.name)))
    }

    /// Returns whether it sets a grain to anything but plain words. States print grains into YAML,
    /// slots, templates and command lines, and a word has the syntax of none of them.
    fn sets_grain_with_syntax(&self) -> bool {
        fn is_plain(value: &Value) -> bool {
            match value {
                Value::Null | Value::Bool(_) | Value::Number(_) => true,
                Value::String(text) => text.is_empty() || check_word("grain", text).is_ok(),
                Value::Array(items) => items.iter().all(is_plain),
                // Printed among the arguments of a state, a map adds its own.
                Value::Object(_) => false,
            }
        }

        catalog::sets_grain(&self.function)
            && !self.arguments.iter().chain(self.keywords.values()).all(is_plain)
    }

    /// The call whose value `mine.send` stores; `None` for other functions, and if the arguments
    /// name no function.
    pub fn sent_to_mine(&self) -> Option<Self> {
        let named = self.keywords.get(MINE_FUNCTION).or_else(|| self.first("name"));
        let function = named.filter(|_| self.function == MINE_SEND)?.as_str()?.to_owned();
        let mut keywords = self.keywords.clone();
        keywords.retain(|name, _| !MINE_SEND_KEYWORDS.contains(&name.as_str()));
        Some(Self {
            function,
            arguments: self.arguments.iter().skip(1).cloned().collect(),
            keywords,
        })
    }

    /// The jid, as written, of the job that `saltutil.kill_job` ends; `None` for other functions,
    /// and if the arguments name none.
    pub fn killed_job(&self) -> Option<&str> {
        self.first("jid").filter(|_| self.function == KILL_JOB)?.as_str()
    }

    /// The first argument, which may also be given by its name.
    fn first(&self, name: &str) -> Option<&Value> {
        self.keywords.get(name).or_else(|| self.arguments.first())
    }

    fn put_keyword(&mut self, name: &str, value: Value) -> Result<(), WordsError> {
        self.keywords
            .insert(name.into(), value)
            .map_or(Ok(()), |_| Err(WordsError::Twice(name.into())))
    }

    /// What `mine.send` does not take itself is split as the function that it runs takes it.
    fn mine_send_from_words(words: &[String]) -> Result<Self, WordsError> {
        let mut call = Self { function: MINE_SEND.into(), ..Self::default() };
        let mut passed_on = Vec::new();
        for word in words {
            match keyword(word) {
                Some((name, text)) if MINE_SEND_KEYWORDS.contains(&name) => {
                    call.put_keyword(name, text.into())?
                }
                None if call.arguments.is_empty() => call.arguments.push(word.as_str().into()),
                Some(_) | None => passed_on.push(word.clone()),
            }
        }

        let function = call.sent_to_mine().unwrap_or_default().function;
        let inner = Self::split(
            &function,
            catalog::parameters_of(&function).unwrap_or(catalog::ANYTHING),
            &passed_on,
        )?;
        call.arguments.extend(inner.arguments);
        call.keywords.extend(inner.keywords);
        Ok(call)
    }
}

/// Name and value of each word that is a keyword argument.
fn keywords_among<'a>(
    words: &'a [String],
    parameters: &[Parameter],
) -> Vec<Option<(&'a str, &'a str)>> {
    let form = |name: &str| catalog::by_name(parameters, name).map(|parameter| parameter.form);
    let takes_rest = parameters.iter().any(|parameter| parameter.form == Form::Rest);
    let named =
        |word: &'a String| keyword(word).filter(|(name, _)| !takes_rest || form(name).is_some());
    let mut named: Vec<_> = words.iter().map(named).collect();

    // These would give no required parameter its value. Words with unknown names are the likelier
    // ones to be mere text.
    let forms =
        named.iter().enumerate().filter_map(|(at, word)| Some((form(word.as_ref()?.0), at)));
    let mut spare: Vec<_> = forms.filter(|(form, _)| *form != Some(Form::Required)).collect();
    spare.sort_by_key(|(form, _)| form.is_some());
    let required = parameters.iter().filter(|parameter| parameter.form == Form::Required).count();
    let lacking = required.saturating_sub(words.len() - spare.len());

    // A command would do harm, or nothing without a word: `name='echo reboot'` reboots, and
    // `runas=www` succeeds.
    let is_command = parameters.first().is_some_and(|first| first.name == "cmd");
    spare.retain(|(_, at)| !is_command || !named[*at].is_some_and(is_meant_as_keyword));
    for (_, at) in spare.iter().take(lacking) {
        named[*at] = None;
    }

    named
}

/// Whether a word in the place of a command is a mistaken keyword: a bare assignment, or a name
/// that states use for the command.
fn is_meant_as_keyword((name, text): (&str, &str)) -> bool {
    !text.contains([';', '\n', '&', '|', '('])
        && (matches!(name, "name" | "command") || !text.contains(char::is_whitespace))
}

/// Splits `name=value` where Salt would: a name of letters, digits, `_`, `-` and `.` that begins
/// with a letter or `_`; not `a==b`.
fn keyword(word: &str) -> Option<(&str, &str)> {
    let (name, text) = word.split_once('=')?;
    let mut letters = name.chars();
    let first = letters.next().is_some_and(|letter| letter.is_alphabetic() || letter == '_');
    let rest = letters.all(|letter| letter.is_alphanumeric() || matches!(letter, '_' | '-' | '.'));
    (first && rest && !text.starts_with('=')).then_some((name, text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn call(line: &[&str]) -> Result<Invocation, WordsError> {
        Invocation::from_words(
            line[0],
            &line[1..].iter().map(|word| (*word).to_owned()).collect::<Vec<_>>(),
        )
    }

    #[test]
    fn words_are_split_as_their_function_takes_them() {
        let check = |line: &[&str], expect: Value| {
            let call = call(line).expect("arguments");
            assert_eq!(json!([call.arguments, call.keywords]), expect, "{line:?}");
        };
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
        assert_eq!(call(&["test.arg", "a=1", "a=2"]), Err(WordsError::Twice("a".into())));
    }

    #[test]
    fn a_call_names_the_calls_that_it_makes() {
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
            proptest::prop_assume!(!text.starts_with("text="));
            assert_eq!(call(&["test.echo", &text]).expect("arguments").arguments, [json!(text)]);
        }
    }
}
