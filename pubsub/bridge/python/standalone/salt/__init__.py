"""The helpers that a tree's own Python imports from Salt, for hosts without Salt.

This package follows Salt's names and observable behaviour, and contains none of its code. It runs
on Python 3.6 and newer. Every run pays for its imports, so a slow import belongs in the function
that needs it.

A new helper needs a case in `pubsub/bridge/tests/package/cases.py`, which compares it with Salt's,
and an entry in `ops/docs/reference/python-package.md`.
"""
