//! The rows of `saltutil.*`.

use crate::catalog::{Entry, Flag, Parameter, Runner};
use crate::parameters;

/// The parameters of most functions that sync a kind of module which a minion does not load.
const SYNC: &[Parameter] = parameters!(
    "saltenv=None @path, ~refresh=True @flag, ~extmod_whitelist: any=None @word, \
     ~extmod_blacklist: any=None @word"
);

/// The same parameters as [`SYNC`], but `refresh` is false by default.
const SYNC_WITHOUT_REFRESH: &[Parameter] = parameters!(
    "saltenv=None @path, ~refresh=False @flag, ~extmod_whitelist: any=None @word, \
     ~extmod_blacklist: any=None @word"
);

/// The parameters of `saltutil.sync_pillar`.
const SYNC_PILLAR: &[Parameter] = parameters!(
    "saltenv=None @path, ~refresh=True @flag, ~extmod_whitelist: any=None @word, \
     ~extmod_blacklist: any=None @word, ~clean_pillar_cache=False @flag"
);

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "saltutil.clear_job_cache",
        parameters: parameters!("~hours=24 @number"),
        runner: Runner::Module,
        flags: &[Flag::Constant, Flag::ForLimitedCallers],
    },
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
        parameters: parameters!("~refresh_pillar=True @flag, ~clean_pillar_cache=False @flag"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent, Flag::AllowedInShadow, Flag::ForLimitedCallers],
    },
    Entry {
        name: "saltutil.refresh_matchers",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant, Flag::ForLimitedCallers],
    },
    Entry {
        name: "saltutil.refresh_modules",
        parameters: parameters!("**kwargs @data"),
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "saltutil.revoke_auth",
        parameters: parameters!("!preserve_minion_cache=False"),
        runner: Runner::Agent,
        flags: &[],
    },
    // Like `publish.*`, this function and `saltutil.wheel` act with the minion's own permissions.
    Entry {
        name: "saltutil.runner",
        parameters: parameters!(
            "name, arg: any=None, kwarg: any=None, full_return=False, saltenv='base', ~jid=None, \
             **kwargs"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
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
        name: "saltutil.ssh",
        parameters: parameters!(
            "tgt: any, fun, arg: any=None, kwarg: any=None, tgt_type='glob', roster=None, \
             pillar: any=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    unused_sync("saltutil.sync_clouds", SYNC),
    unused_sync("saltutil.sync_engines", SYNC_WITHOUT_REFRESH),
    unused_sync("saltutil.sync_executors", SYNC),
    unused_sync("saltutil.sync_log_handlers", SYNC),
    unused_sync("saltutil.sync_matchers", SYNC_WITHOUT_REFRESH),
    unused_sync("saltutil.sync_output", SYNC),
    unused_sync("saltutil.sync_outputters", SYNC),
    unused_sync("saltutil.sync_pillar", SYNC_PILLAR),
    unused_sync("saltutil.sync_proxymodules", SYNC_WITHOUT_REFRESH),
    unused_sync("saltutil.sync_resources", SYNC),
    unused_sync("saltutil.sync_returners", SYNC),
    unused_sync("saltutil.sync_thorium", SYNC_WITHOUT_REFRESH),
    unused_sync("saltutil.sync_tops", SYNC),
    unused_sync("saltutil.sync_wrapper", SYNC),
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
    Entry {
        name: "saltutil.wheel",
        parameters: parameters!("name, *args, **kwargs"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
];

/// Returns the row of a function that syncs a kind of module which a minion does not load.
const fn unused_sync(name: &'static str, parameters: &'static [Parameter]) -> Entry {
    let flags = &[Flag::AllowedInShadow, Flag::NeedsRevisions];
    Entry { name, parameters, runner: Runner::Engine, flags }
}
