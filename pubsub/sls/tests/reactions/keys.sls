retire:
  wheel.key.delete:
    - match: {{ data.data.text }}
orchestrate:
  runner.state.orchestrate:
    - args:
      - mods: setup
      - pillar:
          tag: {{ tag }}
          data: {{ data | json }}
          sent: {{ data.data }}
          block:
            {{ data.data | yaml(False) }}
short: runner.fileserver.update
