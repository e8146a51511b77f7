// Signs tokens as a backend does.

import { createHmac } from "node:crypto";

/** Returns a JWT with HS256. A token without `exp` in its claims is valid for `seconds`. */
export function signToken(secret, claims, seconds = 3600) {
  const parts = [
    { alg: "HS256", typ: "JWT" },
    { exp: Math.floor(Date.now() / 1000) + seconds, ...claims },
  ];
  const signed = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
  return `${signed}.${createHmac("sha256", secret).update(signed).digest("base64url")}`;
}
