//! `file.keyvalue`: lines of a key, a separator and a value.

use super::{TextFile, absolute, text};
use crate::{Args, ArgumentError, Found, Host, Looked, python, words};

/// A key that the state names.
struct Setting {
    key: String,
    value: String,
    /// How many more lines are to have it; negative for as many as there are.
    lines_left: i64,
}

/// How the lines of a file are read.
struct Syntax {
    separator: String,
    /// The characters that may stand before a key; white space if none are named.
    uncomment: Option<String>,
    key_ignore_case: bool,
    value_ignore_case: bool,
}

pub(super) fn look(host: &Host, args: &Args) -> Looked {
    let name = absolute(host, args, "name")?;
    let mut settings = settings(args)?;
    let syntax = Syntax::read(args)?;

    let is_new = host.metadata(&name)?.is_none();
    if is_new && !args.flag("create_if_missing", false)? {
        let is_ignored = args.flag("ignore_if_missing", false)?;
        return if is_ignored {
            Found::as_wanted(format!("unable to open {name}"))
        } else {
            text::not_found(&name)
        };
    }

    let file = TextFile::read_or_empty(host, args, &name)?;
    let prunes = args.flag("prune", false)?;
    let mut new = String::new();
    for line in file.text.split_inclusive('\n') {
        if !prunes || settings.iter().any(|setting| syntax.begins_with(line, &setting.key)) {
            new += &syntax.edit(line, &mut settings).unwrap_or_else(|| line.into());
        }
    }

    let lacking = settings.iter().filter(|setting| setting.lines_left > 0);
    let lacking = lacking.map(|setting| syntax.line(&setting.key, &setting.value));
    if is_new || args.flag("append_if_not_found", false)? {
        new = text::appended(&new, &lacking.collect::<String>());
    } else if args.flag("prepend_if_not_found", false)? {
        new = lacking.rev().chain([new]).collect();
    }

    file.wanted(new, &format!("File {name} is in correct state"), "Changes were made")
}

fn settings(args: &Args) -> Result<Vec<Setting>, ArgumentError> {
    args.at_most_one(&["key", "key_values"])?;
    let mut pairs = args.mapping("key_values")?;
    pairs.extend(args.text("key")?.zip(args.get("value").cloned()));
    if pairs.is_empty() {
        return Err(ArgumentError("it needs key and value, or key_values".into()));
    }

    let lines_left = args.integer("count")?.unwrap_or(1);
    let setting = |(key, value): (&String, _)| {
        Ok(Setting {
            key: words::line("key", key)?,
            value: words::line("value", &python::text(value))?,
            lines_left,
        })
    };
    pairs.iter().map(setting).collect()
}

impl Syntax {
    fn read(args: &Args) -> Result<Self, ArgumentError> {
        Ok(Self {
            separator: args.filled_line("separator")?.unwrap_or("=".into()),
            uncomment: args.text("uncomment")?,
            key_ignore_case: args.flag("key_ignore_case", false)?,
            value_ignore_case: args.flag("value_ignore_case", false)?,
        })
    }

    /// What takes the place of `line`, if it has to change.
    fn edit(&self, line: &str, settings: &mut [Setting]) -> Option<String> {
        let bare = self.bare(line);
        let (key, value) = bare.split_once(&self.separator)?;
        let setting =
            settings.iter_mut().find(|setting| same(&setting.key, key, self.key_ignore_case))?;
        let lines_left = setting.lines_left;
        setting.lines_left -= i64::from(lines_left > 0);

        match (bare != line, lines_left) {
            (true, ..=0) => None,
            (false, 0) => Some(String::new()),
            (false, _) if same(value.trim(), setting.value.trim(), self.value_ignore_case) => None,
            _ => Some(self.line(key, &setting.value)),
        }
    }

    fn begins_with(&self, line: &str, key: &str) -> bool {
        self.bare(line).get(..key.len()).is_some_and(|start| same(start, key, self.key_ignore_case))
    }

    fn bare<'a>(&self, line: &'a str) -> &'a str {
        self.uncomment
            .as_ref()
            .map_or(line.trim_start(), |signs| line.trim_start_matches(|c| signs.contains(c)))
    }

    fn line(&self, key: &str, value: &str) -> String {
        format!("{key}{}{value}\n", self.separator)
    }
}

fn same(one: &str, other: &str, ignore_case: bool) -> bool {
    one == other || ignore_case && one.to_lowercase() == other.to_lowercase()
}
