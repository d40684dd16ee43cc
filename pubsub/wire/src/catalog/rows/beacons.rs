//! The rows of `beacons.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "beacons.add",
        parameters: parameters!(
            "name @word stock:none, beacon_data: any @beacon stock:none, test=False @flag, \
             timeout=60 @number"
        ),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "beacons.delete",
        parameters: parameters!("name @word, test=False @flag, timeout=60 @number"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "beacons.disable",
        parameters: parameters!("test=False @flag, timeout=60 @number"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "beacons.disable_beacon",
        parameters: parameters!("name @word, test=False @flag, timeout=60 @number"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "beacons.enable",
        parameters: parameters!("test=False @flag, timeout=60 @number"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "beacons.enable_beacon",
        parameters: parameters!("name @word, test=False @flag, timeout=60 @number"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "beacons.list",
        parameters: parameters!(
            "return_yaml=True @flag, include_pillar=True @flag, include_opts=True @flag, \
             timeout=60 @number"
        ),
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "beacons.list_available",
        parameters: parameters!("return_yaml=True @flag, timeout=60 @number"),
        runner: Runner::Agent,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "beacons.modify",
        parameters: parameters!(
            "name @word stock:none, beacon_data: any @beacon stock:none, test=False @flag, \
             timeout=60 @number"
        ),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "beacons.reset",
        parameters: parameters!("test=False @flag, timeout=60 @number"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "beacons.save",
        parameters: parameters!("test=False @flag, timeout=60 @number"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "beacons.status",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::Pure, Flag::ForLimitedCallers],
    },
];
