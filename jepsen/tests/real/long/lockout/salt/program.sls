# Removes the link that the unit starts. The running program is the link's target, which stays.
/usr/bin/saltern-minion: file.absent
