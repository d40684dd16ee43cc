//! The command `saltern job why JID MINION`, which shows the history of a job on one minion, step
//! by step.

use super::job::progress_word;
use super::{CliError, EXIT_NO_MATCH, Session};
use crate::output::style::{self, HEAD, KEY};
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_api_types::endpoints::{Endpoint, ShowJobHistory};
use saltern_api_types::query::JobHistoryQuery;
use saltern_api_types::{ApiErrorCode, JobHistory};
use saltern_wire::{JobId, MinionId, Value};

/// Fetches and prints the history of job `jid` on `minion`. Returns the exit code, which is
/// `EXIT_NO_MATCH` if the masters report that the minion does not match the job.
pub(super) async fn run(
    jid: JobId,
    minion: &MinionId,
    session: &mut Session,
) -> Result<u8, CliError> {
    let call = ShowJobHistory { jid }.query(&JobHistoryQuery { minion: minion.clone() });
    let answer = match session.client.send(call).await.map_err(CliError::from) {
        Err(error) if error.api_error_code() == Some(ApiErrorCode::NoMatch) => {
            session.screen.error(&error.to_string())?;
            return Ok(EXIT_NO_MATCH);
        }
        outcome => outcome?,
    };

    let history: JobHistory = session.unwrap_response(answer)?;
    session.screen.show(&HistoryPage(history))?;
    Ok(0)
}

/// The history of a job on one minion, for printing with one line per step and the time first.
struct HistoryPage(JobHistory);

impl Printable for HistoryPage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.steps.iter().map(document).collect()
    }

    fn text(&self) -> String {
        let JobHistory { jid, minion, state, steps, remedy } = &self.0;
        let head = format!("{jid} on {minion}: {}", progress_word(*state));
        let mut out = format!("{}\n", style::paint(HEAD, &style::sanitize(&head)));
        for step in steps {
            // Past steps whose time was not recorded get a blank.
            let at = match step.at {
                Some(time) => time.to_string(),
                None if step.step.is_current() => "now".to_owned(),
                None => String::new(),
            };
            let word = style::paint(KEY, &format!("{:9}", step.step.as_str()));
            out += &format!("    {at:27}  {word}  {}\n", style::sanitize(&step.text));
        }

        if let Some(remedy) = remedy {
            out += &format!("{}: {}\n", style::paint(HEAD, "What to do"), style::sanitize(remedy));
        }

        out
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["AT", "STEP", "WHAT"]);
        for step in &self.0.steps {
            let at = step.at.map(|at| at.to_string()).unwrap_or_default();
            table.row([at, step.step.as_str().into(), step.text.clone()]);
        }

        if let Some(remedy) = &self.0.remedy {
            table.note(format!("What to do: {remedy}"));
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Format, text};
    use saltern_api_types::HistoryStep;
    use saltern_api_types::HistoryStepKind;
    use saltern_wire::LogicalTime;
    use saltern_wire::job::Progress;

    #[test]
    fn a_history_prints_one_line_per_step_and_the_remedy() {
        let step = |at: Option<u64>, step, text: &str| HistoryStep {
            at: at.map(LogicalTime::from_unix_micros),
            step,
            text: text.into(),
        };

        let history = JobHistory {
            jid: "20261123000630290107".parse().expect("a jid"),
            minion: MinionId::new("web-b").expect("an id"),
            state: Progress::Waiting,
            steps: vec![
                step(Some(1_795_392_390_290_128), HistoryStepKind::Opened, "root asked m1"),
                step(None, HistoryStepKind::Presence, "web-b is \u{1b}away"),
            ],
            remedy: Some("look at it".into()),
        };

        let expect = "20261123000630290107 on web-b: waiting
    2026-11-23T00:06:30.290128Z  opened     root asked m1
    now                          presence   web-b is ?away
What to do: look at it
";
        assert_eq!(style::strip_colors(&text(&HistoryPage(history), Format::Text)), expect);
    }
}
