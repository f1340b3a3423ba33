# Three voters and a listener on one machine. deploy/compose.md describes how to start them.
# The data is in the directory `cluster` beside this file. Voters and the listener see only their own
# keys. Journals are never formatted automatically, so a voter that has lost its journal does not start.
name: trex

x-container: &container
  image: trex:0.15.0
  user: "${TREX_USER:?set it in .env to UID:GID of the owner of the folder cluster}"
  environment: {TREX_CONFIG: /etc/trex/cluster.toml}
  init: true
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  restart: unless-stopped
  # A leader hands leadership over before it stops.
  stop_grace_period: 30s
  healthcheck:
    test:
      - CMD
      # The image has no curl, and starting Python this often is expensive.
      - bash
      - -ec
      - |
        exec 3<>/dev/tcp/127.0.0.1/9080
        printf 'GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' >&3
        grep '^HTTP/1.. 200 ' <&3
    interval: 5s
    start_period: 60s

services:
  voter-1:
    <<: *node
    command: trex-voter run --id 1 --health 0.0.0.0:9080
    volumes:
      - ./cluster/cluster.toml:/etc/trex/cluster.toml:ro
      - ./cluster/credentials/voter-1:/etc/trex/credentials/voter-1:ro
      - ./cluster/voter-1:/etc/trex/voter-1
  voter-2:
    <<: *node
    command: trex-voter run --id 2 --health 0.0.0.0:9080
    volumes:
      - ./cluster/cluster.toml:/etc/trex/cluster.toml:ro
      - ./cluster/credentials/voter-2:/etc/trex/credentials/voter-2:ro
      - ./cluster/voter-2:/etc/trex/voter-2
  voter-3:
    <<: *node
    command: trex-voter run --id 3 --health 0.0.0.0:9080
    volumes:
      - ./cluster/cluster.toml:/etc/trex/cluster.toml:ro
      - ./cluster/credentials/voter-3:/etc/trex/credentials/voter-3:ro
      - ./cluster/voter-3:/etc/trex/voter-3
  listener:
    <<: *node
    command: >-
      trex-listener run --name listener --dir /etc/trex/listener --history 2GiB
      --http 0.0.0.0:8270 --http-certificate /etc/trex/credentials/https --health 0.0.0.0:9080
    ports: ["127.0.0.1:8270:8270"]
    volumes:
      - ./cluster/cluster.toml:/etc/trex/cluster.toml:ro
      - ./cluster/credentials/listener:/etc/trex/credentials/listener:ro
      - ./cluster/credentials/https:/etc/trex/credentials/https:ro
      - ./cluster/listener:/etc/trex/listener
  # `up` does not start these two: docker compose run --rm admin trex status
  admin:
    <<: *container
    profiles: [tools]
    volumes:
      - ./cluster/cluster.toml:/etc/trex/cluster.toml:ro
      - ./cluster/credentials/admin:/etc/trex/credentials/admin:ro
      # `trex sql` connects to the listener's socket here.
      - ./cluster/listener:/etc/trex/listener:ro
  # For `trex cert` and `trex keys`. It has all private keys.
  authority:
    <<: *container
    profiles: [tools]
    volumes:
      - ./cluster/cluster.toml:/etc/trex/cluster.toml:ro
      - ./cluster/authority:/etc/trex/authority
      - ./cluster/credentials:/etc/trex/credentials
