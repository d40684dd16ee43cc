//! The rows of the functions that the state engine runs: `config.*`, `event.*`, `pillar.*`,
//! `state.*`, and some of `cp.*` and `saltutil.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "config.get",
        parameters: parameters!(
            "key, default: any='', delimiter=':', merge=None, omit_opts=False, omit_pillar=False, \
             omit_master=False, omit_grains=False"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.envs",
        parameters: &[],
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.get_file_str",
        parameters: parameters!("path, saltenv=None"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.list_master",
        parameters: parameters!("saltenv=None, prefix=''"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.list_master_dirs",
        parameters: parameters!("saltenv=None, prefix=''"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.list_states",
        parameters: parameters!("saltenv=None"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.push",
        parameters: parameters!("path, keep_symlinks=False, upload_path=None, remove_source=False"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "event.fire_master",
        parameters: parameters!("data: any, tag, preload: any=None"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "event.send",
        parameters: parameters!(
            "tag, data: any=None, preload: any=None, with_env: any=False, \
             with_grains: any=False, with_pillar: any=False, with_env_opts=False, **kwargs"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::RunsCodeIn("with_env"),
            Flag::RunsCodeIn("with_pillar"),
            Flag::NeedsRevisions,
        ],
    },
    Entry {
        name: "pillar.get",
        parameters: parameters!(
            "key, default: any='', merge=False, merge_nested_lists: any=None, delimiter=':', \
             pillarenv=None, saltenv=None, unmask=False"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.item",
        parameters: parameters!(
            "*keys, default: any='', delimiter=':', pillarenv=None, saltenv=None, unmask=False"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.items",
        parameters: parameters!(
            "*keys, saltenv=None, pillarenv=None, pillar: any=None, unmask=False"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::RunsCodeIn("pillar"), Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.keys",
        parameters: parameters!("key, delimiter=':', unmask=False"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.ls",
        parameters: parameters!("*keys, pillarenv=None, saltenv=None, unmask=False"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.obfuscate",
        parameters: parameters!("*keys, pillarenv=None, saltenv=None, unmask=False"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.raw",
        parameters: parameters!("key=None, unmask=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry { name: "saltutil.clear_cache", parameters: &[], runner: Runner::Engine, flags: &[] },
    Entry {
        name: "saltutil.refresh_pillar",
        parameters: parameters!("wait=False, timeout=30, clean_cache=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow],
    },
    Entry {
        name: "saltutil.sync_all",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "saltutil.sync_beacons",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_grains",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "saltutil.sync_modules",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_renderers",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_sdb",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_serializers",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_states",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_utils",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "state.apply",
        parameters: parameters!(
            "mods: any=None, test: any=None, exclude: any=None, queue=False, saltenv=None, \
             pillarenv=None, pillar: any=None, failhard: any=None, concurrent=False, mock=False, \
             terse=False, whitelist: any=None, sync_mods: any=None, timeout: any=None, \
             time_limit: any=None, state_events: any=None"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadowWithTest,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.check",
        parameters: parameters!(
            "mods: any=None, saltenv=None, pillarenv=None, pillar: any=None, exclude: any=None"
        ),
        runner: Runner::Engine,
        flags: &[Flag::RunsCodeIn("pillar"), Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "state.apply_plan",
        parameters: parameters!(
            "plan, mods: any=None, exclude: any=None, saltenv=None, pillarenv=None, \
             pillar: any=None, failhard: any=None, time_limit: any=None, leftovers=False, \
             at=None"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.check_request",
        parameters: parameters!("name=None"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "state.clear_request",
        parameters: parameters!("name=None"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "state.deploy",
        parameters: parameters!(
            "mods: any=None, exclude: any=None, saltenv=None, pillarenv=None, pillar: any=None, \
             failhard: any=None, time_limit: any=None"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.disable",
        parameters: parameters!("states: any"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "state.dismiss_leftovers",
        parameters: parameters!("names: any"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "state.dismiss_owed",
        parameters: parameters!("states: any"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "state.enable",
        parameters: parameters!("states: any"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "state.high",
        parameters: parameters!(
            "data: any, test: any=None, queue=False, saltenv=None, pillarenv=None, \
             pillar: any=None, time_limit: any=None"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::RunsCode,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.highstate",
        parameters: parameters!(
            "test: any=None, exclude: any=None, queue=False, saltenv=None, pillarenv=None, \
             pillar: any=None, failhard: any=None, concurrent=False, mock=False, terse=False, \
             whitelist: any=None, timeout: any=None, time_limit: any=None, state_events: any=None"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadowWithTest,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.list_disabled",
        parameters: &[],
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "state.list_owed",
        parameters: &[],
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "state.plan",
        parameters: parameters!(
            "mods: any=None, exclude: any=None, saltenv=None, pillarenv=None, pillar: any=None, \
             failhard: any=None, time_limit: any=None, leftovers=False, \
             at=None"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadow,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.request",
        parameters: parameters!(
            "mods: any=None, name='default', exclude: any=None, queue=False, saltenv=None, \
             pillarenv=None, pillar: any=None, failhard: any=None"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.run_request",
        parameters: parameters!(
            "name='default', test: any=None, exclude: any=None, queue=False, saltenv=None, \
             pillarenv=None, pillar: any=None, failhard: any=None"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.running",
        parameters: &[],
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "state.shadow",
        parameters: parameters!("mods: any=None, queue=False, saltenv=None, pillarenv=None"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "state.show_highstate",
        parameters: parameters!("saltenv=None, pillarenv=None, pillar: any=None"),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadow,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
        ],
    },
    Entry {
        name: "state.show_low_sls",
        parameters: parameters!("mods: any, saltenv=None, pillarenv=None, pillar: any=None"),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadow,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
        ],
    },
    Entry {
        name: "state.show_lowstate",
        parameters: parameters!("saltenv=None, pillarenv=None, pillar: any=None"),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadow,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
        ],
    },
    Entry {
        name: "state.show_sls",
        parameters: parameters!("mods: any, saltenv=None, pillarenv=None, pillar: any=None"),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadow,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
        ],
    },
    Entry {
        name: "state.show_states",
        parameters: parameters!("saltenv=None, pillarenv=None, pillar: any=None"),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadow,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
        ],
    },
    Entry {
        name: "state.show_top",
        parameters: parameters!("saltenv=None, pillarenv=None, pillar: any=None"),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadow,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
        ],
    },
    Entry {
        name: "state.single",
        parameters: parameters!(
            "fun, name, test: any=None, queue=False, saltenv=None, pillarenv=None, pillar: \
             any=None, **kwargs"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::RunsCode,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.sls",
        parameters: parameters!(
            "mods: any, test: any=None, exclude: any=None, queue=False, saltenv=None, \
             pillarenv=None, pillar: any=None, failhard: any=None, concurrent=False, mock=False, \
             terse=False, sync_mods: any=None, timeout: any=None, \
             time_limit: any=None, state_events: any=None"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadowWithTest,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.sls_id",
        parameters: parameters!(
            "id_, mods: any, test: any=None, exclude: any=None, queue=False, saltenv=None, \
             pillarenv=None, pillar: any=None, failhard: any=None, concurrent=False, \
             time_limit: any=None, state_events: any=None"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadowWithTest,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.template",
        parameters: parameters!(
            "tem, queue=False, test: any=None, saltenv=None, pillarenv=None, pillar: any=None, \
             time_limit: any=None"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::RunsCode,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.template_str",
        parameters: parameters!(
            "tem, test: any=None, queue=False, saltenv=None, pillarenv=None, pillar: any=None, \
             time_limit: any=None"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::RunsCode,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.test",
        parameters: parameters!(
            "mods: any=None, test: any=None, exclude: any=None, queue=False, saltenv=None, \
             pillarenv=None, pillar: any=None, failhard: any=None, concurrent=False, mock=False, \
             terse=False, whitelist: any=None, sync_mods: any=None, timeout: any=None, \
             time_limit: any=None"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadow,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
    Entry {
        name: "state.top",
        parameters: parameters!(
            "topfn, test: any=None, exclude: any=None, queue=False, saltenv=None, pillarenv=None, \
             pillar: any=None, failhard: any=None, concurrent=False, time_limit: any=None"
        ),
        runner: Runner::Engine,
        flags: &[
            Flag::AllowedInShadowWithTest,
            Flag::RunsCodeIn("pillar"),
            Flag::NeedsRevisions,
            Flag::SyncsGrains,
            Flag::ReturnsStates,
        ],
    },
];
