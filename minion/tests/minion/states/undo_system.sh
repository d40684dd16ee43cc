# Applies and undoes system states on a throwaway machine, and fails if anything differs afterwards.
set -eu
test -e /machine/run
apt-get install -qy iptables nftables > /dev/null

call() {
  /opt/ours/saltern-minion call --local --id web1 --data-dir /run/ours --file-root /srv/salt \
    "$@" > /tmp/result || { cat /tmp/result; exit 1; }
}

describe() {
  for unit in app idle busy; do
    echo "$unit $(systemctl is-active $unit) $(systemctl is-enabled $unit)"
  done
  cat /run/app /run/loaded /etc/fstab /proc/sys/net/ipv4/ip_default_ttl
  ls /etc /etc/sysctl.d /mnt /var/spool/cron/crontabs
  crontab -l
  iptables -S
  iptables -t mangle -S
  nft list ruleset inet
  grep ' /mnt/' /proc/mounts
}

# The start limit permits only the first start and the run's restart.
for unit in app idle busy; do
  cat > /etc/systemd/system/$unit.service <<END
[Unit]
StartLimitIntervalSec=1h
StartLimitBurst=2
[Service]
ExecStartPre=/bin/cp /etc/app /run/$unit
ExecStart=/bin/sleep infinity
[Install]
WantedBy=multi-user.target
END
done
echo old | tee /etc/app > /run/loaded
systemctl enable --now app busy
echo '1 2 * * * old' | crontab -
for port in 1 2 3; do iptables -A INPUT -p tcp --dport $port -j ACCEPT; done
iptables -N old
iptables -A old -j DROP
iptables -t mangle -A INPUT -j ACCEPT
nft -f - <<END
table inet kept {
  chain in { type filter hook input priority 0; tcp dport 1 accept; tcp dport { 2, 3 } accept; }
  chain old { type filter hook output priority 0; accept; }
}
table inet old { chain old { drop; }; }
END
mkdir -p /mnt/old /srv/salt
mount -t tmpfs -o size=1m tmpfs /mnt/old

cat > /srv/salt/all.sls <<END
/etc/app: {file.managed: [contents: new]}
app: {service.running: [watch: [file: /etc/app]]}
load: {cmd.wait: [name: cp /etc/app /run/loaded, undo_repeat: true, watch: [file: /etc/app]]}
idle: {service.running: [enable: true]}
busy: {service.dead: [enable: false]}
mask: {service.masked: [name: cron]}
job: {cron.present: [minute: 5]}
first-job: {cron.present: [minute: 5, user: daemon]}
net.ipv4.ip_default_ttl: {sysctl.present: [value: 77]}
/mnt/new: {mount.mounted: [device: tmpfs, fstype: tmpfs, mkmnt: true]}
/mnt/old: {mount.mounted: [device: tmpfs, fstype: tmpfs, opts: 'size=2m,noexec']}
i1: {iptables.chain_present: [name: new]}
i2: {iptables.insert: [chain: INPUT, position: 1, jump: new]}
i3: {iptables.delete: [chain: INPUT, protocol: tcp, dport: 2, jump: ACCEPT]}
i4: {iptables.chain_absent: [name: old]}
i5: {iptables.flush: [table: mangle]}
i6: {iptables.set_policy: [chain: FORWARD, policy: DROP]}
i7: {iptables.append: [chain: OUTPUT, jump: ACCEPT, save: true]}
{% set kept = 'family: inet, table: kept' %}
n1: {nftables.table_present: [name: new, family: inet]}
n2: {nftables.table_absent: [name: old, family: inet]}
n3: {nftables.chain_present: [name: new, {{ kept }}]}
n4: {nftables.chain_absent: [name: old, {{ kept }}]}
n5: {nftables.append: [{{ kept }}, chain: in, proto: tcp, dport: 4, jump: drop]}
n6: {nftables.set_policy: [{{ kept }}, chain: in, policy: drop]}
n7: {nftables.delete: [{{ kept }}, chain: in, proto: tcp, dport: 1, jump: accept]}
END

describe > /tmp/before
call state.apply all
if describe | cmp -s /tmp/before -; then echo 'the run has changed nothing'; exit 1; fi

call state.undo last
cat /tmp/result
describe | diff -u /tmp/before -
systemctl is-enabled cron
! grep 'Not undone' /tmp/result
