//! The rows of the functions that the state engine runs: `config.*`, `event.*`, `key.*`,
//! `pillar.*`, `state.*`, and some of `cp.*` and `saltutil.*`.
//!
//! `pillar` is undeclared, because templates write its values into states. So is `preload`, which
//! Salt merges into its request to the master, and with which a caller could send any request.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "config.get",
        parameters: parameters!(
            "key @text, default: any='' @data, delimiter=':' @text, merge=None @word, \
             omit_opts=False @flag, omit_pillar=False @flag, omit_master=False @flag, \
             omit_grains=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.envs",
        parameters: &[],
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::ForLimitedCallers],
    },
    Entry {
        name: "cp.get_file_str",
        parameters: parameters!("path @text, saltenv=None @path"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.list_master",
        parameters: parameters!("saltenv=None @path, prefix='' @text"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.list_master_dirs",
        parameters: parameters!("saltenv=None @path, prefix='' @text"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.list_states",
        parameters: parameters!("saltenv=None @path"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.push",
        parameters: parameters!(
            "path @text, keep_symlinks=False @flag, upload_path=None @text, \
             remove_source=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    // The tag can make a stock minion change its schedules or its environment.
    Entry {
        name: "event.fire",
        parameters: parameters!("data: any, tag"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "event.fire_master",
        parameters: parameters!("data: any @data, tag @text, preload: any=None"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "event.send",
        parameters: parameters!(
            "tag @text, data: any=None @data, preload: any=None, with_env: any=False, \
             with_grains: any=False @text, with_pillar: any=False, with_env_opts=False @flag, \
             **kwargs @data"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "key.finger",
        parameters: parameters!("hash_type=None @word"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow],
    },
    Entry {
        name: "key.finger_master",
        parameters: parameters!("hash_type=None @word"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow],
    },
    Entry {
        name: "pillar.get",
        parameters: parameters!(
            "key @text, default: any='' @data, merge=False @flag, \
             merge_nested_lists: any=None @flag, delimiter=':' @text, pillarenv=None @path, \
             saltenv=None @path, unmask=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.item",
        parameters: parameters!(
            "*keys @text, default: any='' @data, delimiter=':' @text, pillarenv=None @path, \
             saltenv=None @path, unmask=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.items",
        parameters: parameters!(
            "*keys @text, saltenv=None @path, pillarenv=None @path, pillar: any=None, \
             !pillar_enc=None, unmask=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.keys",
        parameters: parameters!("key @text, delimiter=':' @text, unmask=False @flag"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.ls",
        parameters: parameters!(
            "*keys @text, !pillar: any=None, !pillar_enc=None, pillarenv=None @path, \
             saltenv=None @path, unmask=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.obfuscate",
        parameters: parameters!(
            "*keys @text, !pillar: any=None, !pillar_enc=None, pillarenv=None @path, \
             saltenv=None @path, unmask=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.raw",
        parameters: parameters!("key=None @text, unmask=True @flag"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.clear_cache",
        parameters: &[],
        runner: Runner::Engine,
        flags: &[Flag::ForLimitedCallers],
    },
    Entry {
        name: "saltutil.pillar_refresh",
        parameters: parameters!("wait=False @flag, timeout=30 @number, clean_cache=True @flag"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow],
    },
    Entry {
        name: "saltutil.refresh_pillar",
        parameters: parameters!("wait=False @flag, timeout=30 @number, clean_cache=True @flag"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow],
    },
    Entry {
        name: "saltutil.sync_all",
        parameters: parameters!(
            "saltenv=None @path, refresh=True @flag, extmod_whitelist: any=None @word, \
             extmod_blacklist: any=None @word, ~clean_pillar_cache=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "saltutil.sync_beacons",
        parameters: parameters!(
            "saltenv=None @path, refresh=True @flag, extmod_whitelist: any=None @word, \
             extmod_blacklist: any=None @word"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_grains",
        parameters: parameters!(
            "saltenv=None @path, refresh=True @flag, extmod_whitelist: any=None @word, \
             extmod_blacklist: any=None @word, ~clean_pillar_cache=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "saltutil.sync_modules",
        parameters: parameters!(
            "saltenv=None @path, refresh=True @flag, extmod_whitelist: any=None @word, \
             extmod_blacklist: any=None @word"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_renderers",
        parameters: parameters!(
            "saltenv=None @path, refresh=True @flag, extmod_whitelist: any=None @word, \
             extmod_blacklist: any=None @word"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_sdb",
        parameters: parameters!(
            "saltenv=None @path, extmod_whitelist: any=None @word, \
             extmod_blacklist: any=None @word, refresh=True @flag"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_serializers",
        parameters: parameters!(
            "saltenv=None @path, refresh=True @flag, extmod_whitelist: any=None @word, \
             extmod_blacklist: any=None @word"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_states",
        parameters: parameters!(
            "saltenv=None @path, refresh=True @flag, extmod_whitelist: any=None @word, \
             extmod_blacklist: any=None @word"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_utils",
        parameters: parameters!(
            "saltenv=None @path, refresh=True @flag, extmod_whitelist: any=None @word, \
             extmod_blacklist: any=None @word"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "state.apply",
        parameters: parameters!(
            "mods: any=None @path, test: any=None @flag, exclude: any=None @data, \
             queue=False @number, saltenv=None @path, pillarenv=None @path, pillar: any=None, \
             failhard: any=None @flag, concurrent=False @flag, mock=False @flag, \
             terse=False @flag, whitelist: any=None @path, sync_mods: any=None @word, \
             timeout: any=None @word, time_limit: any=None @word, state_events: any=None @flag, \
             strict=False @flag, confirm_within: any=None @number, undo_on_failure=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadowWithTest,
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.check",
        parameters: parameters!(
            "mods: any=None @path, saltenv=None @path, pillarenv=None @path, pillar: any=None, \
             exclude: any=None @data"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "state.apply_plan",
        parameters: parameters!(
            "plan @text, mods: any=None @path, exclude: any=None @data, saltenv=None @path, \
             pillarenv=None @path, pillar: any=None, failhard: any=None @flag, \
             time_limit: any=None @word, leftovers=False @flag, at=None @text, staged=None @text, \
             strict=False @flag, undo=None, patch=None @word, packages=None @word, \
             reboot=None @word, confirm_within: any=None @number, undo_on_failure=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions, Flag::SyncsGrains, Flag::ReturnsStates],
    },
    Entry {
        name: "state.check_request",
        parameters: parameters!("name=None @word"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "state.clear_cache",
        parameters: &[],
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions, Flag::ForLimitedCallers],
    },
    Entry {
        name: "state.clear_request",
        parameters: parameters!("name=None @word"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "state.deploy",
        parameters: parameters!(
            "mods: any=None @path, exclude: any=None @data, saltenv=None @path, \
             pillarenv=None @path, pillar: any=None, failhard: any=None @flag, \
             time_limit: any=None @word, strict=False @flag, confirm_within: any=None @number, \
             undo_on_failure=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions, Flag::SyncsGrains, Flag::ReturnsStates],
    },
    Entry {
        name: "state.disable",
        parameters: parameters!("states: any @text"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "state.dismiss_leftovers",
        parameters: parameters!("names: any @text"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "state.dismiss_owed",
        parameters: parameters!("states: any @text"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "state.enable",
        parameters: parameters!("states: any @text"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "state.high",
        parameters: parameters!(
            "data: any, test: any=None, queue=False, saltenv=None, pillarenv=None, \
             pillar: any=None, time_limit: any=None, concurrent=False, confirm_within: any=None, \
             undo_on_failure=False"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions, Flag::SyncsGrains, Flag::ReturnsStates],
    },
    Entry {
        name: "state.highstate",
        parameters: parameters!(
            "test: any=None @flag, queue=False @number, state_events: any=None @flag, \
             exclude: any=None @data, saltenv=None @path, pillarenv=None @path, pillar: any=None, \
             failhard: any=None @flag, concurrent=False @flag, mock=False @flag, \
             terse=False @flag, whitelist: any=None @path, timeout: any=None @word, \
             time_limit: any=None @word, strict=False @flag, confirm_within: any=None @number, \
             undo_on_failure=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadowWithTest,
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.id_exists",
        parameters: parameters!(
            "ids: any @text, mods: any @path, test: any=None @flag, ~queue: any=None @number, \
             saltenv=None @path, pillarenv=None @path, pillar: any=None"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "state.list_disabled",
        parameters: &[],
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::ForLimitedCallers],
    },
    Entry {
        name: "state.list_owed",
        parameters: &[],
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::ForLimitedCallers],
    },
    Entry {
        name: "state.list_undoable",
        parameters: &[],
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::ForLimitedCallers],
    },
    // `state.low` returns the result of one state, not a mapping of results.
    Entry {
        name: "state.low",
        parameters: parameters!("data: any, queue: any=None"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions, Flag::SyncsGrains, Flag::ReturnsStates],
    },
    Entry {
        name: "state.plan",
        parameters: parameters!(
            "mods: any=None @path, exclude: any=None @data, saltenv=None @path, \
             pillarenv=None @path, pillar: any=None, failhard: any=None @flag, \
             time_limit: any=None @word, leftovers=False @flag, at=None @text, staged=None @text, \
             strict=False @flag, undo=None, patch=None @word, packages=None @word, \
             reboot=None @word"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadow,
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.request",
        parameters: parameters!(
            "mods: any=None @path, name='default' @word, exclude: any=None @data, \
             queue=False @number, saltenv=None @path, pillarenv=None @path, pillar: any=None, \
             failhard: any=None @flag, strict=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions, Flag::SyncsGrains, Flag::ReturnsStates],
    },
    Entry {
        name: "state.run_request",
        parameters: parameters!(
            "name='default' @word, test: any=None @flag, exclude: any=None @data, \
             queue=False @number, saltenv=None @path, pillarenv=None @path, pillar: any=None, \
             failhard: any=None @flag, strict=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions, Flag::SyncsGrains, Flag::ReturnsStates],
    },
    Entry {
        name: "state.running",
        parameters: parameters!("concurrent=False @flag"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::ForLimitedCallers],
    },
    Entry {
        name: "state.shadow",
        parameters: parameters!(
            "mods: any=None @path, queue=False @number, saltenv=None @path, pillarenv=None @path"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "state.show_highstate",
        parameters: parameters!(
            "~queue: any=None @number, saltenv=None @path, pillarenv=None @path, pillar: any=None"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "state.show_low_sls",
        parameters: parameters!(
            "mods: any @path, test: any=None @flag, ~queue: any=None @number, saltenv=None @path, \
             pillarenv=None @path, pillar: any=None"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "state.show_lowstate",
        parameters: parameters!(
            "~queue: any=None @number, saltenv=None @path, pillarenv=None @path, pillar: any=None"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "state.show_sls",
        parameters: parameters!(
            "mods: any @path, test: any=None @flag, ~queue: any=None @number, saltenv=None @path, \
             pillarenv=None @path, pillar: any=None"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "state.show_states",
        parameters: parameters!(
            "~queue: any=None @number, saltenv=None @path, pillarenv=None @path, pillar: any=None"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "state.show_top",
        parameters: parameters!(
            "~queue: any=None @number, saltenv=None @path, pillarenv=None @path, pillar: any=None"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "state.single",
        parameters: parameters!(
            "fun, name, test: any=None, queue=False, saltenv=None, pillarenv=None, \
             pillar: any=None, confirm_within: any=None, undo_on_failure=False, **kwargs"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions, Flag::SyncsGrains, Flag::ReturnsStates],
    },
    Entry {
        name: "state.sls",
        parameters: parameters!(
            "mods: any @path, test: any=None @flag, exclude: any=None @data, queue=False @number, \
             sync_mods: any=None @word, state_events: any=None @flag, saltenv=None @path, \
             pillarenv=None @path, pillar: any=None, failhard: any=None @flag, \
             concurrent=False @flag, mock=False @flag, terse=False @flag, timeout: any=None @word, \
             time_limit: any=None @word, strict=False @flag, confirm_within: any=None @number, \
             undo_on_failure=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadowWithTest,
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.sls_exists",
        parameters: parameters!(
            "mods: any @path, test: any=None @flag, ~queue: any=None @number, saltenv=None @path, \
             pillarenv=None @path, pillar: any=None"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "state.sls_id",
        parameters: parameters!(
            "id_ @text, mods: any @path, test: any=None @flag, queue=False @number, \
             state_events: any=None @flag, exclude: any=None @data, saltenv=None @path, \
             pillarenv=None @path, pillar: any=None, failhard: any=None @flag, \
             concurrent=False @flag, time_limit: any=None @word, strict=False @flag, \
             confirm_within: any=None @number, undo_on_failure=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadowWithTest,
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.template",
        parameters: parameters!(
            "tem, queue=False, test: any=None, saltenv=None, pillarenv=None, pillar: any=None, \
             time_limit: any=None, confirm_within: any=None, undo_on_failure=False"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions, Flag::SyncsGrains, Flag::ReturnsStates],
    },
    Entry {
        name: "state.template_str",
        parameters: parameters!(
            "tem, queue=False, test: any=None, saltenv=None, pillarenv=None, pillar: any=None, \
             time_limit: any=None, confirm_within: any=None, undo_on_failure=False"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions, Flag::SyncsGrains, Flag::ReturnsStates],
    },
    Entry {
        name: "state.test",
        parameters: parameters!(
            "mods: any=None @path, test: any=None @flag, exclude: any=None @data, \
             queue=False @number, saltenv=None @path, pillarenv=None @path, pillar: any=None, \
             failhard: any=None @flag, concurrent=False @flag, mock=False @flag, \
             terse=False @flag, whitelist: any=None @path, sync_mods: any=None @word, \
             timeout: any=None @word, time_limit: any=None @word, strict=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadow,
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.top",
        parameters: parameters!(
            "topfn @path, test: any=None @flag, queue=False @number, exclude: any=None @data, \
             saltenv=None @path, pillarenv=None @path, pillar: any=None, failhard: any=None @flag, \
             concurrent=False @flag, time_limit: any=None @word, strict=False @flag, \
             confirm_within: any=None @number, undo_on_failure=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadowWithTest,
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    // An undo can bring back a removed SSH key, so no parameter is declared for limited callers.
    Entry {
        name: "state.undo",
        parameters: parameters!(
            "jid, test: any=None, queue=False, time_limit: any=None, confirm_within: any=None, \
             undo_on_failure=False"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions, Flag::SyncsGrains, Flag::ReturnsStates],
    },
];
