delete-route:
  cmd.run: [name: ip route delete default]
