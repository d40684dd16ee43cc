"""Runs Python for a Saltern minion or master. `src/lib.rs` describes the protocol.

The caller handles requisites, ordering, files, pillar and limits. This process has no Salt master,
event bus or network transport. One of two providers answers the requests:

- `stock` uses the installed Salt. It needs Python 3.9 and Salt 3006, or newer versions.
- `standalone` runs only custom modules, with the small package `salt` in the directory
  `standalone`. It needs Python 3.6 or newer.
"""
