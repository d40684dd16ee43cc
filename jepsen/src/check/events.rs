//! Checks promises P2 and P8 on the new-job events of event streams.
//!
//! A stream must deliver each job once and in log order. A job must have the same revision in all
//! streams. No job may be missing between a stream's first and last job, unless the stream reported
//! that it dropped events.

use super::{IndexedHistory, Violation};
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// The new-job events that one event stream delivered.
struct ObservedStream<'a> {
    /// A description of the stream for violation messages.
    at: String,
    /// Whether the stream reported that it dropped events.
    lagged: bool,
    /// The revision (Raft log index) and jid of each job, in the order of delivery.
    jobs: &'a [(u64, String)],
}

/// Checks the new-job events of all event streams for duplicates, wrong order, gaps, and jobs whose
/// Raft log index differs between streams.
pub(super) fn check(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    let mut streams: Vec<ObservedStream<'_>> = Vec::new();
    for operation in history.operations {
        if let Op::Stream { master, lagged, jobs } = &operation.op {
            let at = format!("the stream of {master} from {} ms", operation.begun_ns / 1_000_000);
            streams.push(ObservedStream { at, lagged: *lagged, jobs });
        }
    }

    // Remember the first revision seen for each job and the stream that reported it. All other
    // streams must agree.
    let mut revisions: BTreeMap<&str, (u64, &str)> = BTreeMap::new();
    for stream in &streams {
        check_order(stream, violations);
        for (revision, jid) in stream.jobs {
            let (first, at) = *revisions.entry(jid).or_insert((*revision, &stream.at));
            if first != *revision {
                let cause = format!("it is told at revision {revision}, and at {first} by {at}");
                violations.insert(violation(stream, jid, cause));
            }
        }
    }

    for stream in streams.iter().filter(|stream| !stream.lagged) {
        check_gaps(history, stream, &revisions, violations);
    }
}

fn violation(stream: &ObservedStream<'_>, jid: &str, cause: String) -> Violation {
    Violation::Event { jid: jid.to_owned(), at: stream.at.clone(), cause }
}

/// Checks that `stream` delivered each job only once, and in Raft log order.
fn check_order(stream: &ObservedStream<'_>, violations: &mut BTreeSet<Violation>) {
    let mut seen = BTreeSet::new();
    let mut newest = 0;
    for (revision, jid) in stream.jobs {
        if !seen.insert(jid) {
            violations.insert(violation(stream, jid, "it is told twice".into()));
        }

        if *revision < newest {
            violations.insert(violation(
                stream,
                jid,
                format!("revision {revision} is told after {newest}"),
            ));
        }
        newest = newest.max(*revision);
    }
}

/// Checks that an event `stream` omitted no job between its first and its last event. A revision is
/// a Raft log index. `revisions` maps each jid that any stream delivered to its revision and to
/// that stream's description.
fn check_gaps(
    history: &IndexedHistory<'_>,
    stream: &ObservedStream<'_>,
    revisions: &BTreeMap<&str, (u64, &str)>,
    violations: &mut BTreeSet<Violation>,
) {
    let (Some((first_revision, _)), Some((last_revision, _))) =
        (stream.jobs.first(), stream.jobs.last())
    else {
        return;
    };

    // Look for jobs that another stream delivered.
    let delivered: BTreeSet<&str> = stream.jobs.iter().map(|(_, jid)| jid.as_str()).collect();
    for (jid, (revision, other_stream)) in revisions {
        if revision > first_revision && revision < last_revision && !delivered.contains(jid) {
            let cause = format!(
                "{other_stream} told it at revision {revision}, and it is missing between {first_revision} and {last_revision}"
            );
            violations.insert(violation(stream, jid, cause));
        }
    }

    // Look for jobs that were acknowledged to a client.
    for operation in
        history.operations.iter().filter(|operation| operation.ok && operation.revision > 0)
    {
        let Some(jid) = jid_of(operation) else { continue };
        // The job's entry is newer than every revision known when the submission began, and no
        // newer than the revision in its response.
        let is_in_range = history.known_revisions.before(operation.begun_ns) >= *first_revision
            && operation.revision <= *last_revision;
        if is_in_range && !delivered.contains(jid) {
            let cause = format!(
                "it was acknowledged at revision {}, and it is missing up to {last_revision}",
                operation.revision
            );
            violations.insert(violation(stream, jid, cause));
        }
    }
}

/// Returns the id of the job that `operation` created, if the client received one.
fn jid_of(operation: &Operation) -> Option<&str> {
    let (Op::Submit { jid, .. } | Op::Append { jid, .. }) = &operation.op else { return None };
    jid.as_deref()
}
