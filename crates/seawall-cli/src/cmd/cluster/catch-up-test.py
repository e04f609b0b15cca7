"""Runs catch-up.py, whose text is the first argument, against mock servers."""

import sys
from pathlib import Path
from unittest.mock import Mock

driver = Mock(Error=ConnectionError)
driver.extensions.make_dsn = lambda **options: " ".join(f"{key}={value}" for key, value in options.items())
sys.modules.update(psycopg2=driver, yaml=Mock())
script = {"__name__": "catch_up"}
exec(sys.argv[1], script)

POSTGRES = {
    "listen": "*:5432",
    "data_dir": ".",
    "bin_dir": ".",
    "parameters": {"unix_socket_directories": "local"},
    "authentication": {"replication": {"username": "replicator", "password": "secret"}},
}


def connect(host, **_):
    if host not in positions:
        raise ConnectionError
    cursor = Mock(fetchone=lambda: (*positions[host].pop(0), None))
    return Mock(cursor=lambda: cursor)


driver.connect = connect
for other, is_followed in [
    (("a", 1, "0/10"), True),
    (("a", 1, "0/F"), False),
    (("a", 1, "0/E"), False),
    (("a", 2, "0/10"), False),
    (("b", 1, "0/10"), False),
]:
    positions = {"local": [("a", 1, lsn) for lsn in ["0/F", "0/F", "0/10"]], "other": [other]}
    script["subprocess"] = Mock()
    Path("postgresql.conf").write_text("")
    script["catch_up"](POSTGRES, [{"name": host, "host": host, "port": 5432} for host in ["down", "other"]])

    settings = Path("postgresql.conf").read_text()
    has_waited = not positions["local"]
    assert ["host=other" in settings, script["subprocess"].run.called, has_waited] == [is_followed] * 3, other
    assert "secret" not in settings
