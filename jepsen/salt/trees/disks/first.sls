physical:
  lvm.pv_present: [names: [/dev/ubdb, /dev/ubdc, /dev/ubdd], metadatacopies: '2']
data:
  lvm.vg_present: [devices: '/dev/ubdb,/dev/ubdc', physicalextentsize: 8M, addtag: fast]
spare:
  lvm.vg_present: [devices: [/dev/ubde]]

logs:
  lvm.lv_present: [vgname: data, size: 32M, pv: /dev/ubdc]
striped:
  lvm.lv_present: [vgname: data, extents: 40, stripes: 2]
small:
  lvm.lv_present: [vgname: data, size: 16]
copy:
  lvm.lv_present: [name: small, snapshot: copy, vgname: data, size: 16M]
pool:
  lvm.lv_present: [vgname: data, size: 32M, thinpool: True]
thin:
  lvm.lv_present: [vgname: data/pool, size: 1G, thinvolume: True]
all:
  lvm.lv_present: [vgname: spare, extents: 100%FREE]

/dev/data/logs:
  blockdev.formatted: [inode_size: 8192, lazy_itable_init: 1]
/dev/data/striped:
  blockdev.formatted: [fs_type: xfs]
/dev/ubde:
  blockdev.tuned: [read-ahead: 1024]

/srv/returns:
  file.managed: [source: salt://returns.jinja, template: jinja]
