"""Tests Patroni's own classes, with the parent directory in PYTHONPATH and a stub for pg_basebackup."""

import os
import resource
import subprocess
import sys
import tempfile
import unittest
from functools import partial
from pathlib import Path
from unittest.mock import MagicMock, Mock, patch

STAGING = "seawall-unfinished"
COMPLETE = ["PG_VERSION", "base/1", "global/pg_control"]
BASEBACKUP = """#!/bin/sh
set -e
cd "${1#*=}"
[ -z "$(ls -A)" ]
mkdir base global
touch base/1 global/pg_control PG_VERSION
"""


class PowerCut(BaseException):
    pass


class Server(unittest.TestCase):
    def setUp(self):
        # Only now, because the module acts when Patroni is imported.
        from patroni.ha import Ha
        from patroni.postgresql import Bootstrap, CancellableSubprocess, Postgresql

        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.root = Path(directory.name)
        self.data = self.root / "data"
        self.program = self.root / "pg_basebackup"
        self.program.write_text(BASEBACKUP)
        self.program.chmod(0o755)

        postgres = self.postgres = Postgresql.__new__(Postgresql)
        postgres._data_dir = str(self.data)
        postgres._bin_dir = str(self.root)
        postgres._pg_control = str(self.data / "global/pg_control")
        postgres._state_lock = postgres._role_lock = MagicMock()
        postgres._state = "stopped"
        postgres.cancellable = CancellableSubprocess()
        postgres.config = Mock()
        self.copy = lambda: Bootstrap(postgres).basebackup("", None, [])

        self.ha = Mock(state_handler=postgres)
        self.ha._async_executor.busy = False
        # Ends Patroni's own part of the loop at once.
        self.ha.load_cluster_from_dcs.side_effect = sys.modules["patroni.ha"].DCSError(
            ""
        )
        postgres.reset_cluster_info_state = Mock()
        self.loop = lambda: Ha._run_cycle(self.ha)

    def write(self, names):
        for name in names:
            (self.data / name).parent.mkdir(parents=True, exist_ok=True)
            (self.data / name).touch()

    def files(self):
        found = (
            it for it in self.data.rglob("*") if it.is_file() or it.name == STAGING
        )
        return sorted(str(it.relative_to(self.data)) for it in found)


class Copy(Server):
    def interrupt(self, action, step):
        """Ends `action` before a change to the directory. Returns False if it has fewer steps."""
        steps = iter(range(step))

        def counted(function):
            def call(*arguments, **options):
                if next(steps, None) is None:
                    raise PowerCut
                return function(*arguments, **options)

            return call

        names = ["mkdir", "rename", "rmdir", "unlink"]
        with patch.multiple(os, **{it: counted(getattr(os, it)) for it in names}):
            try:
                action()
            except PowerCut:
                return True
        return False

    def test_an_interrupted_copy_or_removal_leaves_all_or_nothing(self):
        remove = self.postgres.remove_data_directory
        for before, action, after in [
            ([], self.copy, COMPLETE),
            (COMPLETE, remove, []),
        ]:
            for step in range(100):
                remove()
                self.write(before)
                is_interrupted = self.interrupt(action, step)
                self.loop()
                self.assertIn(self.files(), [[], COMPLETE], step)
                if not is_interrupted:
                    break
            self.assertGreater(step, 3)
            self.assertEqual(self.files(), after)

    def test_a_mount_point_stays(self):
        self.write(["lost+found/1", f"{STAGING}/global/pg_control"])
        inode = self.data.stat().st_ino
        self.loop()
        self.assertEqual(self.copy(), 0)
        self.assertEqual(self.files(), [*COMPLETE, "lost+found/1"])

        self.postgres.remove_data_directory()
        self.assertEqual(self.files(), ["lost+found/1"])
        self.assertEqual(self.data.stat().st_ino, inode)

    def test_the_clone_script_copies_into_the_subdirectory(self):
        script = f'[ "${{1##*/}}" = {STAGING} ] && {self.program} "$1"'
        command = [
            "sh",
            "-c",
            script,
            "/etc/patroni/clone.sh",
            f"--datadir={self.data}",
        ]
        self.assertEqual(self.postgres.cancellable.call(command), 0)
        self.assertEqual(self.files(), COMPLETE)

    def test_other_data_is_kept(self):
        damaged = ["base/1"]
        for names, marker in [(damaged, []), (COMPLETE, [f"{STAGING}/1"])]:
            self.write(names + marker)
            self.loop()
            self.assertEqual(self.files(), names)

    def test_a_running_copy_is_killed_only_if_it_is_from_an_earlier_patroni(self):
        self.write([f"{STAGING}/1"])
        command = ["sh", "-c", "echo; read _", f"--pgdata={self.data / STAGING}"]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe) as copy:
            copy.stdout.readline()
            self.ha._async_executor.busy = True
            self.loop()
            self.assertIsNone(copy.poll())

            self.ha._async_executor.busy = False
            self.loop()
            self.assertEqual(copy.poll(), -9)
        self.assertEqual(self.files(), [])


