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
    ("cp.cache_dir", parameters!("path, saltenv=None, include_empty=False, include_pat=None, exclude_pat=None")),
    ("cp.cache_file", parameters!("path, saltenv=None, source_hash=None, verify_ssl=True")),
    ("cp.get_dir", parameters!("path, dest, saltenv=None, template=None, gzip: any=None")),
    ("cp.get_file", parameters!("path, dest, saltenv=None, makedirs=False, template=None, gzip: any=None")),
    ("cp.get_file_str", parameters!("path, saltenv=None")),
    ("cp.get_url", parameters!("path, dest: any='', saltenv=None, makedirs=False, source_hash=None")),
    ("cp.hash_file", parameters!("path, saltenv=None")),
    ("cp.is_cached", parameters!("path, saltenv=None")),
    ("cp.list_master", parameters!("saltenv=None, prefix=''")),
    ("cp.list_master_dirs", parameters!("saltenv=None, prefix=''")),
    ("cp.list_states", parameters!("saltenv=None")),
    ("cp.push", parameters!("path, keep_symlinks=False, upload_path=None, remove_source=False")),
    ("cp.recv_chunked", parameters!("dest, chunk=None, append=False, name=None, mode: any=None, sha256=None")),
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
    ("saltutil.refresh_pillar", parameters!("wait=False, timeout=30, clean_cache=True")),
    ("saltutil.sync_all", parameters!("saltenv=None, refresh=True")),
    ("saltutil.sync_grains", parameters!("saltenv=None, refresh=True")),
    ("saltutil.sync_modules", parameters!("saltenv=None, refresh=True")),
    ("saltutil.sync_renderers", parameters!("saltenv=None, refresh=True")),
    ("saltutil.sync_sdb", parameters!("saltenv=None, refresh=True")),
    ("saltutil.sync_serializers", parameters!("saltenv=None, refresh=True")),
    ("saltutil.sync_states", parameters!("saltenv=None, refresh=True")),
    ("saltutil.sync_utils", parameters!("saltenv=None, refresh=True")),
    (
        "state.apply",
        parameters!(
            "mods: any=None, test: any=None, exclude: any=None, queue=False, saltenv=None, pillarenv=None, \
             pillar: any=None, failhard: any=None, concurrent=False"
        ),
    ),
    (
        "state.apply_plan",
        parameters!(
            "plan, mods: any=None, exclude: any=None, saltenv=None, pillarenv=None, pillar: any=None, failhard: any=None"
        ),
    ),
    (
        "state.deploy",
        parameters!(
            "mods: any=None, exclude: any=None, saltenv=None, pillarenv=None, pillar: any=None, failhard: any=None"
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
    (
        "state.plan",
        parameters!(
            "mods: any=None, exclude: any=None, saltenv=None, pillarenv=None, pillar: any=None, failhard: any=None"
        ),
    ),
    ("state.running", &[]),
    ("state.check", parameters!("mods: any=None, saltenv=None, pillarenv=None")),
    ("state.shadow", parameters!("mods: any=None, queue=False, saltenv=None, pillarenv=None")),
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
