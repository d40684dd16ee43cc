//! The functions that need the state tree or the pillar. They are listed here, and the state engine of the minion carries them out.

use crate::{Body, Function};

pub(super) const FUNCTIONS: &[Function] = &[
    function("config.get", "A value of the configuration, else of the grains, else of the pillar."),
    function("cp.list_master", "The files of the state tree."),
    function("cp.list_states", "The names of all SLS."),
    function("pillar.get", "One value of the pillar, by a path like a:b. Values are hidden without unmask=True."),
    function("pillar.item", "Some keys of the pillar. Values are hidden without unmask=True."),
    function("pillar.items", "The whole pillar. Values are hidden without unmask=True."),
    function("pillar.keys", "The keys below one key of the pillar."),
    function("pillar.ls", "The keys at the top of the pillar."),
    function("pillar.obfuscate", "The pillar with the type of each value in its place."),
    function("pillar.raw", "The pillar, or one key at its top. Values are hidden without unmask=True."),
    function("state.apply", "Applies the SLS that are named, or else those of the top file. test=True only looks."),
    function("state.high", "Applies declarations that are given as data."),
    function("state.highstate", "Applies the SLS that the top file gives to this minion."),
    function("state.running", "The run that is under way, with the state that it has come to."),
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
