"""The cases in which our package `salt` must behave as stock Salt does.

A case has no expected result, because `check.py` runs it with both and compares. It is either a
call with fixed or random arguments, or a *scenario*: a function that gets the helper, uses it, and
returns what it has observed.
"""

import datetime
import fcntl
import functools
import io
import itertools
import json
import os
import socket
import sys
from collections import OrderedDict, defaultdict
from pathlib import Path
from random import Random

# Each case is the name of a helper, a scenario or a tuple of arguments, and keyword arguments.
CASES = []
random = Random(int(os.environ.get("SEED", 1)))


def expand(helpers):
    """Returns the full names in a text such as `utils.path: which join`."""
    module, names = helpers.split(":")
    return [f"{module}.{name}" for name in names.split()]


def calls(helpers, *arguments, **keywords):
    """Adds a call of each helper for each combination of the values listed for its arguments."""
    for name, *values in itertools.product(expand(helpers), *arguments, *keywords.values()):
        named = dict(zip(keywords, values[len(arguments) :]))
        CASES.append((name, tuple(values[: len(arguments)]), named))


def scenario(helpers, *arguments):
    """Returns a decorator that adds a scenario for each helper and combination of arguments."""

    def add(function):
        for name, *values in itertools.product(expand(helpers), *arguments):
            CASES.append((name, functools.partial(function, *values), {}))

    return add


def attempt(function, *arguments, **keywords):
    """Returns the result of a call, or the name of its exception."""
    try:
        return function(*arguments, **keywords)
    except Exception as error:
        return type(error).__name__


def texts(pieces, count=60, length_max=5):
    """Returns random texts that consist of `pieces`."""
    lengths = [random.randint(1, length_max) for _ in range(count)]
    return ["".join(random.choice(pieces) for _ in range(length)) for length in lengths]


def random_value(depth):
    kind = random.randrange(3) if depth else 0
    if kind == 0:
        return random.choice([None, True, 0, 2, -1.5, "", "a", "é", "010", "yes", "x\ny", "k: v"])
    if kind == 1:
        return [random_value(depth - 1) for _ in range(random.randrange(4))]
    return random_mapping(depth)


def random_mapping(depth=3):
    keys = [random.choice("abc0") for _ in range(random.randrange(5))]
    return {key: random_value(depth - 1) for key in keys}


BOTH = [False, True]
VALUES = [random_value(3) for _ in range(60)]
MAPPINGS = [random_mapping() for _ in range(12)] + [{"a": {"b": [1, 2]}}, {"a": {"b": [2, 3, 3]}}]
STRINGS = ["", "a", "é", "e\u0301", "€", b"a", b"\xc3\xa9", b"\xff", bytearray(b"a")]

# --- Exceptions and constants ---

EXCEPTIONS = """exceptions:
    ArgumentValueError AuthenticationError AuthorizationError CheckError CommandExecutionError
    CommandNotFoundError InvalidConfigError MinionError SaltClientError SaltCloudConfigError
    SaltCloudException SaltConfigurationError SaltException SaltInvocationError SaltRenderError
    SaltReqTimeoutError SaltRunnerError TemplateError TimedProcTimeoutError TimeoutError
"""
for classes in (EXCEPTIONS, "serializers: DeserializationError SerializationError"):
    scenario(classes)(lambda kind: [base.__name__ for base in kind.__mro__])
    calls(classes)
    calls(classes, ["é", 3, {"a": 1}])

calls("exceptions: CommandExecutionError", ["", "a", "a!"], info=VALUES + [{"changes": 1, "a": 2}])
calls("exceptions: SaltClientTimeout", ["m"], [None, "1"])
calls("exceptions: SaltRenderError", ["m"], [None, 2], ["", "a\nb\nc"], trace=[None, "t"])

scenario("version: __version__ __version_info__")(repr)
scenario("serializers.json: available")(repr)
scenario("serializers.yaml: available")(repr)
scenario("utils.yaml: YAMLError")(repr)
scenario("_compat: ipaddress")(lambda module: str(module.ip_interface("fd00::1/64").network))

# --- JSON and YAML ---

