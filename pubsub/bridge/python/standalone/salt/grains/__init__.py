"""The built-in grains, for custom grains that depend on them."""
