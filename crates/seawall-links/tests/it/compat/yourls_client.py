"""The `yourls` package against the links of `Fixture`. Arguments: the server's URL and a key."""

import sys
from unittest import TestCase
from xml.etree import ElementTree

import requests
from yourls import (
    DBStats,
    YOURLSClient,
    YOURLSHTTPError,
    YOURLSNoLoopError,
    YOURLSNoURLError,
)

url = f"{sys.argv[1]}/yourls-api.php"
key = sys.argv[2]
client = YOURLSClient(url, signature=key)

assert client.db_stats() == DBStats(total_clicks=5, total_links=3)
assert client.expand("spring") == "https://example.org/spring"
assert client.url_stats("https://brand.example/autumn").clicks == 2
assert [link.clicks for link in client.stats("top", 2)[0]] == [3, 2]
assert [link.clicks for link in client.stats("bottom", 2, start=1)[0]] == [2, 3]

created = client.shorten("https://example.org/new", keyword="new", title="<A & B>")
assert (created.shorturl, created.title) == ("https://go.example/new", "<A & B>")
assert YOURLSClient(url, username="any", password=key).shorten("https://example.org/new") == created

for error, status, call in [
    (YOURLSNoURLError, 400, lambda: client.shorten("")),
    (YOURLSNoLoopError, 400, lambda: client.shorten(created.shorturl)),
    (YOURLSHTTPError, 400, lambda: client.shorten("https://example.org/other", keyword="new")),
    (YOURLSHTTPError, 404, lambda: client.expand("https://example.org/spring")),
    (YOURLSHTTPError, 403, YOURLSClient(url, signature="wrong").db_stats),
]:
    with TestCase().assertRaises(error) as caught:
        call()
    assert caught.exception.response.status_code == status
assert client.db_stats().total_links == 4

# As PHP's curl sends it: a multipart form, and the default format.
fields = {"action": (None, "expand"), "shorturl": (None, "new"), "signature": (None, key)}
assert ElementTree.fromstring(requests.post(url, files=fields, timeout=60).content).findtext("title") == "<A & B>"

for number in range(7):
    client.shorten(f"https://example.org/{number}")
ranking = requests.post(url, {"action": "stats", "limit": 11, "format": "json", "signature": key}, timeout=60).json()
assert list(ranking["links"]) == [f"link_{rank}" for rank in range(1, 12)]