UNUSUAL = [(1, 2), {1}, b"a", datetime.date(2020, 1, 2), defaultdict(int, b=1, a=2), 1j, {1: 2}]
ORDERED = [OrderedDict(b=1, a=[2])]
JSON = [json.dumps(value) for value in VALUES] + ["", "{", b'"\xc3\xa9"']
YAML = texts("0018-.:xbe", 200) + [
    "2020-01-02",
    "a: 1\na: 2",
    "a: [",
    "{{ a }}",
    "a: &x {b: 1, c: 2}\nd: {e: 0, <<: *x, b: 3}",
    "<<: [{a: 1}, {b: 2}]",
    "<<: 1",
    "!!python/object/apply:os.getcwd []",
    "!!omap [b: 1, a: 2]",
    "[yes, No, ~, 0644, '0644', 00, 0_7, !!binary /w==]",
    "a\n---\nb",
]

calls("utils.json: loads", JSON)
calls("utils.json: dumps", VALUES + UNUSUAL + ORDERED)
calls("utils.json: dumps", MAPPINGS, indent=[2], sort_keys=[True], ensure_ascii=[True])
calls("utils.json: find_json", ['x\n{"a":\n[1]}\ny', "x [1] y", "[1]\n[2, 3]", "[a]\n{}", "1", ""])
calls("utils.yaml: load safe_load", JSON + YAML + ["!!python/unicode a"])
calls("utils.yaml: dump safe_dump", VALUES)
calls("utils.yaml: dump safe_dump", MAPPINGS, default_flow_style=BOTH, allow_unicode=[False])
calls("utils.yaml: safe_dump", UNUSUAL + ORDERED)
calls("serializers.json: deserialize", JSON)
calls("serializers.yaml: deserialize", JSON + YAML)
calls("serializers.yaml: serialize", MAPPINGS, default_flow_style=BOTH, explicit_end=BOTH)

for form in ("json", "yaml"):
    calls(f"serializers.{form}: serialize", VALUES + UNUSUAL + ORDERED)
    scenario(f"serializers.{form}: deserialize")(lambda read: read(io.StringIO("[1]")))
    scenario(f"utils.{form}: load")(lambda read: read(io.StringIO("[1]")))

    @scenario(f"utils.{form}: dump")
    def writes_to_a_file(dump):
        stream = io.StringIO()
        return dump(["é"], stream), stream.getvalue()


@scenario("utils.yaml: SaltYamlSafeLoader")
def builds_other_mappings(loader):
    return loader("b: {c: 010}\na: 1", dictclass=OrderedDict).get_single_data()


@scenario("utils.yaml: SafeOrderedDumper")
def works_with_pyyaml(dumper):
    import yaml

    return yaml.dump(ORDERED, Dumper=dumper)


# --- Text ---

ENCODINGS = [None, "ascii", ["ascii", "latin-1"]]
WORDS = texts("01.e-a'\" \t", 100) + ["''", "'a'", '"a"']
SIZES = ["".join(parts) for parts in zip(texts(["1", "20", ".5"]), texts("kMGiB ", 60, 2))]
PATTERNS = [None, [], "a*", ["b", "a.c"], ["("]]

calls("utils.stringutils: to_bytes to_str to_unicode", STRINGS + [1, None], ENCODINGS)
calls("utils.stringutils: to_bytes to_str", STRINGS, ["ascii"], errors=["replace"])
calls("utils.stringutils: to_str", STRINGS, normalize=[True])
calls("utils.stringutils: to_num to_none is_quoted dequote contains_whitespace", WORDS + [1, None])
calls("utils.stringutils: is_binary", STRINGS + [1] + texts("aaé\1\n") + list(map(chr, range(130))))
calls("utils.stringutils: human_to_bytes", SIZES + [3, "", "2KiB", "2 MB"], ["B", "M"], BOTH)
calls("utils.stringutils: expr_match", ["a", "ab", "b"], texts("ab*.?|(", 40, 3))
calls("utils.stringutils: check_whitelist_blacklist", ["abc", "b", "c"], PATTERNS, PATTERNS)
calls("utils.stringutils: get_context", ["\n".join("abcdefg")], range(1, 9), [0, 2], [None, "<"])
calls("utils.stringutils: get_diff", [["a\n", b"\xff\n"]], [[], ["a\n", "c"]], ["old"], n=[0, 1])
calls("utils.itertools: split", texts("a, \n") + [""], [None, ",", "\n", ", "])
calls("utils.itertools: fnmatch_multiple", [None, [], [1, "b", "ab", "ac"]], ["a*", "z"])
calls("utils.hashutils: md5_digest sha1_digest sha256_digest sha512_digest", STRINGS)
calls("utils.hashutils: base64_b64encode base64_b64decode", STRINGS + ["w6k=", "/w==", "a" * 80])

