//! Salt's `highstate` form: the return of a state run, state by state, with a summary.
//!
//! Pure. A return comes from a minion, so any shape is survived and all text is cleaned.

use super::nested;
use super::style::{self, BAD, KEY, SCALAR, TEXT};
use anstyle::Style;
use clap::builder::BoolishValueParser;
use saltern_wire::Value;
use saltern_wire::catalog;

/// The column at which the values of a state begin.
const INDENT: usize = 14;

/// How much is shown of each state. With `_id`, the ID stands for the name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum Mode {
    /// Everything
    #[default]
    #[value(alias = "filter")]
    Full,
    /// One line
    Terse,
    /// Everything of what failed, one line of the rest
    Mixed,
    /// Everything of what failed or changed, one line of the rest
    Changes,
    /// As full, by ID
    #[value(alias = "filter_id")]
    FullId,
    /// As terse, by ID
    TerseId,
    /// As mixed, by ID
    MixedId,
    /// As changes, by ID
    ChangesId,
}

/// Salt's options for this form.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::Args)]
#[command(about = None, long_about = None)]
pub struct Highstate {
    /// How much is shown of each state
    #[arg(
        long,
        alias = "state_output",
        value_name = "MODE",
        default_value = "full",
        help_heading = "Output Options"
    )]
    state_output: Mode,
    /// False: leave out states that succeeded without changes
    #[arg(long, alias = "state_verbose", value_name = "BOOL", value_parser = BoolishValueParser::new(), help_heading = "Output Options")]
    state_verbose: Option<bool>,
    /// The same as --state-verbose=False
    #[arg(long, help_heading = "Output Options")]
    output_diff: bool,
    /// Leave out states with these results: True, False, None, comma separated
    #[arg(long, value_name = "RESULTS", value_parser = Results::parse, help_heading = "Output Options")]
    state_output_exclude: Option<Results>,
    /// One line for states with these results
    #[arg(long, value_name = "RESULTS", value_parser = Results::parse, help_heading = "Output Options")]
    state_output_terse: Option<Results>,
    /// Add the shares of succeeded and failed states to the summary
    #[arg(long, help_heading = "Output Options")]
    state_output_pct: bool,
    /// The function is one of `state.*`, whose failed list is one of compile errors.
    #[arg(skip)]
    compiles: bool,
    /// Each state names its file, line and revision, which Salt does not print.
    #[arg(skip)]
    sources: bool,
}

/// A set of the three results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Results([Option<&'static str>; 3]);

/// One state of a return.
struct State<'a> {
    id: &'a str,
    name: &'a str,
    function: String,
    /// True, False or None.
    result: &'static str,
    changed: bool,
    data: &'a Value,
}

impl Highstate {
    /// The same, for the returns of `function`.
    pub fn of(self, function: &str) -> Self {
        Self { compiles: catalog::is_in_state_module(function), ..self }
    }

    /// The same, with file, line and revision of each state.
    pub fn with_sources(self) -> Self {
        Self { sources: true, ..self }
    }

    /// One minion and its run; `None` if the value is not the return of one.
    pub fn entry(self, minion: &str, value: &Value, failed: bool) -> Option<String> {
        if let Some(errors) = value.as_array().filter(|_| failed && self.compiles) {
            let errors: String =
                errors.iter().map(|error| format!("\n----------\n    {}", plain(error))).collect();
            return Some(lines(BAD, &format!("{minion}:\n    Data failed to compile:{errors}")));
        }

        let entries = value.as_object().filter(|entries| !entries.is_empty())?;
        let mut states =
            entries.iter().map(|(tag, data)| State::read(tag, data)).collect::<Option<Vec<_>>>()?;
        states.sort_by_key(|state| state.data["__run_num__"].as_u64());
        let worst = ["False", "None"]
            .iter()
            .find_map(|result| states.iter().find(|state| state.result == *result));
        let shown: String = states.iter().map(|state| self.state(state)).collect();
        Some(
            lines(worst.map_or(TEXT, State::style), &format!("{minion}:"))
                + &shown
                + &self.summary(minion, &states),
        )
    }

    fn state(self, state: &State<'_>) -> String {
        let clean = state.result == "True" && !state.changed && state.data["__may_run__"] != true;
        let among = |results: Option<Results>| {
            results.is_some_and(|results| results.0.contains(&Some(state.result)))
        };
        if among(self.state_output_exclude)
            || (clean && (self.output_diff || self.state_verbose == Some(false)))
        {
            return String::new();
        }

        let terse = match self.state_output {
            Mode::Full | Mode::FullId => false,
            Mode::Terse | Mode::TerseId => true,
            Mode::Mixed | Mode::MixedId => state.result != "False",
            Mode::Changes | Mode::ChangesId => clean,
        };

        let by_id = matches!(
            self.state_output,
            Mode::FullId | Mode::TerseId | Mode::MixedId | Mode::ChangesId
        );
        let name = if by_id { state.id } else { state.name };
        let text = if terse || among(self.state_output_terse) {
            state.terse(name)
        } else {
            state.full(name, self.sources)
        };
        let notes = [
            ("Warnings", "warnings", BAD),
            ("Asked", "__commands__", TEXT),
            ("Jinja ran", "__template_commands__", TEXT),
        ];
        let notes = notes
            .into_iter()
            .filter(|(_, key, _)| state.data[key].is_array() && (!terse || *key == "warnings"));
        text + &notes
            .map(|(label, key, style)| lines(style, &field(label, &plain(&state.data[key]))))
            .collect::<String>()
    }

