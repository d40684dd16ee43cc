// Runs oidc-provider over TLS on a free loopback port, and prints its issuer.
//
//   node oidc_provider.mjs INSTALLATION DIRECTORY
//
// DIRECTORY has certificate.pem, key.pem and client.secret. The server drops every connection until
// it reads a line with the client's redirect URI. Each such line starts a new provider with a new
// signing key, and is answered with "ready". The server exits when its input ends.
//
// Any password is accepted. The user `operator1.web.db` is in the groups `web` and `db`. A user who
// is named in FORGERIES gets an ID token with that defect.

import { createHmac, generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { createInterface } from "node:readline";

const [installation, directory] = process.argv.slice(2);
const library = await import(`${installation}/node_modules/oidc-provider/lib/index.js`);
const read = (name) => readFileSync(`${directory}/${name}`, "utf8");
const newKey = () => generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey;

// The changes to the header, the claims and the signature of an ID token, by user.
const FORGERIES = {
  "signed-again": {},
  expired: { claims: { exp: 1_000_000_000 } },
  unsigned: { header: { alg: "none" }, sign: () => Buffer.alloc(0) },
  "wrong-key": { sign: (text) => sign("sha256", text, newKey()) },
  "shared-secret": {
    header: { alg: "HS256" },
    sign: (text) => createHmac("sha256", read("client.secret")).update(text).digest(),
  },
  "wrong-audience": { claims: { aud: "wiki" } },
  "two-audiences": { claims: { aud: ["saltern", "wiki"] } },
  "wrong-party": { claims: { azp: "wiki" } },
  "wrong-issuer": { claims: { iss: "https://sso.example.org" } },
  "wrong-nonce": { claims: { nonce: "another" } },
  "no-nonce": { claims: { nonce: undefined } },
  unverified: { claims: { email_verified: false } },
};

// Returns `token` with the defect for its user, or unchanged if there is none.
function forge(token, key) {
  const decode = (part) => JSON.parse(Buffer.from(part, "base64url"));
  const encode = (part) => Buffer.from(JSON.stringify(part)).toString("base64url");
  const [header, claims] = token.split(".", 2).map(decode);
  const forgery = FORGERIES[claims.sub.split(".")[0]];
  if (!forgery) return token;

  const parts = [{ ...header, ...forgery.header }, { ...claims, ...forgery.claims }];
  const text = Buffer.from(parts.map(encode).join("."));
  const signature = forgery.sign ? forgery.sign(text) : sign("sha256", text, key);
  return `${text}.${signature.toString("base64url")}`;
}

function findAccount(_context, sub) {
  const [name, ...groups] = sub.split(".");
  const claims = { sub, groups, email: `${name}@example.org`, email_verified: true };
  return { accountId: sub, claims: () => claims };
}

// Returns the request handler of a new provider.
function startProvider(issuer, redirectUri) {
  const key = newKey();
  const client = {
    client_id: "saltern",
    client_secret: read("client.secret"),
    redirect_uris: [redirectUri],
    grant_types: ["authorization_code", "urn:ietf:params:oauth:grant-type:device_code"],
  };
  const provider = new library.default(issuer, {
    clients: [client],
    jwks: { keys: [key.export({ format: "jwk" })] },
    cookies: { keys: [randomUUID()] },
    claims: { openid: ["sub"], email: ["email", "email_verified"], groups: ["groups"] },
    conformIdTokenClaims: false,
    features: { deviceFlow: { enabled: true } },
    pkce: { required: () => true },
    findAccount,
  });

  provider.use(async (context, next) => {
    await next();
    if (context.body?.id_token) context.body.id_token = forge(context.body.id_token, key);

    // The provider's pages would load a font from the internet.
    context.set("Content-Security-Policy", "style-src 'unsafe-inline'");
  });
  return provider.callback();
}

// The library prints advice, which must not mix with the answers on standard output.
console.info = console.error;

let handle = (request) => request.socket.destroy();
const tls = { cert: read("certificate.pem"), key: read("key.pem") };
const server = createServer(tls, (request, response) => handle(request, response));
await once(server.listen(0, "127.0.0.1"), "listening");

const issuer = `https://localhost:${server.address().port}`;
console.log(issuer);
for await (const redirectUri of createInterface({ input: process.stdin })) {
  handle = startProvider(issuer, redirectUri);
  console.log("ready");
}
process.exit();
