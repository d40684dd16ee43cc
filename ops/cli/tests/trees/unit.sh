#!/bin/bash
# On the throwaway machine: master and minion under their shipped units apply python.txt with the modules of masters.txt.
set -eux
test -e /machine/run
trap '[ $? = 0 ] || journalctl --no-pager -n 30 -u saltern-master -u saltern-minion' EXIT
soon() { for _ in $(seq 240); do "$@" && return; sleep 0.5; done; false; }

DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends git > /dev/null
ln -s /opt/programs/saltern{,-master,-minion} /usr/bin
cp /opt/units/*.service /etc/systemd/system
mkdir -p /etc/systemd/system/saltern-master.service.d /etc/saltern
printf '[Service]\nEnvironment=LD_LIBRARY_PATH=/opt/libraries\n' > /etc/systemd/system/saltern-master.service.d/rocksdb.conf
systemd-sysusers /opt/units/saltern.sysusers
systemd-tmpfiles --create /opt/units/*.tmpfiles
systemctl daemon-reload

# The reference Salt and its Python may lie in a home directory, which the master's unit hides.
echo /opt/python/lib > /etc/ld.so.conf.d/python.conf
ldconfig
/opt/python/bin/python3 -m venv --without-pip /opt/venv
echo /opt/salt/lib/*/site-packages > "$(echo /opt/venv/lib/*/site-packages)/salt.pth"

cp -r /opt/site /srv/site
cd /srv/site
chmod -R a+rX .
grep -rl "$1" . | xargs sed -i "s|$1|/srv/site|g"
printf 'id: m1\ndisk_reserve_mib: 16\ninterface: 127.0.0.1\nsalt_python: /opt/venv/bin/python\nsalt_bridge_timeout_seconds: 120\n' | cat master.yaml - > /etc/saltern/master.yaml
pin=$(echo 'a passphrase of a test' | LD_LIBRARY_PATH=/opt/libraries saltern-master init --root-key /tmp/root.key |
  grep -oE '[0-9a-f]{64}' | head -1)
printf 'id: web-1\nmaster: 127.0.0.1\nca_fingerprint: "%s"\nsalt_bridge: true\nsalt_python: /opt/venv/bin/python\n' "$pin" > /etc/saltern/minion.yaml
systemctl start saltern-master saltern-minion
soon saltern key accept web-1
soon saltern run web-1 test.ping
saltern files push salt
saltern files push pillar --pillar
saltern run -t 300 web-1 state.apply
grep -x 'web-1 ada 3 kg' out/extra
grep switch-r7 out/sign
# Not the mask of the minion's unit.
test "$(stat -c %a out/rung)" = 644
