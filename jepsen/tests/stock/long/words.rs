//! Compares the values that Salt's `salt-call` and ours give to the same command-line words.
//!
//! Each word is a short text (an atom) in a form such as `[ATOM]`, and every combination is tried.
//! None has a YAML alias, which Saltern refuses, or is a shell command, which Saltern does not
//! parse.

use crate::shell::check_command_output;
use anyhow::{Context, ensure};
use saltern_fleet::binaries::Binaries;
use saltern_lab::stock::{Daemon, Release, Salt};
use saltern_wire::Value;
use saltern_wire::function::Invocation;
use serde_json::json;
use std::collections::BTreeSet;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The atoms that have no space in them, separated by spaces.
const ATOMS: &str = "\
    0 1 -1 +1 42 007 089 0644 -0644 00 0x1f -0x1F 0xg 0b101 0b2 0o17 1_000 _1 1_0.5 3.10 3.1 .5 \
    5. -.5 1e3 1.0e3 1.0e+3 1.2.3 1:30 1:60 12:30:45 1:30.5 .inf -.inf .nan 9223372036854775807 \
    9223372036854775808 20261223055434290107 2024-01-01 10.0.0.1 \
    true True TRUE tRue false False yes Yes NO no on Off y n \
    null Null NULL None none ~ nil \
    a a-b a.b a,b a:b a: :a a#b #a a==b 1=2 /etc/passwd salt://a/b C:\\dir a\\nb it's a\"b \
    - -- --- ... -a ? ?a : , [ ] { } [] {} [1,2] {a} [[1]] * *a & &a ! !x | |- > >+ % %a @a `a` = \
    << ' \" '' \"\" \\ \\x41 \\u00e9 \\ud83d \
    é e\u{301} ß 日本 ١٢ ² 😀 a\u{85}b a\u{a0}b a\u{2028}b";

/// The atoms with white space in them, and the empty one.
const SPACED_ATOMS: [&str; 12] =
    ["", " ", "a b", "a  b", "a: b", "- a", "! a", "!!str 5", "--- a", "a\tb", "a\nb", "a\n"];

/// The forms of a positional word. `ATOM` stands for the atom.
const POSITIONAL: [&str; 10] = [
    "ATOM",
    "'ATOM'",
    "\"ATOM\"",
    "[ATOM]",
    "[a, 'ATOM']",
    "{k: ATOM}",
    "{ATOM: v}",
    " ATOM",
    "ATOM ",
    "ATOM # c",
];

/// The forms of the value of a keyword argument.
const KEYWORD_VALUES: [&str; 5] = ["ATOM", "'ATOM'", "\"ATOM\"", "[ATOM]", "{k: ATOM}"];

/// A list with an empty key, which Salt's libyaml 0.2.6 reads. Our port of libyaml rejects it, so
/// the word stays text.
const KNOWN_DIFFERENCE: &str = "[?]";

/// The number of words in one call. Salt takes seconds to start.
const WORDS_PER_CALL: usize = 400;

/// The word that follows each line for `file.write`, because a line can have line breaks in it.
const SEPARATOR: &str = "SEPARATOR";

/// The script that converts the raw output of Salt's `test.arg` to JSON. A value that JSON cannot
/// hold becomes Python's `str` of it, and `changed` says which positional arguments have one.
const TO_JSON: &str = r#"
import json, math, sys

