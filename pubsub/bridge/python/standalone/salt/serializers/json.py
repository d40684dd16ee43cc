"""The serializer for JSON. Its options are those of the standard library's `json`."""

from salt.serializers import DeserializationError, SerializationError
from salt.utils import json

available = True


def deserialize(stream_or_string, **options):
    """Returns the data in a text or an open file."""
    parse = json.load if hasattr(stream_or_string, "read") else json.loads
    try:
        return parse(stream_or_string, **options)
    except (TypeError, ValueError) as error:
        raise DeserializationError(error) from error


def serialize(obj, **options):
    """Returns `obj` as JSON, or writes it to the open file in the option `fp`."""
    write = json.dump if "fp" in options else json.dumps
    try:
        return write(obj, **options)
    except (TypeError, ValueError) as error:
        raise SerializationError(error) from error
