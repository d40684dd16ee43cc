# Changes or removes what first.sls has brought.

sl: pkg.removed
procps: pkg.purged
ed:
  pkg.installed: [hold: false]

deb [arch=amd64 signed-by=/etc/apt/keyrings/example.asc] https://example.org/debian stable main contrib:
  pkgrepo.managed: [file: /etc/apt/sources.list.d/example.list, refresh: false]
deb https://example.org/old stable main: pkgrepo.absent

crew:
  group.present: [gid: 2010, delusers: [games]]
ada:
  user.present: [groups: [crew, tape], shell: /bin/bash, roomnumber: 7, home: /srv/ada, persist_home: true, warndays: 3, password_lock: true]
guest:
  user.present: [uid: 2020, allow_uid_change: true, gid: users, allow_gid_change: true]
robot:
  user.absent: [purge: true]
robots: group.absent

/etc/systemd/system/demo.service:
  file.append:
    - text: ['[Service]', ExecStartPre=touch /srv/restarted]
demo:
  service.running:
    - watch: [file: /etc/systemd/system/demo.service]
cron: service.masked

date -u > /tmp/now:
  cron.present: [user: ada, minute: 6, identifier: now, commented: true]
uptime: cron.absent
MAILTO: cron.env_absent

db:
  host.present: [ip: 192.0.2.8, clean: true]
postmaster:
  alias.present: [target: ada]
