"""A client at the application's port cannot choose the last address in `X-Forwarded-For`."""

import pytest

from flotilla_socketio.handshakes.proxy import ClientPort, forwarded_headers


def headers_for(**environ: str) -> dict[str, str]:
    return dict(forwarded_headers({"wsgi.url_scheme": "http", "REMOTE_ADDR": "10.0.0.7", **environ}, "secret"))


@pytest.mark.parametrize(
    ("peer", "sent", "expected"),
    [
        ("10.0.0.7", "10.9.9.9", "10.9.9.9, 10.0.0.7"),
        ("10.0.0.7", "10.9.9.9\x01", "10.0.0.7"),
        ("", "10.9.9.9", "10.9.9.9, 127.0.0.1"),
        ("fe80::7%eth0", "", "fe80::7"),
        ("10.0.0.7, 127.0.0.1", "", "0.0.0.0"),
    ],
)
def test_the_peer_is_the_last_address(peer: str, sent: str, expected: str) -> None:
    assert headers_for(REMOTE_ADDR=peer, HTTP_X_FORWARDED_FOR=sent)["x-forwarded-for"] == expected


def test_the_scheme_of_a_balancer_stays_and_is_marked_as_foreign() -> None:
    headers = headers_for(HTTP_X_FORWARDED_PROTO="https")
    assert headers["x-forwarded-proto"] == headers["flotilla-original-x-forwarded-proto"] == "https"
    assert headers_for()["x-forwarded-proto"] == "http"


def test_only_a_kept_handshake_has_the_proof_of_the_port() -> None:
    port = ClientPort("127.0.0.1", 1, False, "/socket.io", "secret", "link")
    environ = {"REQUEST_METHOD": "GET", "wsgi.url_scheme": "http", "HTTP_FLOTILLA_PASSED": "forged"}
    assert ["flotilla-passed" in dict(port.headers(environ, token)) for token in (None, "token")] == [False, True]
    assert "flotilla-passed" not in dict(port.headers(environ | {"REQUEST_METHOD": "OPTIONS"}, "token"))


def test_a_client_cannot_send_the_headers_of_flotilla() -> None:
    headers = headers_for(
        HTTP_FLOTILLA_PROXY="a",
        HTTP_FLOTILLA_HOPS="1",
        HTTP_FLOTILLA_ORIGINAL_X_FORWARDED_FOR="b",
        HTTP_FLOTILLA_KEPT="c",
        HTTP_FLOTILLA_SCHEME="https",
    )
    assert {name for name in headers if name.startswith("flotilla")} == {
        "flotilla-proxy",
        "flotilla-scheme",
    }
    assert (headers["flotilla-proxy"], headers["flotilla-scheme"]) == ("secret", "http")
