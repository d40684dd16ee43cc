web1.example.org:
  acme.cert:
    - aliases: [www.example.org]
    - email: admin@example.org
    - server: https://127.0.0.1:14000/dir
    - webroot: /var/www/html
    - group: www-data
    - renew: 14

modules:
  apache_module.enabled: [names: [rewrite, proxy_http, alias]]
status: apache_module.disabled
shop.conf: apache_site.enabled
000-default: apache_site.disabled
charset: apache_conf.disabled

shop:
  postgres_cluster.present:
    - version: 15
    - port: 5440
    - datadir: /srv/shopspace
    - locale: C.UTF-8
    - encoding: UTF8
    - data_checksums: True
    - allow_group_access: True
    - wal_segsize: '2'

packages:
  npm.installed: [pkgs: [alpha@1.0.0, '@example/beta']]
/srv/ada/app:
  npm.bootstrap: [user: ada, silent: False]
'@example/beta@1.0.0':
  npm.installed: [dir: /srv/ada/app, user: ada]

/tmp/env:
  virtualenv.managed: [user: ada, group: www-data]

/etc/shop.xml:
  xml.value_present: [xpath: ".//db[@id='b']/host", value: a & b]

/srv/returns:
  file.managed: [source: salt://returns.jinja, template: jinja, replace: False]
