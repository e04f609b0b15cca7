DO $$
DECLARE
    stored jsonb;
    merged jsonb;
BEGIN
    IF pg_is_in_recovery() THEN
        RETURN;
    END IF;
    -- A backup must not wait for a missing standby.
    SET LOCAL synchronous_commit = local;
    PERFORM pg_advisory_xact_lock(hashtext('seawall_backup_status'));

    SELECT shobj_description(oid, 'pg_authid') INTO stored FROM pg_roles WHERE rolname = 'seawall_backup_status';
    IF NOT FOUND THEN
        CREATE ROLE seawall_backup_status NOLOGIN;
    END IF;
    merged := coalesce(stored, '{}') || '{fields}'::jsonb
        || jsonb_build_object('server_started', (date_part('epoch', pg_postmaster_start_time()) * 1000)::int8);
    IF merged IS DISTINCT FROM stored THEN
        EXECUTE format('COMMENT ON ROLE seawall_backup_status IS %L', merged);
    END IF;
END $$
