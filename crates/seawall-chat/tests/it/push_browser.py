"""Plays a push service and a browser: verifies each request's VAPID token, and prints its claims and payload.

The arguments are pairs of an Authorization header and a body in base64url. The keys are those of RFC 8291's example.
"""

import base64
import json
import sys

import http_ece
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, utils


def decode(text):
    return base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))


def number(data):
    return int.from_bytes(data, "big")


PRIVATE_KEY = ec.derive_private_key(number(decode("q1dXpw3UpT5VOmu_cf_v6ih07Aems3njxI-JWgLcM94")), ec.SECP256R1())
AUTH = decode("BTBZMqHH6r4Tts7J_aSIgg")

for authorization, body in zip(sys.argv[1::2], sys.argv[2::2], strict=True):
    token, key = authorization.removeprefix("vapid t=").split(", k=")
    header, claims, signature = token.split(".")
    assert json.loads(decode(header))["alg"] == "ES256"
    der = utils.encode_dss_signature(number(decode(signature)[:32]), number(decode(signature)[32:]))
    public_key = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), decode(key))
    public_key.verify(der, f"{header}.{claims}".encode(), ec.ECDSA(hashes.SHA256()))
    payload = http_ece.decrypt(decode(body), private_key=PRIVATE_KEY, auth_secret=AUTH, version="aes128gcm")
    print(json.dumps({"key": key, "claims": json.loads(decode(claims)), **json.loads(payload)}))
