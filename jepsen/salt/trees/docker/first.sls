# Images, networks and containers.

/srv/app/Dockerfile:
  file.managed: [makedirs: true, contents: [FROM base, ENV APP=1]]
app:
  docker_image.present: [tag: one, build: /srv/app]
back:
  docker_network.present: [subnet: 10.9.0.0/24, gateway: 10.9.0.254, internal: true, labels: [tier=back]]
spare: docker_network.present
web:
  docker_container.running:
    - image: base
    - command: /bin/serve "two words"
    - environment: [A=1, B=2]
    - labels: [plain, tier: front]
    - port_bindings: ['8080:80', '127.0.0.1:5000-5001:6000-6001/udp']
    - ports: 9000
    - binds: /srv/app:/app:ro
    - restart_policy: on-failure:3
    - mem_limit: 64m
    - cap_drop: NET_RAW,MKNOD
    - dns: [192.0.2.53]
    - extra_hosts: ['db:192.0.2.7']
    - ulimits: ['nofile=100:200']
    - log_driver: json-file
    - log_opt: [max-size: 1m]
    - tmpfs: {/run: size=1m}
    - hostname: www
    - user: 1000
    - workdir: /app
    - stop_timeout: 5
db:
  docker_container.running:
    - image: base
    - networks: [back: [aliases: [store], ipv4_address: 10.9.0.7]]
{% for name in ['brief', 'idle'] %}
{{ name }}:
  docker_container.running: [image: base]
{% endfor %}

stock:
  docker_volume.present: [driver_opts: [type: tmpfs, device: tmpfs]]
scratch: docker_volume.present
once:
  docker_container.run: [image: base, command: sh -c 'echo $A', environment: [A: b], binds: 'scratch:/data', replace: true]
