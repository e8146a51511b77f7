"""Decides whether a client retries after an error in its `connect` handler.

Libraries share no base class for a failed login or a failed server, but they share the words in their class names.
"""

import contextlib
import re

from ..calls.refusals import BAD_TARGET, ClusterError

# Errors of the code, or of what a client has sent. Another attempt of that client would raise them again.
BUGS = (ArithmeticError, AssertionError, AttributeError, LookupError, NameError, TypeError, ValueError)
OUTAGE = re.compile(
    "Connect(ion)?(Error|Fail)|CannotConnect|Disconnect|Time[dD]?[oO]ut|Unavailable|Unreachable|Network|Transport|Pool"
    "|Temporar|Transient|TooMany|RateLimit|Down(Error)?$|^gaierror|^URLError"
    "|(Operational|Interface|Intervention|Server|Service|Backend|Store|Fetch)Error"
)
BAD_INPUT = re.compile("DoesNotExist$|NoResultFound|Http404|DataError|ValidationError|^InvalidId$")
BAD_LOGIN = re.compile(
    "Auth|Unauth|Login|Token|JWT|Jwt|JOSE|Jose|Signature|^BadData|Password|Credential|Permission|Forbidden|Denied"
    "|Banned|(Invalid|Unknown|NoSuch)(User|Session|ApiKey)|(User|Session)(NotFound|Expired)"
)
# If these packages report a failed login, it is that of the application at its database.
DRIVERS = re.compile(
    r"(aio|async|py)?(pg|psycopg|mysql|mariadb|mongo|redis|valkey|sqlalchemy|cassandra|neo4j|couchbase|elastic"
    r"|opensearch|boto|azure|pika|amqp|rmq|kafka|nats)"
)


def is_temporary_status(status: int) -> bool:
    return status >= 500 or status in (408, 429)


def should_retry(error: BaseException) -> bool:
    """An unknown error counts as temporary, because a refused client stays offline after the failure has ended."""
    chain = with_causes(error)
    if any(map(is_temporary, chain)):
        return True
    if isinstance(error, BaseExceptionGroup):
        return all(map(should_retry, error.exceptions))
    # A `KeyError` among the causes can be a miss in a cache.
    telling = [error, *(cause for cause in chain if not isinstance(cause, BUGS))]
    return all(is_temporary(cause) is None for cause in telling)


def advice(retries: bool, refusal: str) -> str:
    """For the log. `refusal` is the class by which the package's handlers refuse a client."""
    if retries:
        return f"The client retries. To reject it, raise {refusal}"
    return "The error counts as a refusal"


def with_causes(error: BaseException) -> list[BaseException]:
    """The errors that a traceback would show."""
    chain = [error]
    for known in chain:
        cause = known.__cause__ if known.__suppress_context__ else known.__context__
        members = known.exceptions if isinstance(known, BaseExceptionGroup) else ()
        chain.extend(new for new in (cause, *members) if new is not None and id(new) not in map(id, chain))
    return chain


def is_temporary(error: BaseException) -> bool | None:
    """Returns `None` if this error alone does not tell."""
    if isinstance(error, ClusterError):
        return error.code != BAD_TARGET
    if isinstance(error, BUGS):
        return False
    if not is_own_login(error) and (status := http_status(error)):
        return is_temporary_status(status)
    if has_name(error, OUTAGE):
        return not (is_ambiguous(error) and is_raised_from_failed_login(error))
    return False if has_name(error, BAD_INPUT) or is_failed_login(error) else None


def has_name(error: BaseException, words: re.Pattern[str]) -> bool:
    return any(words.search(kind.__name__) for kind in type(error).__mro__)


def is_ambiguous(error: BaseException) -> bool:
    """The backend of a login can be a server or a mere algorithm, as for simplejwt's `TokenBackendError`."""
    outages = {match[0] for kind in type(error).__mro__ for match in OUTAGE.finditer(kind.__name__)}
    return outages == {"BackendError"} and has_name(error, BAD_LOGIN)


def is_own_login(error: BaseException) -> bool:
    """With a number, a `PermissionError` comes from the system."""
    return bool(DRIVERS.match(type(error).__module__) or (isinstance(error, OSError) and error.errno))


def is_failed_login(error: BaseException) -> bool:
    return has_name(error, BAD_LOGIN) and not has_name(error, OUTAGE) and not is_own_login(error)


def is_raised_from_failed_login(error: BaseException) -> bool:
    """Only `raise ... from` counts. An outage can also happen while a handler deals with a failed login."""
    chain = [error]
    while (cause := chain[-1].__cause__) is not None and id(cause) not in map(id, chain):
        chain.append(cause)
    return any(map(is_failed_login, chain[1:]))


def http_status(error: BaseException) -> int | None:
    """Web frameworks keep it in the error, and some HTTP clients in the error's response."""
    for name in ("status_code", "status", "code"):
        # A property can raise anything.
        with contextlib.suppress(Exception):
            status = getattr(error, name, None) or getattr(getattr(error, "response", None), name)
            if isinstance(status, int) and 400 <= status < 600:
                return status
    return None
