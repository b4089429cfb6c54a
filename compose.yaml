# The test services as containers, for machines with a Docker engine: the same names, versions and ports as the files in
# scripts/services, on 127.0.0.1 only. scripts/services.sh uses it where `docker info` works; needs Compose 2.23 or later.
#
# This file passes `docker compose config`, but has not been run with a real engine. The Debian path is the tested one.
name: settle-services

# RabbitMQ's tools create the Erlang cookie if it is missing, and the server cannot read a cookie that root owns. So
# everything runs as the server's user, and the health check runs no tool until the server listens.
x-rabbit-check: &rabbit-check
  user: rabbitmq
  healthcheck:
    test: [CMD, bash, -c, ": <>/dev/tcp/127.0.0.1/5672 && rabbitmq-diagnostics -q check_port_connectivity"]
    interval: 2s
    timeout: 20s
    retries: 60

x-rabbit-node: &rabbit-node
  <<: *rabbit-check
  image: rabbitmq:4.3
  environment: { RABBITMQ_ERLANG_COOKIE: settle }
  configs: [{ source: cluster, target: /etc/rabbitmq/conf.d/30-cluster.conf }]

x-postgres-check: &postgres-check
  environment: { POSTGRES_USER: settle, POSTGRES_PASSWORD: settle }
  command: [postgres, -c, max_connections=600]
  healthcheck: { test: [CMD, pg_isready, -h, 127.0.0.1, -U, settle], interval: 1s, timeout: 5s, retries: 60 }

x-pulsar-settings: &pulsar-settings
  PULSAR_MEM: -Xms256m -Xmx512m -XX:MaxDirectMemorySize=256m
  PULSAR_PREFIX_internalListenerName: internal
  PULSAR_PREFIX_acknowledgmentAtBatchIndexLevelEnabled: "true"
  PULSAR_PREFIX_allowAutoTopicCreation: "true"
  PULSAR_PREFIX_allowAutoTopicCreationType: non-partitioned
  PULSAR_PREFIX_brokerDeleteInactiveTopicsEnabled: "false"
  PULSAR_PREFIX_loadBalancerEnabled: "false"
  PULSAR_PREFIX_diskUsageThreshold: "0.9999"
  PULSAR_PREFIX_diskUsageWarnThreshold: "0.9999"

# services.sh writes the settings and certificates. A node advertises 127.0.0.1 to clients, so each client port is
# published under its own number. The nodes reach each other by service name, on ports that are not published.
x-kafka: &kafka
  working_dir: /tmp
  entrypoint: [sh, /srv/run.sh, /opt/kafka/libs]

