# Restarts the agent with a command, which an undo does not repeat.
include: [sandbox-later]
reload-units:
  module.run: [service.systemctl_reload: []]
restart-minion:
  cmd.run: [name: systemctl daemon-reload && systemctl restart saltern-minion]
