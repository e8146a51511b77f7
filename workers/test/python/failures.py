"""Prints each error of a `connect` handler that gets the wrong outcome."""

import errno
import http.client
import sqlite3
from types import SimpleNamespace
from urllib.error import HTTPError, URLError

from itsdangerous import SignatureExpired
from starlette.exceptions import HTTPException
from werkzeug.exceptions import ServiceUnavailable, Unauthorized

from flotilla_worker import ClusterError
from flotilla_worker.sockets.failures import should_retry


def like(module, *names, **attributes):
    """An error of a library that is not installed. `names` begins with the base class."""
    kind = Exception
    for name in names:
        kind = type(name, (kind,), {"__module__": module, **attributes})
    return kind()


def during(cause, error):
    error.__context__ = cause
    return error


def caused(cause, error):
    error.__cause__ = cause
    return error


def simplejwt(cause):
    backend = caused(cause, like("rest_framework_simplejwt.exceptions", "TokenBackendError"))
    return caused(backend, like("rest_framework_simplejwt.exceptions", "TokenError"))


BAD_TOKEN = like("jwt.exceptions", "PyJWTError", "InvalidTokenError", "DecodeError")
REFUSED = [
    BAD_TOKEN,
    SignatureExpired("old"),
    Unauthorized(),
    HTTPException(403),
    HTTPError("", 401, "", {}, None),
    PermissionError("guests only read"),
    KeyError("user"),
    ClusterError("", "BadTarget"),
    like("shop.models", "ObjectDoesNotExist", "DoesNotExist"),
    like("sqlalchemy.exc", "InvalidRequestError", "NoResultFound"),
    like("httpx", "HTTPStatusError", response=SimpleNamespace(status_code=401)),
    during(BAD_TOKEN, RuntimeError()),
    simplejwt(BAD_TOKEN),
    during(simplejwt(BAD_TOKEN), ValueError()),
    during(FileNotFoundError(), ValueError()),
    ExceptionGroup("", [KeyError()]),
]
RETRIED = [
    RuntimeError(),
    ServiceUnavailable(),
    HTTPException(429),
    URLError("no route"),
    http.client.IncompleteRead(b""),
    sqlite3.OperationalError(),
    PermissionError(errno.EACCES, "a file"),
    ClusterError("", "NoQuorum"),
    like("jwt.exceptions", "PyJWTError", "PyJWKClientConnectionError"),
    like("asyncpg.exceptions", "PostgresError", "InvalidPasswordError"),
    like("shop", "AuthError", "AuthServiceUnavailable"),
    during(ConnectionResetError(), Unauthorized()),
    during(KeyError(), RuntimeError()),
    simplejwt(like("jwt.exceptions", "PyJWTError", "PyJWKClientConnectionError")),
    caused(BAD_TOKEN, ConnectionError()),
    caused(like("auth", "AuthApiError"), like("shop", "ServiceUnavailable")),
    caused(PermissionError("x"), like("shop", "AuthServiceError")),
    caused(BAD_TOKEN, like("shop", "BackendError")),
    caused(BAD_TOKEN, ServiceUnavailable()),
    during(BAD_TOKEN, sqlite3.OperationalError()),
    caused(like("asyncpg.exceptions", "InvalidPasswordError"), like("shop", "BackendError")),
    ExceptionGroup("", [KeyError(), TimeoutError()]),
]

for error in REFUSED + RETRIED:
    if should_retry(error) != (error in RETRIED):
        print(repr(error))
