"""Helpers that convert and inspect text and bytes."""

import re


def to_bytes(s, encoding=None, errors="strict"):
    """Returns text or bytes as bytes. `encoding` may be a list of encodings to try."""
    if isinstance(s, (bytes, bytearray)):
        return bytes(s)
    return _convert(bytes, s, encoding, errors)


def to_str(s, encoding=None, errors="strict", normalize=False):
    """Returns text or bytes as text. `normalize` composes characters with their accents."""
    text = s if isinstance(s, str) else _convert(str, s, encoding, errors)
    if not normalize:
        return text

    import unicodedata

    return unicodedata.normalize("NFC", text)


to_unicode = to_str


def to_num(text):
    """Returns the integer or float that `text` spells, or else `text`."""
    for number in (int, float):
        try:
            return number(text)
        except ValueError:
            continue
    return text


def to_none(text):
    """Returns `None` for blank text, or else `text`."""
    return text if str(text).strip() else None


def is_quoted(value):
    """Returns the quotation mark at both ends of `value`, or else an empty string."""
    for mark in "'\"":
        if isinstance(value, str) and value.startswith(mark) and value.endswith(mark):
            return mark
    return ""


def dequote(value):
    """Returns `value` without one pair of quotation marks around it."""
    return value[1:-1] if is_quoted(value) else value


def contains_whitespace(text):
    return re.search(r"\s", text) is not None


def is_binary(data):
    """Returns whether `data` has a NUL or invalid UTF-8, or is over 30 % control characters."""
    try:
        text = to_str(data)
    except TypeError:
        return False
    except UnicodeError:
        return True
    controls = re.findall(r"[\x01-\x07\x0b\x0e-\x1f\x7f]", text)
    return "\0" in text or len(controls) > 0.3 * len(to_bytes(data))


def human_to_bytes(size, default_unit="B", handle_metric=False):
    """Returns the number of bytes in a size such as `1.5G`, or 0 if it is not a size.

    Units are powers of 1024. With `handle_metric`, those like `MB` are powers of 1000.
    """
    parts = re.fullmatch(r"(\d+\.?\d*|\.\d+)\s*(\w*)", str(size).strip())
    unit = parts and re.fullmatch(r"b|([kmgtpezy])(i?b)?", (parts[2] or default_unit).lower())
    if not unit:
        return 0

    base = 1000 if handle_metric and unit[2] == "b" else 1024
    return int(float(parts[1]) * base ** "bkmgtpezy".index(unit[1] or "b"))


def expr_match(line, expr):
    """Returns whether all of `line` matches `expr` as a glob or as a regular expression."""
    from fnmatch import fnmatch

    try:
        return fnmatch(line, expr) or re.match(rf"{expr}\Z", line) is not None
    except (re.error, TypeError):
        return False


def check_whitelist_blacklist(value, whitelist=None, blacklist=None):
    """Returns whether `value` matches the whitelist, if there is one, and not the blacklist."""

    def is_in(patterns):
        patterns = [patterns] if isinstance(patterns, str) else patterns
        return any(expr_match(value, pattern) for pattern in patterns)

    return not is_in(blacklist or ()) and (not whitelist or is_in(whitelist))


def get_context(template, line, num_lines=5, marker=None):
    """Returns the lines of a text around `line`, which counts from 1 and ends with `marker`."""
    lines = template.splitlines()
    if line > len(lines):
        return template

    lines[line - 1] += marker or ""
    if line + num_lines < len(lines):
        lines[line + num_lines :] = ["[...]"]
    if line - num_lines > 1:
        lines[: line - num_lines - 1] = ["[...]"]
    return "\n".join(["---", *lines, "---"])


def get_diff(a, b, *args, **kwargs):
    """Returns the unified diff of two lists of lines, with the options of `difflib`."""
    import difflib

    sides = ([to_str(line, ["utf-8", "latin-1"]) for line in lines] for lines in (a, b))
    return "".join(difflib.unified_diff(*sides, *args, **kwargs))


def _convert(kind, value, encodings, errors):
    """Converts `value` to `str` or `bytes`, with the first encoding that fits."""
    if not isinstance(encodings, (list, tuple)):
        encodings = [encodings or "utf-8"]

    *preferred, last = encodings
    for encoding in preferred:
        try:
            return kind(value, encoding, errors)
        except UnicodeError:
            continue
    return kind(value, last, errors)
