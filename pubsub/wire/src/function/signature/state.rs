//! The parameters of the functions that the state engine carries out.

use super::Table;
use crate::parameters;

pub(super) const TABLE: Table = &[
    (
        "config.get",
        parameters!(
            "key, default: any='', delimiter=':', merge=None, omit_opts=False, omit_pillar=False, \
             omit_master=False, omit_grains=False"
        ),
    ),
    ("cp.list_master", parameters!("saltenv=None, prefix=''")),
    ("cp.list_states", parameters!("saltenv=None")),
    (
        "pillar.get",
        parameters!(
            "key, default: any='', merge=False, merge_nested_lists: any=None, delimiter=':', pillarenv=None, \
             saltenv=None, unmask=False"
        ),
    ),
    ("pillar.item", parameters!("*keys, default: any='', delimiter=':', pillarenv=None, unmask=False")),
    ("pillar.items", parameters!("*keys, saltenv=None, pillarenv=None, pillar: any=None, unmask=False")),
    ("pillar.keys", parameters!("key, delimiter=':'")),
    ("pillar.ls", parameters!("pillarenv=None")),
    ("pillar.obfuscate", parameters!("pillarenv=None")),
    ("pillar.raw", parameters!("key=None, unmask=False")),
    (
        "state.apply",
        parameters!(
            "mods: any=None, test: any=None, exclude: any=None, queue=False, saltenv=None, pillarenv=None, \
             pillar: any=None, failhard: any=None, concurrent=False"
        ),
    ),
    (
        "state.high",
        parameters!("data: any, test: any=None, queue=False, saltenv=None, pillarenv=None, pillar: any=None"),
    ),
    (
        "state.highstate",
        parameters!(
            "test: any=None, exclude: any=None, queue=False, saltenv=None, pillarenv=None, pillar: any=None, \
             failhard: any=None, concurrent=False"
        ),
    ),
    ("state.running", &[]),
    ("state.show_highstate", parameters!("saltenv=None, pillarenv=None, pillar: any=None")),
    ("state.show_low_sls", parameters!("mods: any, saltenv=None, pillarenv=None, pillar: any=None")),
    ("state.show_lowstate", parameters!("saltenv=None, pillarenv=None, pillar: any=None")),
    ("state.show_sls", parameters!("mods: any, saltenv=None, pillarenv=None, pillar: any=None")),
    ("state.show_states", parameters!("saltenv=None, pillarenv=None, pillar: any=None")),
    ("state.show_top", parameters!("saltenv=None, pillarenv=None, pillar: any=None")),
    (
        "state.single",
        parameters!(
            "fun, name, test: any=None, queue=False, saltenv=None, pillarenv=None, pillar: any=None, \
             **kwargs"
        ),
    ),
    (
        "state.sls",
        parameters!(
            "mods: any, test: any=None, exclude: any=None, queue=False, saltenv=None, pillarenv=None, \
             pillar: any=None, failhard: any=None, concurrent=False"
        ),
    ),
    (
        "state.sls_id",
        parameters!(
            "id_, mods: any, test: any=None, exclude: any=None, queue=False, saltenv=None, pillarenv=None, \
             pillar: any=None, failhard: any=None, concurrent=False"
        ),
    ),
    (
        "state.template_str",
        parameters!("tem, test: any=None, queue=False, saltenv=None, pillarenv=None, pillar: any=None"),
    ),
    (
        "state.test",
        parameters!(
            "mods: any=None, test: any=None, exclude: any=None, queue=False, saltenv=None, pillarenv=None, \
             pillar: any=None, failhard: any=None, concurrent=False"
        ),
    ),
    (
        "state.top",
        parameters!(
            "topfn, test: any=None, exclude: any=None, queue=False, saltenv=None, pillarenv=None, \
             pillar: any=None, failhard: any=None, concurrent=False"
        ),
    ),
];
