//! The rows of `saltutil.*`.

use crate::catalog::{Entry, Flag, Runner, text};

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "saltutil.find_job",
        summary: "Returns what is known about a running job, an empty mapping if it does not run \
                  here.",
        parameters: &[text("jid")],
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "saltutil.kill_job",
        summary: "Ends a running job with its processes, except daemons. The job returns as \
                  failed and names those.",
        parameters: &[text("jid")],
        runner: Runner::Agent,
        flags: &[Flag::AllowedInShadow],
    },
    Entry {
        name: "saltutil.refresh_grains",
        summary: "Collects the grains anew and reports them. Returns True once they are committed.",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::Idempotent, Flag::AllowedInShadow],
    },
    Entry {
        name: "saltutil.running",
        summary: "Returns the jobs that run now.",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
];
