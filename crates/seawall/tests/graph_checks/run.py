"""`cargo xtask verify graph`. Arguments select checks."""

import sys

from . import clients, scale

CHECKS = {"go-redis": clients.go_redis, "jedis": clients.jedis, "cascade": scale.cascade, "lookup": scale.lookup}

if __name__ == "__main__":
    for name in sys.argv[1:] or CHECKS:
        CHECKS[name]()
        print(f"{name}: ok", flush=True)
