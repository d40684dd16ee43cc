//! A report as JUnit XML: one suite a drill, one case an objective.

use super::Report;
use crate::judge::Verdict;
use saltern_lab::markup::escape_xml;
use std::fmt::Write as _;

/// The text of the file.
pub fn text(report: &Report) -> String {
    let findings = &report.findings;
    let mut cases = String::new();

    let mut failures = 0;
    let mut skipped = 0;
    let mut tests = 0;
    let mut case = |name: &str, met: Option<bool>, words: &str| {
        tests += 1;
        let name = escape_xml(name);
        let words = escape_xml(words);
        let class = escape_xml(&report.scenario.id);

        let body = match met {
            Some(true) => String::new(),
            Some(false) => {
                failures += 1;
                format!("<failure message=\"{words}\"/>")
            }
            None => {
                skipped += 1;
                format!("<skipped message=\"{words}\"/>")
            }
        };

        // Writing into a text cannot fail.
        let _ = writeln!(
            cases,
            "    <testcase classname=\"drill.{class}\" name=\"{name}\">{body}</testcase>"
        );
    };

    for held in &findings.objectives {
        case(
            &held.name,
            held.met,
            &format!("{} is wanted, {} was measured", held.objective, held.measured),
        );
    }

    for broken in &findings.violations {
        case("promises", Some(false), broken);
    }

    for unknown in &findings.unknown {
        case("what could be found out", None, unknown);
    }

    match (&report.aborted, findings.verdict) {
        (Some(reason), _) => case("came to its end", Some(false), reason),
        (None, Verdict::Unknown) => {
            case("verdict", Some(false), "unknown: not everything could be found out")
        }
        (None, Verdict::Pass | Verdict::Missed | Verdict::Aborted) => {
            case("came to its end", Some(true), "")
        }
    }

    let seconds = report.took_ms as f64 / 1_000.0;
    let name = escape_xml(&report.scenario.title);
    let started = escape_xml(&report.started);
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
         <testsuites>\n  <testsuite name=\"{name}\" tests=\"{tests}\" failures=\"{failures}\" \
         errors=\"0\" skipped=\"{skipped}\" time=\"{seconds:.3}\" timestamp=\"{started}\">\n\
         {cases}  </testsuite>\n\
         </testsuites>\n"
    )
}
