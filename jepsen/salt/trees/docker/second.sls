# Changes or removes what first.sls has brought.

web:
  docker_container.running: [image: base, environment: {A: 1}, publish: '8080:80', read_only: true]
db:
  docker_container.running: [image: base, networks: [back: [aliases: 'store,data'], bridge]]
idle: docker_container.stopped
brief:
  docker_container.absent: [force: true]
app:one: docker_image.absent
spare: docker_network.absent
