restart:
  local:
    - service.restart
    - tgt: 'web-{{ data.data.text }}'
    - arg: [nginx]
