# The firewall, mounts, keys, alternatives, and the programs beside them.

services: iptables.chain_present
spare: iptables.chain_present
web:
  iptables.append: [chain: services, protocol: tcp, dports: [80, 443], connstate: NEW, comment: the web, jump: ACCEPT]
log:
  iptables.append: [chain: services, log-prefix: 'dropped: ', jump: LOG, match: limit, limit: 5/min, source: '! 192.0.2.0/24']
ssh:
  iptables.insert: [chain: services, position: 1, proto: tcp, dport: 22, if: not lo, tcp-flags: 'SYN,ACK SYN', target: ACCEPT]
forward:
  iptables.append: [table: nat, chain: PREROUTING, protocol: udp, dport: 53, jump: DNAT, to-destination: '192.0.2.1:5353']
ping:
  iptables.append: [family: ipv6, chain: INPUT, protocol: icmpv6, jump: ACCEPT]
policy:
  iptables.set_policy: [chain: FORWARD, policy: DROP, save: true]

/mnt/fast:
  mount.mounted: [device: tmpfs, fstype: tmpfs, mkmnt: true, opts: [size=1m, nosuid]]
/mnt/brief:
  mount.mounted: [device: brief, fstype: tmpfs, mkmnt: true]
/mnt/later:
  mount.mounted: [device: /dev/sdz1, fstype: ext4, mkmnt: true, mount: false, opts: noauto, pass_num: 2]

ada: user.present
AAAAZmlyc3Q=:
  ssh_auth.present: [user: ada, enc: ed25519, options: [no-pty, 'command="echo a b"']]
ssh-rsa AAAAc2Vjb25k ada at work:
  ssh_auth.present: [user: ada]
from a file:
  ssh_auth.present: [user: ada, source: 'salt://keys', config: /etc/keys/%u]

{% for program, priority in [('cat', 10), ('tac', 20), ('head', 5)] %}
{{ program }}:
  alternatives.install: [name: letter, link: /usr/local/bin/letter, path: /usr/bin/{{ program }}, priority: {{ priority }}]
{% endfor %}
letter:
  alternatives.set: [path: /usr/bin/cat]

example:
  debconf.set:
    - data:
        example/name: {type: string, value: two words}
        example/start: {type: boolean, value: true}
alpha:
  gem.installed: [version: '1.0']
{% for user in ['reader', 'writer'] %}
{{ user }}:
  webutil.user_exists: [password: example, htpasswd_file: /etc/htpasswd, options: s]
{% endfor %}
demo: supervisord.running
'pool:': supervisord.running

192.0.2.7:
  host.only: [hostnames: [db, db.example.org]]
between:
  file.line: [name: /etc/example.conf, mode: ensure, content: middle = 5, after: first, before: last]
values:
  file.keyvalue: [name: /etc/example.conf, separator: ' ', uncomment: '#', append_if_not_found: true, key_values: {Port: 2222, Mode: new, Extra: 'no'}]
