"""What CPython and PyJWT take from OpenSSL, which the engine lacks. The runner computes it."""

import binascii
import json
import sys
from typing import Any, NoReturn

from .refusal_log import refusal_log
from .refusals import check

HOST: Any = sys.modules.get("wit_world.imports.crypto")
# The identifier of the algorithm in PKCS #8 and in public keys.
RSA = bytes.fromhex("06092a864886f70d0101010500")
NUMBERS = ("n", "e", "d", "p", "q", "dp", "dq", "qi")
# In DER, a greater length counts the bytes of the real one.
LONG_FORM = 0x80


def _call(kind: type[Exception], function: Any, *arguments: object) -> Any:
    try:
        return function(*arguments)
    except HOST.Err as error:
        raise kind(error.value) from None


def of_hashlib(hashlib: Any) -> list[Any]:
    def pbkdf2_hmac(hash_name: str, password: bytes, salt: bytes, iterations: int, dklen: int | None = None) -> bytes:
        digest = hashlib.new(hash_name)
        length = digest.digest_size if dklen is None else dklen
        if not 0 < iterations < 2**31 or length < 1:
            raise ValueError(f"expected 1 to 2^31 - 1 iterations and a dklen above 0, got {iterations} and {length}")
        key = b""
        while len(key) < length:
            numbered = b"".join([salt, (len(key) // digest.digest_size + 1).to_bytes(4, "big")])
            key += _call(ValueError, HOST.pbkdf2_block, digest.name, b"".join([password]), numbered, iterations)
        return key[:length]

    def missing(name: str) -> NoReturn:
        raise AttributeError(check(f"hashlib.{name}") or f"module 'hashlib' has no attribute {name!r}")

    hashlib.pbkdf2_hmac, hashlib.__getattr__ = pbkdf2_hmac, missing
    return []


def _split(der: bytes) -> tuple[bytes, bytes]:
    """The content of the first element, and the bytes after it. An element has a tag, a length and its content."""
    length, rest = der[1], der[2:]
    if length > LONG_FORM:
        digits = length - LONG_FORM
        length, rest = int.from_bytes(rest[:digits], "big"), rest[digits:]
    return rest[:length], rest[length:]


def _elements(sequence: bytes) -> list[bytes]:
    rest, _ = _split(sequence)
    found: list[bytes] = []
    while rest:
        content, rest = _split(rest)
        found.append(content)
    return found


def _numbers(pem: bytes) -> list[bytes]:
    parts = _elements(binascii.a2b_base64(pem.split(b"-----")[2]))
    if b"BEGIN RSA " not in pem:
        parts = _elements(parts[parts.index(RSA) + 1].lstrip(b"\0"))
    # A private key begins with its version.
    return [part.lstrip(b"\0") for part in parts[-len(NUMBERS) :]]


def of_jwt(jwt: Any) -> list[Any]:
    """A key is the list of its numbers."""

    class RSAAlgorithm(jwt.Algorithm):
        def __init__(self, name: str) -> None:
            self.name, self.hash_alg = name, getattr(jwt.hashlib, name)

        def prepare_key(self, key: list[bytes] | str | bytes) -> list[bytes]:
            try:
                return key if isinstance(key, list) else _numbers(jwt.force_bytes(key))
            except (IndexError, ValueError):
                raise jwt.InvalidKeyError("expected an RSA key in PEM, without a password") from None

        def sign(self, msg: bytes, key: list[bytes]) -> bytes:
            return _call(jwt.InvalidKeyError, HOST.rsa_sign, self.name, key, msg)

        def verify(self, msg: bytes, key: list[bytes], sig: bytes) -> bool:
            return _call(jwt.InvalidKeyError, HOST.rsa_verify, self.name, key, msg, sig)

        @staticmethod
        def from_jwk(jwk: Any) -> list[bytes]:
            parts = json.loads(jwk) if isinstance(jwk, str) else jwk
            return [jwt.base64url_decode(parts[name]).lstrip(b"\0") for name in NUMBERS if name in parts]

        @staticmethod
        def to_jwk(*_: object, **__: object) -> NoReturn:
            raise NotImplementedError("to_jwk needs the package cryptography: convert the key outside of the job")

    class Algorithms(dict[str, object]):
        def __missing__(self, name: str) -> NoReturn:
            reason = f"{name} needs the C extension of cryptography, which the sandbox lacks. Use RS256 or HS256"
            if name in lacking:
                raise jwt.InvalidKeyError(refusal_log.add(reason))
            raise KeyError(reason)

    known = jwt.get_default_algorithms() | {f"RS{bits}": RSAAlgorithm(f"sha{bits}") for bits in (256, 384, 512)}
    lacking = jwt.requires_cryptography
    jwt.RSAAlgorithm = RSAAlgorithm
    return [(jwt, "get_default_algorithms", lambda: Algorithms(known)), (jwt, "requires_cryptography", ())]


PATCHES = {"hashlib": of_hashlib, "jwt.algorithms": of_jwt}
