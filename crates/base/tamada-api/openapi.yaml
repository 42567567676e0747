# The REST API of a Tamada member. docs/reference/rest-api.md explains it in prose.
# crates/agent/tamada/tests/it/monitoring/openapi.rs checks this file against running members.
openapi: 3.1.0
info:
  title: Tamada REST API
  version: 0.6.0
  description: >-
    Routes, status codes and fields are Patroni's, except below `/tamada` and `/ui` and where marked. Plain text has
    the type `text/html`, as in Patroni. An unknown path gets 503 for `GET`, `HEAD` and `OPTIONS`, and otherwise 501.
    Operations with `security` check the allowlist, the client certificate and the password, each if it is configured.
    With `private_api`, every other operation but the health checks, `/patroni`, `/metrics`, `/tamada/topology` and
    `/tamada/watch` needs the password or a client certificate, and the status document has only its public fields without them.
    Every operation returns 421 if the header `Tamada-Member` or `Tamada-Scope` names another member or cluster.
  license: {name: MIT or Apache 2.0, identifier: MIT OR Apache-2.0}
servers:
  - url: "{scheme}://{address}"
    variables:
      scheme: {default: http, enum: [http, https]}
      address: {default: "localhost:8008", description: The member's restapi.connect_address}
security: []

paths:
  /:
    $ref: "#/components/pathItems/HealthCheck"
    summary: The member holds the leader lock, and runs as a primary
  /primary:
    $ref: "#/components/pathItems/HealthCheck"
    summary: The member holds the leader lock, and runs as a primary
  /master:
    $ref: "#/components/pathItems/HealthCheck"
    summary: The member holds the leader lock, and runs as a primary
  /read-write:
    $ref: "#/components/pathItems/HealthCheck"
    summary: The member holds the leader lock, and runs as a primary
  /leader:
    $ref: "#/components/pathItems/HealthCheck"
    summary: The member holds the leader lock, whatever PostgreSQL's state
    parameters:
      - name: interval_ms
        in: query
        description: The time between the caller's checks. If `loop_wait` is no longer, the HA cycle's status may answer
        schema: {type: integer, minimum: 0}
  /standby-leader:
    $ref: "#/components/pathItems/HealthCheck"
    summary: The member is the running leader of a standby cluster
  /standby_leader:
    $ref: "#/components/pathItems/HealthCheck"
    summary: The member is the running leader of a standby cluster
  /replica:
    $ref: "#/components/pathItems/ReplicaCheck"
    summary: The member is a running replica without the tag noloadbalance
  /read-only:
    $ref: "#/components/pathItems/ReplicaCheck"
    summary: The member passes /primary, /standby-leader or /replica
  /sync:
    $ref: "#/components/pathItems/ReplicaCheck"
    summary: The member passes /replica, and is a synchronous standby
  /synchronous:
    $ref: "#/components/pathItems/ReplicaCheck"
    summary: The member passes /replica, and is a synchronous standby
  /quorum:
    $ref: "#/components/pathItems/ReplicaCheck"
    summary: The member passes /replica, and is a quorum standby
  /async:
    $ref: "#/components/pathItems/ReplicaCheck"
    summary: The member passes /replica, and is neither a synchronous nor a quorum standby
  /asynchronous:
    $ref: "#/components/pathItems/ReplicaCheck"
    summary: The member passes /replica, and is neither a synchronous nor a quorum standby
  /read-only-sync:
    $ref: "#/components/pathItems/ReplicaCheck"
    summary: The member passes /primary, /standby-leader or /sync
  /read-only-synchronous:
    $ref: "#/components/pathItems/ReplicaCheck"
    summary: The member passes /primary, /standby-leader or /sync
  /read-only-quorum:
    $ref: "#/components/pathItems/ReplicaCheck"
    summary: The member passes /primary, /standby-leader or /quorum
  /health:
    $ref: "#/components/pathItems/HealthCheck"
    summary: PostgreSQL runs and responds

  /liveness:
    get:
      operationId: liveness
      summary: Whether the HA cycle runs
      responses:
        "200":
          description: It does, or the cluster is paused
        "503":
          description: It is overdue

  /readiness:
    get:
      operationId: readiness
      summary: Whether the member is the leader, or streams with little lag
      parameters:
        - {$ref: "#/components/parameters/lag"}
        - {name: mode, in: query, description: Count received or replayed WAL, schema: {enum: [write, apply]}}
      responses:
        "200":
          description: It is ready
        "503":
          description: It is not ready

  /patroni:
    get:
      operationId: getStatus
      summary: This member's status
      responses:
        "200":
          description: The status
          content: {application/json: {schema: {$ref: "#/components/schemas/Status"}}}

  /cluster:
    get:
      operationId: getCluster
      summary: All members, from their DCS keys
      responses:
        "200":
          description: The cluster
          content: {application/json: {schema: {$ref: "#/components/schemas/Cluster"}}}
        "503":
          description: The DCS has not been read for ttl
          content: {text/html: {schema: {type: string}}}

  /history:
    get:
      operationId: getHistory
      summary: The promotions
      responses:
        "200":
          description: The history key
          content: {application/json: {schema: {$ref: "#/components/schemas/History"}}}
        "503":
          description: The DCS has not been read yet
          content: {text/html: {schema: {type: string}}}

  /config:
    get:
      operationId: getConfig
      summary: The dynamic configuration
      responses:
        "200":
          description: The configuration
          content: {application/json: {schema: {$ref: "#/components/schemas/Config"}}}
        "502":
          description: There is none
          content: {text/html: {schema: {type: string}}}
    patch:
      operationId: patchConfig
      summary: Merge into the dynamic configuration; null removes a key
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Config"}}}
      responses:
        "200": {$ref: "#/components/responses/NewConfig"}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "409":
          description: The write failed or conflicted
          headers: {Tamada-Outcome: {$ref: "#/components/headers/Outcome"}}
          content: {text/html: {schema: {type: string}}}
        "4XX": {$ref: "#/components/responses/UnreadableBody"}
        "503":
          description: No configuration could be read
          headers: {Tamada-Outcome: {$ref: "#/components/headers/Outcome"}}
          content: {text/html: {schema: {type: string}}}
    put:
      operationId: putConfig
      summary: Replace the dynamic configuration
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Config"}}}
      responses:
        "200": {$ref: "#/components/responses/NewConfig"}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "4XX": {$ref: "#/components/responses/UnreadableBody"}
        "502":
          description: The write failed or conflicted
          headers: {Tamada-Outcome: {$ref: "#/components/headers/Outcome"}}
          content: {text/html: {schema: {type: string}}}
        "503":
          description: The agent is busy or shutting down
          headers: {Tamada-Outcome: {$ref: "#/components/headers/Outcome"}}
          content: {text/html: {schema: {type: string}}}

  /metrics:
    get:
      operationId: getMetrics
      summary: Prometheus metrics
      responses:
        "200":
          description: The metrics
          content: {text/plain: {schema: {type: string}}}

  /failsafe:
    get:
      operationId: getFailsafe
      summary: The failsafe key
      responses:
        "200":
          description: Each member's api_url
          content: {application/json: {schema: {$ref: "#/components/schemas/ApiUrls"}}}
        "502":
          description: The key does not exist
          content: {text/html: {schema: {type: string}}}
    post:
      operationId: postFailsafe
      summary: Between members; a primary that cannot reach the DCS asks to remain primary
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/FailsafeClaim"}}}
      responses:
        "200":
          description: Accepted; the header lsn has this member's WAL position
          content: {text/html: {schema: {type: string}}}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "4XX": {$ref: "#/components/responses/UnreadableBody"}
        "500":
          description: This or another member is the leader
          content: {text/html: {schema: {type: string}}}
        "502":
          description: failsafe_mode is off
          content: {text/html: {schema: {type: string}}}
        "503":
          description: The agent has just started
          headers: {Tamada-Outcome: {$ref: "#/components/headers/Outcome"}}
          content: {text/html: {schema: {type: string}}}

  /citus:
    post:
      operationId: postCitus
      summary: Between members; a Citus worker's leader notifies the coordinator's
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/CitusEvent"}}}
      responses:
        "200":
          description: Received; if the event had no effect, the header Tamada-Warning says why
          content: {text/html: {schema: {type: string}}}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "4XX": {$ref: "#/components/responses/UnreadableBody"}
        "501":
          description: The member has no citus section
          content: {text/html: {schema: {type: string}}}

  /mpp:
    post:
      operationId: postMpp
      summary: Another name of POST /citus
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/CitusEvent"}}}
      responses:
        "200":
          description: Received; if the event had no effect, the header Tamada-Warning says why
          content: {text/html: {schema: {type: string}}}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "4XX": {$ref: "#/components/responses/UnreadableBody"}
        "501":
          description: The member has no citus section
          content: {text/html: {schema: {type: string}}}

  /reload:
    post:
      operationId: reload
      summary: Read the configuration file again
      security: [{}, {password: []}, {certificate: []}]
      responses:
        "202":
          description: The reload is scheduled
          content: {text/html: {schema: {type: string}}}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "503":
          description: The agent is busy or shutting down
          headers: {Tamada-Outcome: {$ref: "#/components/headers/Outcome"}}
          content: {text/html: {schema: {type: string}}}

  /restart:
    post:
      operationId: restart
      summary: Restart PostgreSQL, now or at a scheduled time
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        required: false
        content: {application/json: {schema: {$ref: "#/components/schemas/Restart"}}}
      responses:
        "200":
          description: It has restarted
          content: {text/html: {schema: {type: string}}}
        "202":
          description: It is scheduled
          content: {text/html: {schema: {type: string}}}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "409":
          description: Another restart is scheduled
          content: {text/html: {schema: {type: string}}}
        "422": {$ref: "#/components/responses/InvalidTime"}
        "4XX": {$ref: "#/components/responses/UnreadableBody"}
        "500":
          description: A restart cannot be scheduled while the cluster is paused
          content: {text/html: {schema: {type: string}}}
        "503":
          description: It failed, a condition is not met, or the member is busy
          headers: {Tamada-Outcome: {$ref: "#/components/headers/Outcome"}}
          content: {text/html: {schema: {type: string}}}
    delete:
      operationId: cancelRestart
      summary: Cancel the scheduled restart
      security: [{}, {password: []}, {certificate: []}]
      responses:
        "200":
          description: It is cancelled
          content: {text/html: {schema: {type: string}}}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404":
          description: There is none
          content: {text/html: {schema: {type: string}}}
        "503":
          description: The agent is busy or shutting down
          headers: {Tamada-Outcome: {$ref: "#/components/headers/Outcome"}}
          content: {text/html: {schema: {type: string}}}

  /reinitialize:
    post:
      operationId: reinitialize
      summary: Delete a replica's data, and take a new base backup
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        required: false
        content: {application/json: {schema: {$ref: "#/components/schemas/Reinitialize"}}}
      responses:
        "200":
          description: It has started
          content: {text/html: {schema: {type: string}}}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "4XX": {$ref: "#/components/responses/UnreadableBody"}
        "503":
          description: This is the leader, no leader is running, or the member is busy
          headers: {Tamada-Outcome: {$ref: "#/components/headers/Outcome"}}
          content: {text/html: {schema: {type: string}}}

  /switchover:
    post:
      operationId: switchover
      summary: Move the leader role to a replica
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Switchover"}}}
      responses:
        "200":
          description: There is a new leader
          content: {text/html: {schema: {type: string}}}
        "202":
          description: It is scheduled
          content: {text/html: {schema: {type: string}}}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "412":
          description: The leader's name is wrong, or no candidate is eligible
          content: {text/html: {schema: {type: string}}}
        "422": {$ref: "#/components/responses/InvalidTime"}
        "4XX": {$ref: "#/components/responses/UnreadableBody"}
        "503":
          description: It failed, its result is unknown, or the DCS is unreachable
          headers: {Tamada-Outcome: {$ref: "#/components/headers/Outcome"}}
          content: {text/html: {schema: {type: string}}}
    delete:
      operationId: cancelSwitchover
      summary: Cancel the scheduled switchover
      security: [{}, {password: []}, {certificate: []}]
      responses:
        "200":
          description: It is cancelled
          content: {text/html: {schema: {type: string}}}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404":
          description: There is none
          content: {text/html: {schema: {type: string}}}
        "409":
          description: The write failed or conflicted
          headers: {Tamada-Outcome: {$ref: "#/components/headers/Outcome"}}
          content: {text/html: {schema: {type: string}}}
        "503":
          description: The DCS is unreachable
          headers: {Tamada-Outcome: {$ref: "#/components/headers/Outcome"}}
          content: {text/html: {schema: {type: string}}}

  /failover:
    post:
      operationId: failover
      summary: Promote a replica, even if there is no leader
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Failover"}}}
      responses:
        "200":
          description: There is a new leader
          content: {text/html: {schema: {type: string}}}
        "202":
          description: With leader and scheduled_at, a switchover is scheduled
          content: {text/html: {schema: {type: string}}}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "412":
          description: The leader's name is wrong, or no candidate is eligible
          content: {text/html: {schema: {type: string}}}
        "422": {$ref: "#/components/responses/InvalidTime"}
        "4XX": {$ref: "#/components/responses/UnreadableBody"}
        "503":
          description: It failed, its result is unknown, or the DCS is unreachable
          headers: {Tamada-Outcome: {$ref: "#/components/headers/Outcome"}}
          content: {text/html: {schema: {type: string}}}

  /tamada/why:
    get:
      operationId: getWhy
      summary: What this member is doing, and what would help
      responses:
        "200":
          description: The diagnosis
          content: {application/json: {schema: {$ref: "#/components/schemas/Why"}}}

  /tamada/progress:
    get:
      operationId: getProgress
      summary: The progress of a clone, rewind or restore
      responses:
        "200":
          description: The progress
          content: {application/json: {schema: {$ref: "#/components/schemas/ProgressDocument"}}}

  /tamada/topology:
    get:
      operationId: getTopology
      summary: What a router needs of the DCS, which is read for this request
      responses:
        "200":
          description: The keys, or after 2 s those of the agent's last read
          content: {application/json: {schema: {$ref: "#/components/schemas/Topology"}}}

  /tamada/watch:
    get:
      operationId: watch
      summary: Waits up to 20 s for a change of this member's state, the leader, the members, the configuration or a switchover request
      parameters:
        - {name: version, in: query, description: The version in this member's previous response, schema: {type: string}}
      responses:
        "200":
          description: The present version
          content:
            application/json:
              schema:
                type: object
                required: [version, stopping]
                properties:
                  version: {type: string}
                  stopping: {type: boolean, description: This member's PostgreSQL is about to shut down or is doing so.}

  /tamada/backups:
    get:
      operationId: getBackups
      summary: The pgBackRest repository
      security: [{}, {password: []}, {certificate: []}]
      parameters:
        - {name: archive, in: query, description: With false the WAL is skipped and access is not checked, schema: {type: boolean}}
      responses:
        "200":
          description: Its contents
          content: {application/json: {schema: {$ref: "#/components/schemas/Backups"}}}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "409":
          description: There is no backup.pgbackrest section
          content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}
        "502":
          description: pgBackRest failed
          content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}

  /tamada/diagnostics:
    get:
      operationId: getDiagnostics
      summary: The facts for tamadactl doctor, without paths
      responses:
        "200":
          description: The facts
          content: {application/json: {schema: {$ref: "#/components/schemas/Diagnostics"}}}
    post:
      operationId: getFullDiagnostics
      summary: The same with paths and restricted facts; changes nothing
      parameters:
        - name: fresh
          in: query
          description: Try the logins and archiving now, instead of reusing results for up to 15 minutes
          schema: {type: boolean, default: false}
        - name: slow
          in: query
          description: Unless `fresh` is set, wait 6 s instead of 2 s for each source, and repeat the trials that gave no verdict
          schema: {type: boolean, default: false}
      security: [{}, {password: []}, {certificate: []}]
      responses:
        "200":
          description: The facts
          content: {application/json: {schema: {$ref: "#/components/schemas/Diagnostics"}}}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}

  /tamada/equivalence:
    post:
      operationId: checkEquivalence
      summary: Compares the host with what the databases use; changes nothing
      security: [{}, {password: []}, {certificate: []}]
      responses:
        "200":
          description: The new result, or after 3 s the former one
          content: {application/json: {schema: {$ref: "#/components/schemas/Equivalence"}}}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}

  /tamada/settings:
    post:
      operationId: getSettings
      summary: The effective configuration, with secrets masked; changes nothing
      security: [{}, {password: []}, {certificate: []}]
      responses:
        "200":
          description: The settings
          content: {application/json: {schema: {$ref: "#/components/schemas/Settings"}}}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}

  /tamada/backups/replay:
    post:
      operationId: planReplay
      summary: The archived WAL that this standby lacks
      security: [{}, {password: []}, {certificate: []}]
      responses:
        "200":
          description: That WAL, or null
          content:
            application/json:
              schema:
                type: [object, "null"]
                required: [timeline, from, to]
                properties:
                  timeline: {type: integer}
                  from: {type: string}
                  to: {type: string}
                  obstacle: {type: [string, "null"], description: Why the standby would not replay it}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "502":
          description: The repository or PostgreSQL did not answer
          content: {text/html: {schema: {type: string}}}

  /tamada/backups/trial:
    post:
      operationId: tryBackupRepository
      summary: Tries a backup repository for `tamadactl backups setup`; changes no configuration
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                repository: {type: string, description: "The proposed backup.repository; without it, the present one is read"}
                secrets: {type: string, description: "S3 keys and a passphrase, encrypted as in the DCS key secrets"}
                mark: {type: integer, description: "The directory to leave in the repository; without it, all are removed"}
      responses:
        "200":
          description: The result
          content:
            application/json:
              schema:
                type: object
                required: [result]
                properties:
                  result: {type: string, enum: [passed, failed]}
                  reason: {type: string}
                  marks: {type: array, items: {type: integer}}
                  config_file: {type: [string, "null"]}
                  needs_restart: {type: boolean}
                  repository_host: {type: [string, "null"]}
                  encryption: {type: string, enum: ["on", "off", plain_stanza]}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}

  /tamada/parameters:
    post:
      operationId: tryParameters
      summary: The warnings that PostgreSQL parameters would cause on this member; changes nothing
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        required: true
        description: Instead of `parameters`, a member tries a `proposed` dynamic configuration, or reports its progress with a `stored` one.
        content:
          application/json:
            schema:
              type: object
              required: [parameters]
              properties:
                parameters: {$ref: "#/components/schemas/Object"}
                proposed: {$ref: "#/components/schemas/Object"}
                stored: {$ref: "#/components/schemas/Object"}
      responses:
        "200":
          description: The warnings
          content: {application/json: {schema: {type: object, properties: {warnings: {type: array, items: {type: string}}, unchecked: {type: string}, progress: {$ref: "#/components/schemas/Object"}}}}}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "504": {description: The check timed out}

  /tamada/hba:
    post:
      operationId: checkHba
      summary: The member's pg_hba rules, and its verdict on other rules; changes nothing
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        content: {application/json: {schema: {type: object, properties: {rules: {type: array, items: {type: string}}}}}}
      responses:
        "200":
          description: The status
          content: {application/json: {schema: {$ref: "#/components/schemas/HbaStatus"}}}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}

  /tamada/vip:
    post:
      operationId: updateVipConnections
      summary: Used between members; the owner of a virtual IP copies its client connections
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [address]
              properties:
                address: {type: string}
                opened: {$ref: "#/components/schemas/VipConnections"}
                closed: {$ref: "#/components/schemas/VipConnections"}
                list: {type: boolean}
      responses:
        "200":
          description: The size of the member's list, and with `list` its entries
          content:
            application/json:
              schema:
                type: object
                required: [count, connections]
                properties: {count: {type: integer}, connections: {$ref: "#/components/schemas/VipConnections"}}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404":
          description: The address is not in this member's vip section
          content: {text/html: {schema: {type: string}}}

  /tamada/upgrade/manifest:
    post:
      operationId: getUpgradeManifest
      summary: Used between members in a major upgrade; changes nothing
      security: [{password: []}, {certificate: []}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [member, offset]
              properties: {member: {type: string}, offset: {type: integer}}
      responses:
        "200":
          description: Up to 2 MiB of the manifest; empty at its end
          content: {application/octet-stream: {schema: {type: string}}}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "409":
          description: This member leads no upgrade in the phase linking
          content: {text/html: {schema: {type: string}}}
        "500":
          description: The manifest cannot be read
          content: {text/html: {schema: {type: string}}}

  /tamada/events:
    get:
      operationId: getEvents
      summary: The cluster's latest events, oldest first
      responses:
        "200":
          description: The events
          content: {application/json: {schema: {$ref: "#/components/schemas/Events"}}}
    post:
      operationId: mergeEvents
      summary: Used between members to merge their events
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Events"}}}
      responses:
        "200":
          description: The merged events
          content: {application/json: {schema: {$ref: "#/components/schemas/Events"}}}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}

  /tamada/notify-test:
    post:
      operationId: testNotify
      summary: Send a test notification
      security: [{}, {password: []}, {certificate: []}]
      responses:
        "200":
          description: The result for each configured channel
          content:
            application/json:
              schema:
                type: array
                items: {type: object, properties: {channel: {enum: [webhook, command]}, error: {type: [string, "null"]}}}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}

  /tamada/beside:
    post:
      operationId: beside
      summary: Restore, show or discard a copy on this member's host
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [action]
              properties:
                action: {type: string, enum: [start, status, discard, archive]}
                target_time: {type: string}
                target_lsn: {type: string}
                target_name: {type: string}
                set: {type: string}
                timeline: {type: integer}
                port: {type: integer}
                keep: {type: integer, description: Seconds until a ready copy is removed}
                dry_run: {type: boolean}
                archive_wal: {type: boolean, description: Whether a dry run accepts WAL that is not archived yet}
      responses:
        "200":
          description: The copy, if there is one
          content:
            application/json:
              schema:
                type: object
                properties:
                  copy:
                    type: object
                    required: [state, target, set, timeline, size, directory, port]
                    properties:
                      state: {type: string, enum: [planned, working, ready, failed]}
                      target: {type: string}
                      set: {type: string}
                      timeline: {type: integer}
                      size: {type: integer}
                      directory: {type: string}
                      port: {type: integer}
                      progress: {type: string}
                      error: {type: string}
                      expires_at: {type: string}
                      last_commit: {type: string}
                      connect: {type: string}
                      copy_back: {type: string}
                      unusable: {type: string, description: Why the member cannot run a database of the copy}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403":
          description: Access is denied, or the API requires no authentication
          content: {text/html: {schema: {type: string}}}
        "409":
          description: It is refused, with the reason
          content: {text/html: {schema: {type: string}}}
        "4XX": {$ref: "#/components/responses/UnreadableBody"}

  /tamada/pitr:
    post:
      operationId: pitr
      summary: Start, confirm, retry or abort a point-in-time recovery
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/PitrRequest"}}}
      responses:
        "200":
          description: The new pitr key
          content: {application/json: {schema: {$ref: "#/components/schemas/Pitr"}}}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403":
          description: Access is denied, or the API requires no authentication
          content: {text/html: {schema: {type: string}}}
        "409":
          description: It is refused, with the reason
          content: {text/html: {schema: {type: string}}}
        "4XX": {$ref: "#/components/responses/UnreadableBody"}
        "503":
          description: The DCS is unreachable
          headers: {Tamada-Outcome: {$ref: "#/components/headers/Outcome"}}
          content: {text/html: {schema: {type: string}}}

  /tamada/upgrade:
    get:
      operationId: getUpgrade
      summary: The latest major upgrade
      responses:
        "200":
          description: The upgrade key
          content: {application/json: {schema: {$ref: "#/components/schemas/Upgrade"}}}
        "404":
          description: There has been none
          content: {text/html: {schema: {type: string}}}
    post:
      operationId: upgrade
      summary: Start, abort, roll back or finalize a major upgrade
      security: [{}, {password: []}, {certificate: []}]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/UpgradeRequest"}}}
      responses:
        "200":
          description: The new upgrade key
          content: {application/json: {schema: {$ref: "#/components/schemas/Upgrade"}}}
        "400": {$ref: "#/components/responses/InvalidBody"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403":
          description: Access is denied, or the API requires no authentication
          content: {text/html: {schema: {type: string}}}
        "409":
          description: It is refused, with the reason
          content: {text/html: {schema: {type: string}}}
        "4XX": {$ref: "#/components/responses/UnreadableBody"}
        "503":
          description: The DCS is unreachable
          headers: {Tamada-Outcome: {$ref: "#/components/headers/Outcome"}}
          content: {text/html: {schema: {type: string}}}

  /tamada/openapi.yaml:
    get:
      operationId: getOpenApi
      summary: This description
      responses:
        "200":
          description: The description
          content: {application/yaml: {schema: {type: string}}}

  /ui:
    get:
      operationId: openDashboard
      summary: The way to the dashboard
      responses:
        "302":
          description: A redirect to /ui/
          content: {text/html: {schema: {type: string}}}

  /ui/:
    get:
      operationId: getDashboard
      summary: The dashboard's page
      security: [{}, {password: []}, {certificate: []}]
      responses:
        "200":
          description: The page
          content: {text/html: {schema: {type: string}}}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}

  /ui/state:
    get:
      operationId: getDashboardState
      summary: What the dashboard shows; its fields may change with any release
      security: [{}, {password: []}, {certificate: []}]
      responses:
        "200":
          description: The latest overview
          content: {application/json: {schema: {$ref: "#/components/schemas/Object"}}}
        "202":
          description: The first overview is being collected
          content: {text/html: {schema: {type: string}}}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}

  /ui/{file}:
    get:
      operationId: getDashboardFile
      summary: A script, style or image of the dashboard
      security: [{}, {password: []}, {certificate: []}]
      parameters:
        - {name: file, in: path, required: true, schema: {type: string}, example: main.js}
      responses:
        "200":
          description: The file
          content:
            text/javascript: {schema: {type: string}}
            text/css: {schema: {type: string}}
            image/svg+xml: {schema: {type: string}}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404":
          description: There is no such file
          content: {text/html: {schema: {type: string}}}

