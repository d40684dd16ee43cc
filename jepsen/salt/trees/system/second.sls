# Changes or removes what first.sls has brought.

spare: iptables.chain_absent
dns:
  iptables.insert: [chain: services, position: -1, protocol: udp, sport: 53, jump: ACCEPT]
web:
  iptables.delete: [chain: services, protocol: tcp, dports: [80, 443], connstate: NEW, comment: the web, jump: ACCEPT, save: true]

/mnt/fast:
  mount.mounted: [device: tmpfs, fstype: tmpfs, opts: 'size=2m,nosuid,noexec']
/mnt/brief:
  mount.unmounted: [device: brief, persist: true]

AAAAZmlyc3Q=:
  ssh_auth.present: [user: ada, enc: ed25519, comment: free again]
AAAAc2Vjb25k:
  ssh_auth.absent: [user: ada]
only:
  ssh_auth.manage: [user: ada, config: /etc/keys/%u, ssh_keys: [ssh-ed25519 AAAAdGhpcmQ= third key, ssh-rsa AAAAZmlmdGg= fifth]]

head:
  alternatives.remove: [name: letter, path: /usr/bin/head]
letter: alternatives.auto
alpha: gem.removed
reader:
  webutil.user_exists: [password: another, htpasswd_file: /etc/htpasswd, options: s, update: true]
writer:
  webutil.user_absent: [htpasswd_file: /etc/htpasswd]
'pool:': supervisord.dead
demo:
  supervisord.running: [watch: [file: replaced]]

192.0.2.7:
  host.only: [hostnames: cache]
replaced:
  file.line: [name: /etc/example.conf, mode: replace, match: '^\s+first', content: first = 2]
deleted:
  file.line: [name: /etc/example.conf, mode: delete, match: Extra]
