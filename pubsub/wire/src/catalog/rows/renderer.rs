//! The rows of functions that need only their arguments, the state tree and the minion's data. The
//! template renderer implements them, for templates and for jobs alike. More rows of `config.*`,
//! `cp.*` and `pillar.*` are in `engine.rs`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

/// The flags of a function that changes nothing. It still needs revisions, because the renderer may
/// load the pillar.
const READS: &[Flag] = &[Flag::AllowedInShadow, Flag::NeedsRevisions];

// The functions that test pillar values against a pattern declare nothing. Repeated calls can spell
// out a secret, which masking cannot prevent.
pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "config.backup_mode",
        parameters: parameters!("backup='' @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "config.dot_vals",
        parameters: parameters!("value @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "config.items",
        parameters: &[],
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::ForLimitedCallersIfNative],
    },
    Entry {
        name: "config.manage_mode",
        parameters: parameters!("mode: any @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "config.merge",
        parameters: parameters!(
            "value @text, default: any='' @data, omit_opts=False @flag, omit_master=False @flag, \
             omit_pillar=False @flag"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "config.option",
        parameters: parameters!(
            "value @text, default: any=None @data, omit_opts=False @flag, omit_grains=False @flag, \
             omit_pillar=False @flag, omit_master=False @flag, omit_all=False @flag, \
             wildcard=False @flag stock:none"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "config.valid_fileproto",
        parameters: parameters!("uri @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "defaults.deepcopy",
        parameters: parameters!("source: any @data"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "defaults.get",
        parameters: parameters!("key @text, default: any='' @data"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "defaults.merge",
        parameters: parameters!(
            "dest: any @data, src: any @data, merge_lists=False @flag, in_place=True @flag, \
             convert_none=True @flag"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "defaults.update",
        parameters: parameters!(
            "dest: any @data, defaults: any @data, merge_lists=True @flag, in_place=True @flag, \
             convert_none=True @flag"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "grains.equals",
        parameters: parameters!("key @text, value: any @data"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "grains.fetch",
        parameters: parameters!(
            "key @text, default: any='' @data, delimiter=':' @text, ordered=True @flag"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "grains.filter_by",
        parameters: parameters!(
            "lookup_dict: any @data, grain='os_family' @text, merge: any=None @data, \
             default='default' @data, base=None @text"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "grains.has_value",
        parameters: parameters!("key @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "grains.ls",
        parameters: &[],
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions, Flag::ForLimitedCallers],
    },
    Entry {
        name: "hashutil.base64_b64decode",
        parameters: parameters!("instr @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.base64_b64encode",
        parameters: parameters!("instr @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.base64_decodestring",
        parameters: parameters!("instr @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.base64_encodestring",
        parameters: parameters!("instr @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.digest",
        parameters: parameters!("instr @text, checksum='md5' @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.hmac_compute",
        parameters: parameters!("string @text, shared_secret @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.hmac_signature",
        parameters: parameters!("string @text, shared_secret @text, challenge_hmac @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.md5_digest",
        parameters: parameters!("instr @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.sha256_digest",
        parameters: parameters!("instr @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "hashutil.sha512_digest",
        parameters: parameters!("instr @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "jinja.import_json",
        parameters: parameters!("path"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "jinja.import_yaml",
        parameters: parameters!("path"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "jinja.load_map",
        parameters: parameters!("path, value"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "log.critical",
        parameters: parameters!("message @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "log.debug",
        parameters: parameters!("message @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "log.error",
        parameters: parameters!("message @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "log.exception",
        parameters: parameters!("message @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "log.info",
        parameters: parameters!("message @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "log.warning",
        parameters: parameters!("message @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "match.compound",
        parameters: parameters!("tgt, minion_id=None"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "match.filter_by",
        parameters: parameters!(
            "lookup: any, tgt_type='compound', minion_id=None, merge: any=None, merge_lists=False, \
             default='default'"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "match.glob",
        parameters: parameters!("tgt @text, minion_id=None @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "match.grain",
        parameters: parameters!("tgt @text, delimiter=':' @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "match.grain_pcre",
        parameters: parameters!("tgt @text, delimiter=':' @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "match.ifelse",
        parameters: parameters!(
            "*args: any, tgt_type='compound', minion_id=None, merge: any=None, merge_lists=False"
        ),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "match.ipcidr",
        parameters: parameters!("tgt @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "match.list",
        parameters: parameters!("tgt: any @text, minion_id=None @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "match.pcre",
        parameters: parameters!("tgt @text, minion_id=None @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "match.pillar",
        parameters: parameters!("tgt, delimiter=':'"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "match.pillar_pcre",
        parameters: parameters!("tgt, delimiter=':'"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "match.search_by",
        parameters: parameters!("lookup: any, tgt_type='compound', minion_id=None"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "network.calc_net",
        parameters: parameters!("ip_addr @path, netmask=None @word"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "network.convert_cidr",
        parameters: parameters!("cidr @path"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "network.ip_in_subnet",
        parameters: parameters!("ip_addr @path, cidr @path"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "network.is_loopback",
        parameters: parameters!("ip_addr @path"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "network.is_private",
        parameters: parameters!("ip_addr @path"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "network.reverse_ip",
        parameters: parameters!("ip_addr @path"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "pillar.data",
        parameters: parameters!(
            "*keys @text, saltenv=None @path, pillarenv=None @path, pillar: any=None, \
             !pillar_enc=None, unmask=False @flag"
        ),
        runner: Runner::Engine,
        flags: &[Flag::AllowedInShadow, Flag::NeedsRevisions],
    },
    Entry {
        name: "pillar.fetch",
        parameters: parameters!(
            "key @text, default: any='' @data, merge=False @flag, \
             merge_nested_lists: any=None @flag, delimiter=':' @text, pillarenv=None @path, \
             saltenv=None @path, unmask=False @flag"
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
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "random.get_str",
        parameters: parameters!(
            "length=20 @number, chars=None @text, lowercase=True @flag, uppercase=True @flag, \
             digits=True @flag, punctuation=True @flag, whitespace=False @flag, \
             printable=False @flag"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.boolstr",
        parameters: parameters!("value: any @data, true='true' @text, false='false' @text"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.deserialize",
        parameters: parameters!(
            "serializer @word, stream_or_string @text stock:word, **mod_kwargs @data stock:none"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.dir_exists",
        parameters: parameters!("path @text, saltenv='base' @path"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.file_exists",
        parameters: parameters!("path @text, saltenv='base' @path"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.findup",
        parameters: parameters!("startpath @text, filenames: any @text, saltenv='base' @path"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.merge",
        parameters: parameters!(
            "obj_a: any @data, obj_b: any @data, strategy='smart' @word, renderer='yaml' @word, \
             merge_lists=False @flag"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.merge_all",
        parameters: parameters!(
            "lst: any @data, strategy='smart' @word, renderer='yaml' @word, merge_lists=False @flag"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.path_exists",
        parameters: parameters!("path @text, saltenv='base' @path"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.renderer",
        parameters: parameters!("path=None, string=None, default_renderer='jinja|yaml', **kwargs"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "slsutil.serialize",
        parameters: parameters!("serializer @word, obj: any @data, **mod_kwargs @data stock:none"),
        runner: Runner::Engine,
        flags: READS,
    },
    Entry {
        name: "slsutil.update",
        parameters: parameters!(
            "dest: any @data, upd: any @data, recursive_update=True @flag, merge_lists=False @flag"
        ),
        runner: Runner::Engine,
        flags: READS,
    },
];