components:
  securitySchemes:
    password: {type: http, scheme: basic, description: restapi.authentication}
    certificate: {type: mutualTLS, description: restapi.verify_client}

  parameters:
    lag: {name: lag, in: query, description: The most that a replica may be behind, schema: {type: string}, example: 16MB}

  pathItems:
    HealthCheck:
      description: For /health, each query parameter `tag_NAME=VALUE` also requires that tag.
      get:
        responses:
          "200": {$ref: "#/components/responses/Passed"}
          "503": {$ref: "#/components/responses/Failed"}
      head:
        responses: {"200": {description: The check passes}, "503": {description: The check fails}}
      options:
        responses: {"200": {description: The check passes}, "503": {description: The check fails}}
    ReplicaCheck:
      description: Each query parameter `tag_NAME=VALUE` also requires that tag.
      parameters:
        - {$ref: "#/components/parameters/lag"}
        - {name: replication_state, in: query, schema: {enum: [streaming, in archive recovery]}}
      get:
        responses:
          "200": {$ref: "#/components/responses/Passed"}
          "503": {$ref: "#/components/responses/Failed"}
      head:
        responses: {"200": {description: The check passes}, "503": {description: The check fails}}
      options:
        responses: {"200": {description: The check passes}, "503": {description: The check fails}}

  headers:
    Outcome:
      description: Present if the request may have taken effect, or still may, whatever the body says
      schema: {type: string, enum: [unknown]}

  responses:
    Passed:
      description: The check passes
      content: {application/json: {schema: {$ref: "#/components/schemas/Status"}}}
    Failed:
      description: The check fails
      content: {application/json: {schema: {$ref: "#/components/schemas/Status"}}}
    NewConfig:
      description: The new configuration
      headers:
        Tamada-Warning: {description: One for each invalid value or unknown key, schema: {type: string}}
      content: {application/json: {schema: {$ref: "#/components/schemas/Config"}}}
    InvalidBody:
      description: The body is not a JSON object, or a field is missing or invalid
      content: {text/html: {schema: {type: string}}}
    UnreadableBody:
      description: The body took more than 10 s (408), has no Content-Length (411), or exceeds 1 MiB (413)
      content: {text/html: {schema: {type: string}}}
    InvalidTime:
      description: The time cannot be parsed, or is in the past
      content: {text/html: {schema: {type: string}}}
    Unauthorized:
      description: The password is missing or wrong
      content: {text/html: {schema: {type: string}}}
    Forbidden:
      description: The address is not in the allowlist, or the client certificate is missing
      content: {text/html: {schema: {type: string}}}

  schemas:
    Events:
      type: object
      required: [scope, member, channels, events]
      properties:
        scope: {type: string}
        member: {type: string}
        channels: {type: array, items: {enum: [webhook, command]}, description: What this member's notify section has}
        events: {type: array, items: {$ref: "#/components/schemas/Event"}}

    Event:
      type: object
      required: [id, at, kind, text, recorded_by]
      properties:
        id: {type: string}
        at: {type: string}
        kind: {type: string, examples: [failover, member-lost]}
        subject: {type: [string, "null"]}
        text: {type: string}
        ends: {type: array, items: {type: string}, description: The IDs of the events that end with this one}
        recorded_by: {type: string}
        severity: {enum: [info, warning, critical], description: Absent if the kind decides it}
        until: {type: string, description: When a silence expires}
        silenced: {$ref: "#/components/schemas/Flag"}
        finding:
          type: object
          properties:
            check: {type: string}
            object: {type: [string, "null"]}
        sent: {type: array, items: {enum: [webhook, command]}}
        change:
          type: object
          properties:
            from: {type: string}
            to: {type: string}
            cause: {enum: [requested, switchback, lock-expired, host-silent, postgres-failed, stalled, shutdown, unknown]}
            duration_seconds: {type: [number, "null"]}
            loss: {enum: [none, possible, lost]}
            lost_transactions: {type: [integer, "null"]}
            lost_bytes: {type: [integer, "null"]}
            timeline: {type: [integer, "null"]}
            lsn: {type: [string, "null"]}

    Object: {type: object, additionalProperties: true}
    Strings: {type: array, items: {type: string}}
    Flag: {type: boolean, enum: [true], description: Absent instead of false}
    Position: {type: integer, description: A WAL position as a byte offset}
    Lsn: {type: string, description: "A WAL position such as 0/4000000, or unknown"}
    Lag: {oneOf: [{type: integer}, {enum: [unknown]}], description: Bytes behind the leader's published position}
    Time: {type: string, description: "ISO 8601 with a zone, and with T or a space before the time"}
    Config: {type: object, additionalProperties: true, description: The keys of docs/reference/configuration.md}
    ApiUrls: {type: object, additionalProperties: {type: string}}
    Error:
      type: object
      required: [error]
      properties:
        error: {type: string}

    Status:
      type: object
      description: The fields from postmaster_start_time to quorum_standby are absent while PostgreSQL does not respond.
      required: [state, role, dcs_last_seen, patroni]
      properties:
        state: {type: string, examples: [running, starting, stopped, stalled, unknown]}
        role: {enum: [primary, replica, standby_leader, promoted, demoted, uninitialized]}
        postmaster_start_time: {$ref: "#/components/schemas/Time"}
        server_version: {type: integer}
        xlog:
          type: object
          description: A primary has location, and a standby the others.
          properties:
            location: {$ref: "#/components/schemas/Position"}
            received_location: {$ref: "#/components/schemas/Position"}
            replayed_location: {$ref: "#/components/schemas/Position"}
            replayed_timestamp: {type: [string, "null"]}
            paused: {type: boolean}
        timeline: {type: [integer, "null"]}
        history:
          type: array
          description: Tamada. The last five ancestors of the timeline, each with its switchpoint.
          items: {type: array, items: {type: integer}}
        origin:
          type: object
          description: Tamada. The timeline fingerprint.
          properties:
            timeline: {type: integer}
            checksum: {type: string}
        newest_timeline:
          type: integer
          description: Tamada. The newest timeline whose history file a standby has. Only in synchronous mode, with unreplayed WAL.
        logins_fail: {type: boolean, description: Tamada. Only failing logins keep this member from being promoted.}
        login_age_ms: {type: integer, description: Tamada. The age of the last login check that passed. Only while the leader is stalled.}
        xlog_age_ms: {type: integer, description: Tamada. How long before the request a slow quorum voter read its position.}
        detached_at: {type: string}
        reads_own_wal: {$ref: "#/components/schemas/Flag"}
        waits_for_delay: {$ref: "#/components/schemas/Flag"}
        replication_state: {enum: [streaming, in archive recovery]}
        logical_slots:
          type: array
          items: {type: string}
          description: Tamada. The logical slots that a consumer could use after this standby's promotion.
        stalled: {type: string, description: Tamada. What makes no progress on this member.}
        stuck: {type: string, description: Tamada. Why this standby cannot catch up.}
        stale: {type: string, description: Tamada. Why this standby fails the health checks that have the parameter lag.}
        replication:
          type: array
          items:
            type: object
            properties:
              usename: {type: [string, "null"]}
              application_name: {type: [string, "null"]}
              client_addr: {type: [string, "null"]}
              state: {type: [string, "null"]}
              sync_state: {type: [string, "null"]}
              sync_priority: {type: [integer, "null"]}
              name_conflict: {type: string, description: Tamada. Why this is not the member whose name it has.}
        sync_standby: {$ref: "#/components/schemas/Flag"}
        quorum_standby: {$ref: "#/components/schemas/Flag"}
        pause: {$ref: "#/components/schemas/Flag"}
        cluster_unlocked: {$ref: "#/components/schemas/Flag"}
        failsafe_mode_is_active: {$ref: "#/components/schemas/Flag"}
        failsafe_mode_is_unknown: {$ref: "#/components/schemas/Flag"}
        dcs_last_seen: {type: integer, description: Epoch seconds}
        tags: {$ref: "#/components/schemas/Object"}
        database_system_identifier: {type: string}
        pending_restart: {$ref: "#/components/schemas/Flag"}
        pending_restart_reason: {$ref: "#/components/schemas/RestartReasons"}
        pending_configuration: {type: object, additionalProperties: {type: string}, description: Tamada. Settings that are not applied.}
        scheduled_restart: {$ref: "#/components/schemas/ScheduledRestart"}
        failed_reinitialize:
          type: object
          properties:
            error: {type: string}
            at: {$ref: "#/components/schemas/Time"}
        watchdog_failed: {$ref: "#/components/schemas/Flag"}
        restored: {$ref: "#/components/schemas/Flag"}
        discarded:
          type: object
          description: Tamada. The WAL that the last rewind discarded.
          properties:
            timeline: {type: integer}
            from: {$ref: "#/components/schemas/Position"}
            to: {$ref: "#/components/schemas/Position"}
            transactions: {type: [integer, "null"]}
        at_stake:
          type: object
          description: Tamada. Where this leader was promoted, and what the former leader last published.
          properties:
            from: {$ref: "#/components/schemas/Position"}
            told: {$ref: "#/components/schemas/Position"}
        guard: {enum: [starting, armed, disarmed, failed], description: Tamada. Absent if the guard is off.}
        vip:
          type: array
          description: Tamada. The configured virtual IPs; health checks omit them.
          items:
            type: object
            properties:
              address: {type: string}
              interface: {type: [string, "null"]}
              role: {enum: [primary, replica]}
              up: {type: boolean}
              programs: {type: boolean, description: Present for the address of vip.programs.}
              error: {type: [string, "null"]}
        patroni:
          type: object
          required: [version, scope, name]
          properties:
            version: {type: string, description: The Patroni version whose behaviour is implemented}
            scope: {type: string}
            name: {type: string}
    RestartReasons:
      type: object
      additionalProperties:
        type: object
        properties:
          old_value: {type: string}
          new_value: {type: string}
    ScheduledRestart:
      type: object
      description: With the conditions of the request.
      additionalProperties: true
      properties:
        schedule: {$ref: "#/components/schemas/Time"}

    Cluster:
      type: object
      required: [members, scope]
      properties:
        members: {type: array, items: {$ref: "#/components/schemas/Member"}}
        scope: {type: string}
        pause: {$ref: "#/components/schemas/Flag"}
        scheduled_switchover:
          type: object
          required: [at]
          properties:
            site: {type: string}
            at: {$ref: "#/components/schemas/Time"}
            from: {type: string}
            to: {type: string}
    Member:
      type: object
      required: [name, role, state, api_url]
      properties:
        name: {type: string}
        role: {enum: [leader, standby_leader, sync_standby, quorum_standby, replica]}
        state: {type: string}
        api_url: {type: [string, "null"]}
        host: {type: string}
        port: {type: integer}
        timeline: {type: integer}
        pending_restart: {$ref: "#/components/schemas/Flag"}
        pending_restart_reason: {$ref: "#/components/schemas/RestartReasons"}
        scheduled_restart: {$ref: "#/components/schemas/ScheduledRestart"}
        tags: {$ref: "#/components/schemas/Object"}
        receive_lsn: {$ref: "#/components/schemas/Lsn"}
        receive_lag: {$ref: "#/components/schemas/Lag"}
        replay_lsn: {$ref: "#/components/schemas/Lsn"}
        replay_lag: {$ref: "#/components/schemas/Lag"}
        lsn: {$ref: "#/components/schemas/Lsn"}
        lag: {$ref: "#/components/schemas/Lag"}
        stuck: {type: string}
        stalled: {type: string}
        primary_without_lock: {type: boolean}
        site: {type: string}
    Topology:
      type: object
      required: [scope, current, leader, members]
      properties:
        scope: {type: string}
        database_system_identifier: {type: [string, "null"]}
        current: {type: boolean, description: The DCS was read after the request had arrived.}
        leader: {type: [string, "null"]}
        switchover: {type: [string, "null"], description: Identifies a request that the leader step down now.}
        fast_failover: {type: boolean}
        mode:
          type: [object, "null"]
          properties:
            ttl: {type: [number, "null"]}
            pause: {type: boolean}
            standby_cluster: {type: boolean}
        optime: {$ref: "#/components/schemas/Position"}
        members:
          type: object
          description: By name, the fields of each member key that a router uses.
          additionalProperties: {$ref: "#/components/schemas/Object"}
    History:
      type: array
      items:
        type: array
        description: The timeline that ended, where, why and with what loss; if known, when, and the new leader.
        prefixItems: [{type: integer}, {$ref: "#/components/schemas/Position"}, {type: string}, {type: [string, "null"]}, {type: string}]

    Why:
      type: object
      required: [name, role, state, code, severity, status, since, seconds, cause, hint, progress, paused_since, scope, members]
      properties:
        name: {type: string}
        role: {type: [string, "null"]}
        state: {type: [string, "null"]}
        code: {type: string, description: One of docs/reference/codes.md}
        severity: {enum: [ok, info, warning, fatal]}
        status: {type: [string, "null"]}
        since: {type: [string, "null"]}
        seconds: {type: [integer, "null"]}
        cause: {type: [string, "null"]}
        hint: {type: [string, "null"]}
        progress: {$ref: "#/components/schemas/Progress"}
        paused_since: {type: [string, "null"]}
        scope: {type: string}
        members: {$ref: "#/components/schemas/ApiUrls"}
        checks_dcs: {type: boolean, description: The hint is to check the DCS}
    ProgressDocument:
      type: object
      required: [progress]
      properties:
        progress: {$ref: "#/components/schemas/Progress"}
        step: {type: [string, "null"], description: The long step that is making progress}
        step_name: {type: string, description: That step without its processes and its time}
        stalled: {type: [string, "null"], description: What a step without progress waits for}
    Progress:
      type: [object, "null"]
      properties:
        program: {type: string}
        bytes: {type: [integer, "null"]}
        percent: {type: [integer, "null"]}
        elapsed_seconds: {type: integer}

    Backups:
      type: object
      description: docs/reference/backups.md has the fields of the lists.
      properties:
        stanza: {type: string}
        repo: {type: integer}
        system_id: {type: string}
        wal_segment_size: {type: integer}
        backups: {type: array, items: {$ref: "#/components/schemas/Object"}}
        former_backups: {type: array, items: {$ref: "#/components/schemas/Object"}}
        ranges: {type: array, items: {$ref: "#/components/schemas/Object"}}
        timelines: {type: array, items: {$ref: "#/components/schemas/Object"}}
        wal: {type: array, items: {$ref: "#/components/schemas/Object"}}
    Diagnostics:
      type: object
      description: A part that could not be read has the field error, and proves_damage if the error is PostgreSQL's.
      required: [member, received_at, sent_at, reads_dcs, peers, server, host]
      properties:
        member: {type: string}
        received_at: {$ref: "#/components/schemas/Time"}
        sent_at: {$ref: "#/components/schemas/Time"}
        reads_dcs: {type: boolean}
        voter: {type: [string, "null"]}
        peers:
          type: array
          items:
            type: object
            properties:
              member: {type: string}
              rest_error: {type: [string, "null"]}
              postgres_error: {type: [string, "null"]}
        guard: {type: [string, "null"]}
        unapplied: {$ref: "#/components/schemas/Strings"}
        unapplied_items: {$ref: "#/components/schemas/Object"}
        secrets: {$ref: "#/components/schemas/Object"}
        equivalence: {$ref: "#/components/schemas/Equivalence"}
        stalled_step: {type: [string, "null"]}
        login: {$ref: "#/components/schemas/Object"}
        crash_loop: {type: string}
        voter_failure: {type: string}
        voter_links: {type: array, items: {$ref: "#/components/schemas/Object"}}
        services: {type: array, items: {$ref: "#/components/schemas/Object"}}
        server: {$ref: "#/components/schemas/Object"}
        host: {$ref: "#/components/schemas/Object"}
        routing: {$ref: "#/components/schemas/Object"}
        preconditions: {$ref: "#/components/schemas/Object"}
        restricted: {type: [object, "null"], additionalProperties: true}
    Equivalence:
      type: object
      required: [differences]
      properties:
        differences:
          type: array
          items:
            type: object
            properties:
              code: {type: string}
              text: {type: string}
              name: {type: string}
              affected: {$ref: "#/components/schemas/Strings"}
              affected_count: {type: integer}
              needs_preload: {type: boolean}
              loaded_by: {type: string}
              is_fatal: {type: boolean}
        published: {$ref: "#/components/schemas/Object"}
        is_pending: {type: boolean}
        incomplete: {type: [string, "null"]}
    VipConnections:
      type: array
      description: Pairs of a client's ADDRESS:PORT and the port on the virtual IP
      items: {type: array, items: {type: [string, integer]}}
    HbaStatus:
      type: object
      required: [running, loaded]
      properties:
        overridden_by:
          type: [object, "null"]
          properties: {key: {type: string}, location: {type: [string, "null"]}}
        rules: {type: [array, "null"], items: {type: string}}
        running: {type: boolean}
        loaded: {type: boolean}
        problem: {type: [string, "null"]}
        verdict:
          type: [object, "null"]
          properties: {result: {enum: [accepted, invalid, locks_out, unchecked]}, reason: {type: string}}
        router_bypasses:
          type: array
          items:
            type: object
            properties: {rule: {type: string}, rejects: {type: boolean}, admitted_by: {type: string}}
        knows_subnets: {type: boolean}

    Settings:
      type: object
      required: [member, settings, ignored]
      properties:
        member: {type: string}
        settings:
          type: array
          items:
            type: object
            properties:
              key: {type: string}
              value: {description: Any JSON value}
              layer: {enum: [default, dynamic, file, environment, derived, start]}
              source: {type: [string, "null"]}
              note: {type: [string, "null"]}
        ignored: {$ref: "#/components/schemas/Strings"}
    Pitr:
      type: object
      description: docs/design/dcs-keys.md has all fields. The response to start also has backup and caveat.
      additionalProperties: true
      properties:
        id: {type: integer}
        member: {type: string}
        phase: {type: string}
        plan: {$ref: "#/components/schemas/Object"}

    Restart:
      type: object
      additionalProperties: false
      properties:
        schedule: {$ref: "#/components/schemas/Time"}
        role: {enum: [primary, standby_leader, replica], description: Only with this role}
        postgres_version: {type: string, description: Only if the running version is older}
        restart_pending: {description: "If present, only if a restart is pending"}
        timeout: {type: [number, string], description: Replaces primary_start_timeout}
    Reinitialize:
      type: object
      properties:
        force: {type: boolean, description: Cancel the job that the member is running}
        from_leader: {type: boolean, description: Take the base backup from the leader}
    Switchover:
      type: object
      required: [leader]
      properties:
        leader: {type: string}
        candidate: {type: string, description: Required while the cluster is paused}
        site: {type: string, description: Any member in this site; ignored with candidate}
        scheduled_at: {$ref: "#/components/schemas/Time"}
        cancel_for:
          type: string
          description: >-
            The harms for which the leader drops the request, separated by commas: lost-unlogged-rows, lost-slots,
            broken-database
    Failover:
      type: object
      required: [candidate]
      properties:
        candidate: {type: string}
        leader: {type: string, description: Makes the request a switchover}
    CitusEvent:
      type: object
      required: [type, group, leader, timeout, cooldown]
      properties:
        type: {type: string, enum: [before_demote, before_promote, after_promote]}
        group: {type: integer}
        leader: {type: string}
        timeout: {type: number, description: The longest pause in seconds}
        cooldown: {type: number, description: The seconds after which transactions that delay the pause are terminated}
    FailsafeClaim:
      type: object
      required: [name, conn_url, api_url]
      properties:
        name: {type: string}
        conn_url: {type: string}
        api_url: {type: string}
        slots: {type: [object, "null"], additionalProperties: {$ref: "#/components/schemas/Position"}}
        ttl: {type: number, description: Tamada. In seconds.}
    Upgrade:
      type: object
      description: docs/design/dcs-keys.md has all fields.
      additionalProperties: true
      properties:
        id: {type: integer}
        phase: {type: string}
        members: {$ref: "#/components/schemas/Object"}

    UpgradeRequest:
      type: object
      description: start needs to, and the other actions need id.
      required: [action]
      properties:
        action: {enum: [start, abort, rollback, finalize, update_extensions, keep_extensions]}
        id: {type: integer}
        to: {type: integer}
        reserve: {type: [string, boolean], description: A member's name or false}
        check_only: {type: boolean, default: false}
        after_check: {type: boolean, default: false}
        drop_logical_slots: {type: boolean, default: false}
        update_extensions: {type: boolean, default: false}
        without_backup: {type: boolean, default: false}
        dry_run: {type: boolean, default: false}

    PitrRequest:
      type: object
      description: start needs exactly one target, and the other actions need id.
      required: [action]
      properties:
        action: {enum: [start, promote, retry, abort]}
        id: {type: integer}
        target_time: {$ref: "#/components/schemas/Time"}
        target_lsn: {type: string}
        target_name: {type: string}
        set: {type: string, description: The backup's label}
        timeline: {type: integer}
        archive_wal: {type: boolean, default: true}
        dry_run: {type: boolean, default: false}
