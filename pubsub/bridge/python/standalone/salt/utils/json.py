"""JSON as in the standard library, except that characters outside ASCII are not escaped."""

import json
import re

load = json.load
loads = json.loads


def dump(obj, fp, **kwargs):
    """Writes `obj` to an open file."""
    fp.write(dumps(obj, **kwargs))


def dumps(obj, *, ensure_ascii=False, **kwargs):
    """Returns `obj` as JSON."""
    return json.dumps(obj, ensure_ascii=ensure_ascii, **kwargs)


def find_json(s):
    """Returns the first JSON object or array in a text. Raises `ValueError` if there is none."""
    for bracket in re.finditer(r"[\[{]", s):
        try:
            return json.JSONDecoder().raw_decode(s, bracket.start())[0]
        except ValueError:
            continue
    raise ValueError("the text contains no JSON object or array")
