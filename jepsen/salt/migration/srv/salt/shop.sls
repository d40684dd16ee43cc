/etc/shop: file.directory

/etc/shop/version:
  file.managed:
    - contents: {{ grains.id }} has {{ pillar.version }}
  # Salt 3006 ignores this misplaced requisite, and Salt 3008 refuses it.
  require:
    - file: /etc/shop
