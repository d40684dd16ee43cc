//! The functions that need the state tree or the pillar. They are listed here, and the state engine of the minion carries them out.

use crate::{Body, Function};

pub(super) const FUNCTIONS: &[Function] = &[
    function("config.get", "A value of the configuration, else of the grains, else of the pillar."),
    function("cp.get_file_str", "The text of a salt:// file, or of a file of this host."),
    function("cp.list_master", "The files of the state tree."),
    function("cp.list_master_dirs", "The folders of the state tree."),
    function("cp.list_states", "The names of all SLS."),
    function("cp.push", "Sends a file to the minion's master, if the setting file_recv_bytes_max allows it."),
    function("pillar.get", "One value of the pillar, by a path like a:b. Values are hidden without unmask=True."),
    function("pillar.item", "Some keys of the pillar. Values are hidden without unmask=True."),
    function("pillar.items", "The whole pillar. Values are hidden without unmask=True."),
    function("pillar.keys", "The keys below one key of the pillar."),
    function("pillar.ls", "The keys at the top of the pillar."),
    function("pillar.obfuscate", "The pillar with the type of each value in its place."),
    function("pillar.raw", "The pillar, or one key at its top. Values are hidden without unmask=True."),
    function("saltutil.refresh_pillar", "Has the pillar rendered now; True if it renders. Every run does that anyway."),
    function("saltutil.sync_all", "Names the tree's Python that changed since the last sync, and reports its grains."),
    function("saltutil.sync_grains", "saltutil.sync_all for _grains."),
    function("saltutil.sync_modules", "saltutil.sync_all for _modules."),
    function("saltutil.sync_renderers", "saltutil.sync_all for _renderers."),
    function("saltutil.sync_sdb", "saltutil.sync_all for _sdb."),
    function("saltutil.sync_serializers", "saltutil.sync_all for _serializers."),
    function("saltutil.sync_states", "saltutil.sync_all for _states."),
    function("saltutil.sync_utils", "saltutil.sync_all for _utils."),
    function("state.apply", "Applies the SLS that are named, or else those of the top file. test=True only looks."),
    function("state.check", "Runs the checks of the test files beside these SLS, or those of the top file."),
    function("state.apply_plan", "Does what a plan said, and refuses the rest. The master adds the plan's arguments."),
    function(
        "state.deploy",
        "state.apply that waits for absent minions, until a newer one of the same SLS replaces it.",
    ),
    function("state.high", "Applies declarations that are given as data."),
    function("state.highstate", "Applies the SLS that the top file gives to this minion."),
    function("state.plan", "What state.apply would change, and why. state.apply_plan does exactly that."),
    function("state.running", "The run that is under way, with the state that it has come to."),
    function("state.shadow", "Compares state.test with that of the stock salt-minion on this host."),
    function("state.show_highstate", "The declarations of the SLS of the top file."),
    function("state.show_low_sls", "The states of these SLS, in order."),
    function("state.show_lowstate", "The states of the SLS of the top file, in order."),
    function("state.show_sls", "The declarations of these SLS."),
    function("state.show_states", "The names of the SLS that a highstate would apply."),
    function("state.show_top", "What the top file gives to this minion."),
    function("state.single", "Applies one state function."),
    function("state.sls", "Applies these SLS."),
    function("state.sls_id", "Applies one ID of these SLS, and what it requires."),
    function("state.template_str", "Applies an SLS that is given as text."),
    function("state.test", "state.apply with test=True."),
    function("state.top", "Applies the SLS that another top file gives to this minion."),
];

const fn function(name: &'static str, doc: &'static str) -> Function {
    Function { name, doc, pure: false, body: Body::Engine }
}
