//! The rows of `saltutil.*`.

use crate::catalog::{Entry, Flag, Runner, text};

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "saltutil.find_job",
        parameters: &[text("jid")],
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "saltutil.is_running",
        parameters: &[text("fun")],
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry { name: "saltutil.kill_all_jobs", parameters: &[], runner: Runner::Agent, flags: &[] },
    Entry {
        name: "saltutil.kill_job",
        parameters: &[text("jid")],
        runner: Runner::Agent,
        flags: &[Flag::AllowedInShadow],
    },
    Entry {
        name: "saltutil.refresh_beacons",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "saltutil.refresh_grains",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::Idempotent, Flag::AllowedInShadow],
    },
    Entry {
        name: "saltutil.running",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "saltutil.signal_job",
        parameters: &[text("jid"), text("sig")],
        runner: Runner::Agent,
        flags: &[],
    },
    Entry { name: "saltutil.term_all_jobs", parameters: &[], runner: Runner::Agent, flags: &[] },
    Entry {
        name: "saltutil.term_job",
        parameters: &[text("jid")],
        runner: Runner::Agent,
        flags: &[],
    },
];
