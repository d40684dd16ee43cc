log:
  local.cmd.run:
    - tgt: {{ data['id'] }}
    - arg:
      - printf %s, {{ data['data']['stage'] | quote }} >> /var/log/reactions
