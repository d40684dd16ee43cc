"""Finds what a Python file of a state tree needs, by reading its syntax. None of its code runs.

Names that the file computes are not found.
"""

import ast
import importlib
import sys
import sysconfig
import types
from importlib.machinery import PathFinder

from . import imports

# The kind of need for a lookup in each of these dictionaries.
LOOKUPS = {"__salt__": "function", "salt": "function", "__states__": "state", "__utils__": "util"}


def needs(source):
    """Returns a `Need` of protocol.rs for each thing that `source` uses. Raises `SyntaxError`."""
    imports.install()
    survey = Survey()
    survey.visit(ast.parse(source))
    found = survey.lines.items()
    return [{"kind": kind, "name": name, "line": line} for (kind, name), line in found]


def missing_part(name):
    """Returns the shortest start of the dotted `name` that the small package lacks, or None."""
    parts = name.split(".")
    value = importlib.import_module("salt")
    for count, part in enumerate(parts[1:], 2):
        if not isinstance(value, types.ModuleType):
            break
        try:
            value = getattr(value, part)
        except AttributeError:
            return ".".join(parts[:count])
        # The part exists, and needs a library that this machine lacks.
        except ImportError:
            break
    return None


def is_standard(library):
    if library in getattr(sys, "stdlib_module_names", sys.builtin_module_names):
        return True
    directory = sysconfig.get_path("stdlib")
    return PathFinder.find_spec(library, [directory, directory + "/lib-dynload"]) is not None


def is_import(node):
    return isinstance(node, (ast.Import, ast.ImportFrom))


class Survey(ast.NodeVisitor):
    def __init__(self):
        # The first line with each need, by its kind and name.
        self.lines = {}
        # The full name of each part of Salt that the file imports, by its name in the file.
        self.aliases = {}

    def add(self, node, kind, name):
        self.lines.setdefault((kind, name), node.lineno)

    def use(self, node, name):
        """Records what the dotted `name` needs, unless Python or the small package has it."""
        library = name.partition(".")[0]
        if library != "salt":
            if not is_standard(library):
                self.add(node, "library", library)
        elif missing_part(name):
            self.add(node, "salt", missing_part(name))
        elif name.startswith(("salt.utils.yaml", "salt.serializers.yaml")):
            self.add(node, "library", "yaml")

    def visit_Import(self, node):
        for alias in node.names:
            library = alias.name.partition(".")[0]
            if library == "salt":
                self.aliases[alias.asname or library] = alias.name if alias.asname else library
            self.use(node, alias.name)

    def visit_ImportFrom(self, node):
        for alias in node.names if node.level == 0 else ():
            name = node.module if alias.name == "*" else f"{node.module}.{alias.name}"
            if name.startswith("salt."):
                self.aliases[alias.asname or alias.name] = name
            self.use(node, name)

    def visit_Try(self, node):
        """Treats the imports of a handler as an alternative to those of the body."""
        before = dict(self.lines)
        for statement in node.body:
            self.visit(statement)

        for handler in node.handlers:
            if not (any(map(is_import, node.body)) and any(map(is_import, handler.body))):
                self.visit(handler)
            elif self.lines != before:
                of_body, self.lines = self.lines, dict(before)
                self.visit(handler)
                if self.lines != before:
                    self.lines = of_body

        for statement in node.orelse + node.finalbody:
            self.visit(statement)

    def visit_Attribute(self, node):
        parts, root = [], node
        while isinstance(root, ast.Attribute):
            parts.insert(0, root.attr)
            root = root.value

        if not isinstance(root, ast.Name):
            self.visit(root)
        elif root.id in self.aliases:
            self.use(node, ".".join([self.aliases[root.id], *parts]))
        elif root.id in LOOKUPS and len(parts) == 2:
            self.look_up(node, root.id, ".".join(parts))

    def visit_Subscript(self, node):
        if isinstance(node.value, ast.Name) and node.value.id in LOOKUPS:
            self.look_up(node, node.value.id, text_of(node.slice))
        self.generic_visit(node)

    def visit_Compare(self, node):
        container = node.comparators[0]
        if isinstance(container, ast.Name) and container.id in LOOKUPS:
            self.look_up(node, container.id, text_of(node.left))
        self.generic_visit(node)

    def look_up(self, node, dictionary, name):
        kind = LOOKUPS[dictionary]
        if "." in name and (kind != "util" or missing_part("salt.utils." + name)):
            self.add(node, kind, name)


def text_of(node):
    """Returns the value of a string literal, or "" for any other expression."""
    try:
        # Before Python 3.9, the key of a subscript is wrapped in an `Index`.
        value = ast.literal_eval(node.value if type(node).__name__ == "Index" else node)
    except (TypeError, ValueError):
        return ""
    return value if isinstance(value, str) else ""
