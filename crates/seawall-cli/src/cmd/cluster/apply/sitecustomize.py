"""Corrects faults of Patroni. `seawall cluster apply` installs this file.

Patroni times its loop with `time.time()`. After a step back by an hour it sleeps for an hour, in
which it neither renews its lease nor stops its primary. Log lines keep the wall clock.

A primary that has lost the registry stops, which takes long if the WAL archive is away too. If it
reaches the standbys meanwhile, it claims in failsafe mode that it still leads, and they hold no
election for another lease period. If it reaches the registry, it renews its lease until it has
stopped, started and been promoted again. Until then nobody writes.

Standbys honour a claim in failsafe mode for a lease period, even if its sender has stepped down
since. A switchover soon after an outage of the registry would leave no primary for that long.

A copy of the primary, or a removal of the data directory, that is interrupted leaves files that
Patroni neither starts nor replaces. Both therefore keep the subdirectory `_UNFINISHED` in the data
directory while they run, and the control file is there only while the data is complete. A marker
outside the directory could outlive its contents; this one makes initdb and a restore refuse it.

Patroni never repeats a failed pg_rewind. Its `remove_data_directory_on_rewind_failure` is no
remedy: a standby cluster would delete its data because its home was created anew, empty.

A reload does not reach pg_hba.conf while PostgreSQL starts, and is dropped if it has just died.

A Patroni that starts beside a running primary clears `synchronous_standby_names`, and never sets
it again while the key `sync` is right. Nor does it repeat a write of that setting that has failed.
"""

import io
import logging
import os
import shutil
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any

_UNFINISHED = "seawall-unfinished"
_CONTROL_FILE = "global/pg_control"
_CLONE_SCRIPT = "/etc/patroni/clone.sh"
_DESTINATION_OPTIONS = ("--pgdata", "--datadir")
# Of 0.1 s each. A process on a stalled disk outlasts them, and the next loop tries again.
_KILL_ATTEMPTS = 50

_logger = logging.getLogger("patroni.seawall")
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


def _sync(directory: Path) -> None:
    import_module("patroni.postgresql.misc").fsync_dir(directory)


def _data_entries(directory: Path) -> "list[Path]":
    """Lists what belongs to PostgreSQL, with the control file's directory last."""
    names = set(os.listdir(directory)) - {_UNFINISHED, "lost+found"}
    return [directory / name for name in sorted(names, key=lambda it: it == "global")]


def _publish_copy(data: Path) -> None:
    """Moves a copy, which pg_basebackup has synced, up into the data directory."""
    staging = data / _UNFINISHED
    for entry in _data_entries(staging):
        entry.rename(data / entry.name)
        _sync(data)
    shutil.rmtree(staging)
    _sync(data)


def _copy_into_subdirectory(subprocess_class: Any) -> None:
    original = subprocess_class.call
    is_empty = import_module("patroni.utils").data_directory_is_empty

    def call(process: Any, command: "list[str]", **options: Any) -> Any:
        # Another method, such as pgBackRest's, may depend on the path.
        is_copy = Path(command[0]).name == "pg_basebackup" or _CLONE_SCRIPT in command
        for index, argument in enumerate(command):
            option, _, path = argument.partition("=")
            if not (is_copy and option in _DESTINATION_OPTIONS and is_empty(path)):
                continue

            data = Path(path)
            staging = data / _UNFINISHED
            data.mkdir(mode=0o700, parents=True, exist_ok=True)
            staging.mkdir(mode=0o700)
            _sync(data)
            _sync(data.parent)

            redirected = list(command)
            redirected[index] = f"{option}={staging}"
            status = original(process, redirected, **options)
            if status == 0:
                _publish_copy(data)
            return status
        return original(process, command, **options)

    subprocess_class.call = call


def _kill_copies_into(staging: Path) -> None:
    """With KillMode=process, pg_basebackup and clone.sh outlive the Patroni that started them."""
    psutil = import_module("psutil")
    arguments = {f"{option}={staging}" for option in _DESTINATION_OPTIONS}
    for _ in range(_KILL_ATTEMPTS):
        copies = [
            process
            for process in psutil.process_iter(["cmdline"])
            if arguments.intersection(process.info["cmdline"] or ())
        ]
        if not copies:
            return
        for process in copies:
            with suppress(psutil.Error):
                process.kill()
        time.sleep(0.1)
    raise TimeoutError(f"a process still copies into {staging}")


