sync:
  local.saltutil.sync_all:
    - tgt: {{ data['id'] }}
    - kwarg:
        refresh: True
apply:
  cmd.state.apply:
    - tgt: {{ data.id }}
    - arg: [web]
    - kwarg: {pillar: {note: {{ data.data.text }}, tag: {{ tag }}}}