def plain(value):
    if isinstance(value, dict):
        return {str(key): plain(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [plain(item) for item in value]
    if isinstance(value, float) and not math.isfinite(value):
        return str(value)
    if isinstance(value, int) and not -2**63 <= value < 2**63:
        return str(value)
    return value

result = eval(sys.stdin.read(), {"inf": math.inf, "nan": math.nan})["local"]
keywords = {name: value for name, value in result["kwargs"].items() if not name.startswith("__")}
changed = [plain(value) != value for value in result["args"]]
print(json.dumps({"args": plain(result["args"]), "kwargs": plain(keywords), "changed": changed}))
"#;

/// The two programs `salt-call`, each with a configuration of its own.
struct Callers {
    stock: Daemon,
    minion: PathBuf,
    dir: tempfile::TempDir,
}

impl Callers {
    fn new() -> anyhow::Result<Self> {
        let repository = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
        let salt = Salt::install(repository, Release::V3008)?;
        let dir = tempfile::tempdir()?;
        let stock = Daemon::minion(&salt, "stock", &dir.path().join("stock"))?;

        // Salt fails if this optional package cuts a long command line within a character.
        std::fs::write(dir.path().join("setproctitle.py"), "raise ImportError")?;

        let settings = json!({"id": "ours", "data_dir": dir.path().join("data")});
        std::fs::write(dir.path().join("minion.yaml"), settings.to_string())?;
        Ok(Self { stock, minion: Binaries::find()?.minion, dir })
    }

    /// Runs Salt's `salt-call`, and returns what it prints.
    fn call_stock(&self, function: &str, words: &[String]) -> anyhow::Result<String> {
        let mut command = self.stock.command("salt-call");
        command.env("PYTHONPATH", self.dir.path());
        command.args(["--local", "--out=raw", "--", function]).args(words);
        check_command_output("Salt's salt-call", &command.output()?, 0, &[])
    }

    /// Runs our `salt-call`, and returns the function's value.
    fn call_ours(&self, function: &str, words: &[String]) -> anyhow::Result<Value> {
        let mut command = Command::new(&self.minion);
        command.arg0("salt-call").env("SALTERN_MINION_CONFIG", self.dir.path().join("minion.yaml"));
        command.args(["--local", "--out=json", "--", function]).args(words);
        let printed = check_command_output("our salt-call", &command.output()?, 0, &[])?;
        Ok(printed.parse::<Value>()?["local"].take())
    }

    /// Returns the values that Salt gives to `words`, in the form that [`TO_JSON`] prints.
    fn stock_values(&self, words: &[String]) -> anyhow::Result<Value> {
        let printed = self.call_stock("test.arg", words)?;
        let python = self.stock.salt.program("python");
        let arguments = ["-c".to_owned(), TO_JSON.to_owned()];
        Ok(saltern_fleet::process::run(&python, &arguments, &printed)?.parse()?)
    }

    /// Returns the line that `file.write` writes for each of `words`, in Salt and in Saltern.
    fn written_lines(&self, words: &[String]) -> anyhow::Result<[Vec<String>; 2]> {
        let path = self.dir.path().join("lines");
        let mut arguments = vec![path.display().to_string()];
        arguments.extend(words.iter().flat_map(|word| [word.clone(), SEPARATOR.to_owned()]));
        let take_lines = || -> anyhow::Result<Vec<String>> {
            let text = std::fs::read_to_string(&path)?;
            std::fs::remove_file(&path)?;
            let separator = format!("\n{SEPARATOR}\n");
            let lines: Vec<String> = text.split_terminator(&separator).map(Into::into).collect();
            ensure!(lines.len() == words.len(), "{} lines for {} words", lines.len(), words.len());
            Ok(lines)
        };

        self.call_stock("file.write", &arguments)?;
        let by_stock = take_lines()?;
        self.call_ours("file.write", &arguments)?;
        Ok([by_stock, take_lines()?])
    }
}

/// Returns the distinct words that have an atom in one of the `forms`.
fn words_of(forms: &[&str]) -> Vec<String> {
    let atoms = ATOMS.split(' ').chain(SPACED_ATOMS);
    let words = atoms.flat_map(|atom| forms.iter().map(move |form| form.replace("ATOM", atom)));
    let distinct: BTreeSet<String> = words.filter(|word| word != KNOWN_DIFFERENCE).collect();
    distinct.into_iter().collect()
}

#[test]
fn two_thousand_words_have_the_values_that_they_have_in_salt() -> anyhow::Result<()> {
    let callers = Callers::new()?;
    let positional = words_of(&POSITIONAL);
    let values = words_of(&KEYWORD_VALUES).into_iter().enumerate();
    let keywords: Vec<String> = values.map(|(index, value)| format!("k{index}={value}")).collect();
    ensure!(positional.len() + keywords.len() >= 2000);

    let mut differences = Vec::new();
    let mut stock_values = Vec::new();
    let mut beyond_json = 0;
    for words in positional.chunks(WORDS_PER_CALL) {
        let stock = callers.stock_values(words)?;
        let ours = callers.call_ours("test.arg", words)?;
        let [stock_lines, our_lines] = callers.written_lines(words)?;

        for (index, word) in words.iter().enumerate() {
            let expected = stock["args"].get(index).context("Salt returns every word")?;
            let actual = &ours["args"][index];
            if actual != expected {
                differences.push(format!("{word:?} is {actual}, but {expected} in Salt"));
            }

            // A parameter that takes text keeps a number as it was typed.
            let line = &our_lines[index];
            let stock_line = &stock_lines[index];
            let is_typed_number = expected.is_number() && line == word.trim();
            let is_beyond_json = stock["changed"][index] == true;
            if line != stock_line && !is_typed_number && !is_beyond_json {
                differences.push(format!("{word:?} writes {line:?}, but {stock_line:?} in Salt"));
            }

            beyond_json += usize::from(is_beyond_json);
            stock_values.push(expected.clone());
        }
    }

    for words in keywords.chunks(WORDS_PER_CALL) {
        let stock = callers.stock_values(words)?;
        let ours = callers.call_ours("test.arg", words)?;

        // Some of these words are positional, such as those with several lines.
        if ours["args"] != stock["args"] {
            differences.push(format!("positional: {}, but {}", ours["args"], stock["args"]));
        }
        for (name, expected) in stock["kwargs"].as_object().context("a mapping")? {
            let actual = ours["kwargs"].get(name);
            if actual != Some(expected) {
                differences.push(format!("{name} is {actual:?}, but {expected} in Salt"));
            }
        }
    }

    println!("{beyond_json} positional words have a value that JSON cannot hold");
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    the_words_are_varied(&positional, &stock_values)
}

/// Checks that the `values` which Salt gives to `words` are of every kind, and that the comparison
/// would fail with Saltern's own rule.
fn the_words_are_varied(words: &[String], values: &[Value]) -> anyhow::Result<()> {
    let count = |is_member: fn(&str, &Value) -> bool| {
        words.iter().zip(values).filter(|(word, value)| is_member(word, value)).count()
    };
    let counts = [
        ("unchanged text", count(|word, value| value.as_str() == Some(word))),
        ("changed text", count(|word, value| value.as_str().is_some_and(|text| text != word))),
        ("numbers and booleans", count(|_, value| value.is_number() || value.is_boolean())),
        ("lists", count(|_, value| value.is_array())),
        ("mappings", count(|_, value| value.is_object())),
        ("values that Saltern's rule does not give", count(differs_by_own_rule)),
    ];

    ensure!(counts.iter().all(|(_, count)| *count >= 100), "{counts:?}");
    Ok(())
}

fn differs_by_own_rule(word: &str, value: &Value) -> bool {
    let call = Invocation::from_words("test.arg", &[word.to_owned()]);
    call.is_ok_and(|call| call.arguments.first() != Some(value))
}
