log:
  local.cmd.run:
    - tgt: {{ data['id'] }}
    - arg: ['printf start, >> /var/log/reactions']
