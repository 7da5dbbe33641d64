import hashlib
from collections.abc import Callable
from typing import Any

import jwt
from hourhand import handler


def why(call: Callable[..., object], *arguments: object) -> str:
    try:
        call(*arguments)
    except Exception as error:
        return repr(error)
    return "no error"


@handler
def signatures(keys: dict[str, Any]) -> bool:
    for name, token in keys["tokens"].items():
        for key in (keys["pkcs1"], keys["pkcs8"].encode()):
            assert jwt.encode({"sub": "a"}, key, algorithm=name) == token
        for key in (keys["spki"], jwt.PyJWK({part: keys["jwk"][part] for part in ("kty", "n", "e")}, name)):
            assert jwt.decode(token, key, algorithms=[name]) == {"sub": "a"}
            assert "InvalidSignatureError" in why(jwt.decode, token.replace(".e", ".f", 1), key, [name])
    assert "2048 to 8192 bits" in why(jwt.decode, keys["tokens"]["RS256"], jwt.PyJWK(keys["short"]), ["RS256"])
    assert "no private part" in why(jwt.encode, {}, keys["spki"], "RS256")
    assert "in PEM" in why(jwt.encode, {}, "a secret", "RS256")
    assert "at most 1048576 bytes" in why(jwt.encode, {"a": "a" * 2**20}, keys["pkcs8"], "RS256")
    assert "Use RS256" in why(jwt.encode, {}, keys["pkcs8"], "ES256")
    for name, derived in keys["derived"]:
        assert hashlib.pbkdf2_hmac(name, bytearray(b"pw"), b"salt", 1000, 70).hex() == derived
    assert "one of the hashes" in why(hashlib.pbkdf2_hmac, "md5", b"", b"", 1)
    assert "Use hashlib.pbkdf2_hmac" in why(getattr, hashlib, "scrypt")
    return True


@handler(timeout="200ms")
def endless() -> bytes:
    return hashlib.pbkdf2_hmac("sha512", b"", b"", 2**31 - 1)
