# A Zabbix 7.0 template with the alerts of alerts.yml. docs/operate/zabbix.md says how to use it.
#
# One Zabbix host stands for a cluster, so that an alert about the cluster is one problem. Each member is scraped by an
# item of its own, because a lost host must not delay the others. tamada.metrics joins the pages, and all other items
# select from it, as a rule does in Prometheus. A calculated item cannot join discovered items, so their number is fixed.
#
# Above each trigger is its rule's expression, which a test compares. For the rule's `for`, no value in that time may
# be good, and the value before it must be bad too: otherwise a new item would fire with its first value.
# Lost items stay enabled, because the problem of a disabled trigger never ends.
zabbix_export:
  version: '7.0'
  template_groups:
    - uuid: e10c56bbcddf4e6e91e9ae4aae1674b3
      name: 'Templates/Databases'
  templates:
    - uuid: ed16f212d0394ef6952cf0a6233304fa
      template: 'Tamada by HTTP'
      name: 'Tamada by HTTP'
      description: |-
        The alerts of a Tamada cluster. Link this to one host for each cluster, and give that host a macro for each member.
        The value -1 means that no member reports the metric.
        See /usr/share/doc/tamada/manual/operate/zabbix.md.
      groups:
        - name: 'Templates/Databases'
      items:
        - uuid: '92891a5b067e42658fc31e56dc09fb47'
          name: 'Scrape 1'
          type: HTTP_AGENT
          key: 'tamada.scrape[1]'
          delay: 15s
          history: 1h
          value_type: TEXT
          trends: '0'
          preprocessing:
            - type: CHECK_NOT_SUPPORTED
              parameters:
                - '-1'
              error_handler: CUSTOM_VALUE
              error_handler_params: down
            - type: JAVASCRIPT
              parameters:
                - |-
                  var instance = '{$TAMADA.URL.1}'.replace(/^\w+:\/\/|\/.*/g, '');
                  if (instance === '') return '';
                  var label = 'instance="' + instance + '"';
                  if (!/^# TYPE /m.test(value)) return 'up{' + label + '} 0\n';
                  return 'up{' + label + '} 1\n' + value
                    .replace(/^#.*\n/gm, '')
                    .replace(/^tamada_router_up\{/m, '$&' + label + ',')
                    .replace(/^patroni_dcs_last_seen(\{.*\}) .*/m, '$&\nscrape_time$1 ' + Math.floor(Date.now() / 1000));
          timeout: 10s
          url: '{$TAMADA.URL.1}'
          follow_redirects: 'NO'
          verify_peer: 'YES'
          verify_host: 'YES'
        - uuid: '3d21042a10d748138e6a61d01c954238'
          name: 'Scrape 2'
          type: HTTP_AGENT
          key: 'tamada.scrape[2]'
          delay: 15s
          history: 1h
          value_type: TEXT
          trends: '0'
          preprocessing:
            - type: CHECK_NOT_SUPPORTED
              parameters:
                - '-1'
              error_handler: CUSTOM_VALUE
              error_handler_params: down
            - type: JAVASCRIPT
              parameters:
                - |-
                  var instance = '{$TAMADA.URL.2}'.replace(/^\w+:\/\/|\/.*/g, '');
                  if (instance === '') return '';
                  var label = 'instance="' + instance + '"';
                  if (!/^# TYPE /m.test(value)) return 'up{' + label + '} 0\n';
                  return 'up{' + label + '} 1\n' + value
                    .replace(/^#.*\n/gm, '')
                    .replace(/^tamada_router_up\{/m, '$&' + label + ',')
                    .replace(/^patroni_dcs_last_seen(\{.*\}) .*/m, '$&\nscrape_time$1 ' + Math.floor(Date.now() / 1000));
          timeout: 10s
          url: '{$TAMADA.URL.2}'
          follow_redirects: 'NO'
          verify_peer: 'YES'
          verify_host: 'YES'
        - uuid: f83d985969574644aeee911d8ef92d52
          name: 'Scrape 3'
          type: HTTP_AGENT
          key: 'tamada.scrape[3]'
          delay: 15s
          history: 1h
          value_type: TEXT
          trends: '0'
          preprocessing:
            - type: CHECK_NOT_SUPPORTED
              parameters:
                - '-1'
              error_handler: CUSTOM_VALUE
              error_handler_params: down
            - type: JAVASCRIPT
              parameters:
                - |-
                  var instance = '{$TAMADA.URL.3}'.replace(/^\w+:\/\/|\/.*/g, '');
                  if (instance === '') return '';
                  var label = 'instance="' + instance + '"';
                  if (!/^# TYPE /m.test(value)) return 'up{' + label + '} 0\n';
                  return 'up{' + label + '} 1\n' + value
                    .replace(/^#.*\n/gm, '')
                    .replace(/^tamada_router_up\{/m, '$&' + label + ',')
                    .replace(/^patroni_dcs_last_seen(\{.*\}) .*/m, '$&\nscrape_time$1 ' + Math.floor(Date.now() / 1000));
          timeout: 10s
          url: '{$TAMADA.URL.3}'
          follow_redirects: 'NO'
          verify_peer: 'YES'
          verify_host: 'YES'
        - uuid: '8752effdec434a9b848dd6f7139ff3ab'
          name: 'Scrape 4'
          type: HTTP_AGENT
          key: 'tamada.scrape[4]'
          delay: 15s
          history: 1h
          value_type: TEXT
          trends: '0'
          preprocessing:
            - type: CHECK_NOT_SUPPORTED
              parameters:
                - '-1'
              error_handler: CUSTOM_VALUE
              error_handler_params: down
            - type: JAVASCRIPT
              parameters:
                - |-
                  var instance = '{$TAMADA.URL.4}'.replace(/^\w+:\/\/|\/.*/g, '');
                  if (instance === '') return '';
                  var label = 'instance="' + instance + '"';
                  if (!/^# TYPE /m.test(value)) return 'up{' + label + '} 0\n';
                  return 'up{' + label + '} 1\n' + value
                    .replace(/^#.*\n/gm, '')
                    .replace(/^tamada_router_up\{/m, '$&' + label + ',')
                    .replace(/^patroni_dcs_last_seen(\{.*\}) .*/m, '$&\nscrape_time$1 ' + Math.floor(Date.now() / 1000));
          timeout: 10s
          url: '{$TAMADA.URL.4}'
          follow_redirects: 'NO'
          verify_peer: 'YES'
          verify_host: 'YES'
        - uuid: a424970ccc08462db9bc8ae787988c62
          name: 'Scrape 5'
          type: HTTP_AGENT
          key: 'tamada.scrape[5]'
          delay: 15s
          history: 1h
          value_type: TEXT
          trends: '0'
          preprocessing:
            - type: CHECK_NOT_SUPPORTED
              parameters:
                - '-1'
              error_handler: CUSTOM_VALUE
              error_handler_params: down
            - type: JAVASCRIPT
              parameters:
                - |-
                  var instance = '{$TAMADA.URL.5}'.replace(/^\w+:\/\/|\/.*/g, '');
                  if (instance === '') return '';
                  var label = 'instance="' + instance + '"';
                  if (!/^# TYPE /m.test(value)) return 'up{' + label + '} 0\n';
                  return 'up{' + label + '} 1\n' + value
                    .replace(/^#.*\n/gm, '')
                    .replace(/^tamada_router_up\{/m, '$&' + label + ',')
                    .replace(/^patroni_dcs_last_seen(\{.*\}) .*/m, '$&\nscrape_time$1 ' + Math.floor(Date.now() / 1000));
          timeout: 10s
          url: '{$TAMADA.URL.5}'
          follow_redirects: 'NO'
          verify_peer: 'YES'
          verify_host: 'YES'
        - uuid: '57fda402bfad4728b3aada0a0e345213'
          name: 'Scrape 6'
          type: HTTP_AGENT
          key: 'tamada.scrape[6]'
          delay: 15s
          history: 1h
          value_type: TEXT
          trends: '0'
          preprocessing:
            - type: CHECK_NOT_SUPPORTED
              parameters:
                - '-1'
              error_handler: CUSTOM_VALUE
              error_handler_params: down
            - type: JAVASCRIPT
              parameters:
                - |-
                  var instance = '{$TAMADA.URL.6}'.replace(/^\w+:\/\/|\/.*/g, '');
                  if (instance === '') return '';
                  var label = 'instance="' + instance + '"';
                  if (!/^# TYPE /m.test(value)) return 'up{' + label + '} 0\n';
                  return 'up{' + label + '} 1\n' + value
                    .replace(/^#.*\n/gm, '')
                    .replace(/^tamada_router_up\{/m, '$&' + label + ',')
                    .replace(/^patroni_dcs_last_seen(\{.*\}) .*/m, '$&\nscrape_time$1 ' + Math.floor(Date.now() / 1000));
          timeout: 10s
          url: '{$TAMADA.URL.6}'
          follow_redirects: 'NO'
          verify_peer: 'YES'
          verify_host: 'YES'
        - uuid: cba8e763e7a9440ca2b1955d6a1f8008
          name: 'Scrape 7'
          type: HTTP_AGENT
          key: 'tamada.scrape[7]'
          delay: 15s
          history: 1h
          value_type: TEXT
          trends: '0'
          preprocessing:
            - type: CHECK_NOT_SUPPORTED
              parameters:
                - '-1'
              error_handler: CUSTOM_VALUE
              error_handler_params: down
            - type: JAVASCRIPT
              parameters:
                - |-
                  var instance = '{$TAMADA.URL.7}'.replace(/^\w+:\/\/|\/.*/g, '');
                  if (instance === '') return '';
                  var label = 'instance="' + instance + '"';
                  if (!/^# TYPE /m.test(value)) return 'up{' + label + '} 0\n';
                  return 'up{' + label + '} 1\n' + value
                    .replace(/^#.*\n/gm, '')
                    .replace(/^tamada_router_up\{/m, '$&' + label + ',')
                    .replace(/^patroni_dcs_last_seen(\{.*\}) .*/m, '$&\nscrape_time$1 ' + Math.floor(Date.now() / 1000));
          timeout: 10s
          url: '{$TAMADA.URL.7}'
          follow_redirects: 'NO'
          verify_peer: 'YES'
          verify_host: 'YES'
        - uuid: '31e5a30895d74ae9b97c37ea59ba1d75'
          name: 'Metrics of all members'
          type: CALCULATED
          key: tamada.metrics
          delay: 15s
          history: '0'
          value_type: TEXT
          trends: '0'
          params: 'concat(last(//tamada.scrape[1]),last(//tamada.scrape[2]),last(//tamada.scrape[3]),last(//tamada.scrape[4]),last(//tamada.scrape[5]),last(//tamada.scrape[6]),last(//tamada.scrape[7]))'
      discovery_rules:
        - uuid: ad0057f658294056ac1c4f9103b0955b
          name: Agents
          type: DEPENDENT
          key: tamada.discovery.agents
          delay: '0'
          lifetime: 1d
          enabled_lifetime_type: DISABLE_NEVER
          item_prototypes:
            - uuid: b81f0d5787534b6c94a53e5b4b81ea1d
              name: '{#INSTANCE}: responds'
              type: DEPENDENT
              key: 'tamada.up["{#INSTANCE}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'up{instance="{#INSTANCE}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
          trigger_prototypes:
            # Prometheus: up{job="tamada"} == 0
            - uuid: '623e083348904bdab1231ad988f1479e'
              expression: |-
                count(/Tamada by HTTP/tamada.up["{#INSTANCE}"],1m,"ne",0)=0
                and count(/Tamada by HTTP/tamada.up["{#INSTANCE}"],#1:now-1m,"eq",0)=1
              name: 'The agent on {#INSTANCE} does not respond'
              priority: WARNING
              description: "Check the host and the agent's log."
              tags:
                - tag: alert
                  value: TamadaAgentDown
          master_item:
            key: tamada.metrics
          preprocessing:
            - type: PROMETHEUS_TO_JSON
              parameters:
                - up
            - type: JAVASCRIPT
              parameters:
                - |-
                  var rows = {};
                  JSON.parse(value).forEach(function (sample) {
                    var labels = sample.labels;
                    rows[JSON.stringify({'{#INSTANCE}': labels.instance})] = true;
                  });
                  return '[' + Object.keys(rows).sort().join() + ']';
            - type: DISCARD_UNCHANGED_HEARTBEAT
              parameters:
                - 1h
        - uuid: '540d3ff64da94e74a8902f81c065efd5'
          name: Cluster
          type: DEPENDENT
          key: tamada.discovery.cluster
          delay: '0'
          lifetime: 1d
          enabled_lifetime_type: DISABLE_NEVER
          item_prototypes:
            - uuid: '97d1c576db7d4109b1db87c2b7b32b2a'
              name: '{#SCOPE}: members that respond'
              type: DEPENDENT
              key: 'tamada.cluster.members["{#SCOPE}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'patroni_version{scope="{#SCOPE}"}'
                    - function
                    - count
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '0'
              master_item:
                key: tamada.metrics
            - uuid: f5f7e111e00f4f8ba30e82ed62ff05d7
              name: '{#SCOPE}: running primaries and standby leaders'
              type: DEPENDENT
              key: 'tamada.cluster.leaders["{#SCOPE}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_TO_JSON
                  parameters:
                    - '{__name__=~"^(patroni_primary|patroni_standby_leader|patroni_postgres_running)$",scope="{#SCOPE}"}'
                - type: JAVASCRIPT
                  parameters:
                    - |-
                      var samples = JSON.parse(value), running = {};
                      if (samples.length === 0) return -1;
                      samples.forEach(function (sample) {
                        if (sample.name === 'patroni_postgres_running') running[sample.labels.name] = sample.value == 1;
                      });
                      return samples.filter(function (sample) {
                        return sample.name !== 'patroni_postgres_running' && sample.value == 1 && running[sample.labels.name];
                      }).length;
              master_item:
                key: tamada.metrics
            - uuid: d3873ce1f1e14160961ce31cb3670008
              name: '{#SCOPE}: running primaries'
              type: DEPENDENT
              key: 'tamada.cluster.primaries["{#SCOPE}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_TO_JSON
                  parameters:
                    - '{__name__=~"^(patroni_primary|patroni_postgres_running)$",scope="{#SCOPE}"}'
                - type: JAVASCRIPT
                  parameters:
                    - |-
                      var samples = JSON.parse(value), running = {};
                      if (samples.length === 0) return -1;
                      samples.forEach(function (sample) {
                        if (sample.name === 'patroni_postgres_running') running[sample.labels.name] = sample.value == 1;
                      });
                      return samples.filter(function (sample) {
                        return sample.name !== 'patroni_postgres_running' && sample.value == 1 && running[sample.labels.name];
                      }).length;
              master_item:
                key: tamada.metrics
            - uuid: '0bd469982dab44dc849602089bc8c0b7'
              name: '{#SCOPE}: paused'
              type: DEPENDENT
              key: 'tamada.cluster.paused["{#SCOPE}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'patroni_is_paused{scope="{#SCOPE}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
            - uuid: '23180cf4b50c4a14883866034cac69fe'
              name: '{#SCOPE}: WAL position of the primary'
              type: DEPENDENT
              key: 'tamada.cluster.wal["{#SCOPE}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              units: B
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'patroni_xlog_location{scope="{#SCOPE}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
            - uuid: f20a1da7895340bf8786d628ae9dfd4c
              name: '{#SCOPE}: failovers in 15 minutes'
              type: CALCULATED
              key: 'tamada.cluster.failovers["{#SCOPE}"]'
              delay: 15s
              history: 7d
              value_type: FLOAT
              params: 'sum(last_foreach(//tamada.member.failovers.recent[*]))'
              preprocessing:
                - type: CHECK_NOT_SUPPORTED
                  parameters:
                    - '-1'
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '0'
            - uuid: e6c1483a3b4844cea962a5da9b526517
              name: '{#SCOPE}: backups are configured'
              type: DEPENDENT
              key: 'tamada.cluster.backup.configured["{#SCOPE}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_backup_configured{scope="{#SCOPE}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
            - uuid: '0114d92238c54e1ab5aa6f09ad889a01'
              name: '{#SCOPE}: a backup exists'
              type: DEPENDENT
              key: 'tamada.cluster.backup.exists["{#SCOPE}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_backup_last_timestamp_seconds{scope="{#SCOPE}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
                - type: JAVASCRIPT
                  parameters:
                    - 'return value == -1 ? -1 : Number(value != 0);'
              master_item:
                key: tamada.metrics
            - uuid: '72a5b1d6aaad46239318248661b27c3f'
              name: '{#SCOPE}: age of the last backup'
              type: DEPENDENT
              key: 'tamada.cluster.backup.age["{#SCOPE}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              units: s
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_backup_last_timestamp_seconds{scope="{#SCOPE}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
                - type: JAVASCRIPT
                  parameters:
                    - 'return value <= 0 ? -1 : Math.max(0, Math.floor(Date.now() / 1000 - value));'
              master_item:
                key: tamada.metrics
          trigger_prototypes:
            # Prometheus: sum by (scope) ((patroni_primary + patroni_standby_leader) * patroni_postgres_running) == 0
            - uuid: '33c08dba85464510a385c869522e34cc'
              expression: |-
                count(/Tamada by HTTP/tamada.cluster.leaders["{#SCOPE}"],1m,"ne",0)=0
                and count(/Tamada by HTTP/tamada.cluster.leaders["{#SCOPE}"],#1:now-1m,"eq",0)=1
              name: 'Cluster {#SCOPE} has no running primary'
              priority: HIGH
              description: 'Run: tamadactl why {#SCOPE}'
              tags:
                - tag: alert
                  value: TamadaNoPrimary
            # Prometheus: sum by (scope) (patroni_primary * patroni_postgres_running) > 1
            - uuid: '5e350848b32e4280bf14271b76b33b4c'
              expression: |-
                count(/Tamada by HTTP/tamada.cluster.primaries["{#SCOPE}"],1m,"le",1)=0
                and count(/Tamada by HTTP/tamada.cluster.primaries["{#SCOPE}"],#1:now-1m,"gt",1)=1
              name: 'Cluster {#SCOPE} has {ITEM.VALUE} primaries'
              priority: HIGH
              description: "Stop the clients' writes, then run: tamadactl why {#SCOPE}"
              tags:
                - tag: alert
                  value: TamadaMultiplePrimaries
            # Prometheus: sum by (scope) (last_over_time(patroni_version[1d])) unless sum by (scope) (patroni_version)
            - uuid: '0e786f9ecdf04067add86fa76c687438'
              expression: |-
                count(/Tamada by HTTP/tamada.cluster.members["{#SCOPE}"],1m,"ne",0)=0
                and count(/Tamada by HTTP/tamada.cluster.members["{#SCOPE}"],#1:now-1m,"eq",0)=1
              name: 'No member of cluster {#SCOPE} responds'
              priority: HIGH
              description: 'Check the hosts. If the cluster was removed on purpose, this ends after a day.'
              tags:
                - tag: alert
                  value: TamadaClusterUnreachable
            # Prometheus: sum by (scope) (increase(tamada_failovers_total[15m])) > 0
            - uuid: '7aa3d776ec4a4966948e9fad1937e0ca'
              expression: 'last(/Tamada by HTTP/tamada.cluster.failovers["{#SCOPE}"])>0'
              name: 'Cluster {#SCOPE} has failed over'
              priority: WARNING
              description: 'See what it lost: tamadactl history {#SCOPE}'
              tags:
                - tag: alert
                  value: TamadaFailover
            # Prometheus: time() - (max by (scope) (tamada_backup_last_timestamp_seconds) != 0) > 48 * 3600
            - uuid: edb513e772c94f4086afd5728503354d
              expression: |-
                count(/Tamada by HTTP/tamada.cluster.backup.age["{#SCOPE}"],15m,"le",172800)=0
                and count(/Tamada by HTTP/tamada.cluster.backup.age["{#SCOPE}"],#1:now-15m,"gt",172800)=1
              name: 'The last backup of cluster {#SCOPE} is {ITEM.VALUE} old'
              priority: WARNING
              description: 'Check the backup schedule. Run: tamadactl backups {#SCOPE}'
              tags:
                - tag: alert
                  value: TamadaBackupTooOld
            # Prometheus: max by (scope) (tamada_backup_last_timestamp_seconds) == 0
            - uuid: '6d5d52b002a541e0863db09c1317da6c'
              expression: |-
                count(/Tamada by HTTP/tamada.cluster.backup.exists["{#SCOPE}"],1h,"ne",0)=0
                and count(/Tamada by HTTP/tamada.cluster.backup.exists["{#SCOPE}"],#1:now-1h,"eq",0)=1
              name: 'The repository of cluster {#SCOPE} has no backup'
              priority: WARNING
              description: 'Nothing can be restored. Take a backup with pgBackRest on the primary.'
              tags:
                - tag: alert
                  value: TamadaNoBackup
            # Prometheus: max by (scope) (tamada_backup_configured) == 0
            - uuid: '9906f856184b48f2a6cd895230e82369'
              expression: |-
                count(/Tamada by HTTP/tamada.cluster.backup.configured["{#SCOPE}"],2h,"ne",0)=0
                and count(/Tamada by HTTP/tamada.cluster.backup.configured["{#SCOPE}"],#1:now-2h,"eq",0)=1
              name: 'No member of cluster {#SCOPE} has a backup section'
              priority: INFO
              description: 'Set up backups, or silence this alert if another tool takes them.'
              tags:
                - tag: alert
                  value: TamadaBackupsNotConfigured
            # Prometheus: max by (scope) (patroni_is_paused) == 1
            - uuid: '88434c97d5b14c1f9f4364e8698eb086'
              expression: |-
                count(/Tamada by HTTP/tamada.cluster.paused["{#SCOPE}"],1h,"ne",1)=0
                and count(/Tamada by HTTP/tamada.cluster.paused["{#SCOPE}"],#1:now-1h,"eq",1)=1
              name: 'Cluster {#SCOPE} has had no automatic failover for an hour'
              priority: WARNING
              description: 'When the maintenance is over, run: tamadactl resume {#SCOPE}'
              tags:
                - tag: alert
                  value: TamadaPaused
          master_item:
            key: tamada.metrics
          preprocessing:
            - type: PROMETHEUS_TO_JSON
              parameters:
                - patroni_version
            - type: JAVASCRIPT
              parameters:
                - |-
                  var rows = {};
                  JSON.parse(value).forEach(function (sample) {
                    var labels = sample.labels;
                    rows[JSON.stringify({'{#SCOPE}': labels.scope})] = true;
                  });
                  return '[' + Object.keys(rows).sort().join() + ']';
            - type: DISCARD_UNCHANGED_HEARTBEAT
              parameters:
                - 1h
        - uuid: ae4fe054534e447da31bce2205188aed
          name: Conditions
          type: DEPENDENT
          key: tamada.discovery.conditions
          delay: '0'
          lifetime: 1d
          enabled_lifetime_type: DISABLE_NEVER
          item_prototypes:
            - uuid: bd0520ae058a4656a1f9617dc70c7583
              name: '{#SCOPE}: {#SEVERITY} {#CODE} {#SUBJECT}'
              type: DEPENDENT
              key: 'tamada.cluster.condition["{#SCOPE}","{#CODE}","{#SUBJECT}","{#SEVERITY}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_condition{scope="{#SCOPE}",code="{#CODE}",subject="{#SUBJECT}",severity="{#SEVERITY}",silenced="false"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '0'
              master_item:
                key: tamada.metrics
          trigger_prototypes:
            # Prometheus: max by (scope, code, subject, severity) (tamada_condition{silenced="false"})
            - uuid: '9448556a3052424ea3a6af56e876ee4b'
              expression: |-
                count(/Tamada by HTTP/tamada.cluster.condition["{#SCOPE}","{#CODE}","{#SUBJECT}","{#SEVERITY}"],1m,"le",0)=0
                and count(/Tamada by HTTP/tamada.cluster.condition["{#SCOPE}","{#CODE}","{#SUBJECT}","{#SEVERITY}"],#1:now-1m,"gt",0)=1
              name: 'Cluster {#SCOPE} reports {#CODE} {#SUBJECT}'
              priority: WARNING
              description: 'Run: tamadactl events {#SCOPE}, and tamadactl doctor {#SCOPE}'
              tags:
                - tag: alert
                  value: TamadaCondition
          master_item:
            key: tamada.metrics
          preprocessing:
            - type: PROMETHEUS_TO_JSON
              parameters:
                - 'tamada_condition{silenced="false"}'
            - type: JAVASCRIPT
              parameters:
                - |-
                  var rows = {};
                  JSON.parse(value).forEach(function (sample) {
                    var labels = sample.labels;
                    rows[JSON.stringify({'{#SCOPE}': labels.scope, '{#CODE}': labels.code, '{#SUBJECT}': labels.subject, '{#SEVERITY}': labels.severity})] = true;
                  });
                  return '[' + Object.keys(rows).sort().join() + ']';
            - type: DISCARD_UNCHANGED_HEARTBEAT
              parameters:
                - 1h
          overrides:
            - name: critical
              step: '1'
              filter:
                conditions:
                  - macro: '{#SEVERITY}'
                    value: '^critical$'
                    formulaid: A
              operations:
                - operationobject: TRIGGER_PROTOTYPE
                  operator: LIKE
                  value: reports
                  severity: HIGH
            - name: info
              step: '2'
              filter:
                conditions:
                  - macro: '{#SEVERITY}'
                    value: '^info$'
                    formulaid: A
              operations:
                - operationobject: TRIGGER_PROTOTYPE
                  operator: LIKE
                  value: reports
                  severity: INFO
        - uuid: '94d8166c2006461ab2198056d2fc630f'
          name: Members
          type: DEPENDENT
          key: tamada.discovery.members
          delay: '0'
          lifetime: 7d
          enabled_lifetime_type: DISABLE_NEVER
          item_prototypes:
            - uuid: abc846d8bf084c96aef9bf40c0ca3709
              name: '{#NAME}: PostgreSQL runs'
              type: DEPENDENT
              key: 'tamada.member.running["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'patroni_postgres_running{name="{#NAME}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
            - uuid: '36d8b4832467478ebecdf6f0f6f75084'
              name: '{#NAME}: is the primary'
              type: DEPENDENT
              key: 'tamada.member.primary["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'patroni_primary{name="{#NAME}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
            - uuid: '86c2432b27fc4bd9a00bb1dff51c635f'
              name: '{#NAME}: is a replica'
              type: DEPENDENT
              key: 'tamada.member.replica["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'patroni_replica{name="{#NAME}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
            - uuid: c1705bbbc2d449b796bb938a19ab59ca
              name: '{#NAME}: streams WAL'
              type: DEPENDENT
              key: 'tamada.member.streaming["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'patroni_postgres_streaming{name="{#NAME}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
            - uuid: '217232e62769416cbf548c444b9223ea'
              name: '{#NAME}: replayed WAL position'
              type: DEPENDENT
              key: 'tamada.member.replayed["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              units: B
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'patroni_xlog_replayed_location{name="{#NAME}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
            - uuid: '8c6a244e7eb741548c694668b6e62316'
              name: '{#NAME}: replication lag'
              type: CALCULATED
              key: 'tamada.member.lag["{#NAME}"]'
              delay: 15s
              history: 7d
              value_type: FLOAT
              units: B
              params: |-
                (last(//tamada.member.replayed["{#NAME}"])>0)
                *max(0,last(//tamada.cluster.wal["{#SCOPE}"])-last(//tamada.member.replayed["{#NAME}"]))
              preprocessing:
                - type: CHECK_NOT_SUPPORTED
                  parameters:
                    - '-1'
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
            - uuid: bc1961954fda489aa88254083b3ac20d
              name: '{#NAME}: needs a restart'
              type: DEPENDENT
              key: 'tamada.member.restart["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'patroni_pending_restart{name="{#NAME}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
            - uuid: '1c1525b1916147ba9440c55f810c9e09'
              name: '{#NAME}: clones or restores'
              type: DEPENDENT
              key: 'tamada.member.cloning["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_diagnosis{name="{#NAME}",code=~"^(cloning|restoring)$"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '0'
              master_item:
                key: tamada.metrics
            - uuid: '1d55b4cc8644430e953068d0f4ce7cf7'
              name: '{#NAME}: needs attention'
              type: DEPENDENT
              key: 'tamada.member.attention["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_diagnosis{name="{#NAME}",severity=~"^(warning|fatal)$",code!="paused"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '0'
              master_item:
                key: tamada.metrics
            - uuid: '16ce2a2154e64ca28202b846bfd7aa62'
              name: '{#NAME}: ttl'
              type: DEPENDENT
              key: 'tamada.member.ttl["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              units: s
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_ttl_seconds{name="{#NAME}"}'
                    - function
                    - max
                  error_handler: DISCARD_VALUE
              master_item:
                key: tamada.metrics
            - uuid: e983d86b1d0b4c459f06ac4e4d09cce9
              name: '{#NAME}: time since the last DCS read'
              type: DEPENDENT
              key: 'tamada.member.dcs.age["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              units: s
              preprocessing:
                - type: PROMETHEUS_TO_JSON
                  parameters:
                    - '{__name__=~"^(scrape_time|patroni_dcs_last_seen)$",name="{#NAME}"}'
                - type: JAVASCRIPT
                  parameters:
                    - |-
                      var times = {};
                      JSON.parse(value).forEach(function (sample) { times[sample.name] = sample.value; });
                      return times.scrape_time ? Math.max(0, times.scrape_time - times.patroni_dcs_last_seen) : -1;
              master_item:
                key: tamada.metrics
            - uuid: '595c3703a35c418086e958a245f0f4ac'
              name: '{#NAME}: 99th percentile of DCS requests'
              type: CALCULATED
              key: 'tamada.member.dcs.p99["{#NAME}"]'
              delay: 15s
              history: 7d
              value_type: FLOAT
              units: s
              params: 'histogram_quantile(0.99,bucket_rate_foreach(//tamada.member.dcs.bucket["{#NAME}",*],5m,2))'
              preprocessing:
                - type: CHECK_NOT_SUPPORTED
                  parameters:
                    - '-1'
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
            - uuid: '1304b93cfa5c4da4868f37aed5038203'
              name: '{#NAME}: HA cycle is overdue by'
              type: DEPENDENT
              key: 'tamada.member.overdue["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              units: s
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_ha_cycle_overdue_seconds{name="{#NAME}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
            - uuid: '7c818b293a954404aa5f833ae609591a'
              name: '{#NAME}: is stalled for'
              type: DEPENDENT
              key: 'tamada.member.stalled["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              units: s
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_stalled_seconds{name="{#NAME}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
            - uuid: f5861b1b4b3c495faa52a754981c4fba
              name: '{#NAME}: failovers since its start'
              type: DEPENDENT
              key: 'tamada.member.failovers["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_failovers_total{name="{#NAME}"}'
                    - function
                    - max
                  error_handler: DISCARD_VALUE
              master_item:
                key: tamada.metrics
            - uuid: '372fd7df829c46efb76256dbc79a0bec'
              name: '{#NAME}: failovers in 15 minutes'
              type: CALCULATED
              key: 'tamada.member.failovers.recent["{#NAME}"]'
              delay: 15s
              history: 7d
              value_type: FLOAT
              params: 'changecount(//tamada.member.failovers["{#NAME}"],15m,"inc")'
              preprocessing:
                - type: CHECK_NOT_SUPPORTED
                  parameters:
                    - '-1'
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '0'
            - uuid: cc953315a90f4291885a3ad986c21d2d
              name: '{#NAME}: voter is healthy'
              type: DEPENDENT
              key: 'tamada.member.voter["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_store_voter_healthy{name="{#NAME}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
            - uuid: '4e91e67b49fb43288716cdaf250351b8'
              name: '{#NAME}: guard has failed or is starting'
              type: DEPENDENT
              key: 'tamada.member.guard["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_guard_state{name="{#NAME}",state=~"^(failed|starting)$"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
            - uuid: dfd01a572aa641a09da8aa7c225bd4af
              name: '{#NAME}: longest wait of WAL for the archive'
              type: DEPENDENT
              key: 'tamada.member.archive.age["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              units: s
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_archive_oldest_ready_age_seconds{name="{#NAME}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
            - uuid: '751442b62e284ccc9271d7783439451c'
              name: '{#NAME}: can list the backups'
              type: DEPENDENT
              key: 'tamada.member.repository["{#NAME}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_backup_repository_up{name="{#NAME}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
          trigger_prototypes:
            # Prometheus: timestamp(patroni_dcs_last_seen) - patroni_dcs_last_seen > tamada_ttl_seconds + 5
            - uuid: be0c898539584e2f9887ba135a625766
              expression: |-
                min(/Tamada by HTTP/tamada.member.dcs.age["{#NAME}"],1m)>last(/Tamada by HTTP/tamada.member.ttl["{#NAME}"])+5
                and count(/Tamada by HTTP/tamada.member.dcs.age["{#NAME}"],#1:now-1m)=1
                and last(/Tamada by HTTP/tamada.member.dcs.age["{#NAME}"],#1:now-1m)>last(/Tamada by HTTP/tamada.member.ttl["{#NAME}"])+5
              name: '{#NAME} has not read the DCS for more than ttl'
              priority: HIGH
              description: 'There is no failover without the DCS. Run: tamadactl doctor {#SCOPE}'
              tags:
                - tag: alert
                  value: TamadaDcsUnreachable
            # Prometheus: histogram_quantile(0.99, sum without (operation) (rate(tamada_dcs_request_duration_seconds_bucket[5m]))) > tamada_ttl_seconds / 5
            - uuid: '564bd08e443f4d05b7780ce421eae526'
              expression: |-
                min(/Tamada by HTTP/tamada.member.dcs.p99["{#NAME}"],10m)>last(/Tamada by HTTP/tamada.member.ttl["{#NAME}"])/5
                and count(/Tamada by HTTP/tamada.member.dcs.p99["{#NAME}"],#1:now-10m)=1
                and last(/Tamada by HTTP/tamada.member.dcs.p99["{#NAME}"],#1:now-10m)>last(/Tamada by HTTP/tamada.member.ttl["{#NAME}"])/5
              name: 'DCS requests of {#NAME} take more than a fifth of ttl'
              priority: WARNING
              description: "The leader may lose its lease. Check the DCS's disks and network, or raise ttl."
              tags:
                - tag: alert
                  value: TamadaDcsSlow
            # Prometheus: tamada_ha_cycle_overdue_seconds > tamada_ttl_seconds
            - uuid: '7cda7889bb0e47249bc6ed03ba9629a0'
              expression: |-
                min(/Tamada by HTTP/tamada.member.overdue["{#NAME}"],1m)>last(/Tamada by HTTP/tamada.member.ttl["{#NAME}"])
                and count(/Tamada by HTTP/tamada.member.overdue["{#NAME}"],#1:now-1m)=1
                and last(/Tamada by HTTP/tamada.member.overdue["{#NAME}"],#1:now-1m)>last(/Tamada by HTTP/tamada.member.ttl["{#NAME}"])
              name: 'The HA cycle of {#NAME} is overdue by more than ttl'
              priority: HIGH
              description: "Check the host's disks and load, and restart the agent if it does not recover."
              tags:
                - tag: alert
                  value: TamadaHaCycleStalled
            # Prometheus: tamada_stalled_seconds > 0
            - uuid: bf2ce331ff1d43cfa53ba4b2fcc81af3
              expression: 'last(/Tamada by HTTP/tamada.member.stalled["{#NAME}"])>0'
              name: 'A disk or PostgreSQL on {#NAME} makes no progress'
              priority: HIGH
              description: 'Run: tamadactl why {#SCOPE} {#NAME}'
              tags:
                - tag: alert
                  value: TamadaMemberStalled
            # Prometheus: sum without (code, severity) (tamada_diagnosis{severity=~"warning|fatal", code!="paused"}) > 0
            - uuid: d613a6884bc448d6877edf1e1b93dd4b
              expression: |-
                count(/Tamada by HTTP/tamada.member.attention["{#NAME}"],5m,"le",0)=0
                and count(/Tamada by HTTP/tamada.member.attention["{#NAME}"],#1:now-5m,"gt",0)=1
              name: '{#NAME} reports a problem that does not end by itself'
              priority: WARNING
              description: 'Run: tamadactl why {#SCOPE} {#NAME}'
              tags:
                - tag: alert
                  value: TamadaMemberNeedsAttention
            # Prometheus: patroni_postgres_running == 0 unless ignoring (code, severity) tamada_diagnosis{code=~"cloning|restoring"}
            - uuid: '19a6c10b9c284ec3ad847db35c8e4e0d'
              expression: |-
                count(/Tamada by HTTP/tamada.member.running["{#NAME}"],5m,"ne",0)=0
                and count(/Tamada by HTTP/tamada.member.running["{#NAME}"],#1:now-5m,"eq",0)=1
                and count(/Tamada by HTTP/tamada.member.cloning["{#NAME}"],5m,"ne",0)=0
                and count(/Tamada by HTTP/tamada.member.cloning["{#NAME}"],#1:now-5m,"eq",0)=1
              name: 'PostgreSQL on {#NAME} does not run or does not respond'
              priority: WARNING
              description: 'Run: tamadactl why {#SCOPE} {#NAME}'
              tags:
                - tag: alert
                  value: TamadaPostgresDown
            # Prometheus: patroni_replica == 1 and patroni_postgres_streaming == 0
            - uuid: fbacba8074bc478e9fbeb0512a64f954
              expression: |-
                count(/Tamada by HTTP/tamada.member.replica["{#NAME}"],5m,"ne",1)=0
                and count(/Tamada by HTTP/tamada.member.replica["{#NAME}"],#1:now-5m,"eq",1)=1
                and count(/Tamada by HTTP/tamada.member.streaming["{#NAME}"],5m,"ne",0)=0
                and count(/Tamada by HTTP/tamada.member.streaming["{#NAME}"],#1:now-5m,"eq",0)=1
              name: '{#NAME} does not stream WAL'
              priority: WARNING
              description: 'Run: tamadactl why {#SCOPE} {#NAME}'
              tags:
                - tag: alert
                  value: TamadaReplicaNotStreaming
            # Prometheus: max by (scope) (patroni_xlog_location) - on (scope) group_right () (patroni_xlog_replayed_location > 0) > 256 * 1024 * 1024
            - uuid: d2c13ce19e6541c5b417361364f779b3
              expression: |-
                count(/Tamada by HTTP/tamada.member.lag["{#NAME}"],10m,"le",268435456)=0
                and count(/Tamada by HTTP/tamada.member.lag["{#NAME}"],#1:now-10m,"gt",268435456)=1
              name: '{#NAME} is more than 256 MB behind the primary'
              priority: WARNING
              description: 'Check its disks, its network, and queries that delay replay.'
              tags:
                - tag: alert
                  value: TamadaReplicationLag
            # Prometheus: tamada_store_voter_healthy == 0
            - uuid: f58c594e5bcb47248bfa9b3725c0a9ec
              expression: |-
                count(/Tamada by HTTP/tamada.member.voter["{#NAME}"],2m,"ne",0)=0
                and count(/Tamada by HTTP/tamada.member.voter["{#NAME}"],#1:now-2m,"eq",0)=1
              name: 'The voter of {#NAME} takes no part in the embedded store'
              priority: WARNING
              description: 'Run: tamadactl store status'
              tags:
                - tag: alert
                  value: TamadaStoreVoterUnhealthy
            # Prometheus: tamada_guard_state{state=~"failed|starting"} == 1
            - uuid: '291b43d03b6e44799a1da358efbe6dc2'
              expression: |-
                count(/Tamada by HTTP/tamada.member.guard["{#NAME}"],2m,"ne",1)=0
                and count(/Tamada by HTTP/tamada.member.guard["{#NAME}"],#1:now-2m,"eq",1)=1
              name: 'The guard of {#NAME} does not run'
              priority: WARNING
              description: 'Run: tamadactl doctor {#SCOPE}'
              tags:
                - tag: alert
                  value: TamadaGuardFailed
            # Prometheus: tamada_archive_oldest_ready_age_seconds > 900 and patroni_primary == 1
            - uuid: fc2311088181416a810394d76ef167d7
              expression: |-
                count(/Tamada by HTTP/tamada.member.archive.age["{#NAME}"],5m,"le",900)=0
                and count(/Tamada by HTTP/tamada.member.archive.age["{#NAME}"],#1:now-5m,"gt",900)=1
                and count(/Tamada by HTTP/tamada.member.primary["{#NAME}"],5m,"ne",1)=0
                and count(/Tamada by HTTP/tamada.member.primary["{#NAME}"],#1:now-5m,"eq",1)=1
              name: 'WAL on {#NAME} has waited more than 15 minutes to be archived'
              priority: HIGH
              description: "The disk will fill, and backups lack recent commits. Read PostgreSQL's log."
              tags:
                - tag: alert
                  value: TamadaArchivingStalled
            # Prometheus: tamada_backup_repository_up == 0
            - uuid: '5f8cd0af792d4da18c47f1d805e9b3b8'
              expression: |-
                count(/Tamada by HTTP/tamada.member.repository["{#NAME}"],15m,"ne",0)=0
                and count(/Tamada by HTTP/tamada.member.repository["{#NAME}"],#1:now-15m,"eq",0)=1
              name: '{#NAME} cannot list the backups'
              priority: WARNING
              description: 'Run: tamadactl doctor {#SCOPE}'
              tags:
                - tag: alert
                  value: TamadaBackupRepositoryUnreadable
            # Prometheus: patroni_pending_restart == 1
            - uuid: '751966bdfe784f70bf6e44bde8df59e6'
              expression: |-
                count(/Tamada by HTTP/tamada.member.restart["{#NAME}"],2h,"ne",1)=0
                and count(/Tamada by HTTP/tamada.member.restart["{#NAME}"],#1:now-2h,"eq",1)=1
              name: 'PostgreSQL on {#NAME} needs a restart'
              priority: INFO
              description: 'Run: tamadactl restart {#SCOPE} --rolling'
              tags:
                - tag: alert
                  value: TamadaRestartPending
          master_item:
            key: tamada.metrics
          preprocessing:
            - type: PROMETHEUS_TO_JSON
              parameters:
                - patroni_version
            - type: JAVASCRIPT
              parameters:
                - |-
                  var rows = {};
                  JSON.parse(value).forEach(function (sample) {
                    var labels = sample.labels;
                    rows[JSON.stringify({'{#SCOPE}': labels.scope, '{#NAME}': labels.name})] = true;
                  });
                  return '[' + Object.keys(rows).sort().join() + ']';
            - type: DISCARD_UNCHANGED_HEARTBEAT
              parameters:
                - 1h
        - uuid: '1f02778f7eeb4d3cb78ad5a36eb31e4d'
          name: 'Buckets of DCS requests'
          type: DEPENDENT
          key: tamada.discovery.buckets
          delay: '0'
          lifetime: 7d
          enabled_lifetime_type: DISABLE_NEVER
          item_prototypes:
            - uuid: '4c42770bf2f14a7980dfde5b242e3179'
              name: '{#NAME}: DCS requests within {#LE} s'
              type: DEPENDENT
              key: 'tamada.member.dcs.bucket["{#NAME}","{#LE}"]'
              delay: '0'
              history: 1h
              value_type: FLOAT
              trends: '0'
              preprocessing:
                - type: PROMETHEUS_TO_JSON
                  parameters:
                    - 'tamada_dcs_request_duration_seconds_bucket{name="{#NAME}",le="{#LE}"}'
                - type: JSONPATH
                  parameters:
                    - '$[*].value.sum()'
                  error_handler: DISCARD_VALUE
              master_item:
                key: tamada.metrics
          master_item:
            key: tamada.metrics
          preprocessing:
            - type: PROMETHEUS_TO_JSON
              parameters:
                - tamada_dcs_request_duration_seconds_bucket
            - type: JAVASCRIPT
              parameters:
                - |-
                  var rows = {};
                  JSON.parse(value).forEach(function (sample) {
                    var labels = sample.labels;
                    rows[JSON.stringify({'{#NAME}': labels.name, '{#LE}': labels.le})] = true;
                  });
                  return '[' + Object.keys(rows).sort().join() + ']';
            - type: DISCARD_UNCHANGED_HEARTBEAT
              parameters:
                - 1h
        - uuid: c9eae1e4d30046baa9cd0ef0d7be2802
          name: 'Backup tasks'
          type: DEPENDENT
          key: tamada.discovery.tasks
          delay: '0'
          lifetime: 7d
          enabled_lifetime_type: DISABLE_NEVER
          item_prototypes:
            - uuid: e4487328c530402183384a287f335106
              name: '{#SCOPE}: backup task {#TASK} has failed'
              type: DEPENDENT
              key: 'tamada.cluster.backup.failed["{#SCOPE}","{#TASK}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_backup_task_failed{scope="{#SCOPE}",task="{#TASK}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
          trigger_prototypes:
            # Prometheus: max by (scope, task) (tamada_backup_task_failed) == 1
            - uuid: '7d89d1e132d3460f8de27d00732a8ee4'
              expression: |-
                count(/Tamada by HTTP/tamada.cluster.backup.failed["{#SCOPE}","{#TASK}"],15m,"ne",1)=0
                and count(/Tamada by HTTP/tamada.cluster.backup.failed["{#SCOPE}","{#TASK}"],#1:now-15m,"eq",1)=1
              name: 'The backup task {#TASK} of cluster {#SCOPE} has failed'
              priority: WARNING
              description: 'Run: tamadactl doctor {#SCOPE}'
              tags:
                - tag: alert
                  value: TamadaBackupTaskFails
          master_item:
            key: tamada.metrics
          preprocessing:
            - type: PROMETHEUS_TO_JSON
              parameters:
                - tamada_backup_task_failed
            - type: JAVASCRIPT
              parameters:
                - |-
                  var rows = {};
                  JSON.parse(value).forEach(function (sample) {
                    var labels = sample.labels;
                    rows[JSON.stringify({'{#SCOPE}': labels.scope, '{#TASK}': labels.task})] = true;
                  });
                  return '[' + Object.keys(rows).sort().join() + ']';
            - type: DISCARD_UNCHANGED_HEARTBEAT
              parameters:
                - 1h
        - uuid: '46ec07957510429486d343e151fe2a4f'
          name: 'Backup problems'
          type: DEPENDENT
          key: tamada.discovery.problems
          delay: '0'
          lifetime: 7d
          enabled_lifetime_type: DISABLE_NEVER
          item_prototypes:
            - uuid: ef222d9531064beba8d156f52070b726
              name: '{#SCOPE}: backup problem {#PROBLEM}'
              type: DEPENDENT
              key: 'tamada.cluster.backup.problem["{#SCOPE}","{#PROBLEM}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_backup_problem{scope="{#SCOPE}",problem="{#PROBLEM}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
          trigger_prototypes:
            # Prometheus: max by (scope, problem) (tamada_backup_problem{problem!="expiry-held"}) == 1
            - uuid: '92756dcd605c47fe89ff600a190f26f8'
              expression: |-
                count(/Tamada by HTTP/tamada.cluster.backup.problem["{#SCOPE}","{#PROBLEM}"],5m,"ne",1)=0
                and count(/Tamada by HTTP/tamada.cluster.backup.problem["{#SCOPE}","{#PROBLEM}"],#1:now-5m,"eq",1)=1
              name: 'The backups of cluster {#SCOPE} have the problem {#PROBLEM}'
              priority: HIGH
              description: 'A restore may fail or lose commits. Run: tamadactl doctor {#SCOPE}'
              tags:
                - tag: alert
                  value: TamadaBackupProblem
          master_item:
            key: tamada.metrics
          preprocessing:
            - type: PROMETHEUS_TO_JSON
              parameters:
                - 'tamada_backup_problem{problem!="expiry-held"}'
            - type: JAVASCRIPT
              parameters:
                - |-
                  var rows = {};
                  JSON.parse(value).forEach(function (sample) {
                    var labels = sample.labels;
                    rows[JSON.stringify({'{#SCOPE}': labels.scope, '{#PROBLEM}': labels.problem})] = true;
                  });
                  return '[' + Object.keys(rows).sort().join() + ']';
            - type: DISCARD_UNCHANGED_HEARTBEAT
              parameters:
                - 1h
        - uuid: '32953fa2dbc3456391a88a56a8614131'
          name: Certificates
          type: DEPENDENT
          key: tamada.discovery.certificates
          delay: '0'
          lifetime: 7d
          enabled_lifetime_type: DISABLE_NEVER
          item_prototypes:
            - uuid: '5559faee828645d6b246ebed5e8d864a'
              name: '{#NAME}: {#SETTING} expires in'
              type: DEPENDENT
              key: 'tamada.member.certificate["{#NAME}","{#SETTING}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              units: s
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_certificate_expiry_timestamp_seconds{name="{#NAME}",setting="{#SETTING}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
                - type: JAVASCRIPT
                  parameters:
                    - 'return value == -1 ? -1 : Math.max(0, Math.floor(value - Date.now() / 1000));'
              master_item:
                key: tamada.metrics
          trigger_prototypes:
            # Prometheus: tamada_certificate_expiry_timestamp_seconds - time() < 21 * 86400 >= 3 * 86400
            - uuid: '5bae242c8c5d40488b07e1559607eb7c'
              expression: |-
                count(/Tamada by HTTP/tamada.member.certificate["{#NAME}","{#SETTING}"],15m,"ge",1814400)=0
                and count(/Tamada by HTTP/tamada.member.certificate["{#NAME}","{#SETTING}"],#1:now-15m,"lt",1814400)=1
                and count(/Tamada by HTTP/tamada.member.certificate["{#NAME}","{#SETTING}"],15m,"lt",259200)=0
                and count(/Tamada by HTTP/tamada.member.certificate["{#NAME}","{#SETTING}"],#1:now-15m,"ge",259200)=1
              name: '{#SETTING} on {#NAME} expires in {ITEM.VALUE}'
              priority: WARNING
              description: 'Renew it; for a cluster from tamada init, with: tamada init renew'
              tags:
                - tag: alert
                  value: TamadaCertificateExpiring
            # Prometheus: tamada_certificate_expiry_timestamp_seconds - time() < 3 * 86400
            - uuid: '40253727f23542b6baa79fe5927d2e0b'
              expression: |-
                count(/Tamada by HTTP/tamada.member.certificate["{#NAME}","{#SETTING}"],1m,"ge",259200)=0
                and count(/Tamada by HTTP/tamada.member.certificate["{#NAME}","{#SETTING}"],#1:now-1m,"lt",259200)=1
                and count(/Tamada by HTTP/tamada.member.certificate["{#NAME}","{#SETTING}"],1m,"lt",0)=0
                and count(/Tamada by HTTP/tamada.member.certificate["{#NAME}","{#SETTING}"],#1:now-1m,"ge",0)=1
              name: '{#SETTING} on {#NAME} has expired, or expires within 3 days'
              priority: HIGH
              description: 'Renew it; for a cluster from tamada init, with: tamada init renew'
              tags:
                - tag: alert
                  value: TamadaCertificateExpiryImminent
          master_item:
            key: tamada.metrics
          preprocessing:
            - type: PROMETHEUS_TO_JSON
              parameters:
                - tamada_certificate_expiry_timestamp_seconds
            - type: JAVASCRIPT
              parameters:
                - |-
                  var rows = {};
                  JSON.parse(value).forEach(function (sample) {
                    var labels = sample.labels;
                    rows[JSON.stringify({'{#NAME}': labels.name, '{#SETTING}': labels.setting})] = true;
                  });
                  return '[' + Object.keys(rows).sort().join() + ']';
            - type: DISCARD_UNCHANGED_HEARTBEAT
              parameters:
                - 1h
        - uuid: '79f56a6801204e438ba54dfec995a7d6'
          name: 'Virtual IPs'
          type: DEPENDENT
          key: tamada.discovery.vips
          delay: '0'
          lifetime: 7d
          enabled_lifetime_type: DISABLE_NEVER
          item_prototypes:
            - uuid: '14e5e8d483f74e4794b5ba2cb55f4fd2'
              name: '{#SCOPE}: hosts with {#ADDRESS}'
              type: DEPENDENT
              key: 'tamada.cluster.vip.hosts["{#SCOPE}","{#ADDRESS}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_TO_JSON
                  parameters:
                    - 'tamada_vip_up{scope="{#SCOPE}",address="{#ADDRESS}"}'
                - type: JSONPATH
                  parameters:
                    - '$[*].value.sum()'
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
          trigger_prototypes:
            # Prometheus: sum by (scope, address) (tamada_vip_up) != 1
            - uuid: '4fab6928f4614d57aa50b40c775ddbf1'
              expression: |-
                count(/Tamada by HTTP/tamada.cluster.vip.hosts["{#SCOPE}","{#ADDRESS}"],1m,"eq",1)=0
                and count(/Tamada by HTTP/tamada.cluster.vip.hosts["{#SCOPE}","{#ADDRESS}"],#1:now-1m,"ne",1)=1
                and count(/Tamada by HTTP/tamada.cluster.vip.hosts["{#SCOPE}","{#ADDRESS}"],1m,"lt",0)=0
                and count(/Tamada by HTTP/tamada.cluster.vip.hosts["{#SCOPE}","{#ADDRESS}"],#1:now-1m,"ge",0)=1
              name: '{#ADDRESS} is on {ITEM.VALUE} hosts'
              priority: HIGH
              description: 'Run: tamadactl doctor {#SCOPE}'
              tags:
                - tag: alert
                  value: TamadaVirtualIpMisplaced
          master_item:
            key: tamada.metrics
          preprocessing:
            - type: PROMETHEUS_TO_JSON
              parameters:
                - tamada_vip_up
            - type: JAVASCRIPT
              parameters:
                - |-
                  var rows = {};
                  JSON.parse(value).forEach(function (sample) {
                    var labels = sample.labels;
                    rows[JSON.stringify({'{#SCOPE}': labels.scope, '{#ADDRESS}': labels.address})] = true;
                  });
                  return '[' + Object.keys(rows).sort().join() + ']';
            - type: DISCARD_UNCHANGED_HEARTBEAT
              parameters:
                - 1h
        - uuid: '43158c9c14014cb4afb5122d1430ac72'
          name: 'Virtual IPs of the members'
          type: DEPENDENT
          key: tamada.discovery.member.vips
          delay: '0'
          lifetime: 7d
          enabled_lifetime_type: DISABLE_NEVER
          item_prototypes:
            - uuid: e437fecee6c44093bfd8bc29c2833b67
              name: '{#NAME}: cannot manage {#ADDRESS}'
              type: DEPENDENT
              key: 'tamada.member.vip.error["{#NAME}","{#ADDRESS}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_vip_error{name="{#NAME}",address="{#ADDRESS}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
          trigger_prototypes:
            # Prometheus: tamada_vip_error == 1
            - uuid: '72a01537d00e43a28a542d17c494f739'
              expression: |-
                count(/Tamada by HTTP/tamada.member.vip.error["{#NAME}","{#ADDRESS}"],1m,"ne",1)=0
                and count(/Tamada by HTTP/tamada.member.vip.error["{#NAME}","{#ADDRESS}"],#1:now-1m,"eq",1)=1
              name: '{#NAME} cannot manage {#ADDRESS}'
              priority: WARNING
              description: 'Run: tamadactl doctor {#SCOPE}'
              tags:
                - tag: alert
                  value: TamadaVirtualIpError
          master_item:
            key: tamada.metrics
          preprocessing:
            - type: PROMETHEUS_TO_JSON
              parameters:
                - tamada_vip_error
            - type: JAVASCRIPT
              parameters:
                - |-
                  var rows = {};
                  JSON.parse(value).forEach(function (sample) {
                    var labels = sample.labels;
                    rows[JSON.stringify({'{#SCOPE}': labels.scope, '{#NAME}': labels.name, '{#ADDRESS}': labels.address})] = true;
                  });
                  return '[' + Object.keys(rows).sort().join() + ']';
            - type: DISCARD_UNCHANGED_HEARTBEAT
              parameters:
                - 1h
        - uuid: a1d3e09b707a4095895b659dfd29746b
          name: Routers
          type: DEPENDENT
          key: tamada.discovery.routers
          delay: '0'
          lifetime: 7d
          enabled_lifetime_type: DISABLE_NEVER
          item_prototypes:
            - uuid: '8c8db905804c419da67a57226e6f8930'
              name: '{#INSTANCE}: router listens'
              type: DEPENDENT
              key: 'tamada.router.up["{#INSTANCE}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_router_up{instance="{#INSTANCE}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
          trigger_prototypes:
            # Prometheus: tamada_router_up == 0
            - uuid: '9b607b695f754b0dbc98fac37a9815ea'
              expression: |-
                count(/Tamada by HTTP/tamada.router.up["{#INSTANCE}"],1m,"ne",0)=0
                and count(/Tamada by HTTP/tamada.router.up["{#INSTANCE}"],#1:now-1m,"eq",0)=1
              name: 'The router on {#INSTANCE} accepts no connections'
              priority: HIGH
              description: 'Read its log.'
              tags:
                - tag: alert
                  value: TamadaRouterDown
          master_item:
            key: tamada.metrics
          preprocessing:
            - type: PROMETHEUS_TO_JSON
              parameters:
                - tamada_router_up
            - type: JAVASCRIPT
              parameters:
                - |-
                  var rows = {};
                  JSON.parse(value).forEach(function (sample) {
                    var labels = sample.labels;
                    rows[JSON.stringify({'{#INSTANCE}': labels.instance})] = true;
                  });
                  return '[' + Object.keys(rows).sort().join() + ']';
            - type: DISCARD_UNCHANGED_HEARTBEAT
              parameters:
                - 1h
        - uuid: '1011f3fef46a489c9b6a76494a6a3156'
          name: PgBouncers
          type: DEPENDENT
          key: tamada.discovery.pgbouncers
          delay: '0'
          lifetime: 7d
          enabled_lifetime_type: DISABLE_NEVER
          item_prototypes:
            - uuid: '762c9c223e464f319a2746fc8c398d28'
              name: '{#NAME}: cannot resume {#CONSOLE}'
              type: DEPENDENT
              key: 'tamada.member.pgbouncer["{#NAME}","{#CONSOLE}"]'
              delay: '0'
              history: 7d
              value_type: FLOAT
              preprocessing:
                - type: PROMETHEUS_PATTERN
                  parameters:
                    - 'tamada_pgbouncer_resume_failing{name="{#NAME}",console="{#CONSOLE}"}'
                    - function
                    - max
                  error_handler: CUSTOM_VALUE
                  error_handler_params: '-1'
              master_item:
                key: tamada.metrics
          trigger_prototypes:
            # Prometheus: tamada_pgbouncer_resume_failing == 1
            - uuid: '9a748a1fe0884fb2b0281a71fe60c9aa'
              expression: |-
                count(/Tamada by HTTP/tamada.member.pgbouncer["{#NAME}","{#CONSOLE}"],1m,"ne",1)=0
                and count(/Tamada by HTTP/tamada.member.pgbouncer["{#NAME}","{#CONSOLE}"],#1:now-1m,"eq",1)=1
              name: '{#NAME} cannot resume PgBouncer {#CONSOLE}'
              priority: HIGH
              description: 'Run RESUME on that console.'
              tags:
                - tag: alert
                  value: TamadaPgBouncerStillPaused
          master_item:
            key: tamada.metrics
          preprocessing:
            - type: PROMETHEUS_TO_JSON
              parameters:
                - tamada_pgbouncer_resume_failing
            - type: JAVASCRIPT
              parameters:
                - |-
                  var rows = {};
                  JSON.parse(value).forEach(function (sample) {
                    var labels = sample.labels;
                    rows[JSON.stringify({'{#NAME}': labels.name, '{#CONSOLE}': labels.console})] = true;
                  });
                  return '[' + Object.keys(rows).sort().join() + ']';
            - type: DISCARD_UNCHANGED_HEARTBEAT
              parameters:
                - 1h
      macros:
        - macro: '{$TAMADA.URL.1}'
          description: "A member's metrics, such as https://10.0.0.1:8008/metrics"
        - macro: '{$TAMADA.URL.2}'
          description: "A member's metrics, such as https://10.0.0.2:8008/metrics"
        - macro: '{$TAMADA.URL.3}'
          description: "A member's metrics, such as https://10.0.0.3:8008/metrics"
        - macro: '{$TAMADA.URL.4}'
          description: "A member's metrics, such as https://10.0.0.4:8008/metrics"
        - macro: '{$TAMADA.URL.5}'
          description: "A member's metrics, such as https://10.0.0.5:8008/metrics"
        - macro: '{$TAMADA.URL.6}'
          description: "A member's metrics, such as https://10.0.0.6:8008/metrics"
        - macro: '{$TAMADA.URL.7}'
          description: "A member's metrics, such as https://10.0.0.7:8008/metrics"
