"""Built-in execution functions for custom grains, which have no `__salt__`.

In Salt, an imported execution module has no `__salt__` either, so only its self-contained
functions work. That is why this package offers a selection, and not every built-in function.
"""
