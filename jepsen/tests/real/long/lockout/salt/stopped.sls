saltern-minion: service.dead
