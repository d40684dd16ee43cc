{% from 'app/map.jinja' import app with context %}

include:
  - app.account

/etc/app/app.conf:
  file.managed:
    - source: salt://app/files/app.conf.jinja
    - template: jinja
    - makedirs: True
    - group: {{ app.user }}
    - mode: '0640'
    - dir_mode: '0755'
    - require:
      - user: account

/etc/app/secret:
  file.managed:
    - contents_pillar: app:secret
    - mode: '0600'
    - require:
      - file: /etc/app/app.conf

/srv/app/static:
  file.recurse:
    - source: salt://app/files/static
    - user: {{ app.user }}
    - dir_mode: '0755'
    - file_mode: '0644'

{% for site in app.sites %}
/srv/app/{{ site }}:
  file.symlink:
    - target: /srv/app/static
{% endfor %}

/etc/app/default-mode:
  file.managed:
    - contents: The mode of this file comes from the umask.

reload:
  cmd.run:
    - name: echo reloaded >> /srv/app/reloads
    - onchanges:
      - file: /etc/app/app.conf
