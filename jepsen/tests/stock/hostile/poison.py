"""Sends the map in $LAB/map.json in every request of a stock minion that carries a free value.

poison.rs runs this with the minion's id, and checks what the masters have stored.
"""

import json
import re
import sys

from client import BAD_LOAD, LAB, Minion, clear, send, shell

with open(f"{LAB}/map.json", encoding="utf-8") as file:
    poison = json.load(file)

minion = Minion(sys.argv[1])
sign_in = clear({**minion.auth.minion_sign_in_payload(), "autosign_grains": {"a": poison}})
assert (send(sign_in) == BAD_LOAD) == (len(json.dumps(poison)) > 8192)

assert minion.pillar(grains={"a": poison}) == {"echo": poison}
assert minion.call("_minion_event", tag=f"poison/{minion.id}", data=poison) != BAD_LOAD
assert minion.call("_mine", data={"a": poison}) != BAD_LOAD

jid = re.search(r"\d{20}", shell(f"salt --async {minion.id} test.ping"))[0]
assert minion.answer({"jid": jid, "fun": "test.ping"}, poison) != BAD_LOAD
print(jid)