VERSIONS = texts(["1", "2", "10", "0", ".", ".", "-", "rc", "B", "~", ":"], 25, 4)
calls("utils.versions: version_cmp", VERSIONS + ["", 1], VERSIONS, ignore_epoch=BOTH)
calls("utils.versions: compare", ["1.2", "1.10", "2", ""], "< <= == != >= > = ~".split(), ["1.10"])


@scenario("utils.versions: LooseVersion", VERSIONS)
def compares_versions(text, kind):
    version = kind(text)
    return repr(version), version.version, version >= "1.2", version == kind("1")


# --- Nested data ---

PATHS = [":".join(text) for text in texts("abc01", 20, 3)] + ["a:-1", "a:b:1", "true", "1.5"]
SEARCHED = MAPPINGS + [{1: "a", True: "b", 1.5: "c"}, {"a": [{1: "x"}, {"b": 2}]}]
MIXED = [[string] for string in STRINGS] + [OrderedDict(a=(b"b", 1)), {(b"a", "b"): {1}}, b"a"]
STRATEGIES = ["smart", "recurse", "list", "overwrite", "none", "unknown"]

calls("utils.data: traverse_dict traverse_dict_and_list", SEARCHED, PATHS, default=["none"])
calls("utils.data: traverse_dict_and_list", SEARCHED, ["a/b", ["a", "0"], 1], delimiter=["/"])
calls("utils.data: compare_lists", [[], [1, 2, 2]], [[], [2, 3, 3]])
calls("utils.data: decode encode", MIXED, ENCODINGS, keep=BOTH)
calls("utils.data: decode encode", MIXED, preserve_tuples=BOTH)
calls("utils.data: decode", MIXED, normalize=[True], to_str=BOTH)
calls("utils.data: exactly_one exactly_n", [[], [0, 1], [1, "a"]])
calls("utils.data: exactly_n", [[], [0, 1], [1, "a"]], [0, 2])
calls("utils.data: is_dictlist is_list is_true", VALUES + WORDS + ["TRUE", 0.5, [{"a": 1}]])
calls("utils.dictdiffer: deep_diff", MAPPINGS, MAPPINGS, [None, ["a"]])
calls("utils.dictupdate: update", MAPPINGS + [None], MAPPINGS, BOTH, BOTH)
calls("utils.dictupdate: merge", MAPPINGS[-6:], MAPPINGS[-6:], STRATEGIES, merge_lists=BOTH)
calls("utils.dictupdate: merge_list merge_overwrite merge_recurse", MAPPINGS, MAPPINGS)
calls("utils.dictupdate: set_dict_key_value", MAPPINGS, PATHS[:8], [7], ordered_dict=BOTH)
calls("utils.beacons: list_to_dict", [[], MAPPINGS])
calls("utils.beacons: remove_hidden_options", [[{"_a": 1}, {"_b": 2}, {"c": 3}]], [[], ["_b"]])
calls("utils.odict: OrderedDict", MAPPINGS)


@scenario("utils.data: compare_dicts", MAPPINGS, MAPPINGS)
def compares_in_any_order(old, new, compare):
    return json.dumps(compare(old, new), sort_keys=True)


@scenario("utils.dictdiffer: diff DictDiffer", MAPPINGS[:6], MAPPINGS[:6])
def groups_keys(current, past, diff):
    keys = diff(current, past)
    return keys.added(), keys.removed(), keys.changed(), keys.unchanged()


@scenario("utils.odict: DefaultOrderedDict", [None, list])
def creates_missing_values(factory, kind):
    mapping = kind(factory, b=1).copy()
    return attempt(lambda: mapping["a"]), mapping


# --- Functions and their arguments ---

