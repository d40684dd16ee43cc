{% from 'app/map.jinja' import app with context %}

account:
  group.present:
    - name: {{ app.user }}
    - gid: 2000
  user.present:
    - name: {{ app.user }}
    - uid: 2000
    - gid: 2000
    - home: /srv/app
    - shell: /bin/sh
    - require:
      - group: account
