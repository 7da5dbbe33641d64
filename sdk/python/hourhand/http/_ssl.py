"""Stands in for `ssl` in a module, so that HTTP clients can be imported and set up. The runner does all TLS."""

from enum import IntEnum
from typing import Any, NoReturn

from .. import _host

NO_CLIENT_CERTIFICATE = (
    "a handler cannot load a client certificate. Let the runner present it, with a line in the manifest such as "
    'secrets.shop = { to = "https://api.example.com", certificate = true }'
)

# urllib3 warns of any other name, and refuses an older version.
OPENSSL_VERSION = "OpenSSL 3.0.0 (a stand-in: the runner does TLS)"
OPENSSL_VERSION_INFO = (3, 0, 0, 0, 0)
HAS_SNI = True

VerifyMode = IntEnum("VerifyMode", ["CERT_NONE", "CERT_OPTIONAL", "CERT_REQUIRED"], start=0)
TLSVersion = IntEnum("TLSVersion", ["MINIMUM_SUPPORTED", "TLSv1", "TLSv1_1", "TLSv1_2", "TLSv1_3", "MAXIMUM_SUPPORTED"])
Purpose = IntEnum("Purpose", ["SERVER_AUTH", "CLIENT_AUTH"])
CERT_NONE, CERT_OPTIONAL, CERT_REQUIRED = VerifyMode


class SSLError(OSError): ...


class SSLCertVerificationError(SSLError, ValueError): ...


class SSLEOFError(SSLError): ...


class SSLSyscallError(SSLError): ...


class SSLWantReadError(SSLError): ...


class SSLWantWriteError(SSLError): ...


class SSLZeroReturnError(SSLError): ...


CertificateError = SSLCertVerificationError


class SSLSocket: ...


class SSLObject: ...


class SSLSession: ...


class MemoryBIO: ...


class SSLContext:
    """Accepts settings, which have no effect: the runner verifies every certificate by its own rules."""

    check_hostname = True
    verify_mode = CERT_REQUIRED
    options = verify_flags = 0
    post_handshake_auth = None

    def _accept(self, *_: object, **_named: object) -> None:
        pass

    __init__ = load_default_certs = load_verify_locations = set_default_verify_paths = _accept
    set_alpn_protocols = set_ciphers = _accept

    def load_cert_chain(self, *_: object, **_named: object) -> NoReturn:
        raise SSLError(_host.refusal(NO_CLIENT_CERTIFICATE))

    def wrap_socket(self, *_: object, **_named: object) -> NoReturn:
        raise SSLError(_host.refusal("a handler has no sockets: use job.http, requests, httpx or urllib.request"))

    wrap_bio = wrap_socket


create_default_context = _create_default_https_context = _create_unverified_context = SSLContext


def __getattr__(name: str) -> Any:
    if name.startswith(("HAS_", "OP_", "PROTOCOL_", "VERIFY_")):
        return 0
    raise AttributeError(f"a handler has no ssl.{name}: the runner does TLS")