def _discard_unfinished(postgres: Any) -> None:
    """Deletes the subdirectory, and the files beside it unless they have a control file."""
    data = Path(postgres.data_dir)
    staging = data / _UNFINISHED
    if not staging.exists():
        return

    _kill_copies_into(staging)
    if not (data / _CONTROL_FILE).exists():
        links = {**postgres.pg_wal_realpath(), **postgres.pg_tblspc_realpaths()}
        for target in links.values():
            shutil.rmtree(target, ignore_errors=True)
        for entry in _data_entries(data):
            if entry.is_dir() and not entry.is_symlink():
                shutil.rmtree(entry)
            else:
                entry.unlink()
        _sync(data)

    shutil.rmtree(staging)
    _sync(data)


def _remove_data_directory(postgres: Any) -> None:
    """Replaces Patroni's method. The directory itself stays, since it may be a mount point."""
    data = Path(postgres.data_dir)
    postgres.set_role("uninitialized")
    _logger.info("emptying the data directory %s", data)
    try:
        _discard_unfinished(postgres)
        if (data / "global").is_dir():
            # One atomic step, which a full disk allows, takes the control file and sets the marker.
            (data / "global").rename(data / _UNFINISHED)
        elif data.exists():
            (data / _UNFINISHED).mkdir()
        else:
            return
        _sync(data)
        _discard_unfinished(postgres)
    except OSError:
        _logger.exception("cannot empty the data directory %s", data)


def _discard_unfinished_in_each_loop(ha_class: Any) -> None:
    original = ha_class._run_cycle

    def run_cycle(ha: Any) -> Any:
        staging = Path(ha.state_handler.data_dir, _UNFINISHED)
        # Unlike `Path.exists`, it leaves an inaccessible directory to Patroni.
        if not ha._async_executor.busy and os.path.exists(staging):
            _logger.warning("discarding an unfinished copy or removal: %s", staging)
            try:
                _discard_unfinished(ha.state_handler)
            except OSError:
                _logger.exception("cannot discard %s", staging)
        return original(ha)

    ha_class._run_cycle = run_cycle


def _is_superseded(rewind: Any, leader: Any, control: "dict[str, str]") -> bool:
    """Whether `leader` is now a primary of the same database, on a later timeline than `control`."""
    connect = import_module("patroni.postgresql.connection").get_connection_cursor
    try:
        login = rewind._conn_kwargs(
            leader, rewind._postgresql.config.rewind_credentials
        )
        with connect(
            connect_timeout=3, options="-c statement_timeout=2000", **login
        ) as cursor:
            cursor.execute(
                "SELECT pg_is_in_recovery(), system_identifier, timeline_id"
                " FROM pg_control_system(), pg_control_checkpoint()"
            )
            is_standby, system, timeline = cursor.fetchone()

        own_timeline = max(
            int(control["Latest checkpoint's TimeLineID"]),
            int(control["Min recovery ending loc's timeline"]),
        )
        # SQL shows the identifier with a sign.
        is_same = system % 2**64 == int(control["Database system identifier"])
        return bool(is_same and not is_standby and timeline > own_timeline)
    except Exception:
        _logger.exception("cannot compare this server with %s", leader.name)
        return False


def _copy_after_failed_rewind(rewind_class: Any) -> None:
    original = rewind_class.execute

    def execute(rewind: Any, leader: Any) -> Any:
        # Read first, because pg_rewind can damage the control file.
        control = rewind._postgresql.controldata()
        result = original(rewind, leader)
        if not rewind.failed:
            return result

        if _is_superseded(rewind, leader, control):
            _logger.warning("pg_rewind failed; replacing the data with a new copy")
            rewind._postgresql.remove_data_directory()
            rewind.reset_state()
        else:
            _logger.error(
                "pg_rewind failed; keeping the data, which the leader may lack"
            )
        return result

    rewind_class.execute = execute


