"""Corrects faults of Patroni. `seawall cluster apply` installs this file.

Patroni times its loop with `time.time()`. After a step back by an hour it sleeps for an hour, in
which it neither renews its lease nor stops its primary. Log lines keep the wall clock.

A primary that has lost the registry stops, which takes long if the WAL archive is away too. If it
reaches the standbys meanwhile, it claims in failsafe mode that it still leads, and they hold no
election for another lease period. If it reaches the registry, it renews its lease until it has
stopped, started and been promoted again. Until then nobody writes.

Standbys honour a claim in failsafe mode for a lease period, even if its sender has stepped down
since. A switchover soon after an outage of the registry would leave no primary for that long.

A primary that was frozen takes a free lease even if another has been promoted meanwhile. The others
would be rewound to it, and lose acknowledged commits.

A server empties the key `sync` before its promotion. If that then fails on a full disk, no other
server may be promoted.

`seawall_copies` and `seawall_settings` correct further faults.
"""

import shutil
import sys
import time
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Any

# A promotion writes the first WAL segment of its timeline.
_WAL_SEGMENT_BYTES = 16 << 20

_wall = time.time
_offset = _wall() - time.monotonic()


def _time() -> float:
    module: str = sys._getframe(1).f_globals.get("__name__", "")
    if module.partition(".")[0] == "patroni":
        return _offset + time.monotonic()
    return _wall()


def _stop_waiting_when_shut_down(ha_class: Any) -> None:
    original = getattr(ha_class, "handle_long_action_in_progress", None)
    if original is None:
        return

    def handle_long_action(ha: Any) -> Any:
        postgres = ha.state_handler
        # Taken first, so that it cannot be the server that Patroni starts next.
        postmaster = postgres.state == "stopping" and postgres.is_running()
        if not (
            postmaster
            and "DCS is not accessible" in (ha._async_executor.scheduled_action or "")
            and ha.has_lock(False)
            and postgres.controldata().get("Database cluster state") == "shut down"
            and postgres.state == "stopping"
        ):
            return original(ha)

        # No commit can follow. The server waits for its archiver, or for lost clients.
        if ha.is_synchronous_mode() and ha.is_failsafe_mode():
            # A standby has every acknowledged commit, and is in the same region.
            # Patroni does the same in a switchover.
            postgres.set_role("demoted")
            ha.release_leader_key_voluntarily()
            return "released the leader lock because PostgreSQL has shut down"

        result: str = original(ha)
        if result.startswith("updated leader lock"):
            # With the lease renewed, it is promoted next, and then archives the rest.
            postmaster.signal_kill()
        return result

    ha_class.handle_long_action_in_progress = handle_long_action


def _ignore_claim_of_former_primary(failsafe_class: Any) -> None:
    original = getattr(failsafe_class, "update_cluster", None)
    if original is None:
        return

    def update_cluster(failsafe: Any, cluster: Any) -> Any:
        claim = failsafe.leader
        if claim and cluster.is_unlocked():
            # A member's key expires with its lease, so a primary that is cut off has none.
            sender = cluster.get_member(claim.name, fallback_to_leader=False)
            if sender and sender.data.get("role") in ("demoted", "replica"):
                return cluster
        return original(failsafe, cluster)

    failsafe_class.update_cluster = update_cluster


def _keep_replaced_primary_out_of_elections(ha_class: Any) -> None:
    original = ha_class.is_healthiest_node

    def is_healthiest_node(ha: Any) -> Any:
        postgres = ha.state_handler
        # A server enters the key `sync` before it is promoted.
        is_replaced = (
            ha.is_synchronous_mode()
            and not ha.is_paused()
            and ha.cluster.sync.leader not in (None, postgres.name)
            and not postgres.is_starting()
            and postgres.is_leader()
        )
        return not is_replaced and original(ha)

    ha_class.is_healthiest_node = is_healthiest_node


def _lacks_space(ha: Any) -> bool:
    """Whether this standby's promotion would fail, and another server may be promoted.

    The REST API's threads call it too, so it sends no query.
    """
    postgres = ha.state_handler
    cluster = ha.cluster
    if (
        cluster is None
        or not ha.is_synchronous_mode()
        or ha.is_paused()
        or postgres.role in ("master", "primary", "promoted")
        or {cluster.sync.leader, *cluster.sync.members} <= {None, postgres.name}
    ):
        return False
    try:
        return shutil.disk_usage(postgres.wal_dir).free < _WAL_SEGMENT_BYTES
    except OSError:
        return False


def _do_not_promote_on_full_disk(ha_class: Any) -> None:
    original_race = ha_class.is_healthiest_node
    original_enforce = ha_class.enforce_primary_role
    original_tags = ha_class.get_effective_tags

    def should_yield(ha: Any) -> bool:
        return _lacks_space(ha) and not ha.state_handler.is_leader()

    def get_effective_tags(ha: Any) -> Any:
        # The others then neither switch over to it, nor wait for it in an election.
        tags = original_tags(ha)
        return {**tags, "nofailover": True} if _lacks_space(ha) else tags

    def is_healthiest_node(ha: Any) -> Any:
        return original_race(ha) and not should_yield(ha)

    def enforce_primary_role(ha: Any, message: str, promote_message: str) -> Any:
        # A primary that has crashed keeps the lease, and starts as a standby.
        if should_yield(ha):
            ha.release_leader_key_voluntarily()
            return "released the leader lock because the disk is too full for a promotion"
        return original_enforce(ha, message, promote_message)

    ha_class.is_healthiest_node = is_healthiest_node
    ha_class.enforce_primary_role = enforce_primary_role
    ha_class.get_effective_tags = get_effective_tags


class _HaLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        # These are Patroni's internals, so other releases are left alone.
        version = import_module("patroni.version").__version__
        if not version.startswith("3.0."):
            return

        _stop_waiting_when_shut_down(module.Ha)
        _ignore_claim_of_former_primary(getattr(module, "Failsafe", None))
        _keep_replaced_primary_out_of_elections(module.Ha)
        # These use methods that differ even within 3.0.
        if version == "3.0.2":
            _do_not_promote_on_full_disk(module.Ha)
            import_module("seawall_copies").install(module)
            import_module("seawall_settings").install(module)

        original = getattr(module.Ha, "_handle_dcs_error", None)
        if original is None:
            return

        def handle_dcs_error(ha: Any) -> Any:
            # A second demotion would block the loop, which ends a slow stop once the lease is lost.
            if ha.state_handler.state == "stopping":
                return "DCS is not accessible, and PostgreSQL is already stopping"
            return original(ha)

        module.Ha._handle_dcs_error = handle_dcs_error


class _HaFinder:
    def find_spec(
        self,
        name: str,
        path: "Sequence[str] | None",
        target: "ModuleType | None" = None,
    ) -> "ModuleSpec | None":
        spec = (
            PathFinder.find_spec(name, path, target) if name == "patroni.ha" else None
        )
        if spec and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _HaLoader(name, spec.loader.path)
        return spec


time.time = _time
sys.meta_path.insert(0, _HaFinder())
