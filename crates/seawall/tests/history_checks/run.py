"""The part of `cargo xtask verify history` that compares two servers or restarts the node. Arguments select checks."""

import sys

from . import costs, databases, durability, seeded

CHECKS = {
    "durability": durability.commit_log,
    "sqlite": seeded.on_sqlite,
    "postgres": seeded.on_postgres,
    "send": costs.send,
    "scale": costs.scale,
}

if __name__ == "__main__":
    with databases.cassandra() as node:
        for name in sys.argv[1:] or CHECKS:
            CHECKS[name](node)
            print(f"{name}: ok", flush=True)
