//! Reads the words of a command line as Salt does.
//!
//! Salt reads each word as YAML, except where that would surprise: a word such as `a: b` or `#1`
//! stays text. This module gives the value of one word. `saltern_wire::function` splits the words
//! into positional and keyword arguments, and binds them to a function's parameters.
//!
//! A value that JSON cannot hold, such as `.inf` or an integer of more than 64 bits, becomes the
//! text that Python prints for it.

use crate::data::yaml::load_word;
use crate::data::{ValueKind, to_json};
use saltern_wire::Value;
use saltern_wire::function::WordRule;
use saltern_wire::value::{TooComplex, check_depth};

/// The rule for words that were written for Salt.
pub const SALT_WORDS: WordRule = WordRule::Salt(read_word);

/// Returns the value that Salt's `yamlify_arg` gives for `word`.
///
/// Fails if the word uses a YAML alias, nests too deeply or has too many values.
pub(crate) fn read_word(word: &str) -> Result<Value, TooComplex> {
    if is_never_parsed(word) {
        return Ok(word.into());
    }
    if word == "None" {
        return Ok(Value::Null);
    }
    let Some(data) = load_word(word)? else { return Ok(word.into()) };

    let kind = data.kind();
    let stays_text = if word.contains('#') {
        // YAML may have dropped a part of the text as a comment.
        kind == ValueKind::String || kind == ValueKind::None
    } else {
        (kind == ValueKind::Map && !word.starts_with('{'))
            || (kind == ValueKind::Seq && !word.starts_with('['))
    };
    if stays_text || kind == ValueKind::Bytes {
        return Ok(word.into());
    }

    let value = to_json(&data);
    check_depth([&value]).map_err(|_| TooComplex)?;
    Ok(value)
}

