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
short: runner.fileserver.update
