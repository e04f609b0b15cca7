-- Needs no privilege. Times are milliseconds since 1970, and positions are bytes of WAL.
SELECT json_build_object(
    'is_standby', standby,
    'now', (date_part('epoch', clock_timestamp()) * 1000)::int8,
    'started', (date_part('epoch', pg_postmaster_start_time()) * 1000)::int8,
    'position', (CASE WHEN standby THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END - '0/0')::int8,
    'last_replayed', (date_part('epoch', pg_last_xact_replay_timestamp()) * 1000)::int8,
    'is_receiving', EXISTS (SELECT FROM pg_stat_wal_receiver),
    'senders', (SELECT count(*) FROM pg_stat_replication WHERE application_name NOT IN ('pg_basebackup', 'pg_receivewal')
        AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_type = 'logical' AND active_pid = pid)),
    'client_slots', ARRAY(SELECT slot_name FROM pg_replication_slots JOIN pg_stat_replication ON active_pid = pid
        WHERE slot_type = 'logical' OR application_name IN ('pg_basebackup', 'pg_receivewal') ORDER BY 1),
    'name', coalesce(current_setting('seawall.standby_name', true), current_setting('cluster_name')),
    'synchronous_names', current_setting('synchronous_standby_names'),
    'is_archiving', current_setting('archive_mode') <> 'off'
        AND NOT EXISTS (SELECT FROM pg_settings WHERE name = 'archive_command' AND setting = ''),
    'archived', (date_part('epoch', last_archived_time) * 1000)::int8,
    'archive_failed', (date_part('epoch', last_failed_time) * 1000)::int8,
    'disk', (SELECT json_build_object('free_bytes', bytes[1]::int8, 'total_bytes', bytes[2]::int8)
        FROM pg_stat_activity JOIN pg_roles ON oid = usesysid,
            regexp_matches(application_name, '^seawall-disk ([0-9]{1,18}) ([0-9]{1,18})$') AS bytes
        WHERE rolsuper LIMIT 1),
    'backup_record', (SELECT left(shobj_description(oid, 'pg_authid'), 4096) FROM pg_roles
        WHERE rolname = 'seawall_backup_status')
)::text
FROM pg_is_in_recovery() AS standby, pg_stat_archiver