calls("utils.args: clean_kwargs", a=[1], _b=[2], __pub_jid=[3])
calls("utils.args: invalid_kwargs", [["a", "b"], {"a": 1}], BOTH)
calls("utils.args: shlex_split", WORDS + [["a b"]], posix=BOTH)
calls("utils.args: split_input", ["1, 2", "", ["1"], 3], [None, int])
scenario("utils.decorators.jinja: jinja_filter jinja_global jinja_test")(lambda add: add("a")(len))


@scenario("utils.decorators: memoize")
def remembers_results(memoize):
    counter = itertools.count()
    function = memoize(lambda *_, **__: next(counter))
    return [function(value) for value in (1, [2], "1", [2])], [function(a=n) for n in (1, 2, 1)]


@scenario("utils.decorators.path: which which_bin", ["sh", "no-such-program"])
def needs_a_program(program, decorator):
    function = decorator(program if decorator.__name__ == "which" else ["none", program])(abs)
    try:
        return function(-1)
    except Exception as error:
        return error


def load_modules(**sources):
    """Loads custom modules with the provider's loader, and returns the result of each function."""
    root = new_files().resolve()
    (root / "modules").mkdir()
    for name, source in sources.items():
        (root / f"modules/{name}.py").write_text(source)

    options = {"optimization_order": [0], "id": "web-1"}
    if "saltern_bridge" in sys.modules:
        from saltern_bridge.loader import Loader

        functions = Loader("modules", [root], {"__opts__": options})
    else:
        from salt.loader import LazyLoader

        functions = LazyLoader([str(root / "modules")], options, tag=f"case{root.name}")
    return {name: functions[name]() for name in sorted(functions) if ".f" in name}


@scenario("utils.decorators: memoize")
def works_in_a_module_that_its_neighbour_imports(_memoize):
    first = "from salt.utils.decorators import memoize\n@memoize\ndef f(): return __opts__['id']"
    return load_modules(first=first, second="from .first import f as _f\ndef f(): return [_f()]")


@scenario("utils.decorators: depends")
def hides_functions_from_the_loader(_depends):
    conditions = ["True", "False", "'os'", "'json'", "'os', False", "False, fallback_function=_f"]
    for command in ("true", "false"):
        conditions += [f"'{command}', retcode=0", f"'{command}', nonzero_retcode=True"]
    source = "import os\nfrom salt.utils.decorators import depends\ndef _f(): return 'other'\n"
    for number, condition in enumerate(conditions):
        source += f"@depends({condition})\ndef f{number}(): return 'own'\n"
    return load_modules(needy=source)


@scenario("utils.functools: alias_function")
def renames_a_function(alias_function):
    alias = alias_function(lambda a=1: a, "other", "Text.")
    return alias(), alias.__name__, alias.__doc__


@scenario("utils.functools: namespaced_function")
def replaces_globals(namespaced_function):
    return namespaced_function(lambda a=1: (a, BOTH, os.sep), {"BOTH": 2})()


# --- Files ---

CONTENT = "é\r\nb\n".encode()
FILES = ["text", "empty", "binary", "directory", "link", "dangling", "missing"]
directory_numbers = itertools.count()


def new_files():
    """Returns a new directory with the `FILES`."""
    root = Path(str(next(directory_numbers)))
    (root / "directory/inner").mkdir(parents=True)
    for name, content in [("text", CONTENT), ("empty", b""), ("binary", b"\xff\0")]:
        (root / name).write_bytes(content)
    (root / "link").symlink_to("directory")
    (root / "dangling").symlink_to("missing")
    return root


def acts_on_a_file(name, helper):
    root = new_files()
    return attempt(helper, str(root / name)), set(os.listdir(root))


scenario("utils.files: remove safe_rm rm_rf is_empty is_binary", FILES)(acts_on_a_file)
scenario("utils.path: islink readlink", FILES)(acts_on_a_file)
scenario("utils.hashutils: get_hash", FILES)(acts_on_a_file)
scenario("utils.path: os_walk")(lambda walk: list(walk(str(new_files() / "directory"))))
scenario("utils.itertools: read_file")(lambda read: list(read(str(new_files() / "text"), 4)))
scenario("utils.itertools: read_file")(lambda read: list(read(io.StringIO("abc"), 2)))