def _repeat_incomplete_reload(postgres_class: Any, ha_class: Any) -> None:
    original_reload = postgres_class.reload_config
    original_cycle = ha_class._run_cycle
    postgres_class.is_reload_pending = False

    def reload_config(postgres: Any, config: Any, sighup: bool = False) -> None:
        is_running = postgres.state == "running"
        try:
            if is_running and postgres.is_reload_pending:
                # Patroni may have stored the new rules, and then sees no difference.
                postgres.config.replace_pg_hba()
                postgres.config.replace_pg_ident()
                sighup = True
            original_reload(postgres, config, sighup)
            postgres.is_reload_pending = not is_running
        except Exception:
            # Not raised, so that Patroni goes on to load the registry's token.
            _logger.exception("cannot reload PostgreSQL's configuration")
            postgres.is_reload_pending = True

    def run_cycle(ha: Any) -> Any:
        result = original_cycle(ha)
        postgres = ha.state_handler
        if (
            postgres.is_reload_pending
            and postgres.state == "running"
            and not ha._async_executor.busy
            and postgres.pg_isready() == "running"
        ):
            _logger.info("repeating a reload that PostgreSQL was not ready for")
            ha.patroni.sighup_handler()
        return result

    postgres_class.reload_config = reload_config
    ha_class._run_cycle = run_cycle


def _keep_synchronous_standbys(config_class: Any) -> None:
    original_write = config_class.write_postgresql_conf
    original_set = config_class.set_synchronous_standby_names
    config_class.is_first_write = True

    def remember(config: Any, names: "str | None") -> None:
        config._synchronous_standby_names = names
        config._server_parameters.pop("synchronous_standby_names", None)
        if names is not None:
            config._server_parameters["synchronous_standby_names"] = names

    def write(config: Any, configuration: Any = None) -> Any:
        postgres = config._postgresql
        if (
            config.is_first_write
            and config.get("synchronous_mode")
            and config._synchronous_standby_names is None
            and postgres.state == "running"
            and postgres.role in ("master", "primary")
            and (names := postgres.synchronous_standby_names())
        ):
            remember(config, names)
        config.is_first_write = False
        return original_write(config, configuration)

    def set_names(config: Any, names: "str | None") -> Any:
        before = config._synchronous_standby_names
        try:
            return original_set(config, names)
        except OSError:
            remember(config, before)
            raise

    config_class.write_postgresql_conf = write
    config_class.set_synchronous_standby_names = set_names


def _overwrite_settings_in_place(writer_class: Any) -> None:
    """On a full disk, a file that is truncated first can lose its block and stay empty."""

    def enter(writer: Any) -> Any:
        # Patroni may change its mode before the end.
        os.close(os.open(writer._filename, os.O_WRONLY | os.O_CREAT, 0o666))
        writer._fd = io.StringIO()
        writer.writeline("# Do not edit this file manually!")
        writer.writeline("# It will be overwritten by Patroni!")
        return writer

    def leave(writer: Any, error_type: Any, *_: Any) -> None:
        if error_type is None:
            contents = writer._fd.getvalue().encode()
            with open(writer._filename, "r+b") as file:
                # With the padding, a reader never sees the end of the old contents.
                file.write(contents.ljust(os.fstat(file.fileno()).st_size, b"\n"))
                file.truncate(len(contents))

    writer_class.__enter__ = enter
    writer_class.__exit__ = leave


class _HaLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        # These are Patroni's internals, so other releases are left alone.
        if not import_module("patroni.version").__version__.startswith("3.0."):
            return

        _stop_waiting_when_shut_down(module.Ha)
        _ignore_claim_of_former_primary(getattr(module, "Failsafe", None))

        postgresql = import_module("patroni.postgresql")
        _copy_into_subdirectory(postgresql.CancellableSubprocess)
        postgresql.Postgresql.remove_data_directory = _remove_data_directory
        _discard_unfinished_in_each_loop(module.Ha)
        _copy_after_failed_rewind(module.Rewind)
        _repeat_incomplete_reload(postgresql.Postgresql, module.Ha)
        _keep_synchronous_standbys(postgresql.config.ConfigHandler)
        _overwrite_settings_in_place(postgresql.config.ConfigWriter)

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
