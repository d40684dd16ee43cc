"""Signs in once at each master with Salt's own code, and prints the state of the key there.

The arguments are a minion's configuration file, an id, and each master as ADDRESS:PORT.
"""

import os
import sys

import salt.channel.client
import salt.config
import salt.crypt
import salt.payload

config, minion_id, *masters = sys.argv[1:]
for master in masters:
    opts = salt.config.minion_config(config)
    opts.update(id=minion_id, master_uri=f"tcp://{master}")
    os.makedirs(opts["pki_dir"], exist_ok=True)

    auth = salt.crypt.SAuth(opts)
    request = auth.minion_sign_in_payload()
    with salt.channel.client.ReqChannel.factory(opts, crypt="clear") as channel:
        reply = channel.send(request, tries=10, timeout=10)

    # Salt gives the same result for a pending key as for a refused one.
    if isinstance(auth.handle_signin_response(request, reply), dict):
        print("accepted")
    else:
        print({True: "pending", False: "refused"}[salt.payload.loads(reply["load"])["ret"]])
