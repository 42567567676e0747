-- A stand-in for the Citus extension, with the rules that the agent depends on:
-- * an address is unique, and a group has one primary;
-- * a row can be added or removed only while every worker's primary accepts writes;
-- * a change of a primary's row blocks the writes to its group until the transaction ends.
-- It has no shards, and sends no metadata to the workers.

CREATE SCHEMA citus;

CREATE TABLE citus.pg_dist_node (
    nodeid serial PRIMARY KEY,
    groupid int NOT NULL,
    nodename text NOT NULL,
    nodeport int NOT NULL,
    noderole text NOT NULL,
    nodecluster name DEFAULT 'default',
    isactive bool DEFAULT true,
    hasmetadata bool DEFAULT true,
    metadatasynced bool DEFAULT true,
    UNIQUE (nodename, nodeport)
);
CREATE UNIQUE INDEX ON citus.pg_dist_node (groupid) WHERE noderole = 'primary';
ALTER TABLE citus.pg_dist_node SET SCHEMA pg_catalog;

CREATE TABLE citus.pg_dist_authinfo (nodeid int, rolename name, authinfo text, UNIQUE (nodeid, rolename));
ALTER TABLE citus.pg_dist_authinfo SET SCHEMA pg_catalog;

CREATE FUNCTION citus.remote(text, text) RETURNS text LANGUAGE c STRICT AS '$libdir/dblink', 'dblink_exec';

-- Unlike Citus, dblink cannot always be terminated while it waits, so it needs timeouts.
CREATE FUNCTION citus.write_to_workers() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM citus.remote(
        format('host=%s port=%s dbname=%s user=%s connect_timeout=15 tcp_user_timeout=15000 %s',
            nodename, nodeport, current_database(), current_user,
            (SELECT authinfo FROM pg_dist_authinfo)),
        'DO ''BEGIN PERFORM txid_current(); END''')
    FROM pg_dist_node WHERE noderole = 'primary' AND groupid <> 0;
END $$;

CREATE FUNCTION citus_add_node(host text, port int, grp int, kind text) RETURNS void LANGUAGE sql AS $$
    LOCK pg_dist_node IN EXCLUSIVE MODE;
    INSERT INTO pg_dist_node (groupid, nodename, nodeport, noderole) VALUES (grp, host, port, kind);
    SELECT citus.write_to_workers();
$$;

CREATE FUNCTION citus_set_coordinator_host(host text, port int) RETURNS void LANGUAGE sql AS $$
    SELECT citus_add_node(host, port, 0, 'primary');
$$;

CREATE FUNCTION citus_remove_node(host text, port int) RETURNS void LANGUAGE sql AS $$
    LOCK pg_dist_node IN EXCLUSIVE MODE;
    DELETE FROM pg_dist_node WHERE (nodename, nodeport) = (host, port);
    SELECT citus.write_to_workers();
$$;

CREATE FUNCTION citus_update_node(id int, host text, port int, forced bool, cooldown int) RETURNS void
LANGUAGE plpgsql SET lock_timeout = 0 AS $$
DECLARE
    grp int := (SELECT groupid FROM pg_dist_node WHERE nodeid = id AND noderole = 'primary');
BEGIN
    PERFORM set_config('lock_timeout', cooldown::text, true);
    LOOP
        BEGIN
            PERFORM pg_advisory_xact_lock(grp);
            EXIT;
        EXCEPTION WHEN lock_not_available THEN
            PERFORM pg_terminate_backend(pid) FROM pg_locks
            WHERE forced AND locktype = 'advisory' AND objid = grp AND granted;
        END;
    END LOOP;
    LOCK pg_dist_node IN EXCLUSIVE MODE;
    UPDATE pg_dist_node SET nodename = host, nodeport = port WHERE nodeid = id;
END $$;

CREATE FUNCTION citus.distribute() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock_shared(groupid) FROM pg_dist_node WHERE noderole = 'primary' AND groupid <> 0;
    PERFORM citus.write_to_workers();
    RETURN NULL;
END $$;

CREATE FUNCTION create_distributed_table(rel regclass, col text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE format('CREATE TRIGGER distribute BEFORE INSERT ON %s EXECUTE FUNCTION citus.distribute()', rel);
END $$;