/// Returns whether Salt keeps `word` as it is without reading it as YAML, which would lose a part
/// of it.
fn is_never_parsed(word: &str) -> bool {
    let trimmed = word.trim();
    let is_grouped_number =
        word.contains('_') && trimmed.bytes().all(|byte| byte.is_ascii_digit() || byte == b'_');

    matches!(trimmed, "" | "---" | "...")
        || matches!(word, "|" | "!")
        || is_grouped_number
        || word.contains(['\t', '\r', '\n'])
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::function::{ArgumentParseError, Invocation, items_of};
    use saltern_wire::peer::parse_call;
    use saltern_wire::runner::RunnerCall;
    use serde_json::json;

    /// Returns `[positional arguments, keyword arguments]` of a function and its words.
    fn arguments(line: &[&str]) -> Value {
        let words: Vec<String> = line[1..].iter().map(|word| (*word).to_owned()).collect();
        let call = Invocation::read_words(SALT_WORDS, line[0], &words).unwrap();
        json!([call.arguments, call.keywords])
    }

    #[test]
    fn a_word_has_the_value_that_salt_gives_it() {
        for (word, expected) in [
            ("007", json!(7)),
            ("3.10", json!(3.1)),
            ("1.0e+3", json!(1000.0)),
            ("0x1f", json!(31)),
            ("1:30", json!(90)),
            ("1_0.5", json!(10.5)),
            (" 5", json!(5)),
            ("5 # x", json!(5)),
            ("off", json!(false)),
            ("a  ", json!("a")),
            ("None", json!(null)),
            ("~", json!(null)),
            ("NULL", json!(null)),
            ("&a", json!(null)),
            ("{a}", json!({"a": null})),
            ("{v: 3.10, 1: [no]}", json!({"v": 3.1, "1": [false]})),
            ("a: b # c", json!({"a": "b"})),
            ("&a b", json!("b")),
            ("! a", json!("a")),
            ("!!str 5", json!("5")),
            (">", json!("")),
            ("|-", json!("")),
            ("--- a", json!("a")),
            ("'it''s'", json!("it's")),
            (r#""a\n""#, json!("a\n")),
            ("a\u{85}b", json!("a b")),
            (".inf", json!("inf")),
        ] {
            assert_eq!(read_word(word), Ok(expected), "{word}");
        }
    }

    #[test]
    fn a_word_stays_text_where_it_does_in_salt() {
        let numbers = ["089", "1e3", "1_000", "2024-01-01", "20261223055434290107"];
        let syntax = ["", " ", "---", "|", "!", "*", "*a", "!x", "=", "<<", "%a", "- a", "a: b"];
        let others = ["none", " [1]", "[1,\n2]", "#a", r#""a#b""#, r#""\ud83d""#, "!!binary YQ=="];

        for word in numbers.into_iter().chain(syntax).chain(others) {
            assert_eq!(read_word(word), Ok(json!(word)), "{word}");
        }
    }

    #[test]
    fn aliases_and_deep_nesting_are_refused() {
        let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
        let just_too_deep = nested(saltern_wire::limits::VALUE_DEPTH_MAX + 1);

        for word in ["[&a 1, *a]".to_owned(), just_too_deep, nested(5000)] {
            assert_eq!(read_word(&word), Err(TooComplex), "{word:.20}");
        }
    }

    #[test]
    fn a_text_parameter_gets_salts_value_except_that_a_number_stays_as_typed() {
        assert_eq!(
            arguments(&["file.write", "/f", r#""007""#, "3.10", "0x1f", "5 # x", "yes"]),
            json!([["/f", "007", "3.10", "0x1f", "5", true], {}])
        );
        assert_eq!(
            arguments(&["file.replace", "/f", "old", "repl=''"]),
            json!([["/f", "old"], {"repl": ""}])
        );
        assert_eq!(
            arguments(&["cmd.script", "salt://s.sh", "template=None"]),
            json!([["salt://s.sh"], {"template": null}])
        );
    }

    #[test]
    fn a_shell_command_arrives_byte_for_byte() {
        for command in [r#""a" b"#, "'a b'", "true", "[ -d /tmp ]", "j=1; echo $j"] {
            assert_eq!(arguments(&["cmd.run", command]), json!([[command], {}]));
            assert_eq!(arguments(&["cmd.exec_code", "sh", command]), json!([["sh", command], {}]));
        }
    }

    #[test]
    fn keywords_are_found_as_in_salt() {
        assert_eq!(arguments(&["test.arg", "a=1", "a=2"]), json!([[], {"a": 2}]));
        assert_eq!(arguments(&["test.arg", "a=b\n", "c=d\ne"]), json!([["c=d\ne"], {"a": "b"}]));
        assert_eq!(arguments(&["test.arg", r#""a=b""#]), json!([[], {"a": "b"}]));
        assert_eq!(arguments(&["test.arg", "a=1", r#""a=b""#]), json!([[], {"a": 1}]));
        assert_eq!(arguments(&["test.echo", r#""text=b""#]), json!([["text=b"], {}]));
        assert_eq!(
            arguments(&["mine.send", "'x'", "'a b'", "mine_function=cmd.run", "rstrip=off"]),
            json!([["x", "'a b'"], {"mine_function": "cmd.run", "rstrip": false}])
        );
    }

    #[test]
    fn the_arguments_of_runners_and_peers_are_read_by_the_same_rule() {
        let runner = RunnerCall::read(SALT_WORDS, "test.arg", &items_of(&["bar=off".into()]));
        assert_eq!(runner.unwrap().keywords["bar"], false);

        let marked = json!({"__kwarg__": true, "b": 1});
        let items = vec![json!("007"), json!([1]), json!("a=no"), marked];
        let call = parse_call(SALT_WORDS, "test.arg".into(), items, false).unwrap();
        assert_eq!(json!([call.arguments, call.keywords]), json!([[7, [1]], {"a": false, "b": 1}]));
    }

    #[test]
    fn only_the_keywords_of_a_list_of_values_are_parsed() {
        let call = |words: &[&str]| Invocation {
            function: "test.arg".into(),
            arguments: words.iter().map(|word| json!(word)).collect(),
            ..Invocation::default()
        };

        let mut mixed = call(&["007", "a=off", r#""a=b""#]);
        let written = mixed.take_written_keywords(SALT_WORDS).unwrap();
        assert_eq!(json!([mixed.arguments, written]), json!([["007", "\"a=b\""], {"a": false}]));

        let repeated = call(&["a=1", "a=2"]).take_written_keywords(SALT_WORDS);
        assert_eq!(repeated, Err(ArgumentParseError::DuplicateKeyword("a".into())));
    }
}
