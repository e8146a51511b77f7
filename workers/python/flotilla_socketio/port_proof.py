"""Proves to the serving worker that a handshake has passed the HTTP middleware at the port of another worker.

That middleware may have used up the credentials, so the copy of such a handshake can fail although the client is right.
"""

import hmac
from urllib.parse import quote, unquote

HEADER = "flotilla-passed"
# Counts only beside a valid proof. The web server may have taken the scheme from a proxy that the nodes do not trust.
SCHEME_HEADER = "flotilla-scheme"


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