calls("utils.hashutils: get_hash", [os.path.abspath(__file__)], ["md5", "unknown"], [100])
calls("utils.files: fopen", [0, 1, 2])
calls("utils.files: normalize_mode", [None, 0, 644, "0o644", "'0640'", "001777", "keep"])
calls("utils.path: which check_or_die", ["sh", "ldconfig", "/bin/sh", "/etc", "/etc/passwd", "-"])
calls("utils.path: which", [None, ""])
calls("utils.path: which_bin", [None, [], ["no-such-program", "sh", "ls"]])
calls("utils.path: join", texts(["a", "/", ".."], 12) + [""], texts(["b", "/", ".."], 12) + [b"b"])


@scenario("utils.files: fopen flopen fpopen", ["text", "missing"], "r rb r+ w wb w+ a a+ x".split())
def reads_and_writes(name, mode, open_file):
    path = new_files() / name

    def use():
        with open_file(str(path), mode) as stream:
            return attempt(stream.read), attempt(stream.write, b"z" if "b" in mode else "ü\n")

    return attempt(use), attempt(path.read_bytes), attempt(lambda: path.stat().st_mode)


@scenario("utils.files: flopen", ["r", "w", "a"], [fcntl.LOCK_SH, fcntl.LOCK_EX])
def holds_a_lock(mode, kind, flopen):
    path = str(new_files() / "text")
    with open(path) as other:
        with flopen(path, mode):
            during = attempt(fcntl.flock, other, kind | fcntl.LOCK_NB)
        return during, attempt(fcntl.flock, other, kind | fcntl.LOCK_NB)


@scenario("utils.files: fpopen")
def sets_permissions(fpopen):
    with fpopen("private", "w", mode=0o640, uid=os.getuid(), gid=os.getgid()):
        return os.stat("private").st_mode


@scenario("utils.files: mkstemp")
def creates_private_files(mkstemp):
    path = Path(mkstemp(dir=".", suffix=".conf"))
    descriptor, other = mkstemp(dir=".", prefix="a.", close_fd=False)
    os.close(descriptor)
    return path.name[:11], path.suffix, path.stat().st_mode, Path(other).stem


@scenario("utils.files: rename", FILES)
def renames(name, rename):
    root = new_files()
    return attempt(rename, str(root / "text"), str(root / name)), set(os.listdir(root))


@scenario("utils.files: get_umask set_umask", [None, 0o27])
def restores_the_umask(mask, _helper):
    from salt.utils.files import get_umask, set_umask

    with set_umask(mask):
        during = get_umask()
    return during, get_umask()


# --- The host and its network ---

ADDRESSES = ["10.1.2.3", "10.0.0.0", "::1", "fd00::", "fe80::1%lo", "256.1.1.1", "1.2.3", "a", ""]
NETWORKS = [f"{address}/{length}" for address in ADDRESSES[:4] for length in (0, 8, 32, 33, "x")]
MASKS = ["0.0.0.0", "255.0.0.0", "255.255.254.0", "255.255.255.255"]
GRAINS = "cpuarch fqdn init kernel os os_family oscodename osrelease role virtual".split()
COMMANDS = ["echo a | cat", "sh -c 'echo a; echo b >&2; exit 3'"]

calls("utils.platform: is_aarch64 is_aix is_darwin is_freebsd is_linux is_netbsd is_openbsd")
calls("utils.platform: is_proxy is_sunos is_windows")
calls("grains.core: hostname")
scenario("grains.core: os_data")(lambda os_data: list(map(os_data().get, GRAINS)))
calls("modules.cmdmod: retcode run run_stderr run_stdout _retcode_quiet _run_quiet", COMMANDS)
calls("modules.cmdmod: run", COMMANDS, python_shell=[True], cwd=["/"])
calls("modules.cmdmod: shell", COMMANDS)
scenario("modules.cmdmod: run_all _run_all_quiet", COMMANDS)(lambda cmd, run: dict(run(cmd), pid=0))
calls("modules.file: seek_read", [os.path.abspath(__file__), "missing"], [0, "5"], [3, 10**7])
calls("modules.file: directory_exists file_exists", ["/etc", "/etc/passwd"])

