"""Converts between the values of Python and the JSON of the protocol."""

import base64
import datetime
import json
import math
import types
from collections import abc

from .runtime import with_tree_paths

# A larger state result is truncated, because the minion must hold, send and store it.
RESULT_BYTES_MAX = 1 << 20
# The same as VALUE_DEPTH_MAX in saltern-wire.
DEPTH_MAX = 64


def encode(message):
    """Encodes `message` as JSON.

    Lone surrogates, from file names that are not UTF-8, become question marks because strict
    parsers reject them.
    """
    return json.dumps(message, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode(
        "utf-8", "replace"
    )


def exact(mapping):
    """Decodes the bytes and maps that `to_lossless_json` in protocol.rs encodes."""
    if list(mapping) == ["__bytes__"]:
        return bytes.fromhex(mapping["__bytes__"])
    return dict(mapping["__pairs__"]) if list(mapping) == ["__pairs__"] else mapping


def packed(value):
    """Encodes `value` with its bytes and numeric keys, as `pack` in saltern-sls does."""
    if isinstance(value, abc.Mapping):
        return {json.dumps(plain(key)): packed(item) for key, item in value.items()}
    if isinstance(value, (list, tuple, abc.MappingView, abc.Iterator)):
        return [packed(item) for item in value]
    return {"bytes": base64.b64encode(value).decode()} if has_binary(value) else plain(value)


def has_binary(value):
    """Returns whether `value` contains bytes that are not UTF-8, which `plain` would change."""
    if isinstance(value, abc.Mapping):
        return any(map(has_binary, value.values()))
    if isinstance(value, (list, tuple)):
        return any(map(has_binary, value))
    return isinstance(keeping_bytes(value), dict)


def keeping_bytes(value):
    """Encodes the binary data in `value` so that `exact` restores it.

    Salt's modules pass such data between minions, such as the certificates of `x509`.
    """
    if isinstance(value, (bytes, bytearray)):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return {"__bytes__": value.hex()}
    if isinstance(value, dict):
        return {key: keeping_bytes(item) for key, item in value.items()}
    return [keeping_bytes(item) for item in value] if isinstance(value, (list, tuple)) else value


def plain(value, above=()):
    """Converts `value` to JSON types.

    Modules return sets, dates, bytes, Salt's own mappings, generators and arbitrary objects.
    """
    if value is None or isinstance(value, bool):
        return value
    if isinstance(value, str):
        return str(value)
    if isinstance(value, int):
        return int(value) if -(1 << 63) <= value < 1 << 64 else str(value)
    if isinstance(value, float):
        return float(value) if math.isfinite(value) else str(value)
    if isinstance(value, (bytes, bytearray)):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return "base64:" + base64.b64encode(value).decode()
    if isinstance(value, (datetime.datetime, datetime.date, datetime.time)):
        return value.isoformat()
    if id(value) in above or len(above) >= DEPTH_MAX:
        return "(contains itself)" if id(value) in above else "(nested too deeply)"
    above += (id(value),)
    if isinstance(value, abc.Mapping):
        try:
            items = list(value.items())
        # Wrappers such as Salt's `__grains__` are unusable once the call has returned.
        except Exception:
            return str(type(value))
        return {
            k if isinstance(k, str) else str(plain(k, above)): plain(v, above) for k, v in items
        }
    if isinstance(value, (abc.Sequence, abc.MappingView, abc.Iterator)):
        return [plain(v, above) for v in value]
    if isinstance(value, types.ModuleType):
        # Omit the module's path, which differs in each process.
        return f"<module {value.__name__}>"
    if isinstance(value, abc.Set):
        # Sort, so that equal sets give equal output.
        return sorted((plain(v, above) for v in value), key=str)
    return str(value)


def shorten(value, chars=2000, items=200):
    """Truncates a large value but keeps its structure, so that a state's result stays readable."""
    if isinstance(value, str):
        # Drop a long string entirely, because a truncated secret would not be masked.
        return value if len(value) <= chars else f"({len(value)} characters)"
    if isinstance(value, dict):
        return {k[:chars]: shorten(v, chars, items) for k, v in list(value.items())[:items]}
    if isinstance(value, list):
        return [shorten(v, chars, items) for v in value[:items]]
    return value


def limit_size(result):
    """Limits a state's result to RESULT_BYTES_MAX and removes process-specific paths."""
    text = encode(result)
    if len(text) > RESULT_BYTES_MAX:
        # Report the worst result, because a failed sub-state may be truncated away.
        parts = [result, *result.get("sub_state_run", ())]
        result["result"] = min((part["result"] for part in parts), key=[False, None, True].index)
        text = encode(shorten(result))
    if len(text) > RESULT_BYTES_MAX:
        text = encode(
            {
                "result": result["result"],
                "comment": shorten(str(result["comment"])),
                "changes": {"cut": f"({len(text)} bytes)"},
            }
        )
    return json.loads(with_tree_paths(text.decode()))