class FailedRewind(Server):
    def test_data_is_removed_only_if_a_later_primary_has_the_same_database(self):
        from patroni.postgresql.rewind import Rewind

        self.postgres.is_running = lambda: False
        self.postgres.controldata = lambda: {
            "Database system identifier": "7",
            "Latest checkpoint's TimeLineID": "1",
            "Min recovery ending loc's timeline": "2",
        }
        for is_rewound, response, is_removed in [
            (False, (False, 7, 3), True),
            (True, (False, 7, 3), False),
            (False, (False, 8, 3), False),
            (False, (False, 7, 2), False),
            (False, (True, 7, 3), False),
            (False, OSError("unreachable"), False),
        ]:
            self.write(COMPLETE)
            self.postgres.config.get.return_value = None
            rewind = Rewind(self.postgres)
            rewind._archive_ready_wals = rewind._maybe_clean_pg_replslot = Mock()
            rewind._conn_kwargs = Mock(return_value={})
            rewind.check_leader_has_run_checkpoint = Mock(return_value=None)
            rewind.check_leader_is_not_in_recovery = Mock(return_value=True)
            rewind.pg_rewind = Mock(return_value=is_rewound)

            connect = MagicMock()
            connect().cursor().__enter__().fetchone.side_effect = [response]
            with patch("patroni.psycopg.connect", connect):
                rewind.execute(Mock())
            self.assertEqual(self.files(), [] if is_removed else COMPLETE, response)
            self.assertEqual(rewind.failed, not (is_rewound or is_removed), response)


class Reload(Server):
    def test_a_reload_is_repeated_once_the_server_is_ready(self):
        postgres = self.postgres
        postgres.retry = postgres._is_leader_retry = Mock()
        config = {"retry_timeout": 6}
        for state, error in [("starting", None), ("running", OSError("it has died"))]:
            hang_up = self.ha.patroni.sighup_handler = Mock()
            postgres.config = Mock()
            postgres.config.reload_config.side_effect = [error, None]
            postgres.pg_isready = lambda: "not responding"
            postgres.set_state(state)
            postgres.reload_config(config, True)
            self.loop()
            hang_up.assert_not_called()

            postgres.pg_isready = lambda: "running"
            postgres.set_state("running")
            self.loop()
            postgres.reload_config(config)
            postgres.config.replace_pg_hba.assert_called_once()
            postgres.config.reload_config.assert_called_with(config, True)
            self.loop()
            hang_up.assert_called_once()


class Settings(Server):
    def setUp(self):
        super().setUp()
        from patroni.postgresql.config import ConfigHandler

        self.write(["postgresql.base.conf"])
        server = Mock(
            data_dir=str(self.data),
            _data_dir=str(self.data),
            major_version=150000,
            scope="db",
            state="stopped",
            role="master",
            enforce_hot_standby_feedback=False,
        )
        server.bootstrap.running_custom_bootstrap = False
        server.synchronous_standby_names.return_value = "b"
        self.config = ConfigHandler(
            server,
            {
                "listen": "127.0.0.1:5432",
                "authentication": {},
                "parameters": {"wal_level": "replica"},
                "synchronous_mode": True,
            },
        )
        server.state = "running"

    def names(self):
        lines = (self.data / "postgresql.conf").read_text().splitlines()
        return [it.split("'")[1] for it in lines if it.startswith("synchronous_s")]

    def test_a_running_primary_keeps_its_synchronous_standby(self):
        self.config.write_postgresql_conf()
        self.assertEqual(self.names(), ["b"])
        self.config.set_synchronous_standby_names(None)
        self.assertEqual(self.names(), [])

    def test_a_failed_write_keeps_the_file_and_is_repeated(self):
        self.config.write_postgresql_conf()
        limit = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (0, limit[1]))
        try:
            with self.assertRaises(OSError):
                self.config.set_synchronous_standby_names("c")
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limit)
        self.assertEqual(self.names(), ["b"])

        self.config.set_synchronous_standby_names("c")
        self.assertEqual(self.names(), ["c"])