configs:
  replication:
    content: |
      local all all trust
      host all,replication all all scram-sha-256
  prometheus:
    content: |
      global: { scrape_interval: 1s, scrape_timeout: 1s, evaluation_interval: 1s }
      rule_files: [files/*.yaml]
      scrape_configs:
        - job_name: files
          file_sd_configs: [{ files: [files/*.json], refresh_interval: 1s }]
  pgbouncer:
    content: |
      [databases]
      * = host=pgbouncer-server port=5432
      sessions = host=pgbouncer-server port=5432 dbname=settle pool_mode=session
      [pgbouncer]
      listen_addr = *
      listen_port = 21536
      auth_type = scram-sha-256
      auth_file = /etc/pgbouncer/users
      pool_mode = transaction
      max_prepared_statements = 200
      ignore_startup_parameters = extra_float_digits
  pgbouncer-users:
    content: |
      "settle" "settle"
  cluster:
    content: |
      cluster_formation.peer_discovery_backend = classic_config
      cluster_formation.classic_config.nodes.1 = rabbit@rabbit-a
      cluster_formation.classic_config.nodes.2 = rabbit@rabbit-b
      cluster_formation.classic_config.nodes.3 = rabbit@rabbit-c
  oauth:
    file: scripts/services/rabbit-oauth.config
  oauth-plugin:
    content: "[rabbitmq_auth_backend_oauth2]."
  accounts:
    content: |
      CREATE USER IF NOT EXISTS 'settle'@'%' IDENTIFIED BY 'settle';
      GRANT ALL PRIVILEGES ON *.* TO 'settle'@'%' WITH GRANT OPTION;
      CREATE DATABASE IF NOT EXISTS settle;

services:
  rabbit:
    <<: *rabbit-check
    image: rabbitmq:4.3-management
    hostname: rabbit
    ports: ["127.0.0.1:21430:5672", "127.0.0.1:21433:15672"]
  rabbit-310:
    <<: *rabbit-check
    image: rabbitmq:3.10
    hostname: rabbit-310
    ports: ["127.0.0.1:21310:5672"]
  rabbit-313:
    <<: *rabbit-check
    image: rabbitmq:3.13
    hostname: rabbit-313
    ports: ["127.0.0.1:21313:5672"]
  rabbit-40:
    <<: *rabbit-check
    image: rabbitmq:4.0
    hostname: rabbit-40
    ports: ["127.0.0.1:21400:5672"]
  rabbit-42:
    <<: *rabbit-check
    image: rabbitmq:4.2
    hostname: rabbit-42
    ports: ["127.0.0.1:21420:5672"]
  rabbit-fault:
    <<: *rabbit-check
    image: rabbitmq:4.3
    hostname: rabbit-fault
    configs:
      - { source: oauth, target: /etc/rabbitmq/advanced.config }
      - { source: oauth-plugin, target: /etc/rabbitmq/enabled_plugins }
    ports: ["127.0.0.1:21440:5672"]

  rabbit-soak:
    <<: *rabbit-check
    image: rabbitmq:4.3
    hostname: rabbit-soak
    ports: ["127.0.0.1:21470:5672"]

  rabbit-a:
    <<: *rabbit-node
    hostname: rabbit-a
    ports: ["127.0.0.1:21450:5672"]
  rabbit-b:
    <<: *rabbit-node
    hostname: rabbit-b
    ports: ["127.0.0.1:21453:5672"]
  rabbit-c:
    <<: *rabbit-node
    hostname: rabbit-c
    ports: ["127.0.0.1:21456:5672"]

  postgres:
    <<: *postgres-check
    image: postgres:18
    ports: ["127.0.0.1:21518:5432"]
  postgres-15:
    <<: *postgres-check
    image: postgres:15
    ports: ["127.0.0.1:21515:5432"]
  postgres-fault:
    <<: *postgres-check
    image: postgres:18
    ports: ["127.0.0.1:21528:5432"]
  postgres-soak:
    <<: *postgres-check
    image: postgres:18
    ports: ["127.0.0.1:21538:5432"]
  postgres-a:
    <<: *postgres-check
    image: postgres:18
    command: [postgres, -c, max_connections=600, -c, hba_file=/replication.conf]
    configs: [{ source: replication, target: /replication.conf }]
    ports: ["127.0.0.1:21548:5432"]
  postgres-b:
    <<: *postgres-check
    image: postgres:18
    depends_on: { postgres-a: { condition: service_healthy } }
    user: postgres
    environment: { PGUSER: settle, PGPASSWORD: settle, PGDATA: /tmp/standby }
    command: [sh, -c, "rm -rf /tmp/standby && pg_basebackup -h postgres-a -D /tmp/standby -R -c fast && exec postgres -c max_connections=600"]
    ports: ["127.0.0.1:21549:5432"]
  pgbouncer-server:
    <<: *postgres-check
    image: postgres:18
  pgbouncer:
    image: edoburu/pgbouncer:v1.24.1-p1
    depends_on: { pgbouncer-server: { condition: service_healthy } }
    configs: [{ source: pgbouncer, target: /etc/pgbouncer/pgbouncer.ini }, { source: pgbouncer-users, target: /etc/pgbouncer/users }]
    ports: ["127.0.0.1:21536:21536"]
    healthcheck: { test: [CMD, pg_isready, -h, 127.0.0.1, -p, "21536", -U, settle], interval: 1s, timeout: 5s, retries: 60 }

  mysql: &mysql
    image: mysql:9.7
    environment: { MYSQL_ROOT_PASSWORD: settle }
    command: [mysqld, --mysqlx=OFF, --max-connections=1000, --init-file=/accounts.sql]
    configs: [{ source: accounts, target: /accounts.sql }]
    ports: ["127.0.0.1:21597:3306"]
    healthcheck: { test: [CMD, mysqladmin, ping, -h, 127.0.0.1, -usettle, -psettle], interval: 1s, timeout: 5s, retries: 90 }
  mysql-84:
    <<: *mysql
    image: mysql:8.4
    ports: ["127.0.0.1:21584:3306"]
  mysql-fault:
    <<: *mysql
    ports: ["127.0.0.1:21607:3306"]
  mysql-soak:
    <<: *mysql
    ports: ["127.0.0.1:21617:3306"]
  mariadb: &mariadb
    image: mariadb:10.11
    environment: { MARIADB_ROOT_PASSWORD: settle }
    command: [mariadbd, --max-connections=1000, --init-file=/accounts.sql]
    configs: [{ source: accounts, target: /accounts.sql }]
    ports: ["127.0.0.1:21511:3306"]
    healthcheck: { test: [CMD, mariadb-admin, ping, -h, 127.0.0.1, -usettle, -psettle], interval: 1s, timeout: 5s, retries: 90 }
  mariadb-118:
    <<: *mariadb
    image: mariadb:11.8
    ports: ["127.0.0.1:21618:3306"]
  mariadb-fault:
    <<: *mariadb
    ports: ["127.0.0.1:21611:3306"]
  mariadb-soak:
    <<: *mariadb
    ports: ["127.0.0.1:21621:3306"]

  pulsar:
    image: apachepulsar/pulsar:4.0.7
    environment:
      <<: *pulsar-settings
      PULSAR_PREFIX_brokerServicePort: "21660"
      PULSAR_PREFIX_webServicePort: "21661"
      PULSAR_PREFIX_advertisedListeners: internal:pulsar://127.0.0.1:21660,proxied:pulsar://127.0.0.1:21669
      PULSAR_PREFIX_authenticationEnabled: "true"
      PULSAR_PREFIX_authorizationEnabled: "true"
      PULSAR_PREFIX_authenticationProviders: org.apache.pulsar.broker.authentication.AuthenticationProviderToken
      PULSAR_PREFIX_tokenSecretKey: file:///pulsar/data/secret.key
      PULSAR_PREFIX_superUserRoles: settle
      PULSAR_PREFIX_brokerClientAuthenticationPlugin: org.apache.pulsar.client.impl.auth.AuthenticationToken
      PULSAR_PREFIX_brokerClientAuthenticationParameters: file:///pulsar/data/token
    command:
      - bash
      - -ec
      - |
        if [ ! -f data/token ]; then
          bin/pulsar tokens create-secret-key --output data/secret.key
          bin/pulsar tokens create --secret-key file:///pulsar/data/secret.key --subject guest >data/guest.token
          bin/pulsar tokens create --secret-key file:///pulsar/data/secret.key --subject settle >data/token
        fi
        bin/apply-config-from-env.py conf/standalone.conf
        exec bin/pulsar standalone -nfw -nss
    ports: ["127.0.0.1:21660:21660", "127.0.0.1:21661:21661"]
    healthcheck:
      test:
        - CMD
        - bash
        - -c
        - |
          exec 3<>/dev/tcp/127.0.0.1/21661 &&
            printf 'GET /admin/v2/namespaces/public HTTP/1.0\r\nHost: localhost\r\nAuthorization: Bearer %s\r\n\r\n' "$$(cat data/token)" >&3 &&
            grep -q public/default <&3
      interval: 2s
      timeout: 10s
      retries: 60
  pulsar-30:
    image: apachepulsar/pulsar:3.0.2
    environment:
      <<: *pulsar-settings
      PULSAR_PREFIX_brokerServicePort: "21680"
      PULSAR_PREFIX_webServicePort: "21681"
      PULSAR_PREFIX_advertisedListeners: internal:pulsar://127.0.0.1:21680,proxied:pulsar://127.0.0.1:21689
    command: [bash, -ec, bin/apply-config-from-env.py conf/standalone.conf && exec bin/pulsar standalone -nfw -nss]
    ports: ["127.0.0.1:21680:21680", "127.0.0.1:21681:21681"]
    healthcheck:
      test:
        - CMD
        - bash
        - -c
        - |
          exec 3<>/dev/tcp/127.0.0.1/21681 &&
            printf 'GET /admin/v2/namespaces/public HTTP/1.0\r\nHost: localhost\r\n\r\n' >&3 &&
            grep -q public/default <&3
      interval: 2s
      timeout: 10s
      retries: 60
  pulsar-fault:
    image: apachepulsar/pulsar:4.0.7
    environment:
      <<: *pulsar-settings
      PULSAR_PREFIX_brokerServicePort: "21700"
      PULSAR_PREFIX_webServicePort: "21701"
      PULSAR_PREFIX_advertisedListeners: internal:pulsar://127.0.0.1:21700,proxied:pulsar://127.0.0.1:21709
    command: [bash, -ec, bin/apply-config-from-env.py conf/standalone.conf && exec bin/pulsar standalone -nfw -nss]
    ports: ["127.0.0.1:21700:21700", "127.0.0.1:21701:21701"]
    healthcheck:
      test:
        - CMD
        - bash
        - -c
        - |
          exec 3<>/dev/tcp/127.0.0.1/21701 &&
            printf 'GET /admin/v2/namespaces/public HTTP/1.0\r\nHost: localhost\r\n\r\n' >&3 &&
            grep -q public/default <&3
      interval: 2s
      timeout: 10s
      retries: 60
  pulsar-soak:
    image: apachepulsar/pulsar:4.0.7
    environment:
      <<: *pulsar-settings
      PULSAR_PREFIX_brokerServicePort: "21720"
      PULSAR_PREFIX_webServicePort: "21721"
      PULSAR_PREFIX_advertisedListeners: internal:pulsar://127.0.0.1:21720,proxied:pulsar://127.0.0.1:21729
    command: [bash, -ec, bin/apply-config-from-env.py conf/standalone.conf && exec bin/pulsar standalone -nfw -nss]
    ports: ["127.0.0.1:21720:21720", "127.0.0.1:21721:21721"]
    healthcheck:
      test:
        - CMD
        - bash
        - -c
        - |
          exec 3<>/dev/tcp/127.0.0.1/21721 &&
            printf 'GET /admin/v2/namespaces/public HTTP/1.0\r\nHost: localhost\r\n\r\n' >&3 &&
            grep -q public/default <&3
      interval: 2s
      timeout: 10s
      retries: 60
  kafka:
    <<: *kafka
    image: apache/kafka:4.4.0
    volumes: ["${SETTLE_SERVICES:-./none}/kafka:/srv:ro"]
    ports: ["127.0.0.1:21740:21740", "127.0.0.1:21742-21745:21742-21745"]
    healthcheck: { test: [CMD, bash, -c, exec 3<>/dev/tcp/127.0.0.1/21740], interval: 1s, timeout: 5s, retries: 120 }
  kafka-39:
    <<: *kafka
    image: apache/kafka:3.9.1
    volumes: ["${SETTLE_SERVICES:-./none}/kafka-39:/srv:ro"]
    ports: ["127.0.0.1:21750:21750", "127.0.0.1:21752-21755:21752-21755"]
    healthcheck: { test: [CMD, bash, -c, exec 3<>/dev/tcp/127.0.0.1/21750], interval: 1s, timeout: 5s, retries: 120 }
  kafka-a:
    <<: *kafka
    image: apache/kafka:4.4.0
    volumes: ["${SETTLE_SERVICES:-./none}/kafka-a:/srv:ro"]
    ports: ["127.0.0.1:21760:21760", "127.0.0.1:21762-21765:21762-21765"]
    healthcheck: { test: [CMD, bash, -c, exec 3<>/dev/tcp/127.0.0.1/21760], interval: 1s, timeout: 5s, retries: 120 }
  kafka-b:
    <<: *kafka
    image: apache/kafka:4.4.0
    volumes: ["${SETTLE_SERVICES:-./none}/kafka-b:/srv:ro"]
    ports: ["127.0.0.1:21770:21770", "127.0.0.1:21772-21775:21772-21775"]
    healthcheck: { test: [CMD, bash, -c, exec 3<>/dev/tcp/127.0.0.1/21770], interval: 1s, timeout: 5s, retries: 120 }
  kafka-c:
    <<: *kafka
    image: apache/kafka:4.4.0
    volumes: ["${SETTLE_SERVICES:-./none}/kafka-c:/srv:ro"]
    ports: ["127.0.0.1:21780:21780", "127.0.0.1:21782-21785:21782-21785"]
    healthcheck: { test: [CMD, bash, -c, exec 3<>/dev/tcp/127.0.0.1/21780], interval: 1s, timeout: 5s, retries: 120 }
  # Its pages are those of the tests, which listen on 127.0.0.1.
  chromium:
    image: chromedp/headless-shell:latest
    network_mode: host
    entrypoint: [/headless-shell/headless-shell, --no-sandbox, --disable-gpu, --hide-scrollbars, --remote-debugging-port=21800]
    healthcheck: { test: [CMD, bash, -c, exec 3<>/dev/tcp/127.0.0.1/21800], interval: 1s, timeout: 5s, retries: 60 }
  redis:
    image: redis:8
    ports: ["127.0.0.1:21679:6379"]
    command: [redis-server, --save, "", --appendonly, "no"]
    healthcheck: { test: [CMD, redis-cli, ping], interval: 1s, timeout: 5s, retries: 60 }

  # It scrapes tests, which listen on 127.0.0.1. They put files into the folder that services.sh names.
  prometheus:
    image: prom/prometheus:v3.5.3
    network_mode: host
    volumes: ["${SETTLE_PROMETHEUS_FILES:-./none}:/etc/prometheus/files:ro"]
    configs: [{ source: prometheus, target: /etc/prometheus/prometheus.yml }]
    command: [--config.file=/etc/prometheus/prometheus.yml, "--web.listen-address=127.0.0.1:21900", --web.enable-lifecycle]
    healthcheck: { test: [CMD, wget, -q, -O-, "http://127.0.0.1:21900/-/ready"], interval: 1s, timeout: 5s, retries: 60 }
