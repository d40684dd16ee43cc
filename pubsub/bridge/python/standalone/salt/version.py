"""The version of Salt whose behaviour this package follows."""

__version__ = "3008.5"
__version_info__ = (3008, 5)
