"""Keeps Patroni 3.0.2 from losing a change of PostgreSQL's settings.

A reload does not reach pg_hba.conf while PostgreSQL starts, and is dropped if it has just died.

A Patroni that starts beside a running primary clears `synchronous_standby_names`, and never sets
it again while the key `sync` is right. Nor does it repeat a write of that setting that has failed.
And if a standby that is in the setting but not in the key dies, commits wait until it returns.
"""

import io
import logging
import os
from importlib import import_module
from types import ModuleType
from typing import Any

_logger = logging.getLogger("patroni.seawall")


def install(ha: ModuleType) -> None:
    postgresql = import_module("patroni.postgresql")
    _repeat_incomplete_reload(postgresql.Postgresql, ha.Ha)
    _keep_synchronous_standbys(postgresql.config.ConfigHandler)
    _release_lost_standbys(ha.Ha)
    _overwrite_settings_in_place(postgresql.config.ConfigWriter)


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


def _release_lost_standbys(ha_class: Any) -> None:
    original = ha_class.process_sync_replication

    def process_sync_replication(ha: Any) -> Any:
        if not ha.is_synchronous_mode():
            return original(ha)

        handler, config = ha.state_handler.sync_handler, ha.patroni.config
        candidates, _ = handler.current_state(
            ha.cluster,
            config["synchronous_node_count"],
            config["maximum_lag_on_syncnode"],
        )
        in_setting = set(handler._ssn_data["members"]) - {"*"}
        # Patroni compares its candidates only with the key.
        if set(candidates) == set(ha.cluster.sync.members) < in_setting:
            _logger.warning("no longer waiting for %s", in_setting - set(candidates))
            anyone = ["*"] if ha.is_synchronous_mode_strict() else []
            return handler.set_synchronous_standby_names(candidates or anyone)
        return original(ha)

    ha_class.process_sync_replication = process_sync_replication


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
