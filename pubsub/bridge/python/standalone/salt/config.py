"""The readers of Salt's configuration files. Each returns the options of this process instead."""

from saltern_bridge.clients import options

client_config = master_config = minion_config = options