    fn summary(self, minion: &str, states: &[State<'_>]) -> String {
        let count = |counts: &dyn Fn(&State<'_>) -> bool| {
            states.iter().filter(|state| counts(state)).count()
        };
        let [good, failed, pending] =
            ["True", "False", "None"].map(|result| count(&|state| state.result == result));
        let warnings = count(&|state| state.data["warnings"].is_array());
        let width = "Succeeded: ".len() + good.max(failed).max(pending).to_string().len();
        let row =
            |label: &str, figure: String| format!("{label}: {figure:>0$}", width - label.len() - 2);
        let details = [("unchanged", pending), ("changed", count(&|state| state.changed))];
        let details: Vec<String> = details
            .iter()
            .filter(|(_, count)| *count > 0)
            .map(|(word, count)| format!("{word}={count}"))
            .collect();
        let details =
            if details.is_empty() { String::new() } else { format!(" ({})", details.join(", ")) };
        let rule = "-".repeat(width);
        let of_failed = if failed > 0 { BAD } else { KEY };
        let mut out = lines(KEY, &format!("\nSummary for {minion}\n{rule}"));
        out += &lines(TEXT, &(row("Succeeded", (good + pending).to_string()) + &details));
        out += &lines(of_failed, &row("Failed", failed.to_string()));

        if self.state_output_pct {
            let share = |count: usize| {
                format!("{:?}", (count as f64 * 10_000.0 / states.len() as f64).round() / 100.0)
            };
            out += &(lines(TEXT, &row("Success %", share(good + pending)))
                + &lines(of_failed, &row("Failure %", share(failed))));
        }

        if warnings > 0 {
            out += &lines(BAD, &row("Warnings", warnings.to_string()));
        }

        let ms: f64 = states.iter().filter_map(|state| state.data["duration"].as_f64()).sum();
        let total = states.len();
        let (time, unit) = if ms > 999.0 { (ms / 1000.0, "s") } else { (ms, "ms") };
        out + &lines(
            KEY,
            &format!(
                "{rule}\nTotal states run: {total:>0$}\nTotal run time: {time:>1$.3} {unit}",
                width - 7,
                width - 5
            ),
        )
    }
}

impl Results {
    fn parse(text: &str) -> Result<Self, String> {
        let all = ["True", "False", "None"];
        match text.split(',').find(|word| !all.contains(word)) {
            Some(word) => Err(format!("{word:?} is none of True, False, None")),
            None => Ok(Self(all.map(|result| text.contains(result).then_some(result)))),
        }
    }
}

impl<'a> State<'a> {
    fn read(tag: &'a str, data: &'a Value) -> Option<Self> {
        let (module, rest) = tag.split_once("_|-")?;
        let (id, rest) = rest.split_once("_|-")?;
        let (name, function) = rest.rsplit_once("_|-")?;
        let result = data
            .get("result")?
            .as_bool()
            .map_or("None", |good| if good { "True" } else { "False" });
        let changed = data["changes"].as_object().is_some_and(|changes| !changes.is_empty());
        Some(Self { id, name, function: format!("{module}.{function}"), result, changed, data })
    }

    fn style(&self) -> Style {
        self.verdict().1
    }

    fn verdict(&self) -> (&'static str, Style) {
        match self.result {
            "False" => ("Failed", BAD),
            "None" => ("Differs", SCALAR),
            _ if self.changed => ("Changed", KEY),
            _ => ("Clean", TEXT),
        }
    }

    fn terse(&self, name: &str) -> String {
        let function = &self.function;
        let (verdict, style) = self.verdict();
        let [started, ms] = ["start_time", "duration"].map(|key| plain(&self.data[key]));
        lines(
            style,
            &format!(
                "  Name: {name} - Function: {function} - Result: {verdict} - Started: \
                 {started} - Duration: {ms} ms"
            ),
        )
    }

    fn full(&self, name: &str, with_source: bool) -> String {
        let [comment, started, ms] =
            ["comment", "start_time", "duration"].map(|key| plain(&self.data[key]));
        let mut rows =
            vec!["----------".into(), field("ID", self.id), field("Function", &self.function)];
        rows.extend((name != self.id).then(|| field("Name", name)));
        rows.extend(
            (self.data["__engine__"] == "salt")
                .then(|| field("Engine", "stock Salt, through the bridge")),
        );

        if let Some(source) = self.data["__source__"].as_str().filter(|_| with_source) {
            let revision = self.data["__revision__"]
                .as_str()
                .map(|revision| format!(" in revision {revision:.12}"));
            rows.push(field("Source", &format!("{source}{}", revision.unwrap_or_default())));
        }

        rows.extend([
            field("Result", self.result),
            field("Comment", comment.trim()),
            field("Started", &started),
        ]);
        rows.extend([field("Duration", &format!("{ms} ms")), field("Changes", "  ")]);
        let changes = if self.changed {
            nested::indented(&self.data["changes"], INDENT)
        } else {
            String::new()
        };
        lines(self.style(), &rows.join("\n")) + &changes
    }
}

fn field(label: &str, text: &str) -> String {
    format!("{label:>0$}: {1}", INDENT - 2, text.replace('\n', &format!("\n{:INDENT$}", "")))
}

fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join("\n"),
        Value::Null => String::new(),
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

fn lines(style: Style, text: &str) -> String {
    text.lines().map(|line| style::paint(style, &style::clean(line)) + "\n").collect()
}
