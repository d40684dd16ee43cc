logs:
  lvm.lv_present: [vgname: data, size: 64M, resizefs: True]
thin:
  lvm.lv_present: [vgname: data/pool, size: 512M, thinvolume: True, force: True]
copy:
  lvm.lv_absent: [vgname: data]
spare: lvm.vg_absent
/dev/ubde: lvm.pv_absent

/dev/data/striped:
  blockdev.formatted: [force: True]
