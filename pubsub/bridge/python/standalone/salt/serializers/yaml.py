"""The serializer for standard YAML. Its options are those of PyYAML.

`salt.utils.yaml` has the dialect of SLS files.
"""

from salt.serializers import DeserializationError, SerializationError

available = True


def deserialize(stream_or_string, **options):
    """Returns the data in a text or an open file."""
    import yaml

    loader = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
    try:
        return yaml.load(stream_or_string, **{"Loader": loader, **options})
    except Exception as error:
        raise DeserializationError(error) from error


def serialize(obj, **options):
    """Returns `obj` as YAML, without a final line break."""
    import yaml

    class Dumper(getattr(yaml, "CSafeDumper", yaml.SafeDumper)):
        """A dumper that also accepts subclasses of the basic types."""

    for basic_type in (dict, list, tuple, set, str, int, float):
        Dumper.add_multi_representer(basic_type, Dumper.yaml_representers[basic_type])

    try:
        text = yaml.dump(obj, **{"Dumper": Dumper, "default_flow_style": None, **options})
    except Exception as error:
        raise SerializationError(error) from error

    ending = "\n...\n" if text.endswith("\n...\n") else "\n"
    return text[: -len(ending)]
