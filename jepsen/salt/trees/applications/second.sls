web1.example.org:
  acme.cert: [server: 'https://127.0.0.1:14000/dir', webroot: /var/www/html, renew: 9999, mode: '0600']

rewrite: apache_module.disabled
shop.conf: apache_site.disabled
charset: apache_conf.enabled

shop:
  postgres_cluster.absent: [version: 15]

alpha@2.0.0:
  npm.installed: [registry: 'http://127.0.0.1:4873']
'@example/beta': npm.removed
alpha:
  npm.removed: [dir: /srv/ada/app, user: ada]

/etc/shop.xml:
  xml.value_present: [xpath: /db/host, value: c]