# Other tests add and remove interfaces, so only loopback is compared.
for module in ("utils.network", "modules.network"):
    scenario(module + ": interfaces")(lambda interfaces: interfaces()["lo"])
    calls(module + ": hw_addr", ["lo"])
    calls(module + ": ip_addrs ip_addrs6", ["lo"], include_loopback=BOTH)

scenario("utils.network: subnets subnets6")(lambda subnets: {":" in net for net in subnets()})
calls("utils.network: interface interface_ip subnets", ["lo"])
calls("utils.network: get_fqhostname")
calls("utils.network: host_to_ips", ["localhost", "127.0.0.2", "a..b"])
calls("utils.network: is_ip is_ipv4 is_ipv6", ADDRESSES + NETWORKS + [3, None])
calls("utils.network: is_subnet is_ipv4_subnet is_ipv6_subnet", ADDRESSES + NETWORKS + [3, None])
calls("utils.network: in_subnet", NETWORKS, ["10.1.2.3", "fd00::1", ["::1", "10.0.0.0"], "a"])
calls("utils.network: in_subnet", ["0.0.0.0/0", "240.0.0.0/8"])
calls("utils.network: calc_net", NETWORKS)
calls("utils.network: calc_net get_net_start", ADDRESSES[:4], MASKS + [12])
calls("utils.network: mac2eui64", ["02:AB:00:00:0f:01", "00ab.cdef.0102"], NETWORKS + [None, "::1"])
calls("utils.network: get_net_size", MASKS)
calls("utils.network: cidr_to_ipv4_netmask", [*range(-1, 34), "24", "x"])
calls("utils.validate.net: ip_addr ipv4_addr ipv6_addr", ADDRESSES + NETWORKS)
calls("utils.validate.net: netmask", MASKS + ADDRESSES + ["255.0.255.0", 8])
calls("utils.validate.net: mac", [mark.join(["a", "0F"] * n) for mark in ":-. " for n in (2, 3)])

# --- HTTP ---

REQUESTS = [
    {},
    {"status": True, "text": True, "headers": True},
    {"method": "HEAD"},
    {"method": "DELETE"},
    {"method": "POST", "data": {"a": "b c"}},
    {"method": "PUT", "data": "é"},
    {"method": "POST", "data": "{}", "header_dict": {"content-type": "application/json"}},
    {"params": {"a": "b c"}, "header_list": ["X-Token: 1"], "agent": "test"},
    {"username": "user", "password": "word"},
    {"raise_error": False, "status": True},
    {"decode": True},
    {"decode": True, "decode_type": "yaml"},
    {"decode_body": False},
]
RESPONSES = ["", "/?status=404", "/?status=302", "/?type=a%2Fplain", "/?type=text/yaml&body=a:+01"]
RESPONSES += [f"/?status={status}&to=/next" for status in (301, 303, 307)]
RESPONSES += [f"/?body=%C3%A9&type={kind}" for kind in ("image/png", "text/a%3Bcharset=latin-1")]

calls("utils.http: query", ["file:///etc/passwd"], opts=[{}])


@scenario("utils.http: query", RESPONSES, REQUESTS)
def sends_a_request(path, keywords, query):
    result = attempt(query, os.environ["TEST_HTTP"] + path, opts={}, **keywords)
    if "headers" in result:
        result["headers"] = dict(result["headers"]), result["headers"]["x-twice"]
    return sorted(result.items()) if isinstance(result, dict) else result


@scenario("utils.http: query", BOTH)
def reports_a_closed_port(status, query):
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{reserved.getsockname()[1]}"
        return sorted(query(url, status=status, opts={}).items())


@scenario("utils.http: query", ["127.0.0.1", "localhost", "user:word@127.0.0.1"])
def verifies_certificates(host, query):
    url = os.environ["TEST_HTTPS"].replace("127.0.0.1", host)
    trusting = {"ca_bundle": os.environ["TEST_CERT"]}
    certified = dict(trusting, cert=[os.environ["TEST_CERT"], os.environ["TEST_KEY"]])
    settings = [{}, {"verify_ssl": False}, trusting, {"opts": trusting}, certified]
    return [query(url, **{"opts": {}, **setting}).get("body") for setting in settings]
