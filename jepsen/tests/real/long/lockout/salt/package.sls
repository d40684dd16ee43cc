route-flusher:
  pkg.installed: [refresh: false, sources: [route-flusher: /srv/route-flusher.deb]]
