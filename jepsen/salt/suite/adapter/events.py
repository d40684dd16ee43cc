"""Passes a master's events to the fixture `event_listener` and to the buses that tests open."""

import copy
import json
import subprocess
import threading

from . import programs


def watch(factory, master):
    """Starts to forward the master's events. Returns the process to terminate afterwards."""
    words = [f"{programs.DIRECTORY}/saltern", "event", "follow", "-o", "ndjson"]
    process = subprocess.Popen(
        words, env=master.environment, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    )
    threading.Thread(target=forward, args=(process.stdout, factory, master), daemon=True).start()
    return process


def forward(lines, factory, master):
    for line in lines:
        event = json.loads(line)
        programs.log(f"event {event['tag']} {json.dumps(event['data'])[:1500]}")
        for subscriber in list(master.subscribers):
            subscriber.put(copy.deepcopy(event))
        factory.event_listener._process_event_payload({**event, "id": factory.id})
