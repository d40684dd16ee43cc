//! Streams of events: one listener a master, which writes down what each stream told of new jobs,
//! from its beginning to its end.

use super::Load;
use crate::real::site::Outcome;
use saltern_history::Op;
use saltern_wire::event::Event;
use std::time::Duration;

/// Pause before a stream is opened again.
const AGAIN: Duration = Duration::from_millis(100);

/// How long a stream may take to begin.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Jobs of one line of the history; a stream that tells of more goes on in the next line.
const JOBS_MAX: usize = 2_000;

pub(super) async fn run(load: Load, number: usize) {
    let site = &load.site;
    let process = format!("events-{}", number + 1);
    while !site.stop.is_cancelled() {
        let mut client = site.client_of(number);
        let opened =
            tokio::time::timeout(BEGIN_TIMEOUT, client.events("/v1/events", "", None)).await;
        let Ok(Ok(mut events)) = opened else {
            tokio::select! {
                () = site.stop.cancelled() => return,
                () = tokio::time::sleep(AGAIN) => continue,
            }
        };

        let mut begun = site.now();
        let mut jobs = Vec::new();
        let mut lagged = false;
        loop {
            let told = tokio::select! {
                () = site.stop.cancelled() => break,
                told = events.next() => told,
            };
            let Ok(told) = told else { break };
            let Ok(event) = serde_json::from_str::<Event>(&told.data) else {
                tracing::error!(data = told.data, "this is no event");
                break;
            };

            lagged |= matches!(event.tag.as_str(), "salt/lag" | "salt/gap");
            if let Some(jid) =
                event.tag.strip_prefix("salt/job/").and_then(|rest| rest.strip_suffix("/new"))
            {
                jobs.push((event.revision.0, jid.to_owned()));
            }

            if jobs.len() >= JOBS_MAX {
                let op = Op::Stream {
                    master: load.ports[number].master.clone(),
                    lagged,
                    jobs: std::mem::take(&mut jobs),
                };
                site.record(&process, op, Outcome::Done(0), begun);
                begun = site.now();
            }
        }

        let op = Op::Stream { master: load.ports[number].master.clone(), lagged, jobs };
        site.record(&process, op, Outcome::Done(0), begun);
    }
}
