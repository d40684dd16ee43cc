app:
  port: 8080
  secret: only for {{ grains['id'] }} on {{ grains['kernel'] }}
  sites: [blog, shop]
