//! Parses Prometheus's text format, version 0.0.4.
//!
//! A histogram or a summary becomes its individual series. Names are not validated here, because
//! that is done for the series of all sources together.

use crate::sample::{Reading, quote};
use saltern_wire::statistics::{Series, SeriesKind};
use std::collections::BTreeMap;

/// The labels that the masters set, and the names under which a file's own values are kept.
/// Prometheus renames conflicting labels in the same way.
const RENAMED_LABELS: [(&str, &str); 2] =
    [("instance", "exported_instance"), ("job", "exported_job")];

/// A line that is not in the text format.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {number}, {quoted}, {cause}")]
pub(super) struct ParseError {
    number: usize,
    quoted: String,
    cause: Cause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum Cause {
    #[error("has no line break; write to another name, and then rename the file")]
    Unfinished,
    #[error("has an unknown type; use counter, gauge, histogram, summary or untyped")]
    Type,
    #[error("has malformed labels; write them as {{name=\"value\",other=\"value\"}}")]
    Labels,
    #[error("does not have a number as its value; write `name{{label=\"value\"}} 1.5`")]
    Value,
    #[error("has a timestamp; remove it, because the minion sets the time")]
    Timestamp,
}

/// Adds the series in `text` to `reading`. Fails at the first malformed line.
pub(super) fn parse(text: &str, reading: &mut Reading) -> Result<(), ParseError> {
    let mut kinds = BTreeMap::new();
    for (index, raw_line) in text.split_inclusive('\n').enumerate() {
        let line = raw_line.trim();
        let fail = |cause| ParseError { number: index + 1, quoted: quote(line), cause };
        if line.is_empty() {
            continue;
        }
        if !raw_line.ends_with('\n') {
            return Err(fail(Cause::Unfinished));
        }

        match line.strip_prefix('#') {
            Some(comment) => parse_comment(comment, &mut kinds).map_err(fail)?,
            None => {
                let (series, value) = parse_series(line, &kinds).map_err(fail)?;
                reading.push(series, value);
            }
        }
    }
    Ok(())
}

/// Records the kinds of metrics that a `# TYPE` comment declares. Other comments have no effect.
fn parse_comment(comment: &str, kinds: &mut BTreeMap<String, SeriesKind>) -> Result<(), Cause> {
    let mut words = comment.split_whitespace();
    let (Some("TYPE"), Some(name)) = (words.next(), words.next()) else { return Ok(()) };

    use SeriesKind::{Counter, Gauge, Untyped};
    let suffixes: &[(&str, SeriesKind)] =
        match words.next().unwrap_or_default().to_ascii_lowercase().as_str() {
            "counter" => &[("", Counter)],
            "gauge" => &[("", Gauge)],
            "untyped" => &[("", Untyped)],
            "histogram" => &[("_bucket", Counter), ("_sum", Counter), ("_count", Counter)],
            "summary" => &[("", Gauge), ("_sum", Counter), ("_count", Counter)],
            _ => return Err(Cause::Type),
        };
    kinds.extend(suffixes.iter().map(|(suffix, kind)| (format!("{name}{suffix}"), *kind)));
    Ok(())
}

/// Parses a line such as `name{label="value"} 1.5`.
fn parse_series(line: &str, kinds: &BTreeMap<String, SeriesKind>) -> Result<(Series, f64), Cause> {
    let (name, rest) = line.split_at(line.find(['{', ' ', '\t']).ok_or(Cause::Value)?);
    let (mut labels, rest) = match rest.trim_start().strip_prefix('{') {
        Some(inside) => parse_labels(inside).ok_or(Cause::Labels)?,
        None => (BTreeMap::new(), rest),
    };

    let mut words = rest.split_whitespace();
    let value = words.next().and_then(|word| word.parse().ok()).ok_or(Cause::Value)?;
    if words.next().is_some() {
        return Err(Cause::Timestamp);
    }

    for (reserved, renamed) in RENAMED_LABELS {
        if let Some(value) = labels.remove(reserved)
            && labels.insert(renamed.to_owned(), value).is_some()
        {
            return Err(Cause::Labels);
        }
    }

    // Python's client writes the bound 1 as `1.0`, and node_exporter passes it on as `1`.
    let kind = kinds.get(name).copied().unwrap_or(SeriesKind::Untyped);
    if kind == SeriesKind::Counter
        && name.ends_with("_bucket")
        && let Some(bound) = labels.get_mut("le")
        && bound.ends_with(".0")
    {
        bound.truncate(bound.len() - 2);
    }
    Ok((Series { name: name.to_owned(), labels, kind }, value))
}

/// Parses the labels that follow a `{`. Returns them with the text after the `}`, or `None` if
/// they are malformed or one is repeated.
fn parse_labels(mut rest: &str) -> Option<(BTreeMap<String, String>, &str)> {
    let mut labels = BTreeMap::new();
    loop {
        if let Some(after) = rest.trim_start().strip_prefix('}') {
            return Some((labels, after));
        }

        let (name, quoted) = rest.split_once('=')?;
        let (value, after) = parse_quoted(quoted.trim_start())?;
        if labels.insert(name.trim().to_owned(), value).is_some() {
            return None;
        }

        rest = after.trim_start();
        if !rest.starts_with('}') {
            rest = rest.strip_prefix(',')?;
        }
    }
}

/// Parses a string in quotation marks, and returns it with the text that follows.
fn parse_quoted(text: &str) -> Option<(String, &str)> {
    let mut chars = text.strip_prefix('"')?.chars();
    let mut value = String::new();
    loop {
        match chars.next()? {
            '"' => return Some((value, chars.as_str())),
            '\\' => match chars.next()? {
                'n' => value.push('\n'),
                escaped @ ('"' | '\\') => value.push(escaped),
                _ => return None,
            },
            other => value.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(text: &str) -> Result<Reading, ParseError> {
        let mut reading = Reading::default();
        parse(text, &mut reading).map(|()| reading)
    }

    #[test]
    fn types_apply_to_the_series_of_their_metric() {
        let text = "# HELP runs_total Runs.\n# TYPE runs_total counter\nruns_total 3\n\n\
                    # TYPE took histogram\ntook_bucket{le=\"1.0\"} 1\ntook_sum 2.5e0\n\
                    plain\t+Inf\n";

        let reading = read(text).unwrap();

        assert_eq!(
            reading.lines(),
            ["runs_total 3", r#"took_bucket{le="1"} 1"#, "took_sum 2.5", "plain inf"]
        );
        let kinds: Vec<SeriesKind> = reading.values.iter().map(|(series, _)| series.kind).collect();
        assert_eq!(kinds[..3], [SeriesKind::Counter; 3]);
        assert_eq!(kinds[3], SeriesKind::Untyped);
    }

    #[test]
    fn the_labels_of_the_masters_are_renamed() {
        let reading = read("ok { job = \"backup\", instance=\"db\", empty=\"\", } 1\n").unwrap();

        assert_eq!(reading.lines(), [r#"ok{exported_instance="db",exported_job="backup"} 1"#]);
    }

    #[test]
    fn malformed_lines_are_named() {
        for (line, cause) in [
            ("half 12", Cause::Unfinished),
            ("# TYPE a meter\n", Cause::Type),
            ("a{b=c} 1\n", Cause::Labels),
            ("a{b=\"1\",b=\"2\"} 1\n", Cause::Labels),
            ("a{b=\"1\" 1\n", Cause::Labels),
            ("a\n", Cause::Value),
            ("a one\n", Cause::Value),
            ("a 1 1700000000\n", Cause::Timestamp),
        ] {
            let error = read(&format!("fine 1\n{line}")).unwrap_err();

            assert_eq!(error, ParseError { number: 2, quoted: quote(line.trim()), cause });
        }
    }

    proptest! {
        #[test]
        fn any_label_value_is_read_as_it_is_displayed(value in "[a-z\"\\\\\n{}=, é]{1,20}") {
            let series = Series::new("name", &[("label", value.as_str())], SeriesKind::Untyped);

            let reading = read(&format!("{series} 1\n")).unwrap();

            prop_assert_eq!(reading.values, vec![(series, 1.0)]);
        }

        #[test]
        fn no_text_causes_a_panic(text in "[a1\"\\\\\n{}=,# é]{0,40}") {
            let _ = read(&text);
        }
    }
}