class Decisions(Server):
    def test_a_primary_runs_in_an_election_only_if_no_other_was_promoted(self):
        from patroni.dcs import SyncState
        from patroni.ha import Ha

        for last_primary, may_run in [("a", True), (None, True), ("b", False)]:
            ha = Mock(is_paused=lambda: False, _released_leader_key_timestamp=-1000)
            ha.dcs.ttl = 20
            ha.state_handler = Mock(is_starting=lambda: False, role="master")
            ha.state_handler.name = "a"
            ha.cluster.sync = SyncState(1, last_primary, "c")
            self.assertEqual(Ha.is_healthiest_node(ha), may_run, last_primary)

    def test_a_standby_with_a_full_disk_leaves_the_promotion_to_another(self):
        from patroni.dcs import SyncState
        from patroni.ha import Ha

        for free, last_primary, standby, is_promoted in [
            (15 << 20, "a", "b", False),
            (15 << 20, "b", "a", False),
            (15 << 20, "a", None, True),
            (16 << 20, "a", "b", True),
        ]:
            ha = MagicMock(is_paused=lambda: False, _released_leader_key_timestamp=-99)
            ha.dcs.ttl = 20
            ha._disable_sync = 0
            ha.patroni.tags = {}
            ha.patroni.nofailover = ha.cluster.failover = False
            ha.state_handler = Mock(is_starting=lambda: False, is_leader=lambda: False)
            ha.state_handler.name = "a"
            ha.cluster.sync = SyncState(1, last_primary, standby)
            with patch("shutil.disk_usage", return_value=Mock(free=free)):
                self.assertEqual(bool(Ha.is_healthiest_node(ha)), is_promoted)
                Ha.enforce_primary_role(ha, "", "")
                tags = Ha.get_effective_tags(ha)
            self.assertEqual(tags, {} if is_promoted else {"nofailover": True})
            self.assertEqual(ha.dcs.write_sync_state.called, is_promoted)
            self.assertEqual(ha.release_leader_key_voluntarily.called, not is_promoted)

    def test_commits_do_not_wait_for_a_lost_standby_that_the_key_lacks(self):
        from patroni.dcs import SyncState
        from patroni.ha import Ha

        for setting, alive, is_strict, expected in [
            (["b", "c"], ["b"], True, [["b"]]),
            (["b"], [], False, [[]]),
            (["b"], [], True, [["*"]]),
            (["b"], ["b"], True, []),
            (["*"], [], True, []),
        ]:
            ha = MagicMock()
            ha.is_synchronous_mode_strict.return_value = is_strict
            ha.cluster.sync = SyncState(1, "a", ",".join(alive))
            handler = ha.state_handler.sync_handler
            handler._ssn_data = {"members": setting}
            handler.current_state.return_value = (alive, alive)
            Ha.process_sync_replication(ha)
            calls = handler.set_synchronous_standby_names.call_args_list
            self.assertEqual([it.args[0] for it in calls], expected, setting)

    def test_only_a_new_copy_skips_single_user_recovery(self):
        from patroni.ha import Ha

        for files, state, is_recovered in [
            (COMPLETE, "in production", True),
            (["backup_label"], "in production", False),
            (["backup_label"], "in archive recovery", True),
        ]:
            self.write(files)
            self.postgres.controldata = Mock(
                return_value={"Database cluster state": state}
            )
            self.ha._crash_recovery_executed = False
            self.assertEqual(bool(Ha._handle_crash_recovery(self.ha)), is_recovered)

    def test_a_rewind_is_decided_by_the_replayed_timeline(self):
        from patroni.postgresql.rewind import Rewind

        postgres = Mock(received_timeline=lambda: 3, get_replica_timeline=lambda: 2)
        self.assertEqual(Rewind(postgres)._get_local_timeline_lsn()[1], 2)


