# Brings something of each kind onto a fresh machine.

tools:
  pkg.installed:
    - pkgs: [sl, hello: '2.*', cron]
ed:
  pkg.installed: [hold: true]
procps:
  pkg.latest: [install_recommends: false]

deb [arch=amd64 signed-by=/etc/apt/keyrings/example.asc] https://example.org/debian stable main:
  pkgrepo.managed: [file: /etc/apt/sources.list.d/example.list, key_url: salt://files/key.asc, aptkey: false, refresh: false]
deb https://example.org/old stable main:
  pkgrepo.managed: [file: /etc/apt/sources.list.d/old.list, refresh: false]

crew:
  group.present: [gid: 2000, addusers: [daemon, games]]
robots:
  group.present: [system: true]
ada:
  user.present:
    - uid: 2001
    - groups: [crew, audio]
    - optional_groups: [video, nonesuch]
    - fullname: Ada L
    - workphone: 12
    - password: $6$example$example
    - maxdays: 90
    - expire: 30000
robot:
  user.present: [system: true, gid: robots, home: /srv/robot, shell: /usr/sbin/nologin]
guest:
  user.present: [createhome: false, empty_password: true]

/etc/systemd/system/demo.service:
  file.managed:
    - contents: ['[Service]', ExecStart=sleep 1000, '[Install]', WantedBy=multi-user.target]
demo:
  service.running: [enable: true]
cron:
  service.dead: [enable: false]

date > /tmp/now:
  cron.present: [user: ada, minute: 5, dayweek: MON, identifier: now, comment: "two\nlines"]
sync:
  cron.present: [special: '@daily']
uptime:
  cron.present: [hour: '*/2']
MAILTO:
  cron.env_present: [value: ada]

Europe/Berlin: timezone.system
db:
  host.present: [ip: 192.0.2.7, comment: primary]
postmaster:
  alias.present: [target: [ada, root]]
git.example.org:
  ssh_known_hosts.present:
    - user: ada
    - enc: ssh-ed25519
    - key: AAAAC3NzaC1lZDI1NTE5AAAAIB+vR3Gngxz8e4uewoK/YDBO3UzAz7QT7TJnu3HD+mxq
    - port: 2222
    - hash_known_hosts: false
