"""Hashes and signatures."""

import base64
import hashlib
import hmac
import secrets
import uuid


def content_hashes() -> object:
    return [hashlib.new(name, b"order:42").hexdigest() for name in ("md5", "sha1", "sha256", "sha512")]


def newer_hashes() -> object:
    return [hashlib.sha3_256(b"x").hexdigest(), hashlib.blake2b(b"x", digest_size=8, key=b"k").hexdigest()]


def verify_webhook() -> object:
    signature = hmac.new(b"whsec_1", b'1700000000.{"id":1}', hashlib.sha256).hexdigest()
    return [signature, hmac.compare_digest(signature, "0" * 64)]


def one_time_code() -> object:
    mac = hmac.digest(base64.b32decode("JBSWY3DPEHPK3PXP"), (56666666).to_bytes(8, "big"), "sha1")
    return (int.from_bytes(mac[mac[-1] & 15 :][:4], "big") & 0x7FFFFFFF) % 10**6


def derive_key() -> object:
    return hashlib.pbkdf2_hmac("sha256", b"password", b"salt", 100).hex()


def hash_password() -> object:
    return hashlib.scrypt(b"password", salt=b"salt", n=16, r=8, p=1).hex()


def stable_ids() -> object:
    return [str(uuid.uuid5(uuid.NAMESPACE_URL, "https://example.com/1")), uuid.UUID(int=7).hex]


def token_shapes() -> object:
    return [len(secrets.token_urlsafe(24)), uuid.uuid4().version, uuid.uuid1().version]
