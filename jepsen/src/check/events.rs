//! P2, P8: what event streams tell of new jobs. A stream tells each job once, in the order of the
//! log; a job has one revision in all streams; and unless a stream says that it left some out,
//! nothing is missing between the first and the last job that it told.

use super::{Facts, Violation};
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

struct Streamed<'a> {
    /// The stream, for people.
    at: String,
    lagged: bool,
    jobs: &'a [(u64, String)],
}

pub(super) fn check(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    let mut streams: Vec<Streamed<'_>> = Vec::new();
    for operation in facts.operations {
        if let Op::Stream { master, lagged, jobs } = &operation.op {
            let at = format!("the stream of {master} from {} ms", operation.begun_ns / 1_000_000);
            streams.push(Streamed { at, lagged: *lagged, jobs });
        }
    }

    let mut revisions: BTreeMap<&str, (u64, &str)> = BTreeMap::new();
    for stream in &streams {
        check_order(stream, found);
        for (revision, jid) in stream.jobs {
            let (first, at) = *revisions.entry(jid).or_insert((*revision, &stream.at));
            if first != *revision {
                let cause = format!("it is told at revision {revision}, and at {first} by {at}");
                found.insert(violation(stream, jid, cause));
            }
        }
    }

    for stream in streams.iter().filter(|stream| !stream.lagged) {
        check_gaps(facts, stream, &revisions, found);
    }
}

fn violation(stream: &Streamed<'_>, jid: &str, cause: String) -> Violation {
    Violation::Event { jid: jid.to_owned(), at: stream.at.clone(), cause }
}

fn check_order(stream: &Streamed<'_>, found: &mut BTreeSet<Violation>) {
    let mut seen = BTreeSet::new();
    let mut newest = 0;
    for (revision, jid) in stream.jobs {
        if !seen.insert(jid) {
            found.insert(violation(stream, jid, "it is told twice".into()));
        }

        if *revision < newest {
            found.insert(violation(
                stream,
                jid,
                format!("revision {revision} is told after {newest}"),
            ));
        }
        newest = newest.max(*revision);
    }
}

/// Whatever another stream told, or a client was told, in this stream's range is told by it.
fn check_gaps(
    facts: &Facts<'_>,
    stream: &Streamed<'_>,
    revisions: &BTreeMap<&str, (u64, &str)>,
    found: &mut BTreeSet<Violation>,
) {
    let (Some((first, _)), Some((last, _))) = (stream.jobs.first(), stream.jobs.last()) else {
        return;
    };

    let told: BTreeSet<&str> = stream.jobs.iter().map(|(_, jid)| jid.as_str()).collect();
    for (jid, (revision, at)) in revisions {
        if revision > first && revision < last && !told.contains(jid) {
            let cause = format!(
                "{at} told it at revision {revision}, and it is missing between {first} and {last}"
            );
            found.insert(violation(stream, jid, cause));
        }
    }

    for operation in
        facts.operations.iter().filter(|operation| operation.ok && operation.revision > 0)
    {
        let Some(jid) = jid_of(operation) else { continue };
        // Its entry stands above what was known when it began, and not above its answer.
        let inside =
            facts.known.before(operation.begun_ns) >= *first && operation.revision <= *last;
        if inside && !told.contains(jid) {
            let cause = format!(
                "it was acknowledged at revision {}, and it is missing up to {last}",
                operation.revision
            );
            found.insert(violation(stream, jid, cause));
        }
    }
}

/// The job that an operation opened, if its client was told.
fn jid_of(operation: &Operation) -> Option<&str> {
    let (Op::Submit { jid, .. } | Op::Append { jid, .. }) = &operation.op else { return None };
    jid.as_deref()
}
