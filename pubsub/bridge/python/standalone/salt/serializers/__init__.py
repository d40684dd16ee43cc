"""Conversions between data and text. Each format has `serialize` and `deserialize`."""

from salt.exceptions import SaltException, SaltRenderError


class DeserializationError(SaltRenderError, RuntimeError):
    """Text that is not valid in the format."""


class SerializationError(SaltException, RuntimeError):
    """Data that the format cannot express."""
