{% set program = 'logger -t reactor' %}
log:
  local.cmd.run:
    - tgt: 'G@role:log and not {{ data.id }}'
    - tgt_type: compound
    - args:
      - cmd: {{ program }} {{ data.data.text }}
      - stdin: "{{ data.data.text }}"
      - cwd: '/srv/{{ data.data.text }}'
      - unless: |
          test -e {{ data.data.text | quote }}
