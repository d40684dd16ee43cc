# An undo stops firewalld before it restores the default zone.
firewalld: service.running
drop:
  firewalld.present: [default: true, require: [service: firewalld]]
