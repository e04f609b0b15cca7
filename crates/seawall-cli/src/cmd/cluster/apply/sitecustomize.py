"""Corrects two faults of Patroni. `seawall cluster apply` installs this file.

Patroni times its loop with `time.time()`. After a step back by an hour it sleeps for an hour, in
which it neither renews its lease nor stops its primary. Log lines keep the wall clock.

A primary that has lost the registry stops, which takes long if the WAL archive is away too. If it
reaches the standbys meanwhile, it claims in failsafe mode that it still leads, and they hold no
election for another lease period.
"""

import sys
import time
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Any

_wall = time.time
_offset = _wall() - time.monotonic()


def _time() -> float:
    module: str = sys._getframe(1).f_globals.get("__name__", "")
    if module.partition(".")[0] == "patroni":
        return _offset + time.monotonic()
    return _wall()


class _HaLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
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
