"""Proves to the serving worker that a handshake has passed the HTTP middleware at the port of another worker.

That middleware may have used up the credentials, so the copy of such a handshake can fail although the client is right.
The proof stays in the stored request, but excuses a refusal only while the client is new.
"""

import hmac
from urllib.parse import quote, unquote

HEADER = "flotilla-passed"
# Counts only beside a valid proof. The web server may have taken the scheme from a proxy that the nodes do not trust.
SCHEME_HEADER = "flotilla-scheme"
# Marks a request that is not a GET. Its copy skips the middleware, which adds its headers at the port.
ENGINE_ONLY_HEADER = "flotilla-engine-only"


def engine_only_mark(secret: str) -> str:
    return hmac.digest(secret.encode(), ENGINE_ONLY_HEADER.encode(), "sha256").hex()


def is_engine_only(headers: dict[str, str], secret: str) -> bool:
    mark = headers.get(ENGINE_ONLY_HEADER, "")
    return bool(secret) and mark.isascii() and hmac.compare_digest(mark, engine_only_mark(secret))


def proof_for(user: object, secret: str) -> str:
    """`user` is WSGI's `REMOTE_USER`."""
    name = quote(user, safe="", errors="replace") if isinstance(user, str) else ""
    return f"{hmac.digest(secret.encode(), f'{HEADER}:{name}'.encode(), 'sha256').hex()}:{name}"


def proven_keys(headers: dict[str, str], secret: str) -> dict[str, str] | None:
    """Returns keys for the `environ`, or `None` without a valid proof."""
    proof = headers.get(HEADER, "")
    user = unquote(proof.partition(":")[2])
    if not (secret and proof.isascii() and hmac.compare_digest(proof, proof_for(user, secret))):
        return None
    return {"REMOTE_USER": user} if user else {}
