"""Makes Patroni 3.0.2 finish a standby's copy or rewind, whatever interrupts it.

A copy of the primary, or a removal of the data directory, that is interrupted leaves files that
Patroni neither starts nor replaces. Both therefore keep the subdirectory `_UNFINISHED` in the data
directory while they run, and the control file is there only while the data is complete. A marker
outside the directory could outlive its contents; this one makes initdb and a restore refuse it.

Patroni never repeats a failed pg_rewind. Its `remove_data_directory_on_rewind_failure` is no
remedy: a standby cluster would delete its data because its home was created anew, empty.

Patroni takes a finished copy that has never started for a crashed primary, and recovery in
single-user mode makes it diverge. It also skips a rewind once a diverged standby has received WAL
of the new timeline.

Patroni compares a standby with a primary only when it starts to follow it. The standby can diverge
later, by replaying the former primary's last WAL from the archive. It would never replicate again.
"""

import logging
import os
import shutil
import time
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any

_UNFINISHED = "seawall-unfinished"
_CONTROL_FILE = "global/pg_control"
_CLONE_SCRIPT = "/etc/patroni/clone.sh"
_DESTINATION_OPTIONS = ("--pgdata", "--datadir")
# Of 0.1 s each. A process on a stalled disk outlasts them, and the next loop tries again.
_KILL_ATTEMPTS = 50
# A comparison starts two programs and connects to the primary twice.
_COMPARISON_INTERVAL_SECONDS = 10

_logger = logging.getLogger("patroni.seawall")


def install(ha: ModuleType) -> None:
    postgresql = import_module("patroni.postgresql")
    _copy_into_subdirectory(postgresql.CancellableSubprocess)
    postgresql.Postgresql.remove_data_directory = _remove_data_directory
    _discard_unfinished_in_each_loop(ha.Ha)
    _copy_after_failed_rewind(ha.Rewind)
    _start_new_copy_as_standby(ha.Ha)
    _compare_replayed_timeline(ha.Rewind)
    _compare_until_on_leaders_timeline(ha.Ha)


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


def _start_new_copy_as_standby(ha_class: Any) -> None:
    original = ha_class._handle_crash_recovery

    def handle_crash_recovery(ha: Any) -> Any:
        postgres = ha.state_handler
        is_new_copy = (
            os.path.exists(Path(postgres.data_dir, "backup_label"))
            and postgres.controldata().get("Database cluster state") == "in production"
        )
        return None if is_new_copy else original(ha)

    ha_class._handle_crash_recovery = handle_crash_recovery


def _compare_replayed_timeline(rewind_class: Any) -> None:
    original = rewind_class._get_local_timeline_lsn

    def get_local_timeline_lsn(rewind: Any) -> Any:
        is_in_recovery, timeline, lsn = original(rewind)
        if rewind._postgresql.is_running():
            timeline = rewind._postgresql.get_replica_timeline() or timeline
        return is_in_recovery, timeline, lsn

    rewind_class._get_local_timeline_lsn = get_local_timeline_lsn


def _is_on_earlier_timeline(ha: Any) -> bool:
    """Whether this is a running standby that has not replayed any WAL of the leader's timeline."""
    postgres = ha.state_handler
    latest = ha.cluster.leader and ha.cluster.leader.timeline
    if not latest or postgres.state != "running" or postgres.is_leader():
        return False
    # This connects only while the timelines differ.
    return bool((postgres.replica_cached_timeline(latest) or latest) < latest)


def _compare_once(ha: Any) -> None:
    """Leaves Patroni a rewind to do, or nothing.

    Patroni would repeat a comparison without a result in each loop, which a silent primary blocks.
    """
    primary = ha.get_remote_member() if ha.is_standby_cluster() else ha.cluster.leader
    has_diverged = False
    try:
        ha._rewind.trigger_check_diverged_lsn()
        has_diverged = ha._rewind.rewind_or_reinitialize_needed_and_possible(primary)
    finally:
        if not has_diverged:
            ha._rewind.reset_state()


def _compare_until_on_leaders_timeline(ha_class: Any) -> None:
    original = ha_class.follow

    def follow(ha: Any, *arguments: Any, **options: Any) -> Any:
        if (
            time.monotonic() >= vars(ha).get("_seawall_due", 0)
            and not ha.is_paused()
            and not ha._rewind.is_needed
            # Repeating a failed rewind would stop the server each time.
            and not ha._rewind.executed
            and _is_on_earlier_timeline(ha)
        ):
            _compare_once(ha)
            ha._seawall_due = time.monotonic() + _COMPARISON_INTERVAL_SECONDS
        return original(ha, *arguments, **options)

    ha_class.follow = follow
