//! The rows of the functions that the state engine runs: `config.*`, `pillar.*`, `state.*`, and
//! some of `cp.*` and `saltutil.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "config.get",
        summary: "A value of the configuration, else of the grains, else of the pillar.",
        parameters: parameters!(
            "key, default: any='', delimiter=':', merge=None, omit_opts=False, omit_pillar=False, \
             omit_master=False, omit_grains=False"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.get_file_str",
        summary: "The text of a salt:// file, or of a file of this host.",
        parameters: parameters!("path, saltenv=None"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.list_master",
        summary: "The files of the state tree.",
        parameters: parameters!("saltenv=None, prefix=''"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.list_master_dirs",
        summary: "The directories of the state tree.",
        parameters: parameters!("saltenv=None, prefix=''"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.list_states",
        summary: "The names of all SLS.",
        parameters: parameters!("saltenv=None"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "cp.push",
        summary: "Sends a file to the minion's master, if the setting file_recv_bytes_max allows \
                  it.",
        parameters: parameters!("path, keep_symlinks=False, upload_path=None, remove_source=False"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.get",
        summary: "One value of the pillar, by a path like a:b. Values are hidden without \
                  unmask=True.",
        parameters: parameters!(
            "key, default: any='', merge=False, merge_nested_lists: any=None, delimiter=':', \
             pillarenv=None, saltenv=None, unmask=False"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.item",
        summary: "Some keys of the pillar. Values are hidden without unmask=True.",
        parameters: parameters!(
            "*keys, default: any='', delimiter=':', pillarenv=None, unmask=False"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.items",
        summary: "The whole pillar. Values are hidden without unmask=True.",
        parameters: parameters!(
            "*keys, saltenv=None, pillarenv=None, pillar: any=None, unmask=False"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::RunsCodeIn("pillar"), Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.keys",
        summary: "The keys below one key of the pillar.",
        parameters: parameters!("key, delimiter=':'"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.ls",
        summary: "The keys at the top of the pillar.",
        parameters: parameters!("pillarenv=None"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.obfuscate",
        summary: "The pillar with the type of each value in its place.",
        parameters: parameters!("pillarenv=None"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.raw",
        summary: "The pillar, or one key at its top. Values are hidden without unmask=True.",
        parameters: parameters!("key=None, unmask=False"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.refresh_pillar",
        summary: "Has the pillar rendered now; True if it renders. Every run does that anyway.",
        parameters: parameters!("wait=False, timeout=30, clean_cache=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow],
    },
    Entry {
        name: "saltutil.sync_all",
        summary: "Names the tree's Python that changed since the last sync, and reports its \
                  grains.",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "saltutil.sync_grains",
        summary: "saltutil.sync_all for _grains.",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "saltutil.sync_modules",
        summary: "saltutil.sync_all for _modules.",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_renderers",
        summary: "saltutil.sync_all for _renderers.",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_sdb",
        summary: "saltutil.sync_all for _sdb.",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_serializers",
        summary: "saltutil.sync_all for _serializers.",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_states",
        summary: "saltutil.sync_all for _states.",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "saltutil.sync_utils",
        summary: "saltutil.sync_all for _utils.",
        parameters: parameters!("saltenv=None, refresh=True"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "state.apply",
        summary: "Applies the SLS that are named, or else those of the top file. test=True only \
                  looks.",
        parameters: parameters!(
            "mods: any=None, test: any=None, exclude: any=None, queue=False, saltenv=None, \
             pillarenv=None, pillar: any=None, failhard: any=None, concurrent=False"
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
        summary: "Runs the checks of the test files beside these SLS, or those of the top file.",
        parameters: parameters!("mods: any=None, saltenv=None, pillarenv=None"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "state.apply_plan",
        summary: "Does what a plan said, and refuses the rest. The master adds the plan's \
                  arguments.",
        parameters: parameters!(
            "plan, mods: any=None, exclude: any=None, saltenv=None, pillarenv=None, pillar: \
             any=None, failhard: any=None"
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
        name: "state.deploy",
        summary: "state.apply that waits for absent minions, until a newer one of the same SLS \
                  replaces it.",
        parameters: parameters!(
            "mods: any=None, exclude: any=None, saltenv=None, pillarenv=None, pillar: any=None, \
             failhard: any=None"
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
        name: "state.high",
        summary: "Applies declarations that are given as data.",
        parameters: parameters!(
            "data: any, test: any=None, queue=False, saltenv=None, pillarenv=None, pillar: \
             any=None"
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
        summary: "Applies the SLS that the top file gives to this minion.",
        parameters: parameters!(
            "test: any=None, exclude: any=None, queue=False, saltenv=None, pillarenv=None, \
             pillar: any=None, failhard: any=None, concurrent=False"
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
        name: "state.plan",
        summary: "What state.apply would change, and why. state.apply_plan does exactly that.",
        parameters: parameters!(
            "mods: any=None, exclude: any=None, saltenv=None, pillarenv=None, pillar: any=None, \
             failhard: any=None"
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
        name: "state.running",
        summary: "The run that is under way, with the state that it has come to.",
        parameters: &[],
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "state.shadow",
        summary: "Compares state.test with that of the stock salt-minion on this host.",
        parameters: parameters!("mods: any=None, queue=False, saltenv=None, pillarenv=None"),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::SyncsGrains],
    },
    Entry {
        name: "state.show_highstate",
        summary: "The declarations of the SLS of the top file.",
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
        summary: "The states of these SLS, in order.",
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
        summary: "The states of the SLS of the top file, in order.",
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
        summary: "The declarations of these SLS.",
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
        summary: "The names of the SLS that a highstate would apply.",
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
        summary: "What the top file gives to this minion.",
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
        summary: "Applies one state function.",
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
        summary: "Applies these SLS.",
        parameters: parameters!(
            "mods: any, test: any=None, exclude: any=None, queue=False, saltenv=None, \
             pillarenv=None, pillar: any=None, failhard: any=None, concurrent=False"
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
        summary: "Applies one ID of these SLS, and what it requires.",
        parameters: parameters!(
            "id_, mods: any, test: any=None, exclude: any=None, queue=False, saltenv=None, \
             pillarenv=None, pillar: any=None, failhard: any=None, concurrent=False"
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
        name: "state.template_str",
        summary: "Applies an SLS that is given as text.",
        parameters: parameters!(
            "tem, test: any=None, queue=False, saltenv=None, pillarenv=None, pillar: any=None"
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
        summary: "state.apply with test=True.",
        parameters: parameters!(
            "mods: any=None, test: any=None, exclude: any=None, queue=False, saltenv=None, \
             pillarenv=None, pillar: any=None, failhard: any=None, concurrent=False"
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
        summary: "Applies the SLS that another top file gives to this minion.",
        parameters: parameters!(
            "topfn, test: any=None, exclude: any=None, queue=False, saltenv=None, pillarenv=None, \
             pillar: any=None, failhard: any=None, concurrent=False"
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
