//! The rows of `saltutil.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "saltutil.find_job",
        parameters: parameters!("jid @word"),
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "saltutil.is_running",
        parameters: parameters!("fun @text"),
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "saltutil.kill_all_jobs",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::ForLimitedCallers],
    },
    Entry {
        name: "saltutil.kill_job",
        parameters: parameters!("jid @word"),
        runner: Runner::Agent,
        flags: &[Flag::AllowedInShadow],
    },
    Entry {
        name: "saltutil.refresh_beacons",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::Idempotent, Flag::ForLimitedCallers],
    },
    Entry {
        name: "saltutil.refresh_grains",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::Idempotent, Flag::AllowedInShadow, Flag::ForLimitedCallers],
    },
    Entry {
        name: "saltutil.running",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::Pure, Flag::ForLimitedCallers],
    },
    Entry {
        name: "saltutil.signal_job",
        parameters: parameters!("jid @word, sig @word"),
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "saltutil.term_all_jobs",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::ForLimitedCallers],
    },
    Entry {
        name: "saltutil.term_job",
        parameters: parameters!("jid @word"),
        runner: Runner::Agent,
        flags: &[],
    },
];
