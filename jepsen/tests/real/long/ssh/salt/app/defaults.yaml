port: 80
workers: 2
user: app
