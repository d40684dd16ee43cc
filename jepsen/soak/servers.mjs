// Runs the soak test's OpenID Connect provider, and the destination of its returner `http`.
//
//   node servers.mjs INSTALLATION ADDRESS MASTER...
//
// INSTALLATION has the package oidc-provider. The servers listen on ADDRESS, and use files in the
// current directory. The provider accepts any password, and every user is in the group `operators`.

import { generateKeyPairSync, randomUUID } from "node:crypto";
import { appendFileSync, readFileSync } from "node:fs";
import { createServer } from "node:https";
import { text } from "node:stream/consumers";

const [installation, address, ...masters] = process.argv.slice(2);
const library = await import(`${installation}/node_modules/oidc-provider/lib/index.js`);
const tls = { cert: readFileSync("servers.pem"), key: readFileSync("servers.key") };

const signingKey = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey;
const client = {
  client_id: "saltern",
  client_secret: readFileSync("oidc.secret", "utf8"),
  redirect_uris: masters.map((master) => `https://${master}:4511/ui/login/oidc/callback`),
};
const provider = new library.default(`https://${address}`, {
  clients: [client],
  jwks: { keys: [signingKey.export({ format: "jwk" })] },
  cookies: { keys: [randomUUID()] },
  claims: { openid: ["sub", "groups"] },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, groups: ["operators"] }) }),
});
createServer(tls, provider.callback()).listen(443, address);

// Appends a returner's batch to a file. A master may be killed in the middle of its request.
async function saveBatch(request, response) {
  try {
    appendFileSync("out/posted", `${await text(request)}\n`);
  } catch {
    response.statusCode = 500;
  }
  response.end();
}
createServer(tls, saveBatch).listen(8443, address);
