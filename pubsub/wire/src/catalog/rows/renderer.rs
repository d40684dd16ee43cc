//! The rows of functions that need only their arguments, the state tree and the minion's data. The
//! template renderer implements them, for templates and for jobs alike. More rows of `config.*`,
//! `cp.*` and `pillar.*` are in `engine.rs`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

/// The flags of a function that changes nothing. It still needs revisions, because the renderer may
/// load the pillar.
const READS: &[Flag] = &[Flag::AllowedInShadow, Flag::NeedsRevisions];

/// The flags of a function that tests pillar values against a pattern. Repeated calls can spell out
/// a secret, which masking cannot prevent.
const READS_SECRETS: &[Flag] = &[Flag::RevealsSecrets, Flag::NeedsRevisions];

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "config.backup_mode",
        parameters: parameters!("backup=''"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "config.dot_vals",
        parameters: parameters!("value"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry { name: "config.items", parameters: &[], runner: Runner::Engine, flags: READS },
    Entry {
        name: "config.manage_mode",
        parameters: parameters!("mode: any"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "config.merge",
        parameters: parameters!(
            "value, default: any='', omit_opts=False, omit_master=False, omit_pillar=False"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "config.option",
        parameters: parameters!(
            "value, default: any=None, omit_opts=False, omit_grains=False, omit_pillar=False, \
             omit_master=False, omit_all=False, wildcard=False"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "config.valid_fileproto",
        parameters: parameters!("uri"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "defaults.deepcopy",
        parameters: parameters!("source: any"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "defaults.get",
        parameters: parameters!("key, default: any=''"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "defaults.merge",
        parameters: parameters!(
            "dest: any, src: any, merge_lists=False, in_place=True, convert_none=True"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "defaults.update",
        parameters: parameters!(
            "dest: any, defaults: any, merge_lists=True, in_place=True, convert_none=True"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "grains.equals",
        parameters: parameters!("key, value: any"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "grains.fetch",
        parameters: parameters!("key, default: any='', delimiter=':', ordered=True"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "grains.filter_by",
        parameters: parameters!(
            "lookup_dict: any, grain='os_family', merge: any=None, default='default', base=None"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "grains.has_value",
        parameters: parameters!("key"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry { name: "grains.ls", parameters: &[], runner: Runner::Engine, flags: READS },
    Entry {
        name: "hashutil.base64_b64decode",
        parameters: parameters!("instr"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.base64_b64encode",
        parameters: parameters!("instr"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.base64_decodestring",
        parameters: parameters!("instr"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.base64_encodestring",
        parameters: parameters!("instr"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.digest",
        parameters: parameters!("instr, checksum='md5'"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.hmac_compute",
        parameters: parameters!("string, shared_secret"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.hmac_signature",
        parameters: parameters!("string, shared_secret, challenge_hmac"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.md5_digest",
        parameters: parameters!("instr"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.sha256_digest",
        parameters: parameters!("instr"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.sha512_digest",
        parameters: parameters!("instr"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "log.critical",
        parameters: parameters!("message"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "log.debug",
        parameters: parameters!("message"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "log.error",
        parameters: parameters!("message"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "log.exception",
        parameters: parameters!("message"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "log.info",
        parameters: parameters!("message"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "log.warning",
        parameters: parameters!("message"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "match.compound",
        parameters: parameters!("tgt, minion_id=None"),
        runner: Runner::Engine,
        flags: READS_SECRETS,
    },
    Entry {
        name: "match.filter_by",
        parameters: parameters!(
            "lookup: any, tgt_type='compound', minion_id=None, merge: any=None, \
             merge_lists=False, default='default'"
        ),
        runner: Runner::Engine,
        flags: READS_SECRETS,
    },
    Entry {
        name: "match.glob",
        parameters: parameters!("tgt, minion_id=None"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "match.grain",
        parameters: parameters!("tgt, delimiter=':'"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "match.grain_pcre",
        parameters: parameters!("tgt, delimiter=':'"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "match.ifelse",
        parameters: parameters!(
            "*args: any, tgt_type='compound', minion_id=None, merge: any=None, \
             merge_lists=False"
        ),
        runner: Runner::Engine,
        flags: READS_SECRETS,
    },
    Entry {
        name: "match.ipcidr",
        parameters: parameters!("tgt"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "match.list",
        parameters: parameters!("tgt: any, minion_id=None"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "match.pcre",
        parameters: parameters!("tgt, minion_id=None"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "match.pillar",
        parameters: parameters!("tgt, delimiter=':'"),
        runner: Runner::Engine,
        flags: READS_SECRETS,
    },
    Entry {
        name: "match.pillar_pcre",
        parameters: parameters!("tgt, delimiter=':'"),
        runner: Runner::Engine,
        flags: READS_SECRETS,
    },
    Entry {
        name: "match.search_by",
        parameters: parameters!("lookup: any, tgt_type='compound', minion_id=None"),
        runner: Runner::Engine,
        flags: READS_SECRETS,
    },
    Entry {
        name: "network.calc_net",
        parameters: parameters!("ip_addr, netmask=None"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "network.convert_cidr",
        parameters: parameters!("cidr"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "network.ip_in_subnet",
        parameters: parameters!("ip_addr, cidr"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "network.is_loopback",
        parameters: parameters!("ip_addr"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "network.is_private",
        parameters: parameters!("ip_addr"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "network.reverse_ip",
        parameters: parameters!("ip_addr"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "pillar.data",
        parameters: parameters!(
            "*keys, saltenv=None, pillarenv=None, pillar: any=None, unmask=False"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::RunsCodeIn("pillar"), Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.fetch",
        parameters: parameters!(
            "key, default: any='', merge=False, merge_nested_lists: any=None, delimiter=':', \
             pillarenv=None, saltenv=None, unmask=False"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "pillar.filter_by",
        parameters: parameters!(
            "lookup_dict: any, pillar, merge: any=None, default='default', base=None"
        ),
        runner: Runner::Engine,
        flags: READS_SECRETS,
    },
    Entry {
        name: "random.get_str",
        parameters: parameters!(
            "length=20, chars=None, lowercase=True, uppercase=True, digits=True, \
             punctuation=True, whitespace=False, printable=False"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.boolstr",
        parameters: parameters!("value: any, true='true', false='false'"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.deserialize",
        parameters: parameters!("serializer, stream_or_string, **mod_kwargs"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.dir_exists",
        parameters: parameters!("path, saltenv='base'"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.file_exists",
        parameters: parameters!("path, saltenv='base'"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.findup",
        parameters: parameters!("startpath, filenames: any, saltenv='base'"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.merge",
        parameters: parameters!(
            "obj_a: any, obj_b: any, strategy='smart', renderer='yaml', merge_lists=False"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.merge_all",
        parameters: parameters!("lst: any, strategy='smart', renderer='yaml', merge_lists=False"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.path_exists",
        parameters: parameters!("path, saltenv='base'"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.renderer",
        parameters: parameters!("path=None, string=None, default_renderer='jinja|yaml', **kwargs"),
        runner: Runner::Engine,
        flags: &[Flag::RunsCode, Flag::NeedsRevisions],
    },
    Entry {
        name: "slsutil.serialize",
        parameters: parameters!("serializer, obj: any, **mod_kwargs"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.update",
        parameters: parameters!("dest: any, upd: any, recursive_update=True, merge_lists=False"),
        runner: Runner::Engine,
        flags: READS,
    },
];
