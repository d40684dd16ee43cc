saltern-minion: service.disabled
