"""Gives Patroni a clock that does not jump. `seawall cluster apply` installs this file.

Patroni times its loop with `time.time()`. After a step back by an hour it sleeps for an hour, in
which it neither renews its lease nor stops its primary. Log lines keep the wall clock.
"""

import sys
import time

_wall = time.time
_offset = _wall() - time.monotonic()


def _time() -> float:
    module: str = sys._getframe(1).f_globals.get("__name__", "")
    if module.partition(".")[0] == "patroni":
        return _offset + time.monotonic()
    return _wall()


time.time = _time