class LateDivergence(unittest.TestCase):
    """A standby on timeline 1, which has passed a comparison with the primary of timeline 2."""

    FORK = 0x1000

    def setUp(self):
        from patroni.dcs import Leader, Member
        from patroni.ha import Ha
        from patroni.postgresql import Postgresql
        from patroni.postgresql.rewind import Rewind

        postgres = self.postgres = MagicMock(state="running", major_version=150000)
        postgres.is_leader.return_value = postgres.is_starting.return_value = False
        postgres._cached_replica_timeline = None
        postgres.replica_cached_timeline = partial(
            Postgresql.replica_cached_timeline, postgres
        )
        postgres.get_replica_timeline.return_value = 1
        postgres.replayed_location.return_value = self.FORK
        postgres.config.check_recovery_conf.return_value = (False, False)
        postgres.config.rewind_credentials = {}
        cursor = postgres.get_replication_connection_cursor().__enter__()
        cursor.fetchone = lambda: {
            "IDENTIFY_SYSTEM": ("", 2),
            "TIMELINE_HISTORY 2": ("", f"1\t0/{self.FORK:X}\tpromoted"),
        }[cursor.execute.call_args.args[0]]
        self.queries = cursor.execute

        ha = self.ha = Mock(state_handler=postgres)
        ha.is_paused.return_value = ha.is_standby_cluster.return_value = False
        primary = {"role": "master", "timeline": 2, "conn_url": "postgres://a.test/"}
        ha.cluster.leader = Leader(0, None, Member(0, "a", None, primary))
        ha._async_executor.try_run_async.return_value = None
        ha._handle_rewind_or_reinitialize = partial(
            Ha._handle_rewind_or_reinitialize, ha
        )
        # A subclass, so that it starts no program and opens no connection.
        self.connect = Mock(return_value=True)
        stubs = {"can_rewind": True, "check_leader_is_not_in_recovery": self.connect}
        ha._rewind = type("Offline", (Rewind,), stubs)(postgres)

        self.assertEqual(self.follow(at=0), "following")
        self.queries.reset_mock()
        self.connect.reset_mock()

    def follow(self, at):
        from patroni.ha import Ha

        with patch("time.monotonic", return_value=at):
            return Ha.follow(self.ha, "demoted", "following", refresh=False)

    def test_a_standby_that_replays_past_the_fork_is_rewound(self):
        self.postgres.replayed_location.return_value = self.FORK + 8
        self.assertEqual(self.follow(at=9), "following")
        self.assertEqual(self.follow(at=10), "running pg_rewind from a")

    def test_a_standby_that_only_lags_is_not_rewound(self):
        self.assertEqual(self.follow(at=10), "following")
        self.queries.assert_called()

    def test_a_standby_that_has_caught_up_opens_no_more_connections(self):
        self.postgres.get_replica_timeline = Mock(return_value=2)
        self.postgres.replayed_location.return_value = self.FORK + 8
        for at in [10, 20, 30]:
            self.assertEqual(self.follow(at), "following")
        self.queries.assert_not_called()
        self.postgres.get_replica_timeline.assert_called_once()

    def test_only_patronis_own_comparison_is_repeated_in_each_loop(self):
        self.connect.return_value = False
        for at in range(10, 20):
            self.follow(at)
        self.assertEqual(self.connect.call_count, 1)

        self.ha._rewind.trigger_check_diverged_lsn()
        for at in range(20, 30):
            self.follow(at)
        self.assertEqual(self.connect.call_count, 11)

    def test_only_a_running_standby_with_a_known_earlier_timeline_is_compared(self):
        for owner, name, value in [
            (self.ha.cluster, "leader", None),
            (self.ha.cluster, "leader", Mock(timeline=None)),
            (self.postgres, "state", "starting"),
            (self.postgres, "is_leader", lambda: True),
            (self.postgres, "get_replica_timeline", lambda: None),
            (self.postgres, "get_replica_timeline", lambda: 3),
        ]:
            with self.subTest(name=name), patch.object(owner, name, value):
                self.follow(at=10)
                self.connect.assert_not_called()

    def test_a_standby_cluster_is_compared_with_the_primary_of_its_home(self):
        from patroni.dcs import RemoteMember

        home = RemoteMember("home", {"conn_kwargs": {"host": "b.test", "port": 5432}})
        self.ha.is_standby_cluster.return_value = True
        self.ha.get_remote_member.return_value = home
        self.ha._leader_timeline = None
        self.postgres.replayed_location.return_value = self.FORK + 8
        self.assertEqual(self.follow(at=10), "running pg_rewind from home")
        self.assertEqual(self.connect.call_args.args[0]["host"], "b.test")

    def test_a_pause_or_a_failed_rewind_prevents_the_rewind(self):
        from patroni.postgresql.rewind import REWIND_STATUS

        self.postgres.replayed_location.return_value = self.FORK + 8
        self.ha.is_paused.return_value = True
        self.assertEqual(self.follow(at=10), "following")

        self.ha.is_paused.return_value = False
        self.ha._rewind._state = REWIND_STATUS.FAILED
        self.assertEqual(self.follow(at=20), "following")


if __name__ == "__main__":
    unittest.main()
