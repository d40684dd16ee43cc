"""The decorators with which a module offers functions to Jinja.

Saltern's Jinja does not run in Python. A decorated function remains callable through `salt[...]`,
and a template that uses it as a filter, test or global fails with an error that names it.
"""


def jinja_filter(name=None):
    """Returns a decorator that leaves its function unchanged."""
    return lambda function: function


jinja_global = jinja_filter
jinja_test = jinja_filter
