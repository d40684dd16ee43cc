"""The YAML of SLS files, read and written with the host's PyYAML.

It differs from standard YAML in three ways: a key must not repeat, a leading zero does not make a
number octal, and a date stays text.
"""

import collections
import re

import yaml

_TAG = "tag:yaml.org,2002:"

YAMLError = yaml.YAMLError


class SaltYamlSafeLoader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):
    """The loader of this dialect. Its mappings have the type `dictclass`."""

    def __init__(self, stream, dictclass=dict):
        super().__init__(stream)
        self.dictclass = dictclass

    def _integer(self, node):
        if re.fullmatch("0[0-9_]+", node.value):
            return int(node.value.replace("_", ""))
        return self.construct_yaml_int(node)

    def _mapping(self, node):
        # PyYAML takes the empty mapping first, so that an alias inside it can refer to it.
        mapping = self.dictclass()
        yield mapping
        mapping.update(self._entries(node))

    def _entries(self, node):
        """Returns the entries that a mapping inherits with `<<`, followed by its own."""
        if not isinstance(node, yaml.MappingNode):
            raise _error_at(node, f"expected a mapping, but found a {node.id}")

        own = {}
        inherited = {}
        for key_node, value_node in node.value:
            if key_node.tag == _TAG + "merge":
                is_list = isinstance(value_node, yaml.SequenceNode)
                for parent in reversed(value_node.value) if is_list else [value_node]:
                    inherited.update(self._entries(parent))
                continue

            if not isinstance(key_node, yaml.ScalarNode):
                raise _error_at(key_node, f"found a {key_node.id} as a key")
            key = self.construct_object(key_node)
            if key in own:
                raise _error_at(key_node, f"found conflicting ID '{key}'")
            own[key] = self.construct_object(value_node)

        return [entry for entry in inherited.items() if entry[0] not in own] + list(own.items())

    yaml_constructors = {
        **yaml.SafeLoader.yaml_constructors,
        _TAG + "int": _integer,
        _TAG + "map": _mapping,
        _TAG + "python/unicode": yaml.SafeLoader.construct_yaml_str,
        _TAG + "timestamp": yaml.SafeLoader.construct_yaml_str,
    }


class SafeOrderedDumper(getattr(yaml, "CSafeDumper", yaml.SafeDumper)):
    """A dumper that keeps the order of an `OrderedDict`, and writes unknown objects as null."""

    def _ordered(self, mapping):
        return self.represent_mapping(_TAG + "map", list(mapping.items()))

    def _unknown(self, _value):
        return self.represent_scalar(_TAG + "null", "NULL")

    yaml_representers = {**yaml.SafeDumper.yaml_representers, None: _unknown}
    yaml_multi_representers = {
        collections.OrderedDict: _ordered,
        dict: yaml.SafeDumper.represent_dict,
    }


def safe_load(stream, Loader=SaltYamlSafeLoader):
    """Returns the data in a text or an open file. Raises `YAMLError` if it is not valid."""
    return yaml.load(stream, Loader)


load = safe_load


def dump(data, stream=None, **kwargs):
    """Returns `data` as YAML, or writes it to `stream`. Python's own types get tags."""
    return yaml.dump(data, stream, **{"allow_unicode": True, "default_flow_style": None, **kwargs})


def safe_dump(data, stream=None, **kwargs):
    """Returns `data` as YAML that any program can read, or writes it to `stream`."""
    return dump(data, stream, Dumper=SafeOrderedDumper, **kwargs)


def _error_at(node, problem):
    return yaml.constructor.ConstructorError(problem=problem, problem_mark=node.start_mark)
