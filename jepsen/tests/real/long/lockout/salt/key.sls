# Prepares the wrong host for becoming an image.
remove-identity:
  cmd.run: [name: rm /var/lib/saltern/minion/minion.key]
