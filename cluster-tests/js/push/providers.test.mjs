// The settings of docs/guides/identity-providers.md, with tokens and keys of each provider's shape, and the troubles of key sets.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { connect as dial } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { SignJWT } from "jose";
import { FLOTILLA, Process, path } from "../../../workers/test/lib/cluster.mjs";
import { until, within } from "../lib/until.mjs";
import { ok, open, start } from "./push.mjs";

const MANUAL = readFileSync(path("../docs/guides/identity-providers.md"), "utf8");
const BLOCKS = Object.fromEntries([...MANUAL.matchAll(/^### (.*?)$.*?^```toml\n(.*?)^```/gms)].map(([, name, block]) => [name, block]));

const SIGNING_KEY = randomUUID();

const directory = mkdtempSync(join(tmpdir(), "flotilla-providers-"));
after(() => rmSync(directory, { recursive: true }));

/** @param {string} text @returns {string} the path of a new file with this text */
function file(text) {
  const name = join(directory, randomUUID());
  writeFileSync(name, text);
  return name;
}

const RSA = generateKeyPairSync("rsa", { modulusLength: 2048 });
const P256 = generateKeyPairSync("ec", { namedCurve: "P-256" });
const jwk = ({ publicKey }, more) => ({ ...publicKey.export({ format: "jwk" }), kid: "k1", ...more });
const RS256 = jwk(RSA, { alg: "RS256", use: "sig" });

/** @returns {Promise<string>} a token that lasts an hour. Its `iat` is now, unless the claims have one */
function sign(claims, key = RSA.privateKey, header = {}) {
  return new SignJWT(claims).setIssuedAt(claims.iat).setExpirationTime("1h").setProtectedHeader({ alg: "RS256", kid: "k1", typ: "JWT", ...header }).sign(key);
}

/** @returns {Promise<number>} the port of a server that ends with the test */
async function listen(t, server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return server.address().port;
}

const serving = (keys) => (_request, response) => response.end(JSON.stringify({ keys }));

/** Runs `flotilla token check`. Resolves to its exit code and all its output. */
async function check(settings, token, env = {}) {
  const command = new Process(FLOTILLA, ["token", "check", "--config", file(settings), await token], env);
  return { code: await within("the command", command.ended), output: command.output };
}

const settingsFor = (jwks, more = "") => `[auth]\nnamespaces = ["/"]\njwks = "${jwks}"\nissuer = "login"\naudience = "shop"\n${more}`;
const SHOP = { iss: "login", aud: "shop", sub: "7" };

const GROUPS = Array.from({ length: 200 }, () => randomUUID());
const COGNITO = { sub: "c0", iss: "https://cognito-idp.eu-west-1.amazonaws.com/eu-west-1_Example", "cognito:groups": ["staff"], auth_time: 1 };

/** Each token of `valid` gives the `session` and the `rooms`. Each change of `wrong` gets the first token refused. */
const PROVIDERS = {
  Auth0: {
    keys: [{ ...RS256, x5t: "AAAA", x5c: ["AAAA"] }],
    valid: [{ iss: "https://example.eu.auth0.com/", sub: "auth0|64f1", aud: ["https://api.example.com", "https://example.eu.auth0.com/userinfo"], azp: "web", scope: "openid", org_id: "org_7", "https://example.com/roles": ["editor"] }],
    session: { user: "auth0|64f1", org_id: "org_7" },
    rooms: ["org:org_7", "role:editor"],
    wrong: [{ aud: "web" }],
  },
  "Amazon Cognito": {
    keys: [{ ...RS256, kid: "other+key/=" }, RS256],
    valid: [{ ...COGNITO, token_use: "access", client_id: "web-client-id" }, { ...COGNITO, token_use: "id", aud: "mobile-client-id" }],
    session: { user: "c0" },
    rooms: ["group:staff"],
    wrong: [{ client_id: "another-client" }, { client_id: undefined }],
  },
  Clerk: {
    valid: [{ iss: "https://clerk.example.com", sub: "user_2a", azp: "https://app.example.com", sid: "sess_1", v: 2, sts: "active", fva: [0, -1], o: { id: "org_1", rol: "admin" } }],
    session: { user: "user_2a", org: "org_1", role: "admin" },
    rooms: ["org:org_1"],
    wrong: [{ azp: "https://other.example.com" }, { sts: "pending" }],
  },
  "Microsoft Entra ID": {
    keys: [jwk(RSA, { use: "sig", x5t: "k1", x5c: ["AAAA"], issuer: "https://login.microsoftonline.com/{tenantid}/v2.0" })],
    valid: [{ iss: "https://login.microsoftonline.com/TENANT-2/v2.0", aud: "API-CLIENT-ID", sub: "pairwise", oid: "0b1e", tid: "TENANT-2", groups: GROUPS, roles: ["Read"], ver: "2.0" }],
    session: { user: "0b1e", tenant: "TENANT-2" },
    rooms: [...GROUPS.map((group) => `group:${group}`), "role:TENANT-2:Read"],
    wrong: [{ iss: "https://login.microsoftonline.com/TENANT-3/v2.0" }],
    backdated: 300,
  },
  Firebase: {
    valid: [{ iss: "https://securetoken.google.com/example-project", aud: "example-project", sub: "f1", user_id: "f1", firebase: { identities: {}, sign_in_provider: "password" } }],
    session: { user: "f1", provider: "password" },
    wrong: [{ aud: "another-project" }],
  },
  Google: {
    valid: [["accounts.google.com", "web"], ["https://accounts.google.com", "ios"]].map(([iss, app]) => ({ iss, aud: `1234-${app}.apps.googleusercontent.com`, sub: "110169484474386276334", hd: "example.com", email: "a@example.com" })),
    session: { user: "110169484474386276334", email: "a@example.com" },
    wrong: [{ hd: undefined }],
  },
  Keycloak: {
    keys: [jwk(RSA, { kid: "k2", alg: "RSA-OAEP", use: "enc" }), RS256],
    valid: [{ iss: "https://login.example.com/realms/shop", aud: "account", azp: "web-app", typ: "Bearer", sub: "k0", realm_access: { roles: ["buyer"] }, groups: ["/north/sales"] }],
    session: { user: "k0" },
    rooms: ["role:buyer", "group:/north/sales"],
    wrong: [{ azp: "admin-cli" }, { typ: "ID" }],
  },
  Supabase: {
    keys: [jwk(P256, { alg: "ES256", key_ops: ["verify"], ext: true })],
    signer: [P256.privateKey, { alg: "ES256" }],
    valid: [{ iss: "https://example.supabase.co/auth/v1", aud: "authenticated", sub: "s1", role: "authenticated", session_id: "1", app_metadata: { team: 4 }, user_metadata: { team: 5 } }],
    session: { user: "s1", team: 4 },
    mayJoin: "doc:4:plan",
    wrong: [{ aud: undefined, role: "anon" }],
  },
  "Django simplejwt": {
    signer: [Buffer.from(SIGNING_KEY), { alg: "HS256", kid: undefined }],
    valid: [7, "7"].map((id) => ({ token_type: "access", jti: "9c", user_id: id })),
    session: { user: "7" },
    wrong: [{ token_type: "refresh" }],
  },
};

test("each block of the manual has a look-alike", () => assert.deepEqual(Object.keys(BLOCKS), Object.keys(PROVIDERS)));

for (const [name, { keys = [RS256], signer = [], valid, wrong, session, rooms = [], mayJoin, backdated }] of Object.entries(PROVIDERS)) {
  test(`a user of ${name} gets in with the settings of the manual`, async (t) => {
    const port = await listen(t, http.createServer(serving(keys)));
    const block = BLOCKS[name].replace("signing-key", file(SIGNING_KEY));
    const config = file(block.replace(/^jwks = "https:\/\/[^/]*/m, `jwks = "http://127.0.0.1:${port}`));
    const ports = ["listen", "admin", "push"].flatMap((section) => ["--set", `${section}.address=127.0.0.1:0`]);
    const data = join(directory, randomUUID());
    const node = new Process(FLOTILLA, ["--config", config, "--apps", "push", "--data-dir", data, "--durability", "memory", ...ports]);
    t.after(() => node.stop("SIGKILL"));
    node.addresses = await node.until("the addresses", () => Promise.resolve().then(() => JSON.parse(readFileSync(join(data, "addresses.json"), "utf8"))).catch(() => {}));
    const url = `http://${node.addresses.listen}`;
    for (const claims of valid) {
      const client = open(t, url, { token: await sign(claims, ...signer) });
      await until("the connection", () => client.connected, () => client.refusals);
      const [socket] = (await ok(node, "sockets", { to: { rooms: [client.id] } })).sockets;
      assert.deepEqual([socket.session, socket.rooms], [session, [`user:${session.user}`, ...rooms]]);
      if (mayJoin) assert.equal(await within("an ack", client.emitWithAck("join", mayJoin)), undefined);
    }
    for (const change of wrong) {
      const client = open(t, url, { token: await sign({ ...valid[0], ...change }, ...signer) });
      await until("the refusal", () => !client.active);
      assert.equal(client.refusals.at(-1).data.code, "BadToken");
    }
    if (!backdated) return;
    const logIn = () => sign({ ...valid[0], iat: Math.floor(Date.now() / 1000) - backdated });
    const token = await logIn();
    await ok(node, "revoke", { sub: session.user });
    const [revoked, fresh] = [open(t, url, { token }), open(t, url, { token: await logIn() })];
    await until("the new login alone", () => fresh.connected && !revoked.active, () => fresh.refusals);
    assert.equal(revoked.refusals.at(-1).data.code, "TokenRevoked");
  });
}

test("token check says what a token gives, or why it is refused", async () => {
  const [ed, p384, p521] = [generateKeyPairSync("ed25519"), ...["P-384", "P-521"].map((namedCurve) => generateKeyPairSync("ec", { namedCurve }))];
  const padded = Buffer.concat([Buffer.of(0), Buffer.from(RS256.n, "base64url")]).toString("base64");
  const keys = [jwk(RSA, { n: padded }), jwk(ed, { kid: "ed" }), jwk(p384, { kid: "p384" }), jwk(p521, { kid: "p521" }), jwk(RSA, { kid: "wraps", key_ops: ["encrypt"] })];
  const settings = settingsFor(file(JSON.stringify({ keys })), `rooms = ["team:{teams}"]\nsession_claims = ["plan"]`);
  // Standard output and standard error arrive in any order.
  const cases = [
    [sign({ ...SHOP, teams: ["red"] }), 0, /^(?=.*kid "p521": its crv).*user: +"7"\nsession: +\{"user":"7"\}\nrooms: +\["user:7","team:red"\].*lacks: +the claims \["plan"\]/s],
    [sign(SHOP, RSA.privateKey, { alg: "PS512" }), 0, /user:/],
    [sign(SHOP, ed.privateKey, { alg: "Ed25519", kid: "ed" }), 0, /user:/],
    [sign(SHOP, p384.privateKey, { alg: "ES384", kid: "p384" }), 0, /user:/],
    [sign(SHOP, p521.privateKey, { alg: "ES512", kid: "p521" }), 1, /BadToken.*ES512 is not supported/],
    [sign(SHOP, RSA.privateKey, { kid: "wraps" }), 1, /BadToken.*is skipped, because its use, key_ops/],
    [sign(SHOP, Buffer.alloc(32), { alg: "HS256" }), 1, /BadToken.*needs auth.secrets/],
    [sign({ ...SHOP, aud: undefined, azp: "shop" }), 1, /^(?=.*claims: [^\n]*"azp":"shop").*BadToken[^\n]*auth.claims.audience/s],
    [sign({ ...SHOP, session: "abc" }), 1, /BadToken.*auth.claims.session/],
    ["a.b.c.d.e", 1, /BadToken.*encrypted/],
  ];
  for (const [token, expectedCode, expected] of cases) {
    const { code, output } = await check(settings, token);
    assert.match(output, expected);
    assert.equal(code, expectedCode, output);
  }
});

const pem = (key, type = "spki") => key.export({ format: "pem", type });
const authWith = (key, value) => `[auth]\nnamespaces = ["/"]\n${key} = ${JSON.stringify(value)}`;

test("public keys in PEM verify tokens without iss", async () => {
  const [ed, p384] = [generateKeyPairSync("ed25519"), generateKeyPairSync("ec", { namedCurve: "P-384" })];
  const all = [RSA, P256, p384, ed].map(({ publicKey }) => pem(publicKey)).join("");
  const privateKey = pem(RSA.privateKey, "pkcs8");
  const certificate = execFileSync("openssl", ["req", "-x509", "-subj", "/CN=keys", "-key", file(privateKey)], { encoding: "utf8" });
  const by = (key, alg) => sign({ sub: "7" }, key, { alg, kid: undefined });
  const token = await by(RSA.privateKey, "RS256");
  const cases = [
    ...[[RSA, "RS256"], [P256, "ES256"], [p384, "ES384"], [ed, "EdDSA"]].map(([pair, alg]) => [all, by(pair.privateKey, alg), /^user:/]),
    [pem(RSA.publicKey, "pkcs1"), sign({ sub: "7" }), /^user:/],
    [certificate, token, /^user:/],
    [all, by(generateKeyPairSync("ed25519").privateKey, "EdDSA"), /BadToken.*fits no key/],
    [all, by(Buffer.from(all), "HS256"), /BadToken.*needs auth.secrets/],
    [all, (await sign({ sub: "7" })).slice(0, -9), /BadToken.*wrong length/],
    [privateKey, token, /auth.jwks.*-pubout/],
    [all.slice(0, 200), token, /auth.jwks.*damaged/],
    [JSON.stringify({ keys: [RS256] }), token, /auth.issuer.*is needed/],
  ];
  for (const [keys, token, expected] of cases) assert.match((await check(authWith("jwks", file(keys)), token)).output, expected);
});

test("a public key is no secret in any of its forms, but a private key is one", async () => {
  const outputFor = async (secret) => (await check(authWith("secrets", [secret]), sign({ sub: "7" }, Buffer.from(secret), { alg: "HS256" }))).output;
  const text = pem(RSA.publicKey);
  for (const secret of [text, text.replaceAll("\n", "\\n"), btoa(text), text.replace(/-----.*|\n/g, ""), JSON.stringify(RS256)]) {
    assert.match(await outputFor(secret), /auth.secrets.*contains a public key/);
  }
  assert.match(await outputFor(pem(RSA.privateKey, "pkcs8").trim()), /^user:/m);
});

test("keys load through a proxy, and a failure names its fix", async (t) => {
  const certificate = (constraints) => {
    const [key, cert] = [file(""), file("")];
    const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=keys -addext subjectAltName=IP:127.0.0.1".split(" ");
    execFileSync("openssl", [...request, "-addext", `basicConstraints=critical,${constraints}`, "-keyout", key, "-out", cert], { stdio: "pipe" });
    return { key: readFileSync(key), cert: readFileSync(cert), env: { SSL_CERT_FILE: cert } };
  };
  const [leaf, authority] = ["CA:FALSE", "CA:TRUE"].map(certificate);
  const [secure, wrong] = await Promise.all([leaf, authority].map((tls) => listen(t, https.createServer(tls, serving([RS256])))));
  const seen = [];
  const proxy = http.createServer((request, response) => {
    seen.push([request.url, request.headers["proxy-authorization"]]);
    serving([RS256])(request, response);
  });
  proxy.on("connect", (request, near) => {
    seen.push([request.url, request.headers["proxy-authorization"]]);
    const far = dial(secure, "127.0.0.1", () => near.write("HTTP/1.1 200 OK\r\n\r\n"));
    for (const [from, to] of [[near, far], [far, near]]) from.on("error", () => to.destroy()).pipe(to);
  });
  const through = `jwks_proxy = "http://ann:p%40ss@127.0.0.1:${await listen(t, proxy)}"`;
  for (const scheme of ["https", "http"]) {
    const { code, output } = await check(settingsFor(`${scheme}://127.0.0.1:${secure}/keys`, through), sign(SHOP), leaf.env);
    assert.equal(code, 0, output);
  }
  const credentials = `Basic ${btoa("ann:p@ss")}`;
  assert.deepEqual(seen, [[`127.0.0.1:${secure}`, credentials], [`http://127.0.0.1:${secure}/keys`, credentials]]);

  const { output } = await check(settingsFor(`https://127.0.0.1:${wrong}/keys`), sign(SHOP), authority.env);
  assert.match(output, /NoKeys.*CA:FALSE/);
});

test("a key set that does not load shows in the status, and is not asked for before its Retry-After", async (t) => {
  const asked = [];
  const answers = [(response) => response.writeHead(429, { "retry-after": "5" }).end(), (response) => response.writeHead(503, { "retry-after": "600" }).end()];
  const keys = [RS256, jwk(generateKeyPairSync("rsa", { modulusLength: 1024 }), { kid: "short" })];
  const provider = http.createServer((request, response) => {
    asked.push(performance.now());
    return answers.length > 0 ? answers.shift()(response) : serving(keys)(request, response);
  });
  const [node] = await start(t, 1, { "auth.jwks": `http://127.0.0.1:${await listen(t, provider)}/keys`, "auth.issuer": "login", "auth.audience": "shop" });
  const client = open(t, node.url, { token: await sign(SHOP) });
  await until("the problem", async () => /cannot load auth.jwks, and rejects all tokens.*503.*600 s/.test((await node.status()).problems));
  // A slow machine makes this time only longer.
  assert.ok(asked[1] - asked[0] >= 5000);
  const gauges = () => Promise.all(["flotilla_jwks_failing", "flotilla_jwks_keys"].map((name) => node.metric(name)));
  assert.deepEqual([await gauges(), asked.length], [[1, 0], 2]);
  node.child.kill("SIGHUP");
  await until("the client that has tried again", () => client.connected, () => client.refusals);
  assert.deepEqual([await gauges(), (await node.status()).problems], [[0, 1], []]);
  await node.until("the warning", () => /WARN.*is skipped.*"short".*2048/.test(node.output));
});
